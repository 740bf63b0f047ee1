//! Compiles the inbound side of a proxy: its public listener, the application's addresses and the rate limits.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use weft_catalog::config_entry::routing::HttpMatch;
use weft_catalog::config_entry::service::RateLimits;
use weft_catalog::mesh::registration::{LocalSocket, ProxyRegistration};
use weft_config::definition::CONTAINER_META;
use weft_proto::v1;
use weft_proxy::config::{HttpSettings, IDLE_TIMEOUT, PlaintextPolicy, TcpOrUnixAddress};
use weft_proxy::filter::rate::RateLimitPlan;
use weft_proxy::plan::InboundPlan;

use super::http::{head_bytes_max, http, streams_max};
use super::{CONNECT_TIMEOUT, CONNECTIONS_MAX, NodeContext, OpaqueSettings, ProxyInputs, clamped};
use crate::problem::ProxyProblem;

/// Timeout for a caller's TLS handshake (`handshake_timeout_ms`).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the start of the application's response (`local_request_timeout_ms`). Matches Envoy's default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn inbound(
    known: &ProxyInputs<'_>,
    settings: OpaqueSettings<'_>,
    place: &NodeContext,
    problems: &mut Vec<ProxyProblem>,
) -> Option<InboundPlan> {
    let service = known.service;
    let port = settings
        .port("bind_port")
        .or_else(|| u16::try_from(service.port).ok());
    let port = port.filter(|port| *port != 0)?;
    let own = settings.text("bind_address").unwrap_or_default();
    let bind = match own {
        "" => service.address.parse().unwrap_or(place.bind),
        text => match text.parse() {
            Ok(ip) => ip,
            Err(_) => {
                let what = format!("bind_address {text:?} is not an IP address");
                problems.push(ProxyProblem::new("proxy.bind_address", what));
                return None;
            }
        },
    };
    let application = match &known.registration.local {
        LocalSocket::Tcp { address, port } => match address.parse::<IpAddr>() {
            Ok(ip) => TcpOrUnixAddress::Tcp(SocketAddr::new(ip, *port)),
            Err(_) => {
                let what = format!("local_service_address {address:?} is not an IP address");
                problems.push(ProxyProblem::new("proxy.local_service_address", what));
                return None;
            }
        },
        LocalSocket::Unix { path, .. } => TcpOrUnixAddress::Unix(path.into(), None),
    };
    // Containers do not need an application port, because clients can connect to any port by number.
    if matches!(&application, TcpOrUnixAddress::Tcp(address) if address.port() == 0)
        && !service.meta.contains_key(CONTAINER_META)
    {
        let what = "the port of the application is not known: set local_service_port";
        problems.push(ProxyProblem::new("proxy.local_service_port", what));
        return None;
    }
    let max = settings
        .number("max_inbound_connections")
        .filter(|max| *max > 0);
    Some(InboundPlan {
        bind: SocketAddr::new(bind, port),
        application,
        ports: BTreeMap::new(),
        connect_timeout: settings
            .time("local_connect_timeout_ms")
            .unwrap_or(CONNECT_TIMEOUT),
        handshake_timeout: settings
            .time("handshake_timeout_ms")
            .filter(|time| !time.is_zero())
            .unwrap_or(HANDSHAKE_TIMEOUT),
        idle_timeout: settings
            .time("local_idle_timeout_ms")
            .unwrap_or(IDLE_TIMEOUT),
        max_connections: max.map_or(CONNECTIONS_MAX, clamped),
        intentions: known.intentions.clone(),
        http: http(settings, place).map(|http| HttpSettings {
            timeout: settings
                .time("local_request_timeout_ms")
                .unwrap_or(REQUEST_TIMEOUT),
            is_timeout_default: settings.time("local_request_timeout_ms").is_none(),
            keep_alive_timeout: settings.keep_alive_timeout(problems),
            head_bytes_max: head_bytes_max(settings),
            streams_max: streams_max(settings),
            ..http
        }),
        rates: known.rates.map(rates).unwrap_or_default(),
        plaintext: match known.registration {
            one if !one.is_transparent => PlaintextPolicy::NotCaptured,
            one if one.is_permissive => PlaintextPolicy::Accept,
            _ => PlaintextPolicy::Reject,
        },
        jwt_providers: Vec::new(),
        external: None,
        peers: Vec::new(),
        authorizers: Vec::new(),
    })
}

/// Returns the addresses of the application's named ports.
pub(crate) fn named_ports(
    registration: &ProxyRegistration,
    ports: &[v1::NamedPort],
) -> BTreeMap<String, TcpOrUnixAddress> {
    let address = match &registration.local {
        LocalSocket::Tcp { address, .. } => address.parse().ok(),
        LocalSocket::Unix { .. } => None,
    };
    let address = address.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    let ports = ports.iter().filter_map(|port| {
        let number = u16::try_from(port.port).ok()?;
        let at = TcpOrUnixAddress::Tcp(SocketAddr::new(address, number));
        Some((port.name.clone(), at))
    });
    ports.collect()
}

/// Compiles rate limits. Per-path limits are listed first, because the first matching limit applies.
pub(crate) fn rates(limits: &RateLimits) -> Vec<RateLimitPlan> {
    let plan = |test, per_second: u32, burst: u32| RateLimitPlan {
        test,
        per_second,
        burst: if burst == 0 { per_second } else { burst },
    };
    let all = &limits.instance_level;
    let routes = all.routes.iter().map(|route| {
        let test = HttpMatch {
            path_exact: route.path_exact.clone(),
            path_prefix: route.path_prefix.clone(),
            path_regex: route.path_regex.clone(),
            ..HttpMatch::default()
        };
        plan(test, route.requests_per_second, route.requests_max_burst)
    });
    let rest = plan(
        HttpMatch::default(),
        all.requests_per_second,
        all.requests_max_burst,
    );
    routes
        .chain([rest])
        .filter(|plan| plan.per_second > 0)
        .collect()
}

//! Pure functions that compile a proxy's registration and catalog data into the proxy's plan.
//!
//! Defines the default timeouts, limits and addresses. The caller passes in all catalog data.
//!
//! See the Consul docs, "Proxy configuration reference" and "Envoy proxy configuration".

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::Value;
use weft_base::platform::PlatformFeature;
use weft_catalog::config_entry::routing::HttpMatch;
use weft_catalog::config_entry::service::{REQUEST_HEADERS_KB_MAX, RateLimits};
use weft_catalog::mesh::default_port;
use weft_catalog::mesh::registration::{LocalSocket, ProxyRegistration, RegisteredUpstream};
use weft_config::definition::CONTAINER_META;
use weft_identity::ca::TrustDomain;
use weft_pod_records::PortProtocol;
use weft_proto::v1;
use weft_proxy::balance::{BalancingPolicy, OutlierDetection};
use weft_proxy::config::{
    DestinationIntentions, HttpSettings, IDLE_TIMEOUT, PlaintextPolicy, TcpOrUnixAddress,
    UnderscoreHeaders,
};
use weft_proxy::filter::rate::RateLimitPlan;
use weft_proxy::plan::{
    BranchLimits, BranchPlan, InboundPlan, LeafPlan, ServicePlan, TargetPlan, UpstreamPlan,
    is_server_name,
};

pub(crate) use super::endpoints::{
    EndpointCandidate, candidates, endpoints, is_gateway, is_in_mesh, no_gateway_problem,
    subset_filter,
};
use super::exposed;
pub(crate) use super::opaque_settings::OpaqueSettings;
use super::settings;
use crate::chain::cluster_place::{ClusterPlace, GatewayMode};
use crate::chain::locality::KnownEndpoints;
use crate::chain::remote_cluster::{TargetIdentity, endpoint_routes, upstream_label};
use crate::chain::resolver::{DiscoveryBranch, DiscoveryChain, DiscoveryTarget, NamedPorts};
use crate::inputs::pod_addresses::ROUTED_SETTING;
use crate::observe::{access_log, traces};
use crate::problem::{ProblemSeverity, ProxyProblem};

/// Timeout for connecting to the application (`local_connect_timeout_ms`) and to an endpoint (`connect_timeout_ms`).
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a caller's TLS handshake (`handshake_timeout_ms`).
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the start of the application's response (`local_request_timeout_ms`). Matches Envoy's default.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Default limit on concurrent connections to a service (`max_inbound_connections`) and to an upstream
/// (`limits.max_connections`). For HTTP, also the default limit on concurrent requests
/// (`limits.max_concurrent_requests`) and on requests waiting for a connection (`max_pending_requests`).
pub(crate) const CONNECTIONS_MAX: u32 = 16_384;
/// Base port on which transparent proxies receive redirected connections. Each proxy adds the offset of its sidecar
/// port. If proxies shared a port, one service's connections would use another service's identity.
const CAPTURED_PORT: u16 = 15_001;
/// Default port range for sidecar registrations (`SIDECAR_PORTS` in `agent/config`).
const SIDECAR_PORTS: RangeInclusive<u16> = 21_000..=21_255;

/// Endpoints by discovery target. The value is `None` if the endpoints have not been loaded yet.
pub(crate) type TargetEndpoints = BTreeMap<DiscoveryTarget, Option<KnownEndpoints>>;
/// Discovery chains by upstream.
pub(crate) type DiscoveryChains = BTreeMap<ChainKey, DiscoveryChain>;

/// The upstream settings that determine its discovery chain.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChainKey {
    /// The upstream's name in lowercase.
    pub(crate) service: String,
    /// The upstream's protocol. Defaults to `tcp`.
    pub(crate) protocol: String,
    /// Name of the destination port. Empty for the default port.
    pub(crate) port: String,
    /// Restricts the upstream to a single instance, by service ID or node name. Empty if any instance may be used.
    pub(crate) instance: String,
    pub(crate) place: ClusterPlace,
    /// The Kubernetes address that the upstream represents.
    pub(crate) called: Option<SocketAddr>,
}

/// Inputs for the plan of one proxy.
pub(crate) struct ProxyInputs<'a> {
    /// The proxy's registration, merged with config entries.
    pub(crate) service: &'a v1::Service,
    /// The parsed form of `service`.
    pub(crate) registration: &'a ProxyRegistration,
    /// Leaf certificate of the service that the proxy represents.
    pub(crate) leaf: Option<LeafPlan>,
    /// Intentions that have the proxied service as their destination.
    pub(crate) intentions: DestinationIntentions,
    /// Rate limits of inbound requests.
    pub(crate) rates: Option<&'a RateLimits>,
    /// Discovery chains of the upstreams.
    pub(crate) chains: &'a DiscoveryChains,
    /// Endpoints of the upstreams.
    pub(crate) endpoints: &'a TargetEndpoints,
}

/// Settings and state shared by all proxies on a node.
#[derive(Clone, Debug)]
pub(crate) struct NodeContext {
    /// Default bind address of proxies.
    pub(crate) bind: IpAddr,
    /// The local datacenter.
    pub(crate) datacenter: String,
    /// Trust domain of the mesh, or `None` if it has not been loaded yet.
    pub(crate) domain: Option<TrustDomain>,
    /// HTTP settings of the `mesh` config entry.
    pub(crate) http: HttpSettings,
    /// True if connections to virtual addresses can be resolved to upstreams.
    pub(crate) resolves_virtual_addresses: bool,
}

impl NodeContext {
    /// Returns the context for a sidecar with a health check that connects to the loopback address `checked`. If
    /// necessary, the bind address is widened to all interfaces, because checks saved by Consul expect sidecars to
    /// listen there. Sidecars without such a check are not exposed to the machine's other networks.
    pub(crate) fn for_check_at(&self, checked: Option<IpAddr>) -> Self {
        let bind = match checked {
            Some(checked) if checked != self.bind && !self.bind.is_unspecified() => {
                if checked.is_ipv4() && self.bind.is_ipv4() {
                    IpAddr::from([0; 4])
                } else {
                    IpAddr::from([0_u16; 8])
                }
            }
            _ => self.bind,
        };
        Self {
            bind,
            ..self.clone()
        }
    }
}

/// Like [`plan`], but also reports registration settings that have no effect.
pub(crate) fn plan_with_notices(
    known: ProxyInputs<'_>,
    place: &NodeContext,
) -> (ServicePlan, Vec<ProxyProblem>) {
    let ignored = settings::registration_problems(known.service, &place.datacenter);
    let (plan, mut problems) = plan(known, place);
    problems.extend(ignored);
    (plan, problems)
}

/// Compiles the plan of a proxy and returns it with any problems found. Parts with invalid settings are omitted.
pub(crate) fn plan(
    known: ProxyInputs<'_>,
    place: &NodeContext,
) -> (ServicePlan, Vec<ProxyProblem>) {
    let mut problems = Vec::new();
    let registration = known.registration;
    let settings = OpaqueSettings(&registration.config);
    // On unsupported platforms, registrations with transparent mode are rejected, but a config entry can still enable
    // the mode.
    let capture = PlatformFeature::TransparentCapture.require();
    if let (true, Err(error)) = (registration.is_transparent, capture) {
        let what = format!("Mode transparent has no effect: {error}; {}", error.hint());
        problems.push(ProxyProblem::new("proxy.transparent", what));
    } else if registration.is_transparent && !place.resolves_virtual_addresses {
        let what = "Mode transparent has no effect here: only calls to the local ports of upstreams go through the mesh; use a proxy that runs in the agent for it";
        problems.push(ProxyProblem::new("proxy.transparent", what));
    }
    let inbound = inbound(&known, settings, place, &mut problems);
    let mut upstreams: Vec<UpstreamPlan> = Vec::new();
    for wanted in &registration.upstreams {
        match upstream(wanted, &known, place, &mut problems) {
            Ok(mut plan) => {
                let twins = registration.upstreams.iter();
                let twins = twins.take_while(|other| !std::ptr::eq(*other, wanted));
                let is_twin = |other: &&RegisteredUpstream| {
                    // A label starts with the service name, so this cheap check avoids building the label for most
                    // upstreams.
                    plan.name.starts_with(&other.name)
                        && upstream_label(other, &place.datacenter) == *plan.name
                };
                let before = twins.filter(is_twin).count();
                if before > 0 {
                    plan.name = UpstreamPlan::numbered(&plan.name, before + 1);
                }
                upstreams.push(plan);
            }
            Err(problem) => problems.push(problem),
        }
    }
    let exposed = exposed::plans(known.service, inbound.as_ref(), &mut problems);
    let log = access_log::plan(known.service, &mut problems);
    let tracing = traces::plan(known.service, &mut problems);
    let plan = ServicePlan {
        id: known.service.id.clone(),
        name: registration.destination_name.as_str().into(),
        leaf: known.leaf,
        inbound,
        upstreams,
        captured: (registration.is_transparent
            && place.resolves_virtual_addresses
            && capture.is_ok())
        .then(|| {
            SocketAddr::new(
                Ipv4Addr::LOCALHOST.into(),
                captured_port(known.service, registration),
            )
        }),
        exposed,
        log,
        tracing,
        outage_timeout: settings.outage_timeout(&mut problems),
        ..ServicePlan::default()
    };
    (plan, problems)
}

fn inbound(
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

/// Returns the port names of a service's instances. The value is true if the port is the default port of any instance.
pub(crate) fn ports_of_instances<'a>(
    instances: impl Iterator<Item = &'a v1::Service>,
) -> NamedPorts {
    let mut ports = NamedPorts::new();
    for instance in instances {
        let default = default_port(instance);
        for port in &instance.ports {
            *ports.entry(port.name.clone()).or_default() |= default == Some(port);
        }
    }
    ports
}

fn captured_port(service: &v1::Service, registration: &ProxyRegistration) -> u16 {
    let port = u16::try_from(service.port).ok();
    let port = port.filter(|port| SIDECAR_PORTS.contains(port));
    match registration.outbound_port {
        0 => CAPTURED_PORT + port.map_or(0, |port| port - SIDECAR_PORTS.start()),
        configured => configured,
    }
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

/// Returns the key of an upstream's discovery chain. `datacenter` is the local datacenter.
pub(crate) fn chain_key(upstream: &RegisteredUpstream, datacenter: &str) -> ChainKey {
    let protocol = OpaqueSettings(&upstream.config).text("protocol");
    ChainKey {
        service: upstream.name.to_ascii_lowercase(),
        protocol: protocol.unwrap_or("tcp").to_ascii_lowercase(),
        port: upstream.port.clone(),
        // Convert non-string values to strings. Ignoring them would select all instances.
        instance: match OpaqueSettings(&upstream.config).find("instance") {
            None | Some(Value::Null) => String::new(),
            Some(Value::String(id)) => id.clone(),
            Some(other) => other.to_string(),
        },
        place: ClusterPlace::of_upstream(upstream, datacenter),
        called: match &upstream.local_bind {
            LocalSocket::Tcp { address, port } if upstream.config.contains_key(ROUTED_SETTING) => {
                address
                    .parse()
                    .ok()
                    .map(|address| SocketAddr::new(address, *port))
            }
            _ => None,
        },
    }
}

fn upstream(
    wanted: &RegisteredUpstream,
    known: &ProxyInputs<'_>,
    place: &NodeContext,
    problems: &mut Vec<ProxyProblem>,
) -> Result<UpstreamPlan, ProxyProblem> {
    let unusable =
        |reason, why: String| ProxyProblem::new(reason, format!("upstream {}: {why}", wanted.name));
    let key = chain_key(wanted, &place.datacenter);
    let chain = known.chains.get(&key);
    let chain = chain.cloned().unwrap_or_default();
    if let Some(problem) = chain.unreachable {
        return Err(unusable(problem.reason, problem.detail));
    }
    if !matches!(wanted.destination_type.as_str(), "" | "service") {
        let why = format!(
            "its type is {}, but only services can be called",
            wanted.destination_type
        );
        return Err(unusable("proxy.upstream_type", why));
    }
    let bind = match &wanted.local_bind {
        LocalSocket::Tcp { address, port } => match address.parse::<IpAddr>() {
            Ok(ip) => TcpOrUnixAddress::Tcp(SocketAddr::new(ip, *port)),
            Err(_) => {
                let why = format!("local_bind_address {address:?} is not an IP address");
                return Err(unusable("proxy.upstream_bind", why));
            }
        },
        LocalSocket::Unix { path, mode } => TcpOrUnixAddress::Unix(path.into(), *mode),
    };
    if place.domain.is_none() {
        let why = "the CA roots are not known yet";
        return Err(unusable("proxy.roots_unknown", why.to_owned()));
    }
    let before = problems.len();
    for problem in chain.problems {
        problems.push(ProxyProblem {
            severity: problem.severity,
            ..unusable(problem.reason, problem.detail)
        });
    }
    let prefers_near = chain.branches.iter().any(|branch| branch.prefers_near);
    if prefers_near && known.service.locality.is_none() {
        let why = format!(
            "PrioritizeByLocality has no effect: neither the registration of {} nor its agent's configuration has a locality",
            known.registration.destination_name
        );
        problems.push(ProxyProblem {
            severity: ProblemSeverity::Warning,
            ..unusable("proxy.locality", why)
        });
    }
    let settings = OpaqueSettings(&wanted.config);
    let is_named = !wanted.port.is_empty() && !chain.is_of_default_port;
    let port = is_named.then_some(wanted.port.as_str());
    let mut branches = Vec::new();
    for branch in &chain.branches {
        branches.push(branch_of(
            (branch, port, GatewayMode::parse(&wanted.mesh_gateway)),
            settings,
            known.endpoints,
            known.service.locality.as_ref(),
            place,
            &mut |reason, why| {
                problems.push(unusable(reason, why));
            },
        ));
    }
    if branches.is_empty() || branches.iter().any(|branch| branch.targets.is_empty()) {
        let why = if weft_proto::service_name::ServiceName::parse(&wanted.name).is_in_default() {
            "its instances are not known yet, or it resolves to no service"
        } else {
            "its instances are not known yet, it resolves to no service, or no token of this agent may read its namespace (see weft views)"
        };
        problems.push(unusable("proxy.endpoints_unknown", why.to_owned()));
    }
    let mut targets = branches.iter().flat_map(|branch| &branch.targets);
    if !key.instance.is_empty() && targets.all(|target| target.endpoints.is_empty()) {
        let why = format!("no healthy instance has the id {:?}", key.instance);
        problems.push(ProxyProblem {
            severity: ProblemSeverity::Warning,
            ..unusable("proxy.upstream_instance", why)
        });
    }
    // Connections to a virtual address wait until its upstream exists, so omit the upstream until its endpoints are
    // loaded.
    let is_virtual = matches!(&bind, TcpOrUnixAddress::Tcp(at) if at.port() == 0 || (known.registration.is_transparent && is_captured(at.ip(), known.service)));
    let is_unknown = |problem: &ProxyProblem| problem.reason == "proxy.endpoints_unknown";
    if is_virtual && let Some(at) = problems[before..].iter().position(is_unknown) {
        return Err(problems.remove(before + at));
    }
    let http = http_at_port(settings, chain.protocol, place).map(|http| HttpSettings {
        // These limits come from the proxy's own `Config` rather than from the upstream's.
        head_bytes_max: head_bytes_max(OpaqueSettings(&known.registration.config)),
        streams_max: streams_max(OpaqueSettings(&known.registration.config)),
        ..upstream_http(http)
    });
    let limits = settings.member("limits").map(OpaqueSettings);
    let limit = |name: &str| {
        let max = limits.and_then(|limits| limits.number(name));
        max.map_or(CONNECTIONS_MAX, clamped)
    };
    Ok(UpstreamPlan {
        name: key.place.label(&wanted.name).into(),
        bind,
        branches,
        routes: chain.routes,
        idle_timeout: settings.time("idle_timeout_ms").unwrap_or(IDLE_TIMEOUT),
        max_connections: match http {
            None => limit("max_connections"),
            Some(_) => limit("max_concurrent_requests"),
        },
        max_pending: limit("max_pending_requests"),
        http,
    })
}

/// Returns `true` if an upstream at `address` represents a destination that a container or pod connected to.
fn is_captured(address: IpAddr, proxy: &v1::Service) -> bool {
    !address.is_loopback()
        && [weft_pod_records::POD_META, CONTAINER_META]
            .iter()
            .any(|key| proxy.meta.contains_key(key))
}

/// Compiles one branch of a discovery chain. `port` is the named destination port, `mode` selects the mesh gateways for
/// other clusters, and `own_locality` is the locality of the calling proxy.
pub(crate) fn branch_of(
    (branch, port, mode): (&DiscoveryBranch, Option<&str>, Option<GatewayMode>),
    settings: OpaqueSettings<'_>,
    endpoints: &TargetEndpoints,
    own_locality: Option<&v1::Locality>,
    place: &NodeContext,
    name: &mut dyn FnMut(&'static str, String),
) -> BranchPlan {
    if place.domain.is_none() {
        return BranchPlan::default();
    }
    let policy = policy(settings)
        .or(branch.policy)
        .unwrap_or(BalancingPolicy::LeastLoad);
    let mut targets = Vec::new();
    for target in &branch.targets {
        // `known` is `None` if the endpoints have not been loaded yet.
        let known = endpoints.get(target).cloned().flatten();
        if known.is_none() {
            let why = format!("no server has sent the instances of {} yet", target.service);
            name("proxy.endpoints_unknown", why);
        }
        let known = known.unwrap_or_default();
        for fault in &known.faults {
            name(fault.reason, fault.detail.clone());
        }
        let identity =
            match TargetIdentity::of(target, &known, &place.datacenter, place.domain.as_ref()) {
                Ok(Some(identity)) if is_server_name(&identity.server_name) => identity,
                Ok(Some(identity)) => {
                    let why = format!("{} is not a valid server name", identity.server_name);
                    name("proxy.upstream_name", why);
                    continue;
                }
                Ok(None) => continue,
                Err(why) => {
                    name("proxy.upstream_name", why.to_string());
                    continue;
                }
            };
        let KnownEndpoints {
            endpoints: known,
            is_outside_mesh,
            gateways,
            ..
        } = known;
        if is_outside_mesh && known.is_empty() {
            let (reason, why) = no_gateway_problem(&target.service);
            name(reason, why);
        }
        let caller = own_locality.filter(|_| branch.prefers_near);
        let groups = known.groups(caller, &endpoint_routes(target, gateways, mode));
        targets.extend(groups.into_iter().map(|endpoints| TargetPlan {
            service: target.service.as_str().into(),
            port: port.map(str::to_owned),
            server_name: identity.server_name.clone(),
            expected: identity.expected.clone(),
            endpoints,
            policy,
            outlier: outlier(settings),
            is_outside_mesh,
            peer: target.place.peer(),
        }));
    }
    let connect_timeout = settings
        .time("connect_timeout_ms")
        .or(branch.connect_timeout);
    BranchPlan {
        targets,
        connect_timeout: connect_timeout.unwrap_or(CONNECT_TIMEOUT),
        hash: branch.hash.clone(),
        slow_start: branch.slow_start,
        limits: BranchLimits::default(),
    }
}

/// Returns the HTTP settings of an upstream or service, or `None` if its traffic is forwarded as plain TCP. The request
/// timeout is enforced by the destination service's proxy.
fn http(settings: OpaqueSettings<'_>, place: &NodeContext) -> Option<HttpSettings> {
    http_of_protocol(&settings.text("protocol")?.to_ascii_lowercase(), place)
}

/// Like [`http()`], but for a port that may override the protocol.
fn http_at_port(
    settings: OpaqueSettings<'_>,
    port: PortProtocol,
    place: &NodeContext,
) -> Option<HttpSettings> {
    let http = http(settings, place)?;
    Some(HttpSettings {
        uses_http2: port.uses_http2(http.uses_http2)?,
        ..http
    })
}

/// Adapts HTTP settings for an upstream. The request restrictions from the `mesh` entry are removed, because they only
/// apply to inbound traffic.
pub(crate) fn upstream_http(http: HttpSettings) -> HttpSettings {
    HttpSettings {
        underscores: UnderscoreHeaders::Allow,
        hides_caller: false,
        ..http
    }
}

/// Returns the HTTP settings for `protocol`, or `None` if the protocol is not HTTP-based.
pub(crate) fn http_of_protocol(protocol: &str, place: &NodeContext) -> Option<HttpSettings> {
    let two = match protocol {
        "http" => false,
        "http2" | "grpc" => true,
        _ => return None,
    };
    Some(HttpSettings {
        uses_http2: two,
        ..place.http
    })
}

/// Returns the maximum size of a request head in bytes (`max_request_headers_kb`), or 0 to use the default.
pub(crate) fn head_bytes_max(settings: OpaqueSettings<'_>) -> u32 {
    let kib = settings.number("max_request_headers_kb");
    clamped(
        kib.unwrap_or_default()
            .min(u64::from(REQUEST_HEADERS_KB_MAX))
            * 1_024,
    )
}

/// Returns the maximum number of open streams per HTTP/2 client connection (`http2_max_streams`), or 0 to use the
/// default.
pub(crate) fn streams_max(settings: OpaqueSettings<'_>) -> u32 {
    clamped(settings.number("http2_max_streams").unwrap_or_default()).min(CONNECTIONS_MAX)
}

fn policy(settings: OpaqueSettings<'_>) -> Option<BalancingPolicy> {
    match settings.text("load_balancer")? {
        "round_robin" => Some(BalancingPolicy::RoundRobin),
        "least_request" => Some(BalancingPolicy::LeastConnections),
        "random" => Some(BalancingPolicy::Random),
        _ => None,
    }
}

/// Reads the outlier detection settings from `passive_health_check`, which uses Consul's field names.
fn outlier(settings: OpaqueSettings<'_>) -> OutlierDetection {
    let default = OutlierDetection::default();
    let Some(map) = settings.member("passive_health_check") else {
        return default;
    };
    let check = OpaqueSettings(map);
    let failures = check.number("consecutive_5xx");
    let failures = failures.or_else(|| check.number("max_failures"));
    let gateway = check.number("consecutive_gateway_failure");
    let base = check.time_or_duration("base_ejection_time");
    let interval = check.time_or_duration("interval");
    let percent = |name: &str, default: u32| {
        let percent = check.number(name);
        percent.map_or(default, |percent| clamped(percent).min(100))
    };
    let enforced = percent("enforcing_consecutive_5xx", default.enforced_percent);
    OutlierDetection {
        max_failures: match enforced {
            0 => 0,
            _ => failures.map_or(default.max_failures, clamped),
        },
        enforced_percent: enforced,
        max_gateway_failures: gateway.map_or(default.max_gateway_failures, clamped),
        enforced_gateway_percent: percent(
            "enforcing_consecutive_gateway_failure",
            default.enforced_gateway_percent,
        ),
        base_ejection: base.unwrap_or(default.base_ejection),
        max_percent: percent("max_ejection_percent", default.max_percent),
        // An enforcement percentage of 0 also disables ejection based on failure rate.
        interval: match enforced {
            0 => Duration::ZERO,
            _ => interval.unwrap_or(default.interval),
        },
        ..default
    }
}

fn clamped(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

//! Compiles the plan of an upstream from its discovery chain and endpoints.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::mesh::registration::{LocalSocket, RegisteredUpstream};
use weft_config::definition::CONTAINER_META;
use weft_proto::v1;
use weft_proxy::balance::{BalancingPolicy, OutlierDetection};
use weft_proxy::config::{HttpSettings, IDLE_TIMEOUT, TcpOrUnixAddress};
use weft_proxy::plan::{BranchLimits, BranchPlan, TargetPlan, UpstreamPlan, is_server_name};

use super::http::{head_bytes_max, http_at_port, streams_max, upstream_http};
use super::{
    CONNECT_TIMEOUT, CONNECTIONS_MAX, NodeContext, OpaqueSettings, ProxyInputs, TargetEndpoints,
    chain_key, clamped, no_gateway_problem,
};
use crate::chain::cluster_place::GatewayMode;
use crate::chain::locality::KnownEndpoints;
use crate::chain::remote_cluster::{TargetIdentity, endpoint_routes};
use crate::chain::resolver::DiscoveryBranch;
use crate::problem::{ProblemSeverity, ProxyProblem};

pub(super) fn upstream(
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
    let bind =
        bind_address(&wanted.local_bind).map_err(|why| unusable("proxy.upstream_bind", why))?;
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
    let branch_settings = BranchSettings {
        config: settings,
        port: is_named.then_some(wanted.port.as_str()),
        gateway_mode: GatewayMode::parse(&wanted.mesh_gateway),
        locality: known.service.locality.as_ref(),
    };
    let mut branches = Vec::new();
    for branch in &chain.branches {
        branches.push(branch_of(
            branch,
            branch_settings,
            known.endpoints,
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
            "its instances are not known yet, it resolves to no service, or no token of this agent or sidecar may read its namespace"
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
    let is_virtual = match &bind {
        TcpOrUnixAddress::Tcp(address) => {
            address.port() == 0
                || (known.registration.is_transparent && is_captured(address.ip(), known.service))
        }
        TcpOrUnixAddress::Unix(..) => false,
    };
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

fn bind_address(socket: &LocalSocket) -> Result<TcpOrUnixAddress, String> {
    match socket {
        LocalSocket::Tcp { address, port } => address
            .parse::<IpAddr>()
            .map(|ip| TcpOrUnixAddress::Tcp(SocketAddr::new(ip, *port)))
            .map_err(|_| format!("local_bind_address {address:?} is not an IP address")),
        LocalSocket::Unix { path, mode } => Ok(TcpOrUnixAddress::Unix(path.into(), *mode)),
    }
}

/// Returns `true` if an upstream at `address` represents a destination that a container or pod connected to.
fn is_captured(address: IpAddr, proxy: &v1::Service) -> bool {
    !address.is_loopback()
        && [weft_pod_records::POD_META, CONTAINER_META]
            .iter()
            .any(|key| proxy.meta.contains_key(key))
}

/// The caller's settings that apply to every branch of a discovery chain.
#[derive(Clone, Copy)]
pub(crate) struct BranchSettings<'a> {
    /// The `Config` object of the upstream or gateway.
    pub(crate) config: OpaqueSettings<'a>,
    /// Name of the destination port, or `None` for the default port.
    pub(crate) port: Option<&'a str>,
    /// Selects the mesh gateways for other clusters.
    pub(crate) gateway_mode: Option<GatewayMode>,
    /// Locality of the calling proxy.
    pub(crate) locality: Option<&'a v1::Locality>,
}

/// Compiles one branch of a discovery chain. `report` receives the reason ID and description of each problem.
pub(crate) fn branch_of(
    branch: &DiscoveryBranch,
    settings: BranchSettings<'_>,
    endpoints: &TargetEndpoints,
    place: &NodeContext,
    report: &mut dyn FnMut(&'static str, String),
) -> BranchPlan {
    if place.domain.is_none() {
        return BranchPlan::default();
    }
    let policy = policy(settings.config)
        .or(branch.policy)
        .unwrap_or(BalancingPolicy::LeastLoad);
    let mut targets = Vec::new();
    for target in &branch.targets {
        // `known` is `None` if the endpoints have not been loaded yet.
        let known = endpoints.get(target).cloned().flatten();
        if known.is_none() {
            let why = format!("no server has sent the instances of {} yet", target.service);
            report("proxy.endpoints_unknown", why);
        }
        let known = known.unwrap_or_default();
        for fault in &known.faults {
            report(fault.reason, fault.detail.clone());
        }
        let identity =
            match TargetIdentity::of(target, &known, &place.datacenter, place.domain.as_ref()) {
                Ok(Some(identity)) if is_server_name(&identity.server_name) => identity,
                Ok(Some(identity)) => {
                    let why = format!("{} is not a valid server name", identity.server_name);
                    report("proxy.upstream_name", why);
                    continue;
                }
                Ok(None) => continue,
                Err(why) => {
                    report("proxy.upstream_name", why.to_string());
                    continue;
                }
            };
        let service: Arc<str> = known.service(&target.service).into();
        let KnownEndpoints {
            endpoints: known,
            is_outside_mesh,
            gateways,
            backend,
            ..
        } = known;
        if is_outside_mesh && known.is_empty() {
            let (reason, why) = no_gateway_problem(&target.service);
            report(reason, why);
        }
        let caller = settings.locality.filter(|_| branch.prefers_near);
        let groups = known.groups(
            caller,
            &endpoint_routes(target, gateways, settings.gateway_mode),
        );
        targets.extend(groups.into_iter().map(|endpoints| TargetPlan {
            service: service.clone(),
            port: settings.port.map(str::to_owned),
            server_name: identity.server_name.clone(),
            expected: identity.expected.clone(),
            endpoints,
            policy,
            outlier: outlier(settings.config),
            is_outside_mesh,
            peer: target.place.peer(),
            backend: backend.clone(),
        }));
    }
    let connect_timeout = settings
        .config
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

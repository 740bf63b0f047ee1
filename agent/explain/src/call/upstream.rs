//! Checks how the calling application reaches the destination: through an upstream's local port or through a virtual
//! address.

use std::net::IpAddr;

use weft_base::hcl_string;
use weft_catalog::mesh::registration::{LocalSocket, ProxyRegistration, RegisteredUpstream};
use weft_mesh::{ChainSummary, summarize_chain, upstream_label};
use weft_proto::service_name::ServiceName;

use super::{CallCase, combined};
use crate::explanation::ExplainStep;
use crate::facts::ClusterFacts;
use crate::presence::{RegisteredProxy, ServicePresence};
use crate::remedy::nomad_allocation;
use crate::remedy::on_node;
use crate::similar;
use crate::step_kind::UPSTREAM;

/// Maximum number of a caller's upstreams that are searched for a route to the destination.
const SEARCHED_UPSTREAMS_MAX: usize = 64;
/// Local port suggested for a service's first upstream.
const FIRST_PORT: u16 = 5_000;
/// Suffix of the error message when another proxy of the same agent already listens on the port.
const OWN_CONFLICT: &str = "already does";

/// Finds another upstream of the caller that routes to `destination`, and returns its name and chain. Returns `None` if
/// the caller reaches `destination` directly or not at all.
pub(super) fn indirect_upstream(
    cluster: &ClusterFacts<'_>,
    caller: &ServicePresence<'_>,
    destination: &str,
) -> Option<(String, ChainSummary)> {
    let registrations = || {
        caller
            .proxies
            .iter()
            .filter_map(|proxy| proxy.registration.as_ref())
    };
    let upstreams = || registrations().flat_map(|registration| &registration.upstreams);
    let is_direct = upstreams().any(|upstream| upstream.name.eq_ignore_ascii_case(destination))
        || registrations().any(|registration| registration.is_transparent);
    if is_direct {
        return None;
    }
    let mut names: Vec<&str> = upstreams().map(|upstream| upstream.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names
        .into_iter()
        .take(SEARCHED_UPSTREAMS_MAX)
        .find_map(|name| {
            let chain = summarize_chain(cluster.reader, name, cluster.datacenter);
            let shares = chain.routes.iter().flat_map(|route| &route.shares);
            let mut targets = shares.flat_map(|share| share.targets.iter());
            let reaches_destination =
                targets.any(|target| target.service.eq_ignore_ascii_case(destination));
            reaches_destination.then_some((name.to_owned(), chain))
        })
}

pub(super) fn upstream(case: &CallCase<'_>) -> ExplainStep {
    let proxies = case.caller.proxies.iter();
    let steps = proxies.map(|proxy| match &proxy.registration {
        None if weft_mesh::is_served_gateway(&proxy.row.service.kind) => {
            super::gateway::route(case, proxy.id())
        }
        None => UPSTREAM.ok(format!(
            "{} is Connect-native and needs no upstream",
            proxy.id()
        )),
        Some(registration) => of_registration(case, proxy, registration),
    });
    // A worker's upstreams can differ from those of its service's instances and of other workers.
    let steps: Vec<_> = case
        .caller
        .proxies
        .iter()
        .map(RegisteredProxy::is_worker)
        .zip(steps)
        .collect();
    let has_upstream = |of_worker: bool| {
        steps
            .iter()
            .any(|(is_worker, step)| *is_worker == of_worker && step.reason != "call.no_upstream")
    };
    let instances_call = has_upstream(false);
    let workers_call = has_upstream(true);
    let is_relevant = |(is_worker, step): &(bool, ExplainStep)| {
        step.reason != "call.no_upstream"
            || if instances_call {
                !is_worker
            } else {
                !workers_call
            }
    };
    combined(
        steps
            .into_iter()
            .filter(is_relevant)
            .map(|(_, step)| step)
            .collect(),
    )
    .unwrap_or_else(|| UPSTREAM.skipped("the calling service has no proxy"))
}

fn of_registration(
    case: &CallCase<'_>,
    proxy: &RegisteredProxy<'_>,
    registration: &ProxyRegistration,
) -> ExplainStep {
    let mut upstreams = registration.upstreams.iter();
    // Compare labels rather than names, because an upstream may target a service of the same name in another cluster.
    let datacenter = case.facts.cluster.datacenter;
    let is_relevant = |upstream: &&RegisteredUpstream| {
        upstream_label(upstream, datacenter).eq_ignore_ascii_case(&case.upstream)
    };
    match upstreams.find(is_relevant) {
        Some(upstream) => registered_upstream(case, proxy, upstream),
        None if registration.is_transparent => virtual_address(case),
        None => missing(case, proxy, registration),
    }
}

fn registered_upstream(
    case: &CallCase<'_>,
    proxy: &RegisteredProxy<'_>,
    upstream: &RegisteredUpstream,
) -> ExplainStep {
    let name = &upstream.name;
    let failed = |reason: &str, why: String, remedy: String| {
        let text = format!("the upstream {name} of {} {why}", proxy.id());
        let caller = &case.caller.name;
        let remedy = format!("{remedy} in the upstream {name} of {caller}, and register it again");
        UPSTREAM.failed(text).because(reason).with_remedy(remedy)
    };
    if !matches!(upstream.destination_type.as_str(), "" | "service") {
        let why = format!(
            "is a {}, but only services can be called",
            upstream.destination_type
        );
        return failed(
            "proxy.upstream_type",
            why,
            "remove destination_type".to_owned(),
        );
    }
    if let Some(step) = missing_port(case, upstream, &failed) {
        return step;
    }
    let bind = match &upstream.local_bind {
        LocalSocket::Tcp { address, port } => {
            if address.parse::<IpAddr>().is_err() {
                let why = format!("listens at {address:?}, which is not an IP address");
                let remedy = "correct local_bind_address".to_owned();
                return failed("proxy.upstream_bind", why, remedy);
            }
            if *port == 0 {
                let why = "has no local port, so the application cannot reach it".to_owned();
                return failed("proxy.upstream_bind", why, "set local_bind_port".to_owned());
            }
            format!("{address}:{port}")
        }
        LocalSocket::Unix { path, .. } => path.clone(),
    };
    if let Some(detail) = listen_fault(&case.facts.cluster, proxy, &bind) {
        let node = case.facts.cluster.node_name(proxy.node());
        let text = format!(
            "the upstream {name} of {} does not listen: {detail}",
            proxy.id()
        );
        let caller = &case.caller.name;
        let other = format!(
            "set a different local_bind_port for the upstream {name} of {caller}, and register it again"
        );
        return UPSTREAM
            .failed(text)
            .because("proxy.listen")
            .with_remedy(free_port(detail, &bind, proxy.id(), &node, other));
    }
    let caller = &case.caller.name;
    let destination = &case.destination.name;
    UPSTREAM.ok(if case.upstream.eq_ignore_ascii_case(destination) {
        format!("{caller} reaches {destination} at {bind}")
    } else {
        format!("{caller} reaches {destination} through its upstream {name} at {bind}")
    })
}

/// Returns a failed step if the destination has no port with the name that the upstream requests.
fn missing_port(
    case: &CallCase<'_>,
    upstream: &RegisteredUpstream,
    failed: &dyn Fn(&str, String, String) -> ExplainStep,
) -> Option<ExplainStep> {
    let wanted = upstream.port.as_str();
    let instances = case.destination.instances.iter();
    let ports = instances.flat_map(|instance| &instance.service.ports);
    let mut names: Vec<&str> = ports.map(|port| port.name.as_str()).collect();
    if wanted.is_empty() || names.contains(&wanted) || !case.destination.is_registered() {
        return None;
    }
    names.sort_unstable();
    names.dedup();
    let known = if names.is_empty() {
        "no named ports".to_owned()
    } else {
        format!("only {}", names.join(", "))
    };
    let why = format!("calls the port {wanted:?}, but the service has {known}");
    let remedy = match similar::names(wanted, names.iter().copied())
        .first()
        .or(names.first())
    {
        Some(port) => format!("set destination_port to {port}"),
        None => "remove destination_port".to_owned(),
    };
    Some(failed("proxy.upstream_port", why, remedy))
}

/// Returns the remedy for a proxy that cannot listen on `address`. `other` is the remedy that assigns a different port,
/// used if another proxy causes the conflict.
pub(super) fn free_port(
    detail: &str,
    address: &str,
    id: &str,
    node: &str,
    other: String,
) -> String {
    if detail.ends_with(OWN_CONFLICT) {
        return other;
    }
    let port = address.rsplit(':').next().unwrap_or_default();
    if let Some(allocation) = nomad_allocation(id) {
        return format!(
            "another task of the job has port {port}, so change one of them: nomad alloc status {allocation}"
        );
    }
    let command = on_node(format!("ss -lntp 'sport = :{port}'"), node);
    format!("{command}: stop the program that it shows")
}

/// Returns the reason why `proxy` cannot listen on `address`. Filters by address, because older agents report the
/// errors of all listeners on every proxy.
pub(super) fn listen_fault<'a>(
    cluster: &ClusterFacts<'a>,
    proxy: &RegisteredProxy<'_>,
    address: &str,
) -> Option<&'a str> {
    if address.is_empty() {
        return None;
    }
    let observed = cluster.proxy(proxy.node(), proxy.id())?;
    let mut problems = observed.problems.iter();
    let address = format!("{address}:");
    let own = format!("{} ", proxy.id());
    let found = problems.find(|problem| {
        let detail = problem.detail.as_str();
        // If two proxies use the same port, only the proxy named at the start of the message failed to listen.
        let is_own = !detail.ends_with(OWN_CONFLICT) || detail.starts_with(&own);
        problem.reason == "proxy.listen" && detail.contains(&address) && is_own
    });
    found.map(|problem| problem.detail.as_str())
}

fn virtual_address(case: &CallCase<'_>) -> ExplainStep {
    let caller = &case.caller.name;
    let destination = &case.destination.name;
    if let Some(port) = case.facts.port {
        if port.outside_pods > 0 {
            return UPSTREAM.ok(format!(
                "{} has the name {destination} in the mesh. It also routes to {} outside the \
                 mesh, where no TLS and no intentions apply",
                port.label,
                weft_base::counted(port.outside_pods, "endpoint")
            ));
        }
        return UPSTREAM.ok(match port.guards.as_slice() {
            [] | [_] => format!("{} has the name {destination} in the mesh", port.label),
            names => format!(
                "{} has the names {} in the mesh; the most specific of their intentions decides",
                port.label,
                names.join(", ")
            ),
        });
    }
    let address = case.facts.cluster.reader.virtual_address(destination).rows;
    match address {
        Some(address) => UPSTREAM.ok(format!(
            "{caller} has a transparent proxy, and reaches {destination} at its virtual address \
             {address}"
        )),
        None => UPSTREAM
            .failed(format!(
                "{destination} has no virtual address, because it is not in the mesh"
            ))
            .because("proxy.no_upstream")
            .with_remedy(super::registration::add_sidecar(destination)),
    }
}

fn missing(
    case: &CallCase<'_>,
    proxy: &RegisteredProxy<'_>,
    registration: &ProxyRegistration,
) -> ExplainStep {
    let caller = &case.caller.name;
    let destination = &case.destination.name;
    let node = case.facts.cluster.node_name(proxy.node());
    let reader = case.facts.cluster.reader;
    let upstreams = registration.upstreams.iter();
    let unknown = upstreams
        .map(|upstream| upstream.name.as_str())
        .filter(|name| reader.health_rows(name).next().is_none());
    let called = ServiceName::parse(destination);
    if let Some(misspelt) = similar::services(destination, unknown).first() {
        let text = format!(
            "{caller} on {node} has no upstream {destination}, but has an upstream {misspelt}, which is not registered"
        );
        let (field, right) = if ServiceName::parse(misspelt).is_in(called.namespace()) {
            ("destination_name", called.name())
        } else {
            ("destination_namespace", called.namespace())
        };
        let remedy = format!(
            "correct {field} of the upstream {misspelt} to {right}, and register {caller} again"
        );
        return UPSTREAM
            .failed(text)
            .because("call.no_upstream")
            .with_remedy(remedy);
    }
    let ports = registration.upstreams.iter();
    let ports = ports.filter_map(|upstream| match &upstream.local_bind {
        LocalSocket::Tcp { port, .. } => Some(*port),
        LocalSocket::Unix { .. } => None,
    });
    let port = ports
        .max()
        .map_or(FIRST_PORT, |port| port.saturating_add(1));
    let name = hcl_string(called.name());
    let namespace = if called.is_in(ServiceName::parse(caller).namespace()) {
        String::new()
    } else {
        format!(
            ", destination_namespace = {}",
            hcl_string(called.namespace())
        )
    };
    let remedy = format!(
        "add {{ destination_name = {name}{namespace}, local_bind_port = {port} }} to proxy.upstreams of {caller}, and register it again"
    );
    UPSTREAM
        .failed(format!("{caller} on {node} has no upstream {destination}"))
        .because("call.no_upstream")
        .with_remedy(remedy)
}

//! Checks that both services are registered and have a proxy.

use weft_base::{ShellCommand, counted};
use weft_catalog::ReadTrace;
use weft_catalog::config_entry::Kind;
use weft_catalog::mesh::CONNECT_PROXY;
use weft_catalog::mesh::registration::ProxyRegistration;

use super::{CallCase, terminating};
use crate::explanation::{ExplainStep, StepVerdict};
use crate::facts::ClusterFacts;
use crate::presence::ServicePresence;
use crate::remedy::with_two_services;
use crate::step_kind::{CALLER, DESTINATION, SERVERS, StepKind};
use crate::{closed_container, history, similar};

/// Maximum number of nodes searched for a misnamed proxy.
const NODES_MAX: usize = 16;

/// Returns a step that reports the missing leader, or `None` if the servers have a leader.
pub(super) fn servers(case: &CallCase<'_>) -> Option<ExplainStep> {
    if case.facts.cluster.has_leader {
        return None;
    }
    let text = "the servers have no leader, so nothing can be registered or changed. This explanation may be based on old data";
    let is_registered = case.caller.is_registered() && case.destination.is_registered();
    // Proxies keep working without servers, but a new service needs them.
    let step = if is_registered {
        SERVERS.warning(text)
    } else {
        SERVERS.failed(text)
    };
    let remedy = "weft operator raft list-peers -stale # then check that these servers run and can reach each other";
    Some(step.because("raft.no_leader").with_remedy(remedy))
}

pub(super) fn caller(case: &CallCase<'_>) -> ExplainStep {
    idle_caller(case).unwrap_or_else(|| registered(case, CALLER, &case.caller))
}

/// Returns an inconclusive step if the caller is known but not currently registered, and therefore makes no calls. This
/// is normal for jobs, which are registered only while they run.
fn idle_caller(case: &CallCase<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let name = &case.caller.name;
    // A missing gateway does not count as idle, because its clients still send requests.
    if !case.caller.is_absent() || weft_mesh::GatewayRoutes::read(cluster.reader, name).is_some() {
        return None;
    }
    if let Some(step) = closed_container::step(cluster, CALLER, name) {
        return Some(step);
    }
    if let Some(step) = history::deregistered(cluster, CALLER, name) {
        return Some(ExplainStep {
            verdict: StepVerdict::Unknown,
            ..step
        });
    }
    let is_known = super::intention::names_caller(case) || case.traffic.requests > 0;
    let is_job = is_known && cluster.node_with_proxy_of(name).is_none();
    is_job.then(|| {
        CALLER.unknown(format!(
            "{name} is not registered at the moment, which is normal for a job between runs"
        ))
    })
}

pub(super) fn destination(case: &CallCase<'_>) -> ExplainStep {
    if let Some(step) = terminating::destination(case) {
        return step;
    }
    let service = &case.destination;
    let shares = case.shares();
    let targets = shares.iter().flat_map(|share| share.targets.iter());
    let mut others = targets.filter(|target| !target.service.eq_ignore_ascii_case(&service.name));
    let other = others.find(|target| !target.instances.is_empty());
    if let (Some(other), true) = (other, service.proxies.is_empty()) {
        let name = case.facts.cluster.service_name(&other.service);
        let text = format!(
            "{} needs no instances, because its config entries route to {name}",
            service.name
        );
        return DESTINATION.ok(text);
    }
    let reader = case.facts.cluster.reader;
    let name = &service.name;
    let exports = |peer: &str| {
        reader
            .imported(peer)
            .read(&ReadTrace::off())
            .config_entry(Kind::ServiceDefaults, name)
            .rows
            .is_some()
    };
    if !service.is_registered()
        && service.proxies.is_empty()
        && reader
            .peerings()
            .rows
            .iter()
            .any(|peering| exports(&peering.name))
    {
        return DESTINATION.skipped(format!(
            "{name} belongs to a peer, so its upstream needs destination_peer"
        ));
    }
    registered(case, DESTINATION, service)
}

fn registered(case: &CallCase<'_>, kind: StepKind, service: &ServicePresence<'_>) -> ExplainStep {
    let cluster = &case.facts.cluster;
    let name = &service.name;
    if service.is_absent() {
        return unknown_service(case, kind, name);
    }
    if service.proxies.is_empty() {
        return without_proxy(cluster, kind, service);
    }
    let mut strays = service.proxies.iter().filter(|proxy| {
        let is_named = proxy.registration.is_some() && !proxy.destination_id().is_empty();
        is_named && service.instance_of(proxy).is_none()
    });
    if let Some(stray) = strays.next() {
        let all = strays.count() + 1 == service.proxies.len();
        let text = format!(
            "{} on {} is the proxy of the instance {:?}, which does not exist there",
            stray.id(),
            cluster.node_name(stray.node()),
            stray.destination_id()
        );
        let step = if all {
            kind.failed(text)
        } else {
            kind.warning(text)
        };
        let remedy = format!(
            "set destination_service_id of {} to the id of {name} on this node, and register it again",
            stray.id()
        );
        return step.because("call.other_sidecar").with_remedy(remedy);
    }
    if let Some(bare) = service.instances_without_proxy().next() {
        let text = format!(
            "{} on {} has no sidecar, so the mesh does not use this instance",
            bare.service.id,
            cluster.node_name(&bare.node.name)
        );
        let remedy = add_sidecar(&bare.service.id);
        return kind
            .warning(text)
            .because("call.no_sidecar")
            .with_remedy(remedy);
    }
    kind.ok(format!(
        "{name} is registered with {}",
        counted(service.proxy_count(), "proxy")
    ))
}

fn unknown_service(case: &CallCase<'_>, kind: StepKind, name: &str) -> ExplainStep {
    let cluster = &case.facts.cluster;
    if let Some(step) = closed_container::step(cluster, kind, name) {
        return step;
    }
    if let Some(step) = history::deregistered(cluster, kind, name) {
        return step.because("call.unknown_service");
    }
    if ServicePresence::read(cluster.reader, name)
        .proxies
        .iter()
        .any(|proxy| proxy.is_worker())
    {
        return kind
            .failed(format!(
                "{name} runs without a port, so it accepts no calls"
            ))
            .because("proxy.local_service_port")
            .with_remedy(format!("add -port to the weft run command of {name}"));
    }
    let create_token = ShellCommand::new("weft acl token create")
        .flag("for-service", name)
        .to_string();
    if let Some(node) = cluster.node_with_proxy_of(name) {
        let text = format!(
            "{name} is registered with the agent on {}, but the catalog refuses it",
            cluster.node_name(node)
        );
        return kind
            .failed(text)
            .because("acl.denied")
            .with_remedy(format!("{create_token} # then register it with this token"));
    }
    let similar = cluster.similar_services(name);
    if similar.is_empty() {
        let text = format!("no service is registered as {name}");
        let remedy = format!(
            "start {name} with weft run, or register it with a sidecar by weft services register; for a container, see weft containers"
        );
        let step = kind.failed(text).because("call.unknown_service");
        // Agents do not report which registrations were rejected, so this can only be a hint.
        return match cluster.findings("agent.in_sync").next() {
            None => step.with_remedy(remedy),
            Some((node, _)) => {
                let node = cluster.node_name(node);
                step.with_remedy(format!(
                    "{remedy}. If the agent on {node} already has the service, the service's token is refused: {create_token}"
                ))
            }
        };
    }
    let text = format!(
        "no service is registered as {name}. Similar names: {}",
        similar.join(", ")
    );
    // Both names may be misspelled, so correct both in the suggested command.
    let [caller, destination] = [&case.caller, &case.destination].map(|service| {
        let suggestion = cluster.similar_services(&service.name).first().copied();
        suggestion
            .filter(|_| service.is_absent())
            .unwrap_or(&service.name)
    });
    let remedy = with_two_services(ShellCommand::new("weft explain call"), caller, destination);
    kind.failed(text)
        .because("call.unknown_service")
        .with_remedy(remedy)
}

fn without_proxy(
    cluster: &ClusterFacts<'_>,
    kind: StepKind,
    service: &ServicePresence<'_>,
) -> ExplainStep {
    let name = &service.name;
    if let Some((id, represented)) = misnamed_proxy(cluster, service) {
        let text = format!(
            "{name} has no proxy, because {id} is registered as the proxy of {represented}"
        );
        let remedy =
            format!("set destination_service_name of {id} to {name}, and register it again");
        return kind
            .failed(text)
            .because("call.other_sidecar")
            .with_remedy(remedy);
    }
    let text = format!("{name} is registered without a sidecar, so it is not part of the mesh");
    kind.failed(text)
        .because("call.no_sidecar")
        .with_remedy(add_sidecar(name))
}

pub(super) fn add_sidecar(service: &str) -> String {
    format!(
        "add connect {{ sidecar_service {{}} }} to the definition of {service}, and register it again"
    )
}

/// Finds a proxy on the same node as an instance of `service` that is registered for the wrong service name. Returns
/// the proxy's ID and that name.
fn misnamed_proxy(
    cluster: &ClusterFacts<'_>,
    service: &ServicePresence<'_>,
) -> Option<(String, String)> {
    let instances = service.instances.iter().take(NODES_MAX);
    let mut instances = instances.filter(|instance| (cluster.shows_node)(&instance.node.name));
    instances.find_map(|instance| {
        let neighbours = cluster.reader.node_services(&instance.node.name).rows;
        let mut proxies = neighbours
            .iter()
            .filter(|one| one.kind == CONNECT_PROXY && one.namespace == instance.service.namespace);
        proxies.find_map(|proxy| {
            let registration = ProxyRegistration::from_service(proxy).ok()?;
            let represented = registration.destination_name;
            let is_its = registration
                .destination_id
                .eq_ignore_ascii_case(&instance.service.id);
            let is_unknown = cluster.reader.health_rows(&represented).next().is_none();
            let is_similar = || {
                let names = std::iter::once(represented.as_str());
                !similar::services(&service.name, names).is_empty()
            };
            let is_intended = is_its || is_unknown && is_similar();
            is_intended.then(|| (proxy.id.clone(), represented.clone()))
        })
    })
}

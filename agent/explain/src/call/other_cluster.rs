//! Explains why a call to a service in a peer cluster or another datacenter works or fails.
//!
//! Uses only local information: the peering, the imported services, and the observations of the caller's proxies. The
//! remote cluster's intentions are not available, so a denial is reported with a pointer to that cluster.

use weft_base::{ShellCommand, counted};
use weft_catalog::ReadTrace;
use weft_catalog::config_entry::Kind;
use weft_catalog::mesh::registration::RegisteredUpstream;
use weft_mesh::upstream_label;
use weft_proto::v1::{self, PeeringStage};

use super::CallFacts;
use super::gateway::PROCESS;
use super::probe;
use super::proxies::reported_skew;
use crate::explanation::{ExplainStep, Explanation, StepVerdict};
use crate::observed::{CalledPair, ObservedFailure, ObservedTraffic};
use crate::presence::{RegisteredProxy, ServicePresence};
use crate::remedy::on_node;
use crate::step_kind::{ANSWER, CONNECTION, DESTINATION, INSTANCES, INTENTION, UPSTREAM};
use crate::step_kind::{APPLICATION, CERTIFICATE, PROXIES};

/// Returns the steps and observed traffic of a call to another cluster, or `None` if the call is local. `failure` is
/// the failed request to explain, if any.
pub(super) fn steps<'a>(
    facts: &CallFacts<'a>,
    failure: Option<ObservedFailure<'a>>,
) -> Option<(Vec<ExplainStep>, ObservedTraffic<'a>)> {
    let cluster = &facts.cluster;
    let caller = ServicePresence::read(cluster.reader, facts.caller);
    let label = |upstream: &RegisteredUpstream| upstream_label(upstream, cluster.datacenter);
    let upstreams = caller.proxies.iter().flat_map(|proxy| {
        let registration = proxy.registration.iter();
        let upstreams = registration.flat_map(|registration| &registration.upstreams);
        upstreams.map(move |upstream| (proxy, upstream))
    });
    let called = upstreams.filter(|(_, upstream)| {
        let names = [upstream.name.clone(), label(upstream)];
        let mut names = names.iter();
        names.any(|name| name.eq_ignore_ascii_case(facts.destination))
    });
    let called: Vec<_> = called.collect();
    let is_local = |upstream: &RegisteredUpstream| label(upstream) == upstream.name;
    if called.iter().any(|(_, upstream)| is_local(upstream)) {
        return None;
    }
    let (proxy, upstream) = *called.first()?;
    let path = facts.path.split_once('?');
    let mut traffic = ObservedTraffic::read(
        cluster,
        &CalledPair {
            caller: facts.caller,
            destinations: vec![label(upstream)],
            method: facts.method,
            path: path.map_or(facts.path, |(path, _)| path),
        },
    );
    if failure.is_some() {
        traffic.failure = failure;
        traffic.most_succeed = false;
    }
    let call = RemoteCall {
        facts,
        upstream,
        place: match upstream.peer.as_str() {
            "" => format!("datacenter {}", upstream.datacenter),
            peer => format!("peer {peer}"),
        },
    };
    let peering = cluster.reader.peering(&upstream.peer).rows;
    let has_ended = |row: &v1::Peering| {
        matches!(
            row.stage(),
            PeeringStage::Deleting | PeeringStage::Terminated
        )
    };
    let peering = peering.filter(|row| !has_ended(row));
    let mut steps = vec![call.upstream(proxy, peering.is_some())];
    if let Some(peering) = peering {
        steps.extend(call.import(peering));
    }
    let observed = cluster.proxy(proxy.node(), proxy.id());
    if let Some(problem) = observed
        .into_iter()
        .flat_map(|proxy| &proxy.problems)
        .find(|problem| problem.reason == PROCESS)
    {
        let node = cluster.node_name(proxy.node());
        let step = PROXIES
            .failed(format!("{} on {node}: {}", proxy.id(), problem.detail))
            .because(PROCESS);
        steps.push(step.with_remedy(on_node("systemctl restart weft-proxy", &node)));
    }
    steps.extend(probe::observed_steps(&traffic, |failure, _| {
        Some(call.failure(failure, traffic.is_probe_complete()))
    }));
    steps.push(probe::step(cluster, &traffic));
    Some((steps, traffic))
}

/// Returns the label of the upstream through which `caller` reaches `destination`, such as `db.east.peer`. Falls back
/// to `destination` if there is no such upstream.
#[must_use]
pub fn upstream_name(
    reader: weft_catalog::StateReader<'_>,
    datacenter: &str,
    caller: &str,
    destination: &str,
) -> String {
    let caller = ServicePresence::read(reader, caller);
    let upstreams = caller
        .proxies
        .iter()
        .flat_map(|proxy| &proxy.registration)
        .flat_map(|registration| &registration.upstreams);
    let labels = upstreams
        .filter(|upstream| upstream.name.eq_ignore_ascii_case(destination))
        .map(|upstream| upstream_label(upstream, datacenter));
    // Prefer an upstream in the local cluster, which has the shortest label.
    labels
        .min_by_key(String::len)
        .unwrap_or_else(|| destination.to_owned())
}

/// Explains a call to another cluster. Returns `None` if the call is local.
pub(super) fn explain(facts: &CallFacts<'_>) -> Option<Explanation> {
    let (mut steps, traffic) = steps(facts, None)?;
    let is_proven = traffic.is_proven();
    for step in &mut steps {
        step.is_partial |= is_proven && step.verdict == StepVerdict::Failed;
    }
    let question = format!("{} calls {}", facts.caller, facts.destination);
    let success = super::success(&question, &traffic);
    let unconfirmed_summary = || probe::unconfirmed_summary(&traffic, None);
    Some(
        Explanation::conclude(question.clone(), steps, true, success)
            .require_success(traffic.has_success(), unconfirmed_summary),
    )
}

struct RemoteCall<'c, 'a> {
    facts: &'c CallFacts<'a>,
    upstream: &'c RegisteredUpstream,
    /// Human-readable name of the remote cluster, such as `peer east` or `datacenter dc2`.
    place: String,
}

impl RemoteCall<'_, '_> {
    fn upstream(&self, proxy: &RegisteredProxy<'_>, is_peered: bool) -> ExplainStep {
        let caller = self.facts.caller;
        let name = &self.upstream.name;
        let place = &self.place;
        let (reason, field) = if self.upstream.peer.is_empty() {
            ("proxy.upstream_datacenter", "datacenter")
        } else {
            ("proxy.upstream_peer", "destination_peer")
        };
        let observed = self.facts.cluster.proxy(proxy.node(), proxy.id());
        let problems = observed.into_iter().flat_map(|proxy| &proxy.problems);
        let mut problems = problems.filter(|problem| {
            problem.reason == reason && problem.detail.contains(&format!("{name}:"))
        });
        let is_peer_unknown = !self.upstream.peer.is_empty() && !is_peered;
        if !is_peer_unknown && problems.next().is_none() {
            return UPSTREAM.ok(format!("{caller} has an upstream to {name} of {place}"));
        }
        UPSTREAM
            .failed(format!(
                "the upstream {name} of {caller} points to {place}, which this cluster does not know"
            ))
            .because(reason)
            .with_remedy(format!(
                "correct or remove {field} in the upstream {name} of {caller}, and register it again"
            ))
    }

    /// Builds the steps that check the service data imported from the peer.
    fn import(&self, peering: &v1::Peering) -> Vec<ExplainStep> {
        let service = &self.upstream.name;
        let place = &self.place;
        let import = self.facts.cluster.reader.imported(&peering.name);
        let trace = ReadTrace::off();
        let reader = import.read(&trace);
        let instances = reader.connect_instances(service).rows;
        // Every imported service has a `service-defaults` entry, even if it has no instances.
        let entry = reader.config_entry(Kind::ServiceDefaults, service).rows;
        if instances.is_empty() && entry.is_none() {
            let step = DESTINATION.failed(format!("{place} does not export {service}"));
            let name = match peering.name_there.as_str() {
                "" => "this cluster",
                name => name,
            };
            return vec![step.because("proxy.not_imported").with_remedy(format!(
                "in the cluster of {place}: add {service} to Services of the exported-services \
                 entry, with Peer = {name:?} among its Consumers"
            ))];
        }
        let mut steps = vec![DESTINATION.ok(format!("{place} exports {service}"))];
        steps.push(match peering.gateways.len() {
            0 => CONNECTION
                .failed(format!("{place} has no healthy mesh gateway"))
                .because("proxy.no_mesh_gateway")
                .with_remedy(format!(
                    "in the cluster of {place}: start a mesh gateway, and make its checks pass"
                )),
            count => CONNECTION.ok(format!("{place} has {}", counted(count, "mesh gateway"))),
        });
        let is_healthy = |row: &&weft_catalog::InstanceHealth<'_>| {
            !row.checks.iter().any(|check| check.status == "critical")
        };
        steps.push(match instances.iter().filter(is_healthy).count() {
            0 => INSTANCES
                .failed(format!(
                    "no instance of {service} in the cluster of {place} passes its checks and is \
                     in the mesh"
                ))
                .because("proxy.no_endpoint")
                .with_remedy(format!(
                    "in the cluster of {place}: {}",
                    ShellCommand::new("weft explain health").arg(service)
                )),
            count => INSTANCES.ok(format!("{} can be called", counted(count, "instance"))),
        });
        steps
    }

    /// Builds the step for a failure observed by the caller's proxy. `is_reachable` is true if the probe reached the
    /// application.
    fn failure(&self, failure: &ObservedFailure<'_>, is_reachable: bool) -> ExplainStep {
        let request = failure.request;
        let place = &self.place;
        let caller = self.facts.caller;
        let service = &self.upstream.name;
        let reason = request.reason.as_str();
        let detail = crate::failure_cause(request);
        let there = format!("in the cluster of {place}");
        if let Some(step) = probe::probe_fault(&self.facts.cluster, failure, service, &there, None)
        {
            return step;
        }
        if reason == "proxy.no_application" {
            let text = format!("{service} {there} does not accept connections from its proxy");
            let remedy = format!(
                "{there}: start {service}; if it runs, check its registered port and the firewall"
            );
            return APPLICATION.failed(text).because(reason).with_remedy(remedy);
        }
        if reason == "proxy.client_gone" && request.progress == "sent" && is_reachable {
            let text = format!("{service} {there} is slow: {detail}");
            return APPLICATION
                .failed(text)
                .because(reason)
                .with_remedy(format!(
                    "{there}: see the log of {service} for why it is slow"
                ));
        }
        let is_of_certificate = reason.starts_with("identity.") || reason.starts_with("tls.");
        if let Some(clock) = reported_skew(&self.facts.cluster, [failure.node].into_iter())
            .filter(|_| is_of_certificate)
        {
            return ExplainStep {
                verdict: StepVerdict::Failed,
                ..clock
            };
        }
        if reason.starts_with("identity.") {
            let node = self.facts.cluster.node_name(failure.node);
            let text = format!(
                "the proxy on {node} refuses the certificate of {service} of {place}: {detail}"
            );
            return CERTIFICATE
                .failed(text)
                .because(reason)
                .with_remedy(on_node("weft check -only=gossip.clocks -only=ca", &node));
        }
        if reason.starts_with("intention.") {
            return INTENTION
                .failed(format!(
                    "the intentions of {place} deny calls from {caller} to {service}"
                ))
                .because(reason)
                .with_remedy(format!(
                    "in the cluster of {place}: allow {caller} in the service-intentions entry of \
                     {service}, with the name of this cluster as its Peer"
                ));
        }
        if reason.starts_with("proxy.connect") || reason.starts_with("tls.") {
            return CONNECTION
                .failed(format!(
                    "the proxy of {caller} cannot reach {service} through the mesh gateways to \
                     {place}, at {}. {detail}",
                    request.upstream
                ))
                .because(reason)
                .with_remedy(format!(
                    "check the mesh gateways of {place}, and the firewalls in front of them"
                ));
        }
        let text = match request.status {
            0 => format!("calls to {service} of {place} fail: {detail}"),
            status if reason.is_empty() => format!(
                "the application {service} of {place} answers with status {status}; weft check in that cluster shows the cause"
            ),
            status => format!("calls to {service} of {place} end with status {status}: {detail}"),
        };
        ANSWER
            .failed(text)
            .because(match reason {
                "" => "call.failures",
                reason => reason,
            })
            .with_remedy(format!(
                "{there}: {}",
                ShellCommand::new("weft tap")
                    .arg(service)
                    .switch("failures")
            ))
    }
}

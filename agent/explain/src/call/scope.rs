//! Checks that the short name of a Compose service leads to a usable container from each of the caller's hosts (ADR 75).
//!
//! Neither the probe nor the proxies' records show these failures: the probe connects to the instances on all hosts, and
//! a failed lookup of the name never reaches a proxy.

use std::collections::BTreeSet;

use weft_config::definition::{CONTAINER_META, PROJECT_META};
use weft_proto::service_name::{ServiceName, key_in};
use weft_proto::service_scope::{SCOPE_META, ServiceScope};

use super::CallCase;
use crate::closed_container::ClosedOnHost;
use crate::explanation::{ExplainStep, StepVerdict};
use crate::presence::RegisteredProxy;
use crate::step_kind::SCOPE;
use crate::{history, instance_fault};

const REASON: &str = "call.scope";

/// A host of the caller, and the caller's project.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CallingHost<'c> {
    node: &'c str,
    project: &'c str,
}

/// Returns the step, or `None` if the short name works on every host or does not matter for this call.
pub(super) fn step(case: &CallCase<'_>) -> Option<ExplainStep> {
    let destination = &case.destination;
    let mut proxies = destination.proxies.iter();
    let container = proxies.find(|proxy| meta(proxy, CONTAINER_META).is_some())?;
    if destination.proxy_count() > destination.proxies.len() {
        return None;
    }
    // Only a service's own project knows the service by its short name, unless the service is shared.
    let owner = meta(container, PROJECT_META);
    let hosts = case.caller.proxies.iter().filter_map(|caller| {
        let project = meta(caller, PROJECT_META)?;
        let node = caller.node();
        owner
            .is_none_or(|owner| owner == project)
            .then_some(CallingHost { node, project })
    });
    let hosts: BTreeSet<_> = hosts.collect();
    let faults = hosts.iter().filter_map(|host| host.fault(case));
    let (failures, warnings): (Vec<_>, Vec<_>) =
        faults.partition(|step| step.verdict == StepVerdict::Failed);
    let is_partial = failures.len() < hosts.len();
    let Some(failure) = failures.into_iter().next() else {
        return warnings.into_iter().next();
    };
    let has_calls = case.traffic.is_recent && !case.traffic.is_failing();
    let has_changed = |host: &CallingHost<'_>| {
        history::has_just_changed(&case.facts.cluster, destination, host.node)
    };
    if has_calls && !is_partial && !hosts.iter().any(has_changed) {
        return Some(SCOPE.ok(format!(
            "calls succeed by another name, but {}",
            failure.text
        )));
    }
    // Every call to the short name from that host fails, so the failure is as certain as an observed failure.
    Some(failure.observed().partly(is_partial))
}

impl CallingHost<'_> {
    /// Returns a step if the short name of the destination does not lead to a healthy instance on this host.
    fn fault(&self, case: &CallCase<'_>) -> Option<ExplainStep> {
        let cluster = &case.facts.cluster;
        let destination = &case.destination;
        let node = cluster.node_name(self.node);
        let caller = format!("{} on {node}", case.caller.name);
        let name = short_name(case);
        // Docker resolves the name to a closed container whatever the scope is.
        let mut closed = ClosedOnHost::of_service(cluster, &destination.name);
        if let Some(closed) = closed.find(|closed| closed.is_on(self.node, self.project)) {
            let cause = closed.description(cluster);
            let step = SCOPE.failed(format!("{caller} calls the local {name}, and {cause}"));
            return Some(closed.explain(cluster, step));
        }
        if !self.keeps_name(case) {
            return None;
        }
        let restriction = format!("{caller} reaches {name} only on its own host");
        let faults = self
            .local(case)
            .map(|proxy| instance_fault::of_proxy(cluster, destination, proxy));
        let step = match faults.collect::<Option<Vec<_>>>()?.into_iter().next() {
            Some(fault) => SCOPE
                .warning(format!(
                    "{restriction}, so its calls go to an unhealthy instance: {}",
                    fault.text
                ))
                .with_remedy(fault.remedy),
            None => SCOPE
                .failed(format!(
                    "{restriction}, and no instance runs there. The scope is host, so only \
                     .consul names reach the other hosts"
                ))
                .with_remedy(format!(
                    "start {} on {node}, or let its name reach other hosts with the label \
                     weft.scope=failover",
                    destination.name
                )),
        };
        Some(step.because(REASON))
    }

    /// Returns `true` if the name stays on this host. As in the proxy, a local container decides even while it is
    /// stopped.
    fn keeps_name(&self, case: &CallCase<'_>) -> bool {
        let host = Some(ServiceScope::Host.as_str());
        if let Some(local) = self.local(case).next() {
            return meta(local, SCOPE_META) == host;
        }
        let key = key_in(self.project, short_name(case));
        let report = case.facts.cluster.report(self.node);
        match report.and_then(|report| report.stopped_scopes.get(&key)) {
            Some(scope) => Some(scope.as_str()) == host,
            None => {
                let mut proxies = case.destination.proxies.iter();
                proxies.any(|proxy| meta(proxy, SCOPE_META) == host)
            }
        }
    }

    /// Returns the destination's proxies on this host.
    fn local<'c, 'a>(
        &self,
        case: &'c CallCase<'a>,
    ) -> impl Iterator<Item = &'c RegisteredProxy<'a>> {
        let proxies = case.destination.proxies.iter();
        proxies.filter(|proxy| proxy.node() == self.node)
    }
}

fn short_name<'c>(case: &'c CallCase<'_>) -> &'c str {
    ServiceName::parse(&case.destination.name).name()
}

fn meta<'p>(proxy: &'p RegisteredProxy<'_>, key: &str) -> Option<&'p str> {
    proxy.row.service.meta.get(key).map(|value| &**value)
}

//! Checks calls to a Compose service whose name stays on the caller's host (ADR 75).
//!
//! Neither the probe nor the proxies' records show this failure: the probe connects to the instances on all hosts, and a
//! failed lookup of the name never reaches a proxy.

use std::collections::BTreeSet;

use weft_config::definition::PROJECT_META;
use weft_proto::service_name::ServiceName;
use weft_proto::service_scope::{SCOPE_META, ServiceScope};

use super::CallCase;
use crate::closed_container::ClosedOnHost;
use crate::explanation::ExplainStep;
use crate::presence::RegisteredProxy;
use crate::step_kind::SCOPE;
use crate::{history, instance_fault};

const REASON: &str = "call.scope";

/// Returns the step, or `None` if the scope does not matter for this call.
pub(super) fn step(case: &CallCase<'_>) -> Option<ExplainStep> {
    let destination = &case.destination;
    let mut proxies = destination.proxies.iter();
    let scoped =
        proxies.find(|proxy| meta(proxy, SCOPE_META) == Some(ServiceScope::Host.as_str()))?;
    if destination.proxy_count() > destination.proxies.len() {
        return None;
    }
    // Only a service's own project knows it by its short name, unless the service is shared.
    let project = meta(scoped, PROJECT_META);
    let callers = case.caller.proxies.iter().filter(|caller| {
        meta(caller, PROJECT_META).is_some_and(|own| project.is_none_or(|project| project == own))
    });
    let hosts: BTreeSet<_> = callers.map(RegisteredProxy::node).collect();
    let mut proxies = destination.proxies.iter();
    let is_on_one_host = hosts.len() == 1 && proxies.all(|proxy| hosts.contains(proxy.node()));
    if hosts.is_empty() || is_on_one_host {
        return None;
    }
    let faults = hosts.iter().filter_map(|host| host_fault(case, host));
    let faults: Vec<_> = faults.collect();
    let is_partial = faults.len() < hosts.len();
    let name = short_name(case);
    let Some(fault) = faults.into_iter().next() else {
        return Some(SCOPE.ok(format!(
            "the name {name} reaches only the instances on the caller's host"
        )));
    };
    let has_calls = case.traffic.is_recent && !case.traffic.is_failing();
    let has_changed =
        |host: &&str| history::has_just_changed(&case.facts.cluster, destination, host);
    if has_calls && !is_partial && !hosts.iter().any(has_changed) {
        return Some(SCOPE.ok(format!(
            "calls succeed, but the name {name} does not reach the instances on other hosts"
        )));
    }
    Some(fault.partly(is_partial))
}

/// Returns a failed step if `host` has no healthy instance of the destination.
fn host_fault(case: &CallCase<'_>, host: &str) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let destination = &case.destination;
    let node = cluster.node_name(host);
    let failed = |cause: &str| {
        SCOPE.failed(format!(
            "{} on {node} reaches {} only on its own host, and {cause}. The scope is host, so \
             only .consul names reach the other hosts",
            case.caller.name,
            short_name(case)
        ))
    };
    let local = destination
        .proxies
        .iter()
        .filter(|proxy| proxy.node() == host);
    let faults = local.map(|proxy| instance_fault::of_proxy(cluster, destination, proxy));
    let faults: Vec<_> = faults.collect::<Option<_>>()?;
    let mut closed = ClosedOnHost::of_service(cluster, &destination.name);
    if let Some(closed) = closed.find(|closed| closed.node.eq_ignore_ascii_case(host)) {
        return Some(closed.explain(cluster, failed(&closed.description(cluster))));
    }
    let step = match faults.into_iter().next() {
        Some(fault) => failed(&fault.text).with_remedy(fault.remedy),
        None => failed("no instance runs there").with_remedy(format!(
            "start {} on {node}, or let its name reach other hosts with the label \
             weft.scope=failover",
            destination.name
        )),
    };
    Some(step.because(REASON))
}

fn short_name<'c>(case: &'c CallCase<'_>) -> &'c str {
    ServiceName::parse(&case.destination.name).name()
}

fn meta<'p>(proxy: &'p RegisteredProxy<'_>, key: &str) -> Option<&'p str> {
    proxy.row.service.meta.get(key).map(|value| &**value)
}

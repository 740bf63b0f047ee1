//! Detects root causes that are easily mistaken for an application or firewall fault.

use weft_proto::v1;

use super::CallCase;
use crate::explanation::ExplainStep;
use crate::failure_cause::exhausted_resource;
use crate::observed::STEP_MILLIS;
use crate::remedy::on_node;
use crate::step_kind::{CONNECTION, LIMITS};

/// Maximum age of a failure that still counts as recent.
const RECENT_MILLIS: u64 = 15_000;
/// Mean response time below which responses count as fast.
const QUICK_MICROS: u64 = 250_000;

/// Returns the recent failures recorded by any proxy, each with its node name.
fn recent_failures<'a>(
    case: &CallCase<'a>,
) -> impl Iterator<Item = (&'a str, &'a v1::ObservedRequest)> + use<'a> {
    let cluster = case.facts.cluster;
    let all = cluster.observations.reports.iter().flat_map(|report| {
        report
            .refusals
            .iter()
            .map(|request| (&*report.node_name, request))
    });
    all.filter(move |(_, request)| {
        !request.audited
            && request.began_millis + request.took_micros / 1_000 + RECENT_MILLIS
                >= cluster.now.get()
    })
}

/// Returns a failed step if a proxy involved in the call has run out of file descriptors or local ports.
pub(super) fn exhausted_proxy(case: &CallCase<'_>) -> Option<ExplainStep> {
    case.traffic.failure?;
    let own = recent_failures(case).filter(|(_, request)| {
        request.source == case.caller.name && request.destination == case.destination.name
    });
    let found = own
        .filter_map(|(node, request)| Some((node, request, exhausted_resource(&request.detail)?)));
    // Prefer the inbound record, because the caller's proxy only repeats the error detail of the destination's proxy.
    let (node, request, resource) = found.min_by_key(|(_, request, _)| request.outbound)?;
    let node = case.facts.cluster.node_name(node);
    let step = LIMITS.failed(format!(
        "the proxy on {node} has run out of {}: {}",
        resource.name, request.detail
    ));
    Some(
        step.because(&*request.reason)
            .with_remedy(on_node(resource.remedy, &node))
            .about("system")
            .observed()
            .partly(case.traffic.most_succeed),
    )
}

/// Returns a failed step if callers receive no responses although the destination's proxies forwarded a fast response
/// for every recent request.
pub(super) fn lost_responses(case: &CallCase<'_>, from: &str, place: &str) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let name = &case.destination.name;
    let first_step = (cluster.now.get() / STEP_MILLIS).saturating_sub(2);
    let counts = |is_outbound: bool| {
        let calls = cluster.observations.calls.iter();
        let calls = calls.filter(move |call| {
            call.outbound == is_outbound
                && call.source == case.caller.name
                && call.destination == *name
        });
        calls
            .flat_map(|call| &call.steps)
            .filter(move |step| step.number >= first_step)
            .filter_map(|step| step.counts.as_ref())
            .filter(|counts| counts.requests > 0)
    };
    let is_answered = |counts: &v1::CallCounts| {
        counts.failures == 0 && counts.duration_sum_micros / counts.requests < QUICK_MICROS
    };
    counts(false).next()?;
    if !counts(false).all(is_answered)
        || counts(true).any(|counts| counts.failures < counts.requests)
    {
        return None;
    }
    let from = cluster.node_name(from);
    let step = CONNECTION.failed(format!(
        "{name} {place} answers quickly, but its responses do not arrive at {from}: the network \
         between them loses packets"
    ));
    Some(step.with_remedy(format!("check the MTU and the firewalls between {from} and {name} {place}; small packets still pass")))
}

//! Steps that report failures of a gateway's clients, and traffic that deviates from the preceding minutes.

use weft_proto::traffic_names::CLIENTS as CLIENT_SOURCE;

use super::CallCase;
use crate::anomalies::{AnomalyKind, traffic_anomalies};
use crate::explanation::{ExplainStep, StepVerdict};
use crate::failure_cause;
use crate::step_kind::{CLIENTS, COMPARISON};

/// Maximum age of a failed handshake that is still reported.
const RECENT_MILLIS: u64 = 30_000;

pub(super) fn add_steps(case: &CallCase<'_>, steps: &mut Vec<ExplainStep>) {
    let found = anomaly(case);
    let (clients, comparison) = match found {
        Some(step) if step.kind == CLIENTS.id => (Some(step), None),
        other => (failed_handshake(case), other),
    };
    steps.splice(..0, clients);
    // If another step has already failed, the anomaly is only a symptom, so report it as a warning.
    let has_cause = steps.iter().any(|step| step.verdict == StepVerdict::Failed);
    steps.extend(comparison.map(|step| {
        if has_cause {
            COMPARISON.warning(step.text)
        } else {
            step
        }
    }));
}

fn anomaly(case: &CallCase<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let mut all =
        traffic_anomalies(cluster.observations, cluster.changes, cluster.shows_service).into_iter();
    let anomaly = all.find(|one| {
        one.source.eq_ignore_ascii_case(&case.caller.name)
            && (one.destination.is_empty() || one.destination.eq_ignore_ascii_case(&case.upstream))
    })?;
    let change = match &*anomaly.change {
        "" => String::new(),
        change => format!("; last change before: {change}"),
    };
    let text = format!("{}{change}", anomaly.detail);
    if anomaly.kind == AnomalyKind::Status
        && change.is_empty()
        && let Some(step) = super::hidden_cause::failing_dependency(case, &text)
    {
        return Some(step.observed().partly(!anomaly.is_outage));
    }
    let step = match anomaly.kind {
        AnomalyKind::Failing => return None,
        AnomalyKind::Stopped | AnomalyKind::Slow => COMPARISON.warning(text),
        AnomalyKind::Handshakes => CLIENTS.failed(text).observed(),
        AnomalyKind::Routing | AnomalyKind::Status => COMPARISON.failed(text).observed(),
    };
    Some(
        step.because("call.changed")
            .with_remedy(anomaly.remedy)
            .partly(!anomaly.is_outage),
    )
}

/// Reports a recent failed handshake if no request has succeeded. A single failure is enough, because the failing
/// client may be the user's.
fn failed_handshake(case: &CallCase<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let gateway = &case.caller.name;
    let failures = cluster
        .observations
        .reports
        .iter()
        .flat_map(|report| &report.refusals);
    let latest = failures
        .filter(|one| one.source == CLIENT_SOURCE && one.destination.eq_ignore_ascii_case(gateway))
        .max_by_key(|one| one.began_millis)
        .filter(|one| {
            one.began_millis + RECENT_MILLIS >= cluster.now.get()
                && Some(one.began_millis) > case.traffic.last_success
                && !case.traffic.has_success()
        })?;
    let text = format!(
        "a connection to the gateway {gateway} failed {}: {}",
        cluster.ago(latest.began_millis),
        failure_cause(latest)
    );
    Some(
        CLIENTS
            .warning(text)
            .because(&*latest.reason)
            .with_remedy(format!("weft explain {}", latest.reason)),
    )
}

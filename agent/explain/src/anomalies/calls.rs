//! Detects anomalies in the traffic between two services: changed status codes, slow responses, or stopped requests.

use weft_base::ShellCommand;
use weft_proto::duration_histogram::REQUEST_BOUNDS_MICROS;
use weft_proto::v1;

use super::history::{CallHistory, STEP_MILLIS, most_frequent, redirects};
use super::{AnomalyKind, TrafficAnomaly, TrafficFacts, series, share};
use crate::failure_cause::failure_cause;

/// Latency above which a request counts as slow.
const SLOW_MICROS: u64 = 1_000_000;

pub(super) fn of_call(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    other_status(facts, call)
        .or_else(|| stopped(facts, call))
        .or_else(|| slow(facts, call))
        .or_else(|| failing(facts, call))
}

fn tap_command(call: &CallHistory<'_>) -> String {
    ShellCommand::new("weft tap")
        .arg(call.destination)
        .flag("from", call.source)
        .into()
}

fn other_status(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let bad = call.series(|counts| {
        counts
            .client_errors
            .saturating_sub(counts.refusals)
            .saturating_add(redirects(counts))
    });
    let shift = series::shift(&call.successes(), &bad)?;
    // Only gateways receive stray requests, so for other callers a sustained error rate is sufficient evidence.
    let is_lasting = !facts.is_gateway(call.source) && series::is_sustained(&bad);
    if !is_lasting && !facts.is_credible(call, shift) {
        return None;
    }
    let since = || call.counts_since(shift.onset);
    let status = most_frequent(
        since()
            .flat_map(|counts| counts.statuses.range(300..500))
            .filter(|(status, _)| **status != 304),
    );
    let reason = most_frequent(since().flat_map(|counts| &counts.reasons));
    let reason = reason.filter(|(_, count)| status.is_none_or(|(_, all)| *count >= all / 2));
    let cause = reason.and_then(|(reason, _)| facts.sample(call, reason));
    let cause = cause
        .map(|sample| format!(": {}", failure_cause(sample)))
        .unwrap_or_default();
    let status = status.map_or_else(|| "4xx".to_owned(), |(status, _)| status.to_string());
    let source = call.source;
    let destination = call.destination;
    Some(TrafficAnomaly {
        is_outage: shift.percent == 100,
        detail: format!(
            "{} requests from {source} to {destination} now get status {status} instead of 2xx{cause}",
            share(shift.percent)
        ),
        remedy: facts
            .review_command(call, shift.onset)
            .unwrap_or_else(|| format!("{} -status-min=300", tap_command(call))),
        ..facts.anomaly(AnomalyKind::Status, call, Some(shift.onset))
    })
}

fn slow(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let fast_buckets = REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound <= SLOW_MICROS);
    let slow = |counts: &v1::CallCounts| {
        counts
            .durations
            .iter()
            .skip(fast_buckets)
            .fold(0, |sum: u64, count| sum.saturating_add(*count))
    };
    let fast = call.series(|counts| counts.requests.saturating_sub(slow(counts)));
    let late = call.series(|counts| slow(counts).saturating_sub(counts.failures));
    let shift = series::slowdown(&fast, &late)?;
    Some(TrafficAnomaly {
        detail: format!(
            "{} requests from {} to {} now take more than 1 s",
            share(shift.percent),
            call.source,
            call.destination
        ),
        remedy: tap_command(call),
        ..facts.anomaly(AnomalyKind::Slow, call, Some(shift.onset))
    })
}

fn stopped(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let stop = series::stop(&call.requests())?;
    let source = call.source;
    let destination = call.destination;
    let is_near = |other: &&CallHistory<'_>| {
        series::silence_onset(&other.successes())
            .is_some_and(|onset| onset.abs_diff(stop.onset) <= 1)
    };
    let has_open_connections = !series::is_idle(&call.series(|counts| counts.bytes));
    // A service that receives no requests makes no outbound requests either. Any anomaly is then reported for its
    // caller.
    let is_not_called = facts
        .calls_to(source)
        .iter()
        .any(|other| is_near(other) && series::is_idle(&other.series(application_errors)));
    if has_open_connections || is_not_called || !is_near(&call) || !facts.is_expected(call) {
        return None;
    }
    let per_minute = stop.rate * 60_000.0 / STEP_MILLIS as f64;
    let ago = facts.ago(facts.begin_millis(stop.onset));
    let (detail, remedy) = if facts.is_gateway(source) {
        (
            format!("requests for {destination} stopped arriving at the gateway {source} {ago}"),
            format!(
                "if clients still send them, check the DNS records, load balancer and firewall in front of {source}"
            ),
        )
    } else {
        (
            format!("{source} stopped calling {destination} {ago}"),
            format!(
                "if that is not intended, check the log of {source} and the address at which it calls {destination}"
            ),
        )
    };
    Some(TrafficAnomaly {
        detail: format!("{detail}, after about {per_minute:.0} requests per minute"),
        remedy,
        ..facts.anomaly(AnomalyKind::Stopped, call, Some(stop.onset))
    })
}

/// Returns the number of failures, excluding proxy-generated failures, which may not have reached the application.
fn application_errors(counts: &v1::CallCounts) -> u64 {
    counts
        .reasons
        .values()
        .copied()
        .fold(counts.failures, u64::saturating_sub)
}

fn failing(facts: &TrafficFacts<'_>, call: &CallHistory<'_>) -> Option<TrafficAnomaly> {
    let good = call.successes();
    let bad = call.series(|counts| counts.failures.saturating_add(counts.refusals));
    let end = series::silence_onset(&bad).filter(|_| !series::is_idle(&bad))?;
    let after_clean = (0..end)
        .rfind(|at| good[*at] > 0 && bad[*at] == 0)
        .map_or(0, |at| at + 1);
    let onset = (after_clean..end).find(|at| bad[*at] > 0)?;
    let has_worked = good[..=onset].iter().any(|count| *count > 0);
    let anomaly = facts.anomaly(AnomalyKind::Failing, call, Some(onset));
    (has_worked && !anomaly.change.is_empty()).then_some(anomaly)
}

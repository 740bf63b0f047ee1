//! Finds what is wrong with a single call, without looking at other calls.

use std::collections::BTreeSet;
use std::ops::Range;

use weft_proto::traffic::{quantile_micros, total};
use weft_proto::traffic_names::is_service;
use weft_proto::v1;

use super::comparison::{BASELINE_STEPS, Comparison, Sample, Shift, baseline, last, sum};
use super::failures::{RecentFailures, Rejections};
use super::graph::{CallEdge, CallGraph, RecordedFailure, STEPS};
use super::location::{faulty_instance, is_comparable};
use super::signal::{CLIENT_GONE, Signal, mean_micros, operations};

/// The latencies that count as slow, each with the share of requests that must exceed it and the factor by which the
/// mean latency must have grown. Short delays are common on busy machines, so they must affect most requests.
const SLOW_LEVELS: [(u64, f64, u64); 4] = [
    (5_000_000, 0.05, 3),
    (1_000_000, 0.1, 3),
    (250_000, 0.25, 4),
    (100_000, 0.8, 10),
];
/// Times for which a shift must have lasted. Latency needs longer, because a new instance is often slow at first.
const SHIFT_SECONDS: u64 = 30;
const SLOW_SECONDS: u64 = 45;
const SIBLING_SECONDS: u64 = 60;
/// Maximum mean lifetime of connections whose closing by the destination is not an idle timeout.
const REJECTED_LIFETIME_MILLIS: u64 = 5_000;
/// Minimum number of missing requests for traffic to count as stopped.
const MISSING_MIN: f64 = 20.0;
/// Minimum number of steps with traffic, and then without traffic, for a stop.
const STEADY_STEPS: usize = 3;
/// Traffic that begins more than this number of steps after its caller was first observed is a temporary job, unless it
/// lasts for [`JOB_STEPS_MAX`] steps.
const START_STEPS_MAX: usize = 5;
const JOB_STEPS_MAX: usize = 40;

/// The kind of a symptom, which determines the check that reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SymptomKind {
    Failing,
    Status,
    Protocol,
    Denied,
    /// The destination closes TCP connections, or does not respond on them.
    Connections,
    Slow,
    Refused,
    Retried,
    /// The size of the responses has changed. Only reported as the cause of another symptom.
    Responses,
    Stopped,
}

impl SymptomKind {
    pub(super) const fn check_id(self) -> &'static str {
        match self {
            Self::Failing => "calls.failing",
            Self::Status => "calls.status",
            Self::Protocol => "calls.protocol",
            Self::Denied => "calls.denied",
            Self::Connections => "calls.connections",
            Self::Slow => "calls.slow",
            Self::Refused => "calls.refused",
            Self::Retried => "calls.retried",
            Self::Responses => "calls.responses",
            Self::Stopped => crate::traffic_finding::STOPPED_CHECK_ID,
        }
    }
}

/// Something that is wrong with a call.
#[derive(Clone)]
pub(super) struct Symptom<'a> {
    pub(super) kind: SymptomKind,
    pub(super) signal: Signal,
    /// The first affected step, or `None` if there is no earlier traffic without the symptom.
    pub(super) onset: Option<usize>,
    /// The events that are currently affected.
    pub(super) affected: Sample,
    /// The route to which `affected` refers, if the symptom is only visible in that route.
    pub(super) route: Option<String>,
    /// A typical failed request.
    pub(super) record: Option<RecordedFailure<'a>>,
    pub(super) is_outage: bool,
}

impl<'a> Symptom<'a> {
    /// Returns the most severe symptom of `call`.
    pub(super) fn find(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Option<Self> {
        let recent = RecentFailures::of(graph, call);
        let exact = |kind, affected: Sample, record| Self {
            onset: failure_onset(call),
            record,
            ..Self::new(kind, Signal::Failed, affected)
        };
        let rejected = |kind, found: Rejections<'a>| {
            exact(kind, Sample::new(found.count, 0), Some(found.record))
        };
        if let Some(failed) = recent.failing() {
            return Some(Self {
                is_outage: recent.is_outage(),
                ..exact(SymptomKind::Failing, failed, recent.typical())
            });
        }
        let is_compared = is_service(call.destination);
        let compared = |find: fn(&CallGraph<'a>, &CallEdge<'a>) -> Option<Self>| {
            is_compared.then(|| find(graph, call)).flatten()
        };
        compared(changed_since_baseline)
            .or_else(|| {
                recent
                    .wrong_protocol()
                    .map(|found| rejected(SymptomKind::Protocol, found))
            })
            .or_else(|| {
                recent
                    .denied()
                    .map(|found| rejected(SymptomKind::Denied, found))
            })
            .or_else(|| {
                recent
                    .refused()
                    .map(|found| rejected(SymptomKind::Refused, found))
            })
            .or_else(|| {
                recent
                    .retried()
                    .map(|retried| Self::new(SymptomKind::Retried, Signal::Failed, retried))
            })
            .or_else(|| compared(differs_from_siblings))
            .or_else(|| compared(changed_in_one_route))
            .or_else(|| compared(stopped))
    }

    pub(super) const fn new(kind: SymptomKind, signal: Signal, affected: Sample) -> Self {
        Self {
            kind,
            signal,
            onset: None,
            affected,
            route: None,
            record: None,
            is_outage: false,
        }
    }

    /// Builds the symptom for a shift of `signal` in `series`.
    pub(super) fn of_shift(
        call: &CallEdge<'a>,
        signal: Signal,
        shift: Shift,
        series: &[Sample],
    ) -> Self {
        let affected = shift.in_effect(series);
        Self {
            onset: Some(shift.onset),
            is_outage: !matches!(signal, Signal::Slow(_)) && affected.is_nearly_all_bad(),
            ..Self::of_signal(call, signal, affected, shift.onset..STEPS)
        }
    }

    fn of_signal(
        call: &CallEdge<'a>,
        signal: Signal,
        affected: Sample,
        steps: Range<usize>,
    ) -> Self {
        let kind = match signal {
            Signal::Failed | Signal::ServerErrors | Signal::Abandoned => SymptomKind::Failing,
            Signal::Rejected => SymptomKind::Status,
            Signal::Slow(_) => SymptomKind::Slow,
            Signal::Closed | Signal::Reconnected | Signal::Unanswered | Signal::Stalled => {
                SymptomKind::Connections
            }
        };
        let counts = call.traffic.sum(steps);
        let is_frequent =
            |reason: &str| counts.with_reason(reason) * 2 >= signal.sample(&counts).bad.max(1);
        let record = call.failures.iter().copied().find(|record| {
            let reason = record.request.reason.as_str();
            match signal {
                Signal::Failed => reason.is_empty() || is_frequent(reason),
                Signal::ServerErrors => reason.is_empty(),
                Signal::Abandoned => reason == CLIENT_GONE,
                Signal::Rejected => record.request.status / 100 == 4 && is_frequent(reason),
                Signal::Slow(_)
                | Signal::Closed
                | Signal::Reconnected
                | Signal::Unanswered
                | Signal::Stalled => false,
            }
        });
        Self {
            record,
            ..Self::new(kind, signal, affected)
        }
    }

    /// Returns the reason id with which proxies failed the requests, or an empty string if the application did.
    pub(super) fn reason(&self) -> &'a str {
        self.record.map_or("", |record| &record.request.reason)
    }

    /// Returns `true` if requests are slow, whether or not they fail because of that.
    pub(super) fn is_delay(&self) -> bool {
        matches!(self.signal, Signal::Slow(_) | Signal::Stalled)
            || matches!(self.reason(), "proxy.timeout" | CLIENT_GONE)
    }

    /// Returns `true` if the destination's application produces the symptom, rather than a proxy.
    pub(super) fn comes_from_application(&self) -> bool {
        let is_closed = matches!(
            self.reason(),
            "proxy.application_gone" | "proxy.upstream_gone" | "proxy.answer_cut" | "proxy.reset"
        );
        self.kind != SymptomKind::Stopped
            && (self.reason().is_empty() || is_closed || self.is_delay())
    }

    /// Returns `true` if the symptom is harmless by itself, and only suggests why the caller fails.
    pub(super) fn is_circumstantial(&self) -> bool {
        self.kind == SymptomKind::Responses || self.signal == Signal::Reconnected
    }

    /// Returns the steps that show the symptom.
    pub(super) fn steps(&self, graph: &CallGraph<'_>) -> Range<usize> {
        self.onset
            .map_or(graph.timeline.last(SIBLING_SECONDS), |onset| onset..STEPS)
    }

    /// Returns the steps before the symptom began.
    pub(super) fn baseline(&self, call: &CallEdge<'_>) -> Option<Range<usize>> {
        self.onset.map(|onset| baseline(&activity(call), onset))
    }
}

pub(super) fn activity(call: &CallEdge<'_>) -> Vec<Sample> {
    call.traffic
        .by_step(|counts| Sample::new(0, operations(counts)))
}

/// Returns `true` if the call has traffic in more than one of the steps `before`, so that it is older than a symptom.
pub(super) fn has_baseline(call: &CallEdge<'_>, before: Range<usize>) -> bool {
    activity(call)[before]
        .iter()
        .filter(|step| step.total > 0)
        .count()
        > 1
}

/// Returns `true` if the call has recent traffic, but too little to notice if a large part of it went wrong.
pub(super) fn lacks_data(graph: &CallGraph<'_>, call: &CallEdge<'_>) -> bool {
    let series = activity(call);
    let shift = Shift::at(&series, graph.timeline.last(SIBLING_SECONDS).start);
    let half_bad = Sample::new(shift.since.total / 2, shift.since.total);
    shift.since.total > 0 && half_bad.compared_with(shift.before) == Comparison::NotEnoughData
}

/// Returns the step in which the failures began, if the call worked before.
fn failure_onset(call: &CallEdge<'_>) -> Option<usize> {
    let series = call.traffic.samples(Signal::Failed);
    Shift::find(&series).map(|shift| shift.onset).or_else(|| {
        // Too few requests have failed for a comparison, but the proxies recorded each failure.
        let newest = series.iter().rposition(|step| step.bad > 0)?;
        let clean = series[..newest]
            .iter()
            .rposition(|step| step.bad == 0 && step.total > 0);
        let onset =
            (clean.map_or(0, |clean| clean + 1)..=newest).find(|step| series[*step].bad > 0)?;
        let before = sum(&series[onset.saturating_sub(BASELINE_STEPS)..onset]);
        (before.bad == 0 && before.total + series[onset].good() > 0).then_some(onset)
    })
}

/// Returns `false` if `signal` says nothing about a call whose usual traffic is in the steps `before`.
pub(super) fn is_meaningful(call: &CallEdge<'_>, signal: Signal, before: Range<usize>) -> bool {
    let usual = call.traffic.sum(before);
    match signal {
        // If both sides close at the same moment, the side that is seen first depends on the machine's load.
        Signal::Closed => signal.sample(&usual).share() <= 0.05,
        // In protocols with one-way messages, an idle connection looks like a connection that waits for a response.
        Signal::Stalled => usual
            .connections
            .is_some_and(|all| all.unanswered_writes.saturating_mul(5) <= all.responses()),
        _ => true,
    }
}

/// Compares the call's current traffic with its earlier traffic.
fn changed_since_baseline<'a>(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Option<Symptom<'a>> {
    let slow = SLOW_LEVELS.map(|(micros, ..)| Signal::Slow(micros));
    let signals = [Signal::Rejected, Signal::Closed]
        .into_iter()
        .chain(slow)
        .chain([Signal::Stalled, Signal::Unanswered, Signal::Abandoned]);
    let mut symptoms = signals.filter_map(|signal| {
        let series = call.traffic.samples(signal);
        let shift = lasting_shift(graph, signal, &series)?;
        let before = baseline(&series, shift.onset);
        let symptom = Symptom::of_shift(call, signal, shift, &series);
        let since = call.traffic.sum(shift.onset..STEPS);
        let is_real = match signal {
            Signal::Slow(micros) => {
                let growth =
                    mean_micros(&since)? / mean_micros(&call.traffic.sum(before.clone()))?.max(1);
                is_slow_enough(micros, symptom.affected, growth)
            }
            Signal::Closed => are_short_lived(&since),
            _ => true,
        };
        (is_real && is_meaningful(call, signal, before)).then_some(symptom)
    });
    symptoms
        .next()
        .or_else(|| rejected_after_change(graph, call))
}

/// Detects that all requests are rejected since a catalog change, which is evidence enough even if there were only a few
/// successes before.
fn rejected_after_change<'a>(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Option<Symptom<'a>> {
    let series = call.traffic.samples(Signal::Rejected);
    let shift = super::changes::outage_after_change(graph, call, &series)?;
    Some(Symptom::of_shift(call, Signal::Rejected, shift, &series))
}

/// Returns `true` if the connections ended too early for an idle timeout.
pub(super) fn are_short_lived(counts: &v1::CallCounts) -> bool {
    let connections = counts.connections.as_ref();
    connections
        .is_some_and(|all| all.lifetime_sum_millis / all.closed.max(1) <= REJECTED_LIFETIME_MILLIS)
}

fn is_slow_enough(micros: u64, slow: Sample, growth: u64) -> bool {
    SLOW_LEVELS.iter().any(|(level, share, factor)| {
        *level == micros && slow.share() >= *share && growth >= *factor
    })
}

/// Finds a shift that is still in effect, has lasted, and has replaced good traffic.
pub(super) fn lasting_shift(
    graph: &CallGraph<'_>,
    signal: Signal,
    series: &[Sample],
) -> Option<Shift> {
    let seconds = if matches!(signal, Signal::Slow(_) | Signal::Stalled) {
        SLOW_SECONDS
    } else {
        SHIFT_SECONDS
    };
    let timeline = graph.timeline;
    Shift::find(series).filter(|shift| {
        shift.is_ongoing(series, timeline.steps_in(seconds))
            && shift.displaces_good_events(series, timeline.settled())
    })
}

/// Compares each route with its own earlier traffic, because a rare route disappears in the call's totals.
fn changed_in_one_route<'a>(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Option<Symptom<'a>> {
    let recent = call.inbound.within(graph.timeline.last(SHIFT_SECONDS));
    let routes: BTreeSet<&String> = recent.flat_map(|counts| counts.routes.keys()).collect();
    let signals = [
        Signal::Rejected,
        Signal::Slow(5_000_000),
        Signal::Slow(1_000_000),
        Signal::Slow(250_000),
    ];
    let mut candidates = signals
        .iter()
        .flat_map(|signal| routes.iter().map(move |route| (*signal, *route)));
    candidates.find_map(|(signal, route)| {
        let series = call.inbound.by_step(|counts| {
            counts
                .routes
                .get(route)
                .map(|one| signal.of_route(one))
                .unwrap_or_default()
        });
        let shift = lasting_shift(graph, signal, &series)?;
        let symptom = Symptom::of_shift(call, signal, shift, &series);
        if let Signal::Slow(micros) = signal {
            let usual = call.inbound.sum(baseline(&series, shift.onset));
            let usual = quantile_micros(&usual.routes.get(route)?.durations, 0, 0.5)?;
            (micros >= 4 * usual).then_some(())?;
        }
        (symptom.affected.share() >= 0.5).then(|| Symptom {
            route: Some(route.clone()),
            is_outage: false,
            ..symptom
        })
    })
}

/// Compares each instance with its siblings, which needs no baseline and also finds a fault that retries hide.
fn differs_from_siblings<'a>(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Option<Symptom<'a>> {
    let timeline = graph.timeline;
    let steps = STEPS - timeline.steps_in(SIBLING_SECONDS + SHIFT_SECONDS)..STEPS;
    let signals = [
        Signal::ServerErrors,
        Signal::Rejected,
        Signal::Slow(1_000_000),
        Signal::Slow(250_000),
        Signal::Unanswered,
    ];
    signals.into_iter().find_map(|signal| {
        let found = faulty_instance(&call.instances, signal, steps.clone(), 0.0)?;
        let series = found.key.series.samples(signal);
        let seconds = if matches!(signal, Signal::Slow(_)) {
            SIBLING_SECONDS
        } else {
            SHIFT_SECONDS
        };
        let has_lasted = series[steps.clone()]
            .iter()
            .filter(|step| step.bad > 0)
            .count()
            >= timeline.steps_in(seconds);
        let is_ongoing = sum(last(&series, timeline.steps_in(SHIFT_SECONDS))).share() >= 0.5;
        let is_clear = found.others.share() <= 0.05
            && is_comparable(&call.instances, found.key, signal, &steps);
        (has_lasted && is_ongoing && is_clear).then(|| Symptom {
            onset: Shift::find(&call.inbound.samples(signal)).map(|shift| shift.onset),
            ..Symptom::of_signal(
                call,
                signal,
                call.inbound.sample(signal, timeline.last(SHIFT_SECONDS)),
                steps.clone(),
            )
        })
    })
}

/// Returns the first step without traffic and the earlier requests per step, if steady traffic has stopped. Traffic that
/// has paused for a similar time before is bursty, and is not reported.
pub(super) fn stop_of(counts: &[u64]) -> Option<(usize, f64)> {
    let onset = counts.iter().rposition(|count| *count > 0)? + 1;
    let before = &counts[counts.iter().position(|count| *count > 0)?..onset];
    let longest_pause = before.split(|count| *count > 0).map(<[u64]>::len).max()?;
    let steady = before.iter().rev().take_while(|count| **count > 0).count();
    let usual = last(before, BASELINE_STEPS);
    let rate = total(usual) as f64 / usual.len() as f64;
    let silent = counts.len() - onset;
    let is_unusual = silent >= STEADY_STEPS.max(2 * longest_pause)
        && rate * silent.min(steady) as f64 >= MISSING_MIN;
    (is_unusual && steady >= STEADY_STEPS).then_some((onset, rate))
}

fn stopped<'a>(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Option<Symptom<'a>> {
    let counts = call.traffic.counts(operations);
    let (onset, rate) = stop_of(&counts)?;
    let began = counts.iter().position(|count| *count > 0)?;
    let is_job = began > graph.first_observed_step(call.source) + START_STEPS_MAX
        && onset - began < JOB_STEPS_MAX;
    let ended_then = |other: &CallEdge<'_>| {
        let failed = other.traffic.samples(Signal::Failed);
        let rejected = other.traffic.samples(Signal::Rejected);
        let last_success = (0..STEPS).rfind(|step| failed[*step].good() > rejected[*step].bad);
        last_success.is_some_and(|step| (step + 1).abs_diff(onset) <= 1)
    };
    // A service that receives no requests makes no requests either. Any anomaly is then reported for its caller.
    let is_not_called = graph.calls_to(call.source).any(|(_, other)| {
        ended_then(other)
            && other
                .traffic
                .sample(Signal::ServerErrors, STEPS - 2..STEPS)
                .bad
                == 0
    });
    let has_open_connections = total(last(&call.traffic.counts(|counts| counts.bytes), 2)) > 0;
    let is_reported = !is_job
        && !is_not_called
        && !has_open_connections
        && ended_then(call)
        && graph.is_expected(call)
        && !may_have_no_work(graph, call, onset);
    is_reported.then(|| stop(graph, onset, rate))
}

/// Returns `true` if a caller whose work comes from outside the mesh has stopped all its calls without a change. Nothing
/// distinguishes that from a quiet period.
fn may_have_no_work(graph: &CallGraph<'_>, call: &CallEdge<'_>, onset: usize) -> bool {
    let is_silent = |other: &CallEdge<'_>| sum(&activity(other)[onset + 1..]).total == 0;
    !graph.is_gateway(call.source)
        && graph.calls_to(call.source).next().is_none()
        && graph
            .calls_from(call.source)
            .all(|(_, other)| is_silent(other))
        && super::changes::changes_before(graph, call, &[call.source], onset).is_empty()
}

/// Returns the stop of the busiest route of `call` that ended at about step `onset`, while other routes continue.
pub(super) fn stopped_route<'a>(
    graph: &CallGraph<'a>,
    call: &CallEdge<'a>,
    onset: usize,
) -> Option<Symptom<'a>> {
    let continues = sum(&activity(call)[onset + 1..]).total > 0;
    let before = call
        .inbound
        .sum(onset.saturating_sub(BASELINE_STEPS)..onset);
    let stops = before
        .routes
        .into_keys()
        .filter(|_| continues)
        .filter_map(|route| {
            let counts = call
                .inbound
                .counts(|counts| counts.routes.get(&route).map_or(0, |one| one.requests));
            let (end, rate) = stop_of(&counts).filter(|(end, _)| end.abs_diff(onset) <= 1)?;
            Some(Symptom {
                route: Some(route),
                ..stop(graph, end, rate)
            })
        });
    stops.max_by_key(|symptom| symptom.affected.total)
}

/// Builds the symptom for traffic that had `rate` requests in each step before `onset`.
fn stop<'a>(graph: &CallGraph<'a>, onset: usize, rate: f64) -> Symptom<'a> {
    let per_minute = (rate * 60_000.0 / graph.timeline.step_millis() as f64).round() as u64;
    Symptom {
        onset: Some(onset),
        ..Symptom::new(
            SymptomKind::Stopped,
            Signal::Failed,
            Sample::new(0, per_minute),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_is_detected_only_after_steady_traffic() {
        for (counts, expected) in [
            (&[0, 30, 30, 9, 0, 0, 0][..], Some(4)),
            (&[30, 30, 9, 0, 0], None),
            (&[900, 0, 0, 0, 0], None),
            (&[1, 2, 1, 0, 0, 0], None),
            (&[30, 0, 0, 0, 30, 30, 9, 0, 0, 0], None),
            (&[], None),
        ] {
            assert_eq!(
                stop_of(counts).map(|(onset, _)| onset),
                expected,
                "{counts:?}"
            );
        }
    }
}

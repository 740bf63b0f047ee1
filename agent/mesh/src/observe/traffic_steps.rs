//! Aggregates traffic into 15-second steps aligned to the server's clock, so that reports from all nodes can be
//! combined.
//!
//! Assigns each interval of the [history](super::history) to a step, and classifies outcomes as failures or denials.
//! The counters come from the proxies.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_proto::traffic_names::CLIENTS;
use weft_proto::v1;
use weft_proxy::observe::exchanges::ExchangeMetrics;
use weft_proxy::observe::telemetry::{PairMetrics, ProxyMetrics, ServicePair, TrafficDirection};

use super::history::{CountedInterval, INTERVAL_LENGTH, TrafficHistory};
use super::server_clock::ServerClock;
use super::status::ProxyStatus;

/// Length of a traffic step in milliseconds.
const STEP_MILLIS: u64 = weft_proto::traffic::STEP_SECONDS * 1_000;
/// Maximum effective length of an interval. An interval can be longer if no proxies were running for a while.
const INTERVAL_MAX: Duration = INTERVAL_LENGTH.saturating_mul(2);
/// Prefix of the reason IDs for connections and requests denied by an intention.
const INTENTION: &str = "intention.";
/// Reason ID for traffic that an intention would deny, but that is only recorded in audit mode.
const AUDITED: &str = "intention.audited";
/// Reason IDs for connections that closed early through no fault of a proxy or service.
const NORMAL_CLOSE_REASONS: [&str; 3] = ["proxy.reset", "proxy.idle", "proxy.drained"];

/// Returns the steps from number `first` up to the current step. Each step contains all of its traffic and replaces any
/// previously reported version. `telemetry` holds the counters as of `now`.
pub(crate) fn traffic_steps(
    history: &TrafficHistory,
    telemetry: &ProxyMetrics,
    now: Duration,
    clock: ServerClock,
    first: u64,
) -> Vec<v1::TrafficStep> {
    let begin = clock.monotonic_at(first.saturating_mul(STEP_MILLIS));
    let intervals = history
        .finished_after(begin)
        .chain(history.open_interval(now, telemetry));
    let mut steps = StepSums::from_iter(
        (first..=step_number(clock, now)).map(|number| (number, BTreeMap::new())),
    );
    for interval in intervals {
        if let Some(step) = steps.get_mut(&step_of(&interval, clock)) {
            add_interval(step, interval);
        }
    }
    counted_steps(steps, telemetry)
}

/// Returns the traffic of the finished intervals that end after `after`, and the end of the last interval that is
/// included. Unless `includes_open_step` is set, intervals are left for a later call if their step can still grow.
pub(crate) fn steps_after(
    history: &TrafficHistory,
    telemetry: &ProxyMetrics,
    clock: ServerClock,
    after: Duration,
    includes_open_step: bool,
) -> (Vec<v1::TrafficStep>, Duration) {
    let next_middle = history.last_mark().unwrap_or_default() + INTERVAL_LENGTH / 2;
    let open_step = step_number(clock, next_middle);
    let mut steps = StepSums::new();
    let mut end = after;
    for interval in history.finished_after(after) {
        let number = step_of(&interval, clock);
        if number >= open_step && !includes_open_step {
            break;
        }
        end = interval.until;
        add_interval(steps.entry(number).or_default(), interval);
    }
    (counted_steps(steps, telemetry), end)
}

/// The metrics of each service pair, by step number.
type StepSums = BTreeMap<u64, BTreeMap<ServicePair, PairMetrics>>;

/// Returns the number of the step that contains the middle of `interval`.
fn step_of(interval: &CountedInterval, clock: ServerClock) -> u64 {
    let length = interval.until.saturating_sub(interval.from);
    step_number(
        clock,
        interval.until.saturating_sub(length.min(INTERVAL_MAX) / 2),
    )
}

fn add_interval(step: &mut BTreeMap<ServicePair, PairMetrics>, interval: CountedInterval) {
    for (pair, counts) in interval.pairs {
        step.entry(pair).or_default().add(&counts);
    }
}

fn counted_steps(steps: StepSums, telemetry: &ProxyMetrics) -> Vec<v1::TrafficStep> {
    let counts = |(pair, counts): (ServicePair, PairMetrics)| {
        // After a proxy restart, the totals may not contain this pair yet.
        let totals = telemetry.pairs().get(&pair).unwrap_or(&counts);
        let uses_http = totals.requests.count() + counts.requests.count() > 0;
        call_counts(&pair, counts, uses_http)
    };
    let steps = steps.into_iter().map(|(number, calls)| v1::TrafficStep {
        number,
        calls: calls.into_iter().map(&counts).collect(),
        samples: Vec::new(),
    });
    steps.collect()
}

/// Removes failed handshakes unless they occurred at a gateway. Other proxies are called by proxies, which count the
/// failure themselves.
pub(crate) fn keep_clients_of_gateways(steps: &mut [v1::TrafficStep], proxies: &[ProxyStatus]) {
    let is_gateway = |name: &str| {
        proxies
            .iter()
            .any(|proxy| proxy.serves_clients && proxy.service == name)
    };
    for step in steps {
        step.calls
            .retain(|counts| counts.source != CLIENTS || is_gateway(&counts.destination));
    }
}

/// Returns the number of the step that contains the monotonic `time`.
pub(crate) fn step_number(clock: ServerClock, time: Duration) -> u64 {
    clock.at(time) / STEP_MILLIS
}

/// Returns `true` if a report contains all traffic known to its node, rather than only the changes since an earlier
/// report.
#[must_use]
pub fn has_all_traffic(report: &v1::NodeReport) -> bool {
    let known_since = report.traffic_since_millis / STEP_MILLIS;
    let first = report.steps.first();
    first.is_some_and(|step| step.number <= known_since)
}

/// Returns the number of the first step that may still receive traffic after `now`.
pub(crate) fn first_open_step(history: &TrafficHistory, now: Duration, clock: ServerClock) -> u64 {
    // Intervals are assigned to steps by their midpoint, so the open interval cannot affect a step before its start.
    let began = history.last_mark().unwrap_or(now);
    step_number(clock, began.max(now.saturating_sub(INTERVAL_MAX)))
}

fn call_counts(pair: &ServicePair, counts: PairMetrics, uses_http: bool) -> v1::CallCounts {
    let totals = CallTotals::of(&counts, uses_http);
    let has_connections =
        counts.opened + counts.closed > 0 || counts.exchanges != ExchangeMetrics::default();
    let routes = counts.paths.rows();
    let grpc_statuses = counts.grpc_calls.iter();
    let reasons = counts.reasons.into_iter();
    v1::CallCounts {
        connections: has_connections.then(|| v1::ConnectionCounts {
            opened: counts.opened,
            closed: counts.closed,
            lifetime_sum_millis: counts.duration_sum,
            ..(&counts.exchanges).into()
        }),
        routes: routes
            .map(|(method, prefix, counts)| (format!("{method} {prefix}"), counts.into()))
            .collect(),
        grpc_statuses: grpc_statuses
            .map(|(status, count)| (status.code().into(), *count))
            .collect(),
        response_bytes: counts.response_bytes,
        outbound: pair.direction == TrafficDirection::Outbound,
        source: pair.source.to_string(),
        destination: pair.destination.to_string(),
        instance: pair.instance.to_string(),
        requests: totals.requests,
        failures: totals.failures,
        refusals: totals.refusals,
        retries: counts.retries.0,
        client_errors: counts.requests.classes[4],
        statuses: counts.statuses,
        duration_sum_micros: counts.requests.duration_sum,
        last_success_millis: counts.last_success_millis,
        durations: counts.requests.durations.to_vec(),
        bytes: counts.request_bytes.saturating_add(counts.response_bytes),
        reasons: reasons
            .map(|(reason, count)| (reason.to_owned(), count))
            .collect(),
    }
}

/// Totals of requests, failures and denials. For a non-HTTP service, connections are counted instead of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallTotals {
    pub(crate) requests: u64,
    failures: u64,
    refusals: u64,
}

impl CallTotals {
    pub(crate) fn of(counts: &PairMetrics, uses_http: bool) -> Self {
        let with = |is_counted: fn(&str) -> bool| {
            let reasons = counts.reasons.iter();
            let counted = reasons.filter(|(reason, _)| is_counted(reason));
            counted.map(|(_, count)| count).sum::<u64>()
        };
        let refusals = with(|reason| reason.starts_with(INTENTION) && reason != AUDITED);
        if uses_http {
            return Self {
                requests: counts.requests.count(),
                failures: counts.requests.failures(),
                refusals,
            };
        }
        let failures = with(|reason| {
            !reason.starts_with(INTENTION) && !NORMAL_CLOSE_REASONS.contains(&reason)
        });
        Self {
            // Failed connection attempts are not included in `opened`, but still count as requests.
            requests: counts.opened.max(failures + refusals),
            failures,
            refusals,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(instance: &str) -> ServicePair {
        ServicePair {
            direction: TrafficDirection::Outbound,
            source: "web".into(),
            destination: "db".into(),
            instance: instance.into(),
        }
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// Returns the request count of each step.
    fn requests(steps: &[v1::TrafficStep]) -> Vec<(u64, u64)> {
        let steps = steps.iter();
        let sum = |step: &v1::TrafficStep| step.calls.iter().map(|call| call.requests).sum::<u64>();
        steps.map(|step| (step.number, sum(step))).collect()
    }

    #[test]
    fn steps_align_to_server_clock_and_open_steps_are_resent() {
        let mut telemetry = ProxyMetrics::default();
        let mut history = TrafficHistory::default();
        history.end_interval(at(1_000), &telemetry);
        // Send one request per second, starting at 1,000 s local time, which is 1,503 s on the server's clock.
        let clock = ServerClock::new(1_503_000, at(1_000));
        for second in 1_001..=1_031 {
            telemetry.answered(&pair("a"), 200, None, Duration::ZERO, (1, 2));
            if second % 5 == 0 {
                history.end_interval(at(second), &telemetry);
            }
        }
        let first = step_number(clock, at(1_000));
        let steps = traffic_steps(&history, &telemetry, at(1_031), clock, first);
        // The steps cover 1,503 s to 1,513 s, 1,513 s to 1,528 s, and the remainder.
        assert_eq!(requests(&steps), [(100, 10), (101, 15), (102, 6)]);
        let call = &steps[2].calls[0];
        assert_eq!(
            (&*call.instance, call.outbound, call.bytes),
            ("a", true, 18)
        );
        let open = first_open_step(&history, at(1_031), clock);
        assert_eq!(open, 102);
        let again = traffic_steps(&history, &telemetry, at(1_034), clock, open);
        assert_eq!(requests(&again), [(102, 6)]);
    }

    #[test]
    fn each_interval_is_archived_exactly_once() {
        let mut telemetry = ProxyMetrics::default();
        let mut history = TrafficHistory::default();
        history.end_interval(at(1_500), &telemetry);
        for second in (1_505..=1_520).step_by(5) {
            telemetry.answered(&pair("a"), 200, None, Duration::ZERO, (0, 0));
            history.end_interval(at(second), &telemetry);
        }
        let clock = ServerClock::new(1_500_000, at(1_500));
        let (steps, end) = steps_after(&history, &telemetry, clock, Duration::ZERO, false);
        assert_eq!((requests(&steps), end), (vec![(100, 3)], at(1_515)));
        let (steps, end) = steps_after(&history, &telemetry, clock, end, true);
        assert_eq!((requests(&steps), end), (vec![(101, 1)], at(1_520)));
        assert_eq!(
            steps_after(&history, &telemetry, clock, end, true),
            (vec![], end)
        );
    }

    #[test]
    fn traffic_after_idle_period_is_assigned_to_latest_step() {
        let mut telemetry = ProxyMetrics::default();
        let mut history = TrafficHistory::default();
        history.end_interval(at(100), &telemetry);
        telemetry.answered(&pair("a"), 200, None, Duration::ZERO, (0, 0));
        history.end_interval(at(700), &telemetry);
        let clock = ServerClock::new(700_000, at(700));
        let steps = traffic_steps(&history, &telemetry, at(700), clock, 46);
        assert_eq!(requests(&steps), [(46, 1)]);
    }

    #[test]
    fn failures_are_classified_according_to_protocol() {
        let mut telemetry = ProxyMetrics::default();
        let pair = pair("a");
        telemetry.answered(&pair, 503, Some("proxy.limit"), Duration::ZERO, (0, 0));
        telemetry.answered(&pair, 403, Some("intention.deny"), Duration::ZERO, (0, 0));
        telemetry.answered(
            &pair,
            200,
            Some("intention.audited"),
            Duration::ZERO,
            (0, 0),
        );
        let totals = |requests, failures, refusals| CallTotals {
            requests,
            failures,
            refusals,
        };
        let counts = &telemetry.pairs()[&pair];
        assert_eq!(CallTotals::of(counts, true), totals(3, 1, 1));
        let mut telemetry = ProxyMetrics::default();
        telemetry.opened(&pair);
        for reason in ["proxy.idle", "proxy.connect", "intention.denied"] {
            telemetry.refused(&pair, reason);
        }
        let counts = &telemetry.pairs()[&pair];
        assert_eq!(CallTotals::of(counts, false), totals(2, 1, 1));
    }
}

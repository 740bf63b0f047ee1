//! Adds up the traffic of calls between services.
//!
//! Owns: the window and its steps; [`CallFigures`], the sum of several counts; and whose counts of a call are shown.
//! Never: knows the caller of the API.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::traffic_names::CLIENTS;
use weft_proto::v1;
use weft_proxy::config::AUDITED;
use weft_proxy::observe::telemetry::{REQUEST_BOUNDS_MICROS, RequestMetrics};

/// Length of the steps in which agents count.
pub(super) const STEP_SECONDS: u64 = 15;
const STEP_MILLIS: u64 = STEP_SECONDS * 1_000;
/// Agents keep this many steps: 15 minutes.
pub(super) const STEPS_MAX: u64 = 60;
/// Reasons of refusals by intentions begin with this.
const INTENTION: &str = "intention.";

/// The time that a response is about, in whole steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TrafficWindow {
    /// Number of the first step.
    pub(super) first: u64,
    pub(super) steps: u64,
    /// Unix time in milliseconds.
    pub(super) until_millis: u64,
}

impl TrafficWindow {
    /// The last `steps` steps before `until_millis`. The last one may have begun only now.
    pub(super) fn before(until_millis: u64, steps: u64) -> Self {
        let last = until_millis.saturating_sub(1) / STEP_MILLIS;
        Self {
            first: (last + 1).saturating_sub(steps),
            steps,
            until_millis,
        }
    }

    /// Begin of a step, counted from the first one of the window.
    pub(super) fn begin_millis(&self, at: usize) -> u64 {
        (self.first + at as u64) * STEP_MILLIS
    }

    pub(super) fn query(&self, service: &str) -> v1::TrafficQuery {
        v1::TrafficQuery {
            from_step: self.first,
            until_step: self.first + self.steps,
            service: service.to_owned(),
        }
    }

    /// The part of the window for which these agents have counted, in seconds; at least one.
    pub(super) fn covered_seconds(&self, reports: &[v1::NodeReport]) -> f64 {
        let begins = reports.iter().map(|report| report.traffic_since_millis);
        let ends = reports.iter().map(|report| report.server_time_millis);
        let begin = begins.min().unwrap_or_default().max(self.begin_millis(0));
        let end = ends.max().filter(|end| *end > 0);
        let end = end.unwrap_or(self.until_millis).min(self.until_millis);
        end.saturating_sub(begin).max(1_000) as f64 / 1_000.0
    }

    /// Position of a step in the window.
    fn position(&self, number: u64) -> Option<usize> {
        let at = number.checked_sub(self.first)?;
        usize::try_from(at).ok().filter(|_| at < self.steps)
    }
}

/// Requests, failures and refusals of one step.
pub(super) type StepFigures = [u64; 3];

/// Counts of calls in a window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CallFigures {
    /// All steps of the window, oldest first.
    pub(super) series: Vec<StepFigures>,
    /// Requests by duration, see [`REQUEST_BOUNDS_MICROS`].
    durations: [u64; REQUEST_BOUNDS_MICROS.len() + 1],
    duration_sum_micros: u64,
    /// End of the last request with a status below 400, in Unix milliseconds; 0: none is known.
    pub(super) last_success_millis: u64,
    pub(super) retries: u64,
    /// Responses with a status from 400 to 499, without refusals by intentions.
    pub(super) client_errors: u64,
    pub(super) statuses: BTreeMap<u32, u64>,
    /// Connections to a gateway that have failed before their first request.
    pub(super) failed_connections: u64,
    pub(super) bytes: u64,
    /// By reason id.
    pub(super) reasons: BTreeMap<String, u64>,
}

impl CallFigures {
    fn empty(window: &TrafficWindow) -> Self {
        Self {
            series: vec![StepFigures::default(); usize::try_from(window.steps).unwrap_or_default()],
            ..Self::default()
        }
    }

    fn add_steps(&mut self, window: &TrafficWindow, steps: &[v1::StepCounts]) {
        for step in steps {
            let (Some(at), Some(counts)) = (window.position(step.number), &step.counts) else {
                continue;
            };
            let increments = [counts.requests, counts.failures, counts.refusals];
            add_all(&mut self.series[at], &increments);
            add_all(&mut self.durations, &counts.durations);
            self.retries += counts.retries;
            self.client_errors += counts.client_errors.saturating_sub(counts.refusals);
            self.add_statuses(&counts.statuses);
            self.duration_sum_micros += counts.duration_sum_micros;
            self.last_success_millis = self.last_success_millis.max(counts.last_success_millis);
            self.bytes += counts.bytes;
            self.add_reasons(&counts.reasons);
        }
    }

    fn add_statuses(&mut self, statuses: &BTreeMap<u32, u64>) {
        for (status, count) in statuses {
            *self.statuses.entry(*status).or_default() += count;
        }
    }

    /// Whether it counts requests, not connections.
    pub(super) fn uses_http(&self) -> bool {
        self.durations.iter().any(|count| *count > 0)
    }

    fn add_reasons<'r>(&mut self, reasons: impl IntoIterator<Item = (&'r String, &'r u64)>) {
        for (reason, count) in reasons {
            *self.reasons.entry(reason.clone()).or_default() += count;
        }
    }

    /// Adds the counts of other calls in the same window.
    pub(super) fn add(&mut self, other: &Self) {
        let steps = self.series.len().max(other.series.len());
        self.series.resize(steps, StepFigures::default());
        for (ours, theirs) in self.series.iter_mut().zip(&other.series) {
            add_all(ours, theirs);
        }
        add_all(&mut self.durations, &other.durations);
        self.retries += other.retries;
        self.client_errors += other.client_errors;
        self.failed_connections += other.failed_connections;
        self.add_statuses(&other.statuses);
        self.duration_sum_micros += other.duration_sum_micros;
        self.last_success_millis = self.last_success_millis.max(other.last_success_millis);
        self.bytes += other.bytes;
        self.add_reasons(&other.reasons);
    }

    /// Takes over the refusals that the called side has counted. A caller may see only that its connection ended, and
    /// has another reason for the same refusal. Of the caller's counts, only those remain that exceed the called side's,
    /// because not all called proxies have reported.
    fn adopt_refusals(&mut self, called: &Self) {
        // Both sides may count the same refusal in different steps, so the whole window decides.
        let are_all_refused = (1..=self.sum()[2]).contains(&self.sum()[0]);
        if called.sum()[2] > self.sum()[2] {
            for (ours, theirs) in self.series.iter_mut().zip(&called.series) {
                ours[2] = theirs[2];
                // The share stays at 100 %, although the two sides report at different times.
                if are_all_refused {
                    ours[0] = theirs[2];
                }
            }
        }
        let mut unreported = self.refusals().saturating_sub(called.refusals());
        let is_refusal = |reason: &str| reason.starts_with(INTENTION);
        self.reasons.retain(|reason, count| {
            if is_refusal(reason) {
                let known = called.reasons.get(reason).copied().unwrap_or_default();
                *count = count.saturating_sub(known).min(unreported);
                unreported -= *count;
            }
            *count > 0
        });
        let refusals = called.reasons.iter();
        self.add_reasons(refusals.filter(|(reason, _)| is_refusal(reason)));
    }

    /// Number of refusals by reason. Those of audit mode are none.
    fn refusals(&self) -> u64 {
        let reasons = self.reasons.iter();
        let refusals =
            reasons.filter(|(reason, _)| reason.starts_with(INTENTION) && *reason != AUDITED);
        refusals.map(|(_, count)| count).sum()
    }

    /// Requests, failures and refusals in the whole window.
    pub(super) fn sum(&self) -> StepFigures {
        let mut sum = StepFigures::default();
        for step in &self.series {
            add_all(&mut sum, step);
        }
        sum
    }

    /// Milliseconds within which this share of the requests was answered; 0: no durations are known.
    pub(super) fn millis_within(&self, share: f64) -> f64 {
        let requests = RequestMetrics {
            durations: self.durations,
            duration_sum: self.duration_sum_micros,
            ..RequestMetrics::default()
        };
        let within = requests.within(share);
        within.map_or(0.0, |time| time.as_secs_f64() * 1_000.0)
    }

    /// Begin of the first step with failures or refusals, after which no step had requests without them; 0: none.
    pub(super) fn fails_since(&self, window: &TrafficWindow) -> u64 {
        let mut since = 0;
        for (at, [requests, failures, refusals]) in self.series.iter().enumerate().rev() {
            match failures + refusals {
                0 if *requests > 0 => break,
                0 => {}
                _ => since = window.begin_millis(at),
            }
        }
        since
    }
}

fn add_all(ours: &mut [u64], theirs: &[u64]) {
    for (ours, theirs) in ours.iter_mut().zip(theirs) {
        *ours = ours.saturating_add(*theirs);
    }
}

/// Counts of the calls of one service to another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CallTraffic {
    /// As the callers have seen it: retries hide failures of instances. As the called side has, if no caller's proxy has
    /// counted anything.
    pub(super) total: CallFigures,
    /// As the called instances have seen it, by subset.
    pub(super) subsets: BTreeMap<String, CallFigures>,
}

impl CallTraffic {
    /// Adds the counts of other calls in the same window.
    pub(super) fn add(&mut self, other: &Self) {
        self.total.add(&other.total);
        for (subset, counts) in &other.subsets {
            let known = self.subsets.entry(subset.clone()).or_default();
            known.add(counts);
        }
    }
}

/// By source and destination.
pub(super) type CallsByName = BTreeMap<(String, String), CallTraffic>;

/// Adds up the series of each call.
pub(super) fn calls(window: &TrafficWindow, series: &[v1::CallSeries]) -> CallsByName {
    let mut calls: BTreeMap<_, CallTraffic> = BTreeMap::new();
    for one in series {
        let names = (one.source.clone(), one.destination.clone());
        let call = calls.entry(names).or_default();
        let counts = if one.outbound {
            &mut call.total
        } else {
            call.subsets.entry(one.subset.clone()).or_default()
        };
        if counts.series.is_empty() {
            *counts = CallFigures::empty(window);
        }
        counts.add_steps(window, &one.steps);
    }
    for call in calls.values_mut() {
        let mut called = CallFigures::empty(window);
        call.subsets.values().for_each(|counts| called.add(counts));
        if call.total.sum() == StepFigures::default()
            && (call.total.bytes == 0 || called.sum()[0] > 0)
        {
            call.total = called;
        } else {
            call.total.adopt_refusals(&called);
        }
        call.subsets
            .retain(|_, counts| counts.sum() != StepFigures::default());
    }
    calls.retain(|_, call| call.total.sum() != StepFigures::default() || call.total.bytes > 0);
    calls
}

/// The traffic between each gateway and its clients: all its calls, and the failed connections, which are taken out of `calls`.
pub(super) fn take_clients(calls: &mut CallsByName, gateways: &BTreeSet<&str>) -> CallsByName {
    let mut clients: CallsByName = calls
        .extract_if(.., |(source, _), _| source == CLIENTS)
        .collect();
    for failed in clients.values_mut() {
        failed.total.failed_connections = failed.total.sum()[0];
    }
    for ((source, _), call) in calls
        .iter()
        .filter(|((source, _), _)| gateways.contains(&**source))
    {
        clients
            .entry((CLIENTS.to_owned(), source.clone()))
            .or_default()
            .total
            .add(&call.total);
    }
    clients
}

/// What a service or gateway has received in each step of the window.
pub(super) fn received(
    window: &TrafficWindow,
    series: &[v1::CallSeries],
    service: &str,
    gateways: &BTreeSet<&str>,
) -> Vec<CallFigures> {
    // Both sides may count a request in different steps, so one side counts for the whole window.
    let callers: BTreeSet<_> = series
        .iter()
        .filter(|one| one.outbound)
        .map(|one| (&one.source, &one.destination))
        .collect();
    let is_received = |one: &&v1::CallSeries| {
        let is_meant = one.destination.eq_ignore_ascii_case(service)
            || (one.source.eq_ignore_ascii_case(service) && gateways.contains(&*one.source));
        is_meant && one.outbound == callers.contains(&(&one.source, &one.destination))
    };
    let series: Vec<_> = series.iter().filter(is_received).collect();
    let steps = (window.first..window.first + window.steps).map(|first| {
        let step = TrafficWindow {
            first,
            steps: 1,
            ..*window
        };
        let mut figures = CallFigures::empty(&step);
        series
            .iter()
            .filter(|one| one.source == CLIENTS)
            .for_each(|one| figures.add_steps(&step, &one.steps));
        figures.failed_connections = figures.sum()[0];
        series
            .iter()
            .filter(|one| one.source != CLIENTS)
            .for_each(|one| figures.add_steps(&step, &one.steps));
        figures
    });
    steps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: TrafficWindow = TrafficWindow {
        first: 100,
        steps: 4,
        until_millis: 1_560_000,
    };

    /// A series with one step for each triple of requests, failures and refusals.
    fn series(subset: Option<&str>, steps: &[(u64, StepFigures)]) -> v1::CallSeries {
        let steps = steps
            .iter()
            .map(|(number, [requests, failures, refusals])| {
                let reason = if *refusals > 0 {
                    "intention.deny"
                } else {
                    "proxy.connect"
                };
                let counts = v1::CallCounts {
                    requests: *requests,
                    failures: *failures,
                    refusals: *refusals,
                    durations: vec![*requests],
                    reasons: [(reason.to_owned(), failures + refusals)].into(),
                    ..v1::CallCounts::default()
                };
                v1::StepCounts {
                    number: *number,
                    counts: Some(counts),
                }
            });
        v1::CallSeries {
            source: "web".to_owned(),
            destination: "db".to_owned(),
            subset: subset.unwrap_or_default().to_owned(),
            outbound: subset.is_none(),
            steps: steps.collect(),
        }
    }

    fn one(series: &[v1::CallSeries]) -> CallTraffic {
        let mut calls = calls(&WINDOW, series);
        calls.remove(&("web".to_owned(), "db".to_owned())).unwrap()
    }

    #[test]
    fn windows_end_with_the_current_step() {
        assert_eq!(TrafficWindow::before(1_560_000, 4), WINDOW);
        assert_eq!(TrafficWindow::before(1_545_001, 4).first, 100);
        assert_eq!(TrafficWindow::before(1_545_000, 4).first, 99);
        assert_eq!(TrafficWindow::before(0, 4).first, 0);
        assert_eq!(WINDOW.begin_millis(1), 1_515_000);
    }

    #[test]
    fn retries_of_the_callers_hide_failures_of_instances() {
        let caller = series(
            None,
            &[(100, [10, 0, 0]), (99, [9, 9, 9]), (104, [9, 9, 9])],
        );
        let stable = series(Some("v1"), &[(100, [10, 0, 0])]);
        let canary = series(Some("v2"), &[(100, [3, 3, 0]), (101, [0, 0, 2])]);
        let call = one(&[caller, stable.clone(), canary.clone()]);
        assert_eq!(call.total.sum(), [10, 0, 2]);
        assert_eq!(call.total.reasons["intention.deny"], 2);
        assert_eq!(call.subsets["v2"].sum(), [3, 3, 2]);
        assert_eq!(one(&[stable, canary]).total.sum(), [13, 3, 2]);
        assert!(calls(&WINDOW, &[series(None, &[(99, [1, 0, 0])])]).is_empty());
    }

    #[test]
    fn the_clients_of_a_gateway_have_its_calls_and_its_failed_connections() {
        let failed = v1::CallSeries {
            source: CLIENTS.to_owned(),
            destination: "web".to_owned(),
            ..series(Some(""), &[(101, [2, 2, 0])])
        };
        let all = [
            series(None, &[(100, [10, 1, 0])]),
            series(Some("v1"), &[(101, [10, 1, 0])]),
            failed,
        ];
        let mut calls = calls(&WINDOW, &all);
        let gateways = BTreeSet::from(["web"]);
        let (_, clients) = take_clients(&mut calls, &gateways).pop_first().unwrap();
        assert_eq!(
            (
                calls.len(),
                clients.total.sum(),
                clients.total.failed_connections
            ),
            (1, [12, 3, 0], 2)
        );
        for (service, expected) in [("web", [10, 2, 0, 0]), ("db", [10, 0, 0, 0])] {
            let steps = received(&WINDOW, &all, service, &gateways);
            assert_eq!(
                steps.iter().map(|step| step.sum()[0]).collect::<Vec<_>>(),
                expected
            );
        }
    }

    #[test]
    fn a_refusal_has_one_reason() {
        let with_reasons = |subset, refusals, reasons: &[(&str, u64)]| {
            let mut series = series(subset, &[(100, [refusals, 0, refusals])]);
            let reasons = reasons
                .iter()
                .map(|(reason, count)| ((*reason).to_owned(), *count));
            let counts = series.steps[0].counts.as_mut().unwrap();
            counts.reasons = reasons.collect();
            series
        };
        let called = [
            ("intention.audited", 4),
            ("intention.default_deny", 1),
            ("intention.deny", 2),
        ];
        // Refusals that the caller's proxy has counted, and those of them that the called side has not reported.
        for (ours, unreported) in [(1, 0), (3, 0), (5, 2)] {
            let caller = [("intention.denied", ours), ("proxy.connect", 7)];
            let mut called_side = with_reasons(Some("v1"), 3, &called);
            called_side.steps[0].number += 1;
            let call = one(&[with_reasons(None, ours, &caller), called_side]);
            assert_eq!(call.total.sum()[2], ours.max(3));
            let mut expected = BTreeMap::from(called);
            expected.extend([("intention.denied", unreported), ("proxy.connect", 7)]);
            expected.retain(|_, count| *count > 0);
            let reasons = call.total.reasons.iter();
            let reasons: BTreeMap<&str, u64> = reasons.map(|(name, n)| (&**name, *n)).collect();
            assert_eq!(reasons, expected, "{ours}");
        }
    }

    #[test]
    fn a_failure_lasts_until_a_step_without_one() {
        let since = |steps: &[(u64, StepFigures)]| {
            let call = one(&[series(None, steps)]);
            call.total.fails_since(&WINDOW)
        };
        assert_eq!(since(&[(100, [1, 1, 0]), (103, [1, 0, 0])]), 0);
        assert_eq!(since(&[(100, [1, 0, 0]), (101, [1, 0, 1])]), 1_515_000);
        assert_eq!(since(&[(100, [1, 1, 0]), (102, [1, 1, 0])]), 1_500_000);
    }

    #[test]
    fn rates_are_those_of_the_time_that_was_counted() {
        let report = |since, until| v1::NodeReport {
            traffic_since_millis: since,
            server_time_millis: until,
            ..v1::NodeReport::default()
        };
        for (reports, seconds) in [
            (vec![], 60.0),
            (vec![report(0, 0)], 60.0),
            (vec![report(1_540_000, 1_555_000)], 15.0),
            (
                vec![report(1_540_000, 1_550_000), report(9, 1_555_000)],
                55.0,
            ),
            (vec![report(1_570_000, 1_575_000)], 1.0),
        ] {
            let covered = WINDOW.covered_seconds(&reports);
            assert!((covered - seconds).abs() < 0.001, "{covered} {seconds}");
        }
    }
}

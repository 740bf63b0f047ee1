//! Exact rules for the failures that proxies record with a reason. These failures need no baseline: a denied call is a
//! problem even if it has always been denied.

use std::collections::BTreeMap;

use weft_proto::v1;

use super::comparison::{EVENTS_MIN, Sample};
use super::graph::{CallEdge, CallGraph, RecordedFailure};
use super::signal::{CLIENT_GONE, operations};

/// Length of the period whose failures are considered.
const RECENT_SECONDS: u64 = 60;
/// Minimum percentage of failed requests for a call to be reported.
const FAILED_MIN_PERCENT: u64 = 1;
/// Minimum percentage of retried requests for a call to be reported.
const RETRIED_MIN_PERCENT: u64 = 10;
/// Minimum number of consecutive failures since the last success for a call to count as always failing.
const STREAK_MIN: u64 = 3;
/// Maximum probability that such a streak occurs by chance while only some requests fail.
const STREAK_CHANCE_MAX: f64 = 0.001;
/// Minimum number of rejected requests for a call to be reported.
const REFUSED_MIN: u64 = 3;
/// Minimum time without a failure before a call counts as recovered.
const QUIET_MIN_MILLIS: u64 = 10_000;
/// Minimum time that a client must have waited for its disconnect to be attributed to a slow service.
const CLIENT_WAIT_MIN_MICROS: u64 = 900_000;
const WRONG_PROTOCOL: &str = "proxy.wrong_protocol";
/// Reason IDs that are not problems: normal connection closes, and a gateway rejecting requests that it is not
/// configured to serve.
const NORMAL_REASONS: [&str; 11] = [
    "gateway.basic_auth",
    "gateway.body_too_large",
    "gateway.client_network",
    "gateway.cors_origin",
    "gateway.misdirected",
    "gateway.no_route",
    "proxy.drained",
    "proxy.idle",
    "proxy.retiring",
    "proxy.taken_over",
    "tls.no_word",
];
/// Prefixes of the reason IDs that any gateway client can cause. If these errors replace previously successful
/// requests, the comparison reports them.
const CLIENT_REASONS: [&str; 9] = [
    "authz.body",
    "authz.denied",
    "http.",
    "jwt.claims",
    "jwt.expired",
    "jwt.malformed",
    "jwt.missing",
    "proxy.rate",
    WRONG_PROTOCOL,
];

/// The failures of one call during the last minute.
pub(super) struct RecentFailures<'a> {
    counts: v1::CallCounts,
    /// Number of failed requests, excluding failures caused by misbehaving clients.
    failures: u64,
    /// The requests, and their failures and denials, in each step.
    steps: Vec<Sample>,
    /// Recorded failures that are a problem, newest first.
    records: Vec<RecordedFailure<'a>>,
    /// A request that an intention explicitly denies.
    pub(super) deliberate_denial: Option<RecordedFailure<'a>>,
    now_millis: u64,
    is_past: bool,
}

/// Requests that proxies rejected, although most requests of the call succeed.
pub(super) struct Rejections<'a> {
    pub(super) count: u64,
    pub(super) record: RecordedFailure<'a>,
}

impl<'a> RecentFailures<'a> {
    pub(super) fn of(graph: &CallGraph<'a>, call: &CallEdge<'a>) -> Self {
        let timeline = graph.timeline;
        let recent = timeline.last(RECENT_SECONDS);
        let since = timeline
            .now_millis
            .saturating_sub(timeline.step_millis().max(RECENT_SECONDS * 1_000));
        let mut records = Vec::from_iter(
            call.failures
                .iter()
                .copied()
                .filter(|record| record.end_millis() >= since),
        );
        // The caller's proxy records the same denials as `intention.denied`, without the matching rule.
        let is_unspecific =
            |record: &RecordedFailure<'_>| record.request.reason == "intention.denied";
        if records
            .iter()
            .any(|record| is_denial(record.request) && !is_unspecific(record))
        {
            records.retain(|record| !is_unspecific(record));
        }
        let deliberate_denial = records
            .iter()
            .copied()
            .find(|record| is_denial(record.request) && is_normal(record.request, false));
        let counted = |records: &[RecordedFailure<'_>]| {
            records
                .iter()
                .filter(|record| is_counted_as_failure(record.request))
                .count() as u64
        };
        let all = counted(&records);
        let is_from_gateway = graph.is_gateway(call.source);
        records.retain(|record| !is_normal(record.request, is_from_gateway));
        let counts = call.traffic.sum(recent.clone());
        let steps = call.traffic.by_step(|counts| {
            Sample::new(
                counts.failures.saturating_add(counts.refusals),
                counts.requests,
            )
        });
        Self {
            failures: counts
                .failures
                .saturating_mul(counted(&records))
                .checked_div(all)
                .unwrap_or(counts.failures),
            counts,
            steps: steps[recent].to_vec(),
            records,
            deliberate_denial,
            now_millis: timeline.now_millis,
            is_past: timeline.is_past,
        }
    }

    /// Returns the failed requests among all requests, if the call is failing.
    pub(super) fn failing(&self) -> Option<Sample> {
        if self.always_fails() {
            let all = self.counts.requests.max(STREAK_MIN);
            return Some(Sample::new(all, all));
        }
        let is_failing = self.exceeds(self.failures, FAILED_MIN_PERCENT) && !self.has_recovered();
        is_failing.then(|| Sample::new(self.failures, self.counts.requests))
    }

    /// Returns `true` if all or most requests have failed for a while. An outage that has ended does not qualify.
    pub(super) fn is_outage(&self) -> bool {
        let mut steps = self.steps.iter().filter(|step| step.total >= EVENTS_MIN);
        let has_lasted = steps.clone().count() >= self.steps.len().min(2);
        self.always_fails()
            || (self.exceeds(self.failures, 50)
                && has_lasted
                && steps.all(|step| (step.total / 2..step.total).contains(&step.bad)))
    }

    pub(super) fn retried(&self) -> Option<Sample> {
        self.exceeds(self.counts.retries, RETRIED_MIN_PERCENT)
            .then(|| Sample::new(self.counts.retries, self.counts.requests))
    }

    pub(super) fn denied(&self) -> Option<Rejections<'a>> {
        self.rejections(is_denial)
    }

    pub(super) fn wrong_protocol(&self) -> Option<Rejections<'a>> {
        self.rejections(|request| request.reason == WRONG_PROTOCOL)
    }

    pub(super) fn refused(&self) -> Option<Rejections<'a>> {
        let is_other = |request: &v1::ObservedRequest| {
            !is_denial(request)
                && !["", WRONG_PROTOCOL, CLIENT_GONE, "tls.closed"].contains(&&*request.reason)
        };
        self.rejections(is_other)
            .filter(|rejections| rejections.count >= REFUSED_MIN)
    }

    /// Returns a record with the most frequent reason among the newest failures.
    pub(super) fn typical(&self) -> Option<RecordedFailure<'a>> {
        let newest = self.records.first()?.end_millis();
        let latest = self
            .records
            .iter()
            .filter(|record| record.end_millis() + QUIET_MIN_MILLIS >= newest);
        let mut counts: BTreeMap<&str, u64> = BTreeMap::new();
        for record in latest.clone() {
            *counts.entry(&record.request.reason).or_default() += represented(record);
        }
        // Of several equally frequent reasons, `max_by_key` returns the last, which is the newest here.
        let reason = &latest
            .rev()
            .max_by_key(|record| counts[&*record.request.reason])?
            .request
            .reason;
        most_detailed(
            self.records
                .iter()
                .filter(|record| record.request.reason == *reason),
        )
    }

    fn rejections(&self, is_relevant: fn(&v1::ObservedRequest) -> bool) -> Option<Rejections<'a>> {
        let relevant = self
            .records
            .iter()
            .filter(|record| is_relevant(record.request));
        let record = most_detailed(relevant.clone()).filter(|_| !self.has_recovered())?;
        // The history keeps only one record for each reason and step.
        let count = if self.is_past {
            self.counts.with_reason(&record.request.reason).max(1)
        } else {
            relevant.map(represented).sum()
        };
        Some(Rejections { count, record })
    }

    const fn exceeds(&self, events: u64, percent_min: u64) -> bool {
        events >= EVENTS_MIN
            && events.saturating_mul(100) >= self.counts.requests.saturating_mul(percent_min)
    }

    /// Returns `true` if all requests are currently failing.
    fn always_fails(&self) -> bool {
        let has_only_failures = |step: Sample| step.good() == 0;
        if self.is_past {
            return !self.records.is_empty()
                && self
                    .newest_step()
                    .is_some_and(|step| has_only_failures(step) && step.bad >= STREAK_MIN);
        }
        let last_success = self.counts.last_success_millis;
        let since = last_success.max(self.now_millis.saturating_sub(RECENT_SECONDS * 500));
        let later = self
            .records
            .iter()
            .filter(|record| record.end_millis() > since);
        // While only some requests fail, their failures can still come in bursts.
        let streak_min = self.unlikely_streak();
        let may_be_burst =
            streak_min > STREAK_MIN && self.now_millis < last_success + QUIET_MIN_MILLIS;
        later.map(represented).sum::<u64>() >= streak_min
            && !may_be_burst
            && (last_success > 0
                || self.newest_step().is_some_and(has_only_failures)
                || weft_proto::traffic::total(self.counts.reasons.values()) >= self.counts.requests)
    }

    /// Returns the number of consecutive failures that the share of failures before the last success makes unlikely.
    fn unlikely_streak(&self) -> u64 {
        let last_success = self
            .steps
            .iter()
            .rposition(|step| step.good() > 0)
            .unwrap_or_default();
        let mixed = self.steps[..last_success]
            .iter()
            .filter(|step| step.good() > 0);
        let share = mixed.copied().sum::<Sample>().share().min(0.9);
        ((STREAK_CHANCE_MAX.ln() / share.ln()).ceil() as u64).max(STREAK_MIN)
    }

    /// Returns `true` if requests succeed again and the time since the last failure is much longer than the usual gap
    /// between failures.
    fn has_recovered(&self) -> bool {
        let Some(newest) = self.records.first().filter(|_| !self.is_past) else {
            // Records are lost when an agent restarts, so fall back to the failure counts of the last two steps.
            let is_clean = |steps: &[Sample; 2]| steps.iter().all(|step| step.bad == 0);
            return self.steps.last_chunk().is_some_and(is_clean);
        };
        let gaps = self
            .records
            .windows(2)
            .map(|two| two[0].end_millis() - two[1].end_millis());
        let mut gaps = Vec::from_iter(gaps);
        gaps.sort_unstable();
        // Use the second-longest gap, because a single long gap, such as between two restarts, does not indicate
        // recurring failures.
        let quiet = (2 * gaps.into_iter().nth_back(1).unwrap_or_default()).max(QUIET_MIN_MILLIS);
        let has_succeeded = match self.counts.last_success_millis {
            // A pool may open no connection for a long time, and only exchange data on its open connections.
            0 => {
                newest.request.method.is_empty()
                    && (self.newest_step().is_some_and(|step| step.bad == 0)
                        || self.is_only_reusing_connections())
            }
            at => at > newest.end_millis(),
        };
        has_succeeded && self.now_millis >= newest.end_millis() + quiet
    }

    fn is_only_reusing_connections(&self) -> bool {
        let is_quiet = self
            .steps
            .last_chunk::<2>()
            .is_some_and(|steps| steps.iter().all(|step| step.total == 0));
        is_quiet && operations(&self.counts) > self.counts.requests
    }

    fn newest_step(&self) -> Option<Sample> {
        self.steps.iter().rfind(|step| step.total > 0).copied()
    }
}

/// Prefers a record with details, which only the proxy that rejected the request has.
fn most_detailed<'a: 'r, 'r>(
    records: impl Iterator<Item = &'r RecordedFailure<'a>>,
) -> Option<RecordedFailure<'a>> {
    records
        .min_by_key(|record| record.request.detail.is_empty())
        .copied()
}

/// Returns the number of requests that a record represents.
const fn represented(record: &RecordedFailure<'_>) -> u64 {
    record.request.skipped.saturating_add(1)
}

fn is_denial(request: &v1::ObservedRequest) -> bool {
    request.reason.starts_with("intention.")
}

fn is_counted_as_failure(request: &v1::ObservedRequest) -> bool {
    let is_usual_end = request.method.is_empty()
        && matches!(
            &*request.reason,
            "proxy.reset" | "proxy.idle" | "proxy.drained"
        );
    !(1..500).contains(&request.status) && !is_denial(request) && !is_usual_end
}

fn is_normal(request: &v1::ObservedRequest, is_from_gateway: bool) -> bool {
    match &*request.reason {
        // A wildcard deny acts like a default policy, so it may indicate that an intention for this caller is missing.
        "intention.deny" => !request.rule.contains("* =>"),
        "intention.permission_deny" => true,
        CLIENT_GONE => {
            request.status != 504
                && (request.progress == "first_byte"
                    || request.took_micros < CLIENT_WAIT_MIN_MICROS)
        }
        // Many clients close connections with a TCP reset.
        "proxy.reset" => request.method.is_empty() && request.progress != "sent",
        reason => {
            NORMAL_REASONS.contains(&reason)
                || (is_from_gateway
                    && request.status != 502
                    && CLIENT_REASONS.iter().any(|begin| reason.starts_with(begin)))
        }
    }
}

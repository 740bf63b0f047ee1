//! Recent requests of one service to another, as the proxies have seen them.
//!
//! Owns: which traffic belongs to a call, and which failure is the present one.
//! Never: explains a failure; [`crate::call`] does.

use std::collections::BTreeMap;

use weft_proto::v1;

use crate::facts::ClusterFacts;

/// Failures that are older do not explain the present, in milliseconds.
const RECENT_MILLIS: u64 = 60_000;
/// Duration of a step of traffic, in milliseconds.
pub(crate) const STEP_MILLIS: u64 = 15_000;
/// Steps in the last minute, besides the current one.
const STEPS: u64 = 4;
/// The proxies of both sides record the same failure within this time, in milliseconds.
const SAME_MILLIS: u64 = 2_000;
/// Number of failures from which on it is no chance that all are of the same instance.
const SAME_INSTANCE_MIN: usize = 3;
/// Ends of connections that are not a failure of the called service.
const HARMLESS: [&str; 7] = [
    "intention.audited",
    "fault.delay",
    "proxy.idle",
    "proxy.drained",
    "proxy.retiring",
    "proxy.taken_over",
    "proxy.not_captured",
];

/// A success shows for this time that a call works, in milliseconds.
const FRESH_MILLIS: u64 = 15_000;
/// After this time with successes and without failures, earlier failures are over, in milliseconds.
const QUIET_MILLIS: u64 = 3_000;
/// Number of failures since the last success from which the call counts as failing altogether.
const STREAK_MIN: usize = 2;
/// A success is not fresh after the time that so many calls usually take.
const MISSED_CALLS_MAX: u64 = 3;
const CLIENT_GONE: &str = "proxy.client_gone";
/// Clients may cancel one request in so many without a fault.
const CANCELLED_ONE_IN: u64 = 10;

/// Failures are intermittent from one in so many requests.
const INTERMITTENT_ONE_IN: u64 = 10;

/// A call from one service to another.
pub(crate) struct CalledPair<'a> {
    pub(crate) caller: &'a str,
    /// Name of the upstream, then the services to which its requests go.
    pub(crate) destinations: Vec<String>,
    /// Only requests with this method and path; empty: all.
    pub(crate) method: &'a str,
    pub(crate) path: &'a str,
}

/// A failed request or connection.
#[derive(Clone, Copy)]
pub(crate) struct ObservedFailure<'a> {
    /// Node whose proxy has recorded it.
    pub(crate) node: &'a str,
    pub(crate) request: &'a v1::ObservedRequest,
}

/// Failures that keep returning after successes.
#[derive(Clone, Copy)]
pub(crate) struct IntermittentFailures<'a> {
    pub(crate) latest: ObservedFailure<'a>,
    /// Share of the requests of the last minute.
    pub(crate) percent: u64,
}

/// Traffic of a call in the last minute.
#[derive(Default)]
pub(crate) struct ObservedTraffic<'a> {
    /// Finished requests, and connections without HTTP.
    pub(crate) requests: u64,
    /// Without a response, with a status from 500, or denied.
    pub(crate) failures: u64,
    /// Time of these figures in seconds.
    pub(crate) seconds: u64,
    /// In the newest step with traffic, all requests have succeeded.
    pub(crate) is_well: bool,
    /// In the newest step with traffic, most requests have succeeded.
    pub(crate) is_mostly_well: bool,
    /// Requests have succeeded, but before a change that denies them.
    pub(crate) is_outdated: bool,
    /// The latest failure, unless later requests have succeeded.
    pub(crate) failure: Option<ObservedFailure<'a>>,
    /// There were failures, but a later change or probe has outdated them. Only a success shows that the call works again.
    pub(crate) has_outdated_failures: bool,
    pub(crate) intermittent: Option<IntermittentFailures<'a>>,
    /// Id of the called proxy that has recorded all failures, if there are several.
    pub(crate) failing_proxy: Option<&'a str>,
    /// Requests that were answered with a status from 400 to 499.
    pub(crate) client_errors: u64,
    /// End of the last request with a status below 400, in Unix milliseconds; 0: there was none. `None`: the proxies do not
    /// record it, as for connections.
    pub(crate) last_success: Option<u64>,
    /// Milliseconds since then.
    pub(crate) success_age: u64,
    /// Attempts of the probe, one for each endpoint and calling node.
    pub(crate) attempts: Vec<ObservedFailure<'a>>,
    /// A request has succeeded since the probe began.
    pub(crate) succeeds_meanwhile: bool,
    /// The probe has found a service without HTTP.
    pub(crate) is_tcp: bool,
    /// The current step, or the one before it, has traffic.
    pub(crate) is_recent: bool,
    /// The highest number of requests in one step.
    pub(crate) busiest_step: u64,
}

impl<'a> ObservedTraffic<'a> {
    pub(crate) fn read(facts: &ClusterFacts<'a>, pair: &CalledPair<'_>) -> Self {
        let now = facts.now.get();
        let steps = pair.steps(facts);
        let newest = steps.iter().next_back();
        let recent = pair.recent_failures(facts);
        let failure = latest(&recent).filter(|failure| {
            // Proxies count in steps of their own, so a failure can be in the next step too.
            let failed_in = failure.request.began_millis / STEP_MILLIS;
            let is_counted = steps
                .get(&failed_in)
                .is_some_and(|(_, failures)| *failures > 0);
            let last = failed_in + u64::from(!is_counted);
            newest.is_none_or(|(number, (_, failures))| *number <= last || *failures > 0)
        });
        let sum = |of: fn(&(u64, u64)) -> u64| steps.values().map(of).sum::<u64>();
        let mut traffic = Self {
            requests: sum(|(requests, _)| *requests),
            failures: sum(|(_, failures)| *failures),
            seconds: (STEPS * STEP_MILLIS + now % STEP_MILLIS) / 1_000,
            is_well: newest.is_some_and(|(_, (_, failures))| *failures == 0),
            is_mostly_well: newest
                .is_some_and(|(_, (requests, failures))| *requests > failures * 2),
            is_outdated: false,
            failure,

            failing_proxy: only_proxy(&recent),
            busiest_step: steps
                .values()
                .map(|(requests, _)| *requests)
                .max()
                .unwrap_or_default(),
            is_recent: newest.is_some_and(|(number, _)| number + 1 >= now / STEP_MILLIS),
            client_errors: pair
                .counts(facts)
                .map(|(_, counts)| counts.client_errors)
                .sum(),
            ..Self::default()
        };
        let last_success = pair
            .counts(facts)
            .map(|(_, counts)| counts.last_success_millis)
            // From a clock that has been set back since.
            .filter(|at| *at <= now + QUIET_MILLIS)
            .max()
            .unwrap_or_default();
        if last_success > 0
            || (traffic.client_errors > 0
                && traffic.requests <= traffic.failures + traffic.client_errors)
        {
            traffic.order_by_time(
                &recent,
                last_success,
                now,
                !pair.method.is_empty() || !pair.path.is_empty(),
            );
        }
        if traffic.failures > 0 && traffic.failures * INTERMITTENT_ONE_IN >= traffic.requests {
            let percent = traffic.failures * 100 / traffic.requests.max(1);
            traffic.intermittent = pair
                .recurring_failure(facts, &recent)
                .map(|latest| IntermittentFailures { latest, percent });
        }
        traffic.add_probes(facts);
        traffic
    }

    /// Steps of 15 seconds cannot tell whether the failures or the successes came last. `is_specific`: the question is about
    /// certain requests, of which the successes of others prove nothing.
    fn order_by_time(
        &mut self,
        recent: &[ObservedFailure<'a>],
        last_success: u64,
        now: u64,
        is_specific: bool,
    ) {
        let is_of_caller = |failure: &&ObservedFailure<'_>| failure.request.outbound;
        let streak = recent
            .iter()
            .filter(is_of_caller)
            .filter(|failure| failure.ended_millis() > last_success)
            .count();
        let is_over = |failure: &ObservedFailure<'_>| {
            let is_cancelled = failure.request.reason == CLIENT_GONE
                && streak < STREAK_MIN
                && self.failures * CANCELLED_ONE_IN < self.requests;
            is_cancelled || (!is_specific && failure.ended_millis() + QUIET_MILLIS < last_success)
        };
        self.failure = latest(recent).filter(|failure| !is_over(failure));
        self.last_success = Some(last_success);
        self.success_age = now.saturating_sub(last_success);
        let is_fresh = self.is_success_fresh();
        self.is_well = is_fresh && self.failure.is_none();
        self.is_mostly_well = is_fresh && streak < STREAK_MIN;
    }

    /// Calls that stop before the proxy leave no failure; only their absence shows.
    fn is_success_fresh(&self) -> bool {
        let interval = STEP_MILLIS / self.busiest_step.max(1);
        self.success_age <= (MISSED_CALLS_MAX * interval).clamp(QUIET_MILLIS, FRESH_MILLIS)
    }

    /// What the probe has seen is newer than all else.
    fn add_probes(&mut self, facts: &ClusterFacts<'a>) {
        for (node, result) in facts
            .probes()
            .filter(|(_, result)| !result.attempts.is_empty())
        {
            self.attempts.extend(
                result
                    .attempts
                    .iter()
                    .map(|request| ObservedFailure { node, request }),
            );
            self.succeeds_meanwhile |= self
                .last_success
                .is_some_and(|at| at >= result.began_millis);
            self.is_tcp |= !result.uses_http;
        }
        let is_tested = |failure: &ObservedFailure<'_>| {
            let reason = failure.request.reason.as_str();
            let is_of_connection = [
                "proxy.connect",
                "proxy.no_application",
                "proxy.no_endpoint",
                "proxy.identity",
                "tls.",
                "identity.",
            ]
            .iter()
            .any(|begin| reason.starts_with(begin));
            is_of_connection || (self.is_tcp && reason.starts_with("intention."))
        };
        if self.is_probe_complete() && self.failure.as_ref().is_some_and(is_tested) {
            self.forget_failures();
        }
        let faults = self
            .attempts
            .iter()
            .filter(|attempt| !attempt.request.reason.is_empty())
            .count();
        if self.is_tcp && self.is_probe_complete() {
            self.is_well = self.failure.is_none();
            self.is_mostly_well = self.failure.is_none() || self.is_mostly_well;
        } else if faults > 0 && !self.succeeds_meanwhile {
            self.is_well = false;
            self.is_mostly_well =
                faults < self.attempts.len() && (self.is_mostly_well || self.is_tcp);
        }
    }

    /// The probe has reached the application of every endpoint.
    pub(crate) fn is_probe_complete(&self) -> bool {
        !self.attempts.is_empty()
            && self
                .attempts
                .iter()
                .all(|attempt| attempt.request.progress == "last_byte")
    }

    /// At least some calls are seen to succeed now.
    pub(crate) const fn has_success(&self) -> bool {
        (self.is_well || self.is_mostly_well) && (self.is_recent || self.is_tcp)
    }

    /// Requests succeed now.
    pub(crate) fn is_proven(&self) -> bool {
        self.is_well && self.failure.is_none()
    }

    /// No request has succeeded.
    pub(crate) fn is_failing(&self) -> bool {
        self.requests <= self.failures
    }

    /// How often there are requests, such as `(3 calls in the last minute)`.
    pub(crate) fn frequency(&self) -> String {
        if self.requests < self.seconds {
            return match self.requests {
                1 => "(1 call in the last minute)".to_owned(),
                requests => format!("({requests} calls in the last minute)"),
            };
        }
        let tenths = self.requests * 10 / self.seconds.max(1);
        format!("({}.{} calls per second)", tenths / 10, tenths % 10)
    }

    /// The failures are outdated. Successes count only if they came after them.
    pub(crate) fn forget_failures(&mut self) {
        let ended = self.failure.map_or(0, |failure| failure.ended_millis());
        self.requests = self.requests.saturating_sub(self.failures);
        self.failures = 0;
        self.failure = None;
        self.failing_proxy = None;
        let is_reached = self.is_well || self.is_tcp && self.is_probe_complete();
        let has_successes = self
            .last_success
            .map_or(is_reached, |at| self.is_success_fresh() && at > ended);
        self.is_well = has_successes;
        self.is_mostly_well = has_successes;
        self.has_outdated_failures = true;
    }

    /// An intention denies the call now. Requests that have succeeded are from before its last change.
    pub(crate) fn forget_successes(&mut self) {
        self.is_outdated = self.requests > self.failures;
        self.requests = self.failures;
        self.is_well = false;
        self.is_mostly_well = false;
    }
}

impl ObservedFailure<'_> {
    /// Whether the client has left a gRPC call at its deadline, rather than cancelled it.
    pub(crate) fn is_past_deadline(&self) -> bool {
        self.request.reason == CLIENT_GONE && self.request.status == 504
    }

    /// Whether a caller that just closes its connection early leaves such a record.
    pub(crate) fn may_be_hang_up(&self) -> bool {
        match self.request.reason.as_str() {
            "proxy.reset" => self.request.progress != "sent",
            CLIENT_GONE => self.request.progress == "first_byte" && !self.is_past_deadline(),
            _ => false,
        }
    }

    pub(crate) const fn ended_millis(&self) -> u64 {
        self.request.began_millis + self.request.took_micros / 1_000
    }
}

impl CalledPair<'_> {
    fn is_destination(&self, name: &str) -> bool {
        let mut names = self.destinations.iter();
        names.any(|destination| destination.eq_ignore_ascii_case(name))
    }

    /// The counts of the last minute with the numbers of their steps. The callers' figures count, because retries hide failures of
    /// single instances.
    fn counts<'a>(
        &self,
        facts: &ClusterFacts<'a>,
    ) -> impl Iterator<Item = (u64, &'a v1::CallCounts)> {
        let current = facts.now.get() / STEP_MILLIS;
        let calls = facts.observations.calls.iter();
        let calls = calls.filter(|row| row.source.eq_ignore_ascii_case(self.caller));
        let calls: Vec<&v1::CallSeries> = calls
            .filter(|row| self.is_destination(&row.destination))
            .collect();
        let is_outbound = calls.iter().any(|row| row.outbound);
        let steps = calls
            .into_iter()
            .filter(move |row| row.outbound == is_outbound)
            .flat_map(|row| &row.steps);
        steps
            .filter(move |step| step.number + STEPS >= current)
            .filter_map(|step| Some((step.number, step.counts.as_ref()?)))
    }

    /// Requests and failures by step.
    fn steps(&self, facts: &ClusterFacts<'_>) -> BTreeMap<u64, (u64, u64)> {
        let mut steps: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for (number, counts) in self.counts(facts) {
            let failures = failures_of(counts);
            let sums = steps.entry(number).or_default();
            sums.0 += counts.requests.max(failures);
            sums.1 += failures;
        }
        steps.retain(|_, (requests, _)| *requests > 0);
        steps
    }

    /// The latest failure, if the same fault has returned after a success, and it is too early to say that it has ended.
    fn recurring_failure<'a>(
        &self,
        facts: &ClusterFacts<'a>,
        recent: &[ObservedFailure<'a>],
    ) -> Option<ObservedFailure<'a>> {
        let latest = latest(recent).filter(|failure| !failure.may_be_hang_up())?;
        let alike = recent
            .iter()
            .filter(|failure| failure.request.reason == latest.request.reason);
        let mut times: Vec<u64> = alike.map(ObservedFailure::ended_millis).collect();
        times.sort_unstable();
        let first = *times.first()?;
        let last = *times.last()?;
        let longest_pause = times.windows(2).map(|pair| pair[1] - pair[0]).max()?;
        let has_success_between =
            self.counts(facts)
                .any(|(number, counts)| match counts.last_success_millis {
                    0 => {
                        (first / STEP_MILLIS + 1..last / STEP_MILLIS).contains(&number)
                            && counts.requests > failures_of(counts) + counts.client_errors
                    }
                    at => (first..last).contains(&at),
                });
        // A change of the settings explains why failures have begun or ended.
        let is_unchanged = facts.changed_millis < first;
        (has_success_between && is_unchanged && facts.now.get() <= last + 2 * longest_pause)
            .then_some(latest)
    }

    /// The failures of the last minute, as both sides have recorded them.
    fn recent_failures<'a>(&self, facts: &ClusterFacts<'a>) -> Vec<ObservedFailure<'a>> {
        let since = facts.now.get().saturating_sub(RECENT_MILLIS);
        let failures = facts.observations.reports.iter().flat_map(|report| {
            let requests = report.refusals.iter().chain(&report.tapped);
            requests.map(move |request| ObservedFailure {
                node: &report.node_name,
                request,
            })
        });
        let failures = failures.filter(|failure| {
            let request = failure.request;
            request.began_millis >= since && has_failed(request) && self.is_meant(request)
        });
        failures.collect()
    }

    fn is_meant(&self, request: &v1::ObservedRequest) -> bool {
        let is_caller = request.source.is_empty() && !request.outbound
            || request.source.eq_ignore_ascii_case(self.caller);
        let has = |wanted: &str, found: &str| {
            wanted.is_empty() || found.is_empty() || wanted.eq_ignore_ascii_case(found)
        };
        is_caller
            && self.is_destination(&request.destination)
            && has(self.method, &request.method)
            && has(self.path, &request.path)
    }
}

/// The latest failure, from the side that knows more about it.
fn latest<'a>(failures: &[ObservedFailure<'a>]) -> Option<ObservedFailure<'a>> {
    // Callers without a verified certificate have no name, so these failures need one of a known caller beside them.
    let named = failures
        .iter()
        .filter(|failure| !failure.request.source.is_empty());
    let latest = named.max_by_key(|failure| failure.ended_millis())?;
    let began = latest.request.began_millis;
    let is_same = |failure: &&ObservedFailure<'_>| {
        !failure.request.outbound && failure.request.began_millis.abs_diff(began) <= SAME_MILLIS
    };
    let is_of_tls = latest.request.reason.starts_with("tls.");
    let mut called = failures.iter().filter(is_same);
    let is_alike = |failure: &&ObservedFailure<'_>| {
        if failure.request.source.is_empty() {
            is_of_tls
        } else {
            // A request that has reached no proxy is not explained by another one that has.
            !latest.request.reason.starts_with("proxy.connect")
                && (latest.request.reason != CLIENT_GONE || failure.request.reason == CLIENT_GONE)
        }
    };
    let called = called.find(is_alike);
    // The caller's proxy knows only the reason id of the called one, whose last report may be some seconds older.
    let has_text = |failure: &&ObservedFailure<'_>| {
        !failure.request.outbound
            && failure.request.reason == latest.request.reason
            && !failure.request.detail.is_empty()
    };
    let earlier = failures
        .iter()
        .filter(has_text)
        .max_by_key(|failure| failure.ended_millis());
    let earlier = earlier.filter(|failure| {
        latest.request.detail.is_empty()
            && failure.request.path == latest.request.path
            && failure.ended_millis() + FRESH_MILLIS >= began
    });
    let called = called.or(earlier.filter(|_| latest.request.reason != CLIENT_GONE));
    called.or(Some(latest)).copied()
}

/// Id of the called proxy that has recorded all failures. A few can hit the same instance by chance.
fn only_proxy<'a>(failures: &[ObservedFailure<'a>]) -> Option<&'a str> {
    let called = failures.iter().filter(|failure| !failure.request.outbound);
    let ids: Vec<&'a str> = called
        .map(|failure| failure.request.instance.as_str())
        .collect();
    let first = ids.first().copied()?;
    let is_only = ids.len() >= SAME_INSTANCE_MIN && ids.iter().all(|id| *id == first);
    is_only.then_some(first)
}

/// Requests without a successful response. Those that a proxy refuses with a status below 500 are counted by reason.
fn failures_of(counts: &v1::CallCounts) -> u64 {
    let reasons = counts
        .reasons
        .iter()
        .filter(|(reason, _)| !HARMLESS.contains(&reason.as_str()) && *reason != "proxy.reset");
    (counts.failures + counts.refusals).max(reasons.map(|(_, count)| count).sum())
}

pub(crate) fn has_failed(request: &v1::ObservedRequest) -> bool {
    let reason = request.reason.as_str();
    let is_refused = !reason.is_empty() && !HARMLESS.contains(&reason);
    !request.audited && (is_refused || request.status >= 500)
}

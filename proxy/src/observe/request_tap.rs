//! Request taps, which let users record selected requests, including successful requests.
//!
//! This module matches requests against taps and enforces each tap's rate limit. The records are written elsewhere.

use std::sync::Arc;

use weft_catalog::request_conditions::RequestAttributes;
use weft_proto::v1;

use crate::observe::telemetry::ServicePair;
use crate::observe::writer::RecordLimit;

/// Header that marks a request for a tap. The value is the tap ID. Proxies forward this header to each other, but not
/// to applications.
pub const EXPLAIN: &str = "x-weft-explain";
/// Maximum number of taps. Additional taps are ignored.
const TAPS_MAX: usize = 32;
/// Default and maximum number of records per second for a tap.
const PER_SECOND_DEFAULT: u32 = 10;
const PER_SECOND_MAX: u32 = 100;

/// A tap and its rate limiter, shared by all shards.
#[derive(Debug)]
pub struct ActiveTap {
    plan: v1::RequestTap,
    limit: RecordLimit,
}

impl ActiveTap {
    /// Creates taps from `plans`, each with a fresh rate limiter.
    #[must_use]
    pub fn new(plans: &[v1::RequestTap]) -> Arc<[Self]> {
        let plans = plans.iter().take(TAPS_MAX);
        let taps = plans.map(|plan| Self {
            plan: plan.clone(),
            limit: RecordLimit::default(),
        });
        taps.collect()
    }

    /// Returns `true` if `taps` have the same settings as the result of calling [`ActiveTap::new`] with `plans`.
    #[must_use]
    pub fn are_of(taps: &[Self], plans: &[v1::RequestTap]) -> bool {
        let plans = plans.iter().take(TAPS_MAX);
        taps.iter().map(|tap| &tap.plan).eq(plans)
    }

    /// Returns `true` if this tap selects only marked requests and its ID equals the [`EXPLAIN`] header `value`.
    pub(crate) fn is_marked_by(&self, value: &[u8]) -> bool {
        self.plan.only_marked && self.plan.id.as_bytes() == value
    }

    /// Returns `true` if the request matches the tap's conditions that can be checked before the response. `request` is
    /// `None` for a TCP connection.
    fn may_select(&self, pair: &ServicePair, request: Option<&RequestAttributes<'_>>) -> bool {
        let tap = &self.plan;
        let fits =
            |wanted: &str, found: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(found);
        if !fits(&tap.source, &pair.source) || !fits(&tap.destination, &pair.destination) {
            return false;
        }
        let Some(request) = request else {
            return tap.method.is_empty() && tap.path_prefix.is_empty() && !tap.only_marked;
        };
        let is_marked = || {
            let marks = (request.field)(EXPLAIN);
            marks.contains(&tap.id.as_bytes())
        };
        fits(&tap.method, request.method)
            && request.path.starts_with(&tap.path_prefix)
            && (!tap.only_marked || is_marked())
    }

    /// Returns `true` if a finished request matches the tap's outcome conditions. `status` is 0 if there was no
    /// response.
    fn selects(&self, status: u16, is_success: bool) -> bool {
        u32::from(status) >= self.plan.status_min && !(is_success && self.plan.only_failures)
    }

    fn per_second(&self) -> u32 {
        match self.plan.per_second {
            0 => PER_SECOND_DEFAULT,
            limit => limit.min(PER_SECOND_MAX),
        }
    }
}

/// The non-empty set of taps that may select a request, depending on its outcome.
#[derive(Debug)]
pub(crate) struct CandidateTaps {
    all: Arc<[ActiveTap]>,
    /// Indexes into `all`.
    chosen: Vec<usize>,
}

impl CandidateTaps {
    /// Returns the taps that may select `request`, or `None` if no tap matches. `request` is `None` for a TCP
    /// connection.
    pub(crate) fn of(
        all: &Arc<[ActiveTap]>,
        pair: &ServicePair,
        request: Option<&RequestAttributes<'_>>,
    ) -> Option<Self> {
        let taps = all.iter().enumerate();
        let chosen = taps.filter(|(_, tap)| tap.may_select(pair, request));
        let chosen: Vec<usize> = chosen.map(|(at, _)| at).collect();
        (!chosen.is_empty()).then(|| Self {
            all: all.clone(),
            chosen,
        })
    }

    /// Returns the IDs of the taps that record the finished request. Each ID is paired with the number of requests that
    /// the tap skipped since its last record. `now` is in seconds on the clock shared by all shards.
    pub(crate) fn select(
        &self,
        status: u16,
        is_success: bool,
        now: u64,
    ) -> impl Iterator<Item = (&str, u64)> {
        let taps = self.chosen.iter().map(|at| &self.all[*at]);
        let taps = taps.filter(move |tap| tap.selects(status, is_success));
        taps.filter_map(move |tap| {
            let skipped = tap.limit.admit(now, tap.per_second())?;
            Some((&*tap.plan.id, skipped))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::telemetry::TrafficDirection;

    fn tap(change: impl FnOnce(&mut v1::RequestTap)) -> v1::RequestTap {
        let mut tap = v1::RequestTap {
            id: "one".to_owned(),
            ..v1::RequestTap::default()
        };
        change(&mut tap);
        tap
    }

    fn pair() -> ServicePair {
        ServicePair {
            direction: TrafficDirection::Inbound,
            source: "Web".into(),
            destination: "db".into(),
            instance: "db-proxy".into(),
        }
    }

    /// Evaluates `tap` against `requests` identical requests for `/api/x` with the given `mark` and `status`. Returns
    /// the number of requests recorded.
    fn recorded(tap: v1::RequestTap, mark: &str, status: u16, requests: usize) -> usize {
        let taps = ActiveTap::new(&[tap]);
        let marks = |name: &str| match name {
            EXPLAIN if !mark.is_empty() => vec![mark.as_bytes()],
            _ => Vec::new(),
        };
        let request = RequestAttributes {
            method: "GET",
            path: "/api/x",
            query: "",
            field: &marks,
        };
        let candidates = || CandidateTaps::of(&taps, &pair(), Some(&request));
        let is_success = (1..500).contains(&status);
        let count = |taps: CandidateTaps| taps.select(status, is_success, 7).count();
        (0..requests).filter_map(|_| candidates()).map(count).sum()
    }

    #[test]
    fn tap_records_only_requests_matching_all_conditions() {
        type Change = fn(&mut v1::RequestTap);
        let cases: &[(Change, &str, u16, usize)] = &[
            (|_| (), "", 200, 1),
            (|tap| tap.source = "web".to_owned(), "", 200, 1),
            (|tap| tap.source = "api".to_owned(), "", 200, 0),
            (|tap| tap.destination = "db".to_owned(), "", 200, 1),
            (|tap| tap.destination = "d".to_owned(), "", 200, 0),
            (|tap| tap.method = "get".to_owned(), "", 200, 1),
            (|tap| tap.method = "PUT".to_owned(), "", 200, 0),
            (|tap| tap.path_prefix = "/api".to_owned(), "", 200, 1),
            (|tap| tap.path_prefix = "/b".to_owned(), "", 200, 0),
            (|tap| tap.status_min = 400, "", 200, 0),
            (|tap| tap.status_min = 400, "", 404, 1),
            (|tap| tap.only_failures = true, "", 404, 0),
            (|tap| tap.only_failures = true, "", 500, 1),
            (|tap| tap.only_failures = true, "", 0, 1),
            (|tap| tap.only_marked = true, "", 200, 0),
            (|tap| tap.only_marked = true, "two", 200, 0),
            (|tap| tap.only_marked = true, "one", 200, 1),
        ];
        for (number, (change, mark, status, expected)) in cases.iter().enumerate() {
            let count = recorded(tap(change), mark, *status, 1);
            assert_eq!(count, *expected, "case {number}");
        }
    }

    #[test]
    fn tap_with_http_conditions_does_not_match_tcp_connection() {
        let may = |tap| CandidateTaps::of(&ActiveTap::new(&[tap]), &pair(), None).is_some();
        assert!(may(tap(|tap| tap.source = "web".to_owned())));
        assert!(!may(tap(|tap| tap.path_prefix = "/".to_owned())));
        assert!(!may(tap(|tap| tap.only_marked = true)));
    }

    #[test]
    fn tap_records_are_rate_limited() {
        let counts = [0, 3, 1_000].map(|limit| {
            let tap = tap(|tap| tap.per_second = limit);
            recorded(tap, "", 200, 200)
        });
        assert_eq!(counts, [10, 3, 100]);
    }

    #[test]
    fn unchanged_tap_plans_are_detected() {
        let one = tap(|_| ());
        let two = tap(|tap| tap.per_second = 1);
        let taps = ActiveTap::new(&[one.clone(), two.clone()]);
        assert!(ActiveTap::are_of(&taps, &[one.clone(), two.clone()]));
        assert!(!ActiveTap::are_of(&taps, &[two, one.clone()]));
        assert!(!ActiveTap::are_of(&taps, std::slice::from_ref(&one)));
        let many = vec![one; TAPS_MAX + 1];
        assert!(ActiveTap::are_of(&ActiveTap::new(&many), &many));
    }
}

//! Arithmetic on traffic counters, and the resolutions at which agents store them (ADR 33).
//!
//! Counters come from other machines, so sums saturate and every map has a size limit.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::duration_histogram::REQUEST_BOUNDS_MICROS;
use crate::v1;

/// Length of a step of the current traffic.
pub const STEP_SECONDS: u64 = 15;
/// Maximum number of steps in a query of the history.
pub const HISTORY_STEPS_MAX: u64 = 100;
/// Time for which agents keep their traffic history.
pub const HISTORY_SECONDS: u64 = 24 * 3_600;

/// Maximum number of duration buckets. Proxies use fewer than this.
const DURATION_BUCKETS_MAX: usize = 32;
/// Maximum number of distinct reason ids. Additional reasons are counted as `other`.
const REASONS_MAX: usize = 32;
const OTHER_REASONS: &str = "other";
/// Maximum number of distinct routes. Additional routes are only part of the totals.
const ROUTES_MAX: usize = 64;
const HTTP_STATUSES: Range<u32> = 100..1_000;
const GRPC_STATUSES: Range<u32> = 0..17;
const GRPC_DEADLINE_EXCEEDED: u32 = 4;
const NOT_MODIFIED: u32 = 304;
const TIMEOUT_REASONS: [&str; 2] = ["proxy.timeout", "proxy.connect_timeout"];

/// One resolution of the traffic history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryTier {
    pub step_seconds: u64,
    pub retention_seconds: u64,
}

/// The resolutions of the history, finest first. Each step length is a multiple of the previous length.
pub const HISTORY_TIERS: [HistoryTier; 3] = [
    HistoryTier {
        step_seconds: STEP_SECONDS,
        retention_seconds: 3_600,
    },
    HistoryTier {
        step_seconds: 60,
        retention_seconds: 12 * 3_600,
    },
    HistoryTier {
        step_seconds: 300,
        retention_seconds: HISTORY_SECONDS,
    },
];

/// Returns the finest step length at which traffic of the given age is still stored.
#[must_use]
pub fn finest_step_seconds(age_seconds: u64) -> u64 {
    let [.., coarsest] = HISTORY_TIERS;
    let mut tiers = HISTORY_TIERS.into_iter();
    let tier = tiers.find(|tier| age_seconds <= tier.retention_seconds);
    tier.unwrap_or(coarsest).step_seconds
}

/// Returns `true` for a status that sends the client elsewhere. 304 is a success, because the client has the content.
#[must_use]
pub const fn is_redirect(status: u32) -> bool {
    status / 100 == 3 && status != NOT_MODIFIED
}

/// Returns the duration in microseconds at the quantile `share`, interpolated from a histogram with the buckets of
/// [`REQUEST_BOUNDS_MICROS`]. `sum_micros` is the sum of the durations, or 0 if unknown. Returns `None` for an empty
/// histogram.
#[must_use]
pub fn quantile_micros(histogram: &[u64], sum_micros: u64, share: f64) -> Option<u64> {
    let histogram = &histogram[..histogram.len().min(REQUEST_BOUNDS_MICROS.len() + 1)];
    let all = total(histogram);
    let wanted = all as f64 * share.clamp(0.0, 1.0);
    let mut below = 0_u64;
    for (at, count) in histogram.iter().enumerate() {
        let reached = below.saturating_add(*count);
        if *count > 0 && reached as f64 >= wanted {
            let bound = |at: usize| REQUEST_BOUNDS_MICROS[at] as f64;
            let floor = if at == 0 { 0.0 } else { bound(at - 1) };
            // The last bucket has no upper bound, so use its lower bound instead.
            let ceiling = bound(at.min(REQUEST_BOUNDS_MICROS.len() - 1)).max(floor);
            // Buckets above one second are wide. For the highest non-empty bucket, use the duration sum to estimate a
            // tighter upper bound.
            let is_narrowed = floor >= 1e6 && reached == all && sum_micros > 0;
            let ceiling = if is_narrowed {
                let lower = (1..at).map(|at| histogram[at] as f64 * bound(at - 1));
                let mean = (sum_micros as f64 - lower.sum::<f64>()) / *count as f64;
                (2.0 * mean - floor).clamp(floor, ceiling)
            } else {
                ceiling
            };
            let part = (wanted - below as f64).max(0.0) / *count as f64;
            return Some((floor + (ceiling - floor) * part) as u64);
        }
        below = reached;
    }
    None
}

/// Returns the saturating sum of `counts`.
pub fn total<'a>(counts: impl IntoIterator<Item = &'a u64>) -> u64 {
    let counts = counts.into_iter();
    counts.fold(0, |sum, count| sum.saturating_add(*count))
}

impl v1::CallCounts {
    /// Adds the counters of `other`, ignoring the name fields.
    pub fn add(&mut self, other: &Self) {
        add_each([
            (&mut self.requests, other.requests),
            (&mut self.failures, other.failures),
            (&mut self.refusals, other.refusals),
            (&mut self.retries, other.retries),
            (&mut self.bytes, other.bytes),
            (&mut self.response_bytes, other.response_bytes),
            (&mut self.client_errors, other.client_errors),
            (&mut self.duration_sum_micros, other.duration_sum_micros),
        ]);
        self.last_success_millis = self.last_success_millis.max(other.last_success_millis);
        add_histogram(&mut self.durations, &other.durations);
        add_codes(&mut self.statuses, &other.statuses, HTTP_STATUSES);
        add_codes(&mut self.grpc_statuses, &other.grpc_statuses, GRPC_STATUSES);
        for (reason, count) in &other.reasons {
            let has_room = self.reasons.len() < REASONS_MAX || self.reasons.contains_key(reason);
            let reason = if has_room { reason } else { OTHER_REASONS };
            add_each([(self.reasons.entry(reason.to_owned()).or_default(), *count)]);
        }
        if let Some(connections) = &other.connections {
            self.connections.get_or_insert_default().add(connections);
        }
        for (route, counts) in &other.routes {
            if let Some(known) = self.routes.get_mut(route) {
                known.add(counts);
            } else if self.routes.len() < ROUTES_MAX {
                self.routes.entry(route.clone()).or_default().add(counts);
            }
        }
    }

    /// Returns the number of requests and connections with the reason id `reason`.
    #[must_use]
    pub fn with_reason(&self, reason: &str) -> u64 {
        self.reasons.get(reason).copied().unwrap_or_default()
    }

    /// Returns the number of requests that exceeded a proxy's timeout or a gRPC deadline.
    #[must_use]
    pub fn timeouts(&self) -> u64 {
        let of_proxies = total(&TIMEOUT_REASONS.map(|reason| self.with_reason(reason)));
        let deadlines = self.grpc_statuses.get(&GRPC_DEADLINE_EXCEEDED);
        // A gRPC call that exceeds a proxy's timeout can be counted in both ways.
        of_proxies.max(deadlines.copied().unwrap_or_default())
    }

    #[must_use]
    pub fn redirects(&self) -> u64 {
        let redirects = self
            .statuses
            .iter()
            .filter(|(status, _)| is_redirect(**status));
        total(redirects.map(|(_, count)| count))
    }

    /// Returns the number of events that make these counters worth keeping at a size limit.
    #[must_use]
    pub fn problems(&self) -> u64 {
        let stalled = self
            .connections
            .as_ref()
            .map_or(0, |all| all.stalled_millis);
        total(&[
            self.failures,
            self.client_errors.max(self.refusals),
            stalled / 1_000,
        ])
    }
}

impl v1::ConnectionCounts {
    pub fn add(&mut self, other: &Self) {
        add_each([
            (&mut self.opened, other.opened),
            (&mut self.closed, other.closed),
            (&mut self.closed_by_source, other.closed_by_source),
            (&mut self.closed_by_destination, other.closed_by_destination),
            (&mut self.lifetime_sum_millis, other.lifetime_sum_millis),
            (&mut self.first_byte_sum_micros, other.first_byte_sum_micros),
            (&mut self.stalled_millis, other.stalled_millis),
            (&mut self.unanswered_writes, other.unanswered_writes),
        ]);
        add_histogram(&mut self.first_bytes, &other.first_bytes);
    }

    #[must_use]
    pub fn responses(&self) -> u64 {
        total(&self.first_bytes)
    }
}

impl v1::RouteCounts {
    pub fn add(&mut self, other: &Self) {
        add_each([
            (&mut self.requests, other.requests),
            (&mut self.failures, other.failures),
            (&mut self.client_errors, other.client_errors),
            (&mut self.redirects, other.redirects),
        ]);
        add_histogram(&mut self.durations, &other.durations);
    }
}

fn add_each<const N: usize>(counters: [(&mut u64, u64); N]) {
    for (sum, count) in counters {
        *sum = sum.saturating_add(count);
    }
}

fn add_histogram(sum: &mut Vec<u64>, counts: &[u64]) {
    let buckets = counts.len().min(DURATION_BUCKETS_MAX);
    if sum.len() < buckets {
        sum.resize(buckets, 0);
    }
    for (sum, count) in sum.iter_mut().zip(counts) {
        *sum = sum.saturating_add(*count);
    }
}

fn add_codes(sum: &mut BTreeMap<u32, u64>, counts: &BTreeMap<u32, u64>, valid: Range<u32>) {
    for (code, count) in counts.range(valid) {
        add_each([(sum.entry(*code).or_default(), *count)]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_saturate_and_maps_are_bounded() {
        let mut sum = v1::CallCounts::default();
        for number in 0..1_000 {
            let route = v1::RouteCounts {
                requests: 1,
                ..v1::RouteCounts::default()
            };
            sum.add(&v1::CallCounts {
                requests: u64::MAX / 2,
                reasons: [(format!("reason-{number}"), 1)].into(),
                routes: [(format!("GET /{number}"), route)].into(),
                grpc_statuses: [(number, 1)].into(),
                ..v1::CallCounts::default()
            });
        }
        assert_eq!(sum.requests, u64::MAX);
        assert_eq!(sum.routes.len(), ROUTES_MAX);
        assert_eq!(sum.grpc_statuses.len(), 17);
        assert_eq!(sum.with_reason(OTHER_REASONS), 1_000 - REASONS_MAX as u64);
    }

    #[test]
    fn older_traffic_has_coarser_steps() {
        let ages = [0, 3_600, 3_601, 43_201, 200_000];
        assert_eq!(ages.map(finest_step_seconds), [15, 15, 60, 300, 300]);
    }
}

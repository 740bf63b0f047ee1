//! Canary metrics: percentiles, error and latency thresholds, and failure messages.
//!
//! Uses only integer arithmetic, so that every server reaches the same decision. Compares only metrics from the same
//! period, except that an earlier step supplies the baseline latency if the current step has too few baseline requests.

use std::time::Duration;

use weft_proto::duration;
use weft_proto::duration_histogram::REQUEST_BOUNDS_MICROS;

use super::{CanaryCounts, CanaryEntry, CanaryFigures};
use crate::config_entry::quantity::SplitWeight;

/// Lower bound of the latency limit if `MaxLatency` is not set. Differences of a few milliseconds are noise.
const LATENCY_MIN_MICROS: u64 = 10_000;
/// Minimum number of slow requests needed to fail a canary. Fewer slow requests are treated as outliers.
const SLOW_REQUESTS_MIN: u64 = 5;

/// Returns the 99th percentile latency, interpolated within its histogram bucket, or `None` if there were no requests.
#[must_use]
pub fn p99(figures: &CanaryFigures) -> Option<Duration> {
    p99_micros(figures).map(Duration::from_micros)
}

/// Upper limit for counts, so that a bogus report from an agent cannot overflow a multiplication.
const COUNT_MAX: u64 = 100_000_000_000;

fn count(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default().min(COUNT_MAX)
}

fn p99_micros(figures: &CanaryFigures) -> Option<u64> {
    let counts = figures.durations.iter().map(|number| count(*number));
    let all: u64 = counts.clone().sum();
    let wanted = (all * 99).div_ceil(100);
    let mut below = 0;
    for (at, count) in counts.enumerate().filter(|(_, count)| *count > 0) {
        if below + count >= wanted {
            let floor = at.checked_sub(1).map_or(0, bound);
            return Some(floor + (bound(at) - floor) * (wanted - below) / count);
        }
        below += count;
    }
    None
}

/// Returns the upper bound of a histogram bucket. The last bucket is unbounded, so its lower bound is returned instead.
fn bound(at: usize) -> u64 {
    REQUEST_BOUNDS_MICROS[at.min(REQUEST_BOUNDS_MICROS.len() - 1)]
}

/// Checks the new version against the error and latency limits. Returns a reason id and a message if a limit is
/// exceeded.
pub(super) fn exceeded_limit(
    service: &str,
    canary: &CanaryEntry,
    counts: &CanaryCounts,
) -> Option<(&'static str, String)> {
    let name = canary.target.label(service);
    let target = &counts.target;
    let [requests, errors] = [target.requests, target.errors].map(count);
    let min_requests = u64::from(canary.min_requests);
    let max_errors = count(canary.max_errors.hundredths);
    // Use at least `min_requests` as the denominator, so that a few errors in a small sample do not fail the canary.
    if errors * 10_000 > max_errors * requests.max(min_requests) {
        let text = format!(
            "{name} has an error rate of {} % over {} requests (limit {} %)",
            percent(errors, requests),
            with_thousands_separators(requests),
            canary.max_errors.text()
        );
        return Some(("canary.errors", text));
    }
    if let Some(limit) = latency_limit(canary, counts)
        && requests >= min_requests
        && let Some(latency) = p99_micros(target).filter(|latency| *latency > limit)
        && has_enough_slow_requests(target, limit)
    {
        let why = match canary.max_latency.nanos {
            0 => format!(", 1.5 times that of {}", canary.baseline.label(service)),
            _ => String::new(),
        };
        let text = format!(
            "{name} has a p99 latency of {} over {} requests (limit {}{why})",
            time(latency),
            with_thousands_separators(requests),
            time(limit)
        );
        return Some(("canary.latency", text));
    }
    None
}

/// Returns a reason id and a message if the new version receives far fewer requests than its share and callers see
/// errors instead. This compares counts from different agents, so `counts` must only cover a period that all agents
/// have reported.
pub(super) fn detect_unreachable(
    service: &str,
    canary: &CanaryEntry,
    counts: &CanaryCounts,
) -> Option<(&'static str, String)> {
    let requests = count(counts.target.requests);
    let expected = count(counts.callers.requests) * count(canary.share.hundredths) / 10_000;
    let missing = expected.saturating_sub(requests);
    let answered = counts.target.errors.saturating_add(counts.baseline.errors);
    let lost = count(counts.callers.errors.saturating_sub(answered));
    let is_unreached = expected >= u64::from(canary.min_requests)
        && requests * 2 < expected
        && lost * 2 >= missing;
    is_unreached.then(|| {
        let text = format!(
            "{} received {} of about {} requests, and {} got no response",
            canary.target.label(service),
            with_thousands_separators(requests),
            with_thousands_separators(expected),
            with_thousands_separators(lost)
        );
        ("canary.unreachable", text)
    })
}

/// Returns the maximum allowed p99 latency in microseconds. If `MaxLatency` is not set, the limit is derived from the
/// baseline version's latency in the most recent step in which the baseline had enough requests.
fn latency_limit(canary: &CanaryEntry, counts: &CanaryCounts) -> Option<u64> {
    if canary.max_latency.nanos > 0 {
        return Some(count(canary.max_latency.nanos / 1_000));
    }
    let earlier = canary.checks.iter().rev().map(|check| &check.counts);
    let mut baselines = [counts]
        .into_iter()
        .chain(earlier)
        .map(|counts| &counts.baseline);
    let baseline = baselines.find(|figures| figures.requests >= i64::from(canary.min_requests))?;
    let usual = p99_micros(baseline)?;
    Some((usual * 3 / 2).max(LATENCY_MIN_MICROS))
}

/// Returns `true` if at least 2 % of the requests, and at least `SLOW_REQUESTS_MIN`, fall into the bucket that contains
/// `limit` or a slower bucket. This prevents single outliers from dominating the percentile of a small sample.
fn has_enough_slow_requests(figures: &CanaryFigures, limit: u64) -> bool {
    let first = REQUEST_BOUNDS_MICROS.partition_point(|bound| *bound <= limit);
    let slow = figures.durations.iter().skip(first);
    let slow: u64 = slow.map(|number| count(*number)).sum();
    slow >= SLOW_REQUESTS_MIN && slow * 50 >= count(figures.requests)
}

/// Formats `part / all` as a percentage with one decimal place, or two decimal places below 1 %.
fn percent(part: u64, all: u64) -> String {
    let hundredths = (part * 10_000 + all / 2) / all.max(1);
    let hundredths = match hundredths {
        small @ ..100 => small,
        large => (large + 5) / 10 * 10,
    };
    SplitWeight {
        hundredths: i64::try_from(hundredths).unwrap_or(i64::MAX),
    }
    .text()
}

/// Formats a number with thousands separators, for example `1,204`.
pub(super) fn with_thousands_separators(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

fn time(micros: u64) -> String {
    let micros = match micros {
        short @ ..10_000 => short,
        long => long / 1_000 * 1_000,
    };
    duration::format(Duration::from_micros(micros))
}

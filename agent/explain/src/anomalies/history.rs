//! Traffic history of each caller-destination pair over the last 15 minutes, as time series of counts.

use std::collections::BTreeMap;

use weft_proto::v1;

pub(super) const STEP_MILLIS: u64 = 15_000;
/// Number of 15-second steps of history that agents retain.
pub const HISTORY_STEPS: u64 = 60;

/// Traffic counts of one caller-destination pair, each with the index of its time step.
#[derive(Default)]
pub(super) struct CallHistory<'a> {
    pub(super) source: &'a str,
    pub(super) destination: &'a str,
    steps: Vec<(usize, &'a v1::CallCounts)>,
}

/// Returns the absolute number of the oldest time step in the history (index 0).
pub(super) const fn first_step(now_millis: u64) -> u64 {
    (now_millis / STEP_MILLIS + 1).saturating_sub(HISTORY_STEPS)
}

impl<'a> CallHistory<'a> {
    /// Builds the history of every call. Uses the counts from the caller's proxy if available, and falls back to the
    /// counts from the destination's proxy.
    pub(super) fn all(reply: &'a v1::ObserveReply) -> Vec<Self> {
        let mut calls: BTreeMap<(&str, &str), Vec<&v1::CallSeries>> = BTreeMap::new();
        for series in &reply.calls {
            calls
                .entry((&series.source, &series.destination))
                .or_default()
                .push(series);
        }
        let first = first_step(reply.now_millis);
        let calls = calls.into_iter().map(|((source, destination), sides)| {
            let has_caller = sides.iter().any(|series| series.outbound);
            let steps = sides
                .into_iter()
                .filter(|series| series.outbound == has_caller)
                .flat_map(|series| &series.steps);
            let steps = steps.filter_map(|step| {
                let at = step
                    .number
                    .checked_sub(first)
                    .filter(|at| *at < HISTORY_STEPS)?;
                Some((at as usize, step.counts.as_ref()?))
            });
            Self {
                source,
                destination,
                steps: steps.collect(),
            }
        });
        calls.collect()
    }

    /// Merges several call histories into one, with empty source and destination names.
    pub(super) fn sum(calls: &[&Self]) -> Self {
        Self {
            steps: calls.iter().flat_map(|call| &call.steps).copied().collect(),
            ..Self::default()
        }
    }

    pub(super) fn series(&self, count: impl Fn(&v1::CallCounts) -> u64) -> Vec<u64> {
        let mut series = vec![0_u64; HISTORY_STEPS as usize];
        for (at, counts) in &self.steps {
            series[*at] = series[*at].saturating_add(count(counts));
        }
        series
    }

    pub(super) fn requests(&self) -> Vec<u64> {
        self.series(|counts| counts.requests)
    }

    /// Returns the series of successes: established connections, and requests that received neither an error nor a
    /// redirect.
    pub(super) fn successes(&self) -> Vec<u64> {
        self.series(|counts| {
            let others = [
                counts.failures,
                counts.client_errors.max(counts.refusals),
                redirects(counts),
            ];
            others
                .into_iter()
                .fold(counts.requests, u64::saturating_sub)
        })
    }

    pub(super) fn with_reason(&self, reason: &str) -> Vec<u64> {
        self.series(|counts| counts.reasons.get(reason).copied().unwrap_or_default())
    }

    pub(super) fn counts_since(&self, onset: usize) -> impl Iterator<Item = &'a v1::CallCounts> {
        self.steps
            .iter()
            .filter(move |(at, _)| *at >= onset)
            .map(|(_, counts)| *counts)
    }

    /// Returns the time of the most recent success, or 0 if no success was recorded.
    pub(super) fn last_success_millis(&self) -> u64 {
        self.counts_since(0)
            .map(|counts| counts.last_success_millis)
            .max()
            .unwrap_or_default()
    }
}

pub(super) fn redirects(counts: &v1::CallCounts) -> u64 {
    let statuses = counts.statuses.range(300..400);
    statuses
        .filter(|(status, _)| **status != 304)
        .fold(0, |sum, (_, count)| sum.saturating_add(*count))
}

/// Sums the counts by key and returns the key with the highest total.
pub(super) fn most_frequent<'a, K: Ord>(
    counts: impl Iterator<Item = (K, &'a u64)>,
) -> Option<(K, u64)> {
    let mut sums = BTreeMap::new();
    for (key, count) in counts {
        let sum: &mut u64 = sums.entry(key).or_default();
        *sum = sum.saturating_add(*count);
    }
    sums.into_iter().max_by_key(|(_, sum)| *sum)
}

//! A lock-free duration histogram for components that have no metrics registry.
//!
//! Records the sum of all durations, and counts in buckets that double in size from 10 µs to 10 s. The caller measures
//! the durations and exports the results.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Upper bound of the first bucket. Each subsequent bound is twice the previous bound.
const FIRST_BOUND_MICROS: u64 = 10;
/// Number of buckets: 21 bounded buckets (up to 10.5 s) and one overflow bucket.
const BUCKETS: usize = 22;

/// Upper bounds, in microseconds, of the request duration buckets that proxies report. An additional overflow bucket
/// has no upper bound.
pub const REQUEST_BOUNDS_MICROS: [u64; 12] = [
    500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 1_000_000, 5_000_000,
    30_000_000,
];

/// Converts histogram counts from a different version of weft, which may use more or fewer buckets.
#[must_use]
pub fn bucket_counts<const N: usize>(counts: &[u64]) -> [u64; N] {
    std::array::from_fn(|at| counts.get(at).copied().unwrap_or_default())
}

/// A histogram that tracks the count of durations per bucket and their sum.
#[derive(Debug, Default)]
pub struct DurationHistogram {
    counts: [AtomicU64; BUCKETS],
    micros: AtomicU64,
}

impl DurationHistogram {
    /// Records one duration.
    pub fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = (0..BUCKETS - 1).find(|bucket| micros <= FIRST_BOUND_MICROS << bucket);
        self.counts[bucket.unwrap_or(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(micros, Ordering::Relaxed);
    }

    /// Returns the upper bound in seconds and the non-cumulative count of each bucket. The last bound is infinite.
    #[must_use]
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let bounds = (0..BUCKETS - 1).map(|bucket| (FIRST_BOUND_MICROS << bucket) as f64 / 1e6);
        let counts = self
            .counts
            .iter()
            .map(|count| count.load(Ordering::Relaxed));
        bounds.chain([f64::INFINITY]).zip(counts).collect()
    }

    /// Returns the sum of all durations, in seconds.
    #[must_use]
    pub fn total_seconds(&self) -> f64 {
        self.micros.load(Ordering::Relaxed) as f64 / 1e6
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_counted_in_smallest_matching_bucket() {
        let durations = DurationHistogram::default();
        for micros in [0, 10, 11, 20, 1_000_000, 60_000_000] {
            durations.observe(Duration::from_micros(micros));
        }
        let buckets = durations.buckets();
        assert_eq!(buckets.len(), BUCKETS);
        assert_eq!(buckets[..2], [(0.000_01, 2), (0.000_02, 2)]);
        assert_eq!(buckets[BUCKETS - 1], (f64::INFINITY, 1));
        assert_eq!(buckets.iter().map(|(_, count)| count).sum::<u64>(), 6);
        assert!((durations.total_seconds() - 61.000_041).abs() < 1e-9);
    }
}

//! Log store statistics: bytes written, number and duration of syncs, and batch sizes.
//!
//! Metric names and labels are defined by the exporter.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Upper bucket bounds of the fsync duration histogram, in microseconds. Larger values are counted in an additional
/// overflow bucket.
pub const FSYNC_BOUNDS_MICROS: [u64; 14] = [
    50, 100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 51_200, 102_400, 409_600,
    1_638_400,
];

/// Upper bucket bounds of the batch size histogram, in calls per batch. Larger values are counted in an additional
/// overflow bucket.
pub const BATCH_BOUNDS_CALLS: [u64; 9] = [1, 2, 4, 8, 16, 32, 64, 128, 256];

/// Live counters, shared between the store and its exporter.
#[derive(Debug, Default)]
pub struct LogStats {
    fsyncs: AtomicU64,
    written_bytes: AtomicU64,
    body_bytes: AtomicU64,
    entries: AtomicU64,
    batches: AtomicU64,
    calls: AtomicU64,
    fsync_micros: AtomicU64,
    fsync_buckets: [AtomicU64; 15],
    batch_buckets: [AtomicU64; 10],
    disk_bytes: AtomicU64,
}

/// A point-in-time copy of [`LogStats`]. Counters start at zero when the store is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatsReading {
    /// Number of fsync and fdatasync calls.
    pub fsyncs: u64,
    /// Bytes written to disk, including padding.
    pub written_bytes: u64,
    /// Bytes of entry bodies made durable; `written_bytes / body_bytes` is the write amplification.
    pub body_bytes: u64,
    /// Number of entries made durable.
    pub entries: u64,
    /// Number of batches; each is made durable with one sync.
    pub batches: u64,
    /// Total number of log calls across all batches.
    pub calls: u64,
    /// Total duration of fsync calls, in microseconds.
    pub fsync_micros: u64,
    /// Non-cumulative histogram of fsync durations, with the bucket bounds [`FSYNC_BOUNDS_MICROS`].
    pub fsync_buckets: [u64; 15],
    /// Non-cumulative histogram of calls per batch, with the bucket bounds [`BATCH_BOUNDS_CALLS`].
    pub batch_buckets: [u64; 10],
    /// Current size of the store's files in bytes.
    pub disk_bytes: u64,
}

impl LogStats {
    /// Returns the current values. The counters are not read atomically as a group, so some may already include a batch
    /// that is missing from the rest.
    #[must_use]
    pub fn reading(&self) -> StatsReading {
        StatsReading {
            fsyncs: self.fsyncs.load(Relaxed),
            written_bytes: self.written_bytes.load(Relaxed),
            body_bytes: self.body_bytes.load(Relaxed),
            entries: self.entries.load(Relaxed),
            batches: self.batches.load(Relaxed),
            calls: self.calls.load(Relaxed),
            fsync_micros: self.fsync_micros.load(Relaxed),
            fsync_buckets: std::array::from_fn(|i| self.fsync_buckets[i].load(Relaxed)),
            batch_buckets: std::array::from_fn(|i| self.batch_buckets[i].load(Relaxed)),
            disk_bytes: self.disk_bytes.load(Relaxed),
        }
    }

    pub(super) fn synced(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.fsyncs.fetch_add(1, Relaxed);
        self.fsync_micros.fetch_add(micros, Relaxed);
        self.fsync_buckets[bucket(&FSYNC_BOUNDS_MICROS, micros)].fetch_add(1, Relaxed);
    }

    pub(super) fn record_write(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Relaxed);
    }

    pub(super) fn committed_batch(&self, calls: u64, entries: u64, body_bytes: u64) {
        self.batches.fetch_add(1, Relaxed);
        self.calls.fetch_add(calls, Relaxed);
        self.entries.fetch_add(entries, Relaxed);
        self.body_bytes.fetch_add(body_bytes, Relaxed);
        self.batch_buckets[bucket(&BATCH_BOUNDS_CALLS, calls)].fetch_add(1, Relaxed);
    }

    pub(super) fn set_disk_bytes(&self, bytes: u64) {
        self.disk_bytes.store(bytes, Relaxed);
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Relaxed)
    }
}

fn bucket(bounds: &[u64], value: u64) -> usize {
    bounds
        .iter()
        .position(|bound| value <= *bound)
        .unwrap_or(bounds.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_upper_bounds_are_inclusive() {
        for (value, expected) in [(0, 0), (50, 0), (51, 1), (1_638_400, 13), (1_638_401, 14)] {
            assert_eq!(bucket(&FSYNC_BOUNDS_MICROS, value), expected, "{value} us");
        }
    }
}

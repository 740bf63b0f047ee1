//! Decides when to take snapshots and purge the log. openraft's built-in policies for both are disabled.
//!
//! Purging always stops a safety margin short of the applied index, because openraft panics if a purge removes entries
//! that are still queued to be applied (openraft#2116).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::applier::ApplyProgress;
use crate::config::RaftNodeConfig;
use crate::log::{LogStore, LogUsage};
use crate::net::OpenraftHandle;
use crate::snapshot::SnapshotStore;
use crate::status::OpenraftMetrics;
use crate::types::{LogId, Types};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum number of applied entries retained by a purge, regardless of the byte limit.
const MARGIN_ENTRIES: u64 = 256;
/// Minimum number of entries per purge, because each purge costs a separate write to the log.
const PURGE_ENTRIES_MIN: u64 = 512;
/// Number of checks (5 minutes) to wait for a requested snapshot before requesting it again.
const SNAPSHOT_CHECKS_MAX: u32 = 1_500;
/// Maximum ratio of snapshot bytes written to entry bytes applied, until the snapshot interval has elapsed.
///
/// The cost of a snapshot is proportional to the size of the state. With a fixed number of entries between snapshots,
/// the amortized cost of each write would also grow with the state. A smaller ratio would leave more entries to replay
/// on restart.
///
/// See Ongaro, "Consensus: Bridging Theory and Practice", §5.1.2.
const SNAPSHOT_BYTES_PER_ENTRY_BYTE: u64 = 6;

/// Inputs to the snapshot and purge decisions. Fields ending in `_next` hold an index plus one, or 0 if there is no
/// such index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CompactionInputs {
    committed_next: u64,
    applied_next: u64,
    snapshot_next: u64,
    purged_next: u64,
    bytes_since_snapshot: u64,
    last_snapshot_bytes: u64,
    /// Time since the last snapshot was requested, or since startup if there has been no request.
    last_snapshot_age: Duration,
    usage: LogUsage,
}

#[derive(Clone, Copy, Debug)]
struct CompactionLimits {
    snapshot_entries: u64,
    snapshot_interval: Duration,
    snapshot_bytes: u64,
    trailing_entries: u64,
    trailing_bytes: u64,
}

impl CompactionLimits {
    /// Returns `true` if a snapshot is due and the applied index is close enough to the commit index.
    fn wants_snapshot(&self, view: &CompactionInputs) -> bool {
        let since = view.applied_next.saturating_sub(view.snapshot_next);
        let lag = view.committed_next.saturating_sub(view.applied_next);
        let is_affordable = view.last_snapshot_age >= self.snapshot_interval
            || view.bytes_since_snapshot
                >= view.last_snapshot_bytes / SNAPSHOT_BYTES_PER_ENTRY_BYTE;
        let due = (since >= self.snapshot_entries && is_affordable)
            || (since > 0 && view.bytes_since_snapshot >= self.snapshot_bytes);
        due && lag <= self.trailing_entries / 2
    }

    /// Returns the last index to purge, or `None` if too few entries would be removed.
    fn purge_up_to(&self, view: &CompactionInputs) -> Option<u64> {
        let body_average = view
            .usage
            .body_bytes
            .checked_div(view.usage.entries)
            .unwrap_or(0)
            .max(1);
        let by_bytes = self.trailing_bytes / body_average;
        let kept = self.trailing_entries.min(by_bytes).max(MARGIN_ENTRIES);
        let end = view
            .applied_next
            .saturating_sub(kept)
            .min(view.snapshot_next);
        (end >= view.purged_next + PURGE_ENTRIES_MIN.min(kept)).then(|| end - 1)
    }
}

/// Triggers snapshots and purges until Raft stops.
pub(crate) async fn compact_until_stopped(
    raft: OpenraftHandle,
    config: RaftNodeConfig,
    store: Arc<dyn LogStore>,
    snapshots: Arc<SnapshotStore>,
    progress: Arc<ApplyProgress>,
) {
    let limits = CompactionLimits {
        snapshot_entries: config.snapshot_entries,
        snapshot_interval: config.snapshot_interval,
        snapshot_bytes: config.snapshot_bytes,
        trailing_entries: config.trailing_entries,
        trailing_bytes: config.trailing_bytes,
    };
    let metrics = raft.metrics();
    let mut tick = interval(CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // While a snapshot is being built, holds the index that it must cover and the number of checks left before it is
    // requested again.
    let mut building: Option<(u64, u32)> = None;
    let mut requested = Instant::now();
    let mut applied = progress.watch_applied_next();
    loop {
        if building.is_none() {
            // Wake up periodically even without new entries, because a snapshot can also become due as time passes.
            let _ = tokio::time::timeout(IDLE_CHECK_INTERVAL, applied.changed()).await;
        }
        tick.tick().await;
        let age = requested.elapsed();
        let view = compaction_inputs(&metrics, store.as_ref(), &snapshots, &progress, age);
        building = building
            .filter(|(from, checks_left)| view.snapshot_next < *from && *checks_left > 0)
            .map(|(from, checks_left)| (from, checks_left - 1));
        if building.is_none() && limits.wants_snapshot(&view) {
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
            building = Some((view.applied_next, SNAPSHOT_CHECKS_MAX));
            requested = Instant::now();
        }
        if let Some(up_to) = limits.purge_up_to(&view)
            && raft.trigger().purge_log(up_to).await.is_err()
        {
            return;
        }
    }
}

fn compaction_inputs(
    metrics: &openraft::alias::WatchReceiverOf<Types, OpenraftMetrics>,
    store: &dyn LogStore,
    snapshots: &SnapshotStore,
    progress: &ApplyProgress,
    last_snapshot_age: Duration,
) -> CompactionInputs {
    let metrics = metrics.borrow_watched();
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    CompactionInputs {
        committed_next: next(metrics.cluster_committed.max(metrics.local_committed)),
        applied_next: next(metrics.last_applied),
        snapshot_next: next(metrics.snapshot),
        purged_next: next(metrics.purged),
        bytes_since_snapshot: progress.bytes_since_snapshot.load(Ordering::Relaxed),
        last_snapshot_bytes: snapshots.current_size_bytes(),
        last_snapshot_age,
        usage: store.usage(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CompactionLimits = CompactionLimits {
        snapshot_entries: 1_000,
        snapshot_interval: Duration::from_secs(30),
        snapshot_bytes: 1 << 20,
        trailing_entries: 600,
        trailing_bytes: 600_000,
    };

    fn view(applied_next: u64, snapshot_next: u64) -> CompactionInputs {
        CompactionInputs {
            committed_next: applied_next,
            applied_next,
            snapshot_next,
            ..CompactionInputs::default()
        }
    }

    #[test]
    fn snapshot_is_due_after_entry_or_byte_threshold_unless_apply_lags() {
        assert!(!LIMITS.wants_snapshot(&view(1_999, 1_000)));
        assert!(LIMITS.wants_snapshot(&view(2_000, 1_000)));
        assert!(LIMITS.wants_snapshot(&CompactionInputs {
            bytes_since_snapshot: 1 << 20,
            ..view(1_001, 1_000)
        }));
        assert!(!LIMITS.wants_snapshot(&CompactionInputs {
            bytes_since_snapshot: 1 << 20,
            ..view(1_000, 1_000)
        }));
        assert!(!LIMITS.wants_snapshot(&CompactionInputs {
            committed_next: 2_301,
            ..view(2_000, 1_000)
        }));
    }

    #[test]
    fn snapshot_of_large_state_is_deferred_until_size_ratio_or_interval_is_met() {
        for (last_snapshot_bytes, entries, bytes_since_snapshot, seconds, is_due) in [
            (300_000, 1_000, 49_999, 29, false),
            (300_000, 1_000, 50_000, 0, true),
            (300_000, 1_000, 1_000, 30, true),
            (300_000, 999, 50_000, 30, false),
            // Reaching the byte limit triggers a snapshot regardless of the size of the state.
            (1 << 30, 1, 1 << 20, 0, true),
        ] {
            let inputs = CompactionInputs {
                last_snapshot_bytes,
                bytes_since_snapshot,
                last_snapshot_age: Duration::from_secs(seconds),
                ..view(1_000 + entries, 1_000)
            };
            assert_eq!(LIMITS.wants_snapshot(&inputs), is_due, "{inputs:?}");
        }
    }

    #[test]
    fn purge_keeps_trailing_entries_and_entries_after_snapshot() {
        assert_eq!(LIMITS.purge_up_to(&view(5_000, 0)), None);
        assert_eq!(LIMITS.purge_up_to(&view(5_000, 5_000)), Some(4_399));
        assert_eq!(LIMITS.purge_up_to(&view(5_000, 3_000)), Some(2_999));
        let purged = CompactionInputs {
            purged_next: 4_399,
            ..view(5_000, 5_000)
        };
        assert_eq!(
            LIMITS.purge_up_to(&purged),
            None,
            "one entry is not worth a purge"
        );
    }

    #[test]
    fn byte_limit_reduces_trailing_entries_down_to_safety_margin() {
        let usage = |average: u64| LogUsage {
            disk_bytes: 0,
            body_bytes: average * 100,
            entries: 100,
        };
        let with = |average| {
            LIMITS.purge_up_to(&CompactionInputs {
                usage: usage(average),
                ..view(5_000, 5_000)
            })
        };
        assert_eq!(with(2_000), Some(5_000 - 300 - 1));
        assert_eq!(with(1_000_000), Some(5_000 - MARGIN_ENTRIES - 1));
    }
}

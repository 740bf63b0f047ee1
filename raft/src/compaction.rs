//! Triggers snapshots and purges the log.
//!
//! Owns: both decisions; openraft's own policies are off.
//! Never: purges an entry that is not applied, with a margin: openraft's core panics when a purge passes an apply that
//! it has queued (issue 2116).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{MissedTickBehavior, interval};

use crate::applier::ApplyProgress;
use crate::config::RaftNodeConfig;
use crate::log::{LogStore, LogUsage};
use crate::net::OpenraftHandle;
use crate::status::OpenraftMetrics;
use crate::types::{LogId, Types};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Applied entries that are never purged, whatever the limit in bytes.
const MARGIN_ENTRIES: u64 = 256;
/// Minimum number of entries per purge: each purge is a separate write to the log.
const PURGE_ENTRIES_MIN: u64 = 512;
/// Number of checks (5 minutes) after which a requested but missing snapshot is requested again.
const SNAPSHOT_CHECKS_MAX: u32 = 1_500;

/// The state on which a decision is based. Fields ending in `_next` are an index plus one, so that 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CompactionInputs {
    committed_next: u64,
    applied_next: u64,
    snapshot_next: u64,
    purged_next: u64,
    bytes_since_snapshot: u64,
    usage: LogUsage,
}

#[derive(Clone, Copy, Debug)]
struct CompactionLimits {
    snapshot_entries: u64,
    snapshot_bytes: u64,
    trailing_entries: u64,
    trailing_bytes: u64,
}

impl CompactionLimits {
    /// Whether a snapshot is due and the state machine is close enough to the end of the log to take one.
    fn wants_snapshot(&self, view: &CompactionInputs) -> bool {
        let since = view.applied_next.saturating_sub(view.snapshot_next);
        let lag = view.committed_next.saturating_sub(view.applied_next);
        let due = since >= self.snapshot_entries
            || (since > 0 && view.bytes_since_snapshot >= self.snapshot_bytes);
        due && lag <= self.trailing_entries / 2
    }

    /// Last index to purge; `None` if too few entries would go.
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
    progress: Arc<ApplyProgress>,
) {
    let limits = CompactionLimits {
        snapshot_entries: config.snapshot_entries,
        snapshot_bytes: config.snapshot_bytes,
        trailing_entries: config.trailing_entries,
        trailing_bytes: config.trailing_bytes,
    };
    let metrics = raft.metrics();
    let mut tick = interval(CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The index that the requested snapshot must cover, and the number of checks left to wait for it.
    let mut building: Option<(u64, u32)> = None;
    loop {
        tick.tick().await;
        let view = compaction_inputs(&metrics, store.as_ref(), &progress);
        building = building
            .filter(|(from, looks)| view.snapshot_next < *from && *looks > 0)
            .map(|(from, looks)| (from, looks - 1));
        if building.is_none() && limits.wants_snapshot(&view) {
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
            building = Some((view.applied_next, SNAPSHOT_CHECKS_MAX));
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
    progress: &ApplyProgress,
) -> CompactionInputs {
    let metrics = metrics.borrow_watched();
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    CompactionInputs {
        committed_next: next(metrics.cluster_committed.max(metrics.local_committed)),
        applied_next: next(metrics.last_applied),
        snapshot_next: next(metrics.snapshot),
        purged_next: next(metrics.purged),
        bytes_since_snapshot: progress.bytes_since_snapshot.load(Ordering::Relaxed),
        usage: store.usage(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: CompactionLimits = CompactionLimits {
        snapshot_entries: 1_000,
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
    fn snapshots_are_due_by_entries_or_bytes_but_not_while_applying_lags() {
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
    fn a_purge_stays_behind_snapshot_and_tail() {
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
    fn bytes_shorten_the_tail_down_to_the_margin() {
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

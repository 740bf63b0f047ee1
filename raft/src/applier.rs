//! Applies committed entries to the state machine in batches and tracks the applied index.
//!
//! Entries are normally applied on the `weft-apply` thread. Small batches of cheap entries are applied inline on the
//! Raft thread. openraft's storage traits are implemented in `state_machine_adapter`.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use openraft::EntryPayload;
use openraft::storage::ApplyResponder;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use weft_proto::clock::Clock;

use crate::metrics::RaftMetrics;
use crate::snapshot::SnapshotContent;
use crate::state_machine::{CommittedEntry, FrozenState, StateMachine};
use crate::types::{LogId, OpaqueBytes, RaftEntry, StoredMembership, Types, term_of};

/// Maximum number of entries handed to the state machine at once.
pub(crate) const BATCH_ENTRIES_MAX: usize = 4_096;
/// Maximum size of a batch, in bytes. The batch is applied once it reaches this size.
pub(crate) const BATCH_BYTES: usize = 4 * 1024 * 1024;

/// Maximum number of entries in a batch that is applied inline on the Raft thread.
pub(crate) const INLINE_ENTRIES_MAX: usize = 8;
/// Maximum total size of the entry bodies in a batch that is applied inline, in bytes.
pub(crate) const INLINE_BYTES_MAX: usize = 32 * 1024;

/// Tracks the applied index and lets tasks wait until a given index is applied.
pub(crate) struct ApplyProgress {
    /// The last applied index plus one; 0 if nothing is applied.
    applied_next: watch::Sender<u64>,
    /// The last index that readers may observe, plus one. Unlike `applied_next`, this is advanced before the entries
    /// are passed to the state machine.
    visible_next: AtomicU64,
    /// Total size of the entry bodies applied since the state was last captured for a snapshot.
    pub(crate) bytes_since_snapshot: AtomicU64,
}

impl ApplyProgress {
    pub(crate) fn new(applied_next: u64, bytes_since_snapshot: u64) -> Self {
        Self {
            applied_next: watch::Sender::new(applied_next),
            visible_next: AtomicU64::new(applied_next),
            bytes_since_snapshot: AtomicU64::new(bytes_since_snapshot),
        }
    }

    pub(crate) fn applied_next(&self) -> u64 {
        *self.applied_next.borrow()
    }

    /// Returns the index after the last entry that a reader of the state may have observed.
    pub(crate) fn visible_next(&self) -> u64 {
        self.visible_next.load(Ordering::Acquire)
    }

    fn set_visible(&self, next: u64) {
        self.visible_next.fetch_max(next, Ordering::AcqRel);
    }

    pub(crate) fn watch_applied_next(&self) -> watch::Receiver<u64> {
        self.applied_next.subscribe()
    }

    pub(crate) fn advance(&self, next: u64) {
        self.applied_next.send_if_modified(|current| {
            let forward = next > *current;
            if forward {
                *current = next;
            }
            forward
        });
    }
}

pub(crate) type EntryReplySender = Option<ApplyResponder<Types>>;

pub(crate) enum ApplyWork {
    Apply {
        entries: Vec<CommittedEntry>,
        responders: Vec<EntryReplySender>,
        next: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    Freeze {
        done: oneshot::Sender<Box<dyn FrozenState>>,
    },
    Restore {
        data: SnapshotContent,
        next: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
}

/// Wraps the state machine together with its progress and metrics. Normally used by the apply thread. The Raft thread
/// uses it directly for cheap batches while the apply thread is idle.
pub(crate) struct EntryApplier<S> {
    pub(crate) machine: S,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) metrics: Arc<RaftMetrics>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// Runs the main loop of the apply thread. The applier lock is released before completion is reported, so that the Raft
/// thread can acquire the lock as soon as it wakes up.
pub(crate) fn serve<S: StateMachine>(
    applier: &Mutex<EntryApplier<S>>,
    work: &mpsc::Receiver<ApplyWork>,
) {
    while let Ok(work) = work.recv() {
        applier.perform(work);
    }
}

/// Runs state machine operations on the calling thread.
pub(crate) trait InlineApplier: Send + Sync {
    /// Performs `work` and sends the result to the waiting task.
    fn perform(&self, work: ApplyWork);

    /// Applies `batch` immediately if it is cheap enough to finish within microseconds. Returns `None` and leaves the
    /// batch unchanged if it is not.
    fn try_apply(&self, batch: &mut ApplyBatch, next: u64) -> Option<io::Result<()>>;
}

impl<S: StateMachine> InlineApplier for Mutex<EntryApplier<S>> {
    fn perform(&self, work: ApplyWork) {
        // Send errors are ignored. The receiver of `done` is only dropped when shutdown cancels the waiting openraft
        // task.
        match work {
            ApplyWork::Apply {
                entries,
                responders,
                next,
                done,
            } => {
                let applied = self.lock().apply(&entries, responders, next);
                drop(done.send(applied));
            }
            ApplyWork::Freeze { done } => {
                let frozen = self.lock().freeze();
                drop(done.send(frozen));
            }
            ApplyWork::Restore { data, next, done } => {
                let restored = self.lock().restore(&data, next);
                drop(done.send(restored));
            }
        }
    }

    fn try_apply(&self, batch: &mut ApplyBatch, next: u64) -> Option<io::Result<()>> {
        if batch.entries.len() > INLINE_ENTRIES_MAX || batch.bytes > INLINE_BYTES_MAX {
            return None;
        }
        let mut applier = self.try_lock()?;
        let machine = &applier.machine;
        if !batch
            .entries
            .iter()
            .all(|entry| machine.is_light(&entry.body))
        {
            return None;
        }
        let responders = std::mem::take(&mut batch.responders);
        let applied = catch_unwind(AssertUnwindSafe(|| {
            applier.apply(&batch.entries, responders, next)
        }));
        Some(applied.unwrap_or_else(|_| Err(io::Error::other("the state machine panicked"))))
    }
}

impl<S: StateMachine> EntryApplier<S> {
    fn freeze(&mut self) -> Box<dyn FrozenState> {
        self.progress
            .bytes_since_snapshot
            .store(0, Ordering::Relaxed);
        self.machine.freeze()
    }

    fn apply(
        &mut self,
        entries: &[CommittedEntry],
        responders: Vec<EntryReplySender>,
        next: u64,
    ) -> io::Result<()> {
        let start = self.clock.monotonic();
        self.progress.set_visible(next);
        let replies = self.machine.apply(entries).map_err(io::Error::other)?;
        if replies.len() != entries.len() {
            let what = format!(
                "state machine gave {} replies to {} entries",
                replies.len(),
                entries.len()
            );
            return Err(io::Error::other(what));
        }
        let bytes: usize = entries.iter().map(|entry| entry.body.len()).sum();
        self.progress
            .bytes_since_snapshot
            .fetch_add(bytes as u64, Ordering::Relaxed);
        self.progress.advance(next);
        for (responder, reply) in responders.into_iter().zip(replies) {
            if let Some(responder) = responder {
                responder.send(OpaqueBytes(reply));
            }
        }
        let took = self.clock.monotonic().saturating_sub(start);
        self.metrics.applied(entries.len(), took);
        Ok(())
    }

    fn restore(&mut self, data: &SnapshotContent, next: u64) -> io::Result<()> {
        self.progress.set_visible(next);
        self.machine
            .restore(&mut data.open()?)
            .map_err(io::Error::other)?;
        self.progress
            .bytes_since_snapshot
            .store(0, Ordering::Relaxed);
        self.progress.advance(next);
        Ok(())
    }
}

/// Entries from openraft's stream that are applied together.
#[derive(Default)]
pub(crate) struct ApplyBatch {
    pub(crate) entries: Vec<CommittedEntry>,
    pub(crate) responders: Vec<EntryReplySender>,
    /// Responders for blank and membership entries, which are not passed to the state machine.
    pub(crate) raft_entry_responders: Vec<ApplyResponder<Types>>,
    pub(crate) bytes: usize,
    pub(crate) last: Option<LogId>,
    pub(crate) membership: Option<StoredMembership>,
}

impl ApplyBatch {
    pub(crate) fn push(&mut self, entry: RaftEntry, responder: EntryReplySender) {
        let id = entry.log_id;
        match entry.payload {
            EntryPayload::Normal(body) => {
                self.bytes += body.0.len();
                self.entries.push(CommittedEntry {
                    index: id.index,
                    term: term_of(&id),
                    body: body.0,
                });
                self.responders.push(responder);
            }
            EntryPayload::Blank => self.raft_entry_responders.extend(responder),
            EntryPayload::Membership(membership) => {
                self.raft_entry_responders.extend(responder);
                self.membership = Some(StoredMembership::new(Some(id), membership));
            }
        }
        self.last = Some(id);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= BATCH_ENTRIES_MAX || self.bytes >= BATCH_BYTES
    }
}

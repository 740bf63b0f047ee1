//! Adapts a `StateMachine` to openraft's state machine trait.
//!
//! Tracks the applied position, passes batches to the applier and writes snapshots on separate threads. File I/O and
//! work that takes longer than microseconds never run on the Raft runtime.

use std::io;
use std::sync::Arc;
use std::sync::mpsc;

use bytes::Bytes;
use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use weft_proto::clock::Clock;

use crate::applier::{ApplyBatch, ApplyProgress, ApplyWork, EntryApplier, InlineApplier, serve};
use crate::metrics::RaftMetrics;
use crate::simulation::current_process;
use crate::snapshot::{SnapshotContent, SnapshotStore, StoredSnapshot};
use crate::state_machine::{FrozenState, StateMachine};
use crate::types::{LogId, OpaqueBytes, SnapshotMeta, StoredMembership, Types};

/// Implements openraft's state machine: keeps the applied position and membership, and passes the work to the applier.
pub(crate) struct StateMachineAdapter {
    /// Work queue of the apply thread. `None` in simulations, which use no threads.
    work: Option<mpsc::Sender<ApplyWork>>,
    inline: Arc<dyn InlineApplier>,
    snapshots: Arc<SnapshotStore>,
    progress: Arc<ApplyProgress>,
    metrics: Arc<RaftMetrics>,
    clock: Arc<dyn Clock>,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl StateMachineAdapter {
    /// Starts the `weft-apply` thread. `applied` and `membership` describe the current state of `machine`.
    pub(crate) fn start<S: StateMachine>(
        machine: S,
        applied: Option<LogId>,
        membership: StoredMembership,
        shared: MachineDependencies,
    ) -> io::Result<Self> {
        let MachineDependencies {
            snapshots,
            progress,
            metrics,
            clock,
        } = shared;
        let applier = Arc::new(Mutex::new(EntryApplier {
            machine,
            progress: progress.clone(),
            metrics: metrics.clone(),
            clock: clock.clone(),
        }));
        let inline = applier.clone();
        let work = if current_process().is_some() {
            None
        } else {
            let (work, queue) = mpsc::channel();
            std::thread::Builder::new()
                .name("weft-apply".into())
                .spawn(move || serve(&applier, &queue))?;
            Some(work)
        };
        Ok(Self {
            work,
            inline,
            snapshots,
            progress,
            metrics,
            clock,
            applied,
            membership,
        })
    }

    async fn submit_work<T>(
        &self,
        make: impl FnOnce(oneshot::Sender<T>) -> ApplyWork,
    ) -> io::Result<T> {
        let (done, answer) = oneshot::channel();
        match &self.work {
            Some(queue) => queue.send(make(done)).map_err(|_| apply_thread_exited())?,
            None => self.inline.perform(make(done)),
        }
        answer.await.map_err(|_| apply_thread_exited())
    }

    async fn apply_batch(&mut self, mut batch: ApplyBatch) -> io::Result<()> {
        let Some(last) = batch.last else {
            return Ok(());
        };
        let others = std::mem::take(&mut batch.raft_entry_responders);
        let membership = batch.membership.take();
        self.apply_entries(batch, last.index + 1).await?;
        for responder in others {
            responder.send(OpaqueBytes::default());
        }
        self.applied = Some(last);
        if let Some(membership) = membership {
            self.membership = membership;
        }
        Ok(())
    }

    async fn apply_entries(&self, mut batch: ApplyBatch, next: u64) -> io::Result<()> {
        if batch.entries.is_empty() {
            self.progress.advance(next);
            return Ok(());
        }
        if let Some(applied) = self.inline.try_apply(&mut batch, next) {
            return applied;
        }
        self.submit_work(|done| ApplyWork::Apply {
            entries: batch.entries,
            responders: batch.responders,
            next,
            done,
        })
        .await?
    }
}

/// Components that the machine shares with the rest of the node.
pub(crate) struct MachineDependencies {
    pub(crate) snapshots: Arc<SnapshotStore>,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) metrics: Arc<RaftMetrics>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl RaftStateMachine<Types> for StateMachineAdapter {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = FrozenStateWriter;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some(first) = entries.next().await {
            let mut batch = ApplyBatch::default();
            let (entry, responder) = first?;
            batch.push(entry, responder);
            while !batch.is_full() {
                match entries.next().now_or_never() {
                    Some(Some(next)) => {
                        let (entry, responder) = next?;
                        batch.push(entry, responder);
                    }
                    Some(None) | None => break,
                }
            }
            self.apply_batch(batch).await?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<FrozenStateWriter> {
        let frozen = self.submit_work(|done| ApplyWork::Freeze { done }).await;
        Some(FrozenStateWriter {
            frozen: Mutex::new(Some(frozen)),
            meta: SnapshotMeta {
                last_log_id: self.applied,
                last_membership: self.membership.clone(),
            },
            snapshots: self.snapshots.clone(),
            metrics: self.metrics.clone(),
            clock: self.clock.clone(),
        })
    }

    async fn get_snapshot_builder(&mut self) -> FrozenStateWriter {
        self.try_create_snapshot_builder(true)
            .await
            .expect("this machine never defers a snapshot")
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotContent,
    ) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let kept = meta.clone();
        // Persist the snapshot before restoring it, so that it is restored at the next startup if the server crashes in
        // between.
        let stored = on_thread("weft-snapshot", move || snapshots.publish(kept, snapshot)).await?;
        let next = meta.last_log_id.as_ref().map_or(0, |id| id.index + 1);
        self.submit_work(|done| ApplyWork::Restore {
            data: stored.data,
            next,
            done,
        })
        .await??;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.metrics.snapshot_installed();
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<openraft::alias::SnapshotOf<Types, SnapshotContent>>> {
        Ok(self.snapshots.current().map(into_openraft))
    }
}

/// Writes one frozen state on a separate thread.
pub(crate) struct FrozenStateWriter {
    /// Wrapped in a mutex only because openraft requires snapshot builders to be `Sync`.
    frozen: Mutex<Option<io::Result<Box<dyn FrozenState>>>>,
    meta: SnapshotMeta,
    snapshots: Arc<SnapshotStore>,
    metrics: Arc<RaftMetrics>,
    clock: Arc<dyn Clock>,
}

impl RaftSnapshotBuilder<Types> for FrozenStateWriter {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(
        &mut self,
    ) -> io::Result<openraft::alias::SnapshotOf<Types, SnapshotContent>> {
        let frozen = self.frozen.get_mut().take();
        let frozen = frozen.ok_or_else(|| io::Error::other("a snapshot builder builds once"))??;
        let snapshots = self.snapshots.clone();
        let meta = self.meta.clone();
        let start = self.clock.monotonic();
        let built = on_thread("weft-snapshot", move || {
            snapshots.write(meta, |to| frozen.write(to))
        })
        .await;
        let stored = match built {
            Ok(stored) => stored,
            // Returning an error would stop openraft, again after every restart while the disk is full, and make reads
            // unavailable too. Return the previous or an empty snapshot instead, which openraft ignores. This is safe
            // because the log still contains the entries.
            Err(cause) => {
                tracing::error!(error = %cause, "cannot write a snapshot; the log keeps its entries");
                let last = self.snapshots.current().unwrap_or_else(|| StoredSnapshot {
                    meta: SnapshotMeta {
                        last_log_id: None,
                        last_membership: StoredMembership::default(),
                    },
                    data: SnapshotContent::Memory(Bytes::new()),
                });
                return Ok(into_openraft(last));
            }
        };
        let took = self.clock.monotonic().saturating_sub(start);
        self.metrics.snapshot_built(stored.data.size_bytes(), took);
        Ok(into_openraft(stored))
    }
}

fn into_openraft(stored: StoredSnapshot) -> openraft::alias::SnapshotOf<Types, SnapshotContent> {
    openraft::Snapshot {
        meta: stored.meta,
        snapshot: stored.data,
    }
}

fn apply_thread_exited() -> io::Error {
    io::Error::other("the apply thread has ended (the state machine panicked)")
}

/// Runs blocking work on a dedicated thread, so that it blocks neither the Raft runtime nor its thread pool. In
/// simulations, the work runs inline.
pub(crate) async fn on_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    if current_process().is_some() {
        return work();
    }
    let (done, answer) = oneshot::channel();
    // The send fails if openraft has cancelled the task. The work still runs to completion.
    std::thread::Builder::new()
        .name(name.into())
        .spawn(move || drop(done.send(work())))?;
    answer
        .await
        .map_err(|_| io::Error::other("a snapshot thread panicked"))?
}

#[cfg(test)]
mod tests {
    use std::thread::ThreadId;

    use weft_proto::clock::SystemClock;

    use super::*;
    use crate::applier::{INLINE_BYTES_MAX, INLINE_ENTRIES_MAX};
    use crate::state_machine::{CommittedEntry, FatalError};
    use crate::types::log_id;

    /// State machine that records each applied index and the thread that applied it. Bodies that begin with `l` count
    /// as light entries.
    #[derive(Clone, Default)]
    struct ThreadRecordingMachine(Arc<Mutex<Vec<(u64, ThreadId)>>>);

    impl StateMachine for ThreadRecordingMachine {
        fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, FatalError> {
            assert!(
                batch.iter().all(|entry| entry.body != "l panic"),
                "as asked"
            );
            let thread = std::thread::current().id();
            self.0
                .lock()
                .extend(batch.iter().map(|entry| (entry.index, thread)));
            Ok(batch.iter().map(|entry| entry.body.clone()).collect())
        }

        fn is_light(&self, body: &[u8]) -> bool {
            body.first() == Some(&b'l')
        }

        fn freeze(&mut self) -> Box<dyn FrozenState> {
            unreachable!("no snapshot here")
        }

        fn restore(&mut self, _: &mut dyn io::Read) -> Result<(), FatalError> {
            unreachable!("no snapshot here")
        }
    }

    fn machine(recorder: &ThreadRecordingMachine) -> StateMachineAdapter {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let shared = MachineDependencies {
            snapshots: Arc::new(SnapshotStore::open(None).unwrap()),
            progress: Arc::new(ApplyProgress::new(0, 0)),
            metrics: Arc::new(RaftMetrics::new()),
            clock,
        };
        StateMachineAdapter::start(recorder.clone(), None, StoredMembership::default(), shared)
            .unwrap()
    }

    fn batch(first: u64, bodies: &[&'static str]) -> (ApplyBatch, u64) {
        let mut batch = ApplyBatch::default();
        for (index, body) in (first..).zip(bodies) {
            batch.bytes += body.len();
            batch.entries.push(CommittedEntry {
                index,
                term: 1,
                body: Bytes::from_static(body.as_bytes()),
            });
            batch.responders.push(None);
        }
        (batch, first + bodies.len() as u64)
    }

    #[tokio::test]
    async fn only_small_batches_of_light_entries_are_applied_inline() {
        let recorder = ThreadRecordingMachine::default();
        let here = std::thread::current().id();
        let machine = machine(&recorder);
        let mut first = 0;
        for (bodies, expected_here) in [
            (&["l"][..], true),
            (&["heavy"], false),
            (&["l", "heavy", "l"], false),
            (&["l"; INLINE_ENTRIES_MAX], true),
            (&["l"; INLINE_ENTRIES_MAX + 1], false),
            (&["l"], true),
        ] {
            let (batch, next) = batch(first, bodies);
            machine.apply_entries(batch, next).await.unwrap();
            assert_eq!(machine.progress.applied_next(), next);
            let applied = recorder.0.lock().clone();
            assert_eq!(applied.len() as u64, next, "each once");
            for (index, thread) in &applied[usize::try_from(first).unwrap()..] {
                assert_eq!(
                    *thread == here,
                    expected_here,
                    "entry {index} of {bodies:?}"
                );
            }
            first = next;
        }
        let applied = recorder.0.lock().clone();
        assert!(
            applied.iter().map(|(index, _)| *index).eq(0..first),
            "in order"
        );
    }

    #[tokio::test]
    async fn batch_above_inline_byte_limit_is_applied_on_apply_thread() {
        let recorder = ThreadRecordingMachine::default();
        let here = std::thread::current().id();
        let machine = machine(&recorder);
        let (mut batch, next) = batch(0, &["l"]);
        batch.bytes = INLINE_BYTES_MAX + 1;
        machine.apply_entries(batch, next).await.unwrap();
        assert_ne!(recorder.0.lock()[0].1, here);
    }

    struct FullDisk;

    impl FrozenState for FullDisk {
        fn write(self: Box<Self>, _: &mut dyn io::Write) -> io::Result<()> {
            Err(io::ErrorKind::StorageFull.into())
        }
    }

    #[tokio::test]
    async fn first_snapshot_failing_on_full_disk_is_not_fatal() {
        let machine = machine(&ThreadRecordingMachine::default());
        let frozen: Box<dyn FrozenState> = Box::new(FullDisk);
        let mut writer = FrozenStateWriter {
            frozen: Mutex::new(Some(Ok(frozen))),
            meta: SnapshotMeta {
                last_log_id: Some(log_id(1, 5)),
                last_membership: StoredMembership::default(),
            },
            snapshots: machine.snapshots.clone(),
            metrics: machine.metrics.clone(),
            clock: machine.clock.clone(),
        };
        let built = writer.build_snapshot().await.unwrap();
        assert_eq!(built.meta.last_log_id, None, "openraft purges nothing");
        assert!(machine.snapshots.current().is_none());
    }

    #[tokio::test]
    async fn panic_during_inline_apply_is_returned_as_error() {
        let machine = machine(&ThreadRecordingMachine::default());
        let (batch, next) = batch(0, &["l panic"]);
        let error = machine.apply_entries(batch, next).await.unwrap_err();
        assert!(error.to_string().contains("panicked"), "{error}");
        assert_eq!(machine.progress.applied_next(), 0);
    }
}

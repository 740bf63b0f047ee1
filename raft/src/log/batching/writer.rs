//! The writer, which passes batches from the write queue to the engine and runs their flush callbacks.

use std::io;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use super::LogStoreLimits;
use super::state::{CACHE_SHRINK_SLOTS, FrontendShared, FrontendState, WriterWork};
use crate::log::LogPosition;
use crate::log::engine::{
    LogChange, LogEngine, QueuedChange, RecordLocation, RecoveredLog, WriteBatch,
};
use crate::log::error::LogError;
use crate::log::stats::LogStats;

/// Persists queued changes, usually on a dedicated thread.
pub(super) struct LogQueueWriter {
    pub(super) shared: Arc<FrontendShared>,
    engine: Box<dyn LogEngine>,
    stats: Arc<LogStats>,
    locations: Vec<RecordLocation>,
}

impl LogQueueWriter {
    pub(super) fn new(
        engine: Box<dyn LogEngine>,
        recovered: RecoveredLog,
        limits: LogStoreLimits,
        stats: Arc<LogStats>,
    ) -> Self {
        let body_bytes = recovered.locations.iter().map(|p| u64::from(p.len)).sum();
        let inner = FrontendState {
            tail: recovered.tail,
            locations: recovered.locations,
            body_bytes,
            ..FrontendState::default()
        };
        let shared = Arc::new(FrontendShared {
            inner: Mutex::new(inner),
            wake: Condvar::new(),
            limits,
        });
        Self {
            shared,
            engine,
            stats,
            locations: Vec::new(),
        }
    }

    pub(super) fn run(mut self) {
        let mut wrote_since_idle = false;
        loop {
            let outcome = match self.wait(wrote_since_idle) {
                WriterWork::Batch(queued, committed) => {
                    wrote_since_idle = true;
                    self.commit(queued, committed)
                }
                WriterWork::Idle => {
                    wrote_since_idle = false;
                    self.write_committed().and_then(|()| self.engine.idle())
                }
                WriterWork::Close(committed) => {
                    if let Err(e) = self
                        .write(&[], committed)
                        .and_then(|()| self.engine.close())
                    {
                        tracing::error!(error = %e, "raft log not closed cleanly");
                    }
                    return;
                }
            };
            if let Err(e) = outcome {
                self.poison(&e);
                return;
            }
        }
    }

    /// Writes one batch, or marks the end of the log if the queue is empty. Returns `true` if there was a batch to
    /// write.
    pub(super) fn write_queued(&mut self) -> bool {
        let batch = {
            let mut inner = self.shared.inner.lock();
            if inner.poisoned.is_some() {
                return false;
            }
            (!inner.queue.is_empty()).then(|| inner.take_batch())
        };
        let (outcome, had_batch) = match batch {
            Some(WriterWork::Batch(queued, committed)) => (self.commit(queued, committed), true),
            _ => {
                let written = self.write_committed();
                (written.and_then(|()| self.engine.idle()), false)
            }
        };
        if let Err(e) = outcome {
            self.poison(&e);
        }
        had_batch
    }

    /// Blocks until the writer has work to do.
    pub(super) fn wait(&self, wrote_since_idle: bool) -> WriterWork {
        let mut inner = self.shared.inner.lock();
        loop {
            if !inner.queue.is_empty() {
                return inner.take_batch();
            }
            if inner.closing {
                return WriterWork::Close(inner.take_committed());
            }
            inner.waiting = true;
            if !wrote_since_idle {
                self.shared.wake.wait(&mut inner);
            } else if self
                .shared
                .wake
                .wait_for(&mut inner, self.shared.limits.idle_after)
                .timed_out()
                && inner.queue.is_empty()
                && !inner.closing
            {
                return WriterWork::Idle;
            }
        }
    }

    fn commit(
        &mut self,
        queued: Vec<QueuedChange>,
        committed: Option<Option<LogPosition>>,
    ) -> io::Result<()> {
        let outcome = self.write(&queued, committed);
        if let Err(e) = outcome {
            // Poison first, so that no callback can observe a store that still accepts calls.
            self.poison(&e);
            for one in queued {
                (one.flushed)(Err(clone_error(&e)));
            }
            return Err(e);
        }
        let mut calls = 0;
        let mut entries = 0;
        let mut bytes = 0;
        for one in &queued {
            calls += 1;
            if let LogChange::Append(appended) = &one.op {
                entries += appended.len() as u64;
                bytes += appended.iter().map(|e| e.body.len() as u64).sum::<u64>();
            }
        }
        self.stats.committed_batch(calls, entries, bytes);
        for one in queued {
            (one.flushed)(Ok(()));
        }
        self.engine.free_unused_space()
    }

    fn write(
        &mut self,
        queued: &[QueuedChange],
        committed: Option<Option<LogPosition>>,
    ) -> io::Result<()> {
        if queued.is_empty() && committed.is_none() {
            return Ok(());
        }
        self.locations.clear();
        self.engine.commit(WriteBatch {
            queued,
            committed,
            locations: &mut self.locations,
        })?;
        let mut inner = self.shared.inner.lock();
        inner.store_locations(queued, &self.locations);
        inner.evict(self.shared.limits.cache_bytes);
        drop(inner);
        if self.locations.capacity() > CACHE_SHRINK_SLOTS {
            self.locations = Vec::new();
        }
        Ok(())
    }

    /// Writes the commit position if it has changed since the last batch.
    pub(super) fn write_committed(&mut self) -> io::Result<()> {
        let committed = self.shared.inner.lock().take_committed();
        self.write(&[], committed)
    }

    /// Poisons the store, so that all queued and future calls fail.
    fn poison(&self, error: &io::Error) {
        let queued = {
            let mut inner = self.shared.inner.lock();
            if inner.poisoned.is_none() {
                tracing::error!(error = %error, "raft log write failed; the log refuses all further calls");
                inner.poisoned = Some(error.to_string());
            }
            std::mem::take(&mut inner.queue)
        };
        for one in queued {
            (one.flushed)(Err(clone_error(error)));
        }
    }
}

/// Copies an error for another caller, since `io::Error` is not `Clone`.
fn clone_error(error: &io::Error) -> io::Error {
    LogError::of(error).map_or_else(
        || io::Error::new(error.kind(), error.to_string()),
        |log| io::Error::new(error.kind(), log.to_string()),
    )
}

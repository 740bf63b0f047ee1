//! Frontend shared by the two durable log stores: in-memory log state, a cache of recent entries, the write queue and
//! the writer thread.
//!
//! The frontend preserves the order of calls, runs the flush callbacks and poisons the store after a failed write. It
//! is independent of the file format: a [`LogEngine`] persists each batch.

mod state;
mod writer;

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use self::state::{FrontendShared, FrontendState, UnlocatedAppend};
use self::writer::LogQueueWriter;
use super::bounds::check_follows;
use super::engine::{EntryFetcher, LogChange, LogEngine, QueuedChange, RecoveredLog};
use super::error::LogError;
use super::stats::LogStats;
use super::{FlushCallback, LogEntry, LogPosition, LogState, LogUsage};

/// Cache size and idle timeout of a `LogFrontend`.
#[derive(Clone, Copy, Debug)]
pub(super) struct LogStoreLimits {
    pub(super) cache_bytes: usize,
    pub(super) idle_after: Duration,
}

/// Engine-independent part of a durable log store. Handles all `LogStore` calls and owns the writer.
pub(super) struct LogFrontend {
    shared: Arc<FrontendShared>,
    fetch: Box<dyn EntryFetcher>,
    stats: Arc<LogStats>,
    writer: WriterOwner,
}

enum WriterOwner {
    Thread(Option<JoinHandle<()>>),
    /// There is no writer thread. Changes are written when [`LogFrontend::write_queued`] is called.
    Caller(Mutex<LogQueueWriter>),
}

impl LogFrontend {
    /// Starts the writer thread with the recovered state.
    pub(super) fn start(
        name: &str,
        engine: Box<dyn LogEngine>,
        fetch: Box<dyn EntryFetcher>,
        recovered: RecoveredLog,
        limits: LogStoreLimits,
        stats: Arc<LogStats>,
    ) -> io::Result<Self> {
        let writer = LogQueueWriter::new(engine, recovered, limits, Arc::clone(&stats));
        let shared = Arc::clone(&writer.shared);
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(256 << 10)
            .spawn(move || writer.run())?;
        Ok(Self {
            shared,
            fetch,
            stats,
            writer: WriterOwner::Thread(Some(thread)),
        })
    }

    /// Like [`Self::start`], but does not spawn a writer thread. The caller must persist changes with
    /// [`Self::write_queued`].
    pub(super) fn without_thread(
        engine: Box<dyn LogEngine>,
        fetch: Box<dyn EntryFetcher>,
        recovered: RecoveredLog,
        limits: LogStoreLimits,
        stats: Arc<LogStats>,
    ) -> Self {
        let writer = LogQueueWriter::new(engine, recovered, limits, Arc::clone(&stats));
        Self {
            shared: Arc::clone(&writer.shared),
            fetch,
            stats,
            writer: WriterOwner::Caller(Mutex::new(writer)),
        }
    }

    /// Runs one iteration of the writer loop on the calling thread and returns `true` if a batch was written. Does
    /// nothing if the store has a writer thread.
    pub(super) fn write_queued(&self) -> bool {
        match &self.writer {
            WriterOwner::Thread(_) => false,
            WriterOwner::Caller(writer) => writer.lock().write_queued(),
        }
    }

    pub(super) fn state(&self) -> LogState {
        self.shared.inner.lock().tail.state.clone()
    }

    pub(super) fn append(&self, entries: Vec<LogEntry>, flushed: FlushCallback) -> io::Result<()> {
        let mut inner = self.healthy()?;
        check_follows(inner.tail.state.last, &entries)?;
        if let (Some(head), Some(tail)) = (entries.first(), entries.last()) {
            let first = head.position.index;
            let count = entries.len() as u64;
            inner.tail.append(first, tail.position);
            inner.unplaced.push_back(UnlocatedAppend {
                first,
                count,
                alive: count,
            });
            for entry in &entries {
                inner.remember(entry);
            }
        }
        self.enqueue(inner, LogChange::Append(entries), flushed);
        Ok(())
    }

    pub(super) fn truncate_after(
        &self,
        last: Option<LogPosition>,
        flushed: FlushCallback,
    ) -> io::Result<()> {
        let mut inner = self.healthy()?;
        inner.truncate(last);
        self.enqueue(inner, LogChange::Truncate(last), flushed);
        Ok(())
    }

    pub(super) fn purge(&self, up_to: LogPosition, flushed: FlushCallback) -> io::Result<()> {
        let mut inner = self.healthy()?;
        inner.purge(up_to);
        self.enqueue(inner, LogChange::Purge(up_to), flushed);
        Ok(())
    }

    pub(super) fn save_vote(&self, vote: Bytes, flushed: FlushCallback) -> io::Result<()> {
        if vote.len() > super::wal::MAX_BODY_BYTES {
            return Err(LogError::TooLarge {
                len: vote.len(),
                max: super::wal::MAX_BODY_BYTES,
            }
            .into());
        }
        let mut inner = self.healthy()?;
        inner.tail.state.vote = Some(vote.clone());
        self.enqueue(inner, LogChange::Vote(vote), flushed);
        Ok(())
    }

    pub(super) fn save_committed(&self, committed: Option<LogPosition>) -> io::Result<()> {
        let mut inner = self.healthy()?;
        inner.committed_changed |= inner.tail.state.committed != committed;
        inner.tail.state.committed = committed;
        Ok(())
    }

    pub(super) fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let (mut taken, stored, cached) = {
            let inner = self.healthy()?;
            if start >= end {
                return Ok(Vec::new());
            }
            inner.select(start, end, max_bytes)?
        };
        if !stored.is_empty()
            && let Err(e) = self.fetch.fetch(start, &stored, &mut taken)
        {
            // A concurrent purge may have recycled the file that was being read.
            let first = self.shared.inner.lock().tail.first;
            return Err(if start < first {
                LogError::Purged {
                    index: start,
                    first,
                }
                .into()
            } else {
                e
            });
        }
        taken.extend(cached);
        Ok(taken)
    }

    pub(super) fn usage(&self) -> LogUsage {
        let inner = self.shared.inner.lock();
        LogUsage {
            disk_bytes: self.stats.disk_bytes(),
            body_bytes: inner.body_bytes,
            entries: inner.locations.len() as u64,
        }
    }

    fn healthy(&self) -> io::Result<MutexGuard<'_, FrontendState>> {
        let inner = self.shared.inner.lock();
        match &inner.poisoned {
            Some(cause) => Err(LogError::Poisoned {
                cause: cause.clone(),
            }
            .into()),
            None => Ok(inner),
        }
    }

    fn enqueue(
        &self,
        mut inner: MutexGuard<'_, FrontendState>,
        op: LogChange,
        flushed: FlushCallback,
    ) {
        inner.queue.push_back(QueuedChange { op, flushed });
        let asleep = std::mem::take(&mut inner.waiting);
        drop(inner);
        if asleep {
            self.shared.wake.notify_one();
        }
    }
}

impl Drop for LogFrontend {
    fn drop(&mut self) {
        self.shared.inner.lock().closing = true;
        self.shared.wake.notify_one();
        // The last handle may be dropped inside a callback, that is, on the writer thread itself.
        if let WriterOwner::Thread(writer) = &mut self.writer
            && let Some(writer) = writer.take()
            && std::thread::current().id() != writer.thread().id()
        {
            let _ = writer.join();
        }
    }
}

#[cfg(test)]
mod tests;

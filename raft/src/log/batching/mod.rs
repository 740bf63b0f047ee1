//! Frontend shared by the two durable log stores: in-memory log state, a cache of recent entries, the write queue and
//! the writer thread.
//!
//! The frontend preserves the order of calls, runs the flush callbacks and poisons the store after a failed write. It
//! is independent of the file format: a [`LogEngine`] persists each batch.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::error::LogError;
use super::stats::LogStats;
use super::{FlushCallback, LogEntry, LogPosition, LogState, LogUsage};

/// Maximum total size of the entry bodies in a write batch, in bytes.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;
/// Capacity, in entries, above which a mostly empty cache is shrunk.
const CACHE_SHRINK_SLOTS: usize = 1_024;

/// On-disk location of an entry. `unit` is 0 if the entry has not been written yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordLocation {
    /// Segment number (1 in a store without segments).
    pub(super) unit: u32,
    /// Offset of the record in the segment.
    pub(super) offset: u32,
    pub(super) len: u32,
}

/// One change to the log.
pub(super) enum LogChange {
    Append(Vec<LogEntry>),
    Truncate(Option<LogPosition>),
    Purge(LogPosition),
    Vote(Bytes),
}

/// A change waiting for the writer thread.
pub(super) struct QueuedChange {
    pub(super) op: LogChange,
    flushed: FlushCallback,
}

/// Changes that an engine makes durable together.
pub(super) struct WriteBatch<'a> {
    pub(super) queued: &'a [QueuedChange],
    /// Commit position to write at the end of the batch. Set only if the position changed and the log contains that
    /// entry once the batch is written.
    pub(super) committed: Option<Option<LogPosition>>,
    /// Output buffer to which the engine adds the location of each appended entry, in order.
    pub(super) locations: &'a mut Vec<RecordLocation>,
}

/// Makes batches durable. Runs on the writer thread.
pub(super) trait LogEngine: Send + 'static {
    /// Writes everything in `batch` and makes it durable. After an error the store is poisoned.
    fn commit(&mut self, batch: WriteBatch<'_>) -> io::Result<()>;
    /// Reclaims the disk space of purged entries. Called after the flush callbacks have run.
    fn free_unused_space(&mut self) -> io::Result<()>;
    /// Called when the queue has been empty for a while after a batch.
    fn idle(&mut self) -> io::Result<()>;
    /// Called when the store is shut down cleanly.
    fn close(&mut self) -> io::Result<()>;
}

/// Reads durable entries. Runs on the caller's thread.
pub(super) trait EntryFetcher: Send + Sync + 'static {
    /// Reads the entries at `locations`, the first of which has index `first`, and appends them to `out`.
    fn fetch(
        &self,
        first: u64,
        locations: &[RecordLocation],
        out: &mut Vec<LogEntry>,
    ) -> io::Result<()>;
}

/// State recovered from disk.
#[derive(Debug, Default)]
pub(super) struct RecoveredLog {
    pub(super) tail: LogBounds,
    /// On-disk location of each entry, in index order.
    pub(super) locations: VecDeque<RecordLocation>,
}

/// Log metadata: the index range, the vote and the commit position.
///
/// The frontend, the engine and recovery all update it through the same methods, which keeps them consistent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogBounds {
    pub(super) state: LogState,
    /// Index of the first entry. If the log is empty, the index of the next entry to be appended.
    pub(super) first: u64,
}

impl LogBounds {
    /// Returns the index of the next entry to be appended.
    pub(super) fn next(&self) -> u64 {
        next_index(self.state.last).max(self.first)
    }

    /// Returns the number of entries in the log.
    pub(super) fn len(&self) -> u64 {
        self.next() - self.first
    }

    /// Records that the entries from `first` to `last` were appended.
    pub(super) fn append(&mut self, first: u64, last: LogPosition) {
        if self.len() == 0 {
            self.first = first;
        }
        self.state.last = Some(last);
    }

    /// Removes the entries after `last`.
    pub(super) fn truncate(&mut self, last: Option<LogPosition>) {
        let keep_before = next_index(last);
        if keep_before >= self.next() {
            return;
        }
        if keep_before > self.first {
            self.state.last = last;
        } else {
            self.state.last = self.state.purged;
            self.first = next_index(self.state.purged);
        }
        lower_committed(&mut self.state);
    }

    /// Removes the entries up to and including `up_to`.
    pub(super) fn purge(&mut self, up_to: LogPosition) {
        if self.state.purged.is_some_and(|p| p.index >= up_to.index) {
            return;
        }
        self.state.purged = Some(up_to);
        self.first = self.first.max(up_to.index + 1);
        if self.state.last.is_none_or(|last| last.index <= up_to.index) {
            self.state.last = Some(up_to);
            self.first = up_to.index + 1;
        }
    }
}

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

struct FrontendShared {
    inner: Mutex<FrontendState>,
    wake: Condvar,
    limits: LogStoreLimits,
}

#[derive(Default)]
struct FrontendState {
    tail: LogBounds,
    locations: VecDeque<RecordLocation>,
    body_bytes: u64,
    cache: VecDeque<LogEntry>,
    cache_bytes: usize,
    queue: VecDeque<QueuedChange>,
    committed_changed: bool,
    /// Appends that have not been assigned an on-disk location yet, in queue order.
    unplaced: VecDeque<UnlocatedAppend>,
    waiting: bool,
    closing: bool,
    poisoned: Option<String>,
}

/// A queued append. `alive` is the number of its entries that have not been truncated since it was queued.
struct UnlocatedAppend {
    first: u64,
    count: u64,
    alive: u64,
}

/// Returns the index that follows `last`, or 0 for an empty log.
pub(super) fn next_index(last: Option<LogPosition>) -> u64 {
    last.map_or(0, |p| p.index + 1)
}

/// Checks that `entries` continue the log without a gap. The first append to a new log may start at any index.
pub(super) fn check_follows(
    last: Option<LogPosition>,
    entries: &[LogEntry],
) -> Result<(), LogError> {
    let Some(head) = entries.first() else {
        return Ok(());
    };
    let start = last.map_or(head.position.index, |p| p.index + 1);
    for (expected, entry) in (start..).zip(entries) {
        if entry.position.index != expected {
            return Err(LogError::Gap {
                index: entry.position.index,
                expected,
            });
        }
        if entry.body.len() > super::wal::MAX_BODY_BYTES {
            return Err(LogError::TooLarge {
                len: entry.body.len(),
                max: super::wal::MAX_BODY_BYTES,
            });
        }
    }
    Ok(())
}

/// Clamps the commit position to the last entry after a truncation.
///
/// Raft never truncates committed entries, but this keeps the log consistent if another caller does so.
pub(super) fn lower_committed(state: &mut LogState) {
    if let Some(committed) = state.committed
        && committed.index >= next_index(state.last)
    {
        state.committed = state.last;
    }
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

impl FrontendState {
    fn remember(&mut self, entry: &LogEntry) {
        let len = u32::try_from(entry.body.len()).expect("checked against MAX_BODY_BYTES");
        self.locations.push_back(RecordLocation {
            len,
            ..RecordLocation::default()
        });
        self.body_bytes += u64::from(len);
        self.cache_bytes += entry.body.len();
        self.cache.push_back(entry.clone());
    }

    fn truncate(&mut self, last: Option<LogPosition>) {
        self.tail.truncate(last);
        while self.locations.len() as u64 > self.tail.len() {
            let location = self.locations.pop_back().unwrap_or_default();
            self.body_bytes -= u64::from(location.len);
            if let Some(entry) = self.cache.pop_back() {
                self.cache_bytes -= entry.body.len();
            }
        }
        let keep_before = next_index(last);
        for append in &mut self.unplaced {
            append.alive = append.alive.min(keep_before.saturating_sub(append.first));
        }
    }

    fn purge(&mut self, up_to: LogPosition) {
        self.tail.purge(up_to);
        while self.locations.len() as u64 > self.tail.len() {
            let location = self.locations.pop_front().unwrap_or_default();
            self.body_bytes -= u64::from(location.len);
            if self.cache.len() > self.locations.len()
                && let Some(entry) = self.cache.pop_front()
            {
                self.cache_bytes -= entry.body.len();
            }
        }
    }

    /// Splits a range, limited to `max_bytes`, into entries to fetch and entries from the cache.
    #[expect(
        clippy::type_complexity,
        reason = "used once, and the caller names the parts"
    )]
    fn select(
        &self,
        start: u64,
        end: u64,
        max_bytes: usize,
    ) -> Result<(Vec<LogEntry>, Vec<RecordLocation>, Vec<LogEntry>), LogError> {
        if start < self.tail.first {
            return Err(LogError::Purged {
                index: start,
                first: self.tail.first,
            });
        }
        let from = usize::try_from(start - self.tail.first)
            .unwrap_or(usize::MAX)
            .min(self.locations.len());
        let to = usize::try_from(end.min(self.tail.next()).max(start) - self.tail.first)
            .unwrap_or(usize::MAX)
            .max(from);
        let to = to.min(self.locations.len());
        let mut bytes = 0_usize;
        let fits = self.locations.range(from..to).take_while(|location| {
            let first = bytes == 0;
            bytes = bytes.saturating_add(location.len as usize);
            let keep = first || bytes <= max_bytes;
            bytes = bytes.max(1);
            keep
        });
        let to = from + fits.count();
        let cached_from = self.locations.len() - self.cache.len();
        let middle = cached_from.clamp(from, to);
        let stored = self.locations.range(from..middle).copied().collect();
        let cached = if middle < to {
            self.cache
                .range(middle - cached_from..to - cached_from)
                .cloned()
                .collect()
        } else {
            Vec::new()
        };
        Ok((Vec::with_capacity(to - from), stored, cached))
    }

    /// Records the on-disk locations of newly written entries. Skips entries that were truncated or purged during the
    /// write.
    fn store_locations(&mut self, queued: &[QueuedChange], locations: &[RecordLocation]) {
        let mut locations = locations.iter();
        for one in queued {
            let LogChange::Append(entries) = &one.op else {
                continue;
            };
            if entries.is_empty() {
                continue;
            }
            let Some(append) = self.unplaced.pop_front() else {
                return;
            };
            debug_assert_eq!(append.count, entries.len() as u64);
            for (number, location) in (0..append.count).zip(locations.by_ref()) {
                let index = append.first + number;
                if number < append.alive && index >= self.tail.first {
                    let slot = usize::try_from(index - self.tail.first).unwrap_or(usize::MAX);
                    if let Some(slot) = self.locations.get_mut(slot) {
                        *slot = *location;
                    }
                }
            }
        }
    }

    fn evict(&mut self, limit_bytes: usize) {
        while self.cache_bytes > limit_bytes
            && let oldest = self.locations.len() - self.cache.len()
            && self.locations.get(oldest).is_some_and(|p| p.unit != 0)
            && let Some(entry) = self.cache.pop_front()
        {
            self.cache_bytes -= entry.body.len();
        }
        if self.cache.capacity() > CACHE_SHRINK_SLOTS
            && self.cache.len() * 4 < self.cache.capacity()
        {
            self.cache.shrink_to(self.cache.len() * 2);
        }
    }
}

/// Persists queued changes, usually on a dedicated thread.
struct LogQueueWriter {
    shared: Arc<FrontendShared>,
    engine: Box<dyn LogEngine>,
    stats: Arc<LogStats>,
    locations: Vec<RecordLocation>,
}

enum WriterWork {
    Batch(Vec<QueuedChange>, Option<Option<LogPosition>>),
    Idle,
    Close(Option<Option<LogPosition>>),
}

impl LogQueueWriter {
    fn new(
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

    fn run(mut self) {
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
    fn write_queued(&mut self) -> bool {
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
    fn wait(&self, wrote_since_idle: bool) -> WriterWork {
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
    fn write_committed(&mut self) -> io::Result<()> {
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

impl FrontendState {
    fn take_batch(&mut self) -> WriterWork {
        let mut bytes = 0_usize;
        let mut count = 0;
        for one in &self.queue {
            bytes += match &one.op {
                LogChange::Append(entries) => entries.iter().map(|e| e.body.len()).sum(),
                LogChange::Vote(vote) => vote.len(),
                LogChange::Truncate(_) | LogChange::Purge(_) => 0,
            };
            if count > 0 && bytes > BATCH_BYTES_MAX {
                break;
            }
            count += 1;
        }
        let batch = if count == self.queue.len() {
            std::mem::take(&mut self.queue).into()
        } else {
            self.queue.drain(..count).collect()
        };
        WriterWork::Batch(batch, self.take_committed())
    }

    /// Returns the commit position to write, if it changed and the log contains that entry. This guarantees that a
    /// persisted commit position beyond the end of the log always indicates data loss.
    fn take_committed(&mut self) -> Option<Option<LogPosition>> {
        // Wait until the queue is empty. `tail` includes queued changes, so the commit position could otherwise reach
        // the disk before its entry.
        if !self.queue.is_empty() {
            return None;
        }
        let covered = self
            .tail
            .state
            .committed
            .is_none_or(|c| c.index < next_index(self.tail.state.last));
        (self.committed_changed && covered).then(|| {
            self.committed_changed = false;
            self.tail.state.committed
        })
    }
}

/// Copies an error for another caller, since `io::Error` is not `Clone`.
fn clone_error(error: &io::Error) -> io::Error {
    LogError::of(error).map_or_else(
        || io::Error::new(error.kind(), error.to_string()),
        |log| io::Error::new(error.kind(), log.to_string()),
    )
}

#[cfg(test)]
mod tests;

//! The interface between the frontend in `batching` and the storage engine of a durable log store.

use std::collections::VecDeque;
use std::io;

use bytes::Bytes;

use super::bounds::LogBounds;
use super::{FlushCallback, LogEntry, LogPosition};

/// Maximum total size of the entry bodies in a write batch, in bytes.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;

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
    pub(super) flushed: FlushCallback,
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

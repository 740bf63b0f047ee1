//! The durable Raft log: the `LogStore` trait and its three implementations.
//!
//! A store persists the entries, the vote, the commit position and the purge position. This module does not depend on
//! openraft or tokio, and treats payloads as opaque bytes.
//!
//! [`WriteAheadLog`] is the default store, [`SledLog`] is an alternative, and [`MemoryLog`] is used in `-dev` mode. The
//! two on-disk stores share the frontend in `batching` and differ only in their storage engine.

mod batching;
mod bounds;
pub mod disk;
mod engine;
pub mod error;
pub mod memory;
pub mod sled_store;
pub mod stats;
pub mod wal;

use std::io;

use bytes::Bytes;

pub use disk::{DiskFile, DiskSpace, FileDisk, LogDisk};
pub use error::LogError;
pub use memory::MemoryLog;
pub use sled_store::{SledLog, SledOptions};
pub use stats::{LogStats, StatsReading};
pub use wal::{WalOptions, WriteAheadLog};

/// Identifies a log entry. Positions are compared by term, then leader, then index.
///
/// `leader` is the 16-byte Raft ID of the leader that proposed the entry. openraft only needs it if a term can have
/// several leaders. weft has one leader per term and stores 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Term of the leader that created the entry.
    pub term: u64,
    /// Raft ID (UUID) of the leader that created the entry, or 0 if the term alone identifies the leader.
    pub leader: u128,
    /// Log index.
    pub index: u64,
}

/// Kind of an entry, stored separately so that it is available without decoding the body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// An empty entry, which a new leader appends at the start of its term.
    Blank = 1,
    /// An application command.
    Normal = 2,
    /// A membership configuration.
    Membership = 3,
}

/// A log entry. The body is reference-counted, so it can be passed to the disk and to peers without being copied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// Term, leader and index.
    pub position: LogPosition,
    pub kind: EntryKind,
    /// Encoded payload.
    pub body: Bytes,
}

/// Called once a write is durable or has failed. May run on another thread.
pub type FlushCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Log metadata: the purge position, the last position, the vote and the commit position.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Position of the last purged entry. All entries up to this position are covered by a snapshot.
    pub purged: Option<LogPosition>,
    /// Position of the last entry. Equals `purged` if the log is empty.
    pub last: Option<LogPosition>,
    pub vote: Option<Bytes>,
    /// Last position known to be committed. May lag behind the cluster's commit index.
    pub committed: Option<LogPosition>,
}

/// A durable log. Writes take effect in call order, and callers must not issue them concurrently.
///
/// A failed write or fsync *poisons* the store: every later write fails and the server shuts down. Nothing is retried,
/// because a retried fsync may report success even though pages were lost.
pub trait LogStore: Send + Sync + 'static {
    /// Returns the current state, including writes that are not durable yet.
    fn state(&self) -> LogState;

    /// Appends `entries`, which must continue the log without a gap. The entries are readable immediately, and
    /// `flushed` is called once they are durable.
    fn append(&self, entries: Vec<LogEntry>, flushed: FlushCallback) -> io::Result<()>;

    /// Removes every entry after `last`, or all entries if `last` is `None`. Calls `flushed` once the change is
    /// durable.
    fn truncate_after(&self, last: Option<LogPosition>, flushed: FlushCallback) -> io::Result<()>;

    /// Removes every entry up to and including `up_to`. After a snapshot is installed, `up_to` may be beyond the last
    /// entry. Calls `flushed` once the change is durable.
    fn purge(&self, up_to: LogPosition, flushed: FlushCallback) -> io::Result<()>;

    /// Saves the vote. The caller must not act on the vote until `flushed` has been called with `Ok`.
    fn save_vote(&self, vote: Bytes, flushed: FlushCallback) -> io::Result<()>;

    /// Saves the committed position; it becomes durable with the next synced write.
    fn save_committed(&self, committed: Option<LogPosition>) -> io::Result<()>;

    /// Reads the entries with `start <= index < end`, in order, up to a total body size of `max_bytes`. The first entry
    /// is returned even if it exceeds that size. Fails if `start` has been purged.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>>;

    /// Returns the disk usage and the number of entries of the log.
    fn usage(&self) -> LogUsage;

    /// Makes pending and future writes fail instead of waiting for free disk space. Call this before shutdown, which
    /// would otherwise block on those writes.
    fn stop_waiting(&self) {}
}

/// Size of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// Total size of the segments in use, in bytes.
    pub disk_bytes: u64,
    /// Total size of the bodies of all retained entries, in bytes.
    pub body_bytes: u64,
    /// Number of retained entries.
    pub entries: u64,
}

//! The durable Raft log: one trait, three stores.
//!
//! Owns: entries, vote, committed position and purge position, and when each of them is durable.
//! Never: depends on openraft or tokio, or interprets a payload.
//!
//! [`WriteAheadLog`] is the default, [`SledLog`] an alternative, [`MemoryLog`] serves `-dev`. The first two share `batching`
//! (state, newest entries, one writer thread) and differ in the engine that this thread drives.

mod batching;
pub mod disk;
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

/// Identifies an entry for Raft's comparison of logs: by term and leader, then index.
///
/// `leader` is the 16 bytes of the proposing leader's Raft id. openraft needs it only if a term can have several
/// leaders; weft has one leader per term and stores 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Term of the leader that created the entry.
    pub term: u64,
    /// Raft id (UUID) of that leader; 0 if the term alone identifies it.
    pub leader: u128,
    /// Log index.
    pub index: u64,
}

/// Type of an entry's body, known without decoding it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// No payload: the first entry of a new leader.
    Blank = 1,
    /// An application command.
    Normal = 2,
    /// A membership configuration.
    Membership = 3,
}

/// One log entry. The body is shared, not copied, on its way to disk and peers.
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

/// State of a log apart from its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Last purged position: everything up to it is covered by a snapshot.
    pub purged: Option<LogPosition>,
    /// Last entry, or `purged` if there is none.
    pub last: Option<LogPosition>,
    pub vote: Option<Bytes>,
    /// Last position known to be committed; may lag behind the cluster's.
    pub committed: Option<LogPosition>,
}

/// A durable log. Writes take effect in the order of the calls; callers serialize them.
///
/// After a failed write or fsync a store is *poisoned*: every later write fails, nothing is retried (a retried fsync
/// may report success for lost pages), and the server role ends.
pub trait LogStore: Send + Sync + 'static {
    /// The current state, including writes that are not durable yet.
    fn state(&self) -> LogState;

    /// Makes `entries` readable immediately and durable soon; then calls `flushed`. The entries must continue the log
    /// without a gap.
    fn append(&self, entries: Vec<LogEntry>, flushed: FlushCallback) -> io::Result<()>;

    /// Removes every entry after `last` (all if `None`). `flushed` as in `append`.
    fn truncate_after(&self, last: Option<LogPosition>, flushed: FlushCallback) -> io::Result<()>;

    /// Removes every entry up to and including `up_to`, which may be beyond the last entry (after a snapshot was
    /// installed). `flushed` as in `append`.
    fn purge(&self, up_to: LogPosition, flushed: FlushCallback) -> io::Result<()>;

    /// Saves the vote. It must not be used before `flushed` was called with `Ok`.
    fn save_vote(&self, vote: Bytes, flushed: FlushCallback) -> io::Result<()>;

    /// Saves the committed position; it becomes durable with the next synced write.
    fn save_committed(&self, committed: Option<LogPosition>) -> io::Result<()>;

    /// Reads entries with `start <= index < end`, in order, up to `max_bytes` of bodies (but at least one entry if
    /// there is one). A range that begins before the first kept entry is an error.
    fn read(&self, start: u64, end: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>>;

    /// Size of the log on disk and in entries.
    fn usage(&self) -> LogUsage;

    /// From now on, changes fail instead of waiting for room on the disk. Called before a shutdown, which waits for
    /// changes.
    fn stop_waiting(&self) {}
}

/// Size of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// Bytes of the segments in use.
    pub disk_bytes: u64,
    /// Bytes of the kept entries' bodies.
    pub body_bytes: u64,
    /// Number of kept entries.
    pub entries: u64,
}

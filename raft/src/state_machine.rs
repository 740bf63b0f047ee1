//! Traits that the replicated state machine must implement.

use std::io;

use bytes::Bytes;

/// A committed application entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// Log index. Indexes of application entries can have gaps, because Raft's blank and membership entries are
    /// skipped.
    pub index: u64,
    /// Term of the leader that proposed the entry.
    pub term: u64,
    /// The proposed bytes, unchanged.
    pub body: Bytes,
}

/// An unrecoverable state machine error, which shuts down the server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FatalError(pub String);

/// The replicated state machine. It runs on a separate thread, except for light entries; see [`Self::is_light`].
pub trait StateMachine: Send + 'static {
    /// Applies `batch` in order and returns one reply per entry. The new state is published once, after the last entry.
    ///
    /// Returning a [`FatalError`] shuts down the server. A rejected command must be reported in its reply instead.
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, FatalError>;

    /// Returns `true` if applying `body` takes only microseconds, including waking the tasks that wait for it. Small
    /// batches of such entries are applied directly on the Raft thread, which saves two context switches but blocks
    /// Raft in the meantime.
    fn is_light(&self, _body: &[u8]) -> bool {
        false
    }

    /// Returns the current state for a snapshot, which is written while further entries are applied. Must be O(1).
    fn freeze(&mut self) -> Box<dyn FrozenState>;

    /// Replaces the state with a snapshot written by [`FrozenState::write`].
    ///
    /// Returns a [`FatalError`] if the snapshot cannot be read.
    fn restore(&mut self, from: &mut dyn io::Read) -> Result<(), FatalError>;
}

/// An immutable copy of the state.
pub trait FrozenState: Send {
    /// Serializes the state for [`StateMachine::restore`]. Errors from `to` are propagated.
    fn write(self: Box<Self>, to: &mut dyn io::Write) -> io::Result<()>;
}

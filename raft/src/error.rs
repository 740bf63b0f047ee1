//! Public error types and their stable reason IDs, except for log errors.
//!
//! There is one type per operation, and each variant documents whether the operation had any effect. No error exposes
//! an openraft type.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::ConfigError;
use crate::peer::Peer;
use crate::state_machine::FatalError;

/// Error returned when a node fails to start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A directory, file or thread could not be opened or created.
    #[error("cannot {what}")]
    Io {
        /// The operation that failed, as a verb phrase that follows "cannot".
        what: String,
        #[source]
        cause: io::Error,
    },
    /// A snapshot is damaged and the log no longer has the entries it covers.
    #[error(
        "snapshot {} cannot be used and the log before entry {log_starts_at} is gone; \
         remove this server's data and let it join again as a new server, or restore a backup",
        file.display()
    )]
    Snapshot {
        /// Directory of the newest snapshot.
        file: PathBuf,
        /// Index of the first entry remaining in the log.
        log_starts_at: u64,
        /// Error encountered while reading the snapshot.
        #[source]
        cause: io::Error,
    },
    /// Entries are missing between the newest snapshot and the log.
    #[error(
        "entries {missing_from} to {missing_to} are in neither snapshot nor log; \
         remove this server's data and let it join again as a new server, or restore a backup"
    )]
    Gap {
        /// First missing entry.
        missing_from: u64,
        /// Last missing entry.
        missing_to: u64,
    },
    /// The log lost entries that were reported as durable. Voting with such a log could cause the cluster to lose
    /// committed entries.
    #[error(
        "the log ends at entry {last} but entry {committed} was committed: the disk lost durable writes; \
         remove this server's data and let it join again as a new server"
    )]
    LogBehindCommitted {
        /// Last entry in the log.
        last: u64,
        /// Index of an entry that is known to be committed.
        committed: u64,
    },
    /// The state machine could not read its own snapshot or log.
    #[error("state machine: {0}")]
    StateMachine(#[from] FatalError),
    /// openraft refused to start.
    #[error("raft: {0}")]
    Raft(String),
}

/// Error returned when a proposal fails or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader, or is a leader without a quorum. Nothing was proposed.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Peer>,
    },
    /// The entry may or may not be applied, now or later. Retry only idempotent proposals.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// The limit on in-flight proposals for this priority has been reached. Nothing was proposed, so the caller can
    /// retry later.
    #[error(
        "too many proposals in flight: limit {limit}, and large ones count several times (raft proposals_max)"
    )]
    Overloaded { limit: usize },
    /// The body is larger than `proposal_max_bytes`. Nothing was proposed.
    #[error("proposal of {size_bytes} bytes, {limit_bytes} are allowed (raft proposal_max_bytes)")]
    TooLarge {
        /// Size of the body.
        size_bytes: usize,
        limit_bytes: usize,
    },
    /// Raft has stopped on this server. Nothing was proposed.
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

impl ProposeError {
    /// Returns a stable, machine-readable ID for this error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotLeader { .. } => "raft_not_leader",
            Self::Unknown(_) => "raft_outcome_unknown",
            Self::Overloaded { .. } => "raft_overloaded",
            Self::TooLarge { .. } => "raft_proposal_too_large",
            Self::Stopped(_) => "raft_stopped",
        }
    }
}

/// Error returned when a read index cannot be confirmed. Reads have no side effects, so every variant is safe to retry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    /// Only the leader can confirm a read index.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Peer>,
    },
    /// No quorum confirmed this server's leadership in time.
    #[error("leadership was not confirmed in time")]
    Timeout,
    /// Too many reads are waiting for a confirmation.
    #[error("{limit} reads are waiting for a confirmation of leadership")]
    Overloaded { limit: usize },
    /// Raft has stopped on this server.
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

impl ReadIndexError {
    /// Returns a stable, machine-readable ID for this error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotLeader { .. } => "raft_not_leader",
            Self::Timeout => "raft_read_unconfirmed",
            Self::Overloaded { .. } => "raft_reads_overloaded",
            Self::Stopped(_) => "raft_stopped",
        }
    }
}

/// Error returned when waiting for an index to be applied fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// The index was not applied before the timeout expired.
    #[error("index not reached after {after:?}: applied {applied}, waiting for {wanted}")]
    Timeout {
        /// Duration of the timeout that expired.
        after: Duration,
        /// Last applied index.
        applied: u64,
        /// Index that the caller was waiting for.
        wanted: u64,
    },
    /// Raft has stopped on this server.
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

/// Error returned when bootstrapping a new cluster fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// This server already has a log or has voted, so it belongs to a cluster.
    #[error("already part of a cluster")]
    AlreadyInitialized,
    /// The initial members do not include this server.
    #[error("this server is not among the first members")]
    NotAMember,
    /// Raft has stopped on this server.
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

/// Error returned when a membership change or leadership transfer fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Only the leader can make the change. Nothing changed.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<Peer>,
    },
    /// The change is not possible. Nothing changed.
    #[error("refused: {0}")]
    Refused(String),
    /// The change may or may not take effect.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// Raft has stopped on this server.
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

impl ChangeError {
    /// Returns a stable, machine-readable ID for this error.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NotLeader { .. } => "raft_not_leader",
            Self::Refused(_) => "raft_change_refused",
            Self::Unknown(_) => "raft_outcome_unknown",
            Self::Stopped(_) => "raft_stopped",
        }
    }
}

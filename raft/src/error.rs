//! Errors by operation; each says whether anything changed.
//!
//! Owns: every public error of this crate outside the log, and its stable reason id.
//! Never: contains an openraft type.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::config::ConfigError;
use crate::peer::Peer;
use crate::state_machine::FatalError;

/// Why a node did not start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RaftStartError {
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A directory, file or thread could not be opened or created.
    #[error("cannot {what}")]
    Io {
        /// The operation that failed, as a verb with its object.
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
        /// First entry that the log still has.
        log_starts_at: u64,
        /// What is wrong with the snapshot.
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
    /// The log lost entries that were reported as durable. If this server voted with it, committed entries could be
    /// lost.
    #[error(
        "the log ends at entry {last} but entry {committed} was committed: the disk lost durable writes; \
         remove this server's data and let it join again as a new server"
    )]
    LogBehindCommitted {
        /// Last entry in the log.
        last: u64,
        /// An entry that is known to be committed.
        committed: u64,
    },
    /// The state machine could not read its own snapshot or log.
    #[error("state machine: {0}")]
    StateMachine(#[from] FatalError),
    /// openraft refused to start.
    #[error("raft: {0}")]
    Raft(String),
}

/// Why a proposal has no reply.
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
    /// As many proposals are in flight as this one's priority allows. Nothing was proposed; retry later.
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
    /// A stable reason id.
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

/// Why no read index was confirmed. A read changes nothing, so all of these can be retried.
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
    /// A stable reason id.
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

/// Why waiting for an applied index failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    /// The timeout passed.
    #[error("index not reached after {after:?}: applied {applied}, waiting for {wanted}")]
    Timeout {
        /// The timeout.
        after: Duration,
        /// Last applied index.
        applied: u64,
        /// Index waited for.
        wanted: u64,
    },
    /// Raft has stopped on this server.
    #[error("raft has stopped: {0}")]
    Stopped(String),
}

/// Why a new cluster was not formed.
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

/// Why the membership or the leader did not change.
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
    /// A stable reason id.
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

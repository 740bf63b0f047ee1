//! Error types of the server role, and their encoding in RPCs between servers.
//!
//! The HTTP API maps these errors to status codes.

use weft_proto::v1;
use weft_raft::ReadIndexError;

/// Error returned when a write is not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteFailure {
    /// Nothing was proposed; a retry is safe.
    #[error("No cluster leader")]
    NoLeader,
    /// The write may or may not take effect.
    #[error("{0}")]
    Unknown(String),
    /// Free disk space is below the reserve; nothing was proposed.
    #[error("{0}")]
    DiskFull(String),
    /// Too many proposals in flight; nothing was proposed.
    #[error("{0}")]
    Overloaded(String),
    /// The write does not fit into one log entry; nothing was proposed.
    #[error("{0}")]
    TooLarge(String),
    /// The token lacks a permission; nothing was proposed.
    #[error("{0}")]
    Denied(String),
    /// The server role has stopped; nothing was proposed.
    #[error("{0}")]
    Stopped(String),
}

impl WriteFailure {
    /// Converts the failure of a linearizable read that had to precede a write.
    pub(crate) fn not_proposed(read: ReadFailure) -> Self {
        match read {
            ReadFailure::Stopped(why) => Self::Stopped(why),
            ReadFailure::NoLeader | ReadFailure::Timeout(_) => Self::NoLeader,
        }
    }
}

/// Error returned when a linearizable read fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFailure {
    /// No leader was found within the hold timeout.
    #[error("No cluster leader")]
    NoLeader,
    /// The leader could not confirm its leadership in time, or this server did not catch up in time.
    #[error("{0}")]
    Timeout(String),
    /// The server role has stopped.
    #[error("{0}")]
    Stopped(String),
}

/// Error returned when the server cannot start or an operator's request fails.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A file or socket operation failed.
    #[error("{what}")]
    Io {
        /// Description of the failed operation and the remedy.
        what: String,
        /// The operating system's error.
        #[source]
        cause: std::io::Error,
    },
    /// The log, a snapshot or the data directory is unusable. The message names the file and the remedy.
    #[error("{0}")]
    Store(String),
    /// No leader was found within the hold timeout.
    #[error("No cluster leader")]
    NoLeader,
    /// The request is invalid or names something that does not exist.
    #[error("{0}")]
    Invalid(String),
    /// The change was started but not confirmed; it may still take effect.
    #[error(
        "the outcome of this write is not known ({0}): it may or may not have been applied; read before retrying"
    )]
    Unknown(String),
    /// The request was rejected or failed. Contains a user-facing message.
    #[error("{0}")]
    Failed(String),
}

/// Encodes a write failure for the reply to another server or a client agent.
pub(crate) fn write_failure_reply(failure: &WriteFailure) -> v1::WriteFailure {
    use v1::WriteFailureKind as Kind;
    let kind = match failure {
        WriteFailure::NoLeader | WriteFailure::Stopped(_) => Kind::NoLeader,
        WriteFailure::Unknown(_) => Kind::Unknown,
        WriteFailure::DiskFull(_) => Kind::DiskFull,
        WriteFailure::Overloaded(_) => Kind::Overloaded,
        WriteFailure::TooLarge(_) => Kind::TooLarge,
        WriteFailure::Denied(_) => Kind::Denied,
    };
    v1::WriteFailure {
        kind: kind.into(),
        message: failure.to_string(),
    }
}

/// Decodes a write failure from another server's reply.
pub(crate) fn write_failure_from_reply(failure: v1::WriteFailure) -> WriteFailure {
    use v1::WriteFailureKind as Kind;
    match failure.kind() {
        Kind::NoLeader => WriteFailure::NoLeader,
        Kind::DiskFull => WriteFailure::DiskFull(failure.message),
        Kind::Overloaded => WriteFailure::Overloaded(failure.message),
        Kind::TooLarge => WriteFailure::TooLarge(failure.message),
        Kind::Denied => WriteFailure::Denied(failure.message),
        Kind::Unspecified | Kind::Unknown => WriteFailure::Unknown(failure.message),
    }
}

pub(crate) fn read_failure(cause: ReadIndexError) -> ReadFailure {
    match cause {
        // Report a leader that cannot reach a quorum as "no leader", because clients retry on that error message.
        ReadIndexError::NotLeader { .. } | ReadIndexError::Timeout => ReadFailure::NoLeader,
        ReadIndexError::Stopped(why) => ReadFailure::Stopped(why),
        other => ReadFailure::Timeout(other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_failure_round_trips_through_reply() {
        let text = || "words".to_owned();
        for failure in [
            WriteFailure::NoLeader,
            WriteFailure::Unknown(text()),
            WriteFailure::DiskFull(text()),
            WriteFailure::Overloaded(text()),
            WriteFailure::TooLarge(text()),
            WriteFailure::Denied(text()),
        ] {
            assert_eq!(
                write_failure_from_reply(write_failure_reply(&failure)),
                failure
            );
        }
        let stopped = WriteFailure::Stopped(text());
        assert_eq!(
            write_failure_from_reply(write_failure_reply(&stopped)),
            WriteFailure::NoLeader,
            "another may lead"
        );
    }
}

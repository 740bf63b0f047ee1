//! Errors of the on-disk log. Each error has a stable reason ID and, where possible, recovery instructions for the
//! operator.

use std::io;

use super::LogPosition;

/// Recovery instructions appended to errors that indicate data loss.
const REMEDY: &str = "this server must not vote with it: stop it, move the raft folder away and start \
                      again so that it rejoins as a new learner; the other servers keep the data";

/// Error returned when opening, reading or writing a log fails.
///
/// [`super::LogStore`] methods wrap it in an [`io::Error`]. Use [`LogError::of`] to extract it.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The log directory is locked by another process. Nothing was changed.
    #[error(
        "the log folder is in use by {}: {file} is locked; stop that process or choose another data_dir",
        holder.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
    )]
    Locked {
        file: String,
        /// Process id in the lock file.
        holder: Option<u32>,
    },
    /// An I/O error occurred while opening the log. No data was lost.
    #[error("cannot {operation} {file}")]
    Io {
        /// Path of the affected file or directory.
        file: String,
        /// The operation that failed, such as `open`, `read` or `create`.
        operation: &'static str,
        #[source]
        source: io::Error,
    },
    /// Previously synced data is corrupt. Nothing was changed on disk.
    #[error("{file} is corrupt at offset {offset}: {what}; {REMEDY}")]
    Corrupt {
        file: String,
        /// Byte offset of the first error.
        offset: u64,
        /// Description of the corruption.
        what: String,
    },
    /// A required file does not exist. Nothing was changed on disk.
    #[error("{file} is missing (offset 0): {what}; {REMEDY}")]
    Missing {
        /// The missing file.
        file: String,
        /// The evidence that the file should exist.
        what: String,
    },
    /// The log ends before its recorded commit position. Nothing was changed on disk.
    #[error(
        "{file} ends at offset {offset} with entry {}, before entry {} which was recorded as committed: \
         this server refuses to vote; {REMEDY}",
        last.map_or_else(|| "none".to_owned(), |p| p.index.to_string()),
        committed.index
    )]
    TailLost {
        /// Last file of the log.
        file: String,
        /// Offset at which the valid records in `file` end.
        offset: u64,
        /// Last entry in the log.
        last: Option<LogPosition>,
        /// The position recorded as committed.
        committed: LogPosition,
    },
    /// The log was written by a newer version of weft. Nothing was changed on disk.
    #[error(
        "{file} has log format {found} (offset 8), this binary reads up to {supported}; start the newer binary"
    )]
    Version {
        file: String,
        /// Format version of the file.
        found: u32,
        /// Highest version that this binary supports.
        supported: u32,
    },
    /// An earlier write or fsync failed, so the store rejects all further calls.
    #[error(
        "the log stopped after a failed write, nothing is retried: {cause}; check the disk, then restart this server"
    )]
    Poisoned {
        /// Message of the error that poisoned the store.
        cause: String,
    },
    /// The requested range starts at an entry that has been purged. Nothing was changed.
    #[error("log entry {index} is purged, the first one kept is {first}; a snapshot covers it")]
    Purged {
        /// First index of the requested range.
        index: u64,
        /// First index still in the log.
        first: u64,
    },
    /// The appended entries are not contiguous with the log. Nothing was changed.
    #[error("log entry {index} does not follow the last one, expected {expected}")]
    Gap {
        /// Index of the first out-of-sequence entry.
        index: u64,
        /// Index that was expected instead.
        expected: u64,
    },
    /// The body exceeds the size limit of a record. Nothing changed.
    #[error(
        "a log entry of {len} bytes exceeds the limit of {max} bytes (log::wal::MAX_BODY_BYTES)"
    )]
    TooLarge {
        /// Size of the body in bytes.
        len: usize,
        /// Limit in bytes.
        max: usize,
    },
}

impl LogError {
    /// Returns a stable, machine-readable ID for this error, used in logs, metrics and `weft explain`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Locked { .. } => "raft-log-locked",
            Self::Io { .. } => "raft-log-io",
            Self::Corrupt { .. } => "raft-log-corrupt",
            Self::Missing { .. } => "raft-log-missing-file",
            Self::TailLost { .. } => "raft-log-tail-lost",
            Self::Version { .. } => "raft-log-version",
            Self::Poisoned { .. } => "raft-log-poisoned",
            Self::Purged { .. } => "raft-log-purged",
            Self::Gap { .. } => "raft-log-gap",
            Self::TooLarge { .. } => "raft-log-entry-too-large",
        }
    }

    /// Returns `true` if the log has lost synced data, in which case this server must rejoin the cluster as a new
    /// learner.
    #[must_use]
    pub fn must_rejoin(&self) -> bool {
        matches!(
            self,
            Self::Corrupt { .. } | Self::Missing { .. } | Self::TailLost { .. }
        )
    }

    /// Extracts the `LogError` from an `io::Error`, if there is one.
    #[must_use]
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> Self {
        let kind = match &error {
            LogError::Locked { .. } => io::ErrorKind::ResourceBusy,
            LogError::Io { source, .. } => source.kind(),
            LogError::Corrupt { .. } | LogError::Missing { .. } | LogError::TailLost { .. } => {
                io::ErrorKind::InvalidData
            }
            LogError::Version { .. } => io::ErrorKind::Unsupported,
            LogError::Poisoned { .. } => io::ErrorKind::Other,
            LogError::Purged { .. } => io::ErrorKind::NotFound,
            LogError::Gap { .. } | LogError::TooLarge { .. } => io::ErrorKind::InvalidInput,
        };
        Self::new(kind, error)
    }
}

//! The error type for lookups, and a helper for reading credential files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use http::StatusCode;

/// Maximum size of a credentials file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Error returned by a failed lookup. Every variant is safe to retry, and no message contains a secret.
#[derive(Debug, thiserror::Error)]
pub enum DiscoveryError {
    /// No credentials were found in any of the usual places.
    #[error("no credentials for {provider}: {remedy}")]
    NoCredentials {
        provider: &'static str,
        remedy: String,
    },
    /// A required parameter is set neither in the query nor in a fallback source, or a setting is unsupported.
    #[error("{0}")]
    Setting(String),
    #[error("cannot read {}: {cause}", .path.display())]
    File { path: PathBuf, cause: String },
    #[error("cannot reach {host}: {cause}")]
    Unreachable { host: String, cause: String },
    /// The provider responded with an error status.
    #[error("{operation} failed with status {status}: {answer}. {remedy}")]
    Refused {
        operation: &'static str,
        status: StatusCode,
        answer: String,
        remedy: String,
    },
    #[error("invalid response to {operation}: {cause}")]
    UnusableAnswer {
        operation: &'static str,
        cause: String,
    },
    #[error("no result within {0:?}")]
    TimedOut(Duration),
}

impl DiscoveryError {
    pub(crate) fn file(path: &Path, cause: impl ToString) -> Self {
        Self::File {
            path: path.to_owned(),
            cause: cause.to_string(),
        }
    }

    pub(crate) fn unusable(operation: &'static str, cause: impl ToString) -> Self {
        Self::UnusableAnswer {
            operation,
            cause: cause.to_string(),
        }
    }

    /// Returns the error for a paginated list that exceeds the page limit.
    pub(crate) fn too_many_pages(operation: &'static str) -> Self {
        Self::unusable(operation, "the list has too many pages")
    }
}

/// Reads a text file, failing if it exceeds the size limit.
pub(crate) fn read_file(path: &Path) -> Result<String, DiscoveryError> {
    let failed = |cause: std::io::Error| DiscoveryError::file(path, cause);
    let size = std::fs::metadata(path).map_err(failed)?.len();
    if size > FILE_BYTES_MAX {
        let cause = format!("it has {size} bytes; at most {FILE_BYTES_MAX} are read");
        return Err(DiscoveryError::file(path, cause));
    }
    let file = std::fs::File::open(path).map_err(failed)?;
    weft_base::text_encoding::read_to_string(file).map_err(failed)
}

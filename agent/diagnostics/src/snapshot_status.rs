//! The file that `weft snapshot save -status-file` writes.
//!
//! The agent has no credentials for a bucket, so this file is its only source of information about uploads.

use serde::{Deserialize, Serialize};
use weft_proto::ids::UnixMillis;

/// Maximum length of the recorded error, in characters.
const ERROR_CHARS_MAX: usize = 2_000;

/// The result of the last run of `weft snapshot save`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRunStatus {
    pub(crate) finished_at_millis: u64,
    /// The path or the URL, or `None` if the argument was invalid.
    pub(crate) destination: Option<String>,
    /// `None` if the run succeeded.
    pub(crate) error: Option<String>,
}

impl SnapshotRunStatus {
    #[must_use]
    pub fn new(finished_at: UnixMillis, destination: Option<String>, error: Option<&str>) -> Self {
        Self {
            finished_at_millis: finished_at.get(),
            destination,
            error: error.map(|text| text.chars().take(ERROR_CHARS_MAX).collect()),
        }
    }

    /// Returns the content of the file.
    #[must_use]
    pub fn to_json(&self) -> String {
        format!("{:#}\n", serde_json::json!(self))
    }
}

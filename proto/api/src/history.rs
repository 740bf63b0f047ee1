//! Responses with earlier versions of config entries, and the fields that they share with versions of keys.

use serde::Deserialize;
use serde_json::Value;

/// The write that created a version.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct VersionOrigin {
    /// Index of the write, which identifies the version.
    pub modify_index: u64,
    /// Time in RFC 3339, or empty if the write predates the history.
    pub modify_time: String,
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// Description of the author's token, if the caller may read it.
    #[serde(rename = "Who")]
    pub author: String,
    pub deleted: bool,
}

/// Response to `/v1/config/KIND/NAME?history`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigHistoryResponse {
    /// Modify index of the entry, or 0 if the entry does not exist.
    pub modify_index: u64,
    /// Set in a secondary datacenter, if the entry is copied from the primary datacenter.
    pub primary_datacenter: String,
    /// Newest first.
    pub versions: Vec<ConfigVersionEntry>,
}

/// A version of a config entry.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ConfigVersionEntry {
    #[serde(flatten)]
    pub origin: VersionOrigin,
    /// The entry as the API shows it, or null for a deletion.
    pub entry: Value,
    /// True if the entry has a secret, which the history does not store.
    pub secret_omitted: bool,
}

//! Responses of `/v1/kv/`.

use serde::Deserialize;

use crate::history::VersionOrigin;

/// Response header with the value of `next_token` for the next page. Absent on the last page.
pub const NEXT_TOKEN_HEADER: &str = "x-weft-nexttoken";
/// Maximum value of `per_page`.
pub const PAGE_ROWS_MAX: usize = 10_000;

/// A key with its value.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvPairEntry {
    pub key: String,
    /// The base64-encoded value, or empty if the key has no value.
    pub value: String,
    pub flags: u64,
    /// The session that holds the lock on the key; empty if the key is not locked.
    pub session: String,
    pub lock_index: u64,
    pub create_index: u64,
    pub modify_index: u64,
    /// The key's TTL as a duration, or empty if the key does not expire.
    #[serde(rename = "TTL")]
    pub ttl: String,
    /// The earliest time at which the key expires, or empty.
    pub expires_at: String,
}

/// Response to `?recurse&deletions`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvChangesResponse {
    /// True if `set` contains all entries, and replaces the client's copy.
    pub reset: bool,
    pub set: Vec<KvPairEntry>,
    pub deleted: Vec<String>,
    pub deleted_trees: Vec<String>,
    /// Fingerprint of the token's permissions, to be sent with the next request. Empty if ACLs are disabled.
    pub permissions: String,
}

impl KvChangesResponse {
    /// Returns `true` if the client's copy is already current.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !self.reset
            && self.set.is_empty()
            && self.deleted.is_empty()
            && self.deleted_trees.is_empty()
    }
}

/// Response to `?count`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvCountResponse {
    pub count: u64,
}

/// Response to `?history`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvHistoryResponse {
    /// Modify index of the key, or 0 if the key does not exist.
    pub modify_index: u64,
    /// The `kv-history` entry that selects the key, or `None` if the key has no history.
    pub policy: Option<KvHistoryPolicy>,
    /// Newest first.
    pub versions: Vec<KvVersionEntry>,
}

/// The limits that apply to the history of a key.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvHistoryPolicy {
    pub name: String,
    pub max_versions: u32,
    /// A duration, or empty if there is no limit.
    pub max_age: String,
}

/// A version of a key.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KvVersionEntry {
    #[serde(flatten)]
    pub origin: VersionOrigin,
    /// The base64-encoded value.
    pub value: String,
    pub flags: u64,
    #[serde(rename = "TTL")]
    pub ttl: String,
}

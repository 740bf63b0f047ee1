//! Responses of `/v1/kv/`.

use serde::Deserialize;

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
}

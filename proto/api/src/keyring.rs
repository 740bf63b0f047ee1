//! Responses of `/v1/operator/keyring`.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The encryption keys of one gossip pool.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct KeyringPoolEntry {
    #[serde(rename = "WAN")]
    pub is_wan: bool,
    pub datacenter: String,
    /// The number of members that have each key.
    pub keys: BTreeMap<String, u64>,
    /// The number of members that encrypt with each key.
    pub primary_keys: BTreeMap<String, u64>,
    pub num_nodes: u64,
}

//! Responses of `/v1/internal/ui/changes`.

use serde::Deserialize;

/// The recent changes of the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RecentChangesResponse {
    /// The catalog index after which the next request continues.
    pub index: Option<u64>,
    /// The server has no record of the changes up to this index.
    pub known_after: u64,
    /// Newest first.
    pub changes: Vec<RecentChangeEntry>,
}

/// One change of the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RecentChangeEntry {
    pub index: u64,
    pub at_millis: u64,
    pub kind: String,
    pub name: String,
    pub node: String,
    /// The token that made the change.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// A description of that token; empty if the caller may not read it.
    #[serde(rename = "Who")]
    pub author: String,
    pub summary: String,
}

//! Responses of `/v1/internal/ui/changes`.

use serde::Deserialize;

/// A page of recent catalog changes.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RecentChangesResponse {
    /// Cursor for the next request, as a catalog index.
    pub index: Option<u64>,
    /// Catalog index at which the server's change history starts. Earlier changes are unavailable.
    pub known_after: u64,
    /// The changes, newest first.
    pub changes: Vec<RecentChangeEntry>,
}

/// A single change to the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RecentChangeEntry {
    pub index: u64,
    pub at_millis: u64,
    pub kind: String,
    pub name: String,
    pub node: String,
    /// Accessor ID of the token that made the change.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// Description of the token that made the change. Empty if the caller may not read the token.
    #[serde(rename = "Who")]
    pub author: String,
    pub summary: String,
}

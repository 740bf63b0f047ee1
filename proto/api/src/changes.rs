//! Responses of `/v1/internal/ui/changes`.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// A page of recent catalog changes. `R` is the type of the changed records, which depends on the `kind` parameter.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[serde(bound(deserialize = "R: Deserialize<'de> + Default"))]
pub struct RecentChangesResponse<R = IgnoredAny> {
    /// Cursor for the next request, as a catalog index.
    pub index: Option<u64>,
    /// Catalog index at which the server's change history starts. Earlier changes are unavailable.
    pub known_after: u64,
    /// The changes, newest first.
    pub changes: Vec<RecentChangeEntry<R>>,
}

/// A single change to the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[serde(bound(deserialize = "R: Deserialize<'de> + Default"))]
pub struct RecentChangeEntry<R = IgnoredAny> {
    pub index: u64,
    pub at_millis: u64,
    pub kind: String,
    /// Name of the record. For an instance or its check this is the service name, and for a node check the node name.
    pub name: String,
    pub node: String,
    /// Accessor ID of the token that made the change.
    #[serde(rename = "AccessorID")]
    pub accessor_id: String,
    /// Description of the token that made the change. Empty if the caller may not read the token.
    #[serde(rename = "Who")]
    pub author: String,
    pub summary: String,
    /// The record before the change. `None` if the record was created.
    pub before: Option<R>,
    /// The record after the change. `None` if the record was deleted.
    pub after: Option<R>,
}

/// The changed record if the `kind` parameter is `service`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct ChangedInstanceRecord {
    #[serde(rename = "ID")]
    pub id: String,
}

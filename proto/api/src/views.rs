//! Responses of `/v1/agent/views`.

use serde::Deserialize;

/// A cached view of the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CachedViewEntry {
    pub kind: String,
    /// Qualifies the name, for example with the kind of a config entry.
    pub of: String,
    pub name: String,
    pub state: String,
    /// A duration such as `1.2s`; empty before the first update.
    pub age: String,
    pub index: u64,
    pub bytes: u64,
    /// The time since the last read, as a duration.
    pub unused: String,
    /// Why the servers have refused the view; otherwise empty.
    pub refused: String,
}

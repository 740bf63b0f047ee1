//! Responses of `/v1/agent/views`.

use serde::Deserialize;

/// A cached view of the catalog.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CachedViewEntry {
    pub kind: String,
    /// Qualifier for `name`, such as the kind of a config entry.
    pub of: String,
    pub name: String,
    pub state: String,
    /// Age of the view, as a duration string such as `1.2s`. Empty before the first update.
    pub age: String,
    pub index: u64,
    pub bytes: u64,
    /// Time since the view was last read, as a duration string.
    pub unused: String,
    /// Error message if the servers rejected the view, and empty otherwise.
    pub refused: String,
}

//! Types and keys of the JSON objects that the store saves.

use serde_json::Value;

/// Type of a saved object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SavedObjectKind {
    Service,
    Check,
    /// Last status of a check. It is written without a sync. If the write is lost, a TTL check is critical until its
    /// next update.
    State,
    /// Port assigned to the sidecar of a service from a configuration file. The port is saved because it is not in the
    /// file and clients depend on it.
    SidecarPort,
}

/// Type and id of an object. The id is case-sensitive here.
pub(crate) type SavedObjectKey = (SavedObjectKind, String);

/// Extracts an object's ID, or returns an error message if the object is invalid. Used for legacy files.
pub(crate) type SavedObjectIdParser = fn(SavedObjectKind, &Value) -> Result<String, String>;

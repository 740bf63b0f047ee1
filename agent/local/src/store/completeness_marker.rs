//! The marker file `data_dir/local-store`, which indicates that the saved registrations are complete.
//!
//! The marker is created once this agent is in sync with the catalog, and deleted before a damaged store is rewritten.
//! While it is absent, unknown catalog entries are retained across restarts, because they may be this agent's lost
//! registrations (ADR 14). The caller decides whether registrations were lost.

use std::fs::{self};
use std::io;
use std::path::Path;
use weft_base::platform;

/// File name of the marker.
const MARKER_FILE: &str = "local-store";

/// Returns `true` if the saved registrations are known to be complete.
pub(crate) fn is_set(root: &Path) -> bool {
    root.join(MARKER_FILE).exists()
}

/// Records that the saved registrations are complete.
pub(crate) fn set(root: &Path) -> io::Result<()> {
    weft_base::durable_file::write(&root.join(MARKER_FILE), b"1\n")
}

/// Records that registrations were lost. This state persists across restarts until [`set`] is called.
///
/// Returns an error if the marker cannot be deleted, because a later startup would then remove the lost registrations
/// from the catalog.
pub(crate) fn remove(root: &Path) -> io::Result<()> {
    match fs::remove_file(root.join(MARKER_FILE)) {
        Ok(()) => platform::sync_directory(root),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

//! A marker file that shows that the saved registrations are complete.
//!
//! Owns: `data_dir/local-store`. It is created once this agent and the catalog are in sync, and deleted before lost
//! registrations are replaced. Without it, catalog entries that this agent does not know are kept, over any number
//! of restarts, because they may be its own (ADR 14).
//! Never: decides whether registrations were lost.

use std::fs::{self, File};
use std::io;
use std::path::Path;

/// File name of the marker.
const MARK: &str = "local-store";

/// Whether the saved registrations are known to be complete.
pub(crate) fn is_set(root: &Path) -> bool {
    root.join(MARK).exists()
}

/// Records that the saved registrations are complete.
pub(crate) fn set(root: &Path) -> io::Result<()> {
    weft_base::durable_file::write(&root.join(MARK), b"1\n")
}

/// Records that registrations were lost, until [`set`] is called, also across restarts.
///
/// Errors: the marker cannot be deleted. A later start would then remove the lost registrations from the catalog.
pub(crate) fn remove(root: &Path) -> io::Result<()> {
    match fs::remove_file(root.join(MARK)) {
        Ok(()) => File::open(root)?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

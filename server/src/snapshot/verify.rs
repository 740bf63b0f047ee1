//! Verifies that an archive can be restored, by restoring it into a temporary state with the same code that a server
//! uses.

use std::path::Path;

use weft_catalog::RowCounts;

use super::archive::{self, ArchiveError, ArchiveMeta};
use crate::state_machine::fsm;

/// Verifies the archive at `path` and builds its whole state in memory, as a restoring server does. Returns the
/// archive's metadata and the number of restored rows.
///
/// Returns [`ArchiveError`] if the archive cannot be restored. No temporary file is left behind.
pub fn verify_restorable(path: &Path) -> Result<(ArchiveMeta, RowCounts), ArchiveError> {
    let (mut meta, mut verified) = archive::read_file(path)?;
    meta.size = verified.state_bytes;
    let catalog =
        fsm::catalog_from_snapshot(&mut verified.state, &weft_catalog::CatalogState::default())
            .map_err(ArchiveError::Refused)?;
    weft_catalog::snapshot::check_consistent(catalog.state())
        .map_err(|cause| ArchiveError::Refused(format!("snapshot cannot be restored: {cause}")))?;
    Ok((meta, catalog.state().counts()))
}

//! A local copy of an archive, and its verification.

use std::fs::File;
use std::io::{self, IsTerminal as _, Seek as _};
use std::path::{Path, PathBuf};

use indicatif::HumanBytes;
use weft_base::platform;
use weft_catalog::snapshot::SnapshotError;
use weft_cli::failure::{CliExit, CliFailure};
use weft_server::{ArchiveMeta, inspect_archive, scratch_file, verify_restorable};

/// Maximum size of an archive on standard input.
const INPUT_BYTES_MAX: u64 = 16 << 30;
/// The name of an unnamed file in messages.
pub(super) const TEMPORARY_FILE: &str = "a temporary file";

/// A snapshot archive backed by a file, so that it can be read more than once.
pub(super) struct ArchiveFile {
    path: PathBuf,
    /// Name shown in messages.
    pub(super) shown: PathBuf,
    /// Open handle that keeps an unnamed temporary file alive.
    copy: Option<File>,
}

impl ArchiveFile {
    pub(super) fn at(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            shown: path.to_owned(),
            copy: None,
        }
    }

    /// Creates an empty temporary file. Because the file is unlinked, an interrupted command leaves no secrets on disk.
    pub(super) fn temporary(shown: &str) -> Result<Self, CliFailure> {
        let copy = scratch_file()
            .map_err(|error| failed("creating", Path::new(TEMPORARY_FILE), &error))?;
        Ok(Self {
            path: platform::path_of_open_file(&copy),
            shown: shown.into(),
            copy: Some(copy),
        })
    }

    /// Opens the archive for reading from its start.
    pub(super) fn reader(&self) -> Result<File, CliFailure> {
        File::open(self.rewound_path()).map_err(|error| failed("opening", &self.shown, &error))
    }

    /// Opens the archive for writing, and discards its content.
    pub(super) fn writer(&self) -> Result<File, CliFailure> {
        // Create the file with owner-only permissions, because the archive contains secrets.
        platform::private_file()
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.rewound_path())
            .map_err(|error| failed("creating", &self.shown, &error))
    }

    /// Rewinds the archive and returns the path to open for the next read.
    pub(super) fn rewound_path(&self) -> &Path {
        // On macOS, reopening an open file by path shares its offset, so rewind first. If rewinding fails, the reader
        // reports a corrupt archive.
        if let Some(mut copy) = self.copy.as_ref() {
            let _ = copy.rewind();
        }
        &self.path
    }

    /// Copies standard input to a temporary file.
    pub(super) fn from_standard_input() -> Result<Self, CliFailure> {
        if io::stdin().is_terminal() {
            return Err(CliFailure::usage(
                "standard input is a terminal: redirect it from the archive, and run kubectl exec with -i and without -t",
            ));
        }
        let archive = Self::temporary("standard input")?;
        let uncopied = |error: io::Error| failed("copying", &archive.shown, &error);
        let mut copy = archive.writer()?;
        let mut input = io::Read::take(io::stdin(), INPUT_BYTES_MAX);
        match io::copy(&mut input, &mut copy).map_err(uncopied)? {
            0 => Err(CliFailure::usage(
                "standard input is empty; kubectl exec and docker exec need -i",
            )),
            INPUT_BYTES_MAX => Err(CliFailure::usage(format!(
                "standard input has {} or more: specify a file instead",
                HumanBytes(INPUT_BYTES_MAX)
            ))),
            _ => Ok(archive),
        }
    }
}

/// Reads the whole archive, verifies its checksums, and returns its metadata.
pub(super) fn verify_archive(archive: &ArchiveFile) -> Result<ArchiveMeta, CliFailure> {
    inspect_archive(archive.rewound_path())
        .map_err(|error| failed("verifying snapshot:", &archive.shown, &error))
}

/// Like [`verify_archive`], but also restores the full state in memory, as a server would.
pub(super) fn verify_restorable_archive(
    archive: &ArchiveFile,
) -> Result<(ArchiveMeta, weft_catalog::RowCounts), CliFailure> {
    verify_restorable(archive.rewound_path())
        .map_err(|error| failed("restoring snapshot:", &archive.shown, &error))
}

pub(super) fn failed(what: &str, path: &Path, error: &dyn std::fmt::Display) -> CliFailure {
    with_import_hint(CliFailure::new(
        CliExit::Negative,
        format!("Error {what} {}: {error}", path.display()),
    ))
}

/// Adds a hint about `weft migrate import` if the archive is intact but was not written by weft. The error is matched
/// by its message, because restore errors are returned by the server as strings.
pub(super) fn with_import_hint(failure: CliFailure) -> CliFailure {
    if failure
        .to_string()
        .contains(&SnapshotError::Magic.to_string())
    {
        return failure
            .hint("if this is a snapshot of Consul, `weft migrate import FILE` reads it");
    }
    failure
}

//! Reads and writes key and certificate files, with explicit permissions, a size limit and actionable error messages.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::Path;

use weft_base::ShellCommand;
use weft_base::platform::{self, ShellSyntax};

/// Mode for files that contain private keys.
pub const PRIVATE_FILE: u32 = 0o600;
/// Mode for files that contain no secrets.
pub const PUBLIC_FILE: u32 = 0o644;
/// Mode for directories that contain private keys.
pub const PRIVATE_DIRECTORY: u32 = 0o700;
/// Maximum size of a PEM or key file in bytes.
pub const FILE_MAX_BYTES: u64 = 1 << 20;

/// A file could not be read or written. Its previous content is unchanged.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path}{remedy}")]
pub struct FileError {
    /// The operation that failed: `read`, `write` or `create directory`.
    pub action: &'static str,
    pub path: String,
    /// Suggested fix, appended to the error message. May be empty.
    pub remedy: String,
    #[source]
    pub cause: io::Error,
}

impl FileError {
    pub(crate) fn new(action: &'static str, path: &Path, cause: io::Error) -> Self {
        let remedy = match cause.kind() {
            ErrorKind::PermissionDenied => format!(
                ": permission denied; make it accessible to the user weft runs as ({})",
                match platform::SHELL_SYNTAX {
                    ShellSyntax::Posix => ShellCommand::new("chown weft").arg(path.display()),
                    ShellSyntax::PowerShell => ShellCommand::new("icacls")
                        .arg(path.display())
                        .arg("/grant")
                        .arg(r"NT SERVICE\weft:M"),
                }
            ),
            ErrorKind::NotFound => {
                ": no such file or directory; check the path in the configuration".to_owned()
            }
            ErrorKind::AlreadyExists => ": it already exists".to_owned(),
            ErrorKind::StorageFull => ": the disk is full".to_owned(),
            _ => String::new(),
        };
        Self {
            action,
            path: path.display().to_string(),
            remedy,
            cause,
        }
    }
}

/// Atomically replaces `path` with `bytes`. Writes a temporary file with `mode`, syncs it, renames it, and syncs the
/// directory.
///
/// If a [`FileError`] is returned, the old file is unchanged.
pub fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    weft_base::durable_file::write_with_mode(path, bytes, mode)
        .map_err(|cause| FileError::new("write", path, cause))
}

/// Creates a directory and any missing parents with `mode`. The mode of existing directories is not changed.
///
/// Returns a [`FileError`] on failure.
pub fn create_directory(path: &Path, mode: u32) -> Result<(), FileError> {
    let failed = |cause| FileError::new("create directory", path, cause);
    platform::dir_with_mode(mode)
        .recursive(true)
        .create(path)
        .map_err(failed)
}

/// Reads a whole file.
///
/// Returns a [`FileError`] if the file cannot be read or is larger than [`FILE_MAX_BYTES`].
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let failed = |cause| FileError::new("read", path, cause);
    let file = File::open(path).map_err(failed)?;
    let mut bytes = Vec::new();
    file.take(FILE_MAX_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if bytes.len() as u64 > FILE_MAX_BYTES {
        return Err(failed(io::Error::new(
            ErrorKind::FileTooLarge,
            "larger than 1 MiB",
        )));
    }
    // A byte-order mark or UTF-16 would hide the PEM blocks from the parser.
    Ok(weft_base::text_encoding::without_byte_order_mark(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        platform::file_mode(path).unwrap()
    }

    #[test]
    fn write_sets_exact_mode_and_leaves_no_temporary_file() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("a/b");
        create_directory(&directory, PRIVATE_DIRECTORY).unwrap();
        let path = directory.join("key.pem");
        write(&path, b"one", PUBLIC_FILE).unwrap();
        assert_eq!(
            (read(&path).unwrap(), mode(&path)),
            (b"one".to_vec(), 0o644)
        );
        write(&path, b"two", PRIVATE_FILE).unwrap();
        assert_eq!(
            (read(&path).unwrap(), mode(&path), mode(&directory)),
            (b"two".to_vec(), 0o600, 0o700)
        );
        assert_eq!(std::fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn errors_include_path_and_suggested_fix() {
        let error = read(Path::new("/nowhere/ca.pem")).unwrap_err().to_string();
        assert!(
            error.contains("/nowhere/ca.pem") && error.contains("configuration"),
            "{error}"
        );
        let error = write(Path::new("/proc/1/x"), b"", PRIVATE_FILE)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("cannot write /proc/1/x"), "{error}");
        let denied =
            FileError::new("read", Path::new("/k"), ErrorKind::PermissionDenied.into()).to_string();
        assert!(denied.contains("chown weft /k"), "{denied}");
        let root = tempfile::tempdir().unwrap();
        let big = root.path().join("big");
        std::fs::write(&big, vec![0; FILE_MAX_BYTES as usize + 1]).unwrap();
        assert!(read(&big).is_err());
    }
}

//! Atomic replacement of small files. After a crash or power failure, a file has either its old or its new contents.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use crate::platform;

/// Atomically replaces the file with a new file that only its owner can read.
///
/// On error, the old file is unchanged, unless the final directory sync was the step that failed.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    write_with_mode(path, content, 0o600)
}

/// Like [`write()`], but sets exactly `mode`, regardless of the umask.
pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let (file, temporary) = write_temporary(path, content, mode)?;
    file.sync_all()?;
    drop(file);
    platform::rename(&temporary, path)?;
    sync_parent(path)
}

/// Like [`write()`], but does not sync to disk. Suitable for caches that can detect corruption after a power failure.
pub fn write_unsynced(path: &Path, content: &[u8]) -> io::Result<()> {
    let (file, temporary) = write_temporary(path, content, 0o600)?;
    drop(file);
    platform::rename(&temporary, path)
}

/// Removes the file and syncs its directory, so that the removal survives a power failure.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path)?;
    sync_parent(path)
}

fn write_temporary(path: &Path, content: &[u8], mode: u32) -> io::Result<(File, PathBuf)> {
    let mut name = OsString::from(".");
    name.push(
        path.file_name()
            .ok_or_else(|| io::Error::new(ErrorKind::InvalidInput, "not a file name"))?,
    );
    name.push(".new");
    let temporary = parent(path).join(name);
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // Use `create_new`, so that a secret is never written to a file or symlink planted by another process.
    let mut file = platform::file_with_mode(mode)
        .write(true)
        .create_new(true)
        .open(&temporary)?;
    platform::set_file_mode(&file, mode)?;
    file.write_all(content)?;
    Ok((file, temporary))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    platform::sync_directory(parent(path))
}

fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_replaces_symlink_at_temporary_path_without_following() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other");
        let path = dir.path().join("key");
        fs::write(&other, "unchanged").unwrap();
        platform::create_symlink(&other, &dir.path().join(".key.new")).unwrap();

        write(&path, b"secret").unwrap();

        assert_eq!(fs::read_to_string(&other).unwrap(), "unchanged");
        assert_eq!(platform::file_mode(&path).unwrap(), 0o600);
        remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

//! Small files that are replaced as a whole: after a crash or a power failure, one has either its old or its new content.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use crate::platform;

/// Replaces the file by one that only its owner may read.
///
/// Errors: the old file is unchanged, unless only the last sync has failed.
pub fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    write_with_mode(path, content, 0o600)
}

/// As [`write()`], with exactly this mode, whatever the umask is.
pub fn write_with_mode(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let (file, temporary) = write_temporary(path, content, mode)?;
    file.sync_all()?;
    fs::rename(temporary, path)?;
    sync_parent(path)
}

/// As [`write()`], without waiting for the disk: for a cache whose reader detects damage after a power failure.
pub fn write_unsynced(path: &Path, content: &[u8]) -> io::Result<()> {
    let (_, temporary) = write_temporary(path, content, 0o600)?;
    fs::rename(temporary, path)
}

/// Removes the file so that it stays removed after a power failure.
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
    // `create_new`: never write a key into a file or link that another process put there.
    let mut file = platform::file_with_mode(mode)
        .write(true)
        .create_new(true)
        .open(&temporary)?;
    platform::set_file_mode(&file, mode)?;
    file.write_all(content)?;
    Ok((file, temporary))
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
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
    fn a_link_at_the_temporary_name_is_not_followed_and_nothing_stays_there() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other");
        let path = dir.path().join("key");
        fs::write(&other, "unchanged").unwrap();
        std::os::unix::fs::symlink(&other, dir.path().join(".key.new")).unwrap();

        write(&path, b"secret").unwrap();

        assert_eq!(fs::read_to_string(&other).unwrap(), "unchanged");
        assert_eq!(platform::file_mode(&fs::metadata(&path).unwrap()), 0o600);
        remove(&path).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}

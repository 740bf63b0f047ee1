//! Disk abstraction for the log, modelled as a single directory of files.
//!
//! Defines the file operations that a log needs and implements them for the real file system ([`FileDisk`]).
//! [`fault::FaultDisk`] is a test implementation that simulates lost, torn and failed writes. Neither implementation
//! interprets file contents.

pub mod fault;

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, IoSlice, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_base::platform::{self, FileLock};

use super::error::LogError;

/// Total and available space of the file system that contains the log directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// Size of the file system in bytes.
    pub total_bytes: u64,
    /// Bytes still available to an unprivileged process.
    pub available_bytes: u64,
}

impl DiskSpace {
    /// Returns `true` if less than `percent` of the file system is free. The server uses this to reject writes when
    /// disk space is low.
    #[must_use]
    pub fn below_percent(self, percent: u64) -> bool {
        u128::from(self.available_bytes) * 100 < u128::from(self.total_bytes) * u128::from(percent)
    }
}

/// Guard for a directory lock. The lock is released when the guard is dropped.
pub trait DiskLock: Send + Sync {}

/// A directory that holds the files of a log.
pub trait LogDisk: Send + Sync + 'static {
    /// Returns the names of the files in the directory, in arbitrary order.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a file of `len` zero bytes and preallocates its blocks, so that later writes cannot run out of space.
    ///
    /// Fails with [`io::ErrorKind::StorageFull`] if there is not enough space.
    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file, replacing `to`. Durable after [`LogDisk::sync_dir`].
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file. Durable after [`LogDisk::sync_dir`].
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Locks the directory for this process. Fails with [`LogError::Locked`] if another process holds the lock.
    fn lock(&self) -> io::Result<Box<dyn DiskLock>>;
    /// Returns the total and available space of the file system.
    fn space(&self) -> io::Result<DiskSpace>;
    /// Returns the full path of `name`, for use in log and error messages.
    fn path(&self, name: &str) -> String;
}

/// One file of a [`LogDisk`]. Offsets and lengths are in bytes.
pub trait DiskFile: Send + Sync {
    /// Returns the length of the file.
    fn len(&self) -> io::Result<u64>;
    /// Returns `true` if the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills `buf` with the bytes at `offset`. Fails with [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;
    /// Writes all slices consecutively, starting at `offset`.
    fn write_at(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()>;
    /// Makes everything written durable. After an error the content is undefined and the sync must not be retried.
    fn sync_data(&self) -> io::Result<()>;
}

/// A directory on the real file system.
#[derive(Debug)]
pub struct FileDisk {
    dir: PathBuf,
}

impl FileDisk {
    /// Opens `dir`. If the directory does not exist, creates it with mode 0700 and syncs its parent directories.
    pub fn new(dir: impl Into<PathBuf>) -> io::Result<Self> {
        let dir = dir.into();
        if !dir.is_dir() {
            platform::private_dir().recursive(true).create(&dir)?;
            for ancestor in dir
                .ancestors()
                .skip(1)
                .take_while(|a| !a.as_os_str().is_empty())
            {
                platform::sync_directory(ancestor)?;
            }
        }
        Ok(Self { dir })
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl LogDisk for FileDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            names.extend(entry?.file_name().into_string().ok());
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .open(self.at(name))?;
        Ok(Arc::new(RealFile { file }))
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let file = platform::private_file()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(self.at(name))?;
        if len > 0 {
            platform::reserve_space(&file, len)?;
        }
        Ok(Arc::new(RealFile { file }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        platform::rename(&self.at(from), &self.at(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.at(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        platform::sync_directory(&self.dir)
    }

    fn lock(&self) -> io::Result<Box<dyn DiskLock>> {
        lock_dir(&self.dir)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let space = platform::file_system_space(&self.dir)?;
        Ok(DiskSpace {
            total_bytes: space.total_bytes,
            available_bytes: space.available_bytes,
        })
    }

    fn path(&self, name: &str) -> String {
        self.at(name).display().to_string()
    }
}

struct RealFile {
    file: File,
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        platform::read_exact_at(&self.file, buf, offset)
    }

    fn write_at(&self, offset: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        platform::write_all_vectored_at(&self.file, slices, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::sync_data(&self.file)
    }
}

impl DiskLock for FileLock {}

/// Locks the `LOCK` file of `dir` and writes this process's id into it.
pub(super) fn lock_dir(dir: &Path) -> io::Result<Box<dyn DiskLock>> {
    let path = dir.join("LOCK");
    let mut file = platform::private_file()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)?;
    let lock = match FileLock::try_acquire(&file) {
        Ok(lock) => lock,
        Err(TryLockError::WouldBlock) => {
            let mut text = String::new();
            let _ = file.read_to_string(&mut text);
            let holder = text.trim().parse().ok();
            return Err(LogError::Locked {
                file: path.display().to_string(),
                holder,
            }
            .into());
        }
        Err(TryLockError::Error(error)) => return Err(error),
    };
    file.set_len(0)?;
    writeln!(file, "{}", std::process::id())?;
    Ok(Box::new(lock))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_locked_until_lock_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let lock = lock_dir(dir.path()).unwrap();
        assert!(lock_dir(dir.path()).is_err());
        drop(lock);
        assert!(lock_dir(dir.path()).is_ok());
    }

    #[test]
    fn vectored_write_of_many_slices_preserves_order() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::new(dir.path()).unwrap();
        let file = disk.create("f", 0).unwrap();
        let parts: Vec<Vec<u8>> = (0..3_000_u32).map(|i| i.to_le_bytes().to_vec()).collect();
        let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|p| IoSlice::new(p)).collect();
        file.write_at(5, &mut slices).unwrap();
        let mut read = vec![0; 12_000];
        file.read_at(5, &mut read).unwrap();
        assert_eq!(read, parts.concat());
        assert_eq!(file.len().unwrap(), 12_005);
    }

    #[test]
    fn lock_error_contains_pid_of_current_holder() {
        let dir = tempfile::tempdir().unwrap();
        let disk = FileDisk::new(dir.path()).unwrap();
        let held = disk.lock().unwrap();
        let refused = disk.lock().err().unwrap();
        let message = refused.to_string();
        assert!(
            message.contains(&format!("process {}", std::process::id())),
            "{message}"
        );
        drop(held);
        disk.lock().unwrap();
    }

    #[test]
    fn below_percent_compares_available_space_to_total() {
        let space = DiskSpace {
            total_bytes: 1_000,
            available_bytes: 50,
        };
        assert!(!space.below_percent(5));
        assert!(space.below_percent(6));
        let real = FileDisk::new(std::env::temp_dir())
            .unwrap()
            .space()
            .unwrap();
        assert!(real.total_bytes >= real.available_bytes && real.total_bytes > 0);
    }
}

//! Implementations that use only APIs available on every Unix system. See the `linux` module for the documentation of
//! each function.

mod interfaces;
mod processes;
mod sockets;

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use interfaces::network_interfaces;
pub use processes::*;
use rustix::fs::OFlags;
use rustix::time::{ClockId, clock_gettime};
pub use sockets::*;

use super::{
    FileLock, PlatformFeature, ProcessorInfo, create_and_unlink, effective_user, private_file,
};

pub const UNSUPPORTED_FEATURES: &[PlatformFeature] = PlatformFeature::MISSING_ON_MACOS;
#[cfg(not(target_os = "macos"))]
pub const PLATFORM_NAME: &str = "the portable build";
#[cfg(not(target_os = "macos"))]
pub const SYSLOG_SOCKET: &str = "/dev/log";
#[cfg(not(target_os = "macos"))]
pub const URL_OPENER: &[&str] = &["xdg-open"];

#[cfg(not(target_os = "macos"))]
pub fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

pub fn unnamed_file(dir: &Path) -> io::Result<File> {
    create_and_unlink(dir)
}

pub fn memory_file(_name: &str) -> io::Result<File> {
    let dir = std::env::temp_dir();
    create_and_unlink(&dir).map_err(|error| {
        let message = format!(
            "cannot create a temporary file in {}: {error}; set TMPDIR to a writable directory",
            dir.display()
        );
        io::Error::new(error.kind(), message)
    })
}

#[must_use]
pub fn path_of_open_file(file: &File) -> PathBuf {
    super::path_of_inherited_file(file)
}

/// A named lock shared by the current user's processes, which is released when its process exits.
#[derive(Debug)]
pub struct NameLock {
    _lock: FileLock,
}

impl NameLock {
    pub fn try_acquire(name: &str) -> io::Result<Option<Self>> {
        // The lock file is never deleted, because that would let two processes lock different files with the same name.
        let path = std::env::temp_dir().join(format!(".{name}.{}.lock", effective_user()));
        let file = private_file()
            .write(true)
            .create(true)
            .truncate(false)
            .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed())
            .open(path)?;
        match FileLock::try_acquire(&file) {
            Ok(lock) => Ok(Some(Self { _lock: lock })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

#[must_use]
pub fn boot_id() -> Option<String> {
    None
}

#[must_use]
pub fn machine_ids() -> Vec<String> {
    Vec::new()
}

#[must_use]
pub fn uptime() -> Duration {
    // On Linux and macOS, the monotonic clock starts at boot.
    clock_gettime(ClockId::Monotonic)
        .try_into()
        .unwrap_or_default()
}

pub fn memory_statistics() -> io::Result<BTreeMap<String, u64>> {
    Err(unavailable("memory statistics"))
}

pub fn processors() -> io::Result<Vec<ProcessorInfo>> {
    Err(unavailable("details of processors"))
}

pub fn file_system_type(_mount_point: &str) -> io::Result<String> {
    Err(unavailable("types of file systems"))
}

fn unavailable(what: &str) -> io::Error {
    let message = format!("{what} are not available on {}", super::PLATFORM_NAME);
    io::Error::new(io::ErrorKind::Unsupported, message)
}

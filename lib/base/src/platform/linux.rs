//! The Linux implementation, which uses Linux-specific interfaces.

mod disconnect_watch;
mod host;
mod interfaces;
mod processes;
mod sockets;
mod tcp_table;

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};

pub use disconnect_watch::DisconnectWatch;
pub use host::*;
pub use interfaces::network_interfaces;
pub use processes::*;
use rustix::fs::{Advice, MemfdFlags, Mode, OFlags};
pub use sockets::*;
pub use tcp_table::{open_sockets, tcp_listeners};

use super::{PlatformFeature, create_and_unlink};

/// The platform name used in messages.
pub const PLATFORM_NAME: &str = "Linux";
pub const UNSUPPORTED_FEATURES: &[PlatformFeature] = &[PlatformFeature::WindowsServices];
/// Path of the syslog daemon's socket.
pub const SYSLOG_SOCKET: &str = "/dev/log";
/// The command that opens a URL in the user's browser.
pub const URL_OPENER: &[&str] = &["xdg-open"];

/// Flushes the file's contents to disk. After an error, the contents are undefined and the call must not be retried.
pub fn sync_data(file: &File) -> io::Result<()> {
    rustix::fs::fdatasync(file).map_err(|error| {
        // After a failed sync, Linux marks the unwritten pages as clean. Evict them from the page cache, so that later
        // reads return what is actually on disk.
        let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
        error.into()
    })
}

/// Creates a private, unnamed file in `dir` that is deleted when it is closed.
pub fn unnamed_file(dir: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => Ok(file.into()),
        // Overlay and network file systems may not support `O_TMPFILE`.
        Err(_) => create_and_unlink(dir),
    }
}

/// Creates a private file that is deleted when it is closed. The file is memory-backed on systems that support it.
pub fn memory_file(name: &str) -> io::Result<File> {
    Ok(rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC)?.into())
}

/// Returns a path through which this process can reopen `file`. On some systems, the two handles share the file offset.
#[must_use]
pub fn path_of_open_file(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// A named inter-process lock that is released when its process exits.
#[derive(Debug)]
pub struct NameLock {
    _socket: UnixDatagram,
}

impl NameLock {
    /// Tries to acquire the lock. Returns `None` if the name is already locked.
    pub fn try_acquire(name: &str) -> io::Result<Option<Self>> {
        match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

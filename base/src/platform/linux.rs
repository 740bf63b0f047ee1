//! Linux, with the interfaces that only Linux has.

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

/// The platform's name in messages.
pub const PLATFORM_NAME: &str = "Linux";
pub const UNSUPPORTED_FEATURES: &[PlatformFeature] = &[];
/// Where the syslog daemon listens.
pub const SYSLOG_SOCKET: &str = "/dev/log";
/// The program that opens a URL in the user's browser.
pub const URL_OPENER: &str = "xdg-open";

/// Makes the content of the file durable. After an error the content is undefined, and the call must not be retried.
pub fn sync_data(file: &File) -> io::Result<()> {
    rustix::fs::fdatasync(file).map_err(|error| {
        // After a failed sync, Linux marks the lost pages as clean. Drop them, so that later reads return what is on the
        // disk.
        let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
        error.into()
    })
}

/// Creates a private file in `dir` that disappears when it is closed.
pub fn unnamed_file(dir: &Path) -> io::Result<File> {
    let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
    match rustix::fs::open(dir, flags, Mode::RUSR | Mode::WUSR) {
        Ok(file) => Ok(file.into()),
        // Overlay and network file systems may lack unnamed files.
        Err(_) => create_and_unlink(dir),
    }
}

/// Creates a private file that disappears when it is closed, in memory if the system supports that.
pub fn memory_file(name: &str) -> io::Result<File> {
    Ok(rustix::fs::memfd_create(name, MemfdFlags::CLOEXEC)?.into())
}

/// A path at which this process can open `file` again. On some systems, both then share the position in the file.
#[must_use]
pub fn path_of_open_file(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// A lock on a name, which ends with its process.
#[derive(Debug)]
pub struct NameLock {
    _socket: UnixDatagram,
}

impl NameLock {
    /// Returns `None` if the name is already locked.
    pub fn try_acquire(name: &str) -> io::Result<Option<Self>> {
        match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

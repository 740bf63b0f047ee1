//! Socket types, and the socket calls that neither the standard library nor tokio provides.

use std::io;
use std::net::TcpListener;
use std::os::fd::AsRawFd;
pub use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
pub use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::Path;

use rustix::io::Errno;
use socket2::SockRef;
use tokio::io::Interest;
pub use tokio::io::unix::AsyncFd;

use super::{is_socket, set_mode};

/// Registers a descriptor with the runtime's poller.
#[expect(
    deprecated,
    reason = "its successor is unsafe because of raw descriptors, which `AsFd` excludes"
)]
pub fn register_readable<T: AsFd + AsRawFd>(descriptor: T) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(descriptor, Interest::READABLE)
}

/// Sets the length of the listener's accept queue.
pub fn set_backlog(listener: &TcpListener, backlog: i32) -> io::Result<()> {
    SockRef::from(listener).listen(backlog)
}

/// Returns `true` if a bind failed because the address, or its whole address family (such as IPv6), is unavailable on
/// this machine.
#[must_use]
pub fn lacks_address(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT)
    )
}

/// Removes a Unix socket from the file system. Fails if `path` is any other kind of file.
pub fn remove_socket(path: &Path) -> io::Result<()> {
    if !is_socket(&std::fs::symlink_metadata(path)?) {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            "the path exists, and is not a socket",
        ));
    }
    std::fs::remove_file(path)
}

/// Binds a unix socket, and sets its file mode if `mode` is given.
///
/// A socket file left behind by an earlier process is replaced. Other files, and sockets that accept connections, are kept.
pub async fn bind_unix_listener(
    path: &Path,
    mode: Option<u32>,
) -> io::Result<tokio::net::UnixListener> {
    let listener = match tokio::net::UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let connection = tokio::net::UnixStream::connect(path).await;
            let is_stale = is_socket(&std::fs::symlink_metadata(path)?)
                && connection.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
            if !is_stale {
                return Err(error);
            }
            std::fs::remove_file(path)?;
            tokio::net::UnixListener::bind(path)?
        }
        other => other?,
    };
    if let Some(mode) = mode {
        set_mode(path, mode)?;
    }
    Ok(listener)
}

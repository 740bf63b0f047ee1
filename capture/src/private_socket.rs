//! The control sockets of the helper and of the proxy process.

use std::io;
use std::path::Path;

use socket2::{Domain, Socket, Type};
use weft_base::platform::{self, UnixListener, UnixStream};

/// Listens at a Unix socket that only this user and root can connect to. Replaces a stale socket.
///
/// # Errors
/// Another process listens there, or the path cannot be used.
pub fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("another process listens at {}", path.display()),
        ));
    }
    remove_socket(path)?;
    path.parent().map(std::fs::create_dir_all).transpose()?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&socket2::SockAddr::unix(path)?)?;
    // Before it listens, so that no other user gets in.
    platform::set_mode(path, 0o600)?;
    socket.listen(1_024)?;
    Ok(socket.into())
}

pub(crate) fn remove_socket(path: &Path) -> io::Result<()> {
    if std::fs::symlink_metadata(path).is_ok_and(|file| platform::is_socket(&file)) {
        std::fs::remove_file(path)?;
    }
    Ok(())
}

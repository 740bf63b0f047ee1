//! Creates the Unix control sockets of the capture helper and the proxy process.

use std::io;
use std::path::Path;

use socket2::{Domain, Socket, Type};
use weft_base::platform::{self, UnixListener, UnixStream};

/// Listens on a Unix socket that only the current user and root can connect to. A stale socket at `path` is replaced.
///
/// # Errors
/// Fails if another process is listening at `path`, or if the path is unusable.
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
    // Restrict the permissions before listening, so that other users never have a chance to connect.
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

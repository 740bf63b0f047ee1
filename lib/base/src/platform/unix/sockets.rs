//! Socket types, and the socket calls that neither the standard library nor tokio provides.

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
pub use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
pub use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::Path;

use rustix::io::Errno;
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{is_socket, set_mode};
use crate::platform::{KeepaliveProbes, accept_nonblocking};

/// Whether [`share_port`] has an effect.
pub const CAN_SHARE_PORTS: bool = true;

/// Tokio's Unix sockets.
pub mod async_unix {
    pub use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
    pub use tokio::net::{UnixDatagram, UnixListener, UnixStream};
}

/// Creates a socket for `address`.
pub fn new_socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    Socket::new(Domain::for_address(address), kind, None)
}

/// Prepares a TCP socket for binding. The port can then be bound while connections of an earlier process are still
/// closing, and no other process can take it over.
pub fn prepare_listener(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)
}

/// Lets other sockets of this user listen on the same port. See `BALANCES_SHARED_PORTS`.
pub fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_port(true)
}

/// Prepares a UDP socket that serves many peers for binding.
pub const fn prepare_udp_server(_socket: &Socket) -> io::Result<()> {
    Ok(())
}

/// Binds a prepared socket. If another process has the port, the error is [`io::ErrorKind::AddrInUse`].
pub fn bind(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    socket.bind(&address.into())
}

/// Binds a TCP port exclusively, and listens on it.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(address)
}

/// Binds a UDP port exclusively. An ICMP error from one peer does not affect the socket.
pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    UdpSocket::bind(address)
}

/// Accepts connections without registering them with the runtime.
#[derive(Debug)]
pub struct UnregisteredAcceptor(AsyncFd<TcpListener>);

impl UnregisteredAcceptor {
    /// `listener` must be non-blocking.
    pub fn new(listener: TcpListener) -> io::Result<Self> {
        register_readable(listener).map(Self)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().local_addr()
    }

    /// Returns the next connection, in non-blocking mode. Cancel-safe.
    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        self.0
            .async_io(Interest::READABLE, accept_nonblocking)
            .await
    }
}

/// Waits for data on a connection that is not registered with the runtime, and copies the data without consuming it.
pub async fn peek_when_readable(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    let socket = register_readable(stream.as_fd())?;
    let peek = |_: &_| stream.peek(buffer);
    socket.async_io(Interest::READABLE, peek).await
}

/// Registers a descriptor with the runtime's poller.
#[expect(
    deprecated,
    reason = "its successor is unsafe because of raw descriptors, which `AsFd` excludes"
)]
pub(in crate::platform) fn register_readable<T: AsFd + AsRawFd>(
    descriptor: T,
) -> io::Result<AsyncFd<T>> {
    AsyncFd::with_interest(descriptor, Interest::READABLE)
}

pub fn set_keepalive(socket: &Socket, probes: KeepaliveProbes) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(probes.idle)
        .with_interval(probes.interval)
        .with_retries(probes.retries);
    socket.set_tcp_keepalive(&keepalive)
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

/// Listens on a Unix socket that only the current user and root can connect to. A stale socket at `path` is replaced.
///
/// Fails if another process is listening at `path`, or if the path is unusable.
pub fn listen_privately(path: &Path) -> io::Result<UnixListener> {
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("another process listens at {}", path.display()),
        ));
    }
    if std::fs::symlink_metadata(path).is_ok_and(|file| is_socket(&file)) {
        std::fs::remove_file(path)?;
    }
    path.parent().map(std::fs::create_dir_all).transpose()?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&socket2::SockAddr::unix(path)?)?;
    // Restrict the permissions before listening, so that other users never have a chance to connect.
    set_mode(path, 0o600)?;
    socket.listen(1_024)?;
    Ok(socket.into())
}

/// Converts a listening socket that another process has passed.
pub fn unix_listener_from(socket: OwnedFd) -> io::Result<UnixListener> {
    Ok(socket.into())
}

/// Takes a Unix socket that the service manager has passed.
pub fn take_passed_unix_listener(
    passed: &mut listenfd::ListenFd,
    index: usize,
) -> io::Result<Option<UnixListener>> {
    passed.take_unix_listener(index)
}

/// Returns the socket that the parent has passed as standard input.
pub fn standard_input_socket() -> io::Result<UnixStream> {
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

/// Converts a socket into the standard input of a child.
#[must_use]
pub fn socket_as_input(socket: UnixStream) -> std::process::Stdio {
    OwnedFd::from(socket).into()
}

/// Returns the id of the user at the other end of the connection.
pub fn peer_user(stream: &async_unix::UnixStream) -> io::Result<u32> {
    Ok(stream.peer_cred()?.uid())
}

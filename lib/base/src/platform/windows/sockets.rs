//! TCP and UDP sockets.

use std::future::pending;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::windows::io::{AsRawSocket as _, AsSocket};
pub use std::os::windows::io::{BorrowedSocket as BorrowedFd, OwnedSocket as OwnedFd};
use std::ptr::null_mut;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use windows_sys::Win32::Networking::WinSock::{
    SIO_UDP_CONNRESET, SIO_UDP_NETRESET, SO_EXCLUSIVEADDRUSE, SOCKET, SOL_SOCKET, WSAEADDRNOTAVAIL,
    WSAEAFNOSUPPORT, WSAIoctl, setsockopt,
};

use super::{Pid, check, size_u32};
use crate::platform::{KeepaliveProbes, TcpListenerInfo};

pub const BALANCES_SHARED_PORTS: bool = false;
pub const CAN_SHARE_PORTS: bool = false;
/// `SOMAXCONN`, which lets Windows choose the length of the accept queue.
const DEFAULT_BACKLOG: i32 = i32::MAX;

/// Gives sockets the method that borrows a descriptor on Unix.
pub trait AsFd {
    fn as_fd(&self) -> BorrowedFd<'_>;
}

impl<T: AsSocket> AsFd for T {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.as_socket()
    }
}

pub(super) fn raw_socket(socket: &impl AsSocket) -> SOCKET {
    socket.as_socket().as_raw_socket() as SOCKET
}

/// Sets a socket option whose value is a `BOOL`.
pub(super) fn enable_option(socket: &impl AsSocket, level: i32, name: i32) -> io::Result<()> {
    let enabled: i32 = 1;
    let value = (&raw const enabled).cast();
    // SAFETY: the socket is open, and the value's size is passed with the value.
    let status = unsafe { setsockopt(raw_socket(socket), level, name, value, 4) };
    check((status == 0).into())
}

/// Without `SO_EXCLUSIVEADDRUSE`, another process could bind the same port and receive its traffic. `SO_REUSEADDR`
/// would allow that explicitly.
pub fn prepare_listener(socket: &Socket) -> io::Result<()> {
    enable_option(socket, SOL_SOCKET, SO_EXCLUSIVEADDRUSE)
}

/// Has no effect. Only one shard listens, because Windows does not balance connections between sockets.
pub const fn share_port(_socket: &Socket) -> io::Result<()> {
    Ok(())
}

/// By default, an ICMP error for an earlier datagram makes the next receive fail, whichever peer it concerns.
pub fn prepare_udp_server(socket: &Socket) -> io::Result<()> {
    prepare_listener(socket)?;
    disable_report(socket, SIO_UDP_CONNRESET)?;
    // Not every network provider implements the control for expired datagrams.
    let _ = disable_report(socket, SIO_UDP_NETRESET);
    Ok(())
}

fn disable_report(socket: &Socket, control: u32) -> io::Result<()> {
    let enabled: i32 = 0;
    let mut returned = 0;
    // SAFETY: the socket is open, the input's size is passed with the input, and the control has no output.
    let status = unsafe {
        WSAIoctl(
            raw_socket(socket),
            control,
            (&raw const enabled).cast(),
            size_u32::<i32>(),
            null_mut(),
            0,
            &raw mut returned,
            null_mut(),
            None,
        )
    };
    check((status == 0).into())
}

/// Makes `::` accept IPv4 too, which is the default on Linux.
pub fn new_socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    Ok(socket)
}

pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = new_socket(address, Type::STREAM)?;
    prepare_listener(&socket)?;
    bind(&socket, address)?;
    socket.listen(DEFAULT_BACKLOG)?;
    Ok(socket.into())
}

pub fn bind_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = new_socket(address, Type::DGRAM)?;
    prepare_udp_server(&socket)?;
    bind(&socket, address)?;
    Ok(socket.into())
}

/// Windows has no privileged ports. It denies access to a port that is bound exclusively or is reserved.
pub fn bind(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    socket.bind(&address.into()).map_err(|error| {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return error;
        }
        let message = "the port is in use, or reserved (netsh interface ipv4 show \
                       excludedportrange protocol=tcp)";
        io::Error::new(io::ErrorKind::AddrInUse, message)
    })
}

pub fn set_keepalive(socket: &Socket, probes: KeepaliveProbes) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(probes.idle)
        .with_interval(probes.interval);
    // Windows Server 2016 rejects the number of probes, and always sends ten.
    socket
        .set_tcp_keepalive(&keepalive.clone().with_retries(probes.retries))
        .or_else(|_| socket.set_tcp_keepalive(&keepalive))
}

pub fn set_backlog(listener: &TcpListener, backlog: i32) -> io::Result<()> {
    SockRef::from(listener).listen(backlog)
}

#[must_use]
pub fn lacks_address(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(WSAEADDRNOTAVAIL | WSAEAFNOSUPPORT)
    )
}

#[derive(Debug)]
pub struct UnregisteredAcceptor(tokio::net::TcpListener);

impl UnregisteredAcceptor {
    pub fn new(listener: TcpListener) -> io::Result<Self> {
        tokio::net::TcpListener::from_std(listener).map(Self)
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }

    pub async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, peer) = self.0.accept().await?;
        Ok((stream.into_std()?, peer))
    }
}

pub async fn peek_when_readable(stream: &TcpStream, buffer: &mut [u8]) -> io::Result<usize> {
    registered_copy(stream)?.peek(buffer).await
}

/// Tokio can only poll a socket that it owns, so this function registers a second handle.
fn registered_copy(stream: &TcpStream) -> io::Result<tokio::net::TcpStream> {
    let copy = stream.try_clone()?;
    copy.set_nonblocking(true)?;
    tokio::net::TcpStream::from_std(copy)
}

#[derive(Debug)]
pub struct DisconnectWatch(());

impl DisconnectWatch {
    pub const fn new() -> io::Result<Self> {
        Ok(Self(()))
    }

    pub async fn run(&self) -> io::Result<()> {
        pending().await
    }

    /// Polls, because a socket with unread data stays readable on Windows.
    pub async fn client_left(&self, stream: &TcpStream) {
        const INTERVAL: Duration = Duration::from_millis(100);
        loop {
            let readiness = async {
                let socket = registered_copy(stream)?;
                socket.ready(tokio::io::Interest::READABLE).await
            };
            match readiness.await {
                Ok(readiness) if readiness.is_read_closed() => return,
                Ok(_) => tokio::time::sleep(INTERVAL).await,
                // The disconnect is detected later, when the connection is read.
                Err(_) => return pending().await,
            }
        }
    }
}

#[must_use]
pub fn is_listening(socket: &TcpListener) -> bool {
    SockRef::from(socket).peer_addr().is_err()
}

pub fn send_datagrams<'a>(
    socket: impl AsSocket,
    mut datagrams: impl Iterator<Item = (&'a [u8], SocketAddr)> + Clone,
) -> io::Result<usize> {
    let Some((payload, to)) = datagrams.next() else {
        return Ok(0);
    };
    SockRef::from(&socket).send_to(payload, &to.into())?;
    Ok(1)
}

pub const fn limit_unsent_bytes(_socket: &impl AsFd, _bytes_max: u32) -> io::Result<()> {
    Ok(())
}

pub const fn set_acknowledgement_timeout(
    _socket: &impl AsFd,
    _timeout: Duration,
) -> io::Result<()> {
    Ok(())
}

#[must_use]
pub const fn original_destination(_socket: &impl AsFd, _local: SocketAddr) -> Option<SocketAddr> {
    None
}

#[must_use]
pub const fn tcp_listeners() -> Option<Vec<TcpListenerInfo>> {
    None
}

#[must_use]
pub const fn open_sockets(_pid: Pid) -> Vec<u64> {
    Vec::new()
}

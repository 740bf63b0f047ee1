//! Portable socket functions that avoid Linux-specific calls and options.

use std::future::pending;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use socket2::SockRef;

use crate::platform::{
    Pid, PlatformFeature, TcpListenerInfo, UnsupportedFeature, register_readable,
};

/// False because macOS delivers all connections on a shared port to a single socket.
pub const BALANCES_SHARED_PORTS: bool = false;

pub fn accept_nonblocking(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, peer) = listener.accept()?;
    stream.set_nonblocking(true)?;
    Ok((stream, peer))
}

#[must_use]
pub fn is_listening(socket: &TcpListener) -> bool {
    // macOS does not implement `SO_ACCEPTCONN`, so a socket that is bound but not listening is also reported as
    // listening.
    SockRef::from(socket).peer_addr().is_err()
}

pub fn send_datagrams<'a>(
    socket: impl AsFd,
    mut datagrams: impl Iterator<Item = (&'a [u8], SocketAddr)> + Clone,
) -> io::Result<usize> {
    let Some((payload, to)) = datagrams.next() else {
        return Ok(0);
    };
    SockRef::from(&socket).send_to(payload, &to.into())?;
    Ok(1)
}

pub fn limit_unsent_bytes(_socket: &impl AsFd, _bytes_max: u32) -> io::Result<()> {
    Ok(())
}

pub fn set_acknowledgement_timeout(_socket: &impl AsFd, _timeout: Duration) -> io::Result<()> {
    Ok(())
}

#[must_use]
pub fn original_destination(_socket: &impl AsFd, _local: SocketAddr) -> Option<SocketAddr> {
    None
}

pub fn send_descriptors(_to: &UnixStream, _descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    Err(UnsupportedFeature(PlatformFeature::ProxyProcess).into())
}

pub fn receive_descriptors(_from: &UnixStream, _count: usize) -> io::Result<Vec<OwnedFd>> {
    Err(UnsupportedFeature(PlatformFeature::ProxyProcess).into())
}

#[must_use]
pub fn tcp_listeners() -> Option<Vec<TcpListenerInfo>> {
    None
}

#[must_use]
pub fn open_sockets(_pid: Pid) -> Vec<u64> {
    Vec::new()
}

/// Detects client disconnects on connections that are not currently being read. Uses the runtime's poller, which also
/// wakes for incoming data.
#[derive(Debug)]
pub struct DisconnectWatch(());

impl DisconnectWatch {
    pub fn new() -> io::Result<Self> {
        Ok(Self(()))
    }

    pub async fn run(&self) -> io::Result<()> {
        pending().await
    }

    pub async fn client_left(&self, stream: &TcpStream) {
        // If registration fails, the disconnect is detected later, when the connection is read.
        let Ok(socket) = register_readable(stream.as_fd()) else {
            return pending().await;
        };
        loop {
            match socket.readable().await {
                Ok(event) if event.ready().is_read_closed() => return,
                Ok(mut event) => event.clear_ready(),
                Err(_) => return pending().await,
            }
        }
    }
}

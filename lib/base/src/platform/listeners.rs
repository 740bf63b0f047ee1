//! Binds listening sockets for the tokio runtime.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, UdpSocket};

/// Like [`bind_tcp`](super::bind_tcp), but registers the listener with the current runtime.
pub fn listen_tcp(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = super::bind_tcp(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Like [`bind_udp`](super::bind_udp), but registers the socket with the current runtime.
pub fn listen_udp(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = super::bind_udp(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

//! The UDP socket of the DNS server.
//!
//! Receives queries and sends responses with as few system calls as possible, without parsing them. The source address
//! of a response is the destination address of its query.

use std::io;
use std::net::SocketAddr;

use socket2::{Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use weft_base::platform::{self, PacketDestination};

pub(super) struct DnsUdpSocket {
    socket: UdpSocket,
    /// Whether the socket is bound to a wildcard address. If so, the kernel must report the destination address of each
    /// query.
    on_all_addresses: bool,
}

/// Source and destination address of a query.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueryOrigin {
    pub(super) address: SocketAddr,
    /// Destination address of the query. `None` if the socket is bound to a specific address.
    local_address: Option<PacketDestination>,
}

impl DnsUdpSocket {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = bind_socket(address, Type::DGRAM)?;
        // Enlarge the receive buffer, so that the kernel queues a burst of queries instead of dropping it.
        socket.set_recv_buffer_size(1 << 20)?;
        Self::from_bound(socket.into())
    }

    /// Uses a socket that is already bound.
    pub(super) fn from_bound(socket: std::net::UdpSocket) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        let on_all_addresses = socket.local_addr()?.ip().is_unspecified();
        if on_all_addresses {
            platform::enable_packet_destinations(&socket)?;
        }
        Ok(Self {
            socket,
            on_all_addresses,
        })
    }

    pub(super) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Waits until a query has arrived.
    pub(super) async fn readable(&self) -> io::Result<()> {
        self.socket.readable().await
    }

    /// Receives the next query without waiting. Returns its length and its sender.
    pub(super) fn try_receive(&self, packet: &mut [u8]) -> io::Result<(usize, QueryOrigin)> {
        let (length, address, local) = if self.on_all_addresses {
            let receive = || platform::receive_with_destination(&self.socket, packet);
            self.socket.try_io(Interest::READABLE, receive)?
        } else {
            let (length, address) = self.socket.try_recv_from(packet)?;
            (length, address, None)
        };
        Ok((
            length,
            QueryOrigin {
                address,
                local_address: local,
            },
        ))
    }

    /// Sends all responses. A response that cannot be sent is dropped.
    pub(super) async fn send(&self, replies: &mut Vec<(Vec<u8>, QueryOrigin)>) {
        let mut rest = &replies[..];
        while let [(reply, to), others @ ..] = rest {
            let socket = &self.socket;
            let sent = match (to.local_address, others) {
                (Some(from), _) => socket.try_io(Interest::WRITABLE, || {
                    platform::send_from(socket, reply, to.address, from).map(|()| 1)
                }),
                (None, []) => socket.try_send_to(reply, to.address).map(|_| 1),
                (None, _) => socket.try_io(Interest::WRITABLE, || self.send_batch(rest)),
            };
            match sent {
                Ok(count) => rest = &rest[count..],
                Err(cause) if cause.kind() == io::ErrorKind::WouldBlock => {
                    if self.socket.writable().await.is_err() {
                        break;
                    }
                }
                Err(_) => rest = others,
            }
        }
        replies.clear();
    }

    /// Sends several responses at once and returns how many were sent, at least one. Stops before a
    /// response that needs a specific source address.
    fn send_batch(&self, replies: &[(Vec<u8>, QueryOrigin)]) -> io::Result<usize> {
        let datagrams = replies
            .iter()
            .take_while(|(_, to)| to.local_address.is_none())
            .map(|(reply, to)| (reply.as_slice(), to.address));
        platform::send_datagrams(&self.socket, datagrams)
    }
}

/// Binds a socket to `address`.
///
/// Binding to `::` creates a dual-stack socket. Falls back to IPv6 only if the address is in use, because the
/// configuration may list both `::` and `0.0.0.0`.
pub(super) fn bind_socket(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let open = |only_v6: bool| -> io::Result<Socket> {
        let socket = platform::new_socket(address, kind)?;
        if address.is_ipv6() {
            socket.set_only_v6(only_v6)?;
        }
        if kind == Type::STREAM {
            platform::prepare_listener(&socket)?;
        } else {
            platform::prepare_udp_server(&socket)?;
        }
        platform::bind(&socket, address)?;
        Ok(socket)
    };
    match open(false) {
        Err(cause) if cause.kind() == io::ErrorKind::AddrInUse && address.is_ipv6() => open(true),
        opened => opened,
    }
}

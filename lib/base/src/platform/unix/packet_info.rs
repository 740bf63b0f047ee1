//! Determines the local address that a datagram was sent to, so that the response can be sent from the same address.
//!
//! By default, a socket bound to the wildcard address picks its source address from the route to the client. If that
//! differs from the address that was queried, a DNS resolver drops the response as spoofed.
//!
//! See `IP_PKTINFO` in ip(7) and `IPV6_PKTINFO` in RFC 3542 §6.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::net::UdpSocket;

/// Buffer for control messages. Has room for more than the packet info, because a socket opened by another program may
/// have additional options enabled.
#[repr(align(8))]
struct ControlBuffer([u8; 256]);

/// The local address to which a datagram was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketDestination {
    ip: IpAddr,
    /// Interface index for a link-local address. For other addresses this is 0, which lets routing select the
    /// interface.
    interface: u32,
}

/// Makes the kernel report the destination address of each received datagram.
pub fn enable_packet_destinations(socket: &UdpSocket) -> io::Result<()> {
    match socket.local_addr()? {
        SocketAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    Ok(())
}

/// Receives a datagram and returns its length, sender and destination. The destination is `None` for multicast
/// datagrams.
pub fn receive_with_destination(
    socket: &UdpSocket,
    packet: &mut [u8],
) -> io::Result<(usize, SocketAddr, Option<PacketDestination>)> {
    let mut control = ControlBuffer([0; _]);
    let mut buffers = [IoSliceMut::new(packet)];
    let received = recvmsg::<SockaddrStorage>(
        socket.as_raw_fd(),
        &mut buffers,
        Some(&mut control.0),
        MsgFlags::empty(),
    )?;
    let sender = received.address.as_ref().and_then(socket_address);
    let sender = sender.ok_or(io::ErrorKind::InvalidData)?;
    let mut messages = received.cmsgs().into_iter().flatten();
    let destination = messages.find_map(PacketDestination::from_message);
    Ok((received.bytes, sender, destination))
}

/// Sends `packet` with `source` as the source address.
pub fn send_from(
    socket: &UdpSocket,
    packet: &[u8],
    to: SocketAddr,
    source: PacketDestination,
) -> io::Result<()> {
    let send = |control| {
        sendmsg(
            socket.as_raw_fd(),
            &[IoSlice::new(packet)],
            &[control],
            MsgFlags::empty(),
            Some(&SockaddrStorage::from(to)),
        )
    };
    let (ipv4, ipv6);
    let control = match source.ip {
        IpAddr::V4(ip) => {
            ipv4 = in_pktinfo {
                ipi_ifindex: 0,
                ipi_spec_dst: in_addr {
                    s_addr: ip.to_bits().to_be(),
                },
                ipi_addr: in_addr { s_addr: 0 },
            };
            ControlMessage::Ipv4PacketInfo(&ipv4)
        }
        IpAddr::V6(ip) => {
            ipv6 = in6_pktinfo {
                ipi6_addr: in6_addr {
                    s6_addr: ip.octets(),
                },
                ipi6_ifindex: source.interface,
            };
            ControlMessage::Ipv6PacketInfo(&ipv6)
        }
    };
    send(control)?;
    Ok(())
}

pub(in crate::platform) fn socket_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let ipv4 = address.as_sockaddr_in().map(|address| (*address).into());
    ipv4.or_else(|| address.as_sockaddr_in6().map(|address| (*address).into()))
}

impl PacketDestination {
    fn from_message(message: ControlMessageOwned) -> Option<Self> {
        match message {
            ControlMessageOwned::Ipv4PacketInfo(info) => {
                // Prefer the local address (`ipi_spec_dst`), because the header's destination may be a broadcast
                // address. macOS leaves that field zero, so fall back to the header.
                let bits = match info.ipi_spec_dst.s_addr {
                    0 => info.ipi_addr.s_addr,
                    local => local,
                };
                Self::new(Ipv4Addr::from_bits(u32::from_be(bits)).into(), 0)
            }
            ControlMessageOwned::Ipv6PacketInfo(info) => Self::new(
                Ipv6Addr::from(info.ipi6_addr.s6_addr).into(),
                info.ipi6_ifindex,
            ),
            _ => None,
        }
    }

    /// Returns `None` for a multicast address, which cannot be used as a source address.
    fn new(ip: IpAddr, interface: u32) -> Option<Self> {
        let is_link_local = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        (!ip.is_multicast()).then_some(Self {
            ip,
            interface: if is_link_local { interface } else { 0 },
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::Interest;

    use super::*;

    #[test]
    fn interface_index_is_kept_only_for_link_local_destinations() {
        let interface =
            |ip: &str| PacketDestination::new(ip.parse().unwrap(), 3).map(|found| found.interface);
        assert_eq!(interface("fe80::5"), Some(3));
        assert_eq!(interface("2001:db8::5"), Some(0));
        assert_eq!(interface("ff02::fb"), None);
    }

    #[test]
    fn header_destination_is_used_when_local_address_is_missing() {
        let address = |ip: [u8; 4]| in_addr {
            s_addr: u32::from_ne_bytes(ip),
        };
        for (local, expected) in [([10, 0, 0, 1], [10, 0, 0, 1]), ([0; 4], [10, 0, 0, 255])] {
            let message = ControlMessageOwned::Ipv4PacketInfo(in_pktinfo {
                ipi_ifindex: 1,
                ipi_spec_dst: address(local),
                ipi_addr: address([10, 0, 0, 255]),
            });
            let found = PacketDestination::from_message(message).unwrap();
            assert_eq!(found.ip, IpAddr::from(expected));
        }
    }

    #[tokio::test]
    async fn response_uses_queried_address_despite_extra_control_messages() {
        let server = UdpSocket::bind("0.0.0.0:0").await.unwrap();
        setsockopt(&server, sockopt::ReceiveTimestamp, &true).unwrap();
        enable_packet_destinations(&server).unwrap();
        let called = SocketAddr::from(([127, 0, 0, 5], server.local_addr().unwrap().port()));
        let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client.send_to(b"query", called).await.unwrap();

        let mut packet = [0; 16];
        let receive = || receive_with_destination(&server, &mut packet);
        let (length, sender, destination) =
            server.async_io(Interest::READABLE, receive).await.unwrap();
        assert_eq!((length, sender), (5, client.local_addr().unwrap()));
        send_from(&server, b"response", sender, destination.unwrap()).unwrap();
        assert_eq!(client.recv_from(&mut packet).await.unwrap(), (8, called));
    }
}

//! Finds the local address to which a datagram was sent, and sends the response from that address.
//!
//! By default, a socket that is bound to all addresses sends from the address that the route to the client suggests. If
//! the query was sent to another address, a resolver takes the response for a forgery and drops it.
//!
//! Source: ip(7) `IP_PKTINFO`; RFC 3542 §6 `IPV6_PKTINFO`.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;

use nix::libc::{in_addr, in_pktinfo, in6_addr, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
    sockopt,
};
use tokio::net::UdpSocket;

/// Room for the requested control message, and for others if another program has opened the socket with more options.
#[repr(align(8))]
struct ControlBuffer([u8; 256]);

/// The local address to which a datagram was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketDestination {
    ip: IpAddr,
    /// Interface index of a link-local address; 0 for other addresses, where routing selects the interface.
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

/// Receives a datagram. Returns its length, its sender, and its destination unless that is a multicast address.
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
                // The destination in the packet may be a broadcast address, so the local address is preferred. macOS
                // leaves that field empty.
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

    /// Returns `None` for a multicast address, from which nothing can be sent.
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
    fn only_link_local_destinations_keep_their_interface() {
        let interface =
            |ip: &str| PacketDestination::new(ip.parse().unwrap(), 3).map(|found| found.interface);
        assert_eq!(interface("fe80::5"), Some(3));
        assert_eq!(interface("2001:db8::5"), Some(0));
        assert_eq!(interface("ff02::fb"), None);
    }

    #[test]
    fn packet_header_is_used_if_the_local_address_is_missing() {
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
    async fn response_comes_from_the_destination_despite_other_control_messages() {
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

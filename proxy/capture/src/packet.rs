//! Packets intercepted by a packet filter rule, which can later be resent or rejected.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use etherparse::{
    Icmpv4Type, Icmpv6Type, IpHeaders, LaxNetSlice, LaxSlicedPacket, NetSlice, PacketBuilder,
    PacketBuilderStep, SlicedPacket, TcpHeader, TransportSlice, icmpv4, icmpv6,
};
use socket2::{Domain, Protocol, Socket, Type};

const HOP_LIMIT: u8 = 64;
const IPPROTO_RAW: i32 = 255;

/// A TCP segment or a UDP datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldPacket {
    pub from: SocketAddr,
    pub to: SocketAddr,
    /// The TCP header, or `None` for a UDP datagram.
    tcp: Option<TcpHeader>,
    payload: Vec<u8>,
}

impl HeldPacket {
    /// Parses an IP packet. Returns `None` if it is truncated, fragmented, or neither TCP nor UDP.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let packet = SlicedPacket::from_ip(bytes).ok()?;
        let (from, to): (IpAddr, IpAddr) = match packet.net? {
            NetSlice::Ipv4(ip) => (
                ip.header().source().into(),
                ip.header().destination().into(),
            ),
            NetSlice::Ipv6(ip) => (
                ip.header().source().into(),
                ip.header().destination().into(),
            ),
            NetSlice::Arp(_) => return None,
        };
        match packet.transport? {
            TransportSlice::Tcp(tcp) => Some(Self {
                from: SocketAddr::new(from, tcp.source_port()),
                to: SocketAddr::new(to, tcp.destination_port()),
                tcp: Some(tcp.to_header()),
                payload: tcp.payload().to_vec(),
            }),
            TransportSlice::Udp(udp) => Some(Self {
                from: SocketAddr::new(from, udp.source_port()),
                to: SocketAddr::new(to, udp.destination_port()),
                tcp: None,
                payload: udp.payload().to_vec(),
            }),
            _ => None,
        }
    }

    /// Builds the heartbeat packet, a TCP segment to port 0 on the loopback address. Capture rules drop this packet,
    /// and without them the kernel ignores it.
    pub(crate) fn heartbeat() -> Self {
        let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
        Self::reset(address, address, 0)
    }

    /// Builds a packet that tests whether a container's firewall passes traffic to the container's own address `to`.
    /// The packet is a reset from port 0, which no receiver acts on.
    pub(crate) fn firewall_probe(to: SocketAddr) -> Self {
        Self::reset(SocketAddr::new(to.ip(), 0), to, 0)
    }

    /// Builds the TCP reset that a closed port would send in response to this SYN (RFC 9293 §3.10.7.1).
    #[must_use]
    pub(crate) fn refusal(&self) -> Self {
        let sequence = self.tcp.as_ref().map_or(0, |tcp| tcp.sequence_number);
        Self::reset(self.to, self.from, sequence.wrapping_add(1))
    }

    /// Builds the ICMP "host unreachable" error that the client's kernel would generate if the destination host did not
    /// respond.
    pub(crate) fn host_unreachable(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let original = self.to_bytes()?;
        let written = match self.from.ip() {
            IpAddr::V4(own) => PacketBuilder::ipv4(own.octets(), own.octets(), HOP_LIMIT)
                .icmpv4(Icmpv4Type::DestinationUnreachable(
                    icmpv4::DestUnreachableHeader::Host,
                ))
                .write(&mut bytes, &original),
            IpAddr::V6(own) => PacketBuilder::ipv6(own.octets(), own.octets(), HOP_LIMIT)
                .icmpv6(Icmpv6Type::DestinationUnreachable(
                    icmpv6::DestUnreachableCode::Address,
                ))
                .write(&mut bytes, &original),
        };
        written.map(|()| bytes).map_err(io::Error::other)
    }

    fn reset(from: SocketAddr, to: SocketAddr, acknowledgment_number: u32) -> Self {
        let tcp = TcpHeader {
            rst: true,
            ack: true,
            acknowledgment_number,
            ..TcpHeader::new(from.port(), to.port(), 0, 0)
        };
        Self {
            from,
            to,
            tcp: Some(tcp),
            payload: Vec::new(),
        }
    }

    pub(crate) const fn is_tcp(&self) -> bool {
        self.tcp.is_some()
    }

    /// Sends the packet through a [`raw_socket`], using the route to `via`.
    pub(crate) fn send(&self, socket: &Socket, via: IpAddr) -> io::Result<()> {
        socket
            .send_to(&self.to_bytes()?, &SocketAddr::new(via, 0).into())
            .map(drop)
    }

    /// Re-encodes the packet with valid checksums. The captured bytes cannot be resent unchanged, because the kernel
    /// offloads checksums to the network device.
    fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let ip = self.ip_header().ok_or(io::ErrorKind::InvalidInput)?;
        let written = match &self.tcp {
            Some(tcp) => ip.tcp_header(tcp.clone()).write(&mut bytes, &self.payload),
            None => ip
                .udp(self.from.port(), self.to.port())
                .write(&mut bytes, &self.payload),
        };
        written.map(|()| bytes).map_err(io::Error::other)
    }

    fn ip_header(&self) -> Option<PacketBuilderStep<IpHeaders>> {
        match (self.from.ip(), self.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                Some(PacketBuilder::ipv4(from.octets(), to.octets(), HOP_LIMIT))
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                Some(PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT))
            }
            _ => None,
        }
    }
}

/// The addresses of a UDP datagram that was sent to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatagramSample {
    pub from: IpAddr,
    pub to: SocketAddr,
}

impl DatagramSample {
    /// Parses the headers of an IP packet. The payload may be missing.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let packet = LaxSlicedPacket::from_ip(bytes).ok()?;
        let TransportSlice::Udp(udp) = packet.transport? else {
            return None;
        };
        let port = udp.destination_port();
        match packet.net? {
            LaxNetSlice::Ipv4(ip) => Some(Self {
                from: ip.header().source().into(),
                to: (ip.header().destination(), port).into(),
            }),
            LaxNetSlice::Ipv6(ip) => Some(Self {
                from: ip.header().source().into(),
                to: (ip.header().destination(), port).into(),
            }),
            LaxNetSlice::Arp(_) => None,
        }
    }
}

/// Opens a send-only raw socket for complete IP packets.
pub(crate) fn raw_socket(domain: Domain) -> io::Result<Socket> {
    Socket::new(domain, Type::RAW, Some(Protocol::from(IPPROTO_RAW)))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn datagram(from: &str, to: &str) -> HeldPacket {
        HeldPacket {
            from: from.parse().unwrap(),
            to: to.parse().unwrap(),
            tcp: None,
            payload: b"hello".to_vec(),
        }
    }

    pub(crate) fn syn(from: &str, to: &str) -> HeldPacket {
        let packet = datagram(from, to);
        let tcp = TcpHeader {
            syn: true,
            ..TcpHeader::new(packet.from.port(), packet.to.port(), u32::MAX, 1_024)
        };
        HeldPacket {
            tcp: Some(tcp),
            payload: Vec::new(),
            ..packet
        }
    }

    #[test]
    fn reset_swaps_addresses_and_acknowledges_syn() {
        for (from, to) in [
            ("172.18.0.2:40000", "172.18.0.3:80"),
            ("[fd00::2]:40000", "[fd00::3]:80"),
        ] {
            let call = syn(from, to);
            let refusal = HeldPacket::parse(&call.refusal().to_bytes().unwrap()).unwrap();
            assert_eq!((refusal.from, refusal.to), (call.to, call.from));
            let tcp = refusal.tcp.unwrap();
            assert_eq!(
                (tcp.rst, tcp.ack, tcp.acknowledgment_number),
                (true, true, 0)
            );
        }
    }

    #[test]
    fn sample_is_parsed_from_truncated_datagram() {
        for (from, to) in [
            ("172.18.0.2:40000", "172.18.0.3:8125"),
            ("[fd00::2]:40000", "[fd00::3]:53"),
        ] {
            let packet = datagram(from, to);
            let bytes = packet.to_bytes().unwrap();
            let sample =
                DatagramSample::parse(&bytes[..bytes.len() - packet.payload.len()]).unwrap();
            assert_eq!((sample.from, sample.to), (packet.from.ip(), packet.to));
        }
    }

    #[test]
    fn truncated_datagram_fails_to_parse() {
        let packet = datagram("172.18.0.2:40000", "172.18.0.3:8125");
        let bytes = packet.to_bytes().unwrap();
        assert_eq!(HeldPacket::parse(&bytes), Some(packet));
        for length in 0..bytes.len() {
            assert_eq!(HeldPacket::parse(&bytes[..length]), None, "{length}");
        }
    }
}

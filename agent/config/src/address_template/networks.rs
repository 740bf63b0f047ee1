//! Parses CIDR networks and defines the address blocks reserved by RFCs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// Parses a network such as `10.0.0.0/8`.
#[must_use]
pub fn parse_network(text: &str) -> Option<IpNet> {
    // `IpNet::from_str` accepts addresses with leading zeros, which other programs read as octal numbers.
    let (address, bits) = text.trim().split_once('/')?;
    IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()
}

pub(super) fn link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(a) => a.is_link_local(),
        IpAddr::V6(a) => a.segments()[0] & 0xffc0 == 0xfe80,
    }
}

pub(super) fn forwardable(address: IpAddr) -> bool {
    let reserved = matches!(address, IpAddr::V4(a) if a.octets()[0] >= 240 || a.octets()[0] == 0);
    !(address.is_loopback()
        || address.is_unspecified()
        || address.is_multicast()
        || link_local(address)
        || reserved)
}

const fn v4(a: u8, b: u8, c: u8, bits: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(a, b, c, 0)), bits)
}

const fn v6(a: u16, b: u16, bits: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(a, b, 0, 0, 0, 0, 0, 0)), bits)
}

const PRIVATE: [IpNet; 3] = [v4(10, 0, 0, 8), v4(172, 16, 0, 12), v4(192, 168, 0, 16)];
/// IANA special-purpose address blocks (RFC 6890) that are not public, in addition to [`PRIVATE`].
const SPECIAL: [IpNet; 16] = [
    v4(0, 0, 0, 8),
    v4(100, 64, 0, 10),
    v4(127, 0, 0, 8),
    v4(169, 254, 0, 16),
    v4(192, 0, 0, 24),
    v4(192, 0, 2, 24),
    v4(192, 88, 99, 24),
    v4(198, 18, 0, 15),
    v4(198, 51, 100, 24),
    v4(203, 0, 113, 24),
    v4(240, 0, 0, 4),
    v6(0x100, 0, 64),
    v6(0x2001, 0xdb8, 32),
    v6(0xfc00, 0, 7),
    v6(0xfe80, 0, 10),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
];

pub(super) fn in_rfc(address: IpAddr, rfc: u32) -> bool {
    let any = |list: &[IpNet]| list.iter().any(|net| net.contains(&address));
    match rfc {
        1918 => any(&PRIVATE),
        4193 => any(&[v6(0xfc00, 0, 7)]),
        4291 => any(&[
            v6(0xfe80, 0, 10),
            v6(0xff00, 0, 8),
            IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
        ]),
        3927 => any(&[v4(169, 254, 0, 16)]),
        1112 => any(&[v4(224, 0, 0, 4)]),
        6598 => any(&[v4(100, 64, 0, 10)]),
        919 => address == Ipv4Addr::BROADCAST,
        1122 => any(&[v4(0, 0, 0, 8), v4(127, 0, 0, 8)]),
        2544 => any(&[v4(198, 18, 0, 15)]),
        2928 => any(&[v6(0x2001, 0, 16)]),
        3056 => any(&[v6(0x2002, 0, 16)]),
        3068 => any(&[v4(192, 88, 99, 24)]),
        3171 => any(&[v4(224, 0, 0, 4)]),
        3849 => any(&[v6(0x2001, 0xdb8, 32)]),
        4380 => any(&[v6(0x2001, 0, 32)]),
        6052 => any(&[v6(0x64, 0xff9b, 96)]),
        6333 => any(&[v4(192, 0, 0, 29)]),
        6666 => any(&[v6(0x100, 0, 64)]),
        5737 => any(&[v4(192, 0, 2, 24), v4(198, 51, 100, 24), v4(203, 0, 113, 24)]),
        3330 | 5735 | 6890 => any(&PRIVATE) || any(&SPECIAL),
        _ => false,
    }
}

//! Finds the interfaces with a default route, without reading the routing table.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use super::InterfaceAddress;

/// Addresses used to probe for the default route. They are reserved for documentation, so normally no other route
/// matches them.
const REMOTE_IPV4: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
const REMOTE_IPV6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1);

pub(super) fn mark_default_routes(addresses: &mut [InterfaceAddress]) {
    let sources = [
        source_address(Ipv4Addr::UNSPECIFIED.into(), REMOTE_IPV4.into()),
        source_address(Ipv6Addr::UNSPECIFIED.into(), REMOTE_IPV6.into()),
    ];
    for source in sources.into_iter().flatten() {
        mark_default_route(addresses, source);
    }
}

/// Returns the source address that the kernel would use to reach `remote`. Connecting a UDP socket selects a route
/// without sending any packets.
fn source_address(unspecified: IpAddr, remote: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    socket.connect((remote, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Sets `has_default_route` on every address that shares an interface and an address family with `source`.
fn mark_default_route(addresses: &mut [InterfaceAddress], source: IpAddr) {
    let Some(interface) = addresses.iter().find(|entry| entry.address == source) else {
        return;
    };
    let name = interface.name.clone();
    for entry in addresses {
        entry.has_default_route |=
            entry.name == name && entry.address.is_ipv4() == source.is_ipv4();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::link_flags;

    #[test]
    fn default_route_is_marked_only_for_matching_interface_and_family() {
        let mut addresses = [
            ("en0", "10.0.0.1"),
            ("en0", "10.0.0.2"),
            ("en0", "fd00::1"),
            ("en1", "10.1.0.1"),
        ]
        .map(|(name, address)| InterfaceAddress {
            name: name.into(),
            address: address.parse().unwrap(),
            prefix: 24,
            up: true,
            link_flags: link_flags::UP,
            has_default_route: false,
        });
        mark_default_route(&mut addresses, "10.0.0.2".parse().unwrap());
        let marked = addresses.map(|entry| entry.has_default_route);
        assert_eq!(marked, [true, true, false, false]);
    }
}

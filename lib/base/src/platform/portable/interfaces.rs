//! Lists the machine's network interfaces using getifaddrs(3).

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use crate::platform::default_route::mark_default_routes;
use crate::platform::{InterfaceAddress, link_flags, socket_address};

const FLAGS: [(InterfaceFlags, u32); 5] = [
    (InterfaceFlags::IFF_UP, link_flags::UP),
    (InterfaceFlags::IFF_BROADCAST, link_flags::BROADCAST),
    (InterfaceFlags::IFF_LOOPBACK, link_flags::LOOPBACK),
    (InterfaceFlags::IFF_POINTOPOINT, link_flags::POINT_TO_POINT),
    (InterfaceFlags::IFF_MULTICAST, link_flags::MULTICAST),
];

pub fn network_interfaces() -> io::Result<Vec<InterfaceAddress>> {
    let mut addresses: Vec<_> = getifaddrs()?.filter_map(convert).collect();
    mark_default_routes(&mut addresses);
    Ok(addresses)
}

fn convert(entry: nix::ifaddrs::InterfaceAddress) -> Option<InterfaceAddress> {
    let prefix = match socket_address(&entry.netmask?)?.ip() {
        IpAddr::V4(mask) => mask.to_bits().count_ones(),
        IpAddr::V6(mask) => mask.to_bits().count_ones(),
    };
    let flags = FLAGS.iter().filter(|(flag, _)| entry.flags.contains(*flag));
    Some(InterfaceAddress {
        address: socket_address(&entry.address?)?.ip(),
        prefix: prefix.try_into().ok()?,
        up: entry.flags.contains(InterfaceFlags::IFF_UP),
        link_flags: flags.map(|(_, bit)| bit).sum(),
        has_default_route: false,
        name: entry.interface_name,
    })
}

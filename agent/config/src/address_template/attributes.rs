//! Implements go-sockaddr's attributes, flags and arithmetic for interface addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_base::platform::link_flags;

use super::InterfaceAddress;
use super::networks::{forwardable, link_local};

/// Names and bits of the link flags, except `up`.
const LINK_FLAGS: [(&str, u32); 4] = [
    ("broadcast", link_flags::BROADCAST),
    ("loopback", link_flags::LOOPBACK),
    ("point-to-point", link_flags::POINT_TO_POINT),
    ("multicast", link_flags::MULTICAST),
];

/// An IP address as an integer, with bit masks for the full address width and for the host part.
struct AddressBits {
    own: u128,
    width: u8,
    all: u128,
    hosts: u128,
}

impl AddressBits {
    fn of(interface: &InterfaceAddress) -> Self {
        let (own, width, all) = match interface.address {
            IpAddr::V4(address) => (address.to_bits().into(), 32, u32::MAX.into()),
            IpAddr::V6(address) => (address.to_bits(), 128, u128::MAX),
        };
        Self {
            own,
            width,
            all,
            hosts: all.checked_shr(interface.prefix.into()).unwrap_or(0),
        }
    }

    fn address(&self, bits: u128) -> IpAddr {
        match self.width {
            32 => Ipv4Addr::from_bits(bits as u32).into(),
            _ => Ipv6Addr::from_bits(bits).into(),
        }
    }
}

pub(super) fn of(interface: &InterfaceAddress, attribute: &str) -> Result<String, String> {
    let bits = AddressBits::of(interface);
    let network = bits.own & !bits.hosts;
    let last = bits.own | bits.hosts;
    let width = usize::from(bits.width);
    // The first and last addresses of an IPv4 network are reserved and cannot be assigned to hosts.
    let reserved = u128::from(width == 32 && bits.hosts > 1);
    let shown = |value| bits.address(value).to_string();
    Ok(match attribute.to_ascii_lowercase().as_str() {
        "address" | "host" => shown(bits.own),
        "name" => interface.name.clone(),
        "string" if bits.hosts == 0 => shown(bits.own),
        "string" => format!("{}/{}", interface.address, interface.prefix),
        "type" => (if width == 32 { "IPv4" } else { "IPv6" }).to_owned(),
        "network" => shown(network),
        "netmask" => shown(bits.all & !bits.hosts),
        "broadcast" => shown(last),
        "first_usable" => shown(network + reserved),
        "last_usable" => shown(last - reserved),
        "mask_bits" => interface.prefix.to_string(),
        "size" => bits.hosts.saturating_add(1).to_string(),
        "port" => "0".to_owned(),
        "uint32" | "uint128" => bits.own.to_string(),
        "binary" => format!("{:0width$b}", bits.own),
        "hex" => format!("{:01$x}", bits.own, width / 4),
        "octets" => {
            let octets = bits.own.to_be_bytes().map(|octet| octet.to_string());
            octets[16 - width / 8..].join(" ")
        }
        "flags" => {
            let set = LINK_FLAGS
                .iter()
                .filter(|(_, bit)| interface.link_flags & bit != 0);
            let names: Vec<_> = interface
                .up
                .then_some("up")
                .into_iter()
                .chain(set.map(|(name, _)| *name))
                .collect();
            names.join("|")
        }
        other => {
            return Err(format!(
                "{other:?} is not an attribute; valid attributes include address, name, network, mask_bits, type"
            ));
        }
    })
}

/// Returns `true` if the interface matches `flags`: either all listed link flags are set, or any listed address flag
/// applies.
pub(super) fn has_flags(interface: &InterfaceAddress, flags: &[String]) -> Result<bool, String> {
    let mut of_link = None;
    let mut of_address = false;
    let address = interface.address;
    let multicast_scope =
        |scope: u16| matches!(address, IpAddr::V6(a) if a.segments()[0] & 0xff0f == 0xff00 | scope);
    for flag in flags {
        let bit = LINK_FLAGS.iter().find(|(name, _)| name == flag);
        let on_link = match flag.as_str() {
            "up" | "down" => Some(interface.up == (flag == "up")),
            _ => bit.map(|(_, bit)| interface.link_flags & bit != 0),
        };
        if let Some(is_set) = on_link {
            *of_link.get_or_insert(true) &= is_set;
        }
        of_address |= match flag.as_str() {
            "forwardable" => forwardable(address),
            "loopback" => address.is_loopback(),
            "multicast" => address.is_multicast(),
            "unspecified" => address.is_unspecified(),
            "link-local unicast" => link_local(address),
            "interface-local multicast" => multicast_scope(1),
            "link-local multicast" => multicast_scope(2),
            "global unicast" => {
                !address.is_multicast() && !address.is_loopback() && !link_local(address)
            }
            _ if on_link.is_some() => false,
            _ => {
                return Err(format!(
                    "{flag:?} is not a flag; valid flags include up, down, forwardable, loopback"
                ));
            }
        };
    }
    Ok(of_address || of_link == Some(true))
}

/// Implements the `math` template function. Results wrap around on overflow.
pub(super) fn calculate(
    interface: &InterfaceAddress,
    operation: &str,
    value: &str,
) -> Result<InterfaceAddress, String> {
    let bits = AddressBits::of(interface);
    let offset = || {
        let signed = value
            .parse::<i128>()
            .ok()
            .filter(|_| value.starts_with(['+', '-']));
        signed
            .map(i128::cast_unsigned)
            .ok_or_else(|| format!("{value:?} is not a number with a sign, such as \"+1\""))
    };
    let (own, prefix) = match operation.to_ascii_lowercase().as_str() {
        "address" => (bits.own.wrapping_add(offset()?), interface.prefix),
        "network" => (
            (bits.own & !bits.hosts) | (offset()? & bits.hosts),
            interface.prefix,
        ),
        "mask" => {
            let prefix = value.parse().ok().filter(|prefix| *prefix <= bits.width);
            let prefix: u8 = prefix.ok_or_else(|| format!("{value:?} is not a prefix length"))?;
            (
                bits.own & !bits.all.checked_shr(prefix.into()).unwrap_or(0),
                prefix.min(interface.prefix),
            )
        }
        other => {
            return Err(format!(
                "{other:?} is not an operation; valid operations: address, network, mask"
            ));
        }
    };
    Ok(InterfaceAddress {
        address: bits.address(own),
        prefix,
        ..interface.clone()
    })
}

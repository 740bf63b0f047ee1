//! Queries interfaces and manages routes in the current thread's network namespace.
//!
//! See rtnetlink(7).

use std::io::{self, Read as _};

use crate::netlink::{
    self, AF_INET, NETLINK_ROUTE, NLMSG_DONE, NLMSG_ERROR, attribute, find_attribute,
};

/// Size of `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;
const RTM_GETLINK: u16 = 18;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
const NLM_F_DUMP: u16 = 0x300;
const NLM_F_CREATE: u16 = 0x400;
const IFLA_LINK: u16 = 5;
/// Attribute that is present if the link's peer is in another namespace.
const IFLA_LINK_NETNSID: u16 = 37;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const LOOPBACK_INDEX: u32 = 1;

/// Returns the host-side interface indexes of this namespace's veth pairs.
pub(crate) fn veth_peer_indexes() -> io::Result<Vec<u32>> {
    let mut socket = netlink::open(NETLINK_ROUTE)?;
    socket.send(&netlink::request(
        RTM_GETLINK,
        NLM_F_DUMP,
        &[0; LINK_HEADER_BYTES],
    ))?;
    let mut found = Vec::new();
    let mut received = vec![0; 32 << 10];
    loop {
        let length = socket.read(&mut received)?;
        for (kind, body) in netlink::messages(&received[..length]) {
            match kind {
                NLMSG_DONE => return Ok(found),
                NLMSG_ERROR => {
                    return Err(io::Error::other("the kernel does not list the interfaces"));
                }
                _ => found.extend(body.get(LINK_HEADER_BYTES..).and_then(peer_index)),
            }
        }
    }
}

fn peer_index(attributes: &[u8]) -> Option<u32> {
    find_attribute(attributes, IFLA_LINK_NETNSID)?;
    let index = find_attribute(attributes, IFLA_LINK)?;
    index.try_into().ok().map(u32::from_ne_bytes)
}

/// Adds or removes the route for virtual addresses. On a network with no matching route, such as an internal network,
/// `connect` would fail before a rule could redirect it.
pub(crate) fn set_virtual_route(is_wanted: bool) -> io::Result<()> {
    // This `struct rtmsg` describes a static, link-scoped unicast route with a /4 prefix. It is placed in the `default`
    // table, which the kernel consults last, so all other routes take precedence.
    let route = [AF_INET, 4, 0, 0, 253, 4, 253, 1, 0, 0, 0, 0];
    let body = [
        &route[..],
        &attribute(RTA_DST, &[240, 0, 0, 0]),
        &attribute(RTA_OIF, &LOOPBACK_INDEX.to_ne_bytes()),
    ];
    let (kind, flags) = if is_wanted {
        (RTM_NEWROUTE, NLM_F_CREATE)
    } else {
        (RTM_DELROUTE, 0)
    };
    netlink::execute(&netlink::open(NETLINK_ROUTE)?, kind, flags, &body.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn veth_peer_in_same_namespace_is_ignored() {
        let inside = [
            attribute(3, b"eth0\0"),
            attribute(IFLA_LINK, &7_u32.to_ne_bytes()),
        ]
        .concat();
        assert_eq!(peer_index(&inside), None);
        assert_eq!(
            peer_index(&[inside, attribute(IFLA_LINK_NETNSID, &[0; 4])].concat()),
            Some(7)
        );
    }
}

//! Deletes the conntrack entries of connections delayed by the gate, so that they can be redirected to the proxy.
//!
//! The kernel makes the NAT decision on a connection's first packet and caches it in the conntrack entry. Once that
//! entry is deleted, the next retransmitted SYN is evaluated against the new rules.
//!
//! See proc_net(5) and `nfnetlink_conntrack.h` in the kernel sources.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use crate::netlink::{self, AF_INET, AF_INET6, NETLINK_NETFILTER, attribute};

/// Netlink message type for deleting a conntrack entry: `NFNL_SUBSYS_CTNETLINK << 8 | IPCTNL_MSG_CT_DELETE`.
const DELETE: u16 = 0x102;
const NLA_F_NESTED: u16 = 0x8000;
const SYN_SENT: &str = "02";

/// Deletes the conntrack entries of all `SYN_SENT` connections in the current thread's network namespace.
pub(crate) fn delete_conntrack_entries() -> io::Result<()> {
    let mut calls = syn_sent_connections();
    if !calls.is_empty() {
        // Wait briefly and check again. A connection that was just redirected completes its handshake in this time, and
        // must keep its entry.
        std::thread::sleep(std::time::Duration::from_millis(10));
        calls = &calls & &syn_sent_connections();
    }
    for (from, to) in calls {
        netlink::open(NETLINK_NETFILTER)?.send(&deletion(from, to))?;
    }
    Ok(())
}

/// Returns the source and destination of each `SYN_SENT` connection in the current thread's network namespace.
pub(crate) fn syn_sent_connections() -> BTreeSet<(SocketAddr, SocketAddr)> {
    // The `tcp6` file does not exist on kernels without IPv6.
    let tables = ["tcp", "tcp6"].map(|name| {
        std::fs::read_to_string(format!("/proc/thread-self/net/{name}")).unwrap_or_default()
    });
    tables
        .iter()
        .flat_map(|table| table.lines())
        .filter_map(waiting_call)
        .collect()
}

fn waiting_call(line: &str) -> Option<(SocketAddr, SocketAddr)> {
    let mut columns = line.split_whitespace().skip(1);
    let from = columns.next()?;
    let to = columns.next()?;
    let state = columns.next()?;
    (state == SYN_SENT).then(|| address(from).zip(address(to)))?
}

/// Parses an `address:port` column. The kernel prints the address as hexadecimal 32-bit words in native byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(words.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = <[u8; 4]>::try_from(&bytes[..])
        .map(IpAddr::from)
        .or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from))
        .ok()?;
    Some(SocketAddr::new(
        ip.to_canonical(),
        u16::from_str_radix(port, 16).ok()?,
    ))
}

fn deletion(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let octets = |address: SocketAddr| match address.ip() {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    // Select the address family and the source attribute, `CTA_IP_V4_SRC` or `CTA_IP_V6_SRC`. The destination attribute
    // has the next higher number.
    let (family, source) = if to.is_ipv4() {
        (AF_INET, 1)
    } else {
        (AF_INET6, 3)
    };
    let addresses = [
        attribute(source, &octets(from)),
        attribute(source + 1, &octets(to)),
    ]
    .concat();
    // The attributes are `CTA_PROTO_NUM` (set to TCP), `CTA_PROTO_SRC_PORT` and `CTA_PROTO_DST_PORT`.
    let ports = [
        attribute(1, &[6]),
        attribute(2, &from.port().to_be_bytes()),
        attribute(3, &to.port().to_be_bytes()),
    ]
    .concat();
    // Nest `CTA_TUPLE_IP` and `CTA_TUPLE_PROTO` inside `CTA_TUPLE_ORIG`.
    let tuple = attribute(
        NLA_F_NESTED | 1,
        &[
            attribute(NLA_F_NESTED | 1, &addresses),
            attribute(NLA_F_NESTED | 2, &ports),
        ]
        .concat(),
    );
    netlink::request(DELETE, 0, &[&[family, 0, 0, 0][..], &tuple].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn ipv4_mapped_addresses_are_parsed_as_ipv4() {
        let call = Some((
            "172.30.0.3:40000".parse().unwrap(),
            "172.30.0.2:6379".parse().unwrap(),
        ));
        assert_eq!(waiting_call("  0: 03001EAC:9C40 02001EAC:18EB 02 0"), call);
        assert_eq!(
            waiting_call(
                "  0: 0000000000000000FFFF000003001EAC:9C40 0000000000000000FFFF000002001EAC:18EB 02 0"
            ),
            call
        );
        assert_eq!(waiting_call("  0: 03001EAC:9C40 02001EAC:18EB 01 0"), None);
    }
}

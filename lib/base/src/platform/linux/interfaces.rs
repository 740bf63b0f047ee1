//! Lists the machine's network interfaces, as reported by the Linux kernel.
//!
//! Dumps links and addresses over a short-lived rtnetlink socket, and reads the routing tables from `/proc`. Nothing is
//! modified.
//!
//! See `RTM_GETADDR` and `RTM_GETLINK` in rtnetlink(7).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};

use crate::platform::{InterfaceAddress, link_flags};

const RTM_NEWLINK: u16 = 16;
const RTM_GETLINK: u16 = 18;
const RTM_NEWADDR: u16 = 20;
const RTM_GETADDR: u16 = 22;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLM_F_REQUEST_DUMP: u16 = 0x301;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFLA_IFNAME: u16 = 3;
const RTF_REJECT: u32 = 0x200;
const HEADER_BYTES: usize = 16;

/// Returns the addresses of all interfaces, in the order reported by the kernel.
///
/// # Errors
/// Fails if a netlink request fails. A partial list is never returned.
pub fn network_interfaces() -> io::Result<Vec<InterfaceAddress>> {
    let defaults = default_routes();
    let mut links = BTreeMap::new();
    dump(RTM_GETLINK, RTM_NEWLINK, |body| {
        let index = u32_at(body, 4)?;
        let flags = u32_at(body, 8)?;
        let name = attributes(body, 16)
            .find(|(kind, _)| *kind == IFLA_IFNAME)?
            .1;
        let name = String::from_utf8_lossy(name)
            .trim_end_matches('\0')
            .to_owned();
        links.insert(index, (name, flags));
        Some(())
    })?;
    let mut out = Vec::new();
    dump(RTM_GETADDR, RTM_NEWADDR, |body| {
        let prefix = *body.get(1)?;
        let index = u32_at(body, 4)?;
        let (name, flags) = links.get(&index)?.clone();
        let all: Vec<_> = attributes(body, 8).collect();
        // On point-to-point links IFA_ADDRESS is the address of the peer; IFA_LOCAL is always the local address.
        let of = |wanted| {
            all.iter()
                .find(|(kind, _)| *kind == wanted)
                .and_then(|(_, bytes)| address(bytes))
        };
        let address = of(IFA_LOCAL).or_else(|| of(IFA_ADDRESS))?;
        let has_default_route = defaults.contains(&(name.clone(), address.is_ipv6()));
        out.push(InterfaceAddress {
            name,
            address,
            prefix,
            up: flags & link_flags::UP != 0,
            link_flags: flags,
            has_default_route,
        });
        Some(())
    })?;
    Ok(out)
}

/// Sends a dump request and passes the body of each reply message to `each`, until the kernel reports the end.
fn dump(request: u16, answer: u16, mut each: impl FnMut(&[u8]) -> Option<()>) -> io::Result<()> {
    // Passing `None` selects protocol 0, which is NETLINK_ROUTE for this address family.
    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    let mut message = Vec::with_capacity(HEADER_BYTES + 16);
    let length = u32::try_from(HEADER_BYTES + 16).unwrap_or_default();
    message.extend_from_slice(&length.to_ne_bytes());
    message.extend_from_slice(&request.to_ne_bytes());
    message.extend_from_slice(&NLM_F_REQUEST_DUMP.to_ne_bytes());
    message.resize(HEADER_BYTES + 16, 0);
    rustix::net::sendto(
        &socket,
        &message,
        SendFlags::empty(),
        &SocketAddrNetlink::new(0, 0),
    )?;
    let mut buffer = vec![0_u8; 64 * 1024];
    loop {
        let (received, _) = rustix::net::recv(&socket, buffer.as_mut_slice(), RecvFlags::empty())?;
        if received == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let mut rest = &buffer[..received];
        while let Some(length) = u32_at(rest, 0).and_then(|l| usize::try_from(l).ok()) {
            let kind = u16_at(rest, 4).unwrap_or_default();
            let Some(body) = rest.get(HEADER_BYTES..length) else {
                break;
            };
            match kind {
                NLMSG_DONE => return Ok(()),
                NLMSG_ERROR => {
                    return Err(io::Error::other(
                        "the kernel refused to list the interfaces",
                    ));
                }
                _ if kind == answer => {
                    each(body);
                }
                _ => {}
            }
            rest = rest.get(aligned(length)..).unwrap_or_default();
        }
    }
}

/// Iterates over the attributes of a netlink message, which follow a fixed header of `skip` bytes.
fn attributes(body: &[u8], skip: usize) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = body.get(skip..).unwrap_or_default();
    std::iter::from_fn(move || {
        let length = usize::from(u16_at(rest, 0)?);
        let kind = u16_at(rest, 2)?;
        let value = rest.get(4..length)?;
        rest = rest.get(aligned(length)..).unwrap_or_default();
        Some((kind, value))
    })
}

fn aligned(length: usize) -> usize {
    (length + 3) & !3
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(|b| IpAddr::V4(Ipv4Addr::from(b)));
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(|b| IpAddr::V6(Ipv6Addr::from(b))))
        .ok()
}

/// Returns the default routes as `(interface, is_ipv6)` pairs.
fn default_routes() -> Vec<(String, bool)> {
    // Do not use `/proc/net`: under systemd's `ProcSubset=pid`, only the directories of processes are visible in /proc.
    let read = |file: &str| std::fs::read_to_string(format!("/proc/self/net/{file}"));
    routes_of(
        &read("route").unwrap_or_default(),
        &read("ipv6_route").unwrap_or_default(),
    )
}

/// Parses the default routes in the kernel's IPv4 and IPv6 routing tables.
fn routes_of(v4: &str, v6: &str) -> Vec<(String, bool)> {
    let mut out = Vec::new();
    for line in v4.lines().skip(1) {
        let words: Vec<&str> = line.split_whitespace().collect();
        if words.get(1) == Some(&"00000000") && words.get(7) == Some(&"00000000") {
            out.push((words[0].to_owned(), false));
        }
    }
    for line in v6.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let everywhere = words.first().is_some_and(|d| d.bytes().all(|b| b == b'0'))
            && words.get(1) == Some(&"00");
        // Skip the catch-all reject route that the kernel keeps at the end of the table.
        let flags = words.get(8).map(|hex| u32::from_str_radix(hex, 16));
        let is_usable_route = matches!(flags, Some(Ok(flags)) if flags & RTF_REJECT == 0);
        if let (true, Some(name)) = (everywhere && is_usable_route, words.last()) {
            out.push(((*name).to_owned(), true));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    #[test]
    fn default_routes_are_parsed_from_kernel_routing_tables() {
        let v4 = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n\
            eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n\
            eth1\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let none = "0".repeat(32);
        let gateway = "fd000000000000000000000000000001";
        let v6 = format!(
            "{none} 00 {none} 00 {gateway} 00000400 00000002 00000000 00000003     eth2\n\
             {none} 00 {none} 00 {none} ffffffff 00000001 00000000 00200200       lo\n"
        );
        let found = [("eth0".to_owned(), false), ("eth2".to_owned(), true)];
        assert_eq!(super::routes_of(v4, &v6), found);
    }
}

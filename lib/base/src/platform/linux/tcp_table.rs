//! Reads the kernel's TCP socket table.
//!
//! See Documentation/networking/proc_net_tcp.rst in the Linux sources.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::platform::{Pid, TcpListenerInfo};

const LISTEN_STATE: &str = "0A";

/// Returns the listening TCP sockets in this network namespace, or `None` if the table is unavailable, for example in a
/// sandbox.
#[must_use]
pub fn tcp_listeners() -> Option<Vec<TcpListenerInfo>> {
    let tables = [
        Some(File::open("/proc/self/net/tcp").ok()?),
        File::open("/proc/self/net/tcp6").ok(),
    ];
    let rows = tables
        .into_iter()
        .flatten()
        .flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
    Some(rows.filter_map(|row| parse_row(&row)).collect())
}

/// Returns the inodes of a process's open sockets. Returns an empty list if the current user cannot inspect the
/// process.
#[must_use]
pub fn open_sockets(pid: Pid) -> Vec<u64> {
    let files = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten();
    files
        .filter_map(|file| {
            let target = fs::read_link(file.ok()?.path()).ok()?;
            let inode = target.to_str()?.strip_prefix("socket:[")?;
            inode.strip_suffix(']')?.parse().ok()
        })
        .collect()
}

fn parse_row(row: &str) -> Option<TcpListenerInfo> {
    let [_, local, _, LISTEN_STATE, _, _, _, user, _, inode, ..] =
        Vec::from_iter(row.split_whitespace())[..]
    else {
        return None;
    };
    let (ip, port) = local.split_once(':')?;
    Some(TcpListenerInfo {
        address: SocketAddr::new(parse_ip(ip)?, u16::from_str_radix(port, 16).ok()?),
        user: user.parse().ok()?,
        inode: inode.parse().ok()?,
    })
}

/// Parses an IP address, which the kernel prints as hexadecimal 32-bit words in native byte order.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for start in (0..text.len()).step_by(8) {
        let number = u32::from_str_radix(text.get(start..start + 8)?, 16).ok()?;
        bytes.extend(number.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(bytes) {
        Ok(ipv4) => Some(Ipv4Addr::from(ipv4).into()),
        Err(ipv6) => Some(Ipv6Addr::from(<[u8; 16]>::try_from(ipv6).ok()?).to_canonical()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ipv4_and_ipv6_listener_rows() {
        for (local, state, expected) in [
            ("0100007F", "0A", Some("127.0.0.1:80")),
            ("0100007F", "01", None),
            ("0100007", "0A", None),
            ("00000000000000000000000001000000", "0A", Some("[::1]:80")),
            (
                "0000000000000000FFFF00000100007F",
                "0A",
                Some("127.0.0.1:80"),
            ),
        ] {
            let found = parse_row(&format!("0: {local}:0050 0:0 {state} 0:0 0:0 0 998 0 77 1"));
            let expected = expected.map(|address| TcpListenerInfo {
                address: address.parse().unwrap(),
                user: 998,
                inode: 77,
            });
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn listener_appears_in_open_sockets_of_current_process() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let all = tcp_listeners().unwrap();
        let found = all.iter().find(|found| found.address == address).unwrap();
        assert!(open_sockets(crate::platform::own_pid()).contains(&found.inode));
    }
}

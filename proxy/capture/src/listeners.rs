//! Checks whether a TCP port has a listener, without opening a connection that the application would see.
//!
//! See sock_diag(7).

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use socket2::Socket;

use crate::netlink::{self, AF_INET, AF_INET6, NETLINK_SOCK_DIAG};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const IPPROTO_TCP: u8 = 6;

/// Returns `true` if a socket in this process's network namespace is listening at `address`. Returns `false` if the
/// lookup fails.
#[must_use]
pub fn has_listener(address: SocketAddr) -> bool {
    netlink::open(NETLINK_SOCK_DIAG)
        .and_then(|socket| look_up(&socket, address))
        .unwrap_or(false)
}

/// Looks up a listener at `address`. The kernel uses the same lookup as for an incoming SYN, so wildcard and dual-stack
/// listeners also match.
pub(crate) fn look_up(socket: &Socket, address: SocketAddr) -> io::Result<bool> {
    Ok(describe_socket(socket, address, None)?.is_some())
}

/// Returns the `struct inet_diag_msg` for the TCP socket at `local` that is connected to `peer`, falling back to a
/// listener at `local`. Does not block, because the kernel responds before `send` returns.
pub(crate) fn describe_socket(
    mut socket: &Socket,
    local: SocketAddr,
    peer: Option<SocketAddr>,
) -> io::Result<Option<Vec<u8>>> {
    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    // Build a `struct inet_diag_req_v2` that matches all states, with no interface or cookie.
    let body = [
        &[family, IPPROTO_TCP, 0, 0][..],
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &peer.map_or(0, |peer| peer.port()).to_be_bytes(),
        &padded_octets(local.ip()),
        &peer.map_or([0; 16], |peer| padded_octets(peer.ip())),
        &[0; 4],
        &[0xff; 8],
    ];
    socket.send(&netlink::request(SOCK_DIAG_BY_FAMILY, 0, &body.concat()))?;
    let mut received = [0; 1_024];
    let length = socket.read(&mut received)?;
    let found =
        netlink::messages(&received[..length]).find(|(kind, _)| *kind == SOCK_DIAG_BY_FAMILY);
    Ok(found.map(|(_, message)| message.to_vec()))
}

fn padded_octets(ip: IpAddr) -> [u8; 16] {
    match ip {
        IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
        IpAddr::V6(ip) => ip.octets(),
    }
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Type};

    use super::*;

    #[test]
    fn listener_is_detected_without_opening_connection() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None).unwrap();
        socket
            .bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())
            .unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        assert!(!has_listener(address));
        socket.listen(1).unwrap();
        assert!(has_listener(address));
        assert!(!has_listener(([127, 254, 254, 254], address.port()).into()));
        assert_eq!(
            socket.accept().unwrap_err().kind(),
            io::ErrorKind::WouldBlock
        );
    }
}

//! Finds out whether a TCP port has a listener, without a connection that the application would see.
//!
//! Source: sock_diag(7).

use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use socket2::Socket;

use crate::netlink::{self, AF_INET, AF_INET6, NETLINK_SOCK_DIAG};

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const IPPROTO_TCP: u8 = 6;

/// Whether a socket of this process's network is known to listen at `address`.
#[must_use]
pub fn has_listener(address: SocketAddr) -> bool {
    netlink::open(NETLINK_SOCK_DIAG)
        .and_then(|socket| look_up(&socket, address))
        .unwrap_or(false)
}

/// The kernel searches as for an arriving SYN, so it also finds wildcard and dual-stack listeners. It answers before `send` returns.
pub(crate) fn look_up(mut socket: &Socket, address: SocketAddr) -> io::Result<bool> {
    let (family, mut octets) = match address.ip() {
        IpAddr::V4(ip) => (AF_INET, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AF_INET6, ip.octets().to_vec()),
    };
    octets.resize(16, 0);
    // `struct inet_diag_req_v2`: all states, no remote port, address or interface, and no cookie.
    let body = [
        &[family, IPPROTO_TCP, 0, 0][..],
        &[0xff; 4],
        &address.port().to_be_bytes(),
        &[0; 2],
        &octets,
        &[0; 20],
        &[0xff; 8],
    ];
    socket.send(&netlink::request(SOCK_DIAG_BY_FAMILY, 0, &body.concat()))?;
    let mut received = [0; 1_024];
    let length = socket.read(&mut received)?;
    Ok(netlink::messages(&received[..length]).any(|(kind, _)| kind == SOCK_DIAG_BY_FAMILY))
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Type};

    use super::*;

    #[test]
    fn a_listener_is_found_at_its_address_and_gets_no_connection() {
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

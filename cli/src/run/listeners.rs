//! Detects which local TCP ports have listeners.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use weft_base::platform::{self, Pid};

/// Timeout for probing a local port. A loopback connection exceeds this timeout only if the listener's backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns `true` if the port is already in use. This briefly binds the port, so use [`is_listening`] instead if
/// another process is about to bind it.
pub(super) fn is_in_use(port: u16) -> bool {
    let is_bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .is_err_and(|why| why.kind() == std::io::ErrorKind::AddrInUse);
    // macOS allows binding 127.0.0.1 even while another socket listens on the wildcard address, so also try to connect.
    is_bound || (platform::IS_PORTABLE && accepts_connection(port))
}

/// Returns `true` if a listener accepts connections to 127.0.0.1 on `port`.
pub(super) fn is_listening(port: u16) -> bool {
    match platform::tcp_listeners() {
        Some(all) => all
            .iter()
            .any(|socket| accepts_loopback(socket.address, port)),
        None => accepts_connection(port),
    }
}

fn accepts_connection(port: u16) -> bool {
    TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), CONNECT_TIMEOUT).is_ok()
}

pub(super) fn accepts_loopback(address: SocketAddr, port: u16) -> bool {
    address.port() == port && (address.ip() == Ipv4Addr::LOCALHOST || address.ip().is_unspecified())
}

/// Returns the listening addresses of `processes`, plus any listener that serves `port` on 127.0.0.1. The latter is
/// included because the sockets of a process that switched users cannot be inspected.
pub(super) fn of_program(processes: &[Pid], port: u16) -> Vec<SocketAddr> {
    let inodes: Vec<u64> = processes
        .iter()
        .flat_map(|pid| platform::open_sockets(*pid))
        .collect();
    let own = platform::tcp_listeners()
        .into_iter()
        .flatten()
        .filter(|socket| inodes.contains(&socket.inode) || accepts_loopback(socket.address, port));
    let mut addresses: Vec<_> = own.map(|socket| socket.address).collect();
    addresses.sort();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_listener_is_detected_by_every_probe_method() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(is_in_use(port) && is_listening(port) && accepts_connection(port));
    }
}

//! The TCP ports on which programs of this machine listen.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use weft_base::platform::{self, Pid};

/// A connection over the loopback interface takes longer only if the listener's queue is full.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Whether the port cannot be used. The test occupies it for a moment, so use [`is_listening`] if a process is about to bind it.
pub(super) fn is_in_use(port: u16) -> bool {
    let is_bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .is_err_and(|why| why.kind() == std::io::ErrorKind::AddrInUse);
    // macOS lets a socket bind 127.0.0.1 although another socket listens on all addresses.
    is_bound || (platform::IS_PORTABLE && accepts_connection(port))
}

/// Whether connections to 127.0.0.1 at this port are accepted.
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

/// The addresses on which these processes listen, and those that serve `port` on 127.0.0.1: the files of a process that has changed
/// its user cannot be read.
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
    fn listener_on_all_addresses_is_found_with_and_without_the_socket_table() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(is_in_use(port) && is_listening(port) && accepts_connection(port));
    }
}

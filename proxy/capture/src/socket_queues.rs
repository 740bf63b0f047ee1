//! Measures how many bytes written to a TCP connection have not yet been read by the receiver.
//!
//! See sock_diag(7).

use std::net::SocketAddr;

use socket2::Socket;

use crate::listeners::describe_socket;
use crate::netlink::{self, NETLINK_SOCK_DIAG};

/// Offsets in `struct inet_diag_msg`.
const STATE_OFFSET: usize = 1;
const RECEIVE_QUEUE_OFFSET: usize = 56;
const SEND_QUEUE_OFFSET: usize = 60;
const TCP_LISTEN: u8 = 10;

/// Returns the number of bytes in the send queue of the socket at `local`. If `peer` is in the same network namespace,
/// the bytes in its receive queue are added.
///
/// Returns `None` if the local socket is in another network namespace or this process cannot use netlink.
#[must_use]
pub fn unread_bytes(local: SocketAddr, peer: SocketAddr) -> Option<u64> {
    let netlink = netlink::open(NETLINK_SOCK_DIAG).ok()?;
    let sending = queue_bytes(&netlink, local, peer, SEND_QUEUE_OFFSET)?;
    let received = queue_bytes(&netlink, peer, local, RECEIVE_QUEUE_OFFSET);
    Some(sending + received.unwrap_or_default())
}

fn queue_bytes(
    netlink: &Socket,
    local: SocketAddr,
    peer: SocketAddr,
    offset: usize,
) -> Option<u64> {
    let message = describe_socket(netlink, local, Some(peer)).ok()??;
    // If the connection does not exist, the kernel returns the listening socket on that port instead.
    if *message.get(STATE_OFFSET)? == TCP_LISTEN {
        return None;
    }
    Some(u32::from_ne_bytes(*message.get(offset..)?.first_chunk()?).into())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn unread_bytes_counts_data_not_yet_read_by_peer() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let mut writer = TcpStream::connect(peer).unwrap();
        let local = writer.local_addr().unwrap();
        let (mut reader, _) = listener.accept().unwrap();
        writer.write_all(&[0; 1_000]).unwrap();
        reader.read_exact(&mut [0; 300]).unwrap();
        // The reply carries an ACK for the written bytes, which empties the send queue.
        reader.write_all(b"x").unwrap();
        writer.read_exact(&mut [0]).unwrap();

        assert_eq!(unread_bytes(local, peer), Some(700));
        assert_eq!(unread_bytes(peer, ([127, 0, 0, 1], 1).into()), None);
    }
}

//! Linux-specific socket calls and options.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{SocketAddr, SocketAddrV6, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::net::addr::SocketAddrArg as _;
use rustix::net::{
    MMsgHdr, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, sockopt,
};
use socket2::SockRef;

/// Whether the kernel distributes connections among the sockets that share a port with `SO_REUSEPORT`.
pub const BALANCES_SHARED_PORTS: bool = true;
/// Maximum number of file descriptors sent per message. The kernel's limit is 253 (see unix(7)).
const DESCRIPTORS_PER_MESSAGE: usize = 64;

/// Accepts a connection, and makes it non-blocking.
pub fn accept_nonblocking(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let (stream, peer) = rustix::net::acceptfrom_with(listener, flags)?;
    let peer = peer.ok_or(io::ErrorKind::NotConnected)?;
    Ok((stream.into(), peer.try_into()?))
}

/// Returns `true` if the socket is listening, as opposed to connected or merely bound.
#[must_use]
pub fn is_listening(socket: &TcpListener) -> bool {
    sockopt::socket_acceptconn(socket).unwrap_or(false)
}

/// Sends datagrams using as few system calls as possible. Returns the number sent, which is at least one.
pub fn send_datagrams<'a>(
    socket: impl AsFd,
    datagrams: impl Iterator<Item = (&'a [u8], SocketAddr)> + Clone,
) -> io::Result<usize> {
    let addresses: Vec<_> = datagrams.clone().map(|(_, to)| to.as_any()).collect();
    let payloads: Vec<_> = datagrams.map(|(bytes, _)| [IoSlice::new(bytes)]).collect();
    let mut controls: Vec<_> = payloads
        .iter()
        .map(|_| SendAncillaryBuffer::default())
        .collect();
    let mut messages: Vec<_> = (addresses.iter().zip(&payloads).zip(&mut controls))
        .map(|((to, payload), control)| MMsgHdr::new_with_addr(to, payload, control))
        .collect();
    Ok(rustix::net::sendmmsg(
        socket,
        &mut messages,
        SendFlags::empty(),
    )?)
}

/// Limits how much unsent data the kernel buffers for a connection (`TCP_NOTSENT_LOWAT`). Does nothing on systems
/// without this option.
pub fn limit_unsent_bytes(socket: &impl AsFd, bytes_max: u32) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(bytes_max)
}

/// Makes the kernel close the connection if sent data remains unacknowledged for `timeout` (`TCP_USER_TIMEOUT`). Does
/// nothing on systems without this option.
pub fn set_acknowledgement_timeout(socket: &impl AsFd, timeout: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_user_timeout(Some(timeout))
}

/// Returns the destination of a connection before it was redirected by the packet filter. `local` is the connection's
/// local address.
#[must_use]
pub fn original_destination(socket: &impl AsFd, local: SocketAddr) -> Option<SocketAddr> {
    match local {
        SocketAddr::V4(_) => sockopt::ip_original_dst(socket).ok().map(SocketAddr::V4),
        // Clear the flow label, which would make otherwise identical addresses compare unequal.
        SocketAddr::V6(_) => sockopt::ipv6_original_dst(socket)
            .ok()
            .map(|to| SocketAddrV6::new(*to.ip(), to.port(), 0, to.scope_id()).into()),
    }
}

/// Sends file descriptors over a Unix socket, as ancillary data attached to one-byte messages. This call blocks.
pub fn send_descriptors(to: &UnixStream, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    for batch in descriptors.chunks(DESCRIPTORS_PER_MESSAGE) {
        let mut space =
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(batch)) {
            return Err(io::Error::other(
                "the sockets do not fit into the ancillary data",
            ));
        }
        rustix::net::sendmsg(to, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    }
    Ok(())
}

/// Receives `count` file descriptors sent by [`send_descriptors`]. This call blocks.
pub fn receive_descriptors(from: &UnixStream, count: usize) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = Vec::new();
    while descriptors.len() < count {
        let mut space =
            [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_MESSAGE))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = rustix::net::recvmsg(
            from,
            &mut [IoSliceMut::new(&mut [0])],
            &mut control,
            RecvFlags::CMSG_CLOEXEC,
        )?;
        let before = descriptors.len();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(batch) = message {
                descriptors.extend(batch);
            }
        }
        if received.bytes == 0 || descriptors.len() == before {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "not all sockets were received: raise the limit of open files",
            ));
        }
    }
    Ok(descriptors)
}

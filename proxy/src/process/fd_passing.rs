//! Passes open sockets from one process to another.
//!
//! Owns: the format: a message, followed by single bytes that carry the sockets as ancillary data.
//! Never: runs on an async thread. The calls block, up to the socket's timeout.
//! Source: unix(7), `SCM_RIGHTS`: at most 253 descriptors per message.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;

use prost::Message as _;
use rustix::cmsg_space;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

use super::frames::{framed, invalid, unframed_length};
use crate::control::HandOver;

/// Number of sockets sent with one byte.
const AT_ONCE: usize = 64;

pub(super) fn send_sockets(
    mut to: &UnixStream,
    what: &HandOver,
    sockets: &[BorrowedFd<'_>],
) -> io::Result<()> {
    to.write_all(&framed(what))?;
    for some in sockets.chunks(AT_ONCE) {
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(AT_ONCE))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(some)) {
            return Err(invalid("the sockets do not fit into the ancillary data"));
        }
        sendmsg(to, &[IoSlice::new(&[0])], &mut control, SendFlags::NOSIGNAL)?;
    }
    Ok(())
}

/// Receives what [`send_sockets`] has sent: the message, the control socket, and the listening sockets.
pub(super) fn receive_sockets(
    mut from: &UnixStream,
) -> io::Result<(HandOver, OwnedFd, Vec<OwnedFd>)> {
    let mut head = [0; 4];
    from.read_exact(&mut head)?;
    let mut frame = vec![0; unframed_length(head)?];
    from.read_exact(&mut frame)?;
    let what = HandOver::decode(&frame[..]).map_err(|why| invalid(&why.to_string()))?;
    let mut sockets = Vec::new();
    while sockets.len() < what.passed_sockets.len() + 1 {
        let mut space = [MaybeUninit::uninit(); cmsg_space!(ScmRights(AT_ONCE))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut byte = [0];
        let into = &mut [IoSliceMut::new(&mut byte)];
        let got = recvmsg(from, into, &mut control, RecvFlags::CMSG_CLOEXEC)?;
        let before = sockets.len();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(some) = message {
                sockets.extend(some);
            }
        }
        if got.bytes == 0 || sockets.len() == before {
            return Err(invalid(
                "not all sockets were received: raise the limit of open files",
            ));
        }
    }
    let control = sockets.remove(0);
    Ok((what, control, sockets))
}

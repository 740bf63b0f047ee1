//! Passes open sockets from one process to another.
//!
//! The wire format is one message, followed by single bytes that carry the sockets as ancillary data. The calls block
//! up to the socket's timeout, so they must not run on an async thread.

use std::io::{self, Read as _, Write as _};

use prost::Message as _;
use weft_base::platform::{self, BorrowedFd, OwnedFd, UnixStream};

use super::frames::{framed, invalid, unframed_length};
use crate::control::HandOver;

pub(super) fn send_sockets(
    mut to: &UnixStream,
    what: &HandOver,
    sockets: &[BorrowedFd<'_>],
) -> io::Result<()> {
    to.write_all(&framed(what))?;
    platform::send_descriptors(to, sockets)
}

/// Receives the message, control socket and listening sockets sent by [`send_sockets`].
pub(super) fn receive_sockets(
    mut from: &UnixStream,
) -> io::Result<(HandOver, OwnedFd, Vec<OwnedFd>)> {
    let mut head = [0; 4];
    from.read_exact(&mut head)?;
    let mut frame = vec![0; unframed_length(head)?];
    from.read_exact(&mut frame)?;
    let what = HandOver::decode(&frame[..]).map_err(|why| invalid(&why.to_string()))?;
    let mut sockets = platform::receive_descriptors(from, what.passed_sockets.len() + 1)?;
    let control = sockets.remove(0);
    Ok((what, control, sockets))
}

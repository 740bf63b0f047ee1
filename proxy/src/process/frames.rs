//! Length-prefixed message framing for the control socket.
//!
//! Enforces the maximum message size, but does not interpret messages.

use std::io;

use bytes::BytesMut;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// Maximum message size. This is ten times the size of a snapshot with 10,000 upstreams.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// An empty read buffer is freed if its capacity exceeds this size.
const BUFFER_BYTES_KEPT: usize = 16 << 10;

/// Reads framed messages: four bytes of length, big-endian, then the message.
pub(crate) struct ControlFrames<Io> {
    io: Io,
    buffer: BytesMut,
}

impl<Io: AsyncRead + Unpin> ControlFrames<Io> {
    pub(crate) fn into_inner(self) -> Io {
        self.io
    }

    pub(crate) fn new(io: Io) -> Self {
        Self {
            io,
            buffer: BytesMut::new(),
        }
    }

    /// Reads the next message. Returns `None` if the connection was closed. Cancel-safe.
    pub(crate) async fn next<M: Message + Default>(&mut self) -> io::Result<Option<M>> {
        loop {
            if let Some((head, rest)) = self.buffer.split_first_chunk::<4>() {
                let length = u32::from_be_bytes(*head) as usize;
                if length > FRAME_BYTES_MAX {
                    return Err(invalid("a message on the control socket is too long"));
                }
                if rest.len() >= length {
                    let frame = self.buffer.split_to(4 + length);
                    if self.buffer.is_empty() && self.buffer.capacity() > BUFFER_BYTES_KEPT {
                        self.buffer = BytesMut::new();
                    }
                    let message = M::decode(&frame[4..]);
                    return message
                        .map(Some)
                        .map_err(|error| invalid(&error.to_string()));
                }
                // Reserve space for the whole message, to avoid copying the buffer each time it grows.
                let missing = length - rest.len();
                self.buffer.reserve(missing);
            }
            if self.io.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }
}

/// Writes one message.
pub(crate) async fn send(
    io: &mut (impl AsyncWrite + Unpin),
    message: &impl Message,
) -> io::Result<()> {
    io.write_all(&framed(message)).await
}

pub(super) fn framed(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut frame = Vec::with_capacity(4 + length);
    frame.extend_from_slice(&(length as u32).to_be_bytes());
    // Encoding into a vector cannot fail.
    let _ = message.encode(&mut frame);
    frame
}

pub(super) fn unframed_length(head: [u8; 4]) -> io::Result<usize> {
    let length = u32::from_be_bytes(head) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(invalid("a message on the control socket is too long"));
    }
    Ok(length)
}

pub(super) fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

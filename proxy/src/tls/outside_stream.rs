//! An established TLS connection to a client outside the mesh.
//!
//! TLS 1.3 connections use weft's record layer, like tunnels. TLS 1.2 connections use rustls.

use std::cell::RefCell;
use std::fmt;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::records::{READ_BYTES_MIN, RecordLayer};
use super::stream::DirectTlsStream;
use crate::scratch::SCRATCH_BYTES;
use crate::wire::RECORD_BYTES;

/// Maximum number of bytes encrypted per write. This bounds the ciphertext that is buffered for a slow client.
const WRITE_BYTES_MAX: usize = 4 * RECORD_BYTES;

thread_local! {
    /// Plaintext buffer for vectored writes and for reads into a buffer smaller than a record. It is separate from the
    /// scratch buffer, which the caller may already be using.
    static PLAINTEXT: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_BYTES].into_boxed_slice());
}

/// An established connection.
pub(crate) enum OutsideTlsStream<Io> {
    /// Uses weft's record layer. The buffer holds decrypted bytes that did not fit into the caller's buffer.
    Records(Box<RecordLayer<Io>>, BytesMut),
    Rustls(Box<DirectTlsStream<Io>>),
}

impl<Io> OutsideTlsStream<Io> {
    /// Returns the underlying connection.
    pub(crate) const fn io(&self) -> &Io {
        match self {
            Self::Records(records, _) => records.io(),
            Self::Rustls(stream) => stream.io(),
        }
    }
}

impl<Io: fmt::Debug> fmt::Debug for OutsideTlsStream<Io> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("OutsideTlsStream");
        shown.field("io", self.io()).finish_non_exhaustive()
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for OutsideTlsStream<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (records, left) = match self.get_mut() {
            Self::Records(records, left) => (Pin::new(records), left),
            Self::Rustls(stream) => return Pin::new(stream).poll_read(cx, into),
        };
        if !left.is_empty() {
            let count = left.len().min(into.remaining());
            into.put_slice(&left[..count]);
            left.advance(count);
            if left.is_empty() {
                // Free the buffer, so that idle connections hold no memory.
                *left = BytesMut::new();
            }
            return Poll::Ready(Ok(()));
        }
        if into.remaining() >= READ_BYTES_MIN {
            return records.poll_read(cx, into);
        }
        PLAINTEXT.with_borrow_mut(|buffer| {
            let mut opened = ReadBuf::new(buffer);
            ready!(records.poll_read(cx, &mut opened))?;
            let opened = opened.filled();
            let (now, later) = opened.split_at(opened.len().min(into.remaining()));
            into.put_slice(now);
            left.extend_from_slice(later);
            Poll::Ready(Ok(()))
        })
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for OutsideTlsStream<Io> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Records(records, _) => {
                let bytes = &bytes[..bytes.len().min(WRITE_BYTES_MAX)];
                Pin::new(records).poll_write(cx, bytes)
            }
            Self::Rustls(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    /// Encrypts all slices together, so that an HTTP/2 frame header and its payload are sent in one write.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let mut filled = parts.iter().filter(|part| !part.is_empty());
        let first = filled.next();
        let second = filled.next();
        let first: &[u8] = match first {
            Some(part) => part,
            None => &[],
        };
        let records = match this {
            Self::Records(records, _) if second.is_some() => records,
            _ => return Pin::new(this).poll_write(cx, first),
        };
        PLAINTEXT.with_borrow_mut(|buffer| {
            let mut count = 0;
            for part in parts {
                let part = &part[..part.len().min(buffer.len() - count)];
                buffer[count..count + part.len()].copy_from_slice(part);
                count += part.len();
            }
            Pin::new(records).poll_write(cx, &buffer[..count.min(WRITE_BYTES_MAX)])
        })
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self, Self::Records(..))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Records(records, _) => Pin::new(records).poll_flush(cx),
            Self::Rustls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Records(records, _) => Pin::new(records).poll_shutdown(cx),
            Self::Rustls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

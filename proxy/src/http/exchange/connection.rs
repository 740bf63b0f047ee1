//! An HTTP connection with its read buffer and timer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::filter::compress::CompressionPolicy;
use crate::http::connection_timer::ConnectionTimer;
use crate::relay::RelayStream;
use crate::scratch;

/// A connection with a read buffer.
pub struct HttpConnection<Io> {
    pub io: Io,
    /// Bytes that were read but not consumed.
    pub input: BytesMut,
    /// Timer shared by all request timeouts on this connection.
    pub timer: ConnectionTimer,
    /// Compression policy for the response to the current request, or `None` to disable compression.
    pub compression: Option<Arc<CompressionPolicy>>,
}

impl<Io: AsyncRead + Unpin> HttpConnection<Io> {
    /// Wraps `io` with an empty read buffer.
    pub fn new(io: Io) -> Self {
        Self::with_input(io, BytesMut::new())
    }

    /// Wraps `io` with `input` as the initial contents of the read buffer.
    pub fn with_input(io: Io, input: BytesMut) -> Self {
        Self {
            io,
            input,
            timer: ConnectionTimer::default(),
            compression: None,
        }
    }

    /// Performs a single read into the buffer. Returns the number of bytes read, or 0 at end of stream.
    pub fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        scratch::with(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer))?;
            self.input.extend_from_slice(buffer.filled());
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Discards `bytes` consumed bytes. Frees the buffer once it is empty, so that idle connections hold no buffer
    /// memory.
    pub fn used(&mut self, bytes: usize) {
        self.input.advance(bytes);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }
}

impl<Io: AsyncWrite + Unpin> HttpConnection<Io> {
    /// Writes `out` starting at offset `written`, and advances `written` as bytes are accepted.
    pub(super) fn poll_write_out(
        &mut self,
        out: &[u8],
        written: &mut usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while *written < out.len() {
            let count = ready!(Pin::new(&mut self.io).poll_write(cx, &out[*written..]))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            *written += count;
        }
        Poll::Ready(Ok(()))
    }
}

/// Returns the buffered bytes first.
impl<Io: AsyncRead + Unpin> AsyncRead for HttpConnection<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.input.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, into);
        }
        let count = self.input.len().min(into.remaining());
        into.put_slice(&self.input.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for HttpConnection<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match parts {
            // For a single slice, a plain write is cheaper than a vectored write.
            [part] => Pin::new(&mut self.io).poll_write(cx, part),
            parts => Pin::new(&mut self.io).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl<Io: RelayStream> RelayStream for HttpConnection<Io> {
    fn abort(&self) {
        self.io.abort();
    }
}

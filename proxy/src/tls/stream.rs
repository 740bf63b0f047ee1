//! An established rustls connection to a proxy without tunnel support, or to an external client that uses TLS 1.2.
//!
//! The buffers for received, decrypted and encrypted bytes are allocated only while they are needed.

use std::fmt;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_util::io::poll_read_buf;

use super::handshake::{HandshakeStep, PendingWrite, RustlsConnection, TlsOutput, invalid};
use crate::wire::ALPN_PINNING_HTTP;

/// Maximum number of bytes read or written at once: four records.
const BATCH_BYTES: usize = 64 * 1024;

/// An established connection.
pub(crate) struct DirectTlsStream<Io> {
    io: Io,
    connection: RustlsConnection,
    received: BytesMut,
    output: TlsOutput,
    /// True until any bytes that arrived together with the handshake have been decrypted.
    is_fresh: bool,
    has_ended: bool,
    has_sent_close_notify: bool,
}

impl<Io: fmt::Debug> fmt::Debug for DirectTlsStream<Io> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("DirectTlsStream");
        shown.field("io", &self.io).finish_non_exhaustive()
    }
}

impl<Io> DirectTlsStream<Io> {
    pub(super) fn new(io: Io, connection: RustlsConnection, received: BytesMut) -> Self {
        Self {
            io,
            connection,
            received,
            output: TlsOutput::default(),
            is_fresh: true,
            has_ended: false,
            has_sent_close_notify: false,
        }
    }

    /// Returns the underlying connection.
    pub(crate) const fn io(&self) -> &Io {
        &self.io
    }

    /// Returns `true` if the peer dedicates a connection to one client once it has carried a login.
    pub(crate) fn peer_pins_logins(&self) -> bool {
        self.connection.common().alpn_protocol() == Some(ALPN_PINNING_HTTP)
    }

    /// Decrypts any received bytes, and encrypts the pending write.
    fn process_records(&mut self, write: PendingWrite<'_>) -> io::Result<()> {
        loop {
            let (done_with, step) =
                self.connection
                    .step(&mut self.received, write, &mut self.output);
            self.received.advance(done_with);
            match step.map_err(invalid)? {
                HandshakeStep::Again | HandshakeStep::Send => {}
                HandshakeStep::Ended => {
                    let was_known = std::mem::replace(&mut self.has_ended, true);
                    match write {
                        PendingWrite::Nothing => return Ok(()),
                        // The peer may still read after its close_notify.
                        PendingWrite::Bytes(_) | PendingWrite::CloseNotify if !was_known => {}
                        _ => return Err(io::ErrorKind::BrokenPipe.into()),
                    }
                }
                HandshakeStep::Written => return Ok(()),
                // This state only occurs during a handshake, so it is an error here.
                HandshakeStep::Read => return Err(io::ErrorKind::InvalidData.into()),
            }
        }
    }
}

impl<Io: AsyncWrite + Unpin> DirectTlsStream<Io> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let out = &mut self.output.out;
        while !out.is_empty() {
            let count = ready!(Pin::new(&mut self.io).poll_write(cx, out))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            out.advance(count);
        }
        *out = BytesMut::new();
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for DirectTlsStream<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        loop {
            let opened = &mut this.output.opened;
            if !opened.is_empty() {
                let count = opened.len().min(into.remaining());
                into.put_slice(&opened[..count]);
                opened.advance(count);
                if opened.is_empty() {
                    *opened = BytesMut::new();
                }
                return Poll::Ready(Ok(()));
            }
            if this.has_ended {
                return Poll::Ready(Ok(()));
            }
            if std::mem::take(&mut this.is_fresh) {
                // Decrypt any data that arrived together with the last handshake message.
                this.process_records(PendingWrite::Nothing)?;
                continue;
            }
            if this.received.is_empty() {
                this.received = BytesMut::new();
            }
            this.received.reserve(BATCH_BYTES);
            let io = Pin::new(&mut this.io);
            match poll_read_buf(io, cx, &mut this.received) {
                // EOF without `close_notify` is an error, because the data may be truncated.
                Poll::Ready(Ok(0)) => {
                    return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                }
                Poll::Ready(received) => received?,
                Poll::Pending => {
                    if this.received.is_empty() {
                        this.received = BytesMut::new();
                    }
                    return Poll::Pending;
                }
            };
            this.process_records(PendingWrite::Nothing)?;
        }
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for DirectTlsStream<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        let piece = &bytes[..bytes.len().min(BATCH_BYTES)];
        self.process_records(PendingWrite::Bytes(piece))?;
        // Send as much as possible now. Any remainder is sent before the next write.
        if let Poll::Ready(Err(error)) = self.poll_send(cx) {
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(piece.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !std::mem::replace(&mut self.has_sent_close_notify, true) {
            self.process_records(PendingWrite::CloseNotify)?;
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

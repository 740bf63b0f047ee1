//! Non-blocking sockets for connections to and from applications: TCP, Unix sockets, and TLS for programs outside the
//! mesh.
//!
//! A socket does no buffering, except for bytes that were read and then pushed back to be replayed.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut, BytesMut};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::io::poll_read_buf;
use weft_base::platform;
use weft_base::platform::async_unix::UnixStream;

use crate::tls::OutsideTlsStream;

/// Maximum number of unsent bytes that the kernel queues once [`AppSocket::limit_unsent_bytes`] has been called.
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// A connected socket.
#[derive(Debug)]
pub enum AppSocket {
    /// A TCP connection, usually over loopback.
    Tcp(TcpStream),
    /// A Unix socket, configured with Consul's `local_bind_socket_path` or `socket_path`.
    Unix(UnixStream),
    /// A TLS connection to or from a program outside the mesh.
    Tls(Box<PublicTlsStream>),
    /// A connection that replays previously read bytes before reading from the socket.
    Replayed(Box<ReplayedSocket>),
}

/// A TLS connection to or from a program outside the mesh.
#[derive(Debug)]
pub struct PublicTlsStream(OutsideTlsStream<TcpStream>);

/// A connection with pushed-back bytes, which subsequent reads return first.
#[derive(Debug)]
pub struct ReplayedSocket {
    bytes: BytesMut,
    connection: AppSocket,
}

impl ReplayedSocket {
    /// Copies pushed-back bytes to `into` and returns the number of bytes copied. Returns `None` if there is nothing
    /// left to replay.
    fn copy(&mut self, into: &mut impl BufMut) -> Option<usize> {
        if self.bytes.is_empty() {
            return None;
        }
        let count = self.bytes.len().min(into.remaining_mut());
        into.put_slice(&self.bytes[..count]);
        self.bytes.advance(count);
        if self.bytes.is_empty() {
            self.bytes = BytesMut::new();
        }
        Some(count)
    }
}

impl From<TcpStream> for AppSocket {
    fn from(stream: TcpStream) -> Self {
        // Nagle's algorithm would only add latency: each write contains everything that was available.
        let _ = stream.set_nodelay(true);
        Self::Tcp(stream)
    }
}

impl From<UnixStream> for AppSocket {
    fn from(stream: UnixStream) -> Self {
        Self::Unix(stream)
    }
}

impl From<OutsideTlsStream<TcpStream>> for AppSocket {
    fn from(stream: OutsideTlsStream<TcpStream>) -> Self {
        Self::Tls(Box::new(PublicTlsStream(stream)))
    }
}

impl AppSocket {
    /// Pushes back the most recently read `bytes`, so that subsequent reads return them again.
    pub(crate) fn replay(self, mut bytes: BytesMut) -> Self {
        match self {
            Self::Replayed(mut replayed) => {
                // Some bytes of an earlier replay may be unread.
                bytes.extend_from_slice(&replayed.bytes);
                replayed.bytes = bytes;
                Self::Replayed(replayed)
            }
            connection if bytes.is_empty() => connection,
            connection => Self::Replayed(Box::new(ReplayedSocket { bytes, connection })),
        }
    }

    /// Reads available bytes into the spare capacity of `into`. Returns 0 at end of stream.
    pub(crate) fn poll_append(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut impl BufMut,
    ) -> Poll<io::Result<usize>> {
        // Unlike the `try_` methods, `poll_read_buf` clears readiness after a short read, which avoids an extra read
        // that would return no data.
        match self {
            Self::Tcp(stream) => poll_read_buf(Pin::new(stream), cx, into),
            Self::Unix(stream) => poll_read_buf(Pin::new(stream), cx, into),
            Self::Tls(stream) => poll_read_buf(Pin::new(&mut stream.0), cx, into),
            Self::Replayed(replayed) => match replayed.copy(into) {
                Some(count) => Poll::Ready(Ok(count)),
                None => replayed.connection.poll_append(cx, into),
            },
        }
    }

    /// Returns the peer address, or `None` for a Unix socket.
    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.tcp_stream()?.peer_addr().ok()
    }

    pub(crate) fn is_tls(&self) -> bool {
        match self {
            Self::Tcp(_) | Self::Unix(_) => false,
            Self::Tls(_) => true,
            Self::Replayed(replayed) => replayed.connection.is_tls(),
        }
    }

    fn tcp_stream(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Unix(_) => None,
            Self::Tls(stream) => Some(stream.0.io()),
            Self::Replayed(replayed) => replayed.connection.tcp_stream(),
        }
    }

    /// Limits the unsent bytes queued in the kernel, so that a slow reader applies backpressure to writes. By default,
    /// the kernel accepts megabytes at once.
    pub(crate) fn limit_unsent_bytes(&self) {
        if let Some(stream) = self.tcp_stream() {
            let _ = platform::limit_unsent_bytes(stream, UNSENT_BYTES_MAX);
        }
    }

    /// See [`RelayStream::unread_bytes`](crate::relay::RelayStream::unread_bytes).
    pub(crate) fn queued_bytes(&self) -> Option<u64> {
        let stream = self.tcp_stream()?;
        weft_capture::unread_bytes(stream.local_addr().ok()?, stream.peer_addr().ok()?)
    }

    /// Returns `true` if the next read would return data, EOF or an error instead of blocking.
    pub(crate) fn has_unread_input(&self) -> bool {
        let socket = match self {
            Self::Tcp(stream) => SockRef::from(stream),
            Self::Unix(stream) => SockRef::from(stream),
            Self::Tls(stream) => SockRef::from(stream.0.io()),
            Self::Replayed(replayed) => return replayed.connection.has_unread_input(),
        };
        is_readable(&socket)
    }

    /// Writes as much of `parts` as possible without blocking. Always returns `WouldBlock` for TLS connections, because
    /// a TLS write must be followed by a flush.
    pub(crate) fn try_write(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self, parts) {
            (Self::Tcp(stream), [part]) => stream.try_write(part),
            (Self::Tcp(stream), parts) => stream.try_write_vectored(parts),
            (Self::Unix(stream), parts) => stream.try_write_vectored(parts),
            (Self::Tls(_), _) => Err(io::ErrorKind::WouldBlock.into()),
            (Self::Replayed(replayed), parts) => replayed.connection.try_write(parts),
        }
    }

    /// Shuts down the write half of the connection. Errors are ignored, because they indicate that the peer has already
    /// closed the connection.
    pub(crate) fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let _ = match self {
            Self::Tcp(stream) => SockRef::from(&*stream).shutdown(Shutdown::Write),
            Self::Unix(stream) => SockRef::from(&*stream).shutdown(Shutdown::Write),
            Self::Tls(stream) => ready!(Pin::new(&mut stream.0).poll_shutdown(cx)),
            Self::Replayed(replayed) => return replayed.connection.poll_finish(cx),
        };
        Poll::Ready(())
    }

    /// Configures the socket to send a TCP reset on close, so that the peer does not mistake truncated data for a
    /// complete stream.
    pub(crate) fn abort_on_close(&self) {
        match self {
            Self::Tcp(stream) => {
                let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
            }
            Self::Tls(stream) => {
                let _ = SockRef::from(stream.0.io()).set_linger(Some(Duration::ZERO));
            }
            Self::Unix(_) => {}
            Self::Replayed(replayed) => replayed.connection.abort_on_close(),
        }
    }
}

impl AsyncRead for AppSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Tls(stream) => Pin::new(&mut stream.0).poll_read(cx, into),
            Self::Replayed(replayed) => match replayed.copy(into) {
                Some(_) => Poll::Ready(Ok(())),
                None => Pin::new(&mut replayed.connection).poll_read(cx, into),
            },
        }
    }
}

impl AsyncWrite for AppSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(&mut stream.0).poll_write(cx, bytes),
            Self::Replayed(replayed) => Pin::new(&mut replayed.connection).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Unix(stream) => Pin::new(stream).poll_write_vectored(cx, parts),
            Self::Tls(stream) => Pin::new(&mut stream.0).poll_write_vectored(cx, parts),
            Self::Replayed(replayed) => {
                Pin::new(&mut replayed.connection).poll_write_vectored(cx, parts)
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Unix(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.0.is_write_vectored(),
            Self::Replayed(replayed) => replayed.connection.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tls(stream) => Pin::new(&mut stream.0).poll_flush(cx),
            Self::Replayed(replayed) => Pin::new(&mut replayed.connection).poll_flush(cx),
            Self::Tcp(_) | Self::Unix(_) => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_finish(cx).map(Ok)
    }
}

/// Returns `true` if the next read would return data, EOF or an error instead of blocking.
pub(crate) fn is_readable(socket: &SockRef<'_>) -> bool {
    let peeked = socket.peek(&mut [MaybeUninit::uninit()]);
    !peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

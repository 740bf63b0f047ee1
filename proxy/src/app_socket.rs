//! Connections to and from applications: TCP or Unix sockets with non-blocking reads and writes, and TLS connections to
//! and from programs outside the mesh.
//!
//! Owns: one connected socket, and bytes that were read from it and put back. Never: buffers anything else.

use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BufMut, BytesMut};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::io::poll_read_buf;
use weft_base::platform;

use crate::tls::OutsideTlsStream;

/// Maximum number of bytes that wait in the kernel for room at the peer, after [`AppSocket::limit_unsent_bytes`].
const UNSENT_BYTES_MAX: u32 = 64 * 1024;

/// A connected socket.
#[derive(Debug)]
pub enum AppSocket {
    /// Usually loopback.
    Tcp(TcpStream),
    /// Consul's `local_bind_socket_path` and `socket_path`.
    Unix(UnixStream),
    /// To or from a program outside the mesh.
    Tls(Box<PublicTlsStream>),
    /// A connection whose first bytes are read a second time.
    Replayed(Box<ReplayedSocket>),
}

/// A TLS connection to or from a program outside the mesh.
#[derive(Debug)]
pub struct PublicTlsStream(OutsideTlsStream<TcpStream>);

/// A connection with bytes that were put back and are returned by the next reads.
#[derive(Debug)]
pub struct ReplayedSocket {
    bytes: BytesMut,
    connection: AppSocket,
}

impl ReplayedSocket {
    /// Copies bytes that were put back, and returns their number; `None`: none are left.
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
    /// Puts back `bytes`, which were the last ones read: the next reads return them again.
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

    /// Appends the bytes that have arrived, up to the capacity of `into`; 0 means end of stream.
    pub(crate) fn poll_append(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut impl BufMut,
    ) -> Poll<io::Result<usize>> {
        // Unlike the `try_` methods, these clear the readiness after a short read, which saves a read that returns
        // nothing.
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

    /// Address of the peer; `None` for Unix sockets.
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

    /// Makes writes follow the pace of a slow reader. By default, the kernel accepts megabytes at once.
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

    /// Whether the kernel has data, the end of the stream or an error for the next read.
    pub(crate) fn has_unread_input(&self) -> bool {
        let socket = match self {
            Self::Tcp(stream) => SockRef::from(stream),
            Self::Unix(stream) => SockRef::from(stream),
            Self::Tls(stream) => SockRef::from(stream.0.io()),
            Self::Replayed(replayed) => return replayed.connection.has_unread_input(),
        };
        let peeked = socket.peek(&mut [MaybeUninit::uninit()]);
        !peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Writes as much of `parts` as the socket accepts without blocking. TLS connections accept nothing here, because
    /// they must be flushed afterwards.
    pub(crate) fn try_write(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match (self, parts) {
            (Self::Tcp(stream), [part]) => stream.try_write(part),
            (Self::Tcp(stream), parts) => stream.try_write_vectored(parts),
            (Self::Unix(stream), parts) => stream.try_write_vectored(parts),
            (Self::Tls(_), _) => Err(io::ErrorKind::WouldBlock.into()),
            (Self::Replayed(replayed), parts) => replayed.connection.try_write(parts),
        }
    }

    /// Closes the connection for writing. Errors are ignored: the peer has closed the connection already then, and needs
    /// no notice.
    pub(crate) fn poll_finish(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let _ = match self {
            Self::Tcp(stream) => SockRef::from(&*stream).shutdown(Shutdown::Write),
            Self::Unix(stream) => SockRef::from(&*stream).shutdown(Shutdown::Write),
            Self::Tls(stream) => ready!(Pin::new(&mut stream.0).poll_shutdown(cx)),
            Self::Replayed(replayed) => return replayed.connection.poll_finish(cx),
        };
        Poll::Ready(())
    }

    /// Makes closing the socket send a reset, so that the peer does not take the data for complete.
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

//! TCP connections that can move to another runtime after they are accepted.
//!
//! The socket is re-registered with the runtime that uses it. Without that, every message would wake a thread of the
//! original runtime just to wake the other runtime.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use weft_base::platform::AsFd as _;

/// An accepted TCP connection.
pub struct MovableSocket {
    tcp: TcpStream,
    moves: SocketMove,
}

/// Handle for requesting that a socket be re-registered with the next runtime that polls it.
#[derive(Clone, Default)]
pub(super) struct SocketMove(Arc<AtomicBool>);

impl SocketMove {
    pub(super) fn request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl MovableSocket {
    pub(super) fn new(tcp: TcpStream, moves: SocketMove) -> Self {
        Self { tcp, moves }
    }

    /// Returns the client's address.
    ///
    /// # Errors
    ///
    /// Fails if the connection is closed.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.peer_addr()
    }

    /// Returns the socket, after re-registering it with the current runtime if a move was requested.
    fn registered_socket(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        if self.moves.0.load(Ordering::Relaxed) {
            self.moves.0.store(false, Ordering::Relaxed);
            let same = self.tcp.as_fd().try_clone_to_owned()?;
            self.tcp = TcpStream::from_std(same.into())?;
        }
        Ok(Pin::new(&mut self.tcp))
    }
}

impl From<TcpStream> for MovableSocket {
    /// Wraps a socket that never moves to another runtime.
    fn from(tcp: TcpStream) -> Self {
        Self::new(tcp, SocketMove::default())
    }
}

impl AsyncRead for MovableSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.registered_socket()?.poll_read(cx, into)
    }
}

impl AsyncWrite for MovableSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.registered_socket()?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.registered_socket()?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.tcp.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.registered_socket()?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.registered_socket()?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn moved_socket_outlives_accepting_runtime() {
        let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
        let first = runtime();
        let second = runtime();
        let moves = SocketMove::default();
        let (mut client, mut accepted) = first.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let client = TcpStream::connect(listener.local_addr().unwrap());
            let (client, accepted) = tokio::join!(client, listener.accept());
            let mut accepted = MovableSocket::new(accepted.unwrap().0, moves.clone());
            let mut client = client.unwrap();
            client.write_all(b"ab").await.unwrap();
            assert_eq!(accepted.read_u8().await.unwrap(), b'a');
            (client.into_std().unwrap(), accepted)
        });
        moves.request();
        second.block_on(async {
            assert_eq!(accepted.read_u8().await.unwrap(), b'b');
        });
        drop(first);
        let echo = second.spawn(async move {
            let byte = accepted.read_u8().await.unwrap();
            accepted.write_u8(byte + 1).await.unwrap();
        });
        client.set_nonblocking(false).unwrap();
        std::io::Write::write_all(&mut client, b"c").unwrap();
        second.block_on(echo).unwrap();
        let mut answer = [0];
        std::io::Read::read_exact(&mut client, &mut answer).unwrap();
        assert_eq!(answer, *b"d");
    }
}

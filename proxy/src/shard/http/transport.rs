//! Transports for HTTP/1 requests.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::app_socket::{AppSocket, is_readable};
use crate::http::http2::{Http1OverHttp2, MissingResponse};
use crate::relay::RelayStream;
use crate::tls::{BackendTlsStream, DirectTlsStream};
use crate::tunnel::StreamPipe;
use crate::wire::ResetReason;

/// A connection that carries HTTP/1 requests one after the other.
pub(in super::super) enum HttpTransport {
    /// A connection to an application.
    Local(AppSocket),
    /// A tunnel stream to another proxy.
    Pipe(StreamPipe),
    /// A TLS connection to another proxy without tunnel support.
    Direct(Box<DirectTlsStream<TcpStream>>),
    /// A gateway's TLS connection to the application of a backend.
    Backend(Box<BackendTlsStream>),
    /// An HTTP/2 connection, using one stream per request.
    Http2(Http1OverHttp2),
}

impl HttpTransport {
    /// Wraps a new HTTP/1 connection to an application.
    pub(super) fn local(socket: AppSocket) -> Self {
        // Keep the send buffer small so that writes reflect real progress, because each body write restarts the
        // response timeout.
        socket.limit_unsent_bytes();
        Self::Local(socket)
    }

    /// Returns `true` if an idle connection to an application has pending input, such as EOF.
    pub(in crate::shard) fn has_unread_input(&self) -> bool {
        match self {
            Self::Local(socket) => socket.has_unread_input(),
            Self::Backend(stream) => is_readable(&SockRef::from(match stream.io() {
                Either::Left(socket) => socket,
                Either::Right(in_mesh) => in_mesh.io(),
            })),
            Self::Pipe(_) | Self::Direct(_) | Self::Http2(_) => false,
        }
    }

    /// Returns `true` if a failed write guarantees that nothing was sent. With TLS, some records may already have been
    /// sent.
    pub(super) fn fails_before_sending(&self) -> bool {
        match self {
            Self::Local(socket) => !socket.is_tls(),
            Self::Pipe(_) => true,
            Self::Direct(_) | Self::Backend(_) | Self::Http2(_) => false,
        }
    }

    /// Returns `true` if the peer reported that it did not process the request. Only meaningful after a failure without
    /// a response.
    pub(super) fn was_unprocessed(&self) -> bool {
        match self {
            Self::Http2(requests) => requests.unanswered() == MissingResponse::Unprocessed,
            // These two reasons are only used for streams that were never accepted.
            Self::Pipe(pipe) => matches!(
                pipe.reset(),
                Some(ResetReason::Drained | ResetReason::Limit)
            ),
            Self::Local(_) | Self::Direct(_) | Self::Backend(_) => false,
        }
    }

    /// Returns `true` if the peer may have closed the idle connection before the request arrived. Only meaningful after
    /// a failure without a response.
    pub(super) fn may_have_been_closed(&self) -> bool {
        match self {
            Self::Http2(requests) => requests.unanswered() == MissingResponse::Lost,
            Self::Local(_) | Self::Pipe(_) | Self::Direct(_) | Self::Backend(_) => true,
        }
    }

    /// Returns `true` if another request can be sent, i.e. the underlying connection is not closing and the peer is
    /// responsive.
    pub(in crate::shard) fn is_reusable(&self) -> bool {
        match self {
            Self::Pipe(pipe) => pipe.accepts_more_requests(),
            Self::Http2(requests) => requests.accepts_more_requests(),
            Self::Local(_) | Self::Direct(_) | Self::Backend(_) => true,
        }
    }
}

/// Evaluates an expression on the inner connection of any `HttpTransport` variant.
macro_rules! each {
    ($carried:expr, $io:ident => $run:expr) => {
        match $carried.get_mut() {
            HttpTransport::Local($io) => $run,
            HttpTransport::Pipe($io) => $run,
            HttpTransport::Direct($io) => $run,
            HttpTransport::Backend($io) => $run,
            HttpTransport::Http2($io) => $run,
        }
    };
}

impl AsyncRead for HttpTransport {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        each!(self, io => Pin::new(io).poll_read(cx, into))
    }
}

impl AsyncWrite for HttpTransport {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        each!(self, io => Pin::new(io).poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, io => Pin::new(io).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, io => Pin::new(io).poll_shutdown(cx))
    }
}

impl RelayStream for HttpTransport {
    fn abort(&self) {
        // The other transports need no explicit abort, because dropping them does not signal a clean close.
        if let Self::Local(local) = self {
            local.abort();
        }
    }

    fn unread_bytes(&self) -> Option<u64> {
        match self {
            Self::Local(socket) => socket.unread_bytes(),
            Self::Pipe(_) | Self::Direct(_) | Self::Backend(_) | Self::Http2(_) => None,
        }
    }
}

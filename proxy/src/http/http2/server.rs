//! HTTP/2 connections from applications.

use std::future::poll_fn;
use std::rc::Rc;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};

use super::received::{
    CONNECTION_WINDOW, ConnectionWindows, MeteredConnection, PeerDistance, ReceivedData,
    SMALL_FRAME_BUDGET, STREAM_WINDOW,
};
use super::request_stream::Http2RequestStream;
use crate::config::HttpSettings;
use crate::http::head::RequestHead;

/// Default maximum number of concurrent streams per connection.
pub const STREAMS_MAX: u32 = 1_024;
/// Maximum number of streams that may be reset before being accepted. Protects against rapid reset attacks
/// (CVE-2023-44487).
const PENDING_ACCEPT_RESETS_MAX: usize = 20;

/// Serves an HTTP/2 connection from an application.
///
/// Each request is wrapped as a separate HTTP/1 connection and passed to `open`. When the `shutdown_signal` future
/// completes, the connection is shut down gracefully with GOAWAY.
pub async fn serve<Io>(
    io: Io,
    http: HttpSettings,
    distance: PeerDistance,
    open: impl Fn(Http2RequestStream),
    shutdown_signal: impl Future<Output = ()>,
) where
    Io: AsyncRead + AsyncWrite + Unpin,
{
    let limit = RequestHead {
        bytes_max: http.head_bytes_max,
        ..RequestHead::default()
    };
    let limit = u32::try_from(limit.size_limit()).unwrap_or(u32::MAX);
    let received = Rc::<ReceivedData>::default();
    let handshake = h2::server::Builder::new()
        .max_concurrent_streams(if http.streams_max == 0 {
            STREAMS_MAX
        } else {
            http.streams_max
        })
        .max_header_list_size(limit)
        .initial_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_pending_accept_reset_streams(PENDING_ACCEPT_RESETS_MAX)
        .data_frame_budget(SMALL_FRAME_BUDGET)
        .handshake::<_, Bytes>(MeteredConnection {
            io,
            data: received.clone(),
        });
    // If the handshake fails with a protocol error, `h2` has already notified the client.
    let Ok(mut connection) = handshake.await else {
        return;
    };
    tokio::pin!(shutdown_signal);
    let mut is_shutting_down = false;
    let mut windows = ConnectionWindows::new(received.clone(), connection.ping_pong(), distance);
    loop {
        let accepted = poll_fn(|cx| {
            let mut is_window_at_risk = false;
            if let Some(sizes) = windows.update(cx) {
                connection.set_target_window_size(sizes.connection);
                if sizes
                    .stream
                    .is_some_and(|size| connection.set_initial_window_size(size).is_ok())
                {
                    windows.announced();
                }
                is_window_at_risk = sizes.is_window_at_risk;
            }
            if !is_shutting_down
                && (is_window_at_risk || shutdown_signal.as_mut().poll(cx).is_ready())
            {
                // In-flight requests continue, and the client opens a new connection for further requests.
                connection.graceful_shutdown();
                is_shutting_down = true;
            }
            connection.poll_accept(cx)
        })
        .await;
        let Some(Ok((request, responder))) = accepted else {
            return;
        };
        open(Http2RequestStream::new(request, responder, &received));
    }
}

//! A single HTTP/2 connection to a server.
//!
//! Configures the connection and reports whether a failed request was sent. Server selection and retries are handled by
//! the caller.

use std::io;
use std::time::Duration;

use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

use crate::config::ServerStream;
use crate::liveness::ServerLiveness;
use crate::shared_request_state::SharedRequestStream;

/// Per-stream flow-control window, which limits the unread data in flight for one response.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// Flow-control window of the connection. It is large, so that slow readers do not block the other responses.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// Interval between HTTP/2 pings while a call is in flight.
const PING_AFTER: Duration = Duration::from_secs(5);
/// Timeout for the response to a ping.
const PING_LIMIT: Duration = Duration::from_secs(5);

/// An open connection to a server, shared between clones.
#[derive(Clone)]
pub(crate) struct ServerConnection {
    sender: SendRequest<Body>,
    /// Cancelled when the server is considered unreachable or the connection has closed.
    pub(crate) lost: CancellationToken,
    /// Stream that batches several small requests into one message.
    pub(crate) requests: SharedRequestStream,
    liveness_checker: ServerLiveness,
}

/// The reason that a request received no response.
#[derive(Debug)]
pub(crate) enum SendFailure {
    /// The request was not executed.
    NotSent(String),
    /// The request may have been executed.
    Sent(String),
}

impl ServerConnection {
    /// Performs the HTTP/2 handshake. The connection remains open until all clones are dropped and all in-flight calls
    /// complete.
    pub(crate) async fn begin(stream: Box<dyn ServerStream>) -> io::Result<Self> {
        let begun = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_LIMIT)
            .handshake(TokioIo::new(stream))
            .await;
        let (sender, connection) = begun.map_err(io::Error::other)?;
        let lost = CancellationToken::new();
        let ended = lost.clone();
        tokio::spawn(async move {
            if let Err(cause) = connection.await {
                tracing::debug!(error = %cause, "a connection to a server ended");
            }
            ended.cancel();
        });
        Ok(Self {
            liveness_checker: ServerLiveness::new(sender.clone()),
            sender,
            lost,
            requests: SharedRequestStream::default(),
        })
    }

    /// Returns the liveness checker for this connection's server.
    pub(crate) fn liveness_checker(&self) -> ServerLiveness {
        self.liveness_checker.clone()
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost.is_cancelled() || self.sender.is_closed()
    }

    /// Sends a request and waits for the response's headers.
    pub(crate) async fn send(
        &mut self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, SendFailure> {
        // Mark the request as HTTP/1.1 so that it can be sent without `:authority`, like a forwarded HTTP/1 request.
        // The server does not need that header.
        *request.version_mut() = Version::HTTP_11;
        if let Err(cause) = self.sender.ready().await {
            return Err(SendFailure::NotSent(describe(&cause)));
        }
        let answered = self.sender.try_send_request(request).await;
        self.liveness_checker.record_response();
        answered.map_err(|mut failed| {
            let unsent = failed.take_message().is_some() || was_refused(failed.error());
            let text = describe(failed.error());
            if unsent {
                SendFailure::NotSent(text)
            } else {
                SendFailure::Sent(text)
            }
        })
    }
}

/// Returns `true` if the server reported that it did not process the request (REFUSED_STREAM or GOAWAY, RFC 9113 §8.7).
fn was_refused(error: &hyper::Error) -> bool {
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        if let Some(h2) = cause.downcast_ref::<h2::Error>() {
            // h2 reports a graceful GOAWAY as an error only on streams that the server did not accept.
            let is_too_late =
                h2.is_go_away() && h2.is_remote() && h2.reason() == Some(h2::Reason::NO_ERROR);
            return is_too_late || h2.reason() == Some(h2::Reason::REFUSED_STREAM);
        }
        source = cause.source();
    }
    false
}

fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

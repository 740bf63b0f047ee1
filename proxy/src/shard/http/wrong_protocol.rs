//! Detects when an application does not use its service's declared protocol, and builds a helpful error message.

use super::{ErrorResponse, HttpTransport};
use crate::http::exchange::{ExchangeError, HttpConnection};
use crate::http::head::MessageRefusal;
use crate::http::protocol_detection::{DetectedProtocol, WRONG_PROTOCOL};
use crate::observe::telemetry::ServicePair;

/// Returns the peer's protocol if the exchange failed because of a protocol mismatch. Returns `None` if the failure had
/// another cause or part of the response was already forwarded.
pub(super) fn other_protocol(
    error: &ExchangeError,
    connection: &HttpConnection<HttpTransport>,
) -> Option<DetectedProtocol> {
    let (found, expected) = match (error, &connection.io) {
        (ExchangeError::Upstream { begun: false, .. }, HttpTransport::Http2(requests)) => {
            (requests.detected_protocol(), DetectedProtocol::Http2)
        }
        (ExchangeError::MalformedResponse { begun: false, .. }, HttpTransport::Http2(_)) => {
            return None;
        }
        (
            ExchangeError::Upstream { begun: false, .. }
            | ExchangeError::MalformedResponse { begun: false, .. },
            _,
        ) => {
            let found = DetectedProtocol::of_server(&connection.input);
            (found, DetectedProtocol::Http1)
        }
        _ => return None,
    };
    (found != expected).then_some(found)
}

impl ErrorResponse {
    /// Builds the error response for when the application of service `name` uses the unexpected protocol `found`.
    pub(super) fn wrong_protocol(name: &str, uses_http2: bool, found: DetectedProtocol) -> Self {
        let (declared, expected, other) = if uses_http2 {
            ("http2 or grpc", "HTTP/2", "http")
        } else {
            ("http", "HTTP", "http2 or grpc")
        };
        let set = "set Protocol of its service-defaults to";
        let what = match found {
            DetectedProtocol::Tls => "expects TLS: configure it to accept plain connections, \
                                    because the proxies encrypt them"
                .to_owned(),
            DetectedProtocol::Http1 | DetectedProtocol::Http2 => {
                format!("does not answer in {expected}: {set} {other}")
            }
            DetectedProtocol::Other => {
                format!("does not answer in {expected}: {set} the protocol that it speaks")
            }
            DetectedProtocol::Nothing => format!(
                "closes the connection without an answer in {expected}: if it speaks another \
                 protocol, {set} that"
            ),
        };
        let detail = format!("{name} is declared as {declared}, but its application {what}");
        Self::new(502, WRONG_PROTOCOL, detail)
    }

    /// Builds the error response for a request that could not be parsed. `pair` identifies the caller and the
    /// destination.
    pub(super) fn unreadable(refusal: MessageRefusal, pair: &ServicePair) -> Self {
        if refusal.reason != WRONG_PROTOCOL {
            return refusal.into();
        }
        let source = &pair.source;
        let destination = &pair.destination;
        let detail = format!(
            "{destination} is declared with an HTTP protocol, but the application of {source} {}",
            refusal.detail
        );
        Self::new(refusal.status, refusal.reason, detail)
    }
}

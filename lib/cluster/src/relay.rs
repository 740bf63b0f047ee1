//! HTTP requests that a client agent forwards to a server.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};

/// Header containing the original client's address in a forwarded request. Servers accept it only on connections from
/// agents.
pub const CLIENT_HEADER: HeaderName = HeaderName::from_static("x-weft-client");
/// Header containing the node name of the forwarding agent. Like [`CLIENT_HEADER`], it is accepted only from agents.
pub const NODE_HEADER: HeaderName = HeaderName::from_static("x-weft-node");

/// Header names that appear in most batched reads. These are decoded without allocating.
static FREQUENT_NAMES: [HeaderName; 10] = [
    CLIENT_HEADER,
    NODE_HEADER,
    HeaderName::from_static("x-weft-hold"),
    HeaderName::from_static("x-consul-token"),
    HeaderName::from_static("x-consul-index"),
    HeaderName::from_static("x-consul-knownleader"),
    HeaderName::from_static("x-consul-lastcontact"),
    HeaderName::from_static("x-consul-effective-consistency"),
    HeaderName::from_static("x-consul-default-acl-policy"),
    HeaderName::from_static("x-cache"),
];

/// An HTTP request to forward to a server.
pub struct RelayCall {
    /// Method, path, query and the headers that the server needs.
    pub head: http::request::Parts,
    pub body: RelayBody,
    /// Timeout for receiving the response headers.
    pub limit: RelayTimeout,
}

/// gRPC metadata key that a server sets to advertise support for writes in batched requests.
pub const SHARED_WRITES_METADATA: &str = "x-weft-writes";

/// The body of a [`RelayCall`].
#[derive(Debug)]
pub enum RelayBody {
    /// A buffered body, which can be resent if no server accepted it.
    Whole(Bytes),
    /// A body streamed from the client, which can be sent only once.
    Streamed(hyper::body::Incoming),
}

/// Timeout for receiving the response headers of a [`RelayCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelayTimeout {
    /// The default timeout for non-blocking requests.
    Ordinary,
    /// The wait time of a blocking query plus the default timeout.
    Blocking(Duration),
    /// No timeout, as long as the server responds to probes.
    Unlimited,
}

/// The body of a server's response, streamed as it arrives.
pub type RelayedBody = http_body_util::combinators::UnsyncBoxBody<Bytes, std::io::Error>;

/// The reason that a [`RelayCall`] received no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RelayError {
    /// No server is known. Nothing was sent.
    #[error("No known Consul servers")]
    NoServers,
    /// No server accepted the request in time. Nothing was executed; safe to retry.
    #[error("{0}")]
    NotSent(String),
    /// The request was sent, but there was no response. It may have been executed.
    #[error("{0}")]
    Unknown(String),
    /// The request was sent, but there was no response. The request is idempotent, so it is safe to retry.
    #[error("{0}")]
    Unanswered(String),
    /// Too many requests are in flight. Nothing was sent; retry later.
    #[error("{0}")]
    TooMany(String),
    /// The client's request body ended early.
    #[error("The request body ended early")]
    Body,
}

/// Forwards requests from a client agent to the HTTP API of a server.
#[async_trait]
pub trait RequestRelay: Send + Sync + 'static {
    /// Forwards the request and returns the server's response unchanged.
    async fn relay(&self, call: RelayCall) -> Result<http::Response<RelayedBody>, RelayError>;
}

/// Encodes the headers of a batched request or response as newline-terminated `name:value` lines.
#[must_use]
pub fn encode_headers(headers: &HeaderMap) -> Bytes {
    let mut block = Vec::with_capacity(512);
    for (name, value) in headers {
        block.extend_from_slice(name.as_str().as_bytes());
        block.push(b':');
        block.extend_from_slice(value.as_bytes());
        block.push(b'\n');
    }
    block.into()
}

/// Decodes a block produced by [`encode_headers`], without copying the values. Returns `None` if the block is invalid.
#[must_use]
pub fn decode_headers(block: &Bytes) -> Option<HeaderMap> {
    let count = block.iter().filter(|byte| **byte == b'\n').count();
    let mut headers = HeaderMap::try_with_capacity(count).ok()?;
    let lines = block.split(|byte| *byte == b'\n');
    for line in lines.filter(|line| !line.is_empty()) {
        let colon = line.iter().position(|byte| *byte == b':')?;
        let name = &line[..colon];
        let value = block.slice_ref(&line[colon + 1..]);
        let value = HeaderValue::from_maybe_shared(value).ok()?;
        let name = decode_name(name)?;
        headers.try_append(name, value).ok()?;
    }
    Some(headers)
}

fn decode_name(name: &[u8]) -> Option<HeaderName> {
    let mut frequent = FREQUENT_NAMES.iter();
    match frequent.find(|known| known.as_str().as_bytes() == name) {
        Some(known) => Some(known.clone()),
        None => HeaderName::from_bytes(name).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_through_encoding() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("x-consul-token", "a:b: c"),
            ("accept", "text/plain"),
            ("accept", "*/*"),
            ("x-weft-node", "n\u{fc}rnberg\t1"),
            ("x-consul-index", "7"),
            ("x-empty", ""),
        ] {
            let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
            headers.append(HeaderName::from_static(name), value);
        }
        assert_eq!(decode_headers(&encode_headers(&headers)), Some(headers));
        assert_eq!(decode_headers(&Bytes::new()), Some(HeaderMap::new()));
        for invalid in ["no colon\n", "a b:c\n", ":c\n", "a:\0\n"] {
            assert_eq!(decode_headers(&Bytes::from(invalid)), None, "{invalid:?}");
        }
    }

    #[test]
    fn decoding_fails_when_header_count_exceeds_map_capacity() {
        assert_eq!(decode_headers(&"a:b\n".repeat(40_000).into()), None);
    }
}

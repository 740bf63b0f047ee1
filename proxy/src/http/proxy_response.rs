//! Serializes the responses that the proxy generates itself, for HTTP and gRPC clients.

use bytes::BytesMut;

use super::forward::{ADDED_HEADERS_CAPACITY, put};
use crate::http::grpc::refusal_code;

/// A response that the proxy creates itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyResponse<'a> {
    pub status: u16,
    /// Stable reason id.
    pub reason: &'a str,
    /// Single-line, human-readable message.
    pub detail: &'a str,
    /// `Location` header of a redirect. Omitted if empty.
    pub location: &'a str,
    /// `Retry-After` header value in seconds. Omitted if zero.
    pub retry_after: u64,
    /// True if the proxy closes the connection after this response.
    pub closes: bool,
    /// True if the client uses HTTP/1.0, which requires an explicit `Connection: keep-alive` for persistent
    /// connections.
    pub is_1_0: bool,
    /// Status for gRPC clients. If `None`, the status is derived with [`refusal_code`].
    pub grpc_status: Option<u8>,
    /// Headers that the request's route adds to every response. Names are lowercase.
    pub headers: &'a [(String, String)],
    /// Custom body to send instead of `detail`. If set, `headers` must describe the body, because the proxy does not
    /// add its default `content-type` or `www-authenticate`.
    pub body: Option<&'a [u8]>,
}

impl ProxyResponse<'_> {
    /// Serializes the response as HTTP/1.1, with the message as the body and the reason ID in a header.
    #[must_use]
    pub fn http(&self) -> BytesMut {
        let phrase = http::StatusCode::from_u16(self.status).ok();
        let phrase = phrase.and_then(|status| status.canonical_reason());
        let text = format!("{}\n", self.detail);
        let text = self.body.unwrap_or(text.as_bytes());
        let has_body = !matches!(self.status, 204 | 304);
        let text = if has_body { text } else { &[] };
        let mut out = BytesMut::with_capacity(ADDED_HEADERS_CAPACITY + text.len());
        let first = format!(
            "HTTP/1.1 {} {}\r\n",
            self.status,
            phrase.unwrap_or_default()
        );
        out.extend_from_slice(first.as_bytes());
        if self.body.is_none() {
            put(&mut out, b"content-type", b"text/plain; charset=utf-8");
        }
        if has_body {
            put(
                &mut out,
                b"content-length",
                text.len().to_string().as_bytes(),
            );
        }
        self.put_rest(&mut out);
        out.extend_from_slice(text);
        out
    }

    /// Serializes the response for a gRPC client, using the `grpc-status` and `grpc-message` headers.
    #[must_use]
    pub fn grpc(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(ADDED_HEADERS_CAPACITY + self.detail.len());
        out.extend_from_slice(b"HTTP/1.1 200 OK\r\n");
        put(&mut out, b"content-type", b"application/grpc");
        let code = self.grpc_status.unwrap_or(refusal_code(self.status));
        let code = code.to_string();
        put(&mut out, b"grpc-status", code.as_bytes());
        put(&mut out, b"grpc-message", escaped(self.detail).as_bytes());
        put(&mut out, b"content-length", b"0");
        Self {
            body: None,
            ..*self
        }
        .put_rest(&mut out);
        out
    }

    /// Returns `true` if the proxy controls the header `name` in this response. The route's value for such a header is
    /// skipped, because it is intended for application responses.
    fn is_set_by_proxy(&self, name: &str) -> bool {
        match name {
            _ if self.body.is_some() => false,
            "content-type" | "content-encoding" | "grpc-status" | "grpc-message" => true,
            "location" => !self.location.is_empty(),
            "www-authenticate" => self.status == 401,
            "retry-after" => self.retry_after > 0,
            _ => false,
        }
    }

    fn put_rest(&self, out: &mut BytesMut) {
        put(out, b"x-weft-reason", self.reason.as_bytes());
        // Add Envoy's headers for compatibility with clients that expect them.
        match self.reason {
            "proxy.rate" => put(out, b"x-envoy-ratelimited", b"true"),
            "proxy.limit" | "proxy.pending" => put(out, b"x-envoy-overloaded", b"true"),
            _ => {}
        }
        if !self.location.is_empty() {
            put(out, b"location", self.location.as_bytes());
        }
        if self.status == 401 && self.body.is_none() {
            let challenge = bearer_challenge(self.reason, self.detail);
            put(out, b"www-authenticate", challenge.as_bytes());
        }
        if self.retry_after > 0 {
            put(out, b"retry-after", self.retry_after.to_string().as_bytes());
        }
        for (name, value) in self.headers {
            if !self.is_set_by_proxy(name) {
                put(out, name.as_bytes(), value.as_bytes());
            }
        }
        match (self.closes, self.is_1_0) {
            (true, _) => put(out, b"connection", b"close"),
            (false, true) => put(out, b"connection", b"keep-alive"),
            (false, false) => {}
        }
        out.extend_from_slice(b"\r\n");
    }
}

/// Builds the `WWW-Authenticate` challenge for a request without a valid token. The error code is omitted if no token
/// was sent (RFC 6750 §3).
fn bearer_challenge(reason: &str, detail: &str) -> String {
    if reason == "jwt.missing" {
        return r#"Bearer realm="weft""#.to_owned();
    }
    let is_allowed = |byte: &char| matches!(byte, ' '..='~') && !matches!(byte, '"' | '\\');
    let detail: String = detail.chars().filter(is_allowed).collect();
    format!(r#"Bearer realm="weft", error="invalid_token", error_description="{detail}""#)
}

/// Percent-encodes a gRPC status message. See `Status-Message` in the gRPC docs, "gRPC over HTTP2".
fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'%' | 0..=0x1f | 0x7f.. => out.push_str(&format!("%{byte:02X}")),
            byte => out.push(char::from(byte)),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::super::head::{BodyLength, RequestSummary, ResponseHead, header_value};
    use super::*;

    #[test]
    fn grpc_error_response_includes_grpc_status() {
        let own = ProxyResponse {
            status: 503,
            reason: "proxy.no_endpoint",
            detail: "100 % gone\n",
            ..ProxyResponse::default()
        };
        let out = own.grpc();
        let out = String::from_utf8(out.to_vec()).unwrap();
        assert!(out.starts_with("HTTP/1.1 200 OK\r\n"), "{out}");
        assert!(
            out.contains("\r\ngrpc-status: 14\r\ngrpc-message: 100 %25 gone%0A\r\n"),
            "{out}"
        );
    }

    #[test]
    fn missing_or_invalid_token_returns_bearer_challenge() {
        for (status, reason, expected) in [
            (
                401,
                "jwt.missing",
                "www-authenticate: Bearer realm=\"weft\"\r\n",
            ),
            (
                401,
                "jwt.expired",
                "www-authenticate: Bearer realm=\"weft\", error=\"invalid_token\", error_description=\"its end\"\r\n",
            ),
            (403, "jwt.claims", ""),
        ] {
            let own = ProxyResponse {
                status,
                reason,
                detail: "its \"end\"\r\n",
                ..ProxyResponse::default()
            };
            for out in [own.http(), own.grpc()] {
                let out = String::from_utf8(out.to_vec()).unwrap();
                let at = out.find("www-authenticate");
                let found = at.map_or("", |at| &out[at..]);
                assert!(found.starts_with(expected), "{out}");
                assert_eq!(found.is_empty(), expected.is_empty(), "{out}");
            }
        }
    }

    #[test]
    fn proxy_error_response_is_valid_http() {
        let own = ProxyResponse {
            body: Default::default(),
            status: 403,
            reason: "intention.deny",
            detail: "web may not call db",
            location: "",
            retry_after: 7,
            closes: true,
            is_1_0: false,
            grpc_status: None,
            headers: &[],
        };
        let out = own.http();
        let mut head = ResponseHead::default();
        let summary = RequestSummary {
            head: false,
            upgrade: false,
            chunks: true,
        };
        let length = head.parse(&out, summary).unwrap().unwrap();
        assert_eq!((head.status, head.length), (403, BodyLength::Bytes(20)));
        assert_eq!(&out[length..], b"web may not call db\n");
        assert_eq!(
            header_value(&head.fields, &out, "X-Weft-Reason"),
            Some(&b"intention.deny"[..])
        );
        assert_eq!(
            header_value(&head.fields, &out, "retry-after"),
            Some(&b"7"[..])
        );
    }
}

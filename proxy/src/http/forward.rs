//! Writes the heads of forwarded messages, and of responses that the proxy creates itself.
//!
//! Owns: which headers are forwarded, and their format. Never: reads a socket, or changes a body.
//! Source: RFC 9110 §7.6.

use std::ops::Range;

use bytes::BytesMut;

use super::exchange::ReceivedResponse;
use super::head::{BodyLength, HeaderLine, KnownHeader, RequestHead};
use crate::filter::headers::HeaderChanges;
use crate::http::grpc::refusal_code;

/// Capacity reserved for headers that the proxy adds.
const GROWTH: usize = 256;

/// Changes to the headers of a forwarded message.
#[derive(Clone, Copy, Debug)]
pub struct HeaderOverrides<'a> {
    /// Headers that replace all others of the same name.
    pub set: &'a [(&'a str, &'a str)],
    /// Headers that are added to others of the same name.
    pub add: &'a [(&'a str, &'a str)],
    /// Names of headers that are not forwarded.
    pub removed: &'a [&'a str],
    /// Changes from config entries.
    pub changes: &'a HeaderChanges,
    /// Host of a request; `None`: that of the client.
    pub host: Option<&'a str>,
    /// Whether the receiver of a request is another proxy, which needs headers that are not for applications.
    pub is_for_proxy: bool,
}

impl Default for HeaderOverrides<'_> {
    fn default() -> Self {
        Self {
            set: &[],
            add: &[],
            removed: &[],
            changes: &NO_CHANGES,
            host: None,
            is_for_proxy: false,
        }
    }
}

static NO_CHANGES: HeaderChanges = HeaderChanges {
    set: Vec::new(),
    add: Vec::new(),
    remove: Vec::new(),
};

/// Receives the headers of a forwarded message.
pub(super) trait HeaderSink {
    fn put(&mut self, name: &[u8], value: &[u8]);
}

/// Lines of HTTP/1.
impl HeaderSink for BytesMut {
    fn put(&mut self, name: &[u8], value: &[u8]) {
        put(self, name, value);
    }
}

/// The head of a forwarded request, without hop-by-hop headers. `target`: canonical path and query.
#[must_use]
pub fn request(
    head: &RequestHead,
    bytes: &[u8],
    target: &str,
    sent: HeaderOverrides<'_>,
) -> BytesMut {
    let set: usize = sent.set.iter().map(|(_, value)| value.len()).sum();
    let mut out = BytesMut::with_capacity(bytes.len() + set + GROWTH);
    out.extend_from_slice(&bytes[head.method.clone()]);
    out.extend_from_slice(b" ");
    out.extend_from_slice(target.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\n");
    put(&mut out, b"host", request_host(head, bytes, sent));
    let takes_trailers = put_request_headers(head, bytes, sent, &mut out);
    // `TE` is hop-by-hop and must be listed in `Connection` (RFC 9110 §10.1.4).
    match (head.upgrades, takes_trailers) {
        (true, true) => put_upgrade(&mut out, b"te, upgrade", &head.fields, bytes),
        (true, false) => put_upgrade(&mut out, b"upgrade", &head.fields, bytes),
        (false, true) => put(&mut out, b"connection", b"te"),
        (false, false) => {}
    }
    put_length(&mut out, head.length, has_length(&head.fields));
    out.extend_from_slice(b"\r\n");
    out
}

/// Host of a forwarded request.
pub(super) fn request_host<'a>(
    head: &RequestHead,
    bytes: &'a [u8],
    sent: HeaderOverrides<'a>,
) -> &'a [u8] {
    let host = match sent.host {
        Some(host) => host.as_bytes(),
        None => &bytes[head.authority.clone()],
    };
    // The header is optional in HTTP/1.0, but required in HTTP/1.1.
    if host.is_empty() { b"localhost" } else { host }
}

/// Writes the headers of a forwarded request that do not depend on the receiver's HTTP version. Returns whether the
/// client accepts trailers.
pub(super) fn put_request_headers(
    head: &RequestHead,
    bytes: &[u8],
    sent: HeaderOverrides<'_>,
    out: &mut impl HeaderSink,
) -> bool {
    let mut takes_trailers = false;
    for field in &head.fields {
        let value = &bytes[field.value.clone()];
        let goes_on = match field.known {
            KnownHeader::Other => !sent.replaces(&bytes[field.name.clone()]),
            KnownHeader::Expect => head.expects_continue && !sent.replaces(b"expect"),
            KnownHeader::Explain => sent.is_for_proxy,
            KnownHeader::Te => {
                takes_trailers |= names_trailers(value);
                false
            }
            _ => false,
        };
        if goes_on {
            out.put(&bytes[field.name.clone()], value);
        }
    }
    sent.put(out);
    if takes_trailers {
        out.put(b"te", b"trailers");
    }
    takes_trailers
}

/// Writes the head of a forwarded response. `knows_chunks`: the client uses HTTP/1.1.
pub fn response(
    answered: ReceivedResponse<'_>,
    knows_chunks: bool,
    sent: HeaderOverrides<'_>,
    out: &mut BytesMut,
) {
    let ReceivedResponse {
        head,
        bytes,
        closes,
        ..
    } = answered;
    out.reserve(bytes.len() + GROWTH);
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(itoa::Buffer::new().format(head.status).as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(&bytes[head.phrase.clone()]);
    out.extend_from_slice(b"\r\n");
    put_response_headers(answered, sent, out);
    let is_chunked = head.length == BodyLength::Chunked;
    if is_chunked && knows_chunks {
        put(out, b"transfer-encoding", b"chunked");
    }
    if head.status == 101 {
        put_upgrade(out, b"upgrade", &head.fields, bytes);
    } else if closes || is_chunked && !knows_chunks {
        put(out, b"connection", b"close");
    } else if !knows_chunks {
        // HTTP/1.0 clients expect the connection to be closed unless this header is present.
        put(out, b"connection", b"keep-alive");
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes the headers of a forwarded response that do not depend on the client's HTTP version.
pub(super) fn put_response_headers(
    answered: ReceivedResponse<'_>,
    sent: HeaderOverrides<'_>,
    out: &mut impl HeaderSink,
) {
    let ReceivedResponse {
        head,
        bytes,
        is_compressed,
        ..
    } = answered;
    for field in &head.fields {
        if is_compressed
            && put_for_compressed(&bytes[field.name.clone()], &bytes[field.value.clone()], out)
        {
            continue;
        }
        // `Content-Length` is meaningful without a body too: in responses to HEAD, and in 304. It is forbidden in 1xx and
        // 204 (RFC 9110 §8.6), and HTTP/2 clients treat such a response as malformed.
        let goes_on = match field.known {
            KnownHeader::Other => !sent.replaces(&bytes[field.name.clone()]),
            KnownHeader::Host | KnownHeader::Expect => true,
            KnownHeader::ContentLength => {
                head.length != BodyLength::Chunked && !matches!(head.status, 100..200 | 204)
            }
            _ => false,
        };
        if goes_on {
            out.put(&bytes[field.name.clone()], &bytes[field.value.clone()]);
        }
    }
    if is_compressed {
        out.put(b"content-encoding", b"gzip");
    }
    sent.put(out);
}

/// Replaces a header that describes the bytes of the uncompressed body. Returns whether it is one.
fn put_for_compressed(name: &[u8], value: &[u8], out: &mut impl HeaderSink) -> bool {
    if name.eq_ignore_ascii_case(b"etag") && !value.starts_with(b"W/") {
        out.put(name, &[b"W/", value].concat());
        return true;
    }
    ["accept-ranges", "content-digest", "content-md5"]
        .iter()
        .any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
}

/// A response that the proxy creates itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProxyResponse<'a> {
    pub status: u16,
    /// Stable reason id.
    pub reason: &'a str,
    /// One line for the user.
    pub detail: &'a str,
    /// `Location` of a redirect; empty: none.
    pub location: &'a str,
    /// Seconds for the `Retry-After` header; 0: none.
    pub retry_after: u64,
    /// Whether the proxy closes the connection afterwards.
    pub closes: bool,
    /// Whether the client uses HTTP/1.0, where persistent connections must be confirmed.
    pub is_1_0: bool,
    /// Status for gRPC clients; `None`: see [`refusal_code`].
    pub grpc_status: Option<u8>,
    /// Headers that the request's route gives to all responses, with names in lower case.
    pub headers: &'a [(String, String)],
    /// Replaces the text. `headers` describe it, and the proxy adds none of its own but the reason.
    pub body: Option<&'a [u8]>,
}

impl ProxyResponse<'_> {
    /// The response with a text as its body, and the reason id in a header.
    #[must_use]
    pub fn http(&self) -> BytesMut {
        let phrase = http::StatusCode::from_u16(self.status).ok();
        let phrase = phrase.and_then(|status| status.canonical_reason());
        let text = format!("{}\n", self.detail);
        let text = self.body.unwrap_or(text.as_bytes());
        let has_body = !matches!(self.status, 204 | 304);
        let text = if has_body { text } else { &[] };
        let mut out = BytesMut::with_capacity(GROWTH + text.len());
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

    /// The response for a gRPC client, with status and message in gRPC's headers.
    #[must_use]
    pub fn grpc(&self) -> BytesMut {
        let mut out = BytesMut::with_capacity(GROWTH + self.detail.len());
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

    /// Whether the proxy decides about this header: a route's value is meant for the application's responses.
    fn describes_itself_by(&self, name: &str) -> bool {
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
        // Headers that clients of Envoy know.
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
            if !self.describes_itself_by(name) {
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

/// The challenge for a request without a valid token. Only a token that was sent is an error (RFC 6750 §3).
fn bearer_challenge(reason: &str, detail: &str) -> String {
    if reason == "jwt.missing" {
        return r#"Bearer realm="weft""#.to_owned();
    }
    let is_allowed = |byte: &char| matches!(byte, ' '..='~') && !matches!(byte, '"' | '\\');
    let detail: String = detail.chars().filter(is_allowed).collect();
    format!(r#"Bearer realm="weft", error="invalid_token", error_description="{detail}""#)
}

/// Percent-encodes a message. Source: gRPC docs, "gRPC over HTTP2", `Status-Message`.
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

fn put(out: &mut BytesMut, name: &[u8], value: &[u8]) {
    out.extend_from_slice(name);
    out.extend_from_slice(b": ");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

fn put_length(out: &mut BytesMut, length: BodyLength, had_header: bool) {
    match length {
        BodyLength::Bytes(bytes) => put(
            out,
            b"content-length",
            itoa::Buffer::new().format(bytes).as_bytes(),
        ),
        BodyLength::Chunked => put(out, b"transfer-encoding", b"chunked"),
        // Some applications require the header even for an empty body.
        BodyLength::None if had_header => put(out, b"content-length", b"0"),
        BodyLength::None | BodyLength::UntilClose => {}
    }
}

fn put_upgrade(out: &mut BytesMut, options: &[u8], fields: &[HeaderLine], bytes: &[u8]) {
    put(out, b"connection", options);
    for field in fields
        .iter()
        .filter(|field| field.known == KnownHeader::Upgrade)
    {
        put(out, b"upgrade", &bytes[field.value.clone()]);
    }
}

/// Whether the message has a `Content-Length`.
pub(super) fn has_length(fields: &[HeaderLine]) -> bool {
    fields
        .iter()
        .any(|field| field.known == KnownHeader::ContentLength)
}

impl HeaderOverrides<'_> {
    fn put(&self, out: &mut impl HeaderSink) {
        for (name, value) in self.set.iter().chain(self.add) {
            out.put(name.as_bytes(), value.as_bytes());
        }
        for (name, value) in self.changes.set.iter().chain(&self.changes.add) {
            out.put(name.as_bytes(), value.as_bytes());
        }
    }

    fn replaces(&self, name: &[u8]) -> bool {
        let is = |other: &str| is_same_name(name, other);
        self.set.iter().any(|(other, _)| is(other))
            || self.removed.iter().any(|other| is(other))
            || self.changes.set.iter().any(|(other, _)| is(other))
            || self.changes.remove.iter().any(|other| is(other))
    }
}

/// Compares the names of headers. Many applications treat `_` like `-`.
#[must_use]
pub fn is_same_name(name: impl AsRef<[u8]>, other: &str) -> bool {
    let letter = |byte: u8| {
        if byte == b'_' {
            b'-'
        } else {
            byte.to_ascii_lowercase()
        }
    };
    let name = name.as_ref();
    name.len() == other.len()
        && name
            .iter()
            .copied()
            .map(letter)
            .eq(other.bytes().map(letter))
}

fn names_trailers(value: &[u8]) -> bool {
    let mut options = value.split(|byte| *byte == b',');
    options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"trailers"))
}

/// Value of the first header with this name, ignoring case.
#[must_use]
pub fn value<'a>(fields: &[HeaderLine], bytes: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let is = |field: &&HeaderLine| text(bytes, &field.name).eq_ignore_ascii_case(name.as_bytes());
    fields
        .iter()
        .find(is)
        .map(|field| text(bytes, &field.value))
}

fn text<'a>(bytes: &'a [u8], range: &Range<usize>) -> &'a [u8] {
    &bytes[range.clone()]
}

#[cfg(test)]
mod tests {
    use super::super::head::{RequestSummary, ResponseHead};
    use super::*;

    fn sent_on(lines: &str, target: &str, sent: HeaderOverrides<'_>) -> String {
        let bytes = lines.replace('|', "\r\n") + "\r\n\r\n";
        let mut head = RequestHead::default();
        head.parse(bytes.as_bytes()).unwrap().unwrap();
        let out = request(&head, bytes.as_bytes(), target, sent);
        let out = String::from_utf8(out.to_vec()).unwrap();
        out.strip_suffix("\r\n\r\n").unwrap().replace("\r\n", "|")
    }

    #[test]
    fn only_end_to_end_headers_are_forwarded() {
        let cases = [
            (
                "GET /y HTTP/1.1|Host: a|Accept: */*",
                "GET /x HTTP/1.1|host: a|Accept: */*",
            ),
            (
                "GET http://b:1/ HTTP/1.1|Host: b:1|Connection: close, x-own|X-Own: 1|Keep-Alive: 3|Proxy-Connection: y",
                "GET /x HTTP/1.1|host: b:1",
            ),
            (
                "GET / HTTP/1.1|Host: a|TE: gzip, trailers|Accept: */*",
                "GET /x HTTP/1.1|host: a|Accept: */*|te: trailers|connection: te",
            ),
            (
                "GET / HTTP/1.1|Host: a|TE: trailers|Upgrade: websocket|Connection: Upgrade, TE",
                "GET /x HTTP/1.1|host: a|te: trailers|connection: te, upgrade|upgrade: websocket",
            ),
            ("GET / HTTP/1.1|Host: a|TE: gzip", "GET /x HTTP/1.1|host: a"),
            (
                "PUT / HTTP/1.1|Host: a|Content-Length: 007",
                "PUT /x HTTP/1.1|host: a|content-length: 7",
            ),
            (
                "PUT / HTTP/1.1|Host: a|Content-Length: 0",
                "PUT /x HTTP/1.1|host: a|content-length: 0",
            ),
            (
                "PUT / HTTP/1.1|Host: a|Transfer-Encoding: Chunked|Expect: 100-continue",
                "PUT /x HTTP/1.1|host: a|Expect: 100-continue|transfer-encoding: chunked",
            ),
            (
                "GET / HTTP/1.1|Host: a|Upgrade: websocket|Connection: Upgrade|Sec-WebSocket-Key: k",
                "GET /x HTTP/1.1|host: a|Sec-WebSocket-Key: k|connection: upgrade|upgrade: websocket",
            ),
            (
                "GET / HTTP/1.1|Host: a|Upgrade: h2c",
                "GET /x HTTP/1.1|host: a",
            ),
        ];
        for (lines, expected) in cases {
            assert_eq!(sent_on(lines, "/x", HeaderOverrides::default()), expected);
        }
        for (is_for_proxy, expected) in [
            (false, "GET / HTTP/1.1|host: a"),
            (true, "GET / HTTP/1.1|host: a|X-Weft-Explain: one"),
        ] {
            let sent = HeaderOverrides {
                is_for_proxy,
                ..HeaderOverrides::default()
            };
            let marked = "GET / HTTP/1.1|Host: a|X-Weft-Explain: one";
            assert_eq!(sent_on(marked, "/", sent), expected);
        }
        let changes = HeaderChanges {
            set: vec![("x-a".to_owned(), "2".to_owned())],
            add: vec![("x-b".to_owned(), "2".to_owned())],
            remove: vec!["x-c".to_owned()],
        };
        let changed = HeaderOverrides {
            changes: &changes,
            ..HeaderOverrides::default()
        };
        assert_eq!(
            sent_on("GET / HTTP/1.1|Host: a|X-A: 1|X_B: 1|X-C: 1", "/", changed),
            "GET / HTTP/1.1|host: a|X_B: 1|x-a: 2|x-b: 2"
        );
        let overrides = HeaderOverrides {
            set: &[("x-forwarded-client-cert", "URI=us")],
            removed: &["x-internal"],
            ..HeaderOverrides::default()
        };
        assert_eq!(
            sent_on(
                "GET / HTTP/1.1|Host: a|X-Forwarded-Client-Cert: URI=them|X-INTERNAL: 1",
                "/",
                overrides
            ),
            "GET / HTTP/1.1|host: a|x-forwarded-client-cert: URI=us"
        );
    }

    #[test]
    fn forwarded_responses_have_their_framing() {
        let cases = [
            (
                "HTTP/1.1 200 OK|Content-Length: 2|X-Dropped: 1|Connection: close",
                true,
                false,
                "HTTP/1.1 200 OK|Content-Length: 2",
            ),
            (
                "HTTP/1.1 200|Content-Length: 2",
                true,
                true,
                "HTTP/1.1 200 |Content-Length: 2|connection: close",
            ),
            (
                "HTTP/1.1 200 OK|Transfer-Encoding: chunked|Content-Length: 9|Trailer: x",
                true,
                false,
                "HTTP/1.1 200 OK|Trailer: x|transfer-encoding: chunked",
            ),
            (
                "HTTP/1.1 200 OK|Transfer-Encoding: chunked",
                false,
                false,
                "HTTP/1.1 200 OK|connection: close",
            ),
            (
                "HTTP/1.1 200 OK|Content-Length: 2",
                false,
                false,
                "HTTP/1.1 200 OK|Content-Length: 2|connection: keep-alive",
            ),
            (
                "HTTP/1.1 304 Not Modified|Content-Length: 9",
                true,
                false,
                "HTTP/1.1 304 Not Modified|Content-Length: 9",
            ),
            (
                "HTTP/1.1 204 No Content|Content-Length: 9|X: 1",
                true,
                false,
                "HTTP/1.1 204 No Content|X: 1",
            ),
            (
                "HTTP/1.1 103 Early Hints|Content-Length: 0",
                true,
                false,
                "HTTP/1.1 103 Early Hints",
            ),
            (
                "HTTP/1.1 101 Switching|Upgrade: websocket|Connection: Upgrade|X: 1",
                true,
                false,
                "HTTP/1.1 101 Switching|X: 1|connection: upgrade|upgrade: websocket",
            ),
        ];
        for (lines, knows_chunks, closes, expected) in cases {
            let bytes = lines.replace('|', "\r\n") + "\r\n\r\n";
            let summary = RequestSummary {
                head: false,
                upgrade: true,
                chunks: true,
            };
            let mut head = ResponseHead::default();
            head.parse(bytes.as_bytes(), summary).unwrap().unwrap();
            let answered = ReceivedResponse {
                is_compressed: Default::default(),
                can_go_again: false,
                head: &head,
                bytes: bytes.as_bytes(),
                closes,
            };
            let mut out = BytesMut::new();
            let sent = HeaderOverrides {
                removed: &["x-dropped"],
                ..HeaderOverrides::default()
            };
            response(answered, knows_chunks, sent, &mut out);
            let out = String::from_utf8(out.to_vec())
                .unwrap()
                .replace("\r\n", "|");
            assert_eq!(out, format!("{expected}||"));
        }
    }

    #[test]
    fn grpc_refusals_have_a_grpc_status() {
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
    fn a_missing_or_invalid_token_is_challenged() {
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
    fn a_refusal_is_an_answer_itself() {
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
            value(&head.fields, &out, "X-Weft-Reason"),
            Some(&b"intention.deny"[..])
        );
        assert_eq!(value(&head.fields, &out, "retry-after"), Some(&b"7"[..]));
    }
}

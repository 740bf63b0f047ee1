//! Serializes the heads of forwarded messages.
//!
//! Decides which headers are forwarded (RFC 9110 §7.6). Performs no I/O and does not modify bodies.

use bytes::BytesMut;

use super::exchange::ReceivedResponse;
use super::head::{BodyLength, HeaderLine, KnownHeader, RequestHead};
use super::header_names::is_same_name;
use crate::filter::headers::HeaderChanges;

/// Capacity reserved for headers that the proxy adds.
pub(super) const ADDED_HEADERS_CAPACITY: usize = 256;

/// Changes to the headers of a forwarded message.
#[derive(Clone, Copy, Debug)]
pub struct HeaderOverrides<'a> {
    /// Headers to set, replacing any existing headers with the same name.
    pub set: &'a [(&'a str, &'a str)],
    /// Headers to append to any existing headers with the same name.
    pub add: &'a [(&'a str, &'a str)],
    /// Names of headers that are not forwarded.
    pub removed: &'a [&'a str],
    /// Changes from config entries.
    pub changes: &'a HeaderChanges,
    /// Replacement host for a request. If `None`, the client's host is used.
    pub host: Option<&'a str>,
    /// True if the request is sent to another proxy, in which case proxy-internal headers are forwarded.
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

/// Serializes headers as HTTP/1 header lines.
impl HeaderSink for BytesMut {
    fn put(&mut self, name: &[u8], value: &[u8]) {
        put(self, name, value);
    }
}

/// Serializes the head of a forwarded request, omitting hop-by-hop headers. `target` is the normalized path and query.
#[must_use]
pub fn request(
    head: &RequestHead,
    bytes: &[u8],
    target: &str,
    sent: HeaderOverrides<'_>,
) -> BytesMut {
    let set: usize = sent.set.iter().map(|(_, value)| value.len()).sum();
    let mut out = BytesMut::with_capacity(bytes.len() + set + ADDED_HEADERS_CAPACITY);
    out.extend_from_slice(&bytes[head.method.clone()]);
    out.extend_from_slice(b" ");
    out.extend_from_slice(target.as_bytes());
    out.extend_from_slice(b" HTTP/1.1\r\n");
    put(&mut out, b"host", request_host(head, bytes, sent));
    let accepts_trailers = put_request_headers(head, bytes, sent, &mut out);
    // `TE` is hop-by-hop and must be listed in `Connection` (RFC 9110 §10.1.4).
    match (head.upgrades, accepts_trailers) {
        (true, true) => put_upgrade(&mut out, b"te, upgrade", &head.fields, bytes),
        (true, false) => put_upgrade(&mut out, b"upgrade", &head.fields, bytes),
        (false, true) => put(&mut out, b"connection", b"te"),
        (false, false) => {}
    }
    put_length(&mut out, head.length, has_length(&head.fields));
    out.extend_from_slice(b"\r\n");
    out
}

/// Returns the `host` header value for a forwarded request.
pub(super) fn request_host<'a>(
    head: &RequestHead,
    bytes: &'a [u8],
    sent: HeaderOverrides<'a>,
) -> &'a [u8] {
    let host = match sent.host {
        Some(host) => host.as_bytes(),
        None => &bytes[head.authority.clone()],
    };
    // `Host` is optional in HTTP/1.0 but required in HTTP/1.1, so use a placeholder if it is missing.
    if host.is_empty() { b"localhost" } else { host }
}

/// Writes the request headers that are the same for HTTP/1 and HTTP/2. Returns `true` if the client accepts trailers.
pub(super) fn put_request_headers(
    head: &RequestHead,
    bytes: &[u8],
    sent: HeaderOverrides<'_>,
    out: &mut impl HeaderSink,
) -> bool {
    let mut accepts_trailers = false;
    for field in &head.fields {
        let value = &bytes[field.value.clone()];
        let is_forwarded = match field.known {
            KnownHeader::Other => !sent.replaces(&bytes[field.name.clone()]),
            KnownHeader::Expect => head.expects_continue && !sent.replaces(b"expect"),
            KnownHeader::Explain => sent.is_for_proxy,
            KnownHeader::Te => {
                accepts_trailers |= names_trailers(value);
                false
            }
            _ => false,
        };
        if is_forwarded {
            out.put(&bytes[field.name.clone()], value);
        }
    }
    sent.put(out);
    if accepts_trailers {
        out.put(b"te", b"trailers");
    }
    accepts_trailers
}

/// Writes the head of a forwarded response. `supports_chunked` is true if the client uses HTTP/1.1 and therefore
/// supports chunked encoding.
pub fn response(
    received: ReceivedResponse<'_>,
    supports_chunked: bool,
    sent: HeaderOverrides<'_>,
    out: &mut BytesMut,
) {
    let ReceivedResponse {
        head,
        bytes,
        closes,
        ..
    } = received;
    out.reserve(bytes.len() + ADDED_HEADERS_CAPACITY);
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(itoa::Buffer::new().format(head.status).as_bytes());
    out.extend_from_slice(b" ");
    out.extend_from_slice(&bytes[head.phrase.clone()]);
    out.extend_from_slice(b"\r\n");
    put_response_headers(received, sent, out);
    let is_chunked = head.length == BodyLength::Chunked;
    if is_chunked && supports_chunked {
        put(out, b"transfer-encoding", b"chunked");
    }
    if head.status == 101 {
        put_upgrade(out, b"upgrade", &head.fields, bytes);
    } else if closes || is_chunked && !supports_chunked {
        put(out, b"connection", b"close");
    } else if !supports_chunked {
        // HTTP/1.0 clients expect the connection to be closed unless this header is present.
        put(out, b"connection", b"keep-alive");
    }
    out.extend_from_slice(b"\r\n");
}

/// Writes the response headers that are the same for HTTP/1 and HTTP/2.
pub(super) fn put_response_headers(
    received: ReceivedResponse<'_>,
    sent: HeaderOverrides<'_>,
    out: &mut impl HeaderSink,
) {
    let ReceivedResponse {
        head,
        bytes,
        is_compressed,
        ..
    } = received;
    for field in &head.fields {
        if is_compressed
            && put_for_compressed(&bytes[field.name.clone()], &bytes[field.value.clone()], out)
        {
            continue;
        }
        // Forward `Content-Length` even without a body, because it is meaningful in HEAD and 304 responses. Drop it
        // from 1xx and 204 responses, where it is forbidden (RFC 9110 §8.6) and causes HTTP/2 clients to treat the
        // response as malformed.
        let is_forwarded = match field.known {
            KnownHeader::Other => !sent.replaces(&bytes[field.name.clone()]),
            KnownHeader::Host | KnownHeader::Expect => true,
            KnownHeader::ContentLength => {
                head.length != BodyLength::Chunked && !matches!(head.status, 100..200 | 204)
            }
            _ => false,
        };
        if is_forwarded {
            out.put(&bytes[field.name.clone()], &bytes[field.value.clone()]);
        }
    }
    if is_compressed {
        out.put(b"content-encoding", b"gzip");
    }
    sent.put(out);
}

/// Rewrites or drops a header that is only valid for the uncompressed body. Returns `true` if the header was handled
/// and must not be forwarded as is.
fn put_for_compressed(name: &[u8], value: &[u8], out: &mut impl HeaderSink) -> bool {
    if name.eq_ignore_ascii_case(b"etag") && !value.starts_with(b"W/") {
        out.put(name, &[b"W/", value].concat());
        return true;
    }
    ["accept-ranges", "content-digest", "content-md5"]
        .iter()
        .any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
}

pub(super) fn put(out: &mut BytesMut, name: &[u8], value: &[u8]) {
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
        // Some applications require `Content-Length` even for an empty body.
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

/// Returns `true` if `fields` contains a `Content-Length` header.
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

fn names_trailers(value: &[u8]) -> bool {
    let mut options = value.split(|byte| *byte == b',');
    options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"trailers"))
}

#[cfg(test)]
mod tests {
    use super::super::head::{RequestSummary, ResponseHead};
    use super::*;

    fn forwarded_head(lines: &str, target: &str, sent: HeaderOverrides<'_>) -> String {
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
            assert_eq!(
                forwarded_head(lines, "/x", HeaderOverrides::default()),
                expected
            );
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
            assert_eq!(forwarded_head(marked, "/", sent), expected);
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
            forwarded_head("GET / HTTP/1.1|Host: a|X-A: 1|X_B: 1|X-C: 1", "/", changed),
            "GET / HTTP/1.1|host: a|X_B: 1|x-a: 2|x-b: 2"
        );
        let overrides = HeaderOverrides {
            set: &[("x-forwarded-client-cert", "URI=us")],
            removed: &["x-internal"],
            ..HeaderOverrides::default()
        };
        assert_eq!(
            forwarded_head(
                "GET / HTTP/1.1|Host: a|X-Forwarded-Client-Cert: URI=them|X-INTERNAL: 1",
                "/",
                overrides
            ),
            "GET / HTTP/1.1|host: a|x-forwarded-client-cert: URI=us"
        );
    }

    #[test]
    fn forwarded_response_has_correct_framing_headers() {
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
        for (lines, supports_chunked, closes, expected) in cases {
            let bytes = lines.replace('|', "\r\n") + "\r\n\r\n";
            let summary = RequestSummary {
                head: false,
                upgrade: true,
                chunks: true,
            };
            let mut head = ResponseHead::default();
            head.parse(bytes.as_bytes(), summary).unwrap().unwrap();
            let received = ReceivedResponse {
                is_compressed: Default::default(),
                can_resend: false,
                head: &head,
                bytes: bytes.as_bytes(),
                closes,
            };
            let mut out = BytesMut::new();
            let sent = HeaderOverrides {
                removed: &["x-dropped"],
                ..HeaderOverrides::default()
            };
            response(received, supports_chunked, sent, &mut out);
            let out = String::from_utf8(out.to_vec())
                .unwrap()
                .replace("\r\n", "|");
            assert_eq!(out, format!("{expected}||"));
        }
    }
}

//! Detects a peer's protocol from the first bytes it sends.
//!
//! Performs no I/O: the caller passes in the bytes. See RFC 9112 §3 and §4, RFC 9113 §3.4, and RFC 8446 §5.1.

use super::head::MessageRefusal;

/// Reason ID used when an application does not use the protocol configured for the destination service.
pub const WRONG_PROTOCOL: &str = "proxy.wrong_protocol";

/// The detected protocol of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DetectedProtocol {
    Http1,
    Http2,
    Tls,
    Other,
    /// The peer has not sent anything.
    Nothing,
}

impl DetectedProtocol {
    /// Detects a server's protocol from the first bytes of its first response.
    #[must_use]
    pub fn of_server(first: &[u8]) -> Self {
        match *first {
            [] => Self::Nothing,
            // An HTTP/2 server begins with a SETTINGS frame: three bytes of length, then the type.
            [0] | [0, _] | [0, _, _] | [0, _, _, 4, ..] => Self::Http2,
            [0x15 | 0x16, 3, ..] => Self::Tls,
            _ if b"HTTP/".starts_with(&first[..first.len().min(5)]) => Self::Http1,
            _ => Self::Other,
        }
    }

    /// Detects a client's protocol from the first bytes of its first request. Returns `None` if more bytes are needed.
    #[must_use]
    pub fn of_client(first: &[u8]) -> Option<Self> {
        let first = first.strip_prefix(b"\r\n").unwrap_or(first);
        match *first {
            [] | [b'\r' | 0x16] => return None,
            [0x16, 3, ..] => return Some(Self::Tls),
            // An HTTP request line always starts with a printable ASCII character.
            [byte, ..] if !matches!(byte, b' '..=b'~') => return Some(Self::Other),
            _ => {}
        }
        let end = first.iter().position(|byte| *byte == b'\n')?;
        let line = &first[..end];
        // A malformed request line still counts as HTTP if it contains a version or a target.
        let has_version = line.windows(5).any(|five| five == b"HTTP/");
        let mut words = line.split(|byte| *byte == b' ').skip(1);
        let is_target = |word: &[u8]| word.starts_with(b"/") || word.starts_with(b"http");
        Some(if has_version || words.any(is_target) {
            Self::Http1
        } else {
            Self::Other
        })
    }

    /// Returns the error for a client that uses this protocol instead of HTTP/1, or `None` for HTTP/1.
    #[must_use]
    pub const fn refusal(self) -> Option<MessageRefusal> {
        let detail = match self {
            Self::Http1 => return None,
            Self::Tls => {
                "sends TLS: configure it to call http:// addresses, because the proxies encrypt the connection"
            }
            Self::Http2 | Self::Other | Self::Nothing => {
                "does not send HTTP: set Protocol in the service-defaults of the called service to the protocol that it speaks"
            }
        };
        Some(MessageRefusal {
            status: 400,
            reason: WRONG_PROTOCOL,
            detail,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::DetectedProtocol::{Http1, Http2, Nothing, Other, Tls};
    use super::*;

    #[test]
    fn server_protocol_is_detected_from_first_bytes() {
        let cases: &[(&[u8], DetectedProtocol)] = &[
            (b"", Nothing),
            (b"H", Http1),
            (b"HTTP/1.1 200 OK", Http1),
            (b"HTTQ", Other),
            (b"\0\0\x12\x04\0\0\0\0\0", Http2),
            (b"\0\0", Http2),
            // A MySQL greeting. Its fourth byte is a sequence number, not an HTTP/2 frame type.
            (b"\x4a\0\0\0\x0a8.0", Other),
            (b"\0\0\0\0", Other),
            (b"\x15\x03\x03\0\x02", Tls),
            (b"-ERR unknown command", Other),
            (b"220 mail ESMTP", Other),
        ];
        for (first, expected) in cases {
            assert_eq!(DetectedProtocol::of_server(first), *expected, "{first:?}");
        }
    }

    #[test]
    fn client_protocol_is_detected_from_first_line() {
        let cases: &[(&[u8], Option<DetectedProtocol>)] = &[
            (b"", None),
            (b"\r\n", None),
            (b"GET / HT", None),
            (b"GET / HTTP/1.1\r\n", Some(Http1)),
            (b"\r\nGET / HTTP/1.1\r\nHost: a\r\n", Some(Http1)),
            // Malformed HTTP requests are still detected as HTTP/1, so that they are rejected with a more specific
            // reason.
            (b"GET /\r\n", Some(Http1)),
            (b"GET  / HTTP/1.1\r\n", Some(Http1)),
            (b"GET http://a\r\n", Some(Http1)),
            (b" GET\t/\tHTTP/1.1\r\n", Some(Http1)),
            (b"PING\r\n", Some(Other)),
            (b"*1\r\n$4\r\nPING\r\n", Some(Other)),
            (b"get key\r\n", Some(Other)),
            // The first message of a PostgreSQL client.
            (b"\0\0\0\x08\x04\xd2\x16\x2f", Some(Other)),
            (b"\x16", None),
            (b"\x16\x03\x01\x02\0\x01", Some(Tls)),
        ];
        for (first, expected) in cases {
            assert_eq!(DetectedProtocol::of_client(first), *expected, "{first:?}");
            let refused = expected.and_then(DetectedProtocol::refusal);
            let is_other = expected.is_some_and(|found| found != Http1);
            assert_eq!(refused.is_some(), is_other, "{first:?}");
        }
    }
}

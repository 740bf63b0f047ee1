//! Recognizes the protocol of a peer by the first bytes that it sends.
//!
//! Owns: the signs of each protocol. Never: reads from a connection.
//! Source: RFC 9112 §3 and §4, RFC 9113 §3.4, RFC 8446 §5.1.

use super::head::MessageRefusal;

/// Reason id: an application does not speak the protocol that the called service is declared with.
pub const WRONG_PROTOCOL: &str = "proxy.wrong_protocol";

/// What a peer speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpokenProtocol {
    Http1,
    Http2,
    Tls,
    Other,
    /// The peer has not sent anything.
    Nothing,
}

impl SpokenProtocol {
    /// The protocol of a server, by the beginning of its first answer.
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

    /// The protocol of a client, by the beginning of its first request; `None`: more bytes are needed.
    #[must_use]
    pub fn of_client(first: &[u8]) -> Option<Self> {
        let first = first.strip_prefix(b"\r\n").unwrap_or(first);
        match *first {
            [] | [b'\r' | 0x16] => return None,
            [0x16, 3, ..] => return Some(Self::Tls),
            // A request line is plain text.
            [byte, ..] if !matches!(byte, b' '..=b'~') => return Some(Self::Other),
            _ => {}
        }
        let end = first.iter().position(|byte| *byte == b'\n')?;
        let line = &first[..end];
        // A malformed request line is still one of HTTP if it has a version or a target.
        let has_version = line.windows(5).any(|five| five == b"HTTP/");
        let mut words = line.split(|byte| *byte == b' ').skip(1);
        let is_target = |word: &[u8]| word.starts_with(b"/") || word.starts_with(b"http");
        Some(if has_version || words.any(is_target) {
            Self::Http1
        } else {
            Self::Other
        })
    }

    /// Why the first request of a client is refused; `None`: it is HTTP/1.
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
    use super::SpokenProtocol::{Http1, Http2, Nothing, Other, Tls};
    use super::*;

    #[test]
    fn servers_are_known_by_their_first_bytes() {
        let cases: &[(&[u8], SpokenProtocol)] = &[
            (b"", Nothing),
            (b"H", Http1),
            (b"HTTP/1.1 200 OK", Http1),
            (b"HTTQ", Other),
            (b"\0\0\x12\x04\0\0\0\0\0", Http2),
            (b"\0\0", Http2),
            // A greeting of MySQL, whose fourth byte is a number of its own.
            (b"\x4a\0\0\0\x0a8.0", Other),
            (b"\0\0\0\0", Other),
            (b"\x15\x03\x03\0\x02", Tls),
            (b"-ERR unknown command", Other),
            (b"220 mail ESMTP", Other),
        ];
        for (first, expected) in cases {
            assert_eq!(SpokenProtocol::of_server(first), *expected, "{first:?}");
        }
    }

    #[test]
    fn clients_are_known_once_their_first_line_is_there() {
        let cases: &[(&[u8], Option<SpokenProtocol>)] = &[
            (b"", None),
            (b"\r\n", None),
            (b"GET / HT", None),
            (b"GET / HTTP/1.1\r\n", Some(Http1)),
            (b"\r\nGET / HTTP/1.1\r\nHost: a\r\n", Some(Http1)),
            // Malformed requests have reasons of their own.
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
            assert_eq!(SpokenProtocol::of_client(first), *expected, "{first:?}");
            let refused = expected.and_then(SpokenProtocol::refusal);
            let is_other = expected.is_some_and(|found| found != Http1);
            assert_eq!(refused.is_some(), is_other, "{first:?}");
        }
    }
}

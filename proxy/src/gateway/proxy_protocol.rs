//! Parser for the PROXY protocol header, which a load balancer uses to pass on the client address.
//!
//! Supports versions 1 and 2. The caller reads from the connection and decides which peers are trusted. See HAProxy,
//! "The PROXY protocol".

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Signature at the start of a version 2 header.
const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// Prefix of a version 1 header.
const V1_PREFIX: &[u8; 6] = b"PROXY ";
/// Maximum length of a version 1 header.
const LINE_BYTES_MAX: usize = 107;
/// Maximum length of a version 2 header after the fixed 16 bytes. This part contains the addresses and optional TLVs,
/// which are ignored.
const REST_BYTES_MAX: usize = 4_096;

/// A complete header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyHeader {
    /// Length of the header in bytes. Client data starts at this offset.
    pub length: usize,
    /// Client address. `None` if the address is unknown to the load balancer, or if the load balancer opened the
    /// connection itself, e.g. for a health check.
    pub client: Option<SocketAddr>,
}

/// The connection does not begin with a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProxyHeaderError {
    #[error("the connection does not begin with the PROXY protocol")]
    Missing,
    #[error("the header of the PROXY protocol is malformed")]
    Malformed,
}

/// Returns `true` if `bytes` starts with a PROXY protocol signature.
#[must_use]
pub fn is_header(bytes: &[u8]) -> bool {
    bytes.starts_with(V2_SIGNATURE) || bytes.starts_with(V1_PREFIX)
}

/// Parses the header at the start of `bytes`. Returns `None` if more input is needed.
///
/// # Errors
/// Returns [`ProxyHeaderError`] if the header is missing or malformed. The connection is then unusable.
pub fn parse(bytes: &[u8]) -> Result<Option<ProxyHeader>, ProxyHeaderError> {
    let begins = |with: &[u8]| {
        bytes
            .iter()
            .zip(with)
            .all(|(byte, expected)| byte == expected)
    };
    if begins(V2_SIGNATURE) {
        return match bytes.split_first_chunk::<16>() {
            None => Ok(None),
            Some((head, rest)) => parse_binary(head, rest),
        };
    }
    if !begins(V1_PREFIX) {
        return Err(ProxyHeaderError::Missing);
    }
    let line = &bytes[..bytes.len().min(LINE_BYTES_MAX)];
    match line.windows(2).position(|two| two == b"\r\n") {
        Some(end) => {
            let client = parse_text(&line[..end]).ok_or(ProxyHeaderError::Malformed)?;
            let length = end + 2;
            Ok(Some(ProxyHeader { length, client }))
        }
        None if line.len() == LINE_BYTES_MAX => Err(ProxyHeaderError::Malformed),
        None => Ok(None),
    }
}

/// Parses the client address from a version 1 header line. Returns `None` if the line is malformed, and `Some(None)` if
/// the client is `UNKNOWN`.
fn parse_text(line: &[u8]) -> Option<Option<SocketAddr>> {
    let line = std::str::from_utf8(line).ok()?;
    let words: Vec<&str> = line.split(' ').collect();
    match *words.get(1..)? {
        ["UNKNOWN", ..] => Some(None),
        [family, source, destination, port, other_port] => {
            let source: IpAddr = source.parse().ok()?;
            let destination: IpAddr = destination.parse().ok()?;
            let is_of_family = match family {
                "TCP4" => source.is_ipv4() && destination.is_ipv4(),
                "TCP6" => source.is_ipv6() && destination.is_ipv6(),
                _ => false,
            };
            other_port.parse::<u16>().ok()?;
            let port = port.parse().ok()?;
            is_of_family.then(|| Some(SocketAddr::new(source, port)))
        }
        _ => None,
    }
}

fn parse_binary(head: &[u8; 16], rest: &[u8]) -> Result<Option<ProxyHeader>, ProxyHeaderError> {
    let [.., command, family, high, low] = *head;
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length > REST_BYTES_MAX || !matches!(command, 0x20 | 0x21) {
        return Err(ProxyHeaderError::Malformed);
    }
    let Some(rest) = rest.get(..length) else {
        return Ok(None);
    };
    let client = match (command, family) {
        (0x21, 0x11) => {
            let (source, ports) = addresses::<4>(rest).ok_or(ProxyHeaderError::Malformed)?;
            Some(SocketAddr::new(Ipv4Addr::from(source).into(), ports))
        }
        (0x21, 0x21) => {
            let (source, ports) = addresses::<16>(rest).ok_or(ProxyHeaderError::Malformed)?;
            Some(SocketAddr::new(Ipv6Addr::from(source).into(), ports))
        }
        // The load balancer opened the connection itself, or the client uses an unsupported address family.
        _ => None,
    };
    let length = head.len() + length;
    Ok(Some(ProxyHeader { length, client }))
}

/// Parses the source address and port. The layout is: source address, destination address, source port, destination
/// port.
fn addresses<const N: usize>(rest: &[u8]) -> Option<([u8; N], u16)> {
    let (source, rest) = rest.split_first_chunk::<N>()?;
    let (_destination, rest) = rest.split_first_chunk::<N>()?;
    let (ports, _) = rest.split_first_chunk::<4>()?;
    Some((*source, u16::from_be_bytes([ports[0], ports[1]])))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::ProxyHeaderError::{Malformed, Missing};
    use super::*;

    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = (rest.len() as u16).to_be_bytes();
        [V2_SIGNATURE, &[command, family][..], &length, rest].concat()
    }

    #[test]
    fn parses_client_address_from_v1_and_v2_headers() {
        let four = [203, 0, 113, 1, 10, 0, 0, 1, 0x12, 0x34, 0, 80];
        let with_values = [&four[..], &[4, 0, 1, 0]].concat();
        let mut six = [0; 36];
        six[15] = 1;
        six[33] = 9;
        let cases: &[(&[u8], Option<&str>)] = &[
            (
                b"PROXY TCP4 203.0.113.1 10.0.0.1 4660 80\r\n",
                Some("203.0.113.1:4660"),
            ),
            (b"PROXY TCP6 ::1 ::2 9 80\r\n", Some("[::1]:9")),
            (b"PROXY UNKNOWN\r\n", None),
            (b"PROXY UNKNOWN ::1 ::2 9 80\r\n", None),
            (&binary(0x21, 0x11, &four), Some("203.0.113.1:4660")),
            (&binary(0x21, 0x11, &with_values), Some("203.0.113.1:4660")),
            (&binary(0x21, 0x21, &six), Some("[::1]:9")),
            (&binary(0x20, 0x11, &four), None),
            (&binary(0x21, 0x31, &[0; 216]), None),
            (&binary(0x20, 0, &[]), None),
        ];
        for (bytes, expected) in cases {
            let client = expected.map(|text| text.parse().unwrap());
            let length = bytes.len();
            for known in 0..length {
                assert_eq!(parse(&bytes[..known]), Ok(None), "{known} of {bytes:?}");
            }
            let followed = [bytes, &b"GET /"[..]].concat();
            let header = ProxyHeader { length, client };
            assert_eq!(parse(&followed), Ok(Some(header)), "{bytes:?}");
        }
    }

    #[test]
    fn missing_or_malformed_header_is_rejected() {
        let long = [&b"PROXY UNKNOWN "[..], &[b'x'; 100]].concat();
        let cases: &[(&[u8], ProxyHeaderError)] = &[
            (b"GET / HTTP/1.1\r\n", Missing),
            (b"\x16\x03\x01", Missing),
            (b"PROXIMITY", Missing),
            (b"PROXY TCP4 ::1 ::2 9 80\r\n", Malformed),
            (b"PROXY TCP4 203.0.113.1 10.0.0.1 4660\r\n", Malformed),
            (b"PROXY TCP4 203.0.113.1 10.0.0.1 99999 80\r\n", Malformed),
            (b"PROXY \r\n", Malformed),
            (&long, Malformed),
            (&binary(0x11, 0x11, &[0; 12]), Malformed),
            (&binary(0x21, 0x11, &[0; 11]), Malformed),
            (&binary(0x21, 0x11, &[0; 5_000]), Malformed),
        ];
        for (bytes, expected) in cases {
            assert_eq!(parse(bytes), Err(*expected), "{bytes:?}");
        }
    }

    proptest! {
        #[test]
        fn parser_does_not_panic_on_arbitrary_input(rest in proptest::collection::vec(any::<u8>(), 0..64), is_binary: bool) {
            let beginning = if is_binary { &V2_SIGNATURE[..] } else { V1_PREFIX };
            let bytes = [beginning, &rest].concat();
            if let Ok(Some(header)) = parse(&bytes) {
                prop_assert!(header.length <= bytes.len());
            }
        }
    }
}

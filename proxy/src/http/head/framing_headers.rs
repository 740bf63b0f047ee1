//! Parses the headers that determine the body length and the handling of the connection (RFC 9112 §6, RFC 9110 §7.6).

use std::ops::Range;

use super::syntax::is_token;
use super::{HeaderLine, KnownHeader, MessageRefusal, bad, framing};

/// Parsed values of the headers that affect framing and connection handling.
#[derive(Default)]
pub(super) struct FramingHeaders {
    pub(super) host: Option<Range<usize>>,
    pub(super) length: Option<u64>,
    pub(super) encoding: Option<TransferCoding>,
    pub(super) expect: Option<Range<usize>>,
    pub(super) upgrade: bool,
    pub(super) names_upgrade: bool,
    pub(super) other_upgrade: bool,
    closes: bool,
    has_keep_alive: bool,
}

#[derive(Clone, Copy)]
pub(super) enum TransferCoding {
    Chunked,
    Other,
}

impl FramingHeaders {
    /// Parses the framing headers in `fields`, and marks the headers listed in `Connection` as hop-by-hop.
    pub(super) fn of(bytes: &[u8], fields: &mut [HeaderLine]) -> Result<Self, MessageRefusal> {
        let mut seen = Self::default();
        let mut named: Vec<Range<usize>> = Vec::new();
        for field in fields.iter() {
            let value = &bytes[field.value.clone()];
            match field.known {
                KnownHeader::Host if seen.host.is_some() => {
                    return Err(bad("the Host header occurs twice"));
                }
                KnownHeader::Host => seen.host = Some(field.value.clone()),
                KnownHeader::ContentLength if seen.length.is_some() => {
                    return Err(framing("Content-Length occurs twice"));
                }
                KnownHeader::ContentLength => seen.length = Some(number(value)?),
                KnownHeader::TransferEncoding if seen.encoding.is_some() => {
                    return Err(framing("Transfer-Encoding occurs twice"));
                }
                KnownHeader::TransferEncoding => seen.encoding = Some(TransferCoding::of(value)?),
                KnownHeader::Expect => seen.expect = Some(field.value.clone()),
                // Only WebSocket upgrades are forwarded. Other protocols could bypass intentions, which are checked
                // only for HTTP.
                KnownHeader::Upgrade => {
                    seen.upgrade = true;
                    seen.other_upgrade |= !value.eq_ignore_ascii_case(b"websocket");
                }
                KnownHeader::Connection => seen.options(bytes, field.value.clone(), &mut named)?,
                KnownHeader::Te
                | KnownHeader::Explain
                | KnownHeader::HopByHop
                | KnownHeader::Other => {}
            }
        }
        if named.is_empty() {
            return Ok(seen);
        }
        for field in fields
            .iter_mut()
            .filter(|field| field.known == KnownHeader::Other)
        {
            let name = &bytes[field.name.clone()];
            let is_named = |option: &Range<usize>| bytes[option.clone()].eq_ignore_ascii_case(name);
            if named.iter().any(is_named) {
                field.known = KnownHeader::HopByHop;
            }
        }
        Ok(seen)
    }

    fn options(
        &mut self,
        bytes: &[u8],
        value: Range<usize>,
        named: &mut Vec<Range<usize>>,
    ) -> Result<(), MessageRefusal> {
        let mut from = value.start;
        for option in bytes[value].split(|byte| *byte == b',') {
            let word = option.trim_ascii();
            let at = from + option.len() - option.trim_ascii_start().len();
            from += option.len() + 1;
            match word {
                b"" => {}
                word if word.eq_ignore_ascii_case(b"close") => self.closes = true,
                word if word.eq_ignore_ascii_case(b"keep-alive") => self.has_keep_alive = true,
                word if word.eq_ignore_ascii_case(b"upgrade") => self.names_upgrade = true,
                word if !word.iter().all(is_token) => {
                    return Err(bad("the Connection header has an invalid name"));
                }
                // Reject end-to-end headers here, so that a client cannot strip headers that determine the destination
                // or the caller's identity.
                word if is_end_to_end(word) => {
                    return Err(bad("the Connection header names an end-to-end header"));
                }
                word => named.push(at..at + word.len()),
            }
        }
        Ok(())
    }

    pub(super) fn keeps_alive(&self, is_1_1: bool) -> bool {
        !self.closes && (is_1_1 || self.has_keep_alive)
    }
}

impl TransferCoding {
    fn of(value: &[u8]) -> Result<Self, MessageRefusal> {
        let last = value.rsplit(|byte| *byte == b',').next();
        let last = last.unwrap_or_default().trim_ascii();
        if !last.eq_ignore_ascii_case(b"chunked") {
            return Err(framing("Transfer-Encoding does not end in chunked"));
        }
        Ok(if last.len() == value.len() {
            Self::Chunked
        } else {
            Self::Other
        })
    }
}

/// Returns `true` if `name` is an end-to-end header that must not be listed in `Connection`.
fn is_end_to_end(name: &[u8]) -> bool {
    let known = KnownHeader::of(name);
    let framing = matches!(
        known,
        KnownHeader::Host
            | KnownHeader::ContentLength
            | KnownHeader::TransferEncoding
            | KnownHeader::Expect
    );
    let identifying = [
        "authorization",
        "cookie",
        "x-forwarded-for",
        "x-forwarded-proto",
        "x-forwarded-client-cert",
    ];
    framing
        || identifying
            .iter()
            .any(|identity| name.eq_ignore_ascii_case(identity.as_bytes()))
}

/// Parses `Content-Length`: digits only, without sign, list or whitespace.
fn number(value: &[u8]) -> Result<u64, MessageRefusal> {
    let wrong = framing("Content-Length is not a number");
    if value.is_empty() || !value.iter().all(u8::is_ascii_digit) {
        return Err(wrong);
    }
    value
        .iter()
        .try_fold(0_u64, |sum, digit| {
            let sum = sum.checked_mul(10)?;
            sum.checked_add(u64::from(digit - b'0'))
        })
        .ok_or(wrong)
}

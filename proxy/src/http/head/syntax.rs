//! Splits an HTTP/1 head into lines and header fields, and validates their characters (RFC 9112 §2 and §5).

use std::ops::Range;

use memchr::{memchr_iter, memchr2};

use super::{FIELDS_MAX, HeaderLine, INVALID_NAME, KnownHeader, MessageRefusal, bad};

/// Number of headers to preallocate space for.
const FIELDS_USUAL: usize = 16;
/// Lookup table of the bytes allowed in a token, such as a header name (RFC 9110 §5.6.2).
static TOKEN: [bool; 256] = allowed(b"!#$%&'*+-.^_`|~");
/// Lookup table of the bytes allowed in an authority (host and port).
static AUTHORITY: [bool; 256] = allowed(b"-._~%!$&'()*+;=:[]");

/// Builds a lookup table that allows ASCII letters, digits and the bytes in `others`.
const fn allowed(others: &[u8]) -> [bool; 256] {
    let mut table = [false; 256];
    let mut byte = 0_u8;
    while byte < 128 {
        table[byte as usize] = byte.is_ascii_alphanumeric();
        byte += 1;
    }
    let mut at = 0;
    while at < others.len() {
        table[others[at] as usize] = true;
        at += 1;
    }
    table
}

/// Returns the offset of the empty line that terminates the head. Only CRLF is accepted as a line ending.
pub(super) fn end_of_head(
    bytes: &[u8],
    start: usize,
    max: usize,
    too_large_detail: &'static str,
) -> Result<Option<usize>, MessageRefusal> {
    let window = &bytes[..bytes.len().min(max + start)];
    let end = memchr_iter(b'\n', &window[start..])
        .map(|at| start + at + 1)
        .find(|end| window[start..*end].ends_with(b"\r\n\r\n"));
    match end {
        Some(end) => Ok(Some(end - 2)),
        None if window.len() < bytes.len() => Err(MessageRefusal {
            status: 431,
            reason: "http.head_too_large",
            detail: too_large_detail,
        }),
        // Reject bare LF immediately, because a client that never sends CRLF would otherwise wait forever for a
        // response.
        None if has_bare_newline(&window[start..]) => Err(bad("a line ends without CR")),
        None => Ok(None),
    }
}

fn has_bare_newline(bytes: &[u8]) -> bool {
    let mut before = 0;
    bytes.iter().any(|byte| {
        let bare = *byte == b'\n' && before != b'\r';
        before = *byte;
        bare
    })
}

/// Returns the range of the line starting at `from`, excluding the CRLF.
pub(super) fn line(bytes: &[u8], from: usize, end: usize) -> Result<Range<usize>, MessageRefusal> {
    let rest = &bytes[from..end];
    match memchr2(b'\r', b'\n', rest) {
        Some(at) if rest[at..].starts_with(b"\r\n") => Ok(from..from + at),
        _ => Err(bad("a CR or LF is not part of a CRLF")),
    }
}

pub(super) fn fields(
    bytes: &[u8],
    mut from: usize,
    end: usize,
    into: &mut Vec<HeaderLine>,
) -> Result<(), MessageRefusal> {
    into.reserve(FIELDS_USUAL);
    while from < end {
        let Some((field, length)) = field(bytes, from, end).filter(|_| into.len() < FIELDS_MAX)
        else {
            return Err(field_refusal(bytes, from, end, into.len()));
        };
        into.push(field);
        from += length;
    }
    Ok(())
}

/// Parses the header line at `from` in a single pass. Returns the header and the line length, or `None` if the line is
/// malformed.
fn field(bytes: &[u8], from: usize, end: usize) -> Option<(HeaderLine, usize)> {
    let rest = &bytes[from..end];
    let colon = rest.iter().position(|byte| !is_token(byte))?;
    let (name, value) = rest.split_at(colon);
    let value = value.strip_prefix(b":").filter(|_| colon > 0)?;
    let (value, line_end) = value.split_at(value_end(value));
    if !line_end.starts_with(b"\r\n") {
        return None;
    }
    let before = value.len() - value.trim_ascii_start().len();
    let start = from + colon + 1 + before;
    let field = HeaderLine {
        name: from..from + colon,
        value: start..start + value.trim_ascii().len(),
        known: KnownHeader::of(name),
    };
    Some((field, colon + 1 + value.len() + 2))
}

/// Returns the error for the invalid header line at `from`. `count` is the number of preceding headers.
#[cold]
fn field_refusal(bytes: &[u8], from: usize, end: usize, count: usize) -> MessageRefusal {
    let text = match line(bytes, from, end) {
        Ok(line) => &bytes[line],
        Err(refusal) => return refusal,
    };
    if count == FIELDS_MAX {
        return MessageRefusal {
            status: 431,
            reason: "http.too_many_fields",
            detail: "too many headers: the limit is 100 for a request, and 116 for a response",
        };
    }
    if matches!(text.first(), Some(b' ' | b'\t')) {
        return bad("a header continues on the next line");
    }
    let Some(colon) = text.iter().position(|byte| *byte == b':') else {
        return bad("a header has no colon");
    };
    if colon == 0 || !text[..colon].iter().all(is_token) {
        return bad(INVALID_NAME);
    }
    bad("a header's value has control characters")
}

/// Returns the offset of the first byte that is not allowed in a header value, or `text.len()` if all bytes are
/// allowed.
pub(super) fn value_end(text: &[u8]) -> usize {
    /// A word with every byte set to 0x01.
    const LOW_BITS: u64 = u64::MAX / 255;
    let mut at = 0;
    while let Some(eight) = text[at..].first_chunk::<8>() {
        // Check 8 bytes at once by setting the high bit of each control byte. Bytes after a control byte can be false
        // positives.
        let word = u64::from_le_bytes(*eight);
        let without_delete = word ^ (LOW_BITS * 0x7f);
        let controls = word.wrapping_sub(LOW_BITS * 0x20) & !word
            | without_delete.wrapping_sub(LOW_BITS) & !without_delete;
        if controls & (LOW_BITS * 0x80) != 0
            && let Some(end) = eight.iter().position(|byte| !is_value(byte))
        {
            return at + end;
        }
        at += 8;
    }
    let end = text[at..].iter().position(|byte| !is_value(byte));
    end.map_or(text.len(), |end| at + end)
}

pub(super) fn version(text: &[u8]) -> Result<bool, MessageRefusal> {
    match text {
        b"HTTP/1.1" => Ok(true),
        b"HTTP/1.0" => Ok(false),
        _ if text.len() == 8 && text.starts_with(b"HTTP/") => Err(MessageRefusal {
            status: 505,
            reason: "http.version",
            detail: "only HTTP/1.0 and HTTP/1.1 are supported here",
        }),
        _ => Err(bad("the HTTP version is malformed")),
    }
}

pub(super) fn is_authority(host: &[u8]) -> bool {
    !host.is_empty() && host.iter().all(|byte| AUTHORITY[usize::from(*byte)])
}

/// Returns `true` if `byte` is a token character (RFC 9110 §5.6.2).
pub(in crate::http) fn is_token(byte: &u8) -> bool {
    TOKEN[usize::from(*byte)]
}

/// Returns `true` if `byte` is allowed in a header value, including `obs-text` (RFC 9110 §5.5).
pub(in crate::http) fn is_value(byte: &u8) -> bool {
    matches!(byte, b'\t' | 0x20..=0x7e | 0x80..)
}

//! Formats and escapes the values in access log lines, and redacts sensitive query parameters.
//!
//! Common values are written without allocating, because each request logs about thirty values.

use std::borrow::Cow;
use std::cell::Cell;
use std::fmt::Display;
use std::io::Write as _;
use std::net::SocketAddr;

use serde_json::Value as Json;
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;

/// Replacement for redacted values.
pub(super) const HIDDEN: &str = "***";
/// A query parameter is redacted if its name contains any of these substrings.
const SECRET_PARAMETERS: [&str; 10] = [
    "auth",
    "code",
    "credential",
    "key",
    "passw",
    "secret",
    "session",
    "sig",
    "ticket",
    "token",
];
/// Precomputed [`letters_of`] bitmask for each entry of [`SECRET_PARAMETERS`].
const SECRET_LETTERS: [u32; SECRET_PARAMETERS.len()] = {
    let mut letters = [0; SECRET_PARAMETERS.len()];
    let mut at = 0;
    while at < letters.len() {
        letters[at] = letters_of(SECRET_PARAMETERS[at].as_bytes());
        at += 1;
    }
    letters
};
/// Decimal representation of each IPv4 octet, padded with dots to 4 bytes.
static OCTET_TEXTS: [[u8; 4]; 256] = {
    let mut texts = [[b'.'; 4]; 256];
    let mut octet = 0;
    while octet < texts.len() {
        let (text, digits) = decimal(octet as u16);
        let wanted = texts[octet].split_at_mut(digits).0;
        wanted.copy_from_slice(text.split_at(digits).0);
        octet += 1;
    }
    texts
};
/// Length of an RFC 3339 timestamp, and the offset of its milliseconds field.
const TIME_BYTES: usize = "0000-00-00T00:00:00.000Z".len();
const MILLIS_AT: usize = "0000-00-00T00:00:00.".len();

thread_local! {
    /// Cache of the most recently formatted second and its timestamp string.
    static CACHED_SECOND: Cell<(u64, [u8; TIME_BYTES])> = const { Cell::new((u64::MAX, [0; TIME_BYTES])) };
}

/// An address that can be written to a log line.
pub trait LoggedAddress: Display {
    /// Appends the same text as `Display`, but faster.
    fn write_to(&self, line: &mut Vec<u8>);

    /// Returns `true` for an IP address and port, and `false` for a Unix socket path.
    fn is_ip(&self) -> bool;
}

impl LoggedAddress for SocketAddr {
    fn write_to(&self, line: &mut Vec<u8>) {
        let Self::V4(address) = self else {
            // Writing to a `Vec` cannot fail.
            let _ = write!(line, "{self}");
            return;
        };
        let begin = line.len();
        line.extend_from_slice(&[0; 24]);
        let text = &mut line[begin..begin + 24];
        let mut end = 0;
        for octet in address.ip().octets() {
            text[end..end + 4].copy_from_slice(&OCTET_TEXTS[usize::from(octet)]);
            end += 2 + usize::from(octet >= 10) + usize::from(octet >= 100);
        }
        text[end - 1] = b':';
        let (port, digits) = decimal(address.port());
        text[end..end + 8].copy_from_slice(&port);
        line.truncate(begin + end + digits);
    }

    fn is_ip(&self) -> bool {
        true
    }
}

/// The context in which a value appears in a format, which determines how it is escaped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValuePlace {
    /// In a plain text line.
    Line,
    /// Inside a JSON string.
    JsonString,
    /// As a standalone JSON value.
    Json,
}

impl ValuePlace {
    /// Returns the placeholder for a missing value.
    pub(super) const fn nothing(self) -> &'static str {
        match self {
            Self::Line | Self::JsonString => "-",
            Self::Json => "null",
        }
    }
}

/// The value of an operator.
pub(super) enum LoggedValue<'a> {
    None,
    Number(u64),
    Time(UnixMillis),
    Text(Cow<'a, [u8]>),
    Address(&'a dyn LoggedAddress),
    /// Path and query. Secrets in the query are redacted when the value is written.
    Target(Cow<'a, [u8]>),
}

impl<'a> LoggedValue<'a> {
    /// Creates a string value. An empty string is treated as a missing value.
    pub(super) fn text(text: &'a str) -> Self {
        match text {
            "" => Self::None,
            text => Self::Text(text.as_bytes().into()),
        }
    }

    /// Converts the value to a string and truncates it to at most `length` bytes.
    pub(super) fn cut(self, length: usize) -> Self {
        let mut bytes = Vec::new();
        self.write_unescaped(&mut bytes);
        let mut text = String::from_utf8_lossy(&bytes).into_owned();
        text.truncate(text.floor_char_boundary(length));
        Self::Text(text.into_bytes().into())
    }

    /// Appends the value to `line`, quoted and escaped as required by `place`.
    #[inline(always)]
    pub(super) fn write(&self, place: ValuePlace, line: &mut Vec<u8>) {
        let is_plain = match self {
            Self::None if place == ValuePlace::Json => return line.extend_from_slice(b"null"),
            Self::None => return line.push(b'-'),
            Self::Number(number) => return write_number(line, *number),
            Self::Time(_) => true,
            Self::Address(address) => address.is_ip(),
            Self::Text(text) | Self::Target(text) => is_plain(text),
        };
        if place == ValuePlace::Json {
            line.push(b'"');
        }
        let begin = line.len();
        self.write_unescaped(line);
        if !is_plain {
            escape(line, begin, place);
        }
        if place == ValuePlace::Json {
            line.push(b'"');
        }
    }

    #[inline(always)]
    fn write_unescaped(&self, line: &mut Vec<u8>) {
        match self {
            Self::None => {}
            Self::Number(number) => write_number(line, *number),
            Self::Time(time) => write_time(line, *time),
            Self::Text(text) => line.extend_from_slice(text),
            Self::Address(address) => address.write_to(line),
            Self::Target(target) => write_target(line, target),
        }
    }
}

#[inline]
fn write_number(line: &mut Vec<u8>, number: u64) {
    match u16::try_from(number) {
        Ok(digit @ ..10) => line.push(b'0' + digit as u8),
        Ok(number) => {
            let (text, digits) = decimal(number);
            let end = line.len() + digits;
            line.extend_from_slice(&text);
            line.truncate(end);
        }
        Err(_) => line.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
    }
}

/// Formats `number` in decimal. Returns a buffer that starts with the digits, and the digit count. Branch-free, to
/// avoid frequent branch mispredictions.
const fn decimal(number: u16) -> ([u8; 8], usize) {
    let first = (number / 10_000) as u64;
    let rest = (number % 10_000) as u64;
    // Divide two numbers below 100 by 10 with a single multiplication.
    let pairs = (rest / 100) | ((rest % 100) << 16);
    let tens = ((pairs * 103) >> 10) & 0x000f_000f;
    let digits = first | (tens << 8) | ((pairs - tens * 10) << 16);
    let leading_zeros = (digits as u32).trailing_zeros() / 8;
    let text = (digits | u64::from_le_bytes([b'0'; 8])) >> (8 * leading_zeros);
    (text.to_le_bytes(), 5 - leading_zeros as usize)
}

/// Appends the path and query, redacting parameter values that may be secrets.
fn write_target(line: &mut Vec<u8>, target: &[u8]) {
    let Some(at) = memchr::memchr(b'?', target) else {
        return line.extend_from_slice(target);
    };
    // `from` is the offset of the first byte not yet appended. `begin` is the offset of the current parameter.
    let mut from = 0;
    let mut begin = at + 1;
    for parameter in target[begin..].split(|byte| *byte == b'&') {
        if let Some(at) = parameter.iter().position(|byte| *byte == b'=')
            && is_secret(&parameter[..at])
        {
            line.extend_from_slice(&target[from..=begin + at]);
            line.extend_from_slice(HIDDEN.as_bytes());
            from = begin + parameter.len();
        }
        begin += parameter.len() + 1;
    }
    line.extend_from_slice(&target[from..]);
}

/// Appends an RFC 3339 timestamp. The formatted second is cached, because consecutive requests usually differ only in
/// the milliseconds.
fn write_time(line: &mut Vec<u8>, time: UnixMillis) {
    let second = time.get() / 1_000;
    let millis = time.get() % 1_000;
    let (known, mut text) = CACHED_SECOND.get();
    if known != second {
        let whole = rfc3339(UnixMillis(second * 1_000));
        text = whole.as_bytes().try_into().unwrap_or(text);
        CACHED_SECOND.set((second, text));
    }
    let digits = [millis / 100, millis / 10 % 10, millis % 10];
    for (place, digit) in text[MILLIS_AT..].iter_mut().zip(digits) {
        *place = b'0' + digit as u8;
    }
    line.extend_from_slice(&text);
}

fn is_secret(name: &[u8]) -> bool {
    // Use letter bitmasks as a fast pre-filter: a name can only contain a secret word if it contains all letters of
    // that word.
    let missing = !letters_of(name);
    let words = SECRET_LETTERS.iter();
    words.fold(false, |may, needed| may | (needed & missing == 0)) && has_secret_word(name)
}

#[cold]
fn has_secret_word(name: &[u8]) -> bool {
    SECRET_PARAMETERS.iter().any(|word| {
        let mut parts = name.windows(word.len());
        parts.any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
    })
}

/// Returns a case-insensitive bitmask of the letters in `text`. Non-letter bytes map onto the same 32 bits.
const fn letters_of(text: &[u8]) -> u32 {
    let mut letters = 0;
    let mut at = 0;
    while at < text.len() {
        letters |= 1 << (text[at] % 32);
        at += 1;
    }
    letters
}

/// Returns `true` if `text` needs no escaping in any output format.
#[inline(never)]
fn is_plain(text: &[u8]) -> bool {
    // Cover the tail with an overlapping chunk, which avoids a byte-by-byte loop for the remainder.
    let special = match (text.last_chunk(), text.first_chunk::<4>()) {
        (Some(last), _) => {
            let words = text.as_chunks().0.iter();
            words.fold(special_bits(*last), |bits, word| bits | special_bits(*word))
        }
        (None, Some(&[a, b, c, d])) => {
            let [e, f, g, h] = *text.last_chunk().unwrap_or(&[0; 4]);
            special_bits([a, b, c, d, e, f, g, h])
        }
        (None, None) => {
            let [a, b, c] = [0, 1, 2].map(|at| text.get(at).copied().unwrap_or(b'a'));
            special_bits([a, b, c, a, b, c, a, b])
        }
    };
    special == 0
}

/// Returns a nonzero value if any byte is a quote, a backslash, a control character or non-ASCII.
#[inline(always)]
const fn special_bits(bytes: [u8; 8]) -> u64 {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let word = u64::from_le_bytes(bytes);
    // Subtracting sets the high bit of each byte that is smaller than the subtracted value.
    let controls = word.wrapping_sub(ONES * b' ' as u64);
    let quotes = (word ^ (ONES * b'"' as u64)).wrapping_sub(ONES);
    let backslashes = (word ^ (ONES * b'\\' as u64)).wrapping_sub(ONES);
    (word | controls | quotes | backslashes) & (ONES * 0x80)
}

/// Converts `line[begin..]` to valid UTF-8 and escapes it as required by `place`.
#[cold]
fn escape(line: &mut Vec<u8>, begin: usize, place: ValuePlace) {
    let bytes = line.split_off(begin);
    let text = String::from_utf8_lossy(&bytes);
    match place {
        // Replace control characters with spaces, so that the entry remains on a single line.
        ValuePlace::Line => line.extend(text.bytes().map(|byte| byte.max(b' '))),
        ValuePlace::JsonString | ValuePlace::Json => {
            let quoted = Json::from(text).to_string();
            line.extend_from_slice(&quoted.as_bytes()[1..quoted.len() - 1]);
        }
    }
}

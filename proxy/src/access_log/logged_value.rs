//! Values in access log lines.
//!
//! Owns: the text of each kind of value, its escaping, and which query parameters are redacted.
//! Never: allocates for an ordinary value, because each request has some thirty of them.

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
/// Query parameters are redacted if their names contain one of these.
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
/// The result of [`letters_of`] for each of [`SECRET_PARAMETERS`].
const SECRET_LETTERS: [u32; SECRET_PARAMETERS.len()] = {
    let (mut letters, mut at) = ([0; SECRET_PARAMETERS.len()], 0);
    while at < letters.len() {
        letters[at] = letters_of(SECRET_PARAMETERS[at].as_bytes());
        at += 1;
    }
    letters
};
/// Length of a time in RFC 3339, and the position of its milliseconds.
const TIME_BYTES: usize = "0000-00-00T00:00:00.000Z".len();
const MILLIS_AT: usize = "0000-00-00T00:00:00.".len();

thread_local! {
    /// The last second whose time was written, and its text.
    static SECOND: Cell<(u64, [u8; TIME_BYTES])> = const { Cell::new((u64::MAX, [0; TIME_BYTES])) };
}

/// An address that a log line can contain.
pub trait LoggedAddress: Display {
    /// Appends the same text as `Display`, but faster.
    fn write_to(&self, line: &mut Vec<u8>);

    /// Whether it is an IP address with a port, and not a path.
    fn is_ip(&self) -> bool;
}

impl LoggedAddress for SocketAddr {
    fn write_to(&self, line: &mut Vec<u8>) {
        let Self::V4(address) = self else {
            // Writing to a vector cannot fail.
            let _ = write!(line, "{self}");
            return;
        };
        for (octet, after) in address.ip().octets().into_iter().zip(*b"...:") {
            write_number(line, octet.into());
            line.push(after);
        }
        write_number(line, address.port().into());
    }

    fn is_ip(&self) -> bool {
        true
    }
}

/// The place of a value in a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValuePlace {
    /// In a line of text.
    Line,
    /// Within a JSON string.
    JsonString,
    /// In JSON, as a value of its own.
    Json,
}

impl ValuePlace {
    /// What stands there if there is no value.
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
    /// Path and query. Secrets in the query are redacted when it is written.
    Target(Cow<'a, [u8]>),
}

impl<'a> LoggedValue<'a> {
    /// A text; empty: no value.
    pub(super) fn text(text: &'a str) -> Self {
        match text {
            "" => Self::None,
            text => Self::Text(text.as_bytes().into()),
        }
    }

    /// The value as a text of at most `length` bytes.
    pub(super) fn cut(self, length: usize) -> Self {
        let mut bytes = Vec::new();
        self.write_unescaped(&mut bytes);
        let mut text = String::from_utf8_lossy(&bytes).into_owned();
        text.truncate(text.floor_char_boundary(length));
        Self::Text(text.into_bytes().into())
    }

    /// Appends the value in the form that `place` requires.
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

/// Appends a number. Short ones need no branch, which the CPU would often predict wrongly.
#[inline]
fn write_number(line: &mut Vec<u8>, number: u64) {
    const DIGITS: usize = 5;
    let Ok(number) = u16::try_from(number) else {
        return line.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    };
    let [a, b, c, d, e] = [10_000, 1_000, 100, 10, 1].map(|unit| (number / unit % 10) as u8);
    let leading_zeros = u32::from_le_bytes([a, b, c, d]).trailing_zeros() / 8;
    let text = u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]) | u64::from_le_bytes([b'0'; 8]);
    let end = line.len() + DIGITS - leading_zeros as usize;
    line.extend_from_slice(&(text >> (8 * leading_zeros)).to_le_bytes());
    line.truncate(end);
}

/// Appends path and query, without the values that may be secrets.
fn write_target(line: &mut Vec<u8>, target: &[u8]) {
    let Some(at) = memchr::memchr(b'?', target) else {
        return line.extend_from_slice(target);
    };
    // The start of what was not appended yet, and of the current parameter.
    let (mut from, mut begin) = (0, at + 1);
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

/// Appends a time in RFC 3339. Most requests begin in the same second as the last one, so only the milliseconds change.
fn write_time(line: &mut Vec<u8>, time: UnixMillis) {
    let (second, millis) = (time.get() / 1_000, time.get() % 1_000);
    let (known, mut text) = SECOND.get();
    if known != second {
        let whole = rfc3339(UnixMillis(second * 1_000));
        text = whole.as_bytes().try_into().unwrap_or(text);
        SECOND.set((second, text));
    }
    let digits = [millis / 100, millis / 10 % 10, millis % 10];
    for (place, digit) in text[MILLIS_AT..].iter_mut().zip(digits) {
        *place = b'0' + digit as u8;
    }
    line.extend_from_slice(&text);
}

fn is_secret(name: &[u8]) -> bool {
    // Most names lack a letter of each word, which is much quicker to find out than searching for it.
    let letters = letters_of(name);
    let mut words = SECRET_PARAMETERS.iter().zip(SECRET_LETTERS);
    words.any(|(word, needed)| {
        let mut parts = name.windows(word.len());
        letters & needed == needed && parts.any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
    })
}

/// A bit for each letter of `text`, whatever its case. Other characters share these bits.
const fn letters_of(text: &[u8]) -> u32 {
    let (mut letters, mut at) = (0, 0);
    while at < text.len() {
        letters |= 1 << (text[at] % 32);
        at += 1;
    }
    letters
}

/// Whether `text` is the same in every place.
fn is_plain(text: &[u8]) -> bool {
    const LANES: usize = 16;
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ' | 0x80..);
    // Unlike `any`, this compares many bytes at a time.
    let has_special = |part: &[u8]| part.iter().fold(false, |has, byte| has | is_special(byte));
    match text.last_chunk::<LANES>() {
        Some(last) => {
            let mut parts = text.as_chunks::<LANES>().0.iter().chain([last]);
            !parts.any(|part| has_special(part))
        }
        None => !has_special(text),
    }
}

/// Makes what follows `begin` valid UTF-8, and escapes it as `place` requires.
#[cold]
fn escape(line: &mut Vec<u8>, begin: usize, place: ValuePlace) {
    let bytes = line.split_off(begin);
    let text = String::from_utf8_lossy(&bytes);
    match place {
        // Control characters are replaced, so that an entry stays one line.
        ValuePlace::Line => line.extend(text.bytes().map(|byte| byte.max(b' '))),
        ValuePlace::JsonString | ValuePlace::Json => {
            let quoted = Json::from(text).to_string();
            line.extend_from_slice(&quoted.as_bytes()[1..quoted.len() - 1]);
        }
    }
}

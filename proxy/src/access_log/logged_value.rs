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
        let mut text = [0; "255.255.255.255:65535".len()];
        let mut begin = put_number(&mut text, address.port().into());
        let mut after = b':';
        for octet in address.ip().octets().into_iter().rev() {
            begin -= 1;
            text[begin] = after;
            after = b'.';
            begin = put_number(&mut text[..begin], octet.into());
        }
        line.extend_from_slice(&text[begin..]);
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
    Text(Cow<'a, str>),
    Address(&'a dyn LoggedAddress),
    /// Path and query. Secrets in the query are redacted when it is written.
    Target(&'a str, &'a str),
}

impl<'a> LoggedValue<'a> {
    /// A text; empty: no value.
    pub(super) fn text(text: &'a str) -> Self {
        match text {
            "" => Self::None,
            text => Self::Text(text.into()),
        }
    }

    /// A path, with its query if there is one.
    pub(super) fn target(text: Cow<'a, str>) -> Self {
        match text {
            Cow::Borrowed(text) => match text.split_once('?') {
                Some((path, query)) => Self::Target(path, query),
                None => Self::Text(text.into()),
            },
            Cow::Owned(text) => {
                let redacted = LoggedValue::target(text.as_str().into()).into_text();
                Self::Text(redacted.into())
            }
        }
    }

    /// The value as a text of at most `length` bytes.
    pub(super) fn cut(self, length: usize) -> Self {
        let mut text = self.into_text();
        text.truncate(text.floor_char_boundary(length));
        Self::Text(text.into())
    }

    fn into_text(self) -> String {
        let mut text = Vec::new();
        self.write_unescaped(&mut text);
        String::from_utf8(text).unwrap_or_default()
    }

    /// Appends the value in the form that `place` requires.
    pub(super) fn write(&self, place: ValuePlace, line: &mut Vec<u8>) {
        match self {
            Self::None => return line.extend_from_slice(place.nothing().as_bytes()),
            Self::Number(number) => return write_number(line, *number),
            _ => {}
        }
        if place == ValuePlace::Json {
            line.push(b'"');
        }
        let begin = line.len();
        self.write_unescaped(line);
        match place {
            _ if self.is_plain() => {}
            // Control characters are replaced, so that an entry stays one line.
            ValuePlace::Line => {
                for byte in &mut line[begin..] {
                    *byte = (*byte).max(b' ');
                }
            }
            ValuePlace::JsonString | ValuePlace::Json => escape(line, begin),
        }
        if place == ValuePlace::Json {
            line.push(b'"');
        }
    }

    /// Whether no value of this kind has characters that need escaping.
    fn is_plain(&self) -> bool {
        match self {
            Self::None | Self::Number(_) | Self::Time(_) => true,
            Self::Address(address) => address.is_ip(),
            Self::Text(_) | Self::Target(..) => false,
        }
    }

    fn write_unescaped(&self, line: &mut Vec<u8>) {
        match self {
            Self::None => {}
            Self::Number(number) => write_number(line, *number),
            Self::Time(time) => write_time(line, *time),
            Self::Text(text) => line.extend_from_slice(text.as_bytes()),
            Self::Address(address) => address.write_to(line),
            Self::Target(path, query) => {
                line.extend_from_slice(path.as_bytes());
                let mut before = b'?';
                for parameter in query.as_bytes().split(|byte| *byte == b'&') {
                    line.push(before);
                    write_parameter(line, parameter);
                    before = b'&';
                }
            }
        }
    }
}

fn write_number(line: &mut Vec<u8>, number: u64) {
    if number < 10 {
        return line.push(b'0' + number as u8);
    }
    let mut text = [0; "18446744073709551615".len()];
    let begin = put_number(&mut text, number);
    line.extend_from_slice(&text[begin..]);
}

/// Puts a number at the end of `text`, which has room for it, and returns where it begins.
fn put_number(text: &mut [u8], mut number: u64) -> usize {
    let mut begin = text.len();
    loop {
        begin -= 1;
        text[begin] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return begin;
        }
    }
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

/// Appends a parameter of a query, without its value if that may be a secret.
fn write_parameter(line: &mut Vec<u8>, parameter: &[u8]) {
    match parameter.iter().position(|byte| *byte == b'=') {
        Some(at) if is_secret(&parameter[..at]) => {
            line.extend_from_slice(&parameter[..=at]);
            line.extend_from_slice(HIDDEN.as_bytes());
        }
        _ => line.extend_from_slice(parameter),
    }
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

/// Escapes what follows `begin` for a JSON string.
fn escape(line: &mut Vec<u8>, begin: usize) {
    let is_special = |byte: &u8| matches!(byte, b'"' | b'\\' | ..b' ');
    // Unlike `any`, this compares many bytes at a time.
    let has_special = |found: bool, byte: &u8| found | is_special(byte);
    if !line[begin..].iter().fold(false, has_special) {
        return;
    }
    let text = line.split_off(begin);
    let quoted = Json::from(String::from_utf8_lossy(&text)).to_string();
    line.extend_from_slice(&quoted.as_bytes()[1..quoted.len() - 1]);
}

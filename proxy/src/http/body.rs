//! Incremental parser for HTTP/1 body framing (RFC 9112 §6, §7.1).
//!
//! Tracks the body length and chunk boundaries. The parser does not buffer data and returns ranges into the caller's
//! input instead.

use std::ops::Range;

use super::head::{BodyLength, MessageRefusal, is_token, is_value};

/// Maximum number of hex digits in a chunk size.
const SIZE_DIGITS_MAX: u8 = 16;
/// Maximum length of a chunk size line written by the proxy.
pub const SIZE_LINE_MAX: usize = SIZE_DIGITS_MAX as usize + 2;
/// Maximum size of a chunk's extensions, in bytes.
const EXTENSION_BYTES_MAX: u16 = 256;
/// Maximum size of all trailers, in bytes.
const TRAILER_BYTES_MAX: usize = 8 * 1024;

/// The next part of a body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BodyPiece {
    /// A range of the input that contains body data. Parsing continues after the end of the range.
    Data(Range<usize>),
    /// The body has ended.
    End {
        /// Number of input bytes that belonged to the message.
        used: usize,
        /// Range of the trailer lines (`Name: value` CRLF), excluding the final empty line. May be empty.
        trailers: Range<usize>,
    },
    /// More input is needed. Contains the number of input bytes consumed.
    More(usize),
}

/// Incremental parser for a single message body.
#[derive(Clone, Debug)]
pub struct BodyParser(BodyState);

#[derive(Clone, Debug)]
enum BodyState {
    Left(u64),
    UntilClose,
    /// Parsing a chunk size line.
    Size {
        size: u64,
        digits: u8,
        extension: u16,
        ends: bool,
    },
    Chunk(u64),
    /// Expecting the CRLF after a chunk.
    AfterChunk {
        had_cr: bool,
    },
    Trailers,
    Ended,
}

const SIZE: BodyState = BodyState::Size {
    size: 0,
    digits: 0,
    extension: 0,
    ends: false,
};

const fn chunk_error(detail: &'static str) -> MessageRefusal {
    MessageRefusal {
        status: 400,
        reason: "http.chunks",
        detail,
    }
}

impl BodyParser {
    /// Creates a parser for a body with the given framing.
    #[must_use]
    pub fn new(length: BodyLength) -> Self {
        Self(match length {
            BodyLength::None => BodyState::Left(0),
            BodyLength::Bytes(bytes) => BodyState::Left(bytes),
            BodyLength::Chunked => SIZE,
            BodyLength::UntilClose => BodyState::UntilClose,
        })
    }

    /// Returns `true` if the body is complete or empty.
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        matches!(self.0, BodyState::Ended | BodyState::Left(0))
    }

    /// Returns `true` if the body is delimited by closing the connection.
    #[must_use]
    pub const fn ends_with_connection(&self) -> bool {
        matches!(self.0, BodyState::UntilClose)
    }

    /// Parses the next piece of the body. `bytes` must start at the first byte not consumed by previous calls.
    ///
    /// # Errors
    /// Returns [`MessageRefusal`] if the chunked encoding is malformed. The connection is then unusable.
    pub fn next(&mut self, bytes: &[u8]) -> Result<BodyPiece, MessageRefusal> {
        let mut at = 0;
        loop {
            match &mut self.0 {
                BodyState::Ended | BodyState::Left(0) => {
                    self.0 = BodyState::Ended;
                    return Ok(BodyPiece::End {
                        used: at,
                        trailers: at..at,
                    });
                }
                BodyState::Trailers => return self.trailers(bytes, at),
                _ if at == bytes.len() => return Ok(BodyPiece::More(at)),
                BodyState::UntilClose => return Ok(BodyPiece::Data(at..bytes.len())),
                BodyState::Left(left) => return Ok(BodyPiece::Data(take(left, at, bytes.len()))),
                BodyState::Chunk(left) => {
                    let data = take(left, at, bytes.len());
                    if *left == 0 {
                        self.0 = BodyState::AfterChunk { had_cr: false };
                    }
                    return Ok(BodyPiece::Data(data));
                }
                BodyState::AfterChunk { had_cr } => {
                    match (bytes[at], *had_cr) {
                        (b'\r', false) => *had_cr = true,
                        (b'\n', true) => self.0 = SIZE,
                        _ => return Err(chunk_error("a chunk is longer than its size")),
                    }
                    at += 1;
                }
                BodyState::Size { .. } => {
                    self.size(bytes[at])?;
                    at += 1;
                }
            }
        }
    }

    fn size(&mut self, byte: u8) -> Result<(), MessageRefusal> {
        let BodyState::Size {
            size,
            digits,
            extension,
            ends,
        } = &mut self.0
        else {
            return Ok(());
        };
        match byte {
            b'\n' if *ends => {
                self.0 = match *size {
                    0 => BodyState::Trailers,
                    size => BodyState::Chunk(size),
                };
            }
            _ if *ends => return Err(chunk_error("a chunk's size line has a CR in it")),
            b'\r' if *digits > 0 => *ends = true,
            b';' if *digits > 0 && *extension == 0 => *extension = 1,
            _ if *extension > 0 => {
                if !is_value(&byte) || *extension == EXTENSION_BYTES_MAX {
                    return Err(chunk_error(
                        "a chunk extension is too long or has control characters",
                    ));
                }
                *extension += 1;
            }
            _ => {
                let digit = char::from(byte).to_digit(16);
                let digit =
                    digit.ok_or(chunk_error("a chunk's size is not a hexadecimal number"))?;
                if *digits == SIZE_DIGITS_MAX {
                    return Err(chunk_error("a chunk's size is too large"));
                }
                *size = *size << 4 | u64::from(digit);
                *digits += 1;
            }
        }
        Ok(())
    }

    /// Parses all trailers at once, when the empty line after them has arrived.
    fn trailers(&mut self, bytes: &[u8], at: usize) -> Result<BodyPiece, MessageRefusal> {
        let rest = &bytes[at..];
        let mut line = 0;
        while let Some(length) = rest[line..].windows(2).position(|two| two == b"\r\n") {
            if length == 0 {
                self.0 = BodyState::Ended;
                return Ok(BodyPiece::End {
                    used: at + line + 2,
                    trailers: at..at + line,
                });
            }
            if !is_field(&rest[line..line + length]) {
                return Err(chunk_error("a trailer is malformed"));
            }
            line += length + 2;
        }
        if rest.len() > TRAILER_BYTES_MAX {
            return Err(chunk_error("the trailers are larger than 8 KiB"));
        }
        Ok(BodyPiece::More(at))
    }
}

/// Formats the size line for a chunk of `bytes` bytes at the end of the buffer `line`, and returns the formatted slice.
pub fn chunk_size_line(bytes: usize, line: &mut [u8; SIZE_LINE_MAX]) -> &[u8] {
    let mut at = SIZE_LINE_MAX - 2;
    let mut left = bytes;
    line[at..].copy_from_slice(b"\r\n");
    loop {
        at -= 1;
        line[at] = b"0123456789abcdef"[left & 15];
        left >>= 4;
        if left == 0 {
            return &line[at..];
        }
    }
}

fn take(left: &mut u64, at: usize, end: usize) -> Range<usize> {
    let there = (end - at) as u64;
    let count = there.min(*left);
    *left -= count;
    at..at + usize::try_from(count).unwrap_or(end - at)
}

fn is_field(line: &[u8]) -> bool {
    let colon = line.iter().position(|byte| *byte == b':');
    colon.is_some_and(|at| {
        at > 0 && line[..at].iter().all(is_token) && line[at + 1..].iter().all(is_value)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Parses a body that arrives in pieces of `step` bytes. Returns the body data, the trailers, and the remaining
    /// input.
    fn read(length: BodyLength, wire: &[u8], step: usize) -> Result<Option<Read>, MessageRefusal> {
        let mut body = BodyParser::new(length);
        let mut found = Vec::new();
        let mut buffer: Vec<u8> = Vec::new();
        let mut coming = wire.chunks(step);
        loop {
            match body.next(&buffer)? {
                BodyPiece::Data(data) => {
                    found.extend_from_slice(&buffer[data.clone()]);
                    buffer.drain(..data.end);
                }
                BodyPiece::End { used, trailers } => {
                    let trailers = buffer[trailers].to_vec();
                    buffer.drain(..used);
                    buffer.extend(coming.flatten());
                    return Ok(Some((found, trailers, buffer)));
                }
                BodyPiece::More(used) => {
                    buffer.drain(..used);
                    let Some(more) = coming.next() else {
                        return Ok(body
                            .ends_with_connection()
                            .then_some((found, vec![], vec![])));
                    };
                    buffer.extend_from_slice(more);
                }
            }
        }
    }

    type Read = (Vec<u8>, Vec<u8>, Vec<u8>);

    #[test]
    fn body_ends_at_declared_length() {
        let chunked = BodyLength::Chunked;
        let cases: &[(BodyLength, &str, &str, &str, &str)] = &[
            (BodyLength::None, "next", "", "", "next"),
            (BodyLength::Bytes(3), "abcnext", "abc", "", "next"),
            (BodyLength::UntilClose, "abc", "abc", "", ""),
            (chunked, "0\r\n\r\nnext", "", "", "next"),
            (chunked, "3\r\nabc\r\n0\r\n\r\nnext", "abc", "", "next"),
            (
                chunked,
                "A;x=y;z\r\n0123456789\r\n00\r\n\r\n",
                "0123456789",
                "",
                "",
            ),
            (
                chunked,
                "1\r\na\r\n0\r\nx: 1\r\ny:\r\n\r\nnext",
                "a",
                "x: 1\r\ny:\r\n",
                "next",
            ),
        ];
        for (length, wire, body, trailers, left) in cases {
            for step in [1, 2, 3, 100] {
                let expected = (
                    body.as_bytes().to_vec(),
                    trailers.as_bytes().to_vec(),
                    left.as_bytes().to_vec(),
                );
                assert_eq!(
                    read(*length, wire.as_bytes(), step),
                    Ok(Some(expected)),
                    "{wire:?}"
                );
            }
        }
    }

    #[test]
    fn ambiguous_chunk_framing_is_rejected() {
        for wire in [
            "\r\n",
            ";a\r\n",
            "g\r\n",
            "0x3\r\nabc\r\n",
            " 3\r\nabc\r\n",
            "3 \r\nabc\r\n",
            "+3\r\nabc\r\n",
            "3\nabc\r\n",
            "3\r\r\nabc",
            "3;a\nb\r\nabc\r\n",
            "3;\0\r\nabc\r\n",
            "3\r\nabcd\r\n",
            "3\r\nabc\n0\r\n\r\n",
            "3\r\nabc0\r\n\r\n",
            "10000000000000000\r\n",
            "0\r\nno field\r\n\r\n",
            "0\r\n: x\r\n\r\n",
            "0\r\nx : 1\r\n\r\n",
            "0\r\n x: 1\r\n\r\n",
            "0\r\nx: \n\r\n\r\n",
        ] {
            for step in [1, 100] {
                assert!(
                    read(BodyLength::Chunked, wire.as_bytes(), step).is_err(),
                    "{wire:?}"
                );
            }
        }
        let long = format!("3;{}\r\nabc", "x".repeat(300));
        assert!(read(BodyLength::Chunked, long.as_bytes(), 7).is_err());
        let many = format!("0\r\n{}\r\n", "x: 1\r\n".repeat(2_000));
        assert!(read(BodyLength::Chunked, many.as_bytes(), 100).is_err());
    }

    #[test]
    fn chunk_size_is_written_in_hexadecimal() {
        for bytes in [0, 1, 15, 16, 0xa0, 65_535, usize::MAX] {
            let mut line = [0; SIZE_LINE_MAX];
            let expected = format!("{bytes:x}\r\n");
            assert_eq!(chunk_size_line(bytes, &mut line), expected.as_bytes());
        }
    }

    #[test]
    fn truncated_body_is_not_reported_as_complete() {
        for (length, wire) in [
            (BodyLength::Bytes(3), "ab"),
            (BodyLength::Chunked, "3\r\nabc\r\n0\r\n"),
        ] {
            assert_eq!(read(length, wire.as_bytes(), 1), Ok(None), "{wire:?}");
        }
    }

    proptest! {
        #[test]
        fn parse_result_is_independent_of_input_fragmentation(wire in "([0-3a;\\r\\n:x ]|\r\n){0,24}", step in 1..6_usize) {
            prop_assert_eq!(read(BodyLength::Chunked, wire.as_bytes(), step), read(BodyLength::Chunked, wire.as_bytes(), 1));
        }
    }
}

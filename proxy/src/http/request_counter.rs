//! Counts HTTP requests on a connection that is forwarded as TCP, to measure the fraction of requests that do not use
//! mTLS.
//!
//! Recognizes HTTP/1 and HTTP/2 request boundaries and stops counting on any other protocol. The counter is passive: it
//! never modifies, delays or rejects data.

use bytes::{Buf as _, BytesMut};

use super::body::{BodyParser, BodyPiece};
use super::head::RequestHead;
use super::http2::PREFACE;

/// Size of an HTTP/2 frame header (RFC 9113 §4.1). The HEADERS frame type is defined in §6.2.
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS_FRAME: u8 = 1;
/// Maximum number of attempts to parse an incomplete head, so that a slow sender cannot cause quadratic work.
const PARSES_MAX: u32 = 64;

/// Counts the requests in the byte stream from one client.
#[derive(Debug, Default)]
pub struct RequestCounter {
    unparsed: BytesMut,
    parses: u32,
    position: RequestPosition,
}

#[derive(Debug, Default)]
enum RequestPosition {
    #[default]
    Head,
    Body(BodyParser),
    Frames {
        payload_left: usize,
        last_stream: u32,
    },
    NotHttp,
}

impl RequestCounter {
    /// Processes the next `bytes` and returns the number of request heads that they complete.
    pub fn count(&mut self, bytes: &[u8]) -> u64 {
        self.unparsed.extend_from_slice(bytes);
        let mut requests = 0;
        while !self.unparsed.is_empty()
            && let Some(used) = self.step(&mut requests)
        {
            self.unparsed.advance(used);
        }
        if self.unparsed.is_empty() {
            self.unparsed = BytesMut::new();
        }
        requests
    }

    /// Advances the parser by one step. Returns the number of bytes consumed, or `None` if more input is needed.
    fn step(&mut self, requests: &mut u64) -> Option<usize> {
        let input = &self.unparsed[..];
        let (next, used) = match &mut self.position {
            RequestPosition::NotHttp => return Some(input.len()),
            RequestPosition::Head if input.starts_with(PREFACE) => (
                RequestPosition::Frames {
                    payload_left: 0,
                    last_stream: 0,
                },
                PREFACE.len(),
            ),
            RequestPosition::Head if PREFACE.starts_with(input) => return None,
            RequestPosition::Head => {
                let mut head = RequestHead::default();
                self.parses += 1;
                match head.parse(input) {
                    Ok(None) if self.parses < PARSES_MAX => return None,
                    Ok(Some(length)) => {
                        *requests += 1;
                        self.parses = 0;
                        (RequestPosition::Body(BodyParser::new(head.length)), length)
                    }
                    _ => (RequestPosition::NotHttp, 0),
                }
            }
            RequestPosition::Body(parser) => match parser.next(input) {
                Ok(BodyPiece::Data(data)) => return Some(data.end),
                Ok(BodyPiece::More(used)) => return (used > 0).then_some(used),
                Ok(BodyPiece::End { used, .. }) => (RequestPosition::Head, used),
                Err(_) => (RequestPosition::NotHttp, 0),
            },
            RequestPosition::Frames { payload_left, .. } if *payload_left > 0 => {
                let used = input.len().min(*payload_left);
                *payload_left -= used;
                return Some(used);
            }
            RequestPosition::Frames {
                payload_left,
                last_stream,
            } => {
                let [a, b, c, kind, _flags, stream @ ..] =
                    *input.first_chunk::<FRAME_HEADER_BYTES>()?;
                let stream = u32::from_be_bytes(stream);
                // Count only new stream IDs, because trailers are HEADERS frames on an existing stream.
                if kind == HEADERS_FRAME && stream > *last_stream {
                    *requests += 1;
                    *last_stream = stream;
                }
                *payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
                return Some(FRAME_HEADER_BYTES);
            }
        };
        self.position = next;
        Some(used)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_count_is_independent_of_input_fragmentation() {
        let get = "GET / HTTP/1.1\r\nhost: a\r\n\r\n";
        let post = "POST / HTTP/1.1\r\nhost: a\r\n";
        let http1 = format!(
            "{get}{post}content-length: 27\r\n\r\n{get}{post}transfer-encoding: chunked\r\n\r\n1b\r\n{get}\r\n0\r\n\r\n{get}"
        );
        let frame = |kind, stream| [0, 0, 1, kind, 0, 0, 0, 0, stream, 1];
        let http2 = [
            PREFACE,
            &frame(1, 1),
            &frame(0, 1),
            &frame(1, 3),
            &frame(1, 1),
        ]
        .concat();
        for (bytes, expected) in [(http1.as_bytes(), 4), (&http2, 2), (&[22; 100_000], 0)] {
            for size in [1, 7, 1_000] {
                let mut counter = RequestCounter::default();
                let metrics: u64 = bytes.chunks(size).map(|piece| counter.count(piece)).sum();
                assert_eq!(
                    (metrics, counter.unparsed.len()),
                    (expected, 0),
                    "pieces of {size}"
                );
            }
        }
    }
}

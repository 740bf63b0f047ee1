//! Converts message bodies and trailers between HTTP/2 streams and HTTP/1, and handles stream flow control.
//!
//! No task is spawned: the task that reads or writes the HTTP/1 side drives the conversion.

use std::io;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use h2::{Reason, RecvStream, SendStream};
use http::HeaderMap;
use tokio::io::ReadBuf;

use super::received::ReceivedBody;
use super::{grpc_trailers, malformed, put_fields, trailers_of};
use crate::http::body::{BodyParser, BodyPiece, SIZE_LINE_MAX, chunk_size_line};
use crate::http::grpc::GrpcStatus;
use crate::http::head::BodyLength;

/// Maximum size of the first request body chunk that is queued without waiting for flow control capacity. No capacity
/// is granted until the stream is open, so waiting would cause the headers and data to be written separately.
const EARLY_BYTES_MAX: usize = 16 * 1024;
/// Initial buffer capacity for trailers, enough for a gRPC status and a short message.
const TRAILER_BYTES_USUAL: usize = 128;

/// Adapter that reads the message on an HTTP/2 stream as HTTP/1 bytes.
pub(super) struct Http2MessageReader {
    /// Bytes that have been converted to HTTP/1 but not read yet.
    unread: Bytes,
    stream: ReceivedBody,
    is_chunked: bool,
    /// If true, a stream reset by the application is converted to the gRPC status that a client would report.
    pub(super) is_grpc_response: bool,
    next: MessagePart,
}

/// The part of a message that is converted next.
#[derive(Clone, Copy)]
enum MessagePart {
    Body,
    Trailers,
    Nothing,
}

impl Http2MessageReader {
    /// Creates a reader from a serialized HTTP/1 `head` and a body with the given `length`.
    pub(super) fn new(head: Bytes, stream: ReceivedBody, length: BodyLength) -> Self {
        Self {
            unread: head,
            is_grpc_response: false,
            stream,
            is_chunked: length == BodyLength::Chunked,
            next: match length {
                BodyLength::None => MessagePart::Nothing,
                _ => MessagePart::Body,
            },
        }
    }

    /// Reads all available data that fits in `into`, so that a small message can be forwarded in a single write.
    ///
    /// Returns `Ready` at the end of the message. Returns `Pending` if `into` is full or no more data is available. In
    /// the latter case, the task is woken when data arrives.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            put_unread(&mut self.unread, into);
            match self.next {
                _ if !self.unread.is_empty() => return Poll::Pending,
                MessagePart::Nothing => return Poll::Ready(Ok(())),
                _ if into.remaining() == 0 => return Poll::Pending,
                MessagePart::Body => match ready!(self.stream.poll_data(cx)) {
                    Ok(Some(data)) if self.is_chunked => self.put_chunk(&data, into),
                    Ok(Some(data)) => self.unread = data,
                    Ok(None) if self.is_chunked => self.next = MessagePart::Trailers,
                    Ok(None) => self.next = MessagePart::Nothing,
                    Err(error)
                        if self.is_grpc_response && error.is_reset() && error.is_remote() =>
                    {
                        let status = GrpcStatus::of_reset(error.reason());
                        self.unread = last_chunk(Some(&grpc_trailers(
                            status,
                            "the server has reset the stream",
                        )));
                        self.next = MessagePart::Nothing;
                    }
                    Err(error) => return Poll::Ready(Err(io::Error::other(error))),
                },
                MessagePart::Trailers => {
                    let trailers = ready!(self.stream.poll_trailers(cx));
                    let trailers = trailers.map_err(io::Error::other)?;
                    self.unread = last_chunk(trailers.as_ref());
                    self.next = MessagePart::Nothing;
                }
            }
        }
    }

    /// Sets the head of a reader that was created with an empty head.
    pub(super) fn put_head(&mut self, head: Bytes) {
        self.unread = head;
    }

    /// Returns the underlying stream if it has been received completely.
    pub(super) fn into_ended(self) -> Option<RecvStream> {
        self.stream.into_ended()
    }

    fn put_chunk(&mut self, data: &[u8], into: &mut ReadBuf<'_>) {
        // An empty chunk would end the body.
        if data.is_empty() {
            return;
        }
        let mut line = [0; SIZE_LINE_MAX];
        let size = chunk_size_line(data.len(), &mut line);
        if size.len() + data.len() + 2 <= into.remaining() {
            into.put_slice(size);
            into.put_slice(data);
            into.put_slice(b"\r\n");
        } else {
            self.unread = [size, data, b"\r\n"].concat().into();
        }
    }
}

/// Encodes the final chunk of a chunked body, including any trailers.
fn last_chunk(trailers: Option<&HeaderMap>) -> Bytes {
    let Some(trailers) = trailers else {
        return Bytes::from_static(b"0\r\n\r\n");
    };
    let mut end = BytesMut::with_capacity(TRAILER_BYTES_USUAL);
    end.extend_from_slice(b"0\r\n");
    put_fields(&mut end, trailers, BodyLength::None);
    end.extend_from_slice(b"\r\n");
    end.freeze()
}

/// Moves as much of `unread` as fits to `into`.
pub(super) fn put_unread(unread: &mut Bytes, into: &mut ReadBuf<'_>) {
    let count = unread.len().min(into.remaining());
    into.put_slice(&unread[..count]);
    unread.advance(count);
}

/// Sends the body and trailers of an HTTP/1 message on an HTTP/2 stream.
pub(super) struct Http2BodyWriter {
    stream: SendStream<Bytes>,
    parser: BodyParser,
    /// Data that is waiting for flow control capacity.
    waiting: Bytes,
    /// True until the first chunk of a request body has been sent.
    is_opening: bool,
    /// The first body chunk, if it was queued without waiting for flow control.
    early: Option<Bytes>,
}

impl Http2BodyWriter {
    pub(super) fn new(stream: SendStream<Bytes>, length: BodyLength) -> Self {
        Self {
            stream,
            parser: BodyParser::new(length),
            waiting: Bytes::new(),
            is_opening: false,
            early: None,
        }
    }

    /// Creates a writer for a request body, immediately after the request head has been sent.
    pub(super) fn of_request(stream: SendStream<Bytes>, length: BodyLength) -> Self {
        Self {
            is_opening: true,
            ..Self::new(stream, length)
        }
    }

    /// Returns the number of bytes waiting for flow control capacity.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns `Ready` once the peer has reset the stream.
    pub(super) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(|_| ())
    }

    /// Sends the body data at the start of `input`. `has_ended` is true if no more input will follow.
    ///
    /// Returns `Ready` when the message is complete, and `Pending` while waiting for flow control or more input.
    pub(super) fn poll_send(
        &mut self,
        input: &mut BytesMut,
        has_ended: bool,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            while !self.waiting.is_empty() {
                let part = match self.take_early() {
                    Some(part) => part,
                    None => {
                        let room = ready!(self.poll_send_capacity(cx))?;
                        self.waiting.split_to(room.min(self.waiting.len()))
                    }
                };
                // Set END_STREAM on the last data frame where possible, to avoid sending an extra empty frame.
                let is_last = self.waiting.is_empty() && self.skip_end(input);
                let sent = self.stream.send_data(part, is_last);
                sent.map_err(io::Error::other)?;
                if is_last {
                    return Poll::Ready(Ok(()));
                }
            }
            match self.parser.next(input).map_err(malformed)? {
                BodyPiece::Data(data) => {
                    self.waiting = input.split_to(data.end).freeze().slice(data);
                }
                BodyPiece::End { used, trailers } => {
                    let ended = self.end(&input[trailers]);
                    input.advance(used);
                    return Poll::Ready(ended);
                }
                BodyPiece::More(used) => {
                    input.advance(used);
                    return match (has_ended, self.parser.ends_with_connection()) {
                        (false, _) => Poll::Pending,
                        (true, true) => Poll::Ready(self.end(&[])),
                        (true, false) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                    };
                }
            }
        }
    }

    /// Takes the first chunk of a request body, if it is no larger than `EARLY_BYTES_MAX`.
    fn take_early(&mut self) -> Option<Bytes> {
        let is_first = std::mem::take(&mut self.is_opening);
        if !is_first || self.waiting.len() > EARLY_BYTES_MAX {
            return None;
        }
        // Copy the data into a fresh buffer, so that the reference count reveals whether `h2` has sent it.
        let early = Bytes::copy_from_slice(&self.waiting);
        self.waiting = Bytes::new();
        self.early = Some(early.clone());
        Some(early)
    }

    /// Resets the stream if the first body chunk has not been sent yet. Returns `true` if the stream was reset.
    pub(super) fn cancel_unsent(&mut self) -> bool {
        let early = self.early.as_ref();
        let is_unsent = early.is_some_and(|early| !early.is_unique());
        if is_unsent {
            self.stream.send_reset(Reason::CANCEL);
        }
        is_unsent
    }

    /// Ends the message early by sending `trailers`.
    pub(super) fn abort_with_trailers(&mut self, trailers: HeaderMap) -> Result<(), h2::Error> {
        self.stream.send_trailers(trailers)
    }

    /// Returns `true` if the message has no more data and no trailers. In that case, also consumes the end-of-body
    /// marker from `input`.
    fn skip_end(&mut self, input: &mut BytesMut) -> bool {
        if self.parser.is_complete() {
            return true;
        }
        let mut ahead = self.parser.clone();
        match ahead.next(input) {
            Ok(BodyPiece::End { used, trailers }) if trailers.is_empty() => {
                input.advance(used);
                self.parser = ahead;
                true
            }
            // A parse error is ignored here, because the next call to the parser reports it again.
            _ => false,
        }
    }

    fn end(&mut self, trailers: &[u8]) -> io::Result<()> {
        let trailers = trailers_of(trailers)?;
        let ended = if trailers.is_empty() {
            self.stream.send_data(Bytes::new(), true)
        } else {
            self.stream.send_trailers(trailers)
        };
        ended.map_err(io::Error::other)
    }

    /// Waits for flow control capacity and returns the number of bytes that can be sent (always nonzero).
    fn poll_send_capacity(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.stream.reserve_capacity(self.waiting.len());
        let room = self.stream.capacity();
        if room > 0 {
            return Poll::Ready(Ok(room));
        }
        match ready!(self.stream.poll_capacity(cx)) {
            Some(room) => Poll::Ready(room.map_err(io::Error::other)),
            None => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }
}

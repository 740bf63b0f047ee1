//! The parts of a message behind its head, between an HTTP/2 stream and HTTP/1.
//!
//! Owns: the conversion of bodies and trailers in both directions, and the stream's flow control.
//! Never: has a task of its own. The task that reads or writes the HTTP/1 side does the work.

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

/// Maximum size of a request's first data that does not wait for flow control. Flow control permits nothing before the
/// stream is open, so headers and data would be sent separately.
const EARLY_BYTES_MAX: usize = 16 * 1024;
/// Room for the status and a short message of gRPC.
const TRAILER_BYTES_USUAL: usize = 128;

/// Reads a message of an HTTP/2 stream as HTTP/1.
pub(super) struct Http2MessageReader {
    /// Converted, but not read yet.
    unread: Bytes,
    stream: ReceivedBody,
    is_chunked: bool,
    /// A reset by the application is converted to the status that its client would see.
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
    /// A message with this `head`, which is HTTP/1 already, and a body of this `length`.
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

    /// Reads all that has arrived and fits into `into`, so that a small message is forwarded at once. Ready: the message
    /// has ended. Pending: `into` is full, or the task is woken when more arrives.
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

    /// Adds the head of a message that was created without it.
    pub(super) fn put_head(&mut self, head: Bytes) {
        self.unread = head;
    }

    /// The stream, if nothing more can arrive on it.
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

/// The end of a chunked body.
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
    /// Waits for flow control.
    waiting: Bytes,
    /// Whether the next data is the first of a request.
    is_opening: bool,
    /// The first data, if it did not wait for flow control.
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

    /// For the body of a request whose head was just sent.
    pub(super) fn of_request(stream: SendStream<Bytes>, length: BodyLength) -> Self {
        Self {
            is_opening: true,
            ..Self::new(stream, length)
        }
    }

    /// Number of bytes that wait for flow control.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Ready when the peer has reset the stream.
    pub(super) fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.stream.poll_reset(cx).map(|_| ())
    }

    /// Sends the part of the message that `input` begins with. Ready when the message has ended. Pending while it waits
    /// for flow control, or for more input. `has_ended`: no more input follows.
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
                        let room = ready!(self.poll_room(cx))?;
                        self.waiting.split_to(room.min(self.waiting.len()))
                    }
                };
                // Saves an empty frame at the end.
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

    /// Takes the first data of a request, unless it is large.
    fn take_early(&mut self) -> Option<Bytes> {
        let is_first = std::mem::take(&mut self.is_opening);
        if !is_first || self.waiting.len() > EARLY_BYTES_MAX {
            return None;
        }
        // Nothing else shares the copy, so its references show whether it was sent.
        let early = Bytes::copy_from_slice(&self.waiting);
        self.waiting = Bytes::new();
        self.early = Some(early.clone());
        Some(early)
    }

    /// Resets the stream if its first data was not sent yet. Returns whether it did.
    pub(super) fn cancel_unsent(&mut self) -> bool {
        let early = self.early.as_ref();
        let is_unsent = early.is_some_and(|early| !early.is_unique());
        if is_unsent {
            self.stream.send_reset(Reason::CANCEL);
        }
        is_unsent
    }

    /// Ends the message before its body is complete.
    pub(super) fn break_off(&mut self, trailers: HeaderMap) -> Result<(), h2::Error> {
        self.stream.send_trailers(trailers)
    }

    /// Whether the message has no more data and no trailers. If so, its end is removed from `input`.
    fn skip_end(&mut self, input: &mut BytesMut) -> bool {
        if self.parser.is_over() {
            return true;
        }
        let mut ahead = self.parser.clone();
        match ahead.next(input) {
            Ok(BodyPiece::End { used, trailers }) if trailers.is_empty() => {
                input.advance(used);
                self.parser = ahead;
                true
            }
            // Errors are found again by the next call.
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

    /// Number of bytes that flow control permits; more than 0.
    fn poll_room(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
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

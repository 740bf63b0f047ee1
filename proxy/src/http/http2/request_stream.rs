//! One request of an HTTP/2 client, as a connection that carries this request and its response as HTTP/1.
//!
//! Owns: the conversion in both directions, directly between the reader's buffers and the HTTP/2 stream.
//! Never: accepts a second request: reads return the end of the connection after the response.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::body::{Http2BodyWriter, Http2MessageReader};
use super::received::ReceivedData;
use super::{BETWEEN_BYTES, fields_of, grpc_trailers, is_grpc, length_of, malformed, put_fields};
use crate::http::forward::HeaderSink;
use crate::http::grpc::GrpcStatus;
use crate::http::head::{
    BodyLength, HeaderLine, KnownHeader, RequestHead, RequestSummary, ResponseHead,
};
use crate::http::parsed_heads::ParsedHeads;
use crate::relay::RelayStream;

/// Number of headers for which memory is allocated at once.
const FIELDS_USUAL: usize = 16;

/// An HTTP/1 connection with one request. If it is dropped before the response has ended, the client receives a reset,
/// or the gRPC status `UNAVAILABLE`.
pub struct Http2RequestStream {
    /// Head of the request, until it is taken or read.
    head: Option<RequestText>,
    /// The rest of the request.
    request: Http2MessageReader,
    /// `None`: the response has ended, or the client has reset the stream.
    response: Option<Http2ResponseWriter>,
}

impl Http2RequestStream {
    pub(super) fn new(
        request: Request<RecvStream>,
        answer: SendResponse<Bytes>,
        received: &Rc<ReceivedData>,
    ) -> Self {
        let (head, body) = request.into_parts();
        let length = length_of(&head.headers, body.is_end_stream());
        let summary = RequestSummary {
            head: head.method == Method::HEAD,
            upgrade: false,
            chunks: true,
        };
        Self {
            head: Some(RequestText::new(&head, length)),
            request: Http2MessageReader::new(Bytes::new(), received.body(body), length),
            response: Some(Http2ResponseWriter {
                answer,
                summary,
                is_grpc: is_grpc(&head.headers),
                input: BytesMut::new(),
                has_ended: false,
                head: ResponseHead::default(),
                body: None,
            }),
        }
    }

    /// Sends as much of the response as flow control permits.
    fn send(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(response) = &mut self.response else {
            return Ok(());
        };
        match response.poll_send(cx) {
            Poll::Pending => Ok(()),
            Poll::Ready(Ok(())) => {
                self.response = None;
                Ok(())
            }
            Poll::Ready(Err(error)) => {
                self.cancel();
                Err(error)
            }
        }
    }

    fn cancel(&mut self) {
        self.break_off(GrpcStatus::UNAVAILABLE);
    }

    /// Number of bytes of the response that wait for flow control.
    fn waiting(&self) -> usize {
        self.response
            .as_ref()
            .map_or(0, Http2ResponseWriter::waiting)
    }
}

impl Drop for Http2RequestStream {
    fn drop(&mut self) {
        self.cancel();
    }
}

impl RelayStream for Http2RequestStream {
    // Dropping it resets the stream, because the response is incomplete.
    fn abort(&self) {}

    fn parsed_heads(&mut self) -> Option<&mut dyn ParsedHeads> {
        Some(self)
    }
}

impl ParsedHeads for Http2RequestStream {
    fn take_request(&mut self, head: &mut RequestHead) -> Option<BytesMut> {
        let RequestText {
            text,
            first_line,
            fields,
        } = self.head.take()?;
        if head.interpret(&text, 0..first_line, fields).is_ok() {
            return Some(text);
        }
        // The parser finds the error as well, and its refusal is the response.
        self.request.put_head(text.freeze());
        None
    }

    fn send_response(&mut self, head: Response<()>, length: BodyLength) -> io::Result<()> {
        let response = self.response.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        if response.send_head(head, length)? {
            self.response = None;
        }
        Ok(())
    }

    fn break_off(&mut self, status: GrpcStatus) {
        if let Some(mut response) = self.response.take()
            && !(response.is_grpc && response.send_status(status).is_ok())
        {
            // CANCEL would mean that the response is not wanted any more, and clients would not try again.
            response.answer.send_reset(Reason::INTERNAL_ERROR);
        }
    }

    fn require_http1(&mut self) {
        if let Some(mut response) = self.response.take() {
            response.answer.send_reset(Reason::HTTP_1_1_REQUIRED);
        }
    }
}

impl AsyncRead for Http2RequestStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let Some(response) = &mut this.response else {
            return Poll::Ready(Ok(()));
        };
        if let Some(head) = this.head.take() {
            this.request.put_head(head.text.freeze());
        }
        let before = into.filled().len();
        let is_reset = match this.request.poll_read(cx, into) {
            // The request has ended; only a reset can follow.
            Poll::Ready(Ok(())) if into.filled().len() == before => {
                response.poll_reset(cx).is_ready()
            }
            Poll::Ready(Err(_)) => true,
            Poll::Ready(Ok(())) | Poll::Pending => false,
        };
        if is_reset {
            // To the reader, the connection was closed.
            this.cancel();
        } else if into.filled().len() == before && into.remaining() > 0 {
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Http2RequestStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.waiting() >= BETWEEN_BYTES {
            this.send(cx)?;
        }
        let room = BETWEEN_BYTES.saturating_sub(this.waiting());
        let Some(response) = &mut this.response else {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        };
        if room == 0 {
            return Poll::Pending;
        }
        let count = bytes.len().min(room);
        response.input.extend_from_slice(&bytes[..count]);
        this.send(cx)?;
        Poll::Ready(Ok(count))
    }

    /// Ready when the HTTP/2 connection has taken everything.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.waiting() > 0 {
            this.send(cx)?;
        }
        match this.waiting() {
            0 => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(response) = &mut this.response {
            response.has_ended = true;
            this.send(cx)?;
        }
        match this.waiting() {
            0 => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }
}

/// Converts a response from HTTP/1.
struct Http2ResponseWriter {
    answer: SendResponse<Bytes>,
    summary: RequestSummary,
    is_grpc: bool,
    /// Not converted yet.
    input: BytesMut,
    /// No more input follows.
    has_ended: bool,
    head: ResponseHead,
    /// `None`: the final head was not sent yet.
    body: Option<Http2BodyWriter>,
}

impl Http2ResponseWriter {
    fn waiting(&self) -> usize {
        // Heads do not wait.
        match self.body.as_ref().map_or(0, Http2BodyWriter::waiting) {
            0 => 0,
            waiting => waiting + self.input.len(),
        }
    }

    fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.body {
            Some(body) => body.poll_reset(cx),
            None => self.answer.poll_reset(cx).map(|_| ()),
        }
    }

    /// Ends a gRPC call. No reset stands for `UNAVAILABLE` once the request may have been processed.
    fn send_status(&mut self, status: GrpcStatus) -> Result<(), h2::Error> {
        let trailers = grpc_trailers(status, "the response was interrupted (proxy.answer_cut)");
        if let Some(body) = &mut self.body {
            return body.break_off(trailers);
        }
        let mut head = Response::new(());
        *head.headers_mut() = trailers;
        head.headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        self.answer.send_response(head, true).map(drop)
    }

    /// Ready when the response has ended. Pending while it waits for flow control, or for more input.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if let Some(body) = &mut self.body {
                return body.poll_send(&mut self.input, self.has_ended, cx);
            }
            let parsed = self.head.parse(&self.input, self.summary);
            let Some(length) = parsed.map_err(malformed)? else {
                return if self.has_ended {
                    Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()))
                } else {
                    Poll::Pending
                };
            };
            let bytes = self.input.split_to(length).freeze();
            let mut response = Response::new(());
            let status = StatusCode::from_u16(self.head.status);
            *response.status_mut() = status.map_err(io::Error::other)?;
            *response.headers_mut() = fields_of(&self.head.fields, &bytes)?;
            if self.send_head(response, self.head.length)? {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Sends the head of a response with a body of this `length`. Returns whether the response has ended with it.
    fn send_head(&mut self, head: Response<()>, length: BodyLength) -> io::Result<bool> {
        if head.status().is_informational() {
            let sent = self.answer.send_informational(head);
            return sent.map(|()| false).map_err(io::Error::other);
        }
        let is_empty = length == BodyLength::None;
        let sent = self.answer.send_response(head, is_empty);
        let stream = sent.map_err(io::Error::other)?;
        if !is_empty {
            self.body = Some(Http2BodyWriter::new(stream, length));
        }
        Ok(is_empty)
    }
}

/// The head of a request as HTTP/1, and its lines, which need not be parsed again.
struct RequestText {
    text: BytesMut,
    /// Length of the first line.
    first_line: usize,
    fields: Vec<HeaderLine>,
}

impl RequestText {
    fn new(head: &Parts, length: BodyLength) -> Self {
        let mut text = BytesMut::with_capacity(512);
        text.extend_from_slice(head.method.as_str().as_bytes());
        text.extend_from_slice(b" ");
        let target = head
            .uri
            .path_and_query()
            .map_or("/", |target| target.as_str());
        text.extend_from_slice(target.as_bytes());
        text.extend_from_slice(b" HTTP/1.1");
        let first_line = text.len();
        text.extend_from_slice(b"\r\n");
        let mut written = Self {
            text,
            first_line,
            fields: Vec::with_capacity(FIELDS_USUAL),
        };
        // At least one of the two is present; the library checks that they are equal.
        let host = head
            .headers
            .get(http::header::HOST)
            .map(|host| host.as_bytes());
        let authority = head
            .uri
            .authority()
            .map(|authority| authority.as_str().as_bytes());
        if let Some(host) = authority.or(host) {
            written.put(b"host", host);
        }
        put_fields(&mut written, &head.headers, length);
        written.text.extend_from_slice(b"\r\n");
        written
    }
}

impl HeaderSink for RequestText {
    fn put(&mut self, name: &[u8], value: &[u8]) {
        // Like the parser's result.
        let value = value.trim_ascii();
        let from = self.text.len();
        self.text.put(name, value);
        let value_from = from + name.len() + b": ".len();
        self.fields.push(HeaderLine {
            name: from..from + name.len(),
            value: value_from..value_from + value.len(),
            known: KnownHeader::of(name),
        });
    }
}

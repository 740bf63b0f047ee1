//! Presents a single HTTP/2 request stream as an HTTP/1 connection.
//!
//! Data is converted in both directions, directly between the caller's buffers and the HTTP/2 stream. The connection
//! carries exactly one request: reads return EOF once the response is complete.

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

/// Number of headers to preallocate space for.
const FIELDS_USUAL: usize = 16;

/// An HTTP/2 stream presented as an HTTP/1 connection with a single request. If dropped before the response is
/// complete, the client receives a stream reset, or the status `UNAVAILABLE` for gRPC.
pub struct Http2RequestStream {
    /// The request head. `None` once it has been taken or read.
    head: Option<RequestText>,
    /// Reader for the request body and trailers.
    request: Http2MessageReader,
    /// Response writer. `None` once the response is complete or the client has reset the stream.
    response: Option<Http2ResponseWriter>,
}

impl Http2RequestStream {
    pub(super) fn new(
        request: Request<RecvStream>,
        responder: SendResponse<Bytes>,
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
                responder,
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
        self.abort_with_status(GrpcStatus::UNAVAILABLE);
    }

    /// Returns the number of response bytes blocked by flow control.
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
    // This is a no-op, because dropping a stream with an incomplete response already resets it.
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
        // The head is invalid. Pass it to the HTTP/1 parser, which finds the same error and produces the error
        // response.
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

    fn abort_with_status(&mut self, status: GrpcStatus) {
        if let Some(mut response) = self.response.take()
            && !(response.is_grpc && response.send_status(status).is_ok())
        {
            // Use INTERNAL_ERROR, because CANCEL signals that the response is no longer needed and clients would not
            // retry.
            response.responder.send_reset(Reason::INTERNAL_ERROR);
        }
    }

    fn require_http1(&mut self) {
        if let Some(mut response) = self.response.take() {
            response.responder.send_reset(Reason::HTTP_1_1_REQUIRED);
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
            // The request has been read completely, so only a stream reset can follow.
            Poll::Ready(Ok(())) if into.filled().len() == before => {
                response.poll_reset(cx).is_ready()
            }
            Poll::Ready(Err(_)) => true,
            Poll::Ready(Ok(())) | Poll::Pending => false,
        };
        if is_reset {
            // Report the reset to the reader as EOF.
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

    /// Returns `Ready` once all buffered data has been passed to the HTTP/2 connection.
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

/// Converts an HTTP/1 response to HTTP/2.
struct Http2ResponseWriter {
    responder: SendResponse<Bytes>,
    summary: RequestSummary,
    is_grpc: bool,
    /// HTTP/1 bytes that have not been converted yet.
    input: BytesMut,
    /// True if no more input will be written.
    has_ended: bool,
    head: ResponseHead,
    /// Body writer. `None` until the final response head has been sent.
    body: Option<Http2BodyWriter>,
}

impl Http2ResponseWriter {
    fn waiting(&self) -> usize {
        // Only body data counts, because heads are not subject to flow control.
        match self.body.as_ref().map_or(0, Http2BodyWriter::waiting) {
            0 => 0,
            waiting => waiting + self.input.len(),
        }
    }

    fn poll_reset(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.body {
            Some(body) => body.poll_reset(cx),
            None => self.responder.poll_reset(cx).map(|_| ()),
        }
    }

    /// Ends a gRPC call with `status`. A stream reset cannot be used, because no reset code maps to `UNAVAILABLE` once
    /// the request may have been processed.
    fn send_status(&mut self, status: GrpcStatus) -> Result<(), h2::Error> {
        let trailers = grpc_trailers(status, "the response was interrupted (proxy.answer_cut)");
        if let Some(body) = &mut self.body {
            return body.abort_with_trailers(trailers);
        }
        let mut head = Response::new(());
        *head.headers_mut() = trailers;
        head.headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        self.responder.send_response(head, true).map(drop)
    }

    /// Sends buffered response data. Returns `Ready` when the response is complete, and `Pending` while waiting for
    /// flow control or more input.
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

    /// Sends a response head for a body with the given `length`. Returns `true` if the head completes the response.
    fn send_head(&mut self, head: Response<()>, length: BodyLength) -> io::Result<bool> {
        if head.status().is_informational() {
            let sent = self.responder.send_informational(head);
            return sent.map(|()| false).map_err(io::Error::other);
        }
        let is_empty = length == BodyLength::None;
        let sent = self.responder.send_response(head, is_empty);
        let stream = sent.map_err(io::Error::other)?;
        if !is_empty {
            self.body = Some(Http2BodyWriter::new(stream, length));
        }
        Ok(is_empty)
    }
}

/// A request head serialized as HTTP/1, along with its header positions so that it does not need to be parsed again.
struct RequestText {
    text: BytesMut,
    /// Length of the request line.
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
        // At least one of `host` and `:authority` is present. If both are, `h2` has checked that they are equal.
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
        // Trim whitespace to match the output of the HTTP/1 parser.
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

//! Forwards one request and its response between a downstream and an upstream connection.
//!
//! Owns: the bytes of both connections until the response has ended, and whether each connection can be reused.
//! Never: chooses the upstream or the contents of a head. Heads are passed in, ready to be sent.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use http::Response;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::body::{BodyParser, BodyPiece, SIZE_LINE_MAX, chunk_size_line};
use super::connection_timer::{self, ConnectionTimer};
use super::head::{BodyLength, MessageRefusal, RequestSummary, ResponseHead};
use super::parsed_heads::ForwardedResponse;
use super::spoken_protocol::SpokenProtocol;
use crate::filter::mirror::BodyCopy;
use crate::relay::RelayStream;
use crate::scratch;

/// Maximum number of bytes that wait to be written; reading stops above it.
const OUT_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of bytes for which room is made before it is known that they belong to the message.
const SMALL_BYTES_MAX: usize = 1024;
/// Maximum number of interim (1xx) responses to one request.
const INTERIM_MAX: u32 = 32;
/// Maximum size of a request body that is kept for a retry. A proxy that refuses a request without reading its body
/// accepts no more than this, so that such a request can always be retried.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// The upstream answers in another protocol.
const NO_HTTP: MessageRefusal = MessageRefusal {
    status: 502,
    reason: "http.malformed",
    detail: "the response does not begin with HTTP/",
};

/// A connection, with bytes that were read from it but not consumed.
pub struct HttpConnection<Io> {
    pub io: Io,
    /// Bytes that were read but not consumed.
    pub input: BytesMut,
    /// For all timeouts of the requests on this connection.
    pub timer: ConnectionTimer,
}

impl<Io: AsyncRead + Unpin> HttpConnection<Io> {
    /// A connection without unread bytes.
    pub fn new(io: Io) -> Self {
        Self::with_input(io, BytesMut::new())
    }

    /// A connection from which `input` was read, but not consumed.
    pub fn with_input(io: Io, input: BytesMut) -> Self {
        Self {
            io,
            input,
            timer: ConnectionTimer::default(),
        }
    }

    /// Reads once, and returns the number of bytes. 0: end of stream.
    pub fn poll_more(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        scratch::with(|scratch| {
            let mut buffer = ReadBuf::new(scratch);
            ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer))?;
            self.input.extend_from_slice(buffer.filled());
            Poll::Ready(Ok(buffer.filled().len()))
        })
    }

    /// Discards consumed bytes, and the buffer once it is empty, so that idle connections hold no memory.
    pub fn used(&mut self, bytes: usize) {
        self.input.advance(bytes);
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
    }
}

impl<Io: AsyncWrite + Unpin> HttpConnection<Io> {
    /// Writes the rest of `out` from `written` on, and advances `written`.
    fn poll_write_out(
        &mut self,
        out: &[u8],
        written: &mut usize,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while *written < out.len() {
            let count = ready!(Pin::new(&mut self.io).poll_write(cx, &out[*written..]))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            *written += count;
        }
        Poll::Ready(Ok(()))
    }
}

/// Returns the buffered bytes first.
impl<Io: AsyncRead + Unpin> AsyncRead for HttpConnection<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.input.is_empty() {
            return Pin::new(&mut self.io).poll_read(cx, into);
        }
        let count = self.input.len().min(into.remaining());
        into.put_slice(&self.input.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for HttpConnection<Io> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match parts {
            // The system call for one part is cheaper.
            [part] => Pin::new(&mut self.io).poll_write(cx, part),
            parts => Pin::new(&mut self.io).poll_write_vectored(cx, parts),
        }
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

impl<Io: RelayStream> RelayStream for HttpConnection<Io> {
    fn abort(&self) {
        self.io.abort();
    }
}

/// Why an exchange failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The downstream connection failed or was closed. No response can be sent.
    #[error("the downstream connection failed")]
    Downstream(#[source] io::Error),
    /// The request's body is malformed.
    #[error("malformed request body: {refusal}")]
    Request {
        /// Whether a part of the response was forwarded. If so, the error can only be signalled by closing the
        /// connection.
        begun: bool,
        refusal: MessageRefusal,
    },
    /// The upstream connection failed.
    #[error("the upstream connection failed")]
    Upstream {
        /// As in [`ExchangeError::Request`].
        begun: bool,
        #[source]
        cause: io::Error,
    },
    /// The response did not arrive in time.
    #[error("no response within the timeout")]
    Late {
        /// Whether [`ResponseTimeouts::beginning`] has passed; otherwise another limit.
        in_beginning: bool,
    },
    /// The `answer` callback rejected the response's head. Nothing was forwarded.
    #[error("the response was rejected")]
    Declined,
    /// The response is malformed.
    #[error("malformed response: {refusal}")]
    Answer {
        /// As in [`ExchangeError::Request`].
        begun: bool,
        refusal: MessageRefusal,
    },
}

/// Result of a completed exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExchangeOutcome {
    /// Status of the forwarded response.
    pub status: u16,
    /// Whether the downstream connection can carry another request.
    pub downstream_reusable: bool,
    /// Whether the upstream connection can carry another request.
    pub upstream_reusable: bool,
    /// Whether the connections have switched to another protocol.
    pub upgraded: bool,
    /// Sizes of the request's and the response's body.
    pub bytes: (u64, u64),
}

/// A received response head, for the callback that writes the forwarded one.
#[derive(Clone, Copy, Debug)]
pub struct ReceivedResponse<'a> {
    pub head: &'a ResponseHead,
    /// Input from which `head` was parsed.
    pub bytes: &'a [u8],
    /// Whether the downstream connection must be closed after the response.
    pub closes: bool,
    /// Whether the request can still be retried on another upstream connection.
    pub can_go_again: bool,
}

impl ReceivedResponse<'_> {
    /// Sets [`ReceivedResponse::closes`] if the downstream connection is closed anyway, because `keeps_alive` is
    /// `false`.
    #[must_use]
    pub const fn on(self, keeps_alive: bool) -> Self {
        Self {
            closes: self.closes || !keeps_alive,
            ..self
        }
    }
}

/// Timeouts of a response; zero: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseTimeouts {
    /// For the response to begin, once the upstream is expected to act.
    pub beginning: Duration,
    /// For the whole response, once the request was sent.
    pub whole: Duration,
    /// For the next byte, in either direction.
    pub idle: Duration,
}

/// A message that is being forwarded: its head, and a body that is read from one connection and written to another.
pub struct MessageTransfer {
    body: BodyParser,
    chunked: bool,
    /// The head, then the body as far as it was read. Written bytes stay here if they are kept for a retry.
    out: BytesMut,
    /// Number of bytes in `out` that were written.
    written: usize,
    /// Written parts before `out` that are kept for a retry.
    kept: Vec<BytesMut>,
    /// Length of the head, which is at the start of the first part.
    head_bytes: usize,
    /// Length of the encoded body behind the head.
    body_bytes: usize,
    /// Whether written parts of the body are kept for a retry.
    keeps: bool,
    /// Whether the message cannot be repeated: a part of the body was written and not kept, or the body is malformed.
    has_lost_some: bool,
    unflushed: bool,
    bytes: u64,
    is_over: bool,
    /// Copy of the body, for a mirrored request.
    copy: Option<BodyCopy>,
}

/// Error of a [`MessageTransfer`].
enum TransferError {
    Read(io::Error),
    Body(MessageRefusal),
    Write(io::Error),
}

impl MessageTransfer {
    /// A message with this `head` and a body of this `length`.
    #[must_use]
    pub fn new(head: BytesMut, length: BodyLength) -> Self {
        Self {
            body: BodyParser::new(length),
            chunked: length == BodyLength::Chunked,
            head_bytes: head.len(),
            out: head,
            written: 0,
            kept: Vec::new(),
            body_bytes: 0,
            keeps: false,
            has_lost_some: false,
            unflushed: false,
            bytes: 0,
            is_over: false,
            copy: None,
        }
    }

    /// Copies the body while it is forwarded.
    pub fn copy_body(&mut self) {
        self.copy = Some(BodyCopy::default());
    }

    /// The copy of the whole body; `None`: it was too large, or was not read completely.
    pub fn take_copy(&mut self) -> Option<BytesMut> {
        let is_whole = self.is_over || self.body.is_over();
        self.copy.take().filter(|_| is_whole)?.into_bytes()
    }

    /// Sets whether the body is kept for a retry, up to a maximum size.
    pub fn keep(&mut self, keeps: bool) {
        self.keeps = keeps && !self.has_lost_some;
        if !self.keeps {
            self.release();
        }
    }

    /// Whether the message can be sent again from the beginning.
    #[must_use]
    pub const fn can_restart(&self) -> bool {
        !self.has_lost_some
    }

    /// Starts again from the beginning, with another `head`. Empty: the connection that the message will be written to
    /// has the head already.
    ///
    /// Only valid if [`MessageTransfer::can_restart`].
    pub fn restart(&mut self, head: BytesMut) {
        // The connection may send its head only when it is flushed.
        let unflushed = head.is_empty();
        let mut before = std::mem::replace(&mut self.head_bytes, head.len());
        let last = std::mem::replace(&mut self.out, head);
        let parts = std::mem::take(&mut self.kept);
        if self.body_bytes > 0 {
            for part in parts.iter().chain([&last]) {
                self.out.extend_from_slice(&part[before..]);
                before = 0;
            }
        }
        (self.written, self.unflushed) = (0, unflushed);
    }

    /// Number of bytes that wait to be written.
    fn waiting(&self) -> usize {
        self.out.len() - self.written
    }

    /// Frees buffers after their contents were written, unless they are kept.
    fn release(&mut self) {
        self.kept = Vec::new();
        if self.waiting() == 0 {
            self.out = BytesMut::new();
            (self.written, self.head_bytes) = (0, 0);
            self.has_lost_some |= self.body_bytes > 0;
        }
    }

    /// Appends encoded bytes of the body. `unread`: number of bytes of the input that they come from, and that follow.
    fn append(&mut self, parts: &[&[u8]], unread: usize) {
        if self.keeps && self.body_bytes.saturating_sub(self.waiting()) > KEPT_BYTES_MAX {
            self.keeps = false;
            self.has_lost_some = true;
            self.release();
        }
        if self.keeps && self.written > 0 && self.waiting() == 0 {
            // Appending would copy the written bytes when the buffer grows.
            self.kept.push(std::mem::take(&mut self.out));
            self.written = 0;
        }
        // All parts of a small message fit, so the buffer grows at most once.
        self.out.reserve(unread.min(SMALL_BYTES_MAX));
        for bytes in parts {
            self.body_bytes += bytes.len();
            if let Some(copy) = &mut self.copy {
                copy.append(bytes);
            }
            self.out.extend_from_slice(bytes);
        }
    }

    /// Forwards the message; ready when all of it is written.
    fn poll<A, B>(
        &mut self,
        from: &mut HttpConnection<A>,
        to: &mut HttpConnection<B>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<(), TransferError>>
    where
        A: AsyncRead + AsyncWrite + Unpin,
        B: AsyncRead + AsyncWrite + Unpin,
    {
        loop {
            while !self.is_over && self.waiting() < OUT_BYTES_MAX {
                if !self.gather(from).map_err(TransferError::Body)? {
                    break;
                }
            }
            if self.waiting() > 0 {
                self.unflushed = true;
                let writing = to.poll_write_out(&self.out, &mut self.written, cx);
                ready!(writing).map_err(TransferError::Write)?;
                if !self.keeps {
                    self.release();
                }
                if !self.is_over && !from.input.is_empty() {
                    continue;
                }
            }
            if self.is_over {
                return Pin::new(&mut to.io)
                    .poll_flush(cx)
                    .map_err(TransferError::Write);
            }
            match from.poll_more(cx).map_err(TransferError::Read)? {
                Poll::Ready(0) if self.body.ends_with_connection() => self.is_over = true,
                Poll::Ready(0) => {
                    let cut = io::Error::from(io::ErrorKind::UnexpectedEof);
                    return Poll::Ready(Err(TransferError::Read(cut)));
                }
                Poll::Ready(_) => {}
                Poll::Pending => {
                    if self.unflushed {
                        ready!(Pin::new(&mut to.io).poll_flush(cx))
                            .map_err(TransferError::Write)?;
                        self.unflushed = false;
                    }
                    return Poll::Pending;
                }
            }
        }
    }

    /// Encodes the next part of the body. Returns whether there may be another one in the input.
    fn gather<A: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        from: &mut HttpConnection<A>,
    ) -> Result<bool, MessageRefusal> {
        let may_be_more = self.write_next(from);
        // The bytes behind a malformed body cannot be interpreted.
        self.has_lost_some |= may_be_more.is_err();
        may_be_more
    }

    fn write_next<A: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        from: &mut HttpConnection<A>,
    ) -> Result<bool, MessageRefusal> {
        let unread = from.input.len();
        match self.body.next(&from.input)? {
            BodyPiece::Data(data) => {
                let end = data.end;
                let bytes = &from.input[data];
                self.bytes += bytes.len() as u64;
                if self.chunked {
                    let mut line = [0; SIZE_LINE_MAX];
                    let size = chunk_size_line(bytes.len(), &mut line);
                    self.append(&[size, bytes, b"\r\n"], unread);
                } else {
                    self.append(&[bytes], unread);
                }
                from.used(end);
                Ok(true)
            }
            BodyPiece::End { used, trailers } => {
                if self.chunked {
                    self.append(&[b"0\r\n", &from.input[trailers], b"\r\n"], used);
                }
                from.used(used);
                self.is_over = true;
                Ok(false)
            }
            BodyPiece::More(used) => {
                from.used(used);
                Ok(false)
            }
        }
    }
}

/// Forwards `request` upstream, and its response downstream.
///
/// `request` contains the head to send. `answer` writes the head of each response, interim ones included, in the form that
/// its second parameter has, or returns `false` to reject it.
///
/// # Errors
/// [`ExchangeError`]. Neither connection can be reused, with one exception: if no part of the response was forwarded
/// (`begun` is `false`), the downstream can still receive an error response, or `request` can be retried elsewhere if it
/// [can be repeated](MessageTransfer::can_restart).
pub async fn exchange<A, B>(
    downstream: &mut HttpConnection<A>,
    upstream: &mut HttpConnection<B>,
    request: &mut MessageTransfer,
    summary: RequestSummary,
    timeouts: ResponseTimeouts,
    answer: impl FnMut(ReceivedResponse<'_>, &mut ForwardedResponse) -> bool,
) -> Result<ExchangeOutcome, ExchangeError>
where
    A: RelayStream,
    B: AsyncRead + AsyncWrite + Unpin,
{
    let mut exchange = HttpExchange {
        downstream,
        upstream,
        request,
        request_summary: summary,
        answer,
        head: ResponseHead::default(),
        response: None,
        interim: 0,
        request_sent: false,
        write_error: None,
    };
    let (mut begin, mut whole, mut idle) = (None, None, None);
    let mut moved = (0, 0);
    poll_fn(|cx| {
        if let Poll::Ready(done) = exchange.poll(cx) {
            return Poll::Ready(done);
        }
        let now = exchange.moved();
        let (before, now) = (std::mem::replace(&mut moved, now), now);
        if before.0 != now.0 || !exchange.awaits_upstream() {
            begin = None;
        }
        if before != now {
            idle = None;
        }
        if exchange.awaits_upstream() {
            connection_timer::start(&mut begin, timeouts.beginning);
        }
        if exchange.request_sent {
            connection_timer::start(&mut whole, timeouts.whole);
        }
        connection_timer::start(&mut idle, timeouts.idle);
        let first = [begin, whole, idle].into_iter().flatten().min();
        ready!(exchange.upstream.timer.poll(first, cx));
        Poll::Ready(Err(exchange.late(begin.is_some() && begin == first)))
    })
    .await
}

/// Whether `answer` is the beginning of an HTTP/1 response, or empty.
fn may_be_http(answer: &[u8]) -> bool {
    matches!(
        SpokenProtocol::of_server(answer),
        SpokenProtocol::Nothing | SpokenProtocol::Http1
    )
}

struct HttpExchange<'a, A, B, F> {
    downstream: &'a mut HttpConnection<A>,
    upstream: &'a mut HttpConnection<B>,
    request: &'a mut MessageTransfer,
    request_summary: RequestSummary,
    answer: F,
    head: ResponseHead,
    response: Option<MessageTransfer>,
    interim: u32,
    request_sent: bool,
    /// Error of writing the request. The upstream may have responded before it closed the connection.
    write_error: Option<io::Error>,
}

impl<A, B, F> HttpExchange<'_, A, B, F>
where
    A: RelayStream,
    B: AsyncRead + AsyncWrite + Unpin,
    F: FnMut(ReceivedResponse<'_>, &mut ForwardedResponse) -> bool,
{
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<ExchangeOutcome, ExchangeError>> {
        // Read first: an early response may refuse the request, so that the rest of the body belongs to a retry.
        if !self.request_sent
            && self.response.is_none()
            && self.request.body_bytes > 0
            && let Poll::Ready(response_head) = self.poll_response_head(cx)
        {
            response_head?;
        }
        loop {
            self.forward_request(cx)?;
            self.check_downstream(cx)?;
            if self.response.is_none() {
                ready!(self.poll_response_head(cx))?;
            }
            if ready!(self.forward_response(cx))? {
                return Poll::Ready(Ok(self.done()));
            }
        }
    }

    /// Bytes of the request's body and of the response's body that were forwarded.
    fn moved(&self) -> (u64, u64) {
        let back = self.response.as_ref().map_or(0, |flow| flow.bytes);
        (self.request.bytes, back)
    }

    /// Whether the upstream is expected to act: to respond, or to accept more of the request.
    fn awaits_upstream(&self) -> bool {
        self.response.is_none() && (self.request_sent || self.request.waiting() > 0)
    }

    fn late(&self, in_beginning: bool) -> ExchangeError {
        match self.response {
            None => ExchangeError::Late { in_beginning },
            Some(_) => ExchangeError::Upstream {
                begun: true,
                cause: io::ErrorKind::TimedOut.into(),
            },
        }
    }

    fn forward_request(&mut self, cx: &mut Context<'_>) -> Result<(), ExchangeError> {
        if self.request_sent && self.response.is_some() {
            // An HTTP/2 connection may hold a part of the body until the application accepts it. The next read would
            // send it, too, but may have to wait for the downstream. The response shows whether it has failed.
            let _ = Pin::new(&mut self.upstream.io).poll_flush(cx);
        }
        if self.request_sent || self.write_error.is_some() {
            return Ok(());
        }
        let has_begun = self.request.body_bytes > 0 || self.request.body.is_over();
        if !has_begun
            && self.downstream.input.is_empty()
            && self.downstream.io.parsed_heads().is_some()
        {
            // The body usually has arrived with the head, and is then sent with it. An end is found again below.
            let _ = self
                .downstream
                .poll_more(cx)
                .map_err(ExchangeError::Downstream)?;
        }
        match self.request.poll(self.downstream, self.upstream, cx) {
            Poll::Ready(Ok(())) => self.request_sent = true,
            Poll::Ready(Err(TransferError::Read(cause))) => {
                return Err(ExchangeError::Downstream(cause));
            }
            Poll::Ready(Err(TransferError::Body(refusal))) => {
                let begun = self.response.is_some();
                return Err(ExchangeError::Request { begun, refusal });
            }
            Poll::Ready(Err(TransferError::Write(cause))) => self.write_error = Some(cause),
            Poll::Pending => {}
        }
        Ok(())
    }

    /// Fails if the downstream has closed the connection, so that no work is done for it. Half-closed connections are
    /// not supported.
    fn check_downstream(&mut self, cx: &mut Context<'_>) -> Result<(), ExchangeError> {
        if !self.request_sent || !self.downstream.input.is_empty() {
            return Ok(());
        }
        match self.downstream.poll_more(cx) {
            Poll::Ready(Err(cause)) => Err(ExchangeError::Downstream(cause)),
            Poll::Ready(Ok(0)) => Err(ExchangeError::Downstream(
                io::ErrorKind::UnexpectedEof.into(),
            )),
            Poll::Ready(Ok(_)) | Poll::Pending => Ok(()),
        }
    }

    /// Reads a response head; ready when the head to forward was written.
    fn poll_response_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeError>> {
        let begun = false;
        let length = loop {
            let parsed = self.head.parse(&self.upstream.input, self.request_summary);
            match parsed.map_err(|refusal| ExchangeError::Answer { begun, refusal })? {
                // HTTP/1.0 has no interim responses (RFC 9110 §15.2).
                Some(length) if !self.request_summary.chunks && self.head.status < 200 => {
                    self.upstream.used(length);
                    self.count_interim()?;
                }
                Some(length) => break length,
                // It may never send the end of a head.
                None if !may_be_http(&self.upstream.input) => {
                    let refusal = NO_HTTP;
                    return Poll::Ready(Err(ExchangeError::Answer { begun, refusal }));
                }
                None => {
                    let lost = |cause| ExchangeError::Upstream { begun, cause };
                    if ready!(self.upstream.poll_more(cx)).map_err(lost)? == 0 {
                        let cut = || io::ErrorKind::UnexpectedEof.into();
                        let cause = self.write_error.take().unwrap_or_else(cut);
                        return Poll::Ready(Err(lost(cause)));
                    }
                }
            }
        };
        let head = &self.head;
        let is_final = head.status >= 200 || head.status == 101;
        let has_body = is_final && head.status != 101;
        let mut out = match self.downstream.io.parsed_heads() {
            None => ForwardedResponse::Http1(BytesMut::new()),
            Some(_) => ForwardedResponse::Http2(Ok(Response::default())),
        };
        let answered = ReceivedResponse {
            head,
            bytes: &self.upstream.input[..length],
            // The rest of the request will not be read, so the connection cannot be reused.
            closes: has_body && (!self.request_sent || head.length == BodyLength::UntilClose),
            can_go_again: self.request.can_restart(),
        };
        if !(self.answer)(answered, &mut out) {
            return Poll::Ready(Err(ExchangeError::Declined));
        }
        if is_final {
            self.request.keep(false);
        }
        self.upstream.used(length);
        let length = if has_body {
            head.length
        } else {
            BodyLength::None
        };
        let text = match (out, self.downstream.io.parsed_heads()) {
            (ForwardedResponse::Http1(text), _) => text,
            (ForwardedResponse::Http2(head), heads) => {
                let sent = head.and_then(|head| match heads {
                    Some(heads) => heads.send_response(head, length),
                    None => Ok(()),
                });
                sent.map_err(ExchangeError::Downstream)?;
                BytesMut::new()
            }
        };
        let mut flow = MessageTransfer::new(text, length);
        flow.chunked &= self.request_summary.chunks;
        self.response = Some(flow);
        Poll::Ready(Ok(()))
    }

    /// Forwards the current response. Returns whether it was the final one.
    fn forward_response(&mut self, cx: &mut Context<'_>) -> Poll<Result<bool, ExchangeError>> {
        let Some(flow) = &mut self.response else {
            return Poll::Pending;
        };
        let carried = ready!(flow.poll(self.upstream, self.downstream, cx));
        let begun = true;
        carried.map_err(|trouble| match trouble {
            TransferError::Read(cause) => ExchangeError::Upstream { begun, cause },
            TransferError::Body(refusal) => ExchangeError::Answer { begun, refusal },
            TransferError::Write(cause) => ExchangeError::Downstream(cause),
        })?;
        if self.head.status >= 200 || self.head.status == 101 {
            return Poll::Ready(Ok(true));
        }
        self.response = None;
        self.count_interim()?;
        Poll::Ready(Ok(false))
    }

    fn count_interim(&mut self) -> Result<(), ExchangeError> {
        self.interim += 1;
        if self.interim <= INTERIM_MAX {
            return Ok(());
        }
        let refusal = MessageRefusal {
            status: 502,
            reason: "http.interim",
            detail: "the application sends too many interim responses",
        };
        let begun = false;
        Err(ExchangeError::Answer { begun, refusal })
    }

    fn done(&self) -> ExchangeOutcome {
        let head = &self.head;
        ExchangeOutcome {
            status: head.status,
            downstream_reusable: self.request_sent
                && head.length != BodyLength::UntilClose
                && (self.request_summary.chunks || head.length != BodyLength::Chunked),
            upstream_reusable: self.request_sent && head.keeps_alive,
            upgraded: head.status == 101,
            bytes: self.moved(),
        }
    }
}

#[cfg(test)]
mod tests;

//! HTTP/2 connections to applications.

use std::cell::Cell;
use std::future::poll_fn;
use std::io::{self};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, RecvStream};
use http::uri::Scheme;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::spawn_local;

use super::body::{Http2BodyWriter, Http2MessageReader, put_unread};
use super::received::{
    CONNECTION_WINDOW, ConnectionWindows, MeteredConnection, PeerDistance, ReceivedData,
    SMALL_FRAME_BUDGET, STREAM_WINDOW,
};
use super::{BETWEEN_BYTES, STREAMS_MAX, fields_of, is_grpc, length_of, malformed, put_fields};
use crate::http::forward::HeaderSink as _;
use crate::http::head::{BodyLength, HEAD_BYTES_MAX, RequestHead};
use crate::http::spoken_protocol::SpokenProtocol;

/// Why a request has no response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MissingResponse {
    /// The connection was lost.
    #[default]
    Lost,
    /// The application reset the stream, so it has received the request.
    Reset,
    /// The application has not processed the request: its stream was refused, never opened, or above the last stream id
    /// of GOAWAY (RFC 9113 §6.8, §8.7).
    Unprocessed,
}

impl MissingResponse {
    /// The outcome of a request that was sent and failed with `error`.
    fn by(error: &h2::Error) -> Self {
        // Streams that the application still processes after GOAWAY do not end with this error.
        let is_beyond = error.is_remote() && error.is_go_away();
        match error.reason() {
            _ if is_beyond => Self::Unprocessed,
            Some(Reason::REFUSED_STREAM) if error.is_remote() => Self::Unprocessed,
            Some(_) => Self::Reset,
            None => Self::Lost,
        }
    }
}

/// A connection that accepts requests as HTTP/1, one after the other, and sends each on an HTTP/2 stream of its own.
///
/// One task must read and write it, because the conversion has no task of its own: each call continues both directions.
pub struct Http1OverHttp2 {
    conversion: Box<RequestConversion>,
    /// See [`Http2Connection::given`].
    given: Rc<Cell<usize>>,
    is_over: Rc<Cell<bool>>,
}

impl Http1OverHttp2 {
    /// Why the last request had no response. Only valid after the connection has ended.
    #[must_use]
    pub fn unanswered(&self) -> MissingResponse {
        self.conversion.unanswered
    }

    /// What the application speaks, by the first bytes that it has sent.
    #[must_use]
    pub fn greeting(&self) -> SpokenProtocol {
        self.conversion.received.greeting()
    }

    /// Whether the HTTP/2 connection below accepts further requests.
    #[must_use]
    pub fn may_go_on(&self) -> bool {
        !self.is_over.get() && !self.conversion.uploads.any()
    }

    /// The `:scheme` of the requests on this connection.
    #[must_use]
    pub fn scheme(&self) -> Scheme {
        self.conversion.scheme.clone()
    }

    /// Begins a request with this head, which replaces the one in the text of HTTP/1: only the body, of this `length`,
    /// has to be written. The next write or flush sends the head. If `head` is an error, the connection ends.
    pub fn begin(&mut self, head: io::Result<Request<()>>, length: BodyLength) {
        let head = head.map(|head| self.conversion.begin(head, length));
        self.check(head);
    }

    /// Ends the connection if `sent` is an error, which the other side sees by that.
    fn check(&mut self, sent: io::Result<()>) {
        if sent.is_err() {
            self.conversion.end();
            if self.conversion.unanswered == MissingResponse::Unprocessed {
                self.is_over.set(true);
            }
        }
    }
}

impl Drop for Http1OverHttp2 {
    fn drop(&mut self) {
        self.given.set(self.given.get() - 1);
    }
}

impl AsyncRead for Http1OverHttp2 {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = into.filled().len();
        let read = this.conversion.poll_read(cx, into);
        if read.is_pending() && into.filled().len() == before && into.remaining() > 0 {
            return Poll::Pending;
        }
        if let Poll::Ready(read) = read {
            this.check(read);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Http1OverHttp2 {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.conversion.room() == 0 {
            let sent = this.conversion.send(cx);
            this.check(sent);
        }
        if this.conversion.has_ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let count = bytes.len().min(this.conversion.room());
        if count == 0 && !bytes.is_empty() {
            return Poll::Pending;
        }
        this.conversion.input.extend_from_slice(&bytes[..count]);
        let sent = this.conversion.send(cx);
        this.check(sent);
        Poll::Ready(Ok(count))
    }

    /// Always ready: what waits for flow control is sent while the response is read, or by further calls.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let sent = this.conversion.send(cx);
        this.check(sent);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().conversion.end();
        Poll::Ready(Ok(()))
    }
}

/// Counts the requests of a connection whose bodies the application does not accept at present. In many servers they use up
/// the window of the whole connection, so new requests need another one.
#[derive(Clone, Debug, Default)]
#[expect(
    clippy::redundant_allocation,
    reason = "the inner references are counted"
)]
struct BlockedUploads(Rc<Rc<()>>);

impl BlockedUploads {
    fn hold(&self) -> Rc<()> {
        Rc::clone(&self.0)
    }

    fn any(&self) -> bool {
        Rc::strong_count(&*self.0) > 1
    }
}

/// Converts requests from HTTP/1, and their responses to it.
struct RequestConversion {
    received: Rc<ReceivedData>,
    uploads: BlockedUploads,
    /// Held while the body of the request waits for flow control.
    blocked: Option<Rc<()>>,
    requests: SendRequest<Bytes>,
    scheme: Scheme,
    /// Written, but not converted yet.
    input: BytesMut,
    head: RequestHead,
    request: Http2RequestProgress,
    response: ResponseProgress,
    /// Interim response that was converted, but not read yet.
    interim: Bytes,
    unanswered: MissingResponse,
    has_ended: bool,
}

/// How much of a request was sent.
enum Http2RequestProgress {
    /// Its head is incomplete.
    None,
    /// It waits until the application accepts another stream.
    Opening(Request<()>),
    Body {
        writer: Http2BodyWriter,
        /// The library has all of the body. A part may still wait for flow control.
        has_ended: bool,
    },
    /// There is no body.
    All,
    /// The application accepts no more of the body; its response explains why.
    Unwanted,
}

/// How much of a response was received.
enum ResponseProgress {
    /// There is no request.
    None,
    Head {
        answer: ResponseFuture,
        /// The method of the request is `HEAD`.
        is_head: bool,
    },
    Message(Http2MessageReader),
    /// There is none until the next request. Dropping the last stream would wake the task of the HTTP/2 connection, which
    /// the next request does anyway.
    Finished {
        _last: RecvStream,
    },
}

impl RequestConversion {
    /// Number of bytes that can be written.
    fn room(&self) -> usize {
        let waiting = match &self.request {
            // The proxy has written the head itself, and checked its size before.
            Http2RequestProgress::None => return usize::MAX,
            Http2RequestProgress::Body { writer, .. } => writer.waiting(),
            _ => 0,
        };
        BETWEEN_BYTES.saturating_sub(waiting + self.input.len())
    }

    fn begin(&mut self, request: Request<()>, length: BodyLength) {
        self.head.length = length;
        self.request = Http2RequestProgress::Opening(request);
        // Correct until the stream is opened.
        self.unanswered = MissingResponse::Unprocessed;
    }

    /// Resets the stream unless request and response are complete.
    fn end(&mut self) {
        self.has_ended = true;
        self.blocked = None;
        self.request = Http2RequestProgress::Unwanted;
        self.response = ResponseProgress::None;
    }

    /// Sends as much of the request as the application accepts.
    fn send(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        loop {
            match &mut self.request {
                Http2RequestProgress::None if self.input.is_empty() => return Ok(()),
                Http2RequestProgress::None => {
                    let Some(length) = self.head.parse(&self.input).map_err(malformed)? else {
                        return Ok(());
                    };
                    let bytes = self.input.split_to(length).freeze();
                    let request = request_of(&self.head, &bytes, self.scheme.clone())?;
                    self.begin(request, self.head.length);
                }
                Http2RequestProgress::Opening(request) => {
                    let Poll::Ready(ready) = self.requests.poll_ready(cx) else {
                        return Ok(());
                    };
                    ready.map_err(io::Error::other)?;
                    let request = std::mem::take(request);
                    let is_head = request.method() == Method::HEAD;
                    let length = self.head.length;
                    let is_whole = length == BodyLength::None;
                    let sent = self.requests.send_request(request, is_whole);
                    let (answer, stream) = sent.map_err(io::Error::other)?;
                    self.unanswered = MissingResponse::Lost;
                    self.response = ResponseProgress::Head { answer, is_head };
                    self.request = if is_whole {
                        Http2RequestProgress::All
                    } else {
                        Http2RequestProgress::Body {
                            writer: Http2BodyWriter::of_request(stream, length),
                            has_ended: false,
                        }
                    };
                }
                Http2RequestProgress::Body { writer, has_ended } if !*has_ended => {
                    let sent = writer.poll_send(&mut self.input, false, cx);
                    self.blocked =
                        (sent.is_pending() && writer.waiting() > 0).then(|| self.uploads.hold());
                    match sent {
                        Poll::Pending => return Ok(()),
                        Poll::Ready(Ok(())) => *has_ended = true,
                        Poll::Ready(Err(gone)) if is_of_asker(&gone) => return Err(gone),
                        Poll::Ready(Err(_)) => self.request = Http2RequestProgress::Unwanted,
                    }
                }
                Http2RequestProgress::Body { .. }
                | Http2RequestProgress::All
                | Http2RequestProgress::Unwanted => return Ok(()),
            }
        }
    }

    /// Reads as much of the response as has arrived and fits into `into`. Ready: the connection has ended.
    fn poll_read(&mut self, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        while !self.has_ended {
            self.send(cx)?;
            ready!(self.poll_response(cx, into))?;
            let was_sent = match &mut self.request {
                Http2RequestProgress::All => true,
                Http2RequestProgress::Body { writer, has_ended } => {
                    *has_ended && !writer.cancel_unsent()
                }
                _ => false,
            };
            if was_sent {
                self.request = Http2RequestProgress::None;
                if !self.input.is_empty() {
                    // The next request has waited for this, and perhaps its writer.
                    cx.waker().wake_by_ref();
                }
            } else {
                // An unread rest of the request's body is still in the connection, so it cannot be reused.
                self.end();
            }
            if self.input.is_empty() {
                // Idle connections hold no memory.
                self.input = BytesMut::new();
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Ready: the response has ended.
    fn poll_response(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            put_unread(&mut self.interim, into);
            match &mut self.response {
                _ if !self.interim.is_empty() => return Poll::Pending,
                ResponseProgress::None | ResponseProgress::Finished { .. } => return Poll::Pending,
                ResponseProgress::Head { answer, is_head } => {
                    // An error is returned again with the response.
                    if let Some(Ok(interim)) = ready!(answer.poll_informational(cx)) {
                        let status = interim.status();
                        let fields = interim.headers();
                        self.interim = response_head(status, fields, BodyLength::None, false);
                        continue;
                    }
                    let answer = ready!(Pin::new(answer).poll(cx));
                    if let Err(error) = &answer {
                        self.unanswered = MissingResponse::by(error);
                    }
                    let is_head = *is_head;
                    let answer = answer.map_err(io::Error::other)?;
                    self.response =
                        ResponseProgress::Message(message_of(answer, is_head, &self.received));
                }
                ResponseProgress::Message(message) => {
                    ready!(message.poll_read(cx, into))?;
                    let over = std::mem::replace(&mut self.response, ResponseProgress::None);
                    if let ResponseProgress::Message(message) = over
                        && let Some(last) = message.into_ended()
                    {
                        self.response = ResponseProgress::Finished { _last: last };
                    }
                    return Poll::Ready(Ok(()));
                }
            }
        }
    }
}

/// An HTTP/2 connection to an application, shared by concurrent requests.
#[derive(Clone)]
pub struct Http2Connection {
    requests: SendRequest<Bytes>,
    scheme: Scheme,
    /// Number of [`Http1OverHttp2`] connections in use; each has one request at a time.
    given: Rc<Cell<usize>>,
    /// Set when the connection has ended or the application has refused a request: a new connection is needed.
    is_over: Rc<Cell<bool>>,
    received: Rc<ReceivedData>,
    uploads: BlockedUploads,
}

impl Http2Connection {
    /// Starts HTTP/2 on a new connection.
    ///
    /// # Errors
    /// The application closed the connection, or does not support HTTP/2.
    pub async fn new<Io>(io: Io, distance: PeerDistance) -> io::Result<Self>
    where
        Io: AsyncRead + AsyncWrite + Unpin + 'static,
    {
        let received = Rc::<ReceivedData>::default();
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(SMALL_FRAME_BUDGET)
            // Frames that were on their way when callers cancelled must not close the connection for the others.
            .max_local_error_reset_streams(None)
            .handshake(MeteredConnection {
                io,
                data: received.clone(),
            });
        let (requests, mut connection) = handshake.await.map_err(io::Error::other)?;
        let is_over = Rc::new(Cell::new(false));
        let ends = is_over.clone();
        let mut windows =
            ConnectionWindows::new(received.clone(), connection.ping_pong(), distance);
        spawn_local(async move {
            // Requests in progress receive the error on their own streams.
            let _ = poll_fn(|cx| {
                if let Some(sizes) = windows.update(cx) {
                    connection.set_target_window_size(sizes.connection);
                    if sizes
                        .stream
                        .is_some_and(|size| connection.set_initial_window_size(size).is_ok())
                    {
                        windows.announced();
                    }
                    ends.update(|is_over| is_over || sizes.is_crowded);
                }
                Pin::new(&mut connection).poll(cx)
            })
            .await;
            ends.set(true);
        });
        Ok(Self {
            requests,
            scheme: Scheme::HTTP,
            given: Rc::default(),
            is_over,
            received,
            uploads: BlockedUploads::default(),
        })
    }

    /// Sets the `:scheme` of requests, which is `http` by default. ASP.NET Core resets streams with `http` on a TLS
    /// connection.
    #[must_use]
    pub fn with_scheme(self, scheme: Scheme) -> Self {
        Self { scheme, ..self }
    }

    /// Waits until the connection is ready for a request; `false` if it was closed or is shutting down.
    pub async fn is_open(&self) -> bool {
        !self.is_over() && self.requests.clone().ready().await.is_ok()
    }

    /// Whether the connection accepts no further requests.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.is_over.get()
    }

    /// Whether another request can start immediately, within the application's limit of concurrent streams.
    #[must_use]
    pub fn has_room(&self) -> bool {
        self.given.get()
            < self
                .requests
                .current_max_send_streams()
                .clamp(1, STREAMS_MAX as usize)
            && !self.uploads.any()
    }

    /// Whether no request uses it, and none is expected to.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.given.get() == 0
    }

    /// A connection for HTTP/1 requests, one after the other.
    #[must_use]
    pub fn connection(&self) -> Http1OverHttp2 {
        self.given.set(self.given.get() + 1);
        let conversion = RequestConversion {
            received: self.received.clone(),
            uploads: self.uploads.clone(),
            blocked: None,
            requests: self.requests.clone(),
            scheme: self.scheme.clone(),
            input: BytesMut::new(),
            head: RequestHead {
                // The proxy has written the head itself, and checked its size before.
                bytes_max: u32::MAX,
                ..RequestHead::default()
            },
            request: Http2RequestProgress::None,
            response: ResponseProgress::None,
            interim: Bytes::new(),
            unanswered: MissingResponse::default(),
            has_ended: false,
        };
        Http1OverHttp2 {
            conversion: Box::new(conversion),
            given: self.given.clone(),
            is_over: self.is_over.clone(),
        }
    }
}

/// A response as HTTP/1. `is_head`: the method of the request is `HEAD`.
fn message_of(
    response: Response<RecvStream>,
    is_head: bool,
    received: &Rc<ReceivedData>,
) -> Http2MessageReader {
    let (head, body) = response.into_parts();
    let has_none = is_head
        || matches!(
            head.status,
            StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED
        );
    // In responses to HEAD and with status 304, the length is that of the response to GET.
    let is_of_get = is_head || head.status == StatusCode::NOT_MODIFIED;
    let length = length_of(&head.headers, body.is_end_stream() && !is_of_get);
    let declared = match length {
        BodyLength::Chunked if has_none => BodyLength::None,
        length => length,
    };
    let is_empty = length == BodyLength::None && !has_none;
    let text = response_head(head.status, &head.headers, declared, is_empty);
    let length = if has_none { BodyLength::None } else { length };
    let mut message = Http2MessageReader::new(text, received.body(body), length);
    message.is_grpc_response = is_grpc(&head.headers);
    message
}

/// The head of a response as HTTP/1. `is_empty`: it has an empty body, rather than none.
fn response_head(
    status: StatusCode,
    fields: &HeaderMap,
    length: BodyLength,
    is_empty: bool,
) -> Bytes {
    let mut out = BytesMut::with_capacity(512);
    out.extend_from_slice(b"HTTP/1.1 ");
    out.extend_from_slice(status.as_str().as_bytes());
    out.extend_from_slice(b" \r\n");
    if is_empty {
        out.put(b"content-length", b"0");
    }
    put_fields(&mut out, fields, length);
    out.extend_from_slice(b"\r\n");
    out.freeze()
}

/// Whether the request itself was incomplete or malformed, rather than the connection to the application.
fn is_of_asker(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    )
}

fn request_of(head: &RequestHead, bytes: &Bytes, scheme: Scheme) -> io::Result<Request<()>> {
    let uri = Uri::builder()
        .scheme(scheme)
        .authority(&bytes[head.authority.clone()])
        .path_and_query(&bytes[head.target.clone()]);
    let mut request = Request::new(());
    *request.version_mut() = Version::HTTP_2;
    *request.method_mut() =
        Method::from_bytes(&bytes[head.method.clone()]).map_err(io::Error::other)?;
    *request.uri_mut() = uri.build().map_err(io::Error::other)?;
    *request.headers_mut() = fields_of(&head.fields, bytes)?;
    Ok(request)
}

//! HTTP between services: each request is authorized, routed, forwarded and counted individually.
//!
//! Owns: reading requests from a connection, the proxy's own responses, and idle connections that are kept for further
//! requests. [`inbound`] handles requests to local services, [`outbound`] those of local applications:
//! [`request_retries`] routes and retries a request, [`request_attempt`] sends it to one endpoint, and [`request_copy`]
//! mirrors it. [`gateway`] handles requests from outside the mesh, and [`application`] connects to applications.
//! Never: parses messages; [`crate::http`] does.

mod application;
mod authorization;
mod authorized_request;
mod exposed;
mod forwarded_headers;
mod gateway;
#[cfg(test)]
mod gateway_tests;
mod inbound;
mod inbound_admission;
mod injected_fault;
#[cfg(test)]
mod keep_alive_tests;
mod login;
#[cfg(test)]
mod login_tests;
#[cfg(test)]
mod mirror_tests;
mod outbound;
#[cfg(test)]
mod protocol_tests;
#[cfg(test)]
mod record_tests;
mod request_attempt;
mod request_copy;
mod request_filters;
mod request_retries;
mod request_routing;
mod request_tokens;
mod resend;
#[cfg(test)]
mod retry_tests;
#[cfg(test)]
mod route_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod token_tests;
mod transport;
mod wrong_protocol;

use std::borrow::Cow;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use memchr::memchr_iter;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use weft_catalog::request_conditions;

use self::forwarded_headers::{FORWARDED_PROTO, ForwardedHeaders};
use super::NO_PORT;
use crate::config::{HttpSettings, NO_INTENTIONS, UnderscoreHeaders};
use crate::filter::retry::AttemptFailure;
use crate::http::deadline::{self, RequestDeadlines};
use crate::http::exchange::{ExchangeError, ExchangeOutcome, HttpConnection};
use crate::http::grpc;
use crate::http::head::{
    BodyLength, HeaderLine, KnownHeader, MessageRefusal, RequestHead, RequestSummary,
};
use crate::http::http2::PREFACE;
use crate::http::path::{self, PathNormalization};
use crate::http::spoken_protocol::SpokenProtocol;
use crate::http::{connection_timer, forward};
use crate::observe::outcome::{ClientOutcome, GrpcCall, RequestEnd, ResponseSummary};
use crate::relay::RelayStream;

pub(super) use authorization::{QUESTIONS_MAX, authorize_connection};
pub(super) use exposed::serve_exposed_paths;
pub(super) use request_copy::COPIES_MAX;
pub(super) use request_tokens::RequestTokens;
pub(super) use transport::HttpTransport;

/// Header with the reason id of a response that a proxy has created. Removed from responses of applications.
const REASON: &str = "x-weft-reason";
/// Reason ids with which the upstream proxy states that its application has not received the request, so that another
/// instance can be tried.
const UNPROCESSED_REASONS: [&str; 5] = [
    "proxy.no_application",
    NO_PORT,
    "proxy.limit",
    DRAINED,
    NO_INTENTIONS,
];
/// Reason id: the upstream accepts no new requests.
const DRAINED: &str = "proxy.drained";
/// Time for which a connection is read after its last response. Closing it while the client still sends would reset it,
/// and the client might lose the response.
const LINGER: Duration = Duration::from_secs(1);
/// Part of a connection's first request in which other protocols are looked for. Longer first lines are those of HTTP.
const FIRST_LINE_MAX: usize = 512;
/// Time for a request's head to arrive completely.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a client to accept a response that the proxy has created.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A request with a parsed head.
#[derive(Default)]
pub(super) struct ParsedRequest {
    head: RequestHead,
    bytes: BytesMut,
    /// Canonical path and query; `None`: they were canonical already.
    rewritten: Option<String>,
    /// Headers that this gateway sets, in addition to those of `head`.
    forwarded: ForwardedHeaders,
}

/// What to do with a connection after a request.
enum ConnectionReuse {
    /// Read the next request.
    Next,
    /// Close it regularly.
    End,
    /// Close it with an error, because the response is incomplete.
    Abort,
}

impl ConnectionReuse {
    const fn after(done: &ExchangeOutcome) -> Self {
        if done.downstream_reusable {
            Self::Next
        } else {
            Self::End
        }
    }
}

/// A response that the proxy sends in place of the application's.
struct ErrorResponse {
    status: u16,
    reason: &'static str,
    detail: String,
    /// Time after which the client can try again; zero: unknown.
    again_in: Duration,
    /// Address of a redirect; empty: the response is none.
    location: Box<str>,
    /// Whether it is a failure of this proxy, and neither a redirect nor the response of another proxy.
    is_failure: bool,
    /// Status for gRPC clients; `None`: the one that corresponds to `status`.
    grpc_status: Option<u8>,
    /// Headers that the request's route sets or adds.
    headers: Vec<(String, String)>,
    /// Replaces `detail` for the client.
    body: Option<Box<[u8]>>,
}

impl ErrorResponse {
    fn new(status: u16, reason: &'static str, detail: impl Into<String>) -> Self {
        Self {
            status,
            reason,
            detail: detail.into(),
            again_in: Duration::ZERO,
            location: Box::default(),
            is_failure: true,
            grpc_status: None,
            headers: Vec::new(),
            body: None,
        }
    }

    /// A redirect to `location`.
    fn redirect(status: u16, location: String) -> Self {
        Self {
            location: location.into(),
            is_failure: false,
            ..Self::new(status, "gateway.redirect", "moved")
        }
    }

    /// The response for a request above a rate limit, which would be accepted after this time.
    fn too_many(name: &str, again_in: Duration) -> Self {
        Self {
            again_in,
            ..Self::new(
                429,
                "proxy.rate",
                format!("{name} has reached its rate limit"),
            )
        }
    }

    const fn end(&self) -> RequestEnd {
        RequestEnd::Refused {
            status: self.status,
            grpc_status: self.grpc_status,
            reason: if self.is_failure {
                Some(self.reason)
            } else {
                None
            },
        }
    }

    /// The response for a client outside the mesh: without details of the mesh, such as addresses.
    fn for_outside_client(self) -> Self {
        let is_about_request = ["gateway.", "http."]
            .iter()
            .any(|part| self.reason.starts_with(part));
        // The client can get another token, and needs to know what is wrong with this one.
        let is_about_token = self.status == 401 && !self.detail.is_empty();
        if is_about_request || is_about_token {
            return self;
        }
        let phrase = http::StatusCode::from_u16(self.status).ok();
        let phrase = phrase.and_then(|status| status.canonical_reason());
        Self {
            detail: phrase.unwrap_or_default().to_owned(),
            ..self
        }
    }

    /// A response for one of the reasons in [`UNPROCESSED_REASONS`]. `name`: the called service.
    fn unprocessed(reason: &'static str, name: &str) -> Self {
        let why = match reason {
            NO_PORT => "has no port of the requested name",
            "proxy.limit" => "has reached its limit of concurrent requests",
            DRAINED => "accepts no new requests",
            NO_INTENTIONS => {
                let detail = format!("the intentions of {name} are not known yet");
                return Self::new(403, reason, detail);
            }
            _ => "accepts no connections",
        };
        Self::new(503, reason, format!("{name} {why}"))
    }
}

/// Result of a failed exchange.
enum ExchangeFailure {
    /// Nothing was forwarded, so that this response can be sent, or the request retried.
    Refused(ErrorResponse, AttemptFailure),
    ResponseTruncated,
    ClientClosed,
}

/// Reason ids of failures, which depend on whether an application or an upstream was called.
struct ErrorReasons {
    gone: &'static str,
    protocol: &'static str,
    /// Failure for a response that did not begin in time.
    late: AttemptFailure,
}

impl ErrorReasons {
    const APPLICATION: Self = Self {
        gone: "proxy.application_gone",
        protocol: "proxy.application_protocol",
        // The caller may have a longer timeout, and can still retry.
        late: AttemptFailure::NoResponse,
    };
    const UPSTREAM: Self = Self {
        gone: "proxy.upstream_gone",
        protocol: "proxy.upstream_protocol",
        late: AttemptFailure::Late,
    };

    /// Evaluates the failure of a call to the service `name`.
    fn evaluate(&self, broken: ExchangeError, name: &str) -> ExchangeFailure {
        let refused = match broken {
            ExchangeError::Downstream(_) => return ExchangeFailure::ClientClosed,
            ExchangeError::Request { begun: true, .. }
            | ExchangeError::Upstream { begun: true, .. }
            | ExchangeError::Answer { begun: true, .. } => {
                return ExchangeFailure::ResponseTruncated;
            }
            ExchangeError::Request { refusal, .. } => {
                return ExchangeFailure::Refused(refusal.into(), AttemptFailure::BadRequest);
            }
            ExchangeError::Upstream { cause, .. } => {
                let detail = format!("{name} closed the connection without a response: {cause}");
                ErrorResponse::new(502, self.gone, detail)
            }
            ExchangeError::Answer { refusal, .. } => {
                let what = refusal.detail;
                let detail = format!("{name} sent a malformed response: {what}");
                ErrorResponse::new(502, self.protocol, detail)
            }
            ExchangeError::Late { .. } | ExchangeError::Declined => {
                let detail = format!("{name} did not respond in time");
                let refused = ErrorResponse::new(504, "proxy.timeout", detail);
                let is_theirs = matches!(broken, ExchangeError::Late { in_beginning: true });
                let failure = if is_theirs {
                    self.late
                } else {
                    AttemptFailure::Late
                };
                return ExchangeFailure::Refused(refused, failure);
            }
        };
        ExchangeFailure::Refused(refused, AttemptFailure::Reset)
    }
}

impl ParsedRequest {
    /// Parses a head that a proxy of this node has written.
    fn of(bytes: BytesMut, http: HttpSettings) -> Result<Self, MessageRefusal> {
        let mut request = Self::default();
        request.head.bytes_max = http.head_bytes_max;
        request.head.parse(&bytes)?;
        request.bytes = bytes;
        request.normalise(http)?;
        Ok(request)
    }

    /// Canonical path and query.
    fn target(&self) -> &str {
        let written = || std::str::from_utf8(&self.bytes[self.head.target.clone()]);
        // Heads with other bytes than ASCII in the target were refused.
        let written = || written().unwrap_or_default();
        self.rewritten.as_deref().unwrap_or_else(written)
    }

    /// Passes the request to `by` in the form that config entries are matched against.
    pub(super) fn with_view<T>(
        &self,
        by: impl FnOnce(&request_conditions::RequestAttributes<'_>) -> T,
    ) -> T {
        let target = self.target();
        let (path, query) = split_query(target);
        by(&request_conditions::RequestAttributes {
            method: self.method(),
            path,
            query: query.get(1..).unwrap_or_default(),
            field: &|name| self.values(name),
        })
    }

    /// Host and port; empty if a client of HTTP/1.0 sends none.
    fn authority(&self) -> &str {
        std::str::from_utf8(&self.bytes[self.head.authority.clone()]).unwrap_or_default()
    }

    /// The scheme with which the client has sent the request.
    pub(super) fn scheme(&self) -> &'static str {
        match self.value(FORWARDED_PROTO) {
            Some(scheme) if scheme.eq_ignore_ascii_case(b"https") => "https",
            _ => "http",
        }
    }

    fn method(&self) -> &str {
        std::str::from_utf8(&self.bytes[self.head.method.clone()]).unwrap_or_default()
    }

    fn summary(&self) -> RequestSummary {
        RequestSummary::by(&self.head, &self.bytes)
    }

    fn values(&self, name: &str) -> Vec<&[u8]> {
        let mut values = Vec::new();
        self.find_value(name, |value| {
            values.push(value);
            false
        });
        values
    }

    /// The values of a header, separated by commas. Allocates only if there are several.
    fn joined_values(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let mut last = &[][..];
        let mut count = 0;
        self.find_value(name, |value| {
            last = value;
            count += 1;
            false
        });
        match count {
            0 => None,
            1 => Some(Cow::Borrowed(last)),
            _ => Some(Cow::Owned(self.values(name).join(&b','))),
        }
    }

    /// The first value of a header.
    fn value(&self, name: &str) -> Option<&[u8]> {
        self.find_value(name, |_| true)
    }

    /// The first value of a header that `is_wanted`.
    fn find_value<'a>(
        &'a self,
        name: &str,
        mut is_wanted: impl FnMut(&'a [u8]) -> bool,
    ) -> Option<&'a [u8]> {
        // A host in the request line takes precedence over the header, as in the forwarded head.
        if name.eq_ignore_ascii_case("host") && !self.head.authority.is_empty() {
            return Some(&self.bytes[self.head.authority.clone()]).filter(|host| is_wanted(host));
        }
        if self.head.names.may_have(name) {
            // Hop-by-hop headers are not forwarded, so the application will not see them.
            let same = self.head.fields.iter().filter(|field| {
                field.name.len() == name.len()
                    && field.known != KnownHeader::HopByHop
                    && self.bytes[field.name.clone()].eq_ignore_ascii_case(name.as_bytes())
            });
            let mut values = same.map(|field| &self.bytes[field.value.clone()]);
            if let Some(value) = values.find(|value| is_wanted(value)) {
                return Some(value);
            }
        }
        let set = self.forwarded.value(name, &self.bytes);
        set.filter(|value| is_wanted(value))
    }

    fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    fn is_grpc(&self) -> bool {
        let is_grpc = |kind: &[u8]| kind.starts_with(b"application/grpc");
        self.find_value("content-type", is_grpc).is_some()
    }

    /// The timeouts that the sender has stated.
    fn deadlines(&self) -> RequestDeadlines {
        RequestDeadlines::parse(
            self.value(deadline::GRPC_TIMEOUT),
            self.value(deadline::EXPECTED),
        )
    }

    fn outcome(&self, end: RequestEnd, response: ResponseSummary, took: Duration) -> ClientOutcome {
        let grpc = self
            .find_value("content-type", grpc::has_trailers)
            .map(|_| GrpcCall {
                timeout: self.value(deadline::GRPC_TIMEOUT).and_then(deadline::parse),
                took,
            });
        ClientOutcome::new(end, response, grpc)
    }

    /// Whether nothing follows the head.
    fn has_no_more(&self) -> bool {
        self.head.length == BodyLength::None && !self.head.upgrades
    }

    /// Whether the method is idempotent (RFC 9110 §9.2.2).
    fn is_idempotent(&self) -> bool {
        matches!(
            &self.bytes[self.head.method.clone()],
            b"GET" | b"HEAD" | b"OPTIONS" | b"TRACE" | b"PUT" | b"DELETE"
        )
    }

    /// Reads the next request; `false`: the connection was closed or idle for too long.
    async fn read<A>(
        &mut self,
        downstream: &mut HttpConnection<A>,
        http: HttpSettings,
        idle: Duration,
    ) -> Result<bool, MessageRefusal>
    where
        A: RelayStream,
    {
        self.head.bytes_max = http.head_bytes_max;
        if let Some(heads) = downstream.io.parsed_heads()
            && let Some(bytes) = heads.take_request(&mut self.head)
        {
            self.bytes = bytes;
            self.normalise(http)?;
            return Ok(true);
        }
        if downstream.input.is_empty() {
            let mut deadline = None;
            let more = poll_fn(|cx| {
                if let Poll::Ready(more) = downstream.poll_more(cx) {
                    return Poll::Ready(more);
                }
                connection_timer::start(&mut deadline, idle);
                downstream.timer.poll(deadline, cx).map(|()| Ok(0))
            });
            if more.await.is_ok_and(|bytes| bytes == 0) {
                return Ok(false);
            }
        }
        let is_first = self.bytes.is_empty();
        let reading = whole_head(&mut self.head, downstream, is_first);
        let reading = within(HEAD_TIMEOUT, reading);
        let late = MessageRefusal {
            status: 408,
            reason: "http.head_timeout",
            detail: "the request headers did not arrive within 10 s",
        };
        let Some(length) = reading.await.map_err(|_| late)?? else {
            return Ok(false);
        };
        self.bytes = downstream.input.split_to(length);
        downstream.used(0);
        self.normalise(http)?;
        Ok(true)
    }

    /// Normalizes path and header names, or refuses the request if they are ambiguous.
    fn normalise(&mut self, http: HttpSettings) -> Result<(), MessageRefusal> {
        let names_underscore = |field: &&mut HeaderLine| {
            field.known == KnownHeader::Other && self.bytes[field.name.clone()].contains(&b'_')
        };
        if http.underscores != UnderscoreHeaders::Allow {
            for field in self.head.fields.iter_mut().filter(names_underscore) {
                if http.underscores == UnderscoreHeaders::Reject {
                    return Err(MessageRefusal {
                        status: 400,
                        reason: "http.underscore",
                        detail: "a header's name has an underscore, which many applications treat like a dash",
                    });
                }
                field.known = KnownHeader::HopByHop;
            }
        }
        self.rewrite(http.paths)
    }

    fn rewrite(&mut self, rules: PathNormalization) -> Result<(), MessageRefusal> {
        self.rewritten = None;
        let target = self.target();
        if target == "*" {
            return Ok(());
        }
        let (path, query) = split_query(target);
        let canonical = path::canonical(path, rules).map_err(|_| MessageRefusal {
            status: 400,
            reason: "http.path",
            detail: "the path is invalid or ambiguous",
        })?;
        let rewritten = match canonical {
            std::borrow::Cow::Borrowed(_) => None,
            std::borrow::Cow::Owned(path) => Some(path + query),
        };
        self.rewritten = rewritten;
        Ok(())
    }
}

/// The path of a target, and its query with the question mark.
fn split_query(target: &str) -> (&str, &str) {
    let at = target.bytes().position(|byte| byte == b'?');
    target.split_at(at.unwrap_or(target.len()))
}

/// Reads until the head is complete. `is_first`: no request was received on the connection yet, so that the client may
/// speak another protocol.
async fn whole_head<A>(
    head: &mut RequestHead,
    downstream: &mut HttpConnection<A>,
    is_first: bool,
) -> Result<Option<usize>, MessageRefusal>
where
    A: AsyncRead + AsyncWrite + Unpin,
{
    let mut seen = 0;
    loop {
        // Search only the new bytes for the end of the head, so that a slow sender causes no quadratic work.
        let fresh = &downstream.input[usize::saturating_sub(seen, 3)..];
        let may_be_whole = may_end_head(fresh) || downstream.input.len() > head.size_limit();
        let parsed = if may_be_whole {
            head.parse(&downstream.input)
        } else {
            Ok(None)
        };
        if let Ok(Some(length)) = parsed {
            return Ok(Some(length));
        }
        let first = &downstream.input[..downstream.input.len().min(FIRST_LINE_MAX)];
        if is_first
            && let Some(found) = SpokenProtocol::of_client(first)
            && let Some(refusal) = found.refusal()
        {
            return Err(refusal);
        }
        parsed?;
        seen = downstream.input.len();
        match poll_fn(|cx| downstream.poll_more(cx)).await {
            Ok(0) | Err(_) => return Ok(None),
            Ok(_) => {}
        }
    }
}

/// Whether `bytes` have an empty line, whose line ends may lack the CR.
fn may_end_head(bytes: &[u8]) -> bool {
    let ends = |at: usize| {
        let line = &bytes[..=at];
        line.ends_with(b"\r\n\r\n") || at >= 3 && line.ends_with(b"\n\n")
    };
    bytes.ends_with(b"\r\n\r\n") || memchr_iter(b'\n', bytes).any(ends)
}

/// Whether the application begins with HTTP/2's connection preface, which stays unread.
async fn is_http2<Io: RelayStream>(downstream: &mut HttpConnection<Io>, idle: Duration) -> bool {
    let listening = async {
        loop {
            let received = &downstream.input[..downstream.input.len().min(PREFACE.len())];
            if !PREFACE.starts_with(received) || received.len() == PREFACE.len() {
                return received == PREFACE;
            }
            match poll_fn(|cx| downstream.poll_more(cx)).await {
                Ok(0) | Err(_) => return false,
                Ok(_) => {}
            }
        }
    };
    if idle.is_zero() {
        listening.await
    } else {
        timeout(idle, listening).await.unwrap_or_default()
    }
}

/// Sends an error response. The connection can only be reused if `request` was read completely.
async fn refuse<A>(
    downstream: &mut HttpConnection<A>,
    refused: &ErrorResponse,
    request: Option<&ParsedRequest>,
) -> ConnectionReuse
where
    A: AsyncRead + AsyncWrite + Unpin,
{
    let stays = request.is_some_and(|request| request.has_no_more() && request.head.keeps_alive);
    let own = forward::ProxyResponse {
        status: refused.status,
        reason: refused.reason,
        detail: &refused.detail,
        location: &refused.location,
        retry_after: refused.again_in.as_millis().div_ceil(1_000) as u64,
        closes: !stays,
        is_1_0: request.is_some_and(|request| !request.head.is_1_1),
        grpc_status: refused.grpc_status,
        headers: &refused.headers,
        body: refused.body.as_deref(),
    };
    let mut answer = if request.is_some_and(ParsedRequest::is_grpc) {
        own.grpc()
    } else {
        own.http()
    };
    if request.is_some_and(|request| request.method() == "HEAD") {
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n");
        answer.truncate(end.map_or(answer.len(), |at| at + 4));
    }
    let writing = async {
        downstream.io.write_all(&answer).await?;
        downstream.io.flush().await
    };
    match within(REFUSAL_TIMEOUT, writing).await {
        Ok(Ok(())) if stays => ConnectionReuse::Next,
        Ok(Ok(())) => ConnectionReuse::End,
        _ => ConnectionReuse::Abort,
    }
}

/// Closes a connection after its last response.
async fn finish<A: AsyncRead + AsyncWrite + Unpin>(downstream: &mut HttpConnection<A>) {
    let listening = async {
        downstream.io.shutdown().await?;
        while poll_fn(|cx| downstream.poll_more(cx)).await? > 0 {
            downstream.input.clear();
        }
        Ok::<_, std::io::Error>(())
    };
    // The client may have closed the connection already.
    let _ = within(LINGER, listening).await;
}

/// Like [`timeout`], but without a timer if `future` is ready immediately.
async fn within<F: Future>(limit: Duration, future: F) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    let first = poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await;
    match first {
        Poll::Ready(output) => Ok(output),
        Poll::Pending => timeout(limit, future).await,
    }
}

impl From<MessageRefusal> for ErrorResponse {
    fn from(refusal: MessageRefusal) -> Self {
        Self::new(refusal.status, refusal.reason, refusal.detail)
    }
}

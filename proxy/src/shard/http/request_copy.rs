//! Request mirroring: sends copies of requests to a route's mirror service.
//!
//! A copy is sent from a separate task after the original request completes. It uses none of the upstream's permits,
//! and its failures do not count towards outlier detection, so it cannot delay or fail an original request.
//!
//! The number of concurrent copies is limited. The response to a copy is discarded after its status is compared with
//! the original's status.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::super::AuthenticatedCaller;
use super::super::ProxyShard;
use super::ParsedRequest;
use super::REASON;
use super::outbound::DownstreamClient;
use super::request_retries::{DEFAULT_ROUTE, RoutedRequest};
use crate::config::ConcurrencyLimit;
use crate::config::{ConcurrencyPermit, HttpSettings, MeshService};
use crate::filter::fault::InjectedFault;
use crate::filter::mirror::{MirrorPlan, shadow_head};
use crate::http::exchange::HttpConnection;
use crate::jwt::VerifiedTokens;
use crate::observe::telemetry::ServicePair;
use crate::relay::RelayStream;
use crate::shard::pools::pinned::PinnedConnections;
use crate::shard::recorder::ShardRecorder;
use crate::shard::recorder::records::{OpenSpans, RequestNotes};

/// Maximum number of concurrently mirrored requests per shard, counted from the start of the original request. Further
/// requests are not mirrored.
pub(in super::super) const COPIES_MAX: u32 = 256;
/// Timeout for a mirrored request, including its response.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

/// The body of a mirrored request.
#[derive(Debug, Default)]
pub(super) enum MirroredBody {
    /// The request was not sent to any endpoint.
    #[default]
    Unsent,
    /// The body was too large or was not received completely.
    Missing,
    Copied(BytesMut),
}

/// Reserves capacity to mirror a request, and stores its body.
pub(super) struct MirrorPermit {
    branch: usize,
    pub(super) body: RefCell<MirroredBody>,
    permit: ConcurrencyPermit,
}

/// A mirrored request that is ready to be sent.
struct RequestCopy {
    service: Arc<MeshService>,
    /// Name of the upstream that `branch` belongs to.
    upstream: Arc<str>,
    branch: usize,
    http: HttpSettings,
    request: ParsedRequest,
    body: BytesMut,
    hashed: Option<u64>,
    /// Response status of the original request.
    status: u16,
    pair: ServicePair,
    peer_caller: Option<Rc<AuthenticatedCaller>>,
    permit: ConcurrencyPermit,
}

impl MirrorPermit {
    /// Acquires a permit to mirror a request. Returns `None` if too many requests are already being mirrored.
    pub(super) fn acquire(
        copies: &ConcurrencyLimit,
        recorder: &ShardRecorder,
        pair: &ServicePair,
        plan: &MirrorPlan,
    ) -> Option<Self> {
        let permit = copies.try_acquire();
        if permit.is_none() {
            recorder.metrics().mirrors(pair).skipped += 1;
        }
        Some(Self {
            branch: plan.branch,
            body: RefCell::default(),
            permit: permit?,
        })
    }
}

impl ProxyShard {
    /// Spawns a task that mirrors a request. `status` is the original request's response status.
    pub(super) fn send_copy(
        &self,
        call: &RoutedRequest<'_>,
        client: &DownstreamClient,
        mirror: MirrorPermit,
        status: u16,
    ) {
        let body = match mirror.body.into_inner() {
            MirroredBody::Unsent => return,
            MirroredBody::Missing => None,
            MirroredBody::Copied(body) => Some(body),
        };
        // The original request was valid, so parsing the copy only fails if the route's header changes made it too
        // large.
        let head = shadow_head(&call.forwarded_head(self.context.clock.monotonic(), false));
        let request = ParsedRequest::of(head, call.http).ok();
        let (Some(body), Some(request), Some(shard)) = (body, request, self.itself.upgrade())
        else {
            self.recorder.metrics().mirrors(call.pair).skipped += 1;
            return;
        };
        let copy = RequestCopy {
            service: call.service.clone(),
            upstream: call.outbound.name.clone(),
            branch: mirror.branch,
            http: call.http,
            request,
            body,
            hashed: call.hashed,
            status,
            pair: call.pair.clone(),
            peer_caller: client.peer_caller.clone(),
            permit: mirror.permit,
        };
        spawn_local(async move { shard.compare_copy(copy).await });
    }

    /// Sends a mirrored request and compares its status class with the original request's status class.
    async fn compare_copy(&self, copy: RequestCopy) {
        let mut outbounds = copy.service.outbounds.iter();
        let outbound = outbounds.find(|outbound| outbound.name == copy.upstream);
        let Some((outbound, branch)) =
            outbound.and_then(|outbound| Some((outbound, outbound.branches.get(copy.branch)?)))
        else {
            return;
        };
        let (route, split, _) = &*DEFAULT_ROUTE;
        let pins = PinnedConnections::for_own_request();
        let call = RoutedRequest {
            service: &copy.service,
            pair: &copy.pair,
            outbound,
            http: copy.http,
            request: &copy.request,
            client: None,
            protocol: "HTTP/1.1",
            route,
            split,
            branch,
            hashed: copy.hashed,
            new_cookies: Vec::new(),
            tokens: VerifiedTokens::default(),
            id: None,
            target: Cow::Borrowed(copy.request.target()),
            began: self.context.clock.monotonic(),
            limit: COPY_TIMEOUT,
            fault: InjectedFault::default(),
            mirrors: Vec::new(),
            certificate: None,
            peer_caller: copy.peer_caller.as_deref(),
            container_call: None,
            is_from_outside: false,
            pins: &pins,
            is_copy: true,
            spans: OpenSpans::default(),
            last_attempt: Cell::new((None, 0)),
            response_began: Cell::new(None),
            notes: RequestNotes::default(),
        };
        let mut downstream = HttpConnection::with_input(ResponseBuffer(None), copy.body);
        let outcome = timeout(COPY_TIMEOUT, self.try_endpoints(&call, &mut downstream)).await;
        let status = outcome.map_or(0, |outcome| call.outcome(&outcome, Duration::ZERO).status());
        let mut telemetry = self.recorder.metrics();
        let mirrors = telemetry.mirrors(&copy.pair);
        if status / 100 == copy.status / 100 {
            mirrors.equal += 1;
        } else {
            mirrors.different += 1;
        }
        drop(copy.permit);
    }
}

/// In-memory downstream for a request that the proxy originates. Holds the response bytes and their size limit, or
/// `None` to discard the response.
pub(super) struct ResponseBuffer(Option<(Vec<u8>, usize)>);

impl ResponseBuffer {
    pub(super) const fn keeping(bytes_max: usize) -> Self {
        Self(Some((Vec::new(), bytes_max)))
    }

    /// Returns the reason id if the response was generated by another proxy.
    pub(super) fn proxy_reason(&self) -> Option<String> {
        let (bytes, _) = self.0.as_ref()?;
        let mut head = bytes
            .split(|byte| *byte == b'\n')
            .take_while(|line| *line != b"\r");
        let reason =
            head.find_map(|line| line.strip_prefix(REASON.as_bytes())?.strip_prefix(b":"))?;
        Some(String::from_utf8_lossy(reason.trim_ascii()).into_owned())
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        self.0.unwrap_or_default().0
    }
}

impl AsyncRead for ResponseBuffer {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        _: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Poll::Pending
    }
}

impl AsyncWrite for ResponseBuffer {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Some((kept, bytes_max)) = &mut self.get_mut().0 {
            if kept.len() + bytes.len() > *bytes_max {
                return Poll::Ready(Err(io::ErrorKind::FileTooLarge.into()));
            }
            kept.extend_from_slice(bytes);
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl RelayStream for ResponseBuffer {
    fn abort(&self) {}
}

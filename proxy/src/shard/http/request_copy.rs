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
use super::request_routing::{DEFAULT_ROUTE, RoutedRequest};
use crate::config::ConcurrencyLimit;
use crate::config::{ConcurrencyPermit, HttpSettings, MeshService};
use crate::filter::fault::InjectedFault;
use crate::filter::mirror::shadow_head;
use crate::http::exchange::HttpConnection;
use crate::jwt::VerifiedTokens;
use crate::observe::telemetry::ServicePair;
use crate::relay::RelayStream;
use crate::shard::context::ShardContext;
use crate::shard::pools::pinned::PinnedConnections;
use crate::shard::recorder::ShardRecorder;
use crate::shard::recorder::records::{OpenSpans, RequestNotes};

/// Maximum number of concurrently mirrored requests per shard, counted from the start of the original request. Further
/// requests are not mirrored.
const COPIES_MAX: u32 = 256;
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
pub(super) struct RequestCopy {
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
    _permit: ConcurrencyPermit,
}

/// Limits the number of mirrored requests, builds their copies, and counts the results.
pub(in super::super) struct RequestMirrors {
    context: Rc<ShardContext>,
    recorder: Rc<ShardRecorder>,
    in_flight: ConcurrencyLimit,
}

impl RequestMirrors {
    pub(in super::super) fn new(context: Rc<ShardContext>, recorder: Rc<ShardRecorder>) -> Self {
        Self {
            context,
            recorder,
            in_flight: ConcurrencyLimit::new(COPIES_MAX),
        }
    }

    /// Acquires a permit to mirror a request to `branch`. Returns `None` if too many requests are already being
    /// mirrored.
    pub(super) fn try_acquire(&self, pair: &ServicePair, branch: usize) -> Option<MirrorPermit> {
        let Some(permit) = self.in_flight.try_acquire() else {
            self.count_skipped(pair);
            return None;
        };
        Some(MirrorPermit {
            branch,
            body: RefCell::default(),
            permit,
        })
    }

    /// Builds the copy of a finished request, or returns `None` if the request cannot be mirrored. `status` is the
    /// original request's response status.
    pub(super) fn copy_of(
        &self,
        call: &RoutedRequest<'_>,
        client: &DownstreamClient,
        mirror: MirrorPermit,
        status: u16,
    ) -> Option<RequestCopy> {
        let body = match mirror.body.into_inner() {
            MirroredBody::Unsent => return None,
            MirroredBody::Missing => None,
            MirroredBody::Copied(body) => Some(body),
        };
        // The original request was valid, so parsing the copy only fails if the route's header changes made it too
        // large.
        let head = shadow_head(&call.forwarded_head(self.context.clock.monotonic(), false));
        let (Some(body), Ok(request)) = (body, ParsedRequest::of(head, call.http)) else {
            self.count_skipped(call.pair);
            return None;
        };
        Some(RequestCopy {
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
            _permit: mirror.permit,
        })
    }

    fn count_skipped(&self, pair: &ServicePair) {
        self.recorder.metrics().mirrors(pair).skipped += 1;
    }

    /// Counts whether the response statuses of the original request and of its copy are in the same class.
    fn count_result(&self, pair: &ServicePair, original_status: u16, copy_status: u16) {
        let mut telemetry = self.recorder.metrics();
        let mirrors = telemetry.mirrors(pair);
        if copy_status / 100 == original_status / 100 {
            mirrors.equal += 1;
        } else {
            mirrors.different += 1;
        }
    }
}

impl RequestCopy {
    /// Routes the copy to the mirror's branch. Returns `None` if the upstream or the branch does not exist.
    fn route<'a>(
        &'a self,
        pins: &'a PinnedConnections,
        began: Duration,
    ) -> Option<RoutedRequest<'a>> {
        let mut outbounds = self.service.outbounds.iter();
        let outbound = outbounds.find(|outbound| outbound.name == self.upstream)?;
        let branch = outbound.branches.get(self.branch)?;
        let (route, split, _) = &*DEFAULT_ROUTE;
        Some(RoutedRequest {
            service: &self.service,
            pair: &self.pair,
            outbound,
            http: self.http,
            request: &self.request,
            client: None,
            protocol: "HTTP/1.1",
            route,
            split,
            branch,
            hashed: self.hashed,
            new_cookies: Vec::new(),
            tokens: VerifiedTokens::default(),
            id: None,
            target: Cow::Borrowed(self.request.target()),
            began,
            limit: COPY_TIMEOUT,
            fault: InjectedFault::default(),
            mirrors: Vec::new(),
            certificate: None,
            peer_caller: self.peer_caller.as_deref(),
            container_call: None,
            is_from_outside: false,
            pins,
            is_copy: true,
            spans: OpenSpans::default(),
            last_attempt: Cell::new((None, 0)),
            response_began: Cell::new(None),
            notes: RequestNotes::default(),
        })
    }
}

impl ProxyShard {
    /// Spawns a task that sends a mirrored request and counts the result.
    pub(super) fn send_copy(&self, mut copy: RequestCopy) {
        let Some(shard) = self.itself.upgrade() else {
            return self.mirrors.count_skipped(&copy.pair);
        };
        spawn_local(async move {
            let body = std::mem::take(&mut copy.body);
            let pins = PinnedConnections::for_own_request();
            let Some(call) = copy.route(&pins, shard.context.clock.monotonic()) else {
                return;
            };
            let mut downstream = HttpConnection::with_input(ResponseBuffer(None), body);
            let outcome = timeout(COPY_TIMEOUT, shard.try_endpoints(&call, &mut downstream)).await;
            let status =
                outcome.map_or(0, |outcome| call.outcome(&outcome, Duration::ZERO).status());
            shard.mirrors.count_result(&copy.pair, copy.status, status);
        });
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::telemetry::TrafficDirection;
    use crate::shard::tests::fixtures;

    fn mirrors() -> RequestMirrors {
        let context = fixtures::context();
        RequestMirrors::new(context.clone(), Rc::new(ShardRecorder::new(context, None)))
    }

    fn pair() -> ServicePair {
        ServicePair {
            direction: TrafficDirection::Outbound,
            source: "web".into(),
            destination: "db".into(),
            instance: "web-proxy".into(),
        }
    }

    #[test]
    fn request_is_not_mirrored_while_limit_is_reached() {
        let mirrors = mirrors();
        let acquire = || mirrors.try_acquire(&pair(), 0);
        let mut permits: Vec<_> = (0..COPIES_MAX).map(|_| acquire().unwrap()).collect();
        assert!(acquire().is_none());
        permits.pop();
        assert!(acquire().is_some());
        assert_eq!(mirrors.recorder.metrics().mirrors(&pair()).skipped, 1);
    }

    #[test]
    fn statuses_are_compared_by_class() {
        let mirrors = mirrors();
        for copy_status in [200, 204, 503] {
            mirrors.count_result(&pair(), 200, copy_status);
        }
        let mut metrics = mirrors.recorder.metrics();
        let counts = metrics.mirrors(&pair());
        assert_eq!((counts.equal, counts.different), (2, 1));
    }
}

//! Handles requests to services on this node.
//!
//! Reads and records requests. [`super::inbound_admission`] checks each request, and [`forwarding`] sends it to the
//! application. Retrying on another instance is left to the calling proxy.

mod forwarding;

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use weft_catalog::exported_routes::PEER_CALLER;

use self::forwarding::ApplicationOutcome;
use super::super::inbound::pair;
use super::super::{AuthenticatedCaller, IncomingHandle, ProxyShard, RefusalCause};
use super::inbound_admission::{InboundCall, protocol, routed_caller};
use super::login::RequestPins;
use super::{
    ConnectionReuse, ErrorResponse, ParsedRequest, can_forward_as_tcp, finish, is_http2, refuse,
};
use crate::config::{AUDITED, HttpSettings, MeshService, RunningConfig};
use crate::filter::authorize::ResponseHeader;
use crate::filter::retry::AttemptFailure;
use crate::http::exchange::{HttpConnection, MessageTransfer, ReceivedResponse, ResponseTimeouts};
use crate::http::forward::HeaderOverrides;
use crate::http::http2::{self, PeerDistance};
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::outcome::{ClientOutcome, RequestEnd, ResponseSummary};
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::{B3_PARENT_SPAN_ID, SpanKind, TRACESTATE, TraceContext};
use crate::relay::{RelayHandle, RelayStream};
use crate::shard::pools::pinned::PinnedConnections;
use crate::shard::recorder::ConnectionAddresses;
use crate::shard::recorder::ShardRecorder;
use crate::shard::recorder::records::{FinishedRequest, OpenSpans};
use crate::task::spawn_boxed;

/// Header that passes the caller's identity to the application.
const CLIENT_CERT: &str = "x-forwarded-client-cert";

/// Result of an inbound request, which determines what happens to the downstream connection.
pub(super) enum InboundOutcome {
    /// The response was sent.
    Forwarded(ConnectionReuse),
    ResponseTruncated,
    ClientClosed,
    /// No response was sent. The caller must send this error response or retry the request.
    Refused(ErrorResponse, AttemptFailure),
    /// The response was discarded, so that the request can be retried on another endpoint.
    Declined,
}

/// An inbound request, and how to forward its response.
pub(super) struct InboundRequest<'a> {
    pub(super) request: &'a ParsedRequest,
    /// Named port of the application, or `None` for the default port.
    pub(super) port: Option<&'a str>,
    pub(super) pins: RequestPins<'a>,
    /// The caller's timeouts. The response head timeout is derived from the request headers instead.
    pub(super) timeouts: ResponseTimeouts,
    /// Transfers the request and its body to the upstream connection.
    pub(super) flow: &'a mut MessageTransfer,
    /// Whether the caller can retry the request after a response.
    pub(super) may_retry: bool,
    /// Changes to the response's headers.
    pub(super) back: HeaderOverrides<'a>,
    /// Response headers added by the authorization services of the caller's route.
    pub(super) authorized_headers: &'a [ResponseHeader],
    /// Callback that returns `true` to discard a response and retry on another endpoint.
    pub(super) declines: &'a mut dyn FnMut(&ReceivedResponse<'_>) -> bool,
}

impl ProxyShard {
    /// Serves HTTP/1 or HTTP/2 on a connection from a proxy without tunnel support, or on a tunnel stream addressed to
    /// a pod.
    pub(in super::super) async fn serve_direct_http<A: RelayStream>(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        port: Option<Arc<str>>,
        caller: &Rc<AuthenticatedCaller>,
        io: A,
    ) {
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        self.connections.watch(
            service,
            port.as_deref(),
            caller,
            IncomingHandle::Requests(Rc::downgrade(&relay_handle)),
        );
        let idle = service.inbound.as_ref().map(|inbound| inbound.idle_timeout);
        // Pin the future first, because `select!` would otherwise copy this large future.
        let serving = pin!(async {
            let mut downstream = HttpConnection::new(io);
            let http = service.inbound.as_ref().and_then(|inbound| inbound.http);
            let http = http.unwrap_or_default();
            if !is_http2(&mut downstream, idle.unwrap_or_default()).await
                || http.is_inferred && !service.uses_http2_at(port.as_deref())
            {
                let requests =
                    self.serve_inbound_requests(service, port.as_deref(), caller, downstream);
                return requests.await;
            }
            let open = |between| {
                let shard = self.clone();
                let caller = caller.clone();
                let service = service.clone();
                let port = port.clone();
                spawn_boxed(async move {
                    let downstream = HttpConnection::new(between);
                    let requests = shard.serve_inbound_requests(
                        &service,
                        port.as_deref(),
                        &caller,
                        downstream,
                    );
                    requests.await;
                });
            };
            let departure = self
                .connections
                .drain_requested(|config| http_of(config, &service.id).is_some());
            http2::serve(downstream, http, PeerDistance::Unknown, open, departure).await;
        });
        tokio::select! {
            biased;
            // A new intention denies the caller, or the caller's certificate was revoked.
            () = relay_handle.stopped() => {}
            () = serving => {}
        }
    }

    /// Serves HTTP/1 requests to a service or one of its named ports until the connection or stream closes. If the
    /// service is removed or stops using HTTP, remaining requests use its last configuration.
    pub(in super::super) async fn serve_inbound_requests<A: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        port: Option<&str>,
        caller: &Rc<AuthenticatedCaller>,
        mut downstream: HttpConnection<A>,
    ) {
        let Some(http) = service.inbound.as_ref().and_then(|inbound| inbound.http) else {
            return;
        };
        let mut last = (service.clone(), http);
        let mut request = ParsedRequest::default();
        let pins = PinnedConnections::of(&mut downstream, caller.downstream_kind());
        loop {
            refresh(&self.context.config(), &mut last);
            let pair = pair(&last.0, caller);
            let idle = last.0.inbound.as_ref().map(|inbound| inbound.idle_timeout);
            let read = request.read(&mut downstream, last.1, idle.unwrap_or_default());
            let read = match read.await {
                Ok(false) => break,
                // Reload the configuration, because it may have changed while the connection was idle.
                Ok(true) => {
                    let normalised_for = last.1;
                    let is_configured = refresh(&self.context.config(), &mut last);
                    request.head.keeps_alive &= is_configured && !self.connections.is_draining();
                    if last.1 == normalised_for {
                        Ok(())
                    } else {
                        request.normalise(last.1)
                    }
                }
                Err(refusal) => Err(refusal),
            };
            let service = &last.0;
            if let Err(refusal) = read {
                if last.1.is_inferred && can_forward_as_tcp(refusal, &mut downstream) {
                    return Box::pin(self.serve_unparsed(service, port, caller, &mut downstream))
                        .await;
                }
                let refused = ErrorResponse::unreadable(refusal, &pair);
                note_refusal(&self.recorder, service, &pair, &refused);
                refuse(&mut downstream, &refused, None).await;
                break;
            }
            let passing = InboundRequest {
                request: &request,
                port,
                pins: RequestPins::new(&pins, None),
                timeouts: ResponseTimeouts::default(),
                flow: &mut MessageTransfer::new(BytesMut::new(), request.head.length),
                may_retry: false,
                back: HeaderOverrides::default(),
                authorized_headers: &[],
                declines: &mut |_| false,
            };
            let serving =
                self.serve_inbound_request(service, caller, &pair, &mut downstream, passing);
            let after = match serving.await {
                InboundOutcome::Forwarded(after) => after,
                InboundOutcome::Refused(refused, _) => {
                    refuse(&mut downstream, &refused, Some(&request)).await
                }
                InboundOutcome::ResponseTruncated
                | InboundOutcome::ClientClosed
                | InboundOutcome::Declined => ConnectionReuse::Abort,
            };
            match after {
                ConnectionReuse::Next if request.head.keeps_alive => {}
                ConnectionReuse::Next | ConnectionReuse::End => break,
                ConnectionReuse::Abort => return downstream.abort(),
            }
        }
        finish(&mut downstream).await;
    }

    /// Handles one parsed request. If the result is `Refused`, the caller must send the error response.
    pub(super) async fn serve_inbound_request<A: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        pair: &ServicePair,
        downstream: &mut HttpConnection<A>,
        mut passing: InboundRequest<'_>,
    ) -> InboundOutcome {
        let _in_flight = self.connections.count_request();
        let began = self.context.clock.monotonic();
        let request = passing.request;
        let routed = match routed_caller(service, caller, request) {
            Ok(routed) => routed.map(|caller| (self::pair(service, &caller), caller)),
            Err(refused) => {
                return InboundOutcome::Refused(refused, AttemptFailure::Status(403, None));
            }
        };
        let (pair, caller) = routed
            .as_ref()
            .map_or((pair, caller), |(pair, caller)| (pair, caller));
        let trace = self.recorder.trace_context(service, request);
        let notes = self.recorder.notes(pair, request);
        let call = InboundCall {
            service,
            port: passing.port,
            caller,
            pair,
            trace,
            notes: &notes,
            began,
        };
        passing
            .flow
            .counter
            .set_inbound(self.recorder.byte_counter(pair));
        let mut tokens = VerifiedTokens::default();
        let result = self
            .call_application(&call, downstream, &mut passing, &mut tokens)
            .await;
        let over = match &result {
            // An upgraded request ends when the response starts. Later traffic is counted as a connection.
            ApplicationOutcome::Done(done, response_began) if done.upgraded => *response_began,
            _ => self.context.clock.monotonic(),
        };
        let took = over.saturating_sub(began);
        let end = match &result {
            ApplicationOutcome::Done(..) | ApplicationOutcome::Declined => RequestEnd::Responded,
            ApplicationOutcome::Refused(refused, _) => refused.end(),
            ApplicationOutcome::ResponseTruncated => RequestEnd::Truncated,
            ApplicationOutcome::ClientClosed => RequestEnd::ClientClosed,
        };
        let outcome = request.outcome(end, passing.flow.response, took);
        let ends = ConnectionAddresses::inbound(service, caller);
        let waited = match &result {
            ApplicationOutcome::Done(_, waited) => Some(waited.saturating_sub(began)),
            _ => None,
        };
        let mut telemetry = self.recorder.metrics();
        let counts = telemetry.count_request(pair, outcome, took);
        let is_denied = matches!(outcome.http_status, 401 | 403) && outcome.reason.is_some();
        if !is_denied {
            request.with_view(|seen| {
                counts
                    .paths
                    .count(seen.method, seen.path, outcome.status(), took)
            });
        }
        if notes.is_audited.get() {
            *counts.reasons.entry(AUDITED).or_default() += 1;
        }
        drop(telemetry);
        let detail = match &result {
            ApplicationOutcome::Refused(refused, _) => refused.detail.as_str(),
            _ => "",
        };
        let finished = FinishedRequest {
            request,
            changes: &tokens,
            spans: OpenSpans::new(SpanKind::Server, trace, began),
            route: "",
            notes: &notes,
        };
        self.recorder
            .write_request(service, pair, Some(finished), took, outcome, |record| {
                AccessRecord {
                    protocol: protocol(service),
                    detail,
                    bytes: passing.flow.response.bytes,
                    waited,
                    upstream: ends.upstream,
                    local: ends.local,
                    remote: ends.remote,
                    ..record
                }
            });
        match result {
            ApplicationOutcome::Done(done, _) => {
                InboundOutcome::Forwarded(ConnectionReuse::after(&done))
            }
            ApplicationOutcome::Declined => InboundOutcome::Declined,
            ApplicationOutcome::Refused(refused, failure) => {
                self.recorder
                    .log_refusal(pair, &RefusalCause::with(refused.reason, &refused.detail));
                InboundOutcome::Refused(refused, failure)
            }
            ApplicationOutcome::ResponseTruncated => InboundOutcome::ResponseTruncated,
            ApplicationOutcome::ClientClosed => InboundOutcome::ClientClosed,
        }
    }
}

/// Returns the service with proxy id `id` and its HTTP settings, or `None` if it is missing or does not use HTTP.
fn http_of(config: &RunningConfig, id: &str) -> Option<(Arc<MeshService>, HttpSettings)> {
    let service = config.service(id)?;
    let http = service.inbound.as_ref()?.http?;
    Some((service.clone(), http))
}

/// Returns the names of request headers to strip. Only this proxy may set the caller's identity, and trace headers that
/// belong to a different trace must not be propagated.
pub(super) fn dropped(trace: Option<TraceContext>) -> &'static [&'static str] {
    match trace {
        Some(trace) if trace.is_root() => {
            &[CLIENT_CERT, PEER_CALLER, TRACESTATE, B3_PARENT_SPAN_ID]
        }
        Some(trace) if !trace.keeps_state() => &[CLIENT_CERT, PEER_CALLER, TRACESTATE],
        _ => &[CLIENT_CERT, PEER_CALLER],
    }
}

/// Records and logs a malformed request, which was not forwarded.
pub(super) fn note_refusal(
    recorder: &ShardRecorder,
    service: &MeshService,
    pair: &ServicePair,
    refused: &ErrorResponse,
) {
    record_refusal(recorder, service, pair, refused);
    recorder.log_refusal(pair, &RefusalCause::with(refused.reason, &refused.detail));
}

/// Records a malformed request, which was not forwarded.
pub(super) fn record_refusal(
    recorder: &ShardRecorder,
    service: &MeshService,
    pair: &ServicePair,
    refused: &ErrorResponse,
) {
    let took = Duration::ZERO;
    let outcome = ClientOutcome::new(refused.end(), ResponseSummary::default(), None);
    recorder.write_request(service, pair, None, took, outcome, |record| AccessRecord {
        detail: &refused.detail,
        ..record
    });
    recorder.metrics().count_request(pair, outcome, took);
}

/// Updates `last` to the current configuration. Returns `false` and leaves `last` unchanged if the service was removed
/// or no longer uses HTTP.
fn refresh(config: &RunningConfig, last: &mut (Arc<MeshService>, HttpSettings)) -> bool {
    let now = http_of(config, &last.0.id);
    let is_configured = now.is_some();
    if let Some(now) = now {
        *last = now;
    }
    is_configured
}

//! Handles requests to services on this node.
//!
//! Forwards requests admitted by [`super::inbound_admission`] to the application, and records them. Retrying on another
//! instance is left to the calling proxy.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use weft_catalog::exported_routes::PEER_CALLER;
use weft_proto::clock::Clock;

use super::super::inbound::pair;
use super::super::{AuthenticatedCaller, IncomingHandle, ProxyShard, RefusalCause};
use super::application::CalledInstance;
use super::authorization::distrust_claims;
use super::inbound_admission::{InboundCall, protocol, routed_caller};
use super::login::{ForwardedLogin, RequestPins};
use super::resend::{ConnectionAttempts, ExchangeVerdict, FailedExchange};
use super::{
    ConnectionReuse, DRAINED, ErrorReasons, ErrorResponse, ExchangeFailure, HttpTransport,
    ParsedRequest, REASON, finish, is_http2, refuse,
};
use crate::config::{
    AUDITED, HttpSettings, InboundListener, MeshService, RunningConfig, TcpOrUnixAddress,
};
use crate::filter::authorize::ResponseHeader;
use crate::filter::retry::AttemptFailure;
use crate::http::deadline;
use crate::http::exchange::{
    ExchangeError, ExchangeOutcome, HttpConnection, MessageTransfer, ReceivedResponse,
    ResponseTimeouts, exchange,
};
use crate::http::forward::{self, HeaderOverrides};
use crate::http::http2::{self, PeerDistance};
use crate::http::parsed_heads::ForwardedResponse;
use crate::http::spoken_protocol::SpokenProtocol;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::outcome::{ClientOutcome, RequestEnd, ResponseSummary};
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::{B3_PARENT_SPAN_ID, SpanKind, TRACESTATE, TraceContext};
use crate::relay::{RelayHandle, RelayStream};
use crate::shard::pools::pinned::{PinQuota, PinnedConnections};
use crate::shard::pools::{PoolKey, PooledConnection};
use crate::shard::recorder::ConnectionAddresses;
use crate::shard::recorder::ShardRecorder;
use crate::shard::recorder::records::{FinishedRequest, OpenSpans};
use crate::task::spawn_boxed;

/// Header that passes the caller's identity to the application.
const CLIENT_CERT: &str = "x-forwarded-client-cert";

/// Result of a request to an application.
enum ApplicationOutcome {
    /// The response was forwarded. The `Duration` is the monotonic time at which the response started.
    Done(ExchangeOutcome, Duration),
    Refused(ErrorResponse, AttemptFailure),
    /// The response was discarded, so that the request can be retried on another endpoint.
    Declined,
    ResponseTruncated,
    ClientClosed,
}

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

/// Changes to apply to an admitted request before it is sent to the application.
struct RequestChanges<'a> {
    headers: HeaderOverrides<'a>,
    tokens: &'a VerifiedTokens,
}

impl<'a> InboundCall<'a> {
    /// Returns the trace context and deadline headers, and the remaining time that the caller's proxy will wait.
    fn context_headers(
        &self,
        request: &ParsedRequest,
        now: Duration,
    ) -> (Vec<(&'static str, String)>, Option<Duration>) {
        let took = now.saturating_sub(self.began);
        let deadlines = request.deadlines().passed_on(took, None);
        let mut headers = self.trace.map(|trace| trace.fields()).unwrap_or_default();
        // Only rewrite the deadline headers if at least 1 ms has elapsed.
        if took >= Duration::from_millis(1) {
            headers.extend(deadlines.fields());
        }
        (headers, deadlines.expected)
    }

    /// Returns the headers to set, and the names of the headers to strip before forwarding to the application.
    fn header_changes(
        &self,
        inbound: &'a InboundListener,
        context: &'a [(&'static str, String)],
        tokens: &'a VerifiedTokens,
    ) -> (Vec<(&'a str, &'a str)>, Vec<&'a str>) {
        let hides_caller = inbound.http.is_some_and(|http| http.hides_caller);
        let certificate = self.caller.forwarded.as_deref().filter(|_| !hides_caller);
        let mut removed: Vec<&str> = dropped(self.trace).to_vec();
        removed.extend(tokens.withheld());
        let mut set = Vec::from_iter(certificate.map(|certificate| (CLIENT_CERT, certificate)));
        set.extend(context.iter().map(|(name, value)| (*name, value.as_str())));
        set.extend(
            tokens
                .set
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
        );
        (set, removed)
    }
}

impl InboundRequest<'_> {
    /// Sends the request on one connection, and forwards the response unless the caller declines it. Also returns the
    /// time at which the response started.
    async fn send<A: RelayStream>(
        &mut self,
        downstream: &mut HttpConnection<A>,
        application: &mut PooledConnection,
        headers: HeaderOverrides<'_>,
        tokens: &VerifiedTokens,
        clock: &dyn Clock,
    ) -> (Result<ExchangeOutcome, ExchangeError>, Duration) {
        let request = self.request;
        let head = &request.head;
        let bytes = &request.bytes;
        let target = &*tokens.target(request.target());
        self.flow.prepare_for(application, request);
        let transport = &mut application.connection.io;
        self.flow.restart(match transport {
            HttpTransport::Http2(requests) => {
                requests.begin(
                    http2::forwarded_request(head, bytes, requests.scheme(), target, headers),
                    head.length,
                );
                BytesMut::new()
            }
            _ => forward::request(head, bytes, target, headers),
        });
        // Keep the request for resending on HTTP/2, where the server can report that it did not process a request.
        let may_resend = matches!(transport, HttpTransport::Http2(_))
            || application.was_idle && request.is_idempotent();
        self.flow.keep(self.may_retry || may_resend);
        let summary = request.summary();
        let mut start = Duration::ZERO;
        let forward_response = |response: ReceivedResponse<'_>, out: &mut ForwardedResponse| {
            start = clock.monotonic();
            if (self.declines)(&response) {
                return false;
            }
            let changes = response.changes_with(self.back.changes, &tokens.response);
            let changes = response.changes_with(&changes, self.authorized_headers);
            let headers = HeaderOverrides {
                removed: &[REASON],
                changes: &changes,
                ..self.back
            };
            http2::forwarded_response(response.on(head.keeps_alive), summary.chunks, headers, out);
            true
        };
        let outcome = exchange(
            downstream,
            &mut application.connection,
            self.flow,
            summary,
            self.timeouts,
            forward_response,
        )
        .await;
        (outcome, start)
    }
}

impl ApplicationOutcome {
    fn not_connected(service: &str, cause: &RefusalCause) -> Self {
        Self::unreachable(
            cause.reason,
            format!(
                "cannot connect to the application of {service}: {}",
                cause.detail
            ),
        )
    }

    fn draining(service: &str) -> Self {
        Self::Refused(
            ErrorResponse::unprocessed(DRAINED, service),
            AttemptFailure::Connect,
        )
    }

    fn not_admitted(refused: ErrorResponse) -> Self {
        let failure = match refused.status {
            429 => AttemptFailure::RateLimited,
            status => AttemptFailure::Status(status, None),
        };
        Self::Refused(refused, failure)
    }

    fn not_pinned(refused: ErrorResponse) -> Self {
        let failure = refused.pin_failure();
        Self::Refused(refused, failure)
    }

    fn unreachable(reason: &'static str, detail: String) -> Self {
        Self::Refused(
            ErrorResponse::new(503, reason, detail),
            AttemptFailure::Connect,
        )
    }
}

impl From<ExchangeFailure> for ApplicationOutcome {
    fn from(failure: ExchangeFailure) -> Self {
        match failure {
            ExchangeFailure::Refused(refused, failure) => Self::Refused(refused, failure),
            ExchangeFailure::ResponseTruncated => Self::ResponseTruncated,
            ExchangeFailure::ClientClosed => Self::ClientClosed,
        }
    }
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
            caller,
            IncomingHandle::Requests(Rc::downgrade(&relay_handle)),
        );
        let idle = service.inbound.as_ref().map(|inbound| inbound.idle_timeout);
        // Pin the future first, because `select!` would otherwise copy this large future.
        let serving = pin!(async {
            let mut downstream = HttpConnection::new(io);
            if !is_http2(&mut downstream, idle.unwrap_or_default()).await {
                let answering = self.answer_requests(service, port.as_deref(), caller, downstream);
                return answering.await;
            }
            let open = |between| {
                let shard = self.clone();
                let caller = caller.clone();
                let service = service.clone();
                let port = port.clone();
                spawn_boxed(async move {
                    let downstream = HttpConnection::new(between);
                    let answering =
                        shard.answer_requests(&service, port.as_deref(), &caller, downstream);
                    answering.await;
                });
            };
            let departure = self
                .connections
                .drain_requested(|config| http_of(config, &service.id).is_some());
            let http = service.inbound.as_ref().and_then(|inbound| inbound.http);
            http2::serve(
                downstream,
                http.unwrap_or_default(),
                PeerDistance::Unknown,
                open,
                departure,
            )
            .await;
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
    pub(in super::super) async fn answer_requests<A: RelayStream>(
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
            let answering = self.answer_request(service, caller, &pair, &mut downstream, passing);
            let after = match answering.await {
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
    pub(super) async fn answer_request<A: RelayStream>(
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
        let answer = self
            .call_application(&call, downstream, &mut passing, &mut tokens)
            .await;
        let over = match &answer {
            // An upgraded request ends when the response starts. Later traffic is counted as a connection.
            ApplicationOutcome::Done(done, response_began) if done.upgraded => *response_began,
            _ => self.context.clock.monotonic(),
        };
        let took = over.saturating_sub(began);
        let end = match &answer {
            ApplicationOutcome::Done(..) | ApplicationOutcome::Declined => RequestEnd::Answered,
            ApplicationOutcome::Refused(refused, _) => refused.end(),
            ApplicationOutcome::ResponseTruncated => RequestEnd::Cut,
            ApplicationOutcome::ClientClosed => RequestEnd::ClientClosed,
        };
        let outcome = request.outcome(end, passing.flow.response, took);
        let ends = ConnectionAddresses::inbound(service, caller);
        let waited = match &answer {
            ApplicationOutcome::Done(_, waited) => Some(waited.saturating_sub(began)),
            _ => None,
        };
        let mut telemetry = self.recorder.metrics();
        let counts = telemetry.count_request(pair, outcome, took);
        let is_denied = matches!(outcome.http_status, 401 | 403) && outcome.reason.is_some();
        if !is_denied {
            request.with_view(|seen| counts.paths.count(seen.method, seen.path));
        }
        if notes.is_audited.get() {
            *counts.reasons.entry(AUDITED).or_default() += 1;
        }
        drop(telemetry);
        let detail = match &answer {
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
        match answer {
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

    /// Admits the request, and sends it to the application.
    async fn call_application<A: RelayStream>(
        &self,
        call: &InboundCall<'_>,
        downstream: &mut HttpConnection<A>,
        passing: &mut InboundRequest<'_>,
        tokens: &mut VerifiedTokens,
    ) -> ApplicationOutcome {
        let service = call.service;
        let request = passing.request;
        let Some(inbound) = &service.inbound else {
            return ApplicationOutcome::ResponseTruncated;
        };
        let admitted = self
            .admit_request(call, inbound, request, downstream, tokens)
            .await;
        let _permit = match admitted {
            Ok(admitted) => admitted,
            Err(refused) => {
                distrust_claims(&inbound.authorizers, request, tokens);
                return ApplicationOutcome::not_admitted(refused);
            }
        };
        let address = service.application_at(passing.port);
        let Some(address) = address.as_deref() else {
            let cause = RefusalCause::no_port(passing.port);
            return ApplicationOutcome::unreachable(cause.reason, cause.detail);
        };
        if inbound.external.is_none() {
            call.notes.note(|| format!("application {address}"));
        }
        let (context, time_left) = call.context_headers(request, self.context.clock.monotonic());
        passing.timeouts.beginning = response_head_timeout(inbound, request, time_left);
        let tokens = &*tokens;
        let (set, removed) = call.header_changes(inbound, &context, tokens);
        let headers = HeaderOverrides {
            set: &set,
            removed: &removed,
            ..HeaderOverrides::default()
        };
        let login = ForwardedLogin::of(request, &tokens.set, || {
            forward::request(&request.head, &request.bytes, request.target(), headers)
        });
        passing.pins = match passing.pins.with_login(login) {
            Ok(pins) => pins,
            Err(refused) => return ApplicationOutcome::not_pinned(*refused),
        };
        self.send_to_application(
            call,
            inbound,
            address,
            downstream,
            passing,
            RequestChanges { headers, tokens },
        )
        .await
    }

    /// Sends an admitted request to the application. Resends it on a new connection if the application did not receive
    /// it.
    async fn send_to_application<A: RelayStream>(
        &self,
        call: &InboundCall<'_>,
        inbound: &InboundListener,
        address: &TcpOrUnixAddress,
        downstream: &mut HttpConnection<A>,
        passing: &mut InboundRequest<'_>,
        changes: RequestChanges<'_>,
    ) -> ApplicationOutcome {
        let service = call.service;
        let request = passing.request;
        let pins = passing.pins;
        let quota = PinQuota::of_inbound(service, inbound);
        let mut attempts = ConnectionAttempts::default();
        loop {
            let connecting = self.connector.connect_application(
                call,
                inbound,
                address,
                request,
                pins,
                attempts.needs_new,
            );
            let (application, instance) = match connecting.await {
                Ok(found) => found,
                Err(cause) => return ApplicationOutcome::not_connected(&service.name, &cause),
            };
            let address = instance
                .as_ref()
                .map_or(address, |instance| &instance.address);
            if instance.is_some() {
                call.notes
                    .note(|| format!("instance outside the mesh {address}"));
            }
            let host = instance.as_ref().and_then(CalledInstance::host);
            let headers = HeaderOverrides {
                host,
                ..changes.headers
            };
            let pool = instance.as_ref().map_or(
                PoolKey::of_application(address, call.caller.source_in_pod()),
                CalledInstance::pool_key,
            );
            let mut application = match pins.pin(
                &self.connector.pools,
                pool,
                application,
                Some(address),
                quota,
            ) {
                Ok(application) => application,
                Err(refused) => return ApplicationOutcome::not_pinned(*refused),
            };
            let is_http2 = matches!(application.connection.io, HttpTransport::Http2(_));
            let sent_at =
                (!application.was_idle && !is_http2).then(|| self.context.clock.monotonic());
            let (outcome, response_began) = passing
                .send(
                    downstream,
                    &mut application,
                    headers,
                    changes.tokens,
                    &*self.context.clock,
                )
                .await;
            call.notes.progress.set(passing.flow.progress);
            let error = match outcome {
                Ok(done) => {
                    if sent_at.is_some() {
                        self.connector.pools.record_http_response(address);
                    }
                    if done.upgraded {
                        self.relays
                            .relay_inbound_upgrade(
                                service,
                                call.caller,
                                call.pair,
                                downstream,
                                application.connection,
                            )
                            .await;
                    } else if done.upstream_reusable {
                        let configured = inbound.http.and_then(|http| http.keep_alive_timeout);
                        self.connector.pools.keep_after_response(
                            pool,
                            application,
                            &done,
                            configured,
                        );
                    }
                    return ApplicationOutcome::Done(done, response_began);
                }
                Err(ExchangeError::Declined) => return ApplicationOutcome::Declined,
                Err(error) => error,
            };
            let failed =
                FailedExchange::of(&error, &application, passing.flow, request.is_idempotent());
            let name = &service.name;
            let spoken = match attempts.classify(failed) {
                ExchangeVerdict::Resend => continue,
                ExchangeVerdict::Draining => return ApplicationOutcome::draining(name),
                ExchangeVerdict::WrongProtocol(spoken) => spoken,
                ExchangeVerdict::Silent
                    if is_http2
                        || self
                            .connector
                            .pools
                            .may_be_protocol_mismatch(address, sent_at) =>
                {
                    SpokenProtocol::Nothing
                }
                ExchangeVerdict::Silent | ExchangeVerdict::Failed => {
                    return ErrorReasons::APPLICATION.evaluate(error, name).into();
                }
            };
            let refused = ErrorResponse::wrong_protocol(name, is_http2, spoken);
            return ApplicationOutcome::Refused(refused, AttemptFailure::Reset);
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

/// Returns the response head timeout, which is the shorter of the service's and the caller's timeouts.
fn response_head_timeout(
    inbound: &InboundListener,
    request: &ParsedRequest,
    of_caller: Option<Duration>,
) -> Duration {
    let http = inbound.http.unwrap_or_default();
    // Skip the default timeout for gRPC, because a streaming response starts with its first message, which can take
    // arbitrarily long.
    let skips_default = http.is_timeout_default && (of_caller.is_some() || request.is_grpc());
    deadline::sooner(
        if skips_default {
            Duration::ZERO
        } else {
            http.timeout
        },
        of_caller.unwrap_or_default(),
    )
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

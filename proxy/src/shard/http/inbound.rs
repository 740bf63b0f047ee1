//! Requests to services of this node.
//!
//! Owns: authorizing each request (validity of the caller's certificate, intentions), its rate and concurrency limits,
//! and forwarding it to the application.
//! Never: chooses another instance; the calling proxy retries.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use weft_catalog::exported_routes::PEER_CALLER;
use weft_identity::ca::SpiffeId;
use weft_proto::clock::Clock;

use super::super::inbound::pair;
use super::super::{AuthenticatedCaller, IncomingHandle, ProxyShard, RefusalCause};
use super::application::CalledInstance;
use super::authorization::{RequestSender, authorize_request};
use super::resend::{ConnectionAttempts, ExchangeVerdict, FailedExchange};
use super::{
    ConnectionReuse, DRAINED, EXPECTED, ErrorReasons, ErrorResponse, ExchangeFailure,
    HttpTransport, ParsedRequest, REASON, finish, is_http2, refuse,
};
use crate::config::{
    AUDITED, ConcurrencyPermit, HttpSettings, InboundListener, MeshService, RunningConfig,
};
use crate::filter::retry::AttemptFailure;
use crate::http::client_cert;
use crate::http::exchange::{
    ExchangeError, ExchangeOutcome, HttpConnection, MessageTransfer, ReceivedResponse,
    ResponseTimeouts, exchange,
};
use crate::http::forward::{self, HeaderOverrides};
use crate::http::http2::{self};
use crate::http::parsed_heads::ForwardedResponse;
use crate::http::spoken_protocol::SpokenProtocol;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::{TRACESTATE, TraceContext};
use crate::relay::{ConnectionRelay, RelayHandle, RelayStream};
use crate::shard::pools::{PoolKey, PooledConnection};
use crate::shard::recorder::ShardRecorder;
use crate::shard::recorder::records;
use crate::shard::recorder::records::{FinishedRequest, RequestNotes};
use crate::shard::recorder::{ConnectionAddresses, is_well};
use crate::task::spawn_boxed;

/// Header with the caller's identity for the application.
const CLIENT_CERT: &str = "x-forwarded-client-cert";

/// Result of a request to an application.
enum ApplicationOutcome {
    /// The response was forwarded; it began at this time.
    Done(ExchangeOutcome, Duration),
    Refused(ErrorResponse, AttemptFailure),
    /// The response, with this status, was rejected for a retry elsewhere.
    Declined(u16),
    ResponseTruncated,
    ClientClosed,
}

/// Result of an inbound request, as its downstream connection needs it.
pub(super) enum InboundOutcome {
    /// The response was sent, with this status and these sizes of the request's and the response's body.
    Forwarded(ConnectionReuse, u16, (u64, u64)),
    /// Nothing was sent; the caller has to send this response, or to retry the request.
    Refused(ErrorResponse, AttemptFailure),
    /// The response was rejected for a retry elsewhere.
    Declined,
}

/// An inbound request, and how to forward its response.
pub(super) struct InboundRequest<'a> {
    pub(super) request: &'a ParsedRequest,
    /// Named port of the application; `None`: the default port.
    pub(super) port: Option<&'a str>,
    /// Timeouts of the caller. The one for the beginning of the response is taken from the request's headers.
    pub(super) timeouts: ResponseTimeouts,
    /// The request with its body, for the upstream connection.
    pub(super) flow: &'a mut MessageTransfer,
    /// Whether the caller can retry the request after a response.
    pub(super) may_go_again: bool,
    /// Changes to the response's headers.
    pub(super) back: HeaderOverrides<'a>,
    /// Whether to reject a response for a retry elsewhere.
    pub(super) declines: &'a mut dyn FnMut(&ReceivedResponse<'_>) -> bool,
}

/// Caller and called service of an inbound request, and what is recorded about it.
struct InboundCall<'a> {
    service: &'a Arc<MeshService>,
    caller: &'a Rc<AuthenticatedCaller>,
    pair: &'a ServicePair,
    trace: Option<TraceContext>,
    notes: &'a RequestNotes,
}

impl<'a> InboundCall<'a> {
    /// The headers that this proxy sets, and the names of those that the application must not get.
    fn header_changes(
        &self,
        inbound: &'a InboundListener,
        traced: &'a [(&'static str, String)],
        tokens: &'a VerifiedTokens,
    ) -> (Vec<(&'a str, &'a str)>, Vec<&'a str>) {
        let hides_caller = inbound.http.is_some_and(|http| http.hides_caller);
        let certificate = self.caller.forwarded.as_deref().filter(|_| !hides_caller);
        let mut removed: Vec<&str> = dropped(self.trace).to_vec();
        removed.extend(inbound.tokens.payload_headers());
        removed.extend(tokens.removed.iter().map(String::as_str));
        let mut set = Vec::from_iter(certificate.map(|certificate| (CLIENT_CERT, certificate)));
        set.extend(traced.iter().map(|(name, value)| (*name, value.as_str())));
        set.extend(
            tokens
                .set
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
        );
        (set, removed)
    }
}

/// The head of the application's response; zero if there was none.
#[derive(Default)]
struct ResponseStart {
    status: u16,
    began: Duration,
}

impl InboundRequest<'_> {
    /// Sends the request on one connection, and forwards the response unless the caller declines it.
    async fn send<A: RelayStream>(
        &mut self,
        downstream: &mut HttpConnection<A>,
        application: &mut PooledConnection,
        (headers, returned): (HeaderOverrides<'_>, &[(String, String)]),
        clock: &dyn Clock,
    ) -> (Result<ExchangeOutcome, ExchangeError>, ResponseStart) {
        let request = self.request;
        let (head, bytes, target) = (&request.head, &request.bytes, request.target());
        let transport = &mut application.connection.io;
        self.flow.restart(match transport {
            HttpTransport::Http2(requests) => {
                requests.begin(
                    http2::forwarded_request(head, bytes, target, headers),
                    head.length,
                );
                BytesMut::new()
            }
            _ => forward::request(head, bytes, target, headers),
        });
        // HTTP/2 reports that a request was not processed, so that it can be sent again.
        let may_resend = matches!(transport, HttpTransport::Http2(_))
            || application.was_idle && request.is_idempotent();
        self.flow.keep(self.may_go_again || may_resend);
        let (summary, mut start) = (request.summary(), ResponseStart::default());
        let forward_response = |response: ReceivedResponse<'_>, out: &mut ForwardedResponse| {
            start = ResponseStart {
                status: response.head.status,
                began: clock.monotonic(),
            };
            if (self.declines)(&response) {
                return false;
            }
            let returned = returned
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str()));
            let add: Vec<_> = self.back.add.iter().copied().chain(returned).collect();
            let headers = HeaderOverrides {
                removed: &[REASON],
                add: &add,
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
    fn not_admitted(refused: ErrorResponse) -> Self {
        let failure = match refused.status {
            429 => AttemptFailure::RateLimited,
            status => AttemptFailure::Status(status, None),
        };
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
    /// Serves HTTP/1 or HTTP/2 on a connection from a proxy without tunnel support.
    pub(in super::super) async fn serve_direct_http<A: RelayStream>(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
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
        // Pinned first, because `select!` would copy this large future.
        let serving = pin!(async {
            let mut downstream = HttpConnection::new(io);
            if !is_http2(&mut downstream, idle.unwrap_or_default()).await {
                let answering = self.answer_requests((service, None), caller, downstream);
                return answering.await;
            }
            let open = |between| {
                let (shard, caller, service) = (self.clone(), caller.clone(), service.clone());
                spawn_boxed(async move {
                    let downstream = HttpConnection::new(between);
                    let answering = shard.answer_requests((&service, None), &caller, downstream);
                    answering.await;
                });
            };
            let departure = self
                .connections
                .drain_requested(|config| http_of(config, &service.id).is_some());
            let http = service.inbound.as_ref().and_then(|inbound| inbound.http);
            http2::serve(downstream, http.unwrap_or_default(), open, departure).await;
        });
        tokio::select! {
            biased;
            // Denied by a new intention, or the certificate was revoked.
            () = relay_handle.stopped() => {}
            () = serving => {}
        }
    }

    /// Serves HTTP/1 requests to the service, or to its named port, on one connection or stream until it ends. If the
    /// service was removed or no longer uses HTTP, remaining requests are served with its last configuration.
    pub(in super::super) async fn answer_requests<A: RelayStream>(
        &self,
        (service, port): (&Arc<MeshService>, Option<&str>),
        caller: &Rc<AuthenticatedCaller>,
        mut downstream: HttpConnection<A>,
    ) {
        let Some(http) = service.inbound.as_ref().and_then(|inbound| inbound.http) else {
            return;
        };
        let mut last = (service.clone(), http);
        let mut request = ParsedRequest::default();
        loop {
            refresh(&self.context.config(), &mut last);
            let pair = pair(&last.0, caller);
            let idle = last.0.inbound.as_ref().map(|inbound| inbound.idle_timeout);
            let read = request.read(&mut downstream, last.1, idle.unwrap_or_default());
            let read = match read.await {
                Ok(false) => break,
                // The connection may have been idle for long: the current configuration applies.
                Ok(true) => {
                    let normalised_for = last.1;
                    let is_there = refresh(&self.context.config(), &mut last);
                    request.head.keeps_alive &= is_there && !self.connections.is_draining();
                    match last.1 == normalised_for {
                        true => Ok(()),
                        false => request.normalise(last.1),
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
                timeouts: ResponseTimeouts::default(),
                flow: &mut MessageTransfer::new(BytesMut::new(), request.head.length),
                may_go_again: false,
                back: HeaderOverrides::default(),
                declines: &mut |_| false,
            };
            let answering = self.answer_request(service, caller, &pair, &mut downstream, passing);
            let after = match answering.await {
                InboundOutcome::Forwarded(after, ..) => after,
                InboundOutcome::Refused(refused, _) => {
                    refuse(&mut downstream, &refused, Some(&request)).await
                }
                InboundOutcome::Declined => ConnectionReuse::Abort,
            };
            match after {
                ConnectionReuse::Next if request.head.keeps_alive => {}
                ConnectionReuse::Next | ConnectionReuse::End => break,
                ConnectionReuse::Abort => return downstream.abort(),
            }
        }
        finish(&mut downstream).await;
    }

    /// Handles one request with a parsed head. If the result is `Refused`, the caller has to send the response.
    pub(super) async fn answer_request<A: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        pair: &ServicePair,
        downstream: &mut HttpConnection<A>,
        passing: InboundRequest<'_>,
    ) -> InboundOutcome {
        let _under_way = self.connections.count_request();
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
        };
        let answer = self.call_application(&call, downstream, passing).await;
        let over = match &answer {
            // The request ends with the upgrade; what follows is counted as a connection.
            ApplicationOutcome::Done(done, response_began) if done.upgraded => *response_began,
            _ => self.context.clock.monotonic(),
        };
        let took = over.saturating_sub(began);
        let (status, reason) = match &answer {
            ApplicationOutcome::Done(done, _) => (done.status, None),
            ApplicationOutcome::Declined(status) => (*status, None),
            ApplicationOutcome::Refused(refused, _) => (refused.status, Some(refused.reason)),
            ApplicationOutcome::ResponseTruncated => (0, Some("proxy.answer_cut")),
            ApplicationOutcome::ClientClosed => (0, Some("proxy.client_gone")),
        };
        let ends = ConnectionAddresses::inbound(service, caller);
        let (waited, bytes) = match &answer {
            ApplicationOutcome::Done(done, waited) => {
                (Some(waited.saturating_sub(began)), done.bytes)
            }
            _ => (None, (0, 0)),
        };
        let mut telemetry = self.recorder.metrics();
        let counts = telemetry.answered(pair, status, reason, took, bytes);
        let is_denied = matches!(status, 401 | 403) && reason.is_some();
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
            trace,
            notes: &notes,
        };
        let ended = (took, is_well(status, reason));
        self.recorder
            .write_request(service, pair, Some(finished), ended, |record| {
                AccessRecord {
                    protocol: protocol(service),
                    status,
                    reason: reason.unwrap_or_default(),
                    detail,
                    bytes,
                    waited,
                    upstream: ends.upstream,
                    local: ends.local,
                    remote: ends.remote,
                    ..record
                }
            });
        match answer {
            ApplicationOutcome::Done(done, _) => {
                let after = if done.downstream_reusable {
                    ConnectionReuse::Next
                } else {
                    ConnectionReuse::End
                };
                InboundOutcome::Forwarded(after, done.status, done.bytes)
            }
            ApplicationOutcome::Declined(_) => InboundOutcome::Declined,
            ApplicationOutcome::Refused(refused, failure) => {
                self.recorder
                    .log_refusal(pair, &RefusalCause::with(refused.reason, &refused.detail));
                InboundOutcome::Refused(refused, failure)
            }
            ApplicationOutcome::ResponseTruncated | ApplicationOutcome::ClientClosed => {
                InboundOutcome::Forwarded(ConnectionReuse::Abort, 0, (0, 0))
            }
        }
    }

    /// Admits the request, and sends it to the application.
    async fn call_application<A: RelayStream>(
        &self,
        call: &InboundCall<'_>,
        downstream: &mut HttpConnection<A>,
        mut passing: InboundRequest<'_>,
    ) -> ApplicationOutcome {
        let (service, request) = (call.service, passing.request);
        let Some(inbound) = &service.inbound else {
            return ApplicationOutcome::ResponseTruncated;
        };
        let admitted = self.admit_request(call, inbound, request, downstream).await;
        let (tokens, _permit) = match admitted {
            Ok(admitted) => admitted,
            Err(refused) => return ApplicationOutcome::not_admitted(refused),
        };
        let Some(address) = inbound.application_at(passing.port) else {
            let cause = RefusalCause::no_port(passing.port);
            return ApplicationOutcome::unreachable(cause.reason, cause.detail);
        };
        if inbound.external.is_none() {
            call.notes.note(|| format!("application {address}"));
        }
        passing.timeouts.beginning = response_head_timeout(inbound, request);
        let traced = call.trace.map(|trace| trace.fields()).unwrap_or_default();
        let (set, removed) = call.header_changes(inbound, &traced, &tokens);
        let mut attempts = ConnectionAttempts::default();
        loop {
            let from = (request, call.caller.address);
            let connecting =
                self.connect_application(service, inbound, address, from, attempts.needs_new);
            let (mut application, instance) = match connecting.await {
                Ok(found) => found,
                Err(cause) => {
                    let detail = format!(
                        "cannot connect to the application of {}: {}",
                        service.name, cause.detail
                    );
                    return ApplicationOutcome::unreachable(cause.reason, detail);
                }
            };
            let address = instance
                .as_ref()
                .map_or(address, |instance| &instance.address);
            if instance.is_some() {
                call.notes
                    .note(|| format!("instance outside the mesh {address}"));
            }
            let host = instance
                .as_ref()
                .and_then(|instance| instance.host.as_deref());
            let headers = HeaderOverrides {
                set: &set,
                removed: &removed,
                host,
                ..HeaderOverrides::default()
            };
            let is_http2 = matches!(application.connection.io, HttpTransport::Http2(_));
            let sent_at =
                (!application.was_idle && !is_http2).then(|| self.context.clock.monotonic());
            let (outcome, response) = passing
                .send(
                    downstream,
                    &mut application,
                    (headers, &tokens.response),
                    &*self.context.clock,
                )
                .await;
            call.notes.progress.set(passing.flow.progress);
            let error = match outcome {
                Ok(done) => {
                    if sent_at.is_some() {
                        self.pools.note_answering(address);
                    }
                    if done.upgraded {
                        self.relay_upgraded(call, downstream, application.connection)
                            .await;
                    } else if done.upstream_reusable {
                        let key = instance
                            .as_ref()
                            .map_or(PoolKey::Application(address), CalledInstance::pool_key);
                        self.pools.keep(key, application.connection);
                    }
                    return ApplicationOutcome::Done(done, response.began);
                }
                Err(ExchangeError::Declined) => {
                    return ApplicationOutcome::Declined(response.status);
                }
                Err(error) => error,
            };
            let spoken = match attempts.classify(FailedExchange::of(
                &error,
                &application,
                passing.flow,
                request.is_idempotent(),
            )) {
                ExchangeVerdict::Resend => continue,
                ExchangeVerdict::Draining => {
                    return ApplicationOutcome::Refused(
                        ErrorResponse::unprocessed(DRAINED, &service.name),
                        AttemptFailure::Connect,
                    );
                }
                ExchangeVerdict::WrongProtocol(spoken) => spoken,
                ExchangeVerdict::Silent
                    if is_http2 || self.pools.may_be_silent(address, sent_at) =>
                {
                    SpokenProtocol::Nothing
                }
                ExchangeVerdict::Silent | ExchangeVerdict::Failed => {
                    return ErrorReasons::APPLICATION
                        .evaluate(error, &service.name)
                        .into();
                }
            };
            return ApplicationOutcome::Refused(
                ErrorResponse::wrong_protocol(&service.name, is_http2, spoken),
                AttemptFailure::Reset,
            );
        }
    }

    /// Applies intentions, limits and authorization services. The permit is for the duration of the request.
    async fn admit_request<A: RelayStream>(
        &self,
        call: &InboundCall<'_>,
        inbound: &InboundListener,
        request: &ParsedRequest,
        downstream: &mut HttpConnection<A>,
    ) -> Result<(VerifiedTokens, ConcurrencyPermit), ErrorResponse> {
        let mut tokens = self.apply_intentions(call, inbound, request).await?;
        let permit = apply_limits(
            self.context.clock.monotonic(),
            call.service,
            inbound,
            request,
        )?;
        if !inbound.authorizers.is_empty() {
            tokens
                .removed
                .extend(inbound.tokens.payload_headers().map(str::to_owned));
            let source = RequestSender {
                address: call.caller.address,
                caller: Some(call.caller),
                protocol: protocol(call.service),
            };
            let services = (call.service, &inbound.authorizers[..]);
            Box::pin(authorize_request(
                self,
                services,
                (request, source),
                downstream,
                &mut tokens,
            ))
            .await?;
        }
        Ok((tokens, permit))
    }

    /// Applies the intentions. Returns what follows from the tokens that they require.
    async fn apply_intentions(
        &self,
        call: &InboundCall<'_>,
        inbound: &InboundListener,
        request: &ParsedRequest,
    ) -> Result<VerifiedTokens, ErrorResponse> {
        let InboundCall {
            service,
            caller,
            notes,
            ..
        } = *call;
        let now = i64::try_from(self.context.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
        if now > caller.not_after {
            let detail = "the caller's certificate has expired";
            return Err(ErrorResponse::new(403, "proxy.identity", detail));
        }
        let name = caller.service();
        let (decision, tokens) = self
            .tokens
            .judge_request(service, inbound, name, request)
            .await;
        let is_audited = inbound.intentions.is_audited(&decision);
        let result = match (decision.allowed || is_audited, tokens) {
            (true, tokens) => Ok(tokens.unwrap_or_default()),
            (false, Err(refusal)) => Err(refusal.into()),
            (false, Ok(_)) => {
                let detail = records::denial(&decision);
                Err(ErrorResponse::new(403, decision.reason, detail))
            }
        };
        notes.is_audited.set(is_audited);
        notes.note(|| records::verdict(&decision, is_audited));
        notes.decision.replace(Some(decision));
        result
    }

    async fn relay_upgraded<A: RelayStream>(
        &self,
        call: &InboundCall<'_>,
        downstream: &mut HttpConnection<A>,
        upstream: HttpConnection<HttpTransport>,
    ) {
        let InboundCall {
            service,
            caller,
            pair,
            ..
        } = *call;
        let began = self.context.clock.monotonic();
        self.recorder.metrics().opened(pair);
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        self.connections.watch(
            service,
            caller,
            IncomingHandle::Relay(Rc::downgrade(&relay_handle)),
        );
        let outcome = ConnectionRelay::new(upstream, downstream, relay_handle).await;
        let took = self.context.clock.monotonic().saturating_sub(began);
        self.recorder.metrics().closed(pair, &outcome, took);
    }
}

/// The peer's service for which a mesh gateway has routed the request; `None`: `caller` sends it for itself.
fn routed_caller(
    service: &MeshService,
    caller: &AuthenticatedCaller,
    request: &ParsedRequest,
) -> Result<Option<Rc<AuthenticatedCaller>>, ErrorResponse> {
    if !caller.is_routing_gateway(service) {
        return Ok(None);
    }
    let Some(named) = request.joined_values(PEER_CALLER) else {
        return Ok(None);
    };
    let named = std::str::from_utf8(&named)
        .ok()
        .and_then(|text| text.split_once(' '));
    let Some((peer, Ok(id))) = named.map(|(peer, id)| (peer, SpiffeId::parse(id))) else {
        return Err(ErrorResponse::new(
            403,
            "proxy.identity",
            "the mesh gateway has named an invalid caller",
        ));
    };
    Ok(Some(Rc::new(AuthenticatedCaller {
        peer: Some(peer.into()),
        not_after: caller.not_after,
        forwarded: Some(client_cert::element(&service.identity.spiffe, &[], &id)),
        address: caller.address,
        is_routed: true,
        ..AuthenticatedCaller::here(id)
    })))
}

/// The service with the proxy registration `id`, if it uses HTTP.
fn http_of(config: &RunningConfig, id: &str) -> Option<(Arc<MeshService>, HttpSettings)> {
    let service = config.service(id)?;
    let http = service.inbound.as_ref()?.http?;
    Some((service.clone(), http))
}

/// Names of request headers that are not forwarded: the caller's identity is set only by this proxy, and the state of
/// another trace is meaningless.
pub(super) fn dropped(trace: Option<TraceContext>) -> &'static [&'static str] {
    match trace {
        Some(trace) if !trace.keeps_state() => &[CLIENT_CERT, PEER_CALLER, TRACESTATE],
        _ => &[CLIENT_CERT, PEER_CALLER],
    }
}

/// HTTP version of the service's application.
fn protocol(service: &MeshService) -> &'static str {
    let http = service.inbound.as_ref().and_then(|inbound| inbound.http);
    match http.is_some_and(|http| http.uses_http2) {
        true => "HTTP/2",
        false => "HTTP/1.1",
    }
}

/// Time for the response to begin: the smaller one of the service's and the caller's timeout.
fn response_head_timeout(inbound: &InboundListener, request: &ParsedRequest) -> Duration {
    let own = inbound.http.map(|http| http.timeout).unwrap_or_default();
    let header = request.value(EXPECTED);
    let header = header.and_then(|text| std::str::from_utf8(text).ok());
    let header = header
        .and_then(|text| text.parse().ok())
        .filter(|millis| *millis > 0);
    match header.map(Duration::from_millis) {
        Some(caller_timeout) if own.is_zero() => caller_timeout,
        Some(caller_timeout) => own.min(caller_timeout),
        None => own,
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
    recorder.write_request(service, pair, None, (took, false), |record| AccessRecord {
        status: refused.status,
        reason: refused.reason,
        detail: &refused.detail,
        ..record
    });
    recorder
        .metrics()
        .answered(pair, refused.status, Some(refused.reason), took, (0, 0));
}

/// Updates `last` to the current configuration. `false`: the service was removed or no longer uses HTTP, and `last`
/// is unchanged.
fn refresh(config: &RunningConfig, last: &mut (Arc<MeshService>, HttpSettings)) -> bool {
    let now = http_of(config, &last.0.id);
    let is_there = now.is_some();
    if let Some(now) = now {
        *last = now;
    }
    is_there
}

/// Applies the limits. Returns a permit for the duration of the request.
fn apply_limits(
    now: Duration,
    service: &MeshService,
    inbound: &InboundListener,
    request: &ParsedRequest,
) -> Result<ConcurrencyPermit, ErrorResponse> {
    let mut rates = inbound.rates.iter();
    let rate = rates.find(|rate| request.with_view(|seen| rate.applies_to(seen)));
    if let Some(Err(early)) = rate.map(|rate| rate.take(now)) {
        return Err(ErrorResponse::too_many(&service.name, early));
    }
    inbound.gate.try_acquire().ok_or_else(|| {
        let detail = format!(
            "{} has reached its limit of concurrent requests",
            service.name
        );
        ErrorResponse::new(503, "proxy.limit", detail)
    })
}

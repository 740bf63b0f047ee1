//! Requests to services of this node.
//!
//! Owns: authorizing each request (validity of the caller's certificate, intentions), its rate and concurrency limits,
//! and forwarding it to the application.
//! Never: chooses another instance; the calling proxy retries.

use std::fmt::Display;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::timeout;

use super::super::inbound::{dial, pair};
use super::super::observability::{ConnectionAddresses, is_well};
use super::super::records::{self, FinishedRequest, RequestNotes};
use super::super::{AuthenticatedCaller, IncomingHandle, ProxyShard, RefusalCause};
use super::wrong_protocol::other_protocol;
use super::{
    CONNECTIONS_TRIED, ConnectionReuse, DRAINED, EXPECTED, ErrorReasons, ErrorResponse,
    ExchangeFailure, HttpTransport, IdleConnections, ParsedRequest, REASON, find_open, finish,
    is_http2, refuse,
};
use crate::config::{
    AUDITED, ConcurrencyPermit, HttpSettings, InboundListener, MeshService, RunningConfig,
    TcpOrUnixAddress,
};
use crate::filter::retry::AttemptFailure;
use crate::http::exchange::{
    ExchangeError, ExchangeOutcome, HttpConnection, MessageTransfer, ReceivedResponse,
    ResponseTimeouts, exchange,
};
use crate::http::forward::{self, HeaderOverrides};
use crate::http::http2::{self, Http2Connection};
use crate::http::parsed_heads::ForwardedResponse;
use crate::http::spoken_protocol::SpokenProtocol;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::{TRACESTATE, TraceContext};
use crate::relay::{ConnectionRelay, RelayHandle, RelayStream};
use crate::task::spawn_boxed;

/// Seconds for which idle connections to applications are kept: less than the idle timeout of any common server.
pub(in super::super) const APPLICATION_IDLE_SECONDS: u32 = 4;
/// Header with the caller's identity for the application.
const CLIENT_CERT: &str = "x-forwarded-client-cert";

/// Result of a request to an application.
enum ApplicationOutcome {
    /// The response was forwarded; it began at this time.
    Done(ExchangeOutcome, Duration),
    Refused(ErrorResponse, AttemptFailure),
    /// The response, with this status, was rejected for a retry elsewhere.
    Declined(u16),
    /// A part of the response was sent; the rest is lost.
    Cut,
    /// The client has closed the connection.
    Gone,
}

/// Result of an inbound request, as its downstream connection needs it.
pub(super) enum InboundOutcome {
    /// The response was sent, with this status and these sizes of the request's and the response's body.
    Over(ConnectionReuse, u16, (u64, u64)),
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

impl ProxyShard {
    /// Serves HTTP/1 or HTTP/2 on a connection from a proxy without tunnel support.
    pub(in super::super) async fn serve_direct_http<A: RelayStream>(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        io: A,
    ) {
        let life = RelayHandle::new(self.tick.clone());
        self.watch(
            service,
            caller,
            IncomingHandle::Requests(Rc::downgrade(&life)),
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
            let departure = self.drain_requested(|config| http_of(config, &service.id).is_some());
            let http = service.inbound.as_ref().and_then(|inbound| inbound.http);
            let head_bytes_max = http.map_or(0, |http| http.head_bytes_max);
            http2::serve(downstream, head_bytes_max, open, departure).await;
        });
        tokio::select! {
            biased;
            // Denied by a new intention, or the certificate was revoked.
            () = life.stopped() => {}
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
            self.refresh(&mut last);
            let pair = pair(&last.0, caller);
            let idle = last.0.inbound.as_ref().map(|inbound| inbound.idle_timeout);
            let read = request.read(&mut downstream, last.1, idle.unwrap_or_default());
            let read = match read.await {
                Ok(false) => break,
                // The connection may have been idle for long: the current configuration applies.
                Ok(true) => {
                    let normalised_for = last.1;
                    let is_there = self.refresh(&mut last);
                    request.head.keeps_alive &= is_there && !self.leaving.is_cancelled();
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
                self.note_refusal(service, &pair, &refused);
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
                InboundOutcome::Over(after, ..) => after,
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

    /// Updates `last` to the current configuration. `false`: the service was removed or no longer uses HTTP, and `last`
    /// is unchanged.
    fn refresh(&self, last: &mut (Arc<MeshService>, HttpSettings)) -> bool {
        let now = http_of(&self.config.borrow(), &last.0.id);
        let is_there = now.is_some();
        if let Some(now) = now {
            *last = now;
        }
        is_there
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
        let _under_way = self.requests_in_progress.clone();
        let began = self.clock.monotonic();
        let request = passing.request;
        let trace = self.trace_context(service, request);
        let notes = self.notes(pair, request);
        let passing = (passing, trace, &notes);
        let answer = self
            .ask_application(service, caller, pair, downstream, passing)
            .await;
        let over = match &answer {
            // The request ends with the upgrade; what follows is counted as a connection.
            ApplicationOutcome::Done(done, heard) if done.upgraded => *heard,
            _ => self.clock.monotonic(),
        };
        let took = over.saturating_sub(began);
        let (status, reason) = match &answer {
            ApplicationOutcome::Done(done, _) => (done.status, None),
            ApplicationOutcome::Declined(status) => (*status, None),
            ApplicationOutcome::Refused(refused, _) => (refused.status, Some(refused.reason)),
            ApplicationOutcome::Cut => (0, Some("proxy.answer_cut")),
            ApplicationOutcome::Gone => (0, Some("proxy.client_gone")),
        };
        let ends = ConnectionAddresses::inbound(service, caller);
        let (waited, bytes) = match &answer {
            ApplicationOutcome::Done(done, waited) => {
                (Some(waited.saturating_sub(began)), done.bytes)
            }
            _ => (None, (0, 0)),
        };
        let mut telemetry = self.telemetry.borrow_mut();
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
        self.write_request(service, pair, Some(finished), ended, |record| {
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
                InboundOutcome::Over(after, done.status, done.bytes)
            }
            ApplicationOutcome::Declined(_) => InboundOutcome::Declined,
            ApplicationOutcome::Refused(refused, failure) => {
                self.log_refusal(pair, &RefusalCause::with(refused.reason, &refused.detail));
                InboundOutcome::Refused(refused, failure)
            }
            ApplicationOutcome::Cut | ApplicationOutcome::Gone => {
                InboundOutcome::Over(ConnectionReuse::Abort, 0, (0, 0))
            }
        }
    }

    async fn ask_application<A: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        pair: &ServicePair,
        downstream: &mut HttpConnection<A>,
        (passing, trace, notes): (InboundRequest<'_>, Option<TraceContext>, &RequestNotes),
    ) -> ApplicationOutcome {
        let Some(inbound) = &service.inbound else {
            return ApplicationOutcome::Cut;
        };
        let InboundRequest {
            request,
            port,
            timeouts: caller_timeouts,
            flow,
            may_go_again,
            back,
            declines,
        } = passing;
        let authorized = self.authorize_request(service, inbound, caller, (request, notes));
        let admitted = authorized.await.and_then(|tokens| {
            let permit = self.admit_request(service, inbound, request)?;
            Ok((tokens, permit))
        });
        let (tokens, _permit) = match admitted {
            Ok(admitted) => admitted,
            Err(refused) => {
                let failure = match refused.status {
                    429 => AttemptFailure::RateLimited,
                    status => AttemptFailure::Status(status, None),
                };
                return ApplicationOutcome::Refused(refused, failure);
            }
        };
        let Some(address) = inbound.application_at(port) else {
            let cause = RefusalCause::no_port(port);
            let refused = ErrorResponse::new(503, cause.reason, cause.detail);
            return ApplicationOutcome::Refused(refused, AttemptFailure::Connect);
        };
        if inbound.external.is_none() {
            notes.note(|| format!("application {address}"));
        }
        let timeouts = ResponseTimeouts {
            beginning: response_head_timeout(inbound, request),
            ..caller_timeouts
        };
        let hides = inbound.http.is_some_and(|http| http.hides_caller);
        let certificate = caller.forwarded.as_deref().filter(|_| !hides);
        let traced = trace.map(|trace| trace.fields()).unwrap_or_default();
        let mut set: Vec<(&str, &str)> = Vec::new();
        set.extend(certificate.map(|certificate| (CLIENT_CERT, certificate)));
        set.extend(traced.iter().map(|(name, value)| (*name, value.as_str())));
        let payloads = tokens.set.iter();
        set.extend(payloads.map(|(name, value)| (name.as_str(), value.as_str())));
        let mut removed: Vec<&str> = dropped(trace).to_vec();
        removed.extend(inbound.tokens.payload_headers());
        removed.extend(tokens.removed.iter().map(String::as_str));
        let mut fresh_only = false;
        let mut refusals = 0;
        loop {
            let found = match &inbound.external {
                Some(external) => {
                    let called = (&**inbound, external);
                    let found = self.external_application(service, called, fresh_only);
                    let found = found.await;
                    found.map(|(connection, was_used, at)| (connection, was_used, Some(at)))
                }
                None => {
                    let found = self.application(inbound, address, fresh_only).await;
                    found.map(|(connection, was_used)| (connection, was_used, None))
                }
            };
            let (mut application, was_used, instance) = match found {
                Ok(found) => found,
                Err(cause) => {
                    let detail = format!(
                        "cannot connect to the application of {}: {}",
                        service.name, cause.detail
                    );
                    let refused = ErrorResponse::new(503, cause.reason, detail);
                    return ApplicationOutcome::Refused(refused, AttemptFailure::Connect);
                }
            };
            let address = instance
                .as_ref()
                .map_or(address, |instance| &instance.address);
            if instance.is_some() {
                notes.note(|| format!("instance outside the mesh {address}"));
            }
            let host = instance
                .as_ref()
                .and_then(|instance| instance.host.as_deref());
            let sent = HeaderOverrides {
                set: &set,
                removed: &removed,
                host,
                ..HeaderOverrides::default()
            };
            let (head, bytes, target) = (&request.head, &request.bytes, request.target());
            flow.restart(match &mut application.io {
                HttpTransport::Http2(requests) => {
                    let forwarded = http2::forwarded_request(head, bytes, target, sent);
                    requests.begin(forwarded, head.length);
                    BytesMut::new()
                }
                _ => forward::request(head, bytes, target, sent),
            });
            let is_new = !was_used && matches!(application.io, HttpTransport::Local(_));
            let since = is_new.then(|| self.clock.monotonic());
            let is_retried = was_used && request.is_idempotent();
            let says_unseen = matches!(application.io, HttpTransport::Http2(_));
            flow.keep(may_go_again || is_retried || says_unseen);
            let summary = request.asked();
            let mut declined = 0;
            let mut began = Duration::ZERO;
            let answer = |answered: ReceivedResponse<'_>, out: &mut ForwardedResponse| {
                began = self.clock.monotonic();
                if declines(&answered) {
                    declined = answered.head.status;
                    return false;
                }
                let sent = HeaderOverrides {
                    removed: &[REASON],
                    ..back
                };
                let answered = answered.on(request.head.keeps_alive);
                http2::forwarded_response(answered, summary.chunks, sent, out);
                true
            };
            let outcome = exchange(
                downstream,
                &mut application,
                flow,
                summary,
                timeouts,
                answer,
            )
            .await;
            let other = outcome.as_ref().err().filter(|_| !was_used);
            let other = other.and_then(|error| other_protocol(error, &application));
            let is_sure = other.is_some_and(|other| other != SpokenProtocol::Nothing);
            let is_unanswered =
                matches!(outcome, Err(ExchangeError::Upstream { begun: false, .. }));
            if is_unanswered && !is_sure && flow.can_restart() {
                if application.io.was_unprocessed() {
                    refusals += 1;
                    fresh_only = true;
                    if refusals < CONNECTIONS_TRIED {
                        continue;
                    }
                    let refused = ErrorResponse::unprocessed(DRAINED, &service.name);
                    return ApplicationOutcome::Refused(refused, AttemptFailure::Connect);
                }
                // The application closed an idle connection while the request was sent.
                if is_retried && application.io.may_have_been_closed() {
                    fresh_only = true;
                    continue;
                }
            }
            let is_http2 = matches!(application.io, HttpTransport::Http2(_));
            if let Some(other) = other
                && (is_sure || is_http2 || self.may_be_silent(address, since))
            {
                let refused = ErrorResponse::wrong_protocol(&service.name, is_http2, other);
                return ApplicationOutcome::Refused(refused, AttemptFailure::Reset);
            }
            if is_new && outcome.is_ok() {
                self.note_answering(address);
            }
            return match outcome {
                Ok(done) if done.upgraded => {
                    let relaying =
                        self.relay_upgraded(service, caller, pair, downstream, application);
                    relaying.await;
                    ApplicationOutcome::Done(done, began)
                }
                Ok(done) => {
                    if done.upstream_reusable {
                        self.keep_connection(address, instance.as_ref(), application);
                    }
                    ApplicationOutcome::Done(done, began)
                }
                Err(ExchangeError::Declined) => ApplicationOutcome::Declined(declined),
                Err(broken) => match ErrorReasons::APPLICATION.evaluate(broken, &service.name) {
                    ExchangeFailure::Refused(refused, failure) => {
                        ApplicationOutcome::Refused(refused, failure)
                    }
                    ExchangeFailure::Cut => ApplicationOutcome::Cut,
                    ExchangeFailure::Gone => ApplicationOutcome::Gone,
                },
            };
        }
    }

    /// Applies the limits. Returns a permit for the duration of the request.
    fn admit_request(
        &self,
        service: &MeshService,
        inbound: &InboundListener,
        request: &ParsedRequest,
    ) -> Result<ConcurrencyPermit, ErrorResponse> {
        let mut rates = inbound.rates.iter();
        let rate = rates.find(|rate| request.with_view(|seen| rate.applies_to(seen)));
        if let Some(Err(early)) = rate.map(|rate| rate.take(self.clock.monotonic())) {
            let detail = format!("{} has reached its rate limit", service.name);
            let mut refused = ErrorResponse::new(429, "proxy.rate", detail);
            refused.again_in = early;
            return Err(refused);
        }
        inbound.gate.try_acquire().ok_or_else(|| {
            let detail = format!(
                "{} has reached its limit of concurrent requests",
                service.name
            );
            ErrorResponse::new(503, "proxy.limit", detail)
        })
    }

    /// Applies the intentions. Returns what follows from the tokens that they require.
    async fn authorize_request(
        &self,
        service: &MeshService,
        inbound: &InboundListener,
        caller: &AuthenticatedCaller,
        (request, notes): (&ParsedRequest, &RequestNotes),
    ) -> Result<VerifiedTokens, ErrorResponse> {
        let now = i64::try_from(self.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
        if now > caller.not_after {
            let detail = "the caller's certificate has expired";
            return Err(ErrorResponse::new(403, "proxy.identity", detail));
        }
        let name = caller.service();
        let (decision, tokens) = self.judge_request(service, inbound, name, request).await;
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

    /// A connection to the application, and whether it was used before.
    async fn application(
        &self,
        inbound: &InboundListener,
        address: &TcpOrUnixAddress,
        fresh_only: bool,
    ) -> Result<(HttpConnection<HttpTransport>, bool), RefusalCause> {
        if !fresh_only && let Some(peer) = IdleConnections::take(&self.local_h1_pool, address).await
        {
            return Ok((peer, true));
        }
        if inbound.http.is_some_and(|http| http.uses_http2) {
            // Boxed like all handshakes, which are rare: otherwise the task of each request would have room for one.
            let application = Box::pin(self.http2_application(inbound, address)).await?;
            return Ok((
                HttpConnection::new(HttpTransport::Http2(application.connection())),
                false,
            ));
        }
        let local = dial(address, inbound.connect_timeout).await?;
        Ok((HttpConnection::new(HttpTransport::Local(local)), false))
    }

    /// An HTTP/2 connection to the application that accepts another request.
    async fn http2_application(
        &self,
        inbound: &InboundListener,
        key: &TcpOrUnixAddress,
    ) -> Result<Http2Connection, RefusalCause> {
        if let Some(application) = find_open(&self.local_h2_pool, key).await {
            return Ok(application);
        }
        let local = dial(key, inbound.connect_timeout).await?;
        let handshake = timeout(inbound.connect_timeout, Http2Connection::new(local)).await;
        let failed =
            |why: &dyn Display| RefusalCause::unreachable("proxy.no_application", key, why);
        let application = handshake.map_err(|_| failed(&"no HTTP/2 handshake in time"))?;
        let application = application.map_err(|cause| failed(&cause))?;
        let mut applications = self.local_h2_pool.borrow_mut();
        applications
            .entry(key.clone())
            .or_default()
            .push(application.clone());
        Ok(application)
    }

    pub(super) async fn relay_upgraded<A: RelayStream, B: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        pair: &ServicePair,
        downstream: &mut HttpConnection<A>,
        upstream: HttpConnection<B>,
    ) {
        let began = self.clock.monotonic();
        self.telemetry.borrow_mut().opened(pair);
        let life = RelayHandle::new(self.tick.clone());
        self.watch(service, caller, IncomingHandle::Relay(Rc::downgrade(&life)));
        let outcome = ConnectionRelay::new(upstream, downstream, life).await;
        let took = self.clock.monotonic().saturating_sub(began);
        self.telemetry.borrow_mut().closed(pair, &outcome, took);
    }

    /// Records and logs a malformed request, which was not forwarded.
    pub(super) fn note_refusal(
        &self,
        service: &MeshService,
        pair: &ServicePair,
        refused: &ErrorResponse,
    ) {
        self.record_refusal(service, pair, refused);
        self.log_refusal(pair, &RefusalCause::with(refused.reason, &refused.detail));
    }

    /// Records a malformed request, which was not forwarded.
    pub(super) fn record_refusal(
        &self,
        service: &MeshService,
        pair: &ServicePair,
        refused: &ErrorResponse,
    ) {
        let took = Duration::ZERO;
        self.write_request(service, pair, None, (took, false), |record| AccessRecord {
            status: refused.status,
            reason: refused.reason,
            detail: &refused.detail,
            ..record
        });
        self.telemetry.borrow_mut().answered(
            pair,
            refused.status,
            Some(refused.reason),
            took,
            (0, 0),
        );
    }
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
        Some(trace) if !trace.keeps_state() => &[CLIENT_CERT, TRACESTATE],
        _ => &[CLIENT_CERT],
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

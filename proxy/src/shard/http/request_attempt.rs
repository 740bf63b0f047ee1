//! Sends a request to one endpoint: to another proxy, or to a service of this node.
//!
//! Owns: the head of the forwarded request, the choice of a connection, and whether an application may have received
//! the request.
//! Never: chooses an endpoint; [`super::request_retries`] does.

use std::borrow::Cow;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::timeout;

use super::super::inbound::pair;
use super::super::outbound::UpstreamConnection;
use super::super::pool::TunnelKey;
use super::super::{AuthenticatedCaller, IncomingHandle, ProxyShard, RefusalCause};
use super::inbound::{InboundOutcome, InboundRequest, dropped};
use super::request_retries::{AttemptOutcome, RequestOutcome, RoutedRequest};
use super::wrong_protocol::other_protocol;
use super::{
    CONNECTIONS_TRIED, DRAINED, EXPECTED, ErrorReasons, ErrorResponse, ExchangeFailure,
    HttpTransport, IdleConnections, ParsedRequest, REASON, UNPROCESSED_REASONS, find_open,
};
use crate::balance::Endpoint;
use crate::config::{MeshService, UpstreamTarget};
use crate::filter::retry::AttemptFailure;
use crate::http::exchange::{
    ExchangeError, HttpConnection, MessageTransfer, ReceivedResponse, exchange,
};
use crate::http::forward::{self, HeaderOverrides};
use crate::http::http2::{self, Http2Connection};
use crate::http::parsed_heads::ForwardedResponse;
use crate::http::spoken_protocol::{SpokenProtocol, WRONG_PROTOCOL};
use crate::http::{client_cert, deadline};
use crate::observe::telemetry::static_reason;
use crate::relay::{RelayHandle, RelayStream};

/// Seconds for which idle connections to other proxies are kept.
pub(in super::super) const UPSTREAM_IDLE_SECONDS: u32 = 30;
/// Header with the original path, if a route has rewritten it.
const ORIGINAL_PATH: &str = "x-envoy-original-path";

impl ProxyShard {
    pub(super) async fn try_endpoint<A: RelayStream>(
        &self,
        call: &RoutedRequest<'_>,
        (target, endpoint): (&UpstreamTarget, &Endpoint),
        downstream: &mut HttpConnection<A>,
        flow: &mut MessageTransfer,
        again: u32,
    ) -> AttemptOutcome {
        let permit = Cell::new(None);
        let status = Cell::new(0);
        // Whether to reject this response and to retry the request.
        let declines = |answered: &ReceivedResponse<'_>, word: Option<&str>| {
            call.heard.set(Some(self.clock.monotonic()));
            if call.route.retries.most == 0 {
                return false;
            }
            status.set(answered.head.status);
            let failure = failure_of(answered, word);
            let retry = self.retry_permit(call, failure, again, answered.can_go_again);
            let declines = retry.is_some();
            permit.set(retry);
            declines
        };
        let result = match self.service_here(endpoint) {
            Some(here) => {
                let at = (&here, target.port.as_deref());
                let asking = self.request_local_service(call, at, downstream, flow, declines);
                // Boxed: otherwise the task of every request would have room for the called side, too.
                Box::pin(asking).await
            }
            None => {
                let at = (target, endpoint);
                self.request_endpoint(call, at, downstream, flow, declines)
                    .await
            }
        };
        match (result, permit.take()) {
            (_, Some(permit)) => AttemptOutcome::Declined(permit, status.get()),
            (result, None) => result,
        }
    }

    /// Sends the request to a service of this node, without TLS but with the same authorization.
    async fn request_local_service<A: RelayStream>(
        &self,
        call: &RoutedRequest<'_>,
        (to, port): (&Arc<MeshService>, Option<&str>),
        downstream: &mut HttpConnection<A>,
        flow: &mut MessageTransfer,
        mut declines: impl FnMut(&ReceivedResponse<'_>, Option<&str>) -> bool,
    ) -> AttemptOutcome {
        let own = &call.service.identity.spiffe;
        let mut caller = AuthenticatedCaller::here(own.clone());
        caller.forwarded = Some(client_cert::element(&to.identity.spiffe, &[], own));
        let caller = Rc::new(caller);
        let pair = pair(to, &caller);
        let life = RelayHandle::new(self.tick.clone());
        self.watch(to, &caller, IncomingHandle::Requests(Rc::downgrade(&life)));
        // The called service has its own HTTP settings, which apply to the forwarded head.
        let http = to.inbound.as_ref().and_then(|inbound| inbound.http);
        let mut request =
            match ParsedRequest::of(self.forwarded_head(call, true), http.unwrap_or_default()) {
                Ok(request) => request,
                Err(refusal) => {
                    return AttemptOutcome::Over(RequestOutcome::Refused(refusal.into()));
                }
            };
        // The response goes directly to the client, which may use HTTP/1.0.
        request.head.is_1_1 = call.request.head.is_1_1;
        request.head.keeps_alive = call.request.head.keeps_alive;
        let (cookies, changes) = (call.cookies(), call.fill(&call.split.response));
        let passing = InboundRequest {
            request: &request,
            port,
            timeouts: call.timeouts(self.clock.monotonic()),
            flow,
            back: HeaderOverrides {
                add: &cookies,
                changes: &changes,
                ..HeaderOverrides::default()
            },
            may_go_again: call.route.retries.most > 0,
            declines: &mut |answered| declines(answered, None),
        };
        let result = tokio::select! {
            biased;
            result = self.answer_request(to, &caller, &pair, downstream, passing) => result,
            // The connection is not allowed any more.
            () = life.stopped() => return AttemptOutcome::Over(RequestOutcome::Cut),
        };
        match result {
            InboundOutcome::Over(after, status, bytes) => {
                AttemptOutcome::Over(RequestOutcome::Over(after, status, bytes))
            }
            InboundOutcome::Refused(refused, _)
                if UNPROCESSED_REASONS.contains(&refused.reason) =>
            {
                AttemptOutcome::Unprocessed(refused)
            }
            InboundOutcome::Refused(refused, failure) => AttemptOutcome::Failed(refused, failure),
            // A permit for the retry was taken, so the caller does not use this value.
            InboundOutcome::Declined => AttemptOutcome::Over(RequestOutcome::Cut),
        }
    }

    /// The head of the forwarded request. `is_for_proxy`: it goes to another proxy, not directly to an application.
    pub(super) fn forwarded_head(&self, call: &RoutedRequest<'_>, is_for_proxy: bool) -> BytesMut {
        let request = call.request;
        let took = self.clock.monotonic().saturating_sub(call.began);
        let left = (!call.limit.is_zero()).then(|| call.limit.saturating_sub(took));
        let try_timeout = Some(call.route.try_timeout).filter(|time| !time.is_zero());
        let left = left.into_iter().chain(try_timeout).min();
        let mut digits = itoa::Buffer::new();
        let millis = left.map(|left| u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
        let millis = millis.map(|millis| digits.format(millis.max(1)));
        let grpc = left.filter(|_| request.has(deadline::GRPC_TIMEOUT));
        let grpc = grpc.map(deadline::text);
        let original = matches!(call.target, Cow::Owned(_)).then(|| request.target());
        let fields = [
            ("x-request-id", call.id.as_deref()),
            (EXPECTED, millis),
            (deadline::GRPC_TIMEOUT, grpc.as_deref()),
            (ORIGINAL_PATH, original),
        ];
        let traced = call.place.map(|trace| trace.fields()).unwrap_or_default();
        let traced = traced.iter().map(|(name, value)| (*name, value.as_str()));
        let present = fields.into_iter();
        let present = present.filter_map(|(name, value)| Some((name, value?)));
        let changes = call.fill(&call.split.request);
        let forwarded = request.forwarded.fields(&request.bytes);
        let forwarded = forwarded.filter(|(name, _)| !changes.replaces(name));
        let mut set: Vec<(&str, &str)> = present.chain(traced).chain(forwarded).collect();
        let payloads = call.tokens.set.iter();
        let payloads = payloads.map(|(name, value)| (name.as_str(), value.as_str()));
        set.extend(payloads.filter(|(name, _)| !changes.replaces(&name.to_ascii_lowercase())));
        let mut removed = Cow::Borrowed(dropped(call.place));
        if !call.tokens.removed.is_empty() {
            let of_tokens = call.tokens.removed.iter().map(String::as_str);
            removed.to_mut().extend(of_tokens);
        }
        let fields = HeaderOverrides {
            set: &set,
            add: &[],
            removed: &removed,
            changes: &changes,
            host: None,
            is_for_proxy,
        };
        forward::request(&request.head, &request.bytes, &call.target, fields)
    }

    async fn request_endpoint<A: RelayStream>(
        &self,
        call: &RoutedRequest<'_>,
        (target, endpoint): (&UpstreamTarget, &Endpoint),
        downstream: &mut HttpConnection<A>,
        flow: &mut MessageTransfer,
        mut declines: impl FnMut(&ReceivedResponse<'_>, Option<&str>) -> bool,
    ) -> AttemptOutcome {
        let key = TunnelKey::new(target, endpoint);
        let name = &call.pair.destination;
        let mut fresh_only = false;
        let mut refusals = 0;
        loop {
            let found = self.upstream(call, (target, endpoint), &key, fresh_only);
            let found = found.await.map_err(|cause| match target.is_outside_mesh {
                true => cause.of_gateway(name),
                false => cause,
            });
            let (mut upstream, was_used) = match found {
                Ok(found) => found,
                Err(_) if call.is_late(self.clock.monotonic()) => {
                    let detail = format!("{name} could not be reached in time");
                    return AttemptOutcome::Failed(
                        ErrorResponse::new(504, "proxy.timeout", detail),
                        AttemptFailure::Late,
                    );
                }
                Err(cause) => {
                    let detail = format!("{name} cannot be reached: {}", cause.detail);
                    let refused = ErrorResponse::new(503, cause.reason, detail);
                    return match cause.reason {
                        // Another endpoint would not help.
                        "proxy.pending" => AttemptOutcome::Over(RequestOutcome::Refused(refused)),
                        _ => AttemptOutcome::Unprocessed(refused),
                    };
                }
            };
            // Other connections lead directly to an application, whose headers have no meaning here.
            let is_proxys_word = matches!(upstream.io, HttpTransport::Pipe(_));
            flow.restart(self.forwarded_head(call, is_proxys_word));
            let summary = call.request.asked();
            let is_retried = was_used && call.request.is_idempotent();
            // weft's tunnels and HTTP/2 report that a request was not processed, so that it can be sent again.
            let says_unseen = is_proxys_word || matches!(upstream.io, HttpTransport::Http2(_));
            flow.keep(says_unseen || is_retried || call.route.retries.most > 0);
            let mut unseen = None;
            // An error response of the other proxy that is not forwarded, because the client is outside the mesh.
            let mut hidden = None;
            let answer = |answered: ReceivedResponse<'_>, out: &mut ForwardedResponse| {
                let word = match is_proxys_word {
                    true => proxy_reason(&answered),
                    false => None,
                };
                unseen = UNPROCESSED_REASONS
                    .into_iter()
                    .find(|reason| word == Some(*reason));
                if unseen.is_some() && answered.can_go_again || declines(&answered, word) {
                    return false;
                }
                if let Some(word) = word
                    && call.is_from_outside
                    && answered.head.status >= 400
                {
                    hidden = Some(proxy_error(&answered, word));
                    return false;
                }
                let (cookies, changes) = (call.cookies(), call.fill(&call.split.response));
                let back = HeaderOverrides {
                    add: &cookies,
                    removed: match (is_proxys_word, call.is_from_outside) {
                        (false, _) => &[REASON],
                        (true, false) => &[],
                        // gRPC clients receive the other proxy's text in this header.
                        (true, true) if word.is_some() => &["grpc-message"],
                        (true, true) => &[],
                    },
                    changes: &changes,
                    ..HeaderOverrides::default()
                };
                let answered = answered.on(call.request.head.keeps_alive);
                http2::forwarded_response(answered, summary.chunks, back, out);
                true
            };
            let timeouts = call.timeouts(self.clock.monotonic());
            let outcome =
                exchange(downstream, &mut upstream, flow, summary, timeouts, answer).await;
            if let (Err(ExchangeError::Declined), Some(reason)) = (&outcome, unseen) {
                return AttemptOutcome::Unprocessed(ErrorResponse::unprocessed(reason, name));
            }
            if matches!(outcome, Err(ExchangeError::Declined))
                && let Some(refused) = hidden
            {
                let failure = AttemptFailure::Status(refused.status, None);
                return AttemptOutcome::Failed(refused, failure);
            }
            let other = outcome.as_ref().err().filter(|_| !was_used);
            let other = other.and_then(|error| other_protocol(error, &upstream));
            // Only the called side can judge an upstream without any answer.
            if let Some(other) = other.filter(|other| *other != SpokenProtocol::Nothing) {
                let is_http2 = matches!(upstream.io, HttpTransport::Http2(_));
                let refused = ErrorResponse::wrong_protocol(name, is_http2, other);
                return AttemptOutcome::Failed(refused, AttemptFailure::Reset);
            }
            let is_unanswered =
                matches!(outcome, Err(ExchangeError::Upstream { begun: false, .. }));
            if is_unanswered && flow.can_restart() {
                if upstream.io.was_unprocessed() {
                    refusals += 1;
                    fresh_only = true;
                    if refusals < CONNECTIONS_TRIED {
                        continue;
                    }
                    return AttemptOutcome::Unprocessed(ErrorResponse::unprocessed(DRAINED, name));
                }
                if is_retried && upstream.io.may_have_been_closed() {
                    fresh_only = true;
                    continue;
                }
            }
            return match outcome {
                Ok(done) if done.upgraded => {
                    AttemptOutcome::Over(RequestOutcome::Upgraded(upstream))
                }
                Ok(done) => {
                    if done.upstream_reusable {
                        let now = self.tick.get();
                        self.upstream_h1_pool.borrow_mut().put(&key, upstream, now);
                    }
                    AttemptOutcome::Over(RequestOutcome::Done(done))
                }
                Err(broken) => {
                    let reasons = ErrorReasons {
                        late: call.late_failure(self.clock.monotonic()),
                        ..ErrorReasons::UPSTREAM
                    };
                    match reasons.evaluate(broken, name) {
                        ExchangeFailure::Refused(refused, failure) => {
                            AttemptOutcome::Failed(refused, failure)
                        }
                        ExchangeFailure::Cut => AttemptOutcome::Over(RequestOutcome::Cut),
                        ExchangeFailure::Gone => AttemptOutcome::Over(RequestOutcome::Gone),
                    }
                }
            };
        }
    }

    /// A connection for the request, and whether it was used before.
    async fn upstream(
        &self,
        call: &RoutedRequest<'_>,
        (target, endpoint): (&UpstreamTarget, &Endpoint),
        key: &TunnelKey,
        fresh_only: bool,
    ) -> Result<(HttpConnection<HttpTransport>, bool), RefusalCause> {
        if !fresh_only && let Some(peer) = IdleConnections::take(&self.upstream_h1_pool, key).await
        {
            return Ok((peer, true));
        }
        if let Some(two) = find_open(&self.upstream_h2_pool, key).await {
            return Ok((
                HttpConnection::new(HttpTransport::Http2(two.connection())),
                false,
            ));
        }
        let of_upstream = &call.outbound.pending;
        let pending = of_upstream.try_acquire_with(call.branch.pending.as_ref());
        // A copy does not count: it must not keep an original request from waiting.
        if pending.is_none() && !call.is_copy {
            let detail = "too many requests are waiting for a connection";
            return Err(RefusalCause::with("proxy.pending", &detail));
        }
        let _pending = pending.filter(|_| !call.is_copy);
        let left = call.timeouts(self.clock.monotonic()).whole;
        let limit = deadline::sooner(call.branch.connect_timeout, left);
        // Boxed like all handshakes, which are rare: otherwise the task of each request would have room for one.
        let connecting = Box::pin(self.connect_endpoint(call.service, target, endpoint, limit));
        let connection = connecting.await?;
        let upstream = match connection {
            UpstreamConnection::Tunnel(tunnel) => {
                let pipe = tunnel.open_pipe().ok_or(RefusalCause::new("proxy.limit"))?;
                HttpTransport::Pipe(pipe)
            }
            UpstreamConnection::Direct(stream) if call.http.uses_http2 => {
                let handshake = timeout(limit, Box::pin(Http2Connection::new(*stream))).await;
                let late = |_| RefusalCause::new("proxy.connect_timeout");
                let two = handshake.map_err(late)?;
                let two = two.map_err(|cause| RefusalCause::with("proxy.connect", &cause))?;
                let mut known = self.upstream_h2_pool.borrow_mut();
                known.entry(key.clone()).or_default().push(two.clone());
                HttpTransport::Http2(two.connection())
            }
            UpstreamConnection::Direct(stream) => HttpTransport::Direct(stream),
            // Services of this node are called without a connection.
            UpstreamConnection::Here(_) => return Err(RefusalCause::new("proxy.no_endpoint")),
        };
        Ok((HttpConnection::new(upstream), false))
    }
}

/// Reason id of a response that the upstream proxy has created.
fn proxy_reason<'a>(answered: &ReceivedResponse<'a>) -> Option<&'a str> {
    let reason = forward::value(&answered.head.fields, answered.bytes, REASON);
    std::str::from_utf8(reason?).ok()
}

/// An error response that the upstream proxy has created with this reason, without its text.
fn proxy_error(answered: &ReceivedResponse<'_>, reason: &str) -> ErrorResponse {
    let seconds = forward::value(&answered.head.fields, answered.bytes, "retry-after");
    let seconds = seconds.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
    ErrorResponse {
        again_in: Duration::from_secs(seconds.unwrap_or_default()),
        is_failure: false,
        ..ErrorResponse::new(answered.head.status, static_reason(reason), "")
    }
}

/// Classifies a response for the retry conditions. `word`: reason id if the upstream proxy has created the response. It
/// counts like the same failure of a service on this node.
fn failure_of(answered: &ReceivedResponse<'_>, word: Option<&str>) -> AttemptFailure {
    let (head, bytes) = (answered.head, answered.bytes);
    let value = |name| forward::value(&head.fields, bytes, name);
    if value("x-envoy-ratelimited").is_some() {
        return AttemptFailure::RateLimited;
    }
    let grpc = value("grpc-status").and_then(|code| std::str::from_utf8(code).ok()?.parse().ok());
    match word {
        Some("proxy.application_gone" | "proxy.application_protocol" | WRONG_PROTOCOL) => {
            AttemptFailure::Reset
        }
        Some("proxy.timeout") => AttemptFailure::NoResponse,
        Some(word) if word.starts_with("http.") => AttemptFailure::BadRequest,
        Some(_) if grpc == Some(forward::grpc_status(403)) => AttemptFailure::Status(403, grpc),
        _ => AttemptFailure::Status(head.status, grpc),
    }
}

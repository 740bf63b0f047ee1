//! Records of requests and connections that have failed, were refused, or are selected by a tap.
//!
//! Owns: what a record contains. Never: influences a connection, or costs anything for one that needs no record.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::intention::IntentionDecision;
use weft_proto::v1;

use super::ShardRecorder;
use crate::config::{AUDITED, MeshService, NO_INTENTIONS};
use crate::http::exchange::ExchangeProgress;
use crate::jwt::VerifiedTokens;
use crate::observe::access_log::AccessRecord;
use crate::observe::outcome::ResponseSummary;
use crate::observe::request_tap::CandidateTaps;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::observe::trace;
use crate::observe::trace::{SpanKind, TraceContext};
use crate::shard::RefusalCause;
use crate::shard::handshakes::CLOSED_WITHOUT_HELLO;
use crate::shard::http::ParsedRequest;
use crate::wire::ResetReason;

/// Maximum number of decisions in a trail.
const TRAIL_MAX: usize = 32;

/// Facts about a request that only its record needs.
#[derive(Default)]
pub(in crate::shard) struct RequestNotes {
    /// Decision of the intentions; `None`: the caller's proxy does not check them.
    pub(in crate::shard) decision: RefCell<Option<IntentionDecision>>,
    /// Whether the decision is a denial that has no effect, because of audit mode.
    pub(in crate::shard) is_audited: Cell<bool>,
    pub(in crate::shard) progress: Cell<ExchangeProgress>,
    pub(in crate::shard) response: Cell<ResponseSummary>,
    /// Reason id of a response that the called proxy has made.
    pub(in crate::shard) remote_reason: Cell<Option<&'static str>>,
    /// `None`: no tap can select the request.
    taps: Option<CandidateTaps>,
    trail: RefCell<Vec<String>>,
}

impl RequestNotes {
    /// Whether a tap can select the request.
    pub(in crate::shard) const fn may_be_tapped(&self) -> bool {
        self.taps.is_some()
    }

    /// Whether the request may need a record although it has succeeded.
    pub(in crate::shard) fn need_record(&self) -> bool {
        self.may_be_tapped() || self.is_audited.get()
    }

    /// Adds a decision of this proxy to the trail, if a tap can select the request.
    pub(in crate::shard) fn note(&self, decision: impl FnOnce() -> String) {
        if self.may_be_tapped() && self.trail.borrow().len() < TRAIL_MAX {
            self.trail.borrow_mut().push(decision());
        }
    }
}

/// The spans of a request at one proxy, each with its beginning on the shard's clock. A gateway has both.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::shard) struct OpenSpans {
    pub(in crate::shard) server: Option<(TraceContext, Duration)>,
    pub(in crate::shard) client: Option<(TraceContext, Duration)>,
}

impl OpenSpans {
    /// `context`: `None` if tracing is disabled.
    pub(in crate::shard) fn new(
        kind: SpanKind,
        context: Option<TraceContext>,
        began: Duration,
    ) -> Self {
        let of = |wanted| {
            context
                .filter(|_| kind == wanted)
                .map(|context| (context, began))
        };
        Self {
            server: of(SpanKind::Server),
            client: of(SpanKind::Client),
        }
    }

    /// The parent of what the proxy sends now.
    pub(in crate::shard) fn innermost(&self) -> Option<TraceContext> {
        Some(self.client.or(self.server)?.0)
    }

    pub(in crate::shard) fn began(&self) -> Duration {
        self.server
            .or(self.client)
            .map_or(Duration::ZERO, |(_, began)| began)
    }
}

/// A finished request.
#[derive(Clone, Copy)]
pub(in crate::shard) struct FinishedRequest<'a> {
    pub(in crate::shard) request: &'a ParsedRequest,
    /// What its tokens and its authorization have changed.
    pub(in crate::shard) changes: &'a VerifiedTokens,
    pub(in crate::shard) spans: OpenSpans,
    /// The path by which a route has matched; empty: none.
    pub(in crate::shard) route: &'a str,
    pub(in crate::shard) notes: &'a RequestNotes,
}

impl ShardRecorder {
    /// Notes about a request that has begun.
    pub(in crate::shard) fn notes(
        &self,
        pair: &ServicePair,
        request: &ParsedRequest,
    ) -> RequestNotes {
        let config = self.context.config();
        if config.taps.is_empty() {
            return RequestNotes::default();
        }
        RequestNotes {
            taps: request.with_view(|seen| CandidateTaps::of(&config.taps, pair, Some(seen))),
            ..RequestNotes::default()
        }
    }

    /// The taps that can select a connection.
    pub(in crate::shard) fn connection_taps(&self, pair: &ServicePair) -> Option<CandidateTaps> {
        let config = self.context.config();
        if config.taps.is_empty() {
            None
        } else {
            CandidateTaps::of(&config.taps, pair, None)
        }
    }

    /// Records a request, unless it `is_well`, the intentions allow it, and no tap selects it. `finished`: `None` if it
    /// could not be parsed.
    pub(in crate::shard) fn observe_request(
        &self,
        record: &AccessRecord<'_>,
        is_well: bool,
        finished: Option<FinishedRequest<'_>>,
    ) {
        let observed = || match finished {
            Some(finished) => finished.describe(observed(record)),
            None => with_decision(observed(record), None, false),
        };
        let is_audited = finished.is_some_and(|finished| finished.notes.is_audited.get());
        if !is_well || is_audited {
            self.observe_failure(record.pair, observed);
        }
        if let Some(taps) = finished.and_then(|finished| finished.notes.taps.as_ref()) {
            self.observe_tapped(taps, (record.counted_status, is_well), observed);
        }
    }

    /// Records a connection, unless it `is_well` and no tap selects it. `decision`: of the intentions, if they have
    /// refused it.
    pub(in crate::shard) fn observe_connection(
        &self,
        record: &AccessRecord<'_>,
        is_well: bool,
        decision: Option<&IntentionDecision>,
        taps: Option<&CandidateTaps>,
    ) {
        let progress = match record.bytes {
            (_, 1..) if is_well => ExchangeProgress::LastByte,
            (_, 1..) => ExchangeProgress::FirstByte,
            (1.., _) => ExchangeProgress::Sent,
            _ if record.took.is_zero() => ExchangeProgress::NotConnected,
            _ => ExchangeProgress::Connected,
        };
        let observed = || v1::ObservedRequest {
            progress: progress.as_str().to_owned(),
            ..with_decision(observed(record), decision, false)
        };
        if !is_well {
            self.observe_failure(record.pair, observed);
        }
        if let Some(taps) = taps {
            self.observe_tapped(taps, (record.status, is_well), observed);
        }
    }

    /// Counts and records a connection that the intentions deny, but audit mode lets pass.
    pub(in crate::shard) fn audit_connection(
        &self,
        pair: &ServicePair,
        decision: &IntentionDecision,
    ) {
        self.telemetry.borrow_mut().refused(pair, AUDITED);
        self.observe_failure(pair, || {
            let record = AccessRecord::new(pair, self.context.clock.wall(), Duration::ZERO);
            with_decision(observed(&record), Some(decision), true)
        });
    }

    /// Counts, logs and records a caller that has not proven its identity.
    pub(in crate::shard) fn turn_away(
        &self,
        service: &MeshService,
        cause: &RefusalCause,
        address: Option<SocketAddr>,
    ) {
        let mut telemetry = self.telemetry.borrow_mut();
        telemetry.handshake_failed(&service.name, cause.reason);
        drop(telemetry);
        self.log_failed_handshake(&service.name, cause);
        let pair = ServicePair {
            direction: TrafficDirection::Inbound,
            source: Arc::default(),
            destination: service.name.clone(),
            instance: service.id.clone(),
        };
        self.observe_failure(&pair, || {
            let from = address.map(|address| format!("from {address}: "));
            let detail = from.unwrap_or_default() + &cause.detail;
            let record = AccessRecord {
                reason: cause.reason,
                detail: &detail,
                ..AccessRecord::new(&pair, self.context.clock.wall(), Duration::ZERO)
            };
            with_decision(observed(&record), None, false)
        });
    }

    /// Counts a client outside the mesh whose connection to this port has failed before its first request, and records a sample.
    pub(in crate::shard) fn client_failed(
        &self,
        gateway: &MeshService,
        port: u16,
        cause: &RefusalCause,
    ) {
        if cause.reason == CLOSED_WITHOUT_HELLO {
            return;
        }
        self.turn_client_away(&gateway.name, cause);
        let pair = ServicePair {
            instance: gateway.id.clone(),
            ..ServicePair::of_clients(&gateway.name)
        };
        self.observed
            .write_sample(self.context.tick.get().into(), &pair, || {
                let detail = match cause.detail.as_str() {
                    "" => format!("port {port}"),
                    detail => format!("port {port}: {detail}"),
                };
                observed(&AccessRecord {
                    reason: cause.reason,
                    detail: &detail,
                    ..AccessRecord::new(&pair, self.context.clock.wall(), Duration::ZERO)
                })
            });
    }

    fn observe_failure(&self, pair: &ServicePair, record: impl FnOnce() -> v1::ObservedRequest) {
        let now = u64::from(self.context.tick.get());
        self.observed.write_failure(now, pair, record);
    }

    fn observe_tapped(
        &self,
        taps: &CandidateTaps,
        outcome: (u16, bool),
        record: impl Fn() -> v1::ObservedRequest,
    ) {
        for (tap, skipped) in taps.select(outcome, self.context.clock.monotonic().as_secs()) {
            self.observed.write(&v1::ObservedRequest {
                tap: tap.to_owned(),
                skipped,
                ..record()
            });
        }
    }
}

impl FinishedRequest<'_> {
    /// Adds what only a parsed request has.
    fn describe(self, observed: v1::ObservedRequest) -> v1::ObservedRequest {
        let described = self.request.with_view(|seen| {
            let id = (seen.field)("x-request-id");
            let id = id
                .first()
                .map(|id| String::from_utf8_lossy(id).into_owned());
            v1::ObservedRequest {
                method: seen.method.to_owned(),
                path: seen.path.to_owned(),
                trail: self.notes.trail.borrow().clone(),
                progress: self.notes.progress.get().as_str().to_owned(),
                trace_id: trace::trace_id(self.spans.innermost(), seen),
                request_id: if observed.request_id.is_empty() {
                    id.unwrap_or_default()
                } else {
                    observed.request_id.clone()
                },
                ..observed
            }
        });
        let decision = self.notes.decision.borrow();
        let is_audited = &self.notes.is_audited;
        with_decision(described, decision.as_ref(), is_audited.get())
    }
}

/// The content that records of requests and connections have in common.
fn observed(record: &AccessRecord<'_>) -> v1::ObservedRequest {
    let pair = record.pair;
    let upstream = record.upstream.map(|address| address.to_string());
    v1::ObservedRequest {
        began_millis: record.began.get(),
        outbound: pair.direction == TrafficDirection::Outbound,
        source: pair.source.to_string(),
        destination: pair.destination.to_string(),
        instance: pair.instance.to_string(),
        status: u32::from(record.counted_status),
        reason: record.reason.to_owned(),
        detail: match record.grpc_status {
            Some(status) if record.detail.is_empty() && record.reason.is_empty() => {
                format!("gRPC status {}", status.name())
            }
            _ => record.detail.to_owned(),
        },
        took_micros: u64::try_from(record.took.as_micros()).unwrap_or(u64::MAX),
        request_id: record.request_id.to_owned(),
        upstream: upstream.unwrap_or_default(),
        ..v1::ObservedRequest::default()
    }
}

/// Adds the decision of the intentions. Without a tap, it also adds the decisions that are known anyway.
fn with_decision(
    mut observed: v1::ObservedRequest,
    decision: Option<&IntentionDecision>,
    is_audited: bool,
) -> v1::ObservedRequest {
    if observed.trail.is_empty() {
        observed.trail = known_trail(&observed, decision, is_audited);
    }
    let Some(decision) = decision else {
        return observed;
    };
    observed.rule = rule(decision);
    observed.rule_index = decision.index;
    observed.audited = is_audited;
    if is_audited && observed.reason.is_empty() {
        AUDITED.clone_into(&mut observed.reason);
        observed.detail = format!("allowed in audit mode, but {}", denial(decision));
    }
    if !decision.allowed && !is_audited {
        // The application was not called.
        observed.upstream.clear();
    }
    observed
}

/// The trail of a request for which no tap has collected it: the intentions' decision, the endpoint that was called last,
/// and why the request failed.
fn known_trail(
    observed: &v1::ObservedRequest,
    decision: Option<&IntentionDecision>,
    is_audited: bool,
) -> Vec<String> {
    let mut trail = Vec::new();
    trail.extend(decision.map(|decision| verdict(decision, is_audited)));
    if observed.outbound && !observed.upstream.is_empty() {
        trail.push(format!("endpoint {}", observed.upstream));
    }
    let is_denied = decision.is_some_and(|decision| !decision.allowed && !is_audited);
    // A denial is the reason itself.
    if !is_denied && !observed.reason.is_empty() {
        let reason = &observed.reason;
        let detail = &observed.detail;
        trail.push(if detail.is_empty() {
            reason.clone()
        } else {
            format!("{reason}: {detail}")
        });
    }
    trail
}

/// The intention that decided, such as `web => db`; empty: the default policy.
fn rule(decision: &IntentionDecision) -> String {
    let matched = decision.matched.as_ref();
    let text = matched.map(|rule| format!("{} => {}", rule.source, rule.destination));
    text.unwrap_or_default()
}

/// The intentions' decision for a trail.
pub(in crate::shard) fn verdict(decision: &IntentionDecision, is_audited: bool) -> String {
    let verdict = match (decision.allowed, is_audited) {
        (true, _) => "allows",
        (false, false) => "denies",
        (false, true) => "denies, without effect in audit mode",
    };
    match &decision.matched {
        Some(_) => format!("intention {} {verdict}", rule(decision)),
        None => format!("no intention applies: the default policy {verdict}"),
    }
}

/// Why the intentions deny a connection or request, for the user.
pub(in crate::shard) fn denial(decision: &IntentionDecision) -> String {
    match (decision.reason, &decision.matched) {
        (NO_INTENTIONS, _) => "the intentions are not known yet".to_owned(),
        ("intention.caller", _) => "the caller's certificate contains no service name".to_owned(),
        (reason, Some(_)) if reason.starts_with("jwt.") => {
            let rule = rule(decision);
            format!(
                "the intention {rule} requires a token that the request does not have ({reason})"
            )
        }
        (_, Some(_)) => {
            let rule = rule(decision);
            let index = decision.index;
            format!("the intention {rule}, last changed at index {index}, does not allow it")
        }
        (_, None) => "no intention applies, and the default policy denies it".to_owned(),
    }
}

/// Why an open connection has failed; `None`: it ended regularly, or after a timeout that the user has set.
pub(in crate::shard) fn failure_detail(reason: ResetReason, pair: &ServicePair) -> Option<String> {
    let source = &pair.source;
    let destination = &pair.destination;
    Some(match reason {
        ResetReason::Idle | ResetReason::Drained => return None,
        ResetReason::Reset => "one of the two applications reset the connection".to_owned(),
        ResetReason::Denied => format!("the intentions of {destination} do not allow {source}"),
        ResetReason::NoApplication => {
            format!("the proxy of {destination} cannot connect to its application")
        }
        ResetReason::NoPort => format!("{destination} has no port of the requested name"),
        ResetReason::NoIntentions => {
            format!("the proxy of {destination} has not received the intentions yet")
        }
        ResetReason::Limit => format!("{destination} has reached a limit of its connections"),
        ResetReason::Identity => format!("the certificate of {source} is not valid any more"),
        ResetReason::Lost => "the connection between the two proxies was lost".to_owned(),
        ResetReason::Protocol | ResetReason::Unknown => {
            "the other proxy sent an unknown message: compare the versions of the two proxies"
                .to_owned()
        }
    })
}

#[cfg(test)]
mod tests;

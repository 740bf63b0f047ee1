//! Observability: metrics, logs, spans and records of finished connections and requests.
//!
//! All of these are written in one place so that they are consistent. Recording never affects a connection.

pub(super) mod records;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use weft_base::saturating_millis;
use weft_catalog::intention::IntentionDecision;
use weft_proto::ids::UnixMillis;

use self::records::FinishedRequest;
use super::context::ShardContext;
use super::handshakes::CLOSED_WITHOUT_HELLO;
use super::http::ParsedRequest;
use super::{AuthenticatedCaller, RefusalCause};
use crate::byte_counter::{ByteCounter, UncollectedTraffic};
use crate::config::MeshService;
use crate::observe::access_log::AccessRecord;
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::access_log::logged_value::LoggedAddress;
use crate::observe::exchanges::ExchangeMetrics;
use crate::observe::outcome::ClientOutcome;
use crate::observe::span::RequestSpan;
use crate::observe::telemetry::ServicePair;
use crate::observe::telemetry::{ProxyMetrics, TrafficDirection};
use crate::observe::trace::{SpanKind, TraceContext};
use crate::observe::writer::ObservationWriter;
use crate::tunnel::ConnectionOutcome;
use crate::wire::ResetReason;

/// The known addresses of a connection.
#[derive(Clone, Copy, Default)]
pub(super) struct ConnectionAddresses<'a> {
    /// Address of the downstream peer.
    pub(super) remote: Option<&'a dyn LoggedAddress>,
    /// Local address of the downstream connection.
    pub(super) local: Option<&'a dyn LoggedAddress>,
    /// Address of the upstream.
    pub(super) upstream: Option<&'a dyn LoggedAddress>,
}

impl<'a> ConnectionAddresses<'a> {
    /// Returns the addresses of a captured connection from `caller` to `to`.
    pub(super) fn captured(caller: Option<&'a SocketAddr>, to: &'a SocketAddr) -> Self {
        Self {
            remote: caller.map(|address| address as _),
            local: None,
            upstream: Some(to),
        }
    }

    /// Returns the addresses of an inbound connection to `service`.
    pub(super) fn inbound(service: &'a MeshService, caller: &'a AuthenticatedCaller) -> Self {
        let inbound = service.inbound.as_ref();
        Self {
            remote: caller.address.as_ref().map(|address| address as _),
            local: inbound.map(|inbound| &inbound.bind as _),
            upstream: inbound
                .filter(|inbound| inbound.external.is_none())
                .map(|inbound| &inbound.application as _),
        }
    }
}

/// Maximum number of refusals logged per second. Metrics still count every refusal.
const REFUSALS_LOGGED_PER_SECOND: u32 = 20;

/// Writes a shard's metrics, logs, spans and failure records.
pub(super) struct ShardRecorder {
    context: Rc<ShardContext>,
    telemetry: RefCell<ProxyMetrics>,
    bytes: RefCell<BTreeMap<ServicePair, Rc<UncollectedTraffic>>>,
    /// Unix time at which the monotonic clock was at zero.
    clock_origin: Cell<Duration>,
    observed: ObservationWriter,
    /// The current second and the number of refusals in that second, for log rate limiting.
    refusals_logged: Cell<(u32, u32)>,
}

impl ShardRecorder {
    /// Creates a recorder. Failure records are sent to `outbox`, if provided.
    pub(super) fn new(context: Rc<ShardContext>, outbox: Option<Arc<LineQueue>>) -> Self {
        Self {
            context,
            telemetry: RefCell::default(),
            bytes: RefCell::default(),
            clock_origin: Cell::default(),
            observed: ObservationWriter::new(outbox),
            refusals_logged: Cell::default(),
        }
    }

    /// Borrows the shard's metrics. The guard must be dropped before calling any other recorder method.
    pub(super) fn metrics(&self) -> RefMut<'_, ProxyMetrics> {
        self.telemetry.borrow_mut()
    }

    /// Counts a new connection, and returns the counter for its bytes.
    pub(super) fn opened(&self, pair: &ServicePair) -> ByteCounter {
        self.metrics().opened(pair);
        self.connection_counter(pair)
    }

    /// Returns the counter for the bytes and exchanges of a connection that is forwarded as TCP.
    pub(super) fn connection_counter(&self, pair: &ServicePair) -> ByteCounter {
        self.byte_counter(pair)
            .with_exchanges(self.context.clock.clone())
    }

    pub(super) fn byte_counter(&self, pair: &ServicePair) -> ByteCounter {
        let mut all = self.bytes.borrow_mut();
        let known = all.get(pair).cloned();
        let total = known.unwrap_or_else(|| all.entry(pair.clone()).or_default().clone());
        ByteCounter::new(total, pair.direction == TrafficDirection::Inbound)
    }

    /// Adds the bytes and exchanges since the last call to the metrics.
    pub(super) fn collect_bytes(&self) {
        let now = self.context.clock.monotonic();
        let mut metrics = self.metrics();
        self.bytes.borrow_mut().retain(|pair, total| {
            let (request, response) = total.bytes.take();
            let exchanges = total.exchanges.borrow_mut().take(now);
            if request > 0 || response > 0 || exchanges != ExchangeMetrics::default() {
                let counts = metrics.of(pair);
                counts.request_bytes += request;
                counts.response_bytes += response;
                counts.exchanges.add(&exchanges);
            }
            Rc::strong_count(total) > 1
        });
    }

    pub(super) fn log_refusal(&self, pair: &ServicePair, cause: &RefusalCause) {
        if self.may_log_refusal() {
            tracing::warn!(
                service.source = %pair.source,
                service.destination = %pair.destination,
                reason = cause.reason,
                detail = %cause.detail,
                "connection refused"
            );
        }
    }

    pub(super) fn log_failed_handshake(&self, service: &str, cause: &RefusalCause) {
        if self.may_log_refusal() {
            tracing::warn!(
                service.destination = %service,
                reason = cause.reason,
                detail = %cause.detail,
                "caller turned away"
            );
        }
    }

    fn may_log_refusal(&self) -> bool {
        let now = self.context.tick.get();
        let (second, logged) = self.refusals_logged.get();
        let logged = if second == now { logged } else { 0 };
        self.refusals_logged.set((now, logged + 1));
        logged < REFUSALS_LOGGED_PER_SECOND
    }
    /// Counts a connection that `gateway` rejected. Logs only at debug level, because such connections are common on
    /// the internet.
    pub(super) fn reject_gateway_client(&self, gateway: &Arc<str>, cause: &RefusalCause) {
        if cause.reason == CLOSED_WITHOUT_HELLO {
            return;
        }
        let mut telemetry = self.telemetry.borrow_mut();
        telemetry.handshake_failed(gateway, cause.reason);
        tracing::debug!(
            service.name = %gateway,
            reason = cause.reason,
            detail = %cause.detail,
            "gateway rejected a client"
        );
    }
    /// Counts and logs a closed connection. `began` is its start time on the shard's clock.
    pub(super) fn closed(
        &self,
        service: &MeshService,
        pair: &ServicePair,
        outcome: &ConnectionOutcome,
        began: Duration,
        ends: ConnectionAddresses<'_>,
    ) {
        let took = self.context.clock.monotonic().saturating_sub(began);
        self.telemetry.borrow_mut().closed(pair, outcome, took);
        let (request_bytes, response_bytes) = pair.direction.bytes(outcome);
        let reason = outcome.reset.map_or("", ResetReason::id);
        tracing::debug!(
            direction = pair.direction.name(),
            service.source = %pair.source,
            service.destination = %pair.destination,
            request_bytes,
            response_bytes,
            duration_seconds = took.as_secs_f64(),
            reason,
            "connection closed"
        );
        let bytes = (request_bytes, response_bytes);
        let failure = outcome
            .reset
            .and_then(|reason| records::failure_detail(reason, pair));
        let detail = failure.as_deref();
        self.write_connection(service, pair, took, failure.is_some(), None, |record| {
            AccessRecord {
                reason,
                detail: detail.unwrap_or_default(),
                bytes,
                remote: ends.remote,
                local: ends.local,
                upstream: ends.upstream,
                ..record
            }
        });
    }

    /// Counts and logs a connection that could not be established.
    pub(super) fn refused(
        &self,
        service: &MeshService,
        pair: &ServicePair,
        cause: &RefusalCause,
        ends: ConnectionAddresses<'_>,
    ) {
        self.telemetry.borrow_mut().refused(pair, cause.reason);
        self.log_refusal(pair, cause);
        self.write_refusal(service, pair, cause, true, ends);
    }

    /// Writes a refused connection to the access log and to taps. If `has_failed` is set, it is also recorded for `weft
    /// explain`.
    pub(super) fn write_refusal(
        &self,
        service: &MeshService,
        pair: &ServicePair,
        cause: &RefusalCause,
        has_failed: bool,
        ends: ConnectionAddresses<'_>,
    ) {
        let decision = cause.decision.as_deref();
        self.write_connection(
            service,
            pair,
            Duration::ZERO,
            has_failed,
            decision,
            |record| AccessRecord {
                reason: cause.reason,
                detail: &cause.detail,
                remote: ends.remote,
                local: ends.local,
                ..record
            },
        );
    }

    /// Writes a connection to the access log if enabled, and records it if it failed or is tapped. `decision` is set if
    /// the intentions denied the connection.
    fn write_connection<'a>(
        &self,
        service: &MeshService,
        pair: &'a ServicePair,
        took: Duration,
        has_failed: bool,
        decision: Option<&IntentionDecision>,
        with: impl FnOnce(AccessRecord<'a>) -> AccessRecord<'a>,
    ) {
        let taps = self.connection_taps(pair);
        if service.log.is_none() && !has_failed && taps.is_none() {
            return;
        }
        let record = with(AccessRecord::new(pair, self.before(took), took));
        self.observe_connection(&record, !has_failed, decision, taps.as_ref());
        let Some(log) = &service.log else { return };
        if log.should_log(
            record.reason.is_empty(),
            &mut *self.context.rng.borrow_mut(),
        ) {
            log.write(&record, None);
        }
    }

    /// Writes a request's access log entry and spans, if enabled for `service`. Also records the request if it failed,
    /// was audited or may be tapped.
    pub(super) fn write_request<'a>(
        &self,
        service: &MeshService,
        pair: &'a ServicePair,
        finished: Option<FinishedRequest<'_>>,
        took: Duration,
        outcome: ClientOutcome,
        with: impl FnOnce(AccessRecord<'a>) -> AccessRecord<'a>,
    ) {
        let succeeded = outcome.is_success();
        let needs_record = |finished: FinishedRequest<'_>| finished.notes.need_record();
        let is_observed = !succeeded || finished.is_some_and(needs_record);
        if !is_observed && service.log.is_none() && service.tracer.is_none() {
            return;
        }
        let record = with(self.request_record(pair, outcome, took));
        if is_observed {
            self.observe_request(&record, succeeded, finished);
        }
        if let Some(finished) = finished {
            self.write_spans(service, finished, &record);
        }
        let Some(log) = &service.log else { return };
        if !log.should_log(succeeded, &mut *self.context.rng.borrow_mut()) {
            return;
        }
        match finished {
            Some(FinishedRequest {
                request, changes, ..
            }) => {
                request
                    .authorized(changes)
                    .with_logged(|logged| log.write(&record, Some(logged)));
            }
            None => log.write(&record, None),
        }
    }

    /// Builds the access record for a request that has just finished.
    pub(super) fn request_record<'a>(
        &self,
        pair: &'a ServicePair,
        outcome: ClientOutcome,
        took: Duration,
    ) -> AccessRecord<'a> {
        AccessRecord {
            status: outcome.http_status,
            counted_status: outcome.status(),
            grpc_status: outcome.grpc_status,
            reason: outcome.reason.unwrap_or_default(),
            ..AccessRecord::new(pair, self.before(took), took)
        }
    }

    /// Writes a request's spans if the request is sampled.
    pub(super) fn write_spans(
        &self,
        service: &MeshService,
        finished: FinishedRequest<'_>,
        record: &AccessRecord<'_>,
    ) {
        let Some(tracer) = &service.tracer else {
            return;
        };
        let spans = [
            (SpanKind::Server, finished.spans.server),
            (SpanKind::Client, finished.spans.client),
        ];
        let origin = self.clock_origin();
        for (kind, span) in spans {
            if let Some((context, began)) = span.filter(|(context, _)| context.is_sampled()) {
                finished.request.with_view(|request| {
                    let span = RequestSpan {
                        context,
                        kind,
                        began: origin + began,
                        ended: origin + finished.spans.began() + record.took,
                        route: finished.route,
                        scheme: finished.request.scheme(),
                        record,
                        request,
                    };
                    span.export(tracer)
                });
            }
        }
    }

    /// Returns the Unix time at which the monotonic clock was zero. The wall clock has only millisecond resolution, so
    /// the estimate is adjusted as little as possible on each call and becomes more precise over time.
    fn clock_origin(&self) -> Duration {
        let clock = &self.context.clock;
        let before = clock.monotonic();
        let wall = Duration::from_millis(clock.wall().get());
        let after = clock.monotonic();
        let earliest = wall.saturating_sub(after);
        let latest = (wall + Duration::from_millis(1)).saturating_sub(before);
        self.clock_origin
            .update(|origin| origin.max(earliest).min(latest));
        self.clock_origin.get()
    }

    /// Creates the trace context of a request, if `service` enables tracing.
    pub(super) fn trace_context(
        &self,
        service: &MeshService,
        request: &ParsedRequest,
    ) -> Option<TraceContext> {
        let tracer = service.tracer.as_ref()?;
        let mut rng = self.context.rng.borrow_mut();
        Some(request.with_view(|seen| tracer.begin(seen, &mut *rng)))
    }

    fn before(&self, took: Duration) -> UnixMillis {
        let millis = saturating_millis(took);
        UnixMillis(self.context.clock.wall().get().saturating_sub(millis))
    }
}

//! Observability: metrics, logs, spans and records of finished connections and requests.
//!
//! Owns: that all of them agree. Never: influences a connection.

pub(super) mod records;

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::intention::IntentionDecision;
use weft_proto::ids::UnixMillis;

use self::records::FinishedRequest;
use super::context::ShardContext;
use super::handshakes::CLOSED_WITHOUT_HELLO;
use super::http::ParsedRequest;
use super::{AuthenticatedCaller, RefusalCause};
use crate::config::MeshService;
use crate::observe::access_log::AccessRecord;
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::access_log::logged_value::LoggedAddress;
use crate::observe::telemetry::ProxyMetrics;
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::TraceContext;
use crate::observe::writer::ObservationWriter;
use crate::tunnel::ConnectionOutcome;
use crate::wire::ResetReason;

/// Addresses of a connection, as far as they are known.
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
    /// Addresses of a connection to `service`.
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

/// Maximum number of refusals logged per second; all are counted.
const REFUSALS_LOGGED_PER_SECOND: u32 = 20;

/// Writes all that a shard records.
pub(super) struct ShardRecorder {
    context: Rc<ShardContext>,
    telemetry: RefCell<ProxyMetrics>,
    observed: ObservationWriter,
    /// The current second, and the refusals in it.
    refusals_logged: Cell<(u32, u32)>,
}

impl ShardRecorder {
    /// Records of failures are sent to `outbox`; `None`: there are none.
    pub(super) fn new(context: Rc<ShardContext>, outbox: Option<Arc<LineQueue>>) -> Self {
        Self {
            context,
            telemetry: RefCell::default(),
            observed: ObservationWriter::new(outbox),
            refusals_logged: Cell::default(),
        }
    }

    /// The shard's metrics. Release them before any other call of the recorder.
    pub(super) fn metrics(&self) -> RefMut<'_, ProxyMetrics> {
        self.telemetry.borrow_mut()
    }

    pub(super) fn log_refusal(&self, pair: &ServicePair, cause: &RefusalCause) {
        if self.may_log_refusal() {
            tracing::warn!(service.source = %pair.source, service.destination = %pair.destination, reason = cause.reason, detail = %cause.detail, "connection refused");
        }
    }

    pub(super) fn log_failed_handshake(&self, service: &str, cause: &RefusalCause) {
        if self.may_log_refusal() {
            tracing::warn!(service.destination = %service, reason = cause.reason, detail = %cause.detail, "caller turned away");
        }
    }

    fn may_log_refusal(&self) -> bool {
        let now = self.context.tick.get();
        let (second, logged) = self.refusals_logged.get();
        let logged = if second == now { logged } else { 0 };
        self.refusals_logged.set((now, logged + 1));
        logged < REFUSALS_LOGGED_PER_SECOND
    }
    /// Counts a connection that `gateway` has not accepted. On the internet there are many, so they cause no warning.
    pub(super) fn turn_client_away(&self, gateway: &Arc<str>, cause: &RefusalCause) {
        if cause.reason == CLOSED_WITHOUT_HELLO {
            return;
        }
        let mut telemetry = self.telemetry.borrow_mut();
        telemetry.handshake_failed(gateway, cause.reason);
        tracing::debug!(service.name = %gateway, reason = cause.reason, detail = %cause.detail, "client of a gateway turned away");
    }
    /// Counts and logs a connection that has ended. `began`: start of the connection on the shard's clock.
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
        let ended = (took, failure.is_some(), None);
        self.write_connection(service, pair, ended, |record| AccessRecord {
            reason,
            detail: detail.unwrap_or_default(),
            bytes,
            remote: ends.remote,
            local: ends.local,
            upstream: ends.upstream,
            ..record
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
        let ended = (Duration::ZERO, true, cause.decision.as_deref());
        self.write_connection(service, pair, ended, |record| AccessRecord {
            reason: cause.reason,
            detail: &cause.detail,
            remote: ends.remote,
            local: ends.local,
            ..record
        });
    }

    /// Logs a connection if `service` enables that, and records it if it has failed or is tapped. `decision`: of the
    /// intentions, if they have refused it.
    fn write_connection<'a>(
        &self,
        service: &MeshService,
        pair: &'a ServicePair,
        (took, has_failed, decision): (Duration, bool, Option<&IntentionDecision>),
        with: impl FnOnce(AccessRecord<'a>) -> AccessRecord<'a>,
    ) {
        let taps = self.connection_taps(pair);
        if service.log.is_none() && !has_failed && taps.is_none() {
            return;
        }
        let record = with(AccessRecord::new(pair, self.before(took), took));
        self.observe_connection(&record, !has_failed, decision, taps.as_ref());
        let Some(log) = &service.log else { return };
        if log.wants(
            record.reason.is_empty(),
            &mut *self.context.rng.borrow_mut(),
        ) {
            log.write(&record, None);
        }
    }

    /// Writes the access log and the span of a request if `service` enables them. Also records it, unless it `is_well`
    /// and its notes do not need a record.
    pub(super) fn write_request<'a>(
        &self,
        service: &MeshService,
        pair: &'a ServicePair,
        finished: Option<FinishedRequest<'_>>,
        (took, is_well): (Duration, bool),
        with: impl FnOnce(AccessRecord<'a>) -> AccessRecord<'a>,
    ) {
        let needs_record = |finished: FinishedRequest<'_>| finished.notes.need_record();
        let is_observed = !is_well || finished.is_some_and(needs_record);
        if !is_observed && service.log.is_none() && service.tracer.is_none() {
            return;
        }
        let record = with(AccessRecord::new(pair, self.before(took), took));
        if is_observed {
            self.observe_request(&record, is_well, finished);
        }
        let context = finished.and_then(|finished| finished.trace);
        if let (Some(tracer), Some(finished), Some(context)) = (&service.tracer, finished, context)
            && context.is_sampled()
        {
            let request = finished.request;
            request.with_view(|seen| tracer.end(context, &record, seen));
        }
        let Some(log) = &service.log else { return };
        if !log.wants(is_well, &mut *self.context.rng.borrow_mut()) {
            return;
        }
        match finished {
            Some(FinishedRequest { request, .. }) => {
                request.with_logged(|logged| log.write(&record, Some(logged)));
            }
            None => log.write(&record, None),
        }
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
        let millis = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        UnixMillis(self.context.clock.wall().get().saturating_sub(millis))
    }
}

/// Whether a request has succeeded: the application has answered it, and not with an error of its own. `reason`: why it
/// has not.
pub(super) fn is_well(status: u16, reason: Option<&str>) -> bool {
    reason.is_none() && (1..500).contains(&status)
}

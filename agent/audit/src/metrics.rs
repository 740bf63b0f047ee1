//! Audit log metrics.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use weft_cluster::AuditEvent;

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct AuditResultLabel {
    result: &'static str,
}

pub(crate) struct AuditMetrics {
    events: Family<AuditResultLabel, Counter>,
    /// Cached counters from the `events` family, because a label lookup costs more than the increment.
    allowed: Counter,
    denied: Counter,
    pub(crate) dropped: Counter,
    pub(crate) bytes: Counter,
}

impl Default for AuditMetrics {
    fn default() -> Self {
        let events = Family::<AuditResultLabel, Counter>::default();
        let with = |result| events.get_or_create_owned(&AuditResultLabel { result });
        let allowed = with("allowed");
        let denied = with("denied");
        Self {
            events,
            allowed,
            denied,
            dropped: Counter::default(),
            bytes: Counter::default(),
        }
    }
}

impl AuditMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_audit_events",
            "Events in the audit log, by decision",
            self.events.clone(),
        );
        registry.register(
            "weft_audit_dropped",
            "Events that are missing in the audit log, because it could not be written fast enough",
            self.dropped.clone(),
        );
        registry.register(
            "weft_audit_bytes",
            "Bytes written to the audit log",
            self.bytes.clone(),
        );
    }

    pub(crate) fn count_event(&self, event: &AuditEvent) {
        if event.allowed {
            self.allowed.inc();
        } else {
            self.denied.inc();
        }
    }
}

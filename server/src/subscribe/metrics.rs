//! Metrics of the view streams.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Metrics of the view streams. Clones share the same counters.
#[derive(Clone, Default)]
pub struct SubscribeMetrics {
    pub(crate) streams: Gauge,
    pub(crate) topics: Gauge,
    pub(super) looks: Counter,
    pub(super) bytes: Counter,
    sent: Family<UpdateKindLabel, Counter>,
    refused: Family<SubscribeRefusalLabel, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct UpdateKindLabel {
    what: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct SubscribeRefusalLabel {
    reason: &'static str,
}

impl SubscribeMetrics {
    pub(super) fn refused(&self, reason: &'static str) {
        self.refused
            .get_or_create(&SubscribeRefusalLabel { reason })
            .inc();
    }

    /// Counts a topic update. `what` is `whole`, `change` or `unchanged`.
    pub(super) fn sent(&self, what: &'static str) {
        self.sent.get_or_create(&UpdateKindLabel { what }).inc();
    }

    /// Adds the metrics to `registry`. Must be called only once.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_subscribe_streams",
            "Agents with a view stream from this server",
            self.streams.clone(),
        );
        registry.register(
            "weft_subscribe_topics",
            "Topics of these views, each counted once",
            self.topics.clone(),
        );
        registry.register(
            "weft_subscribe_looks",
            "Times that a topic was read again because something it depends on changed",
            self.looks.clone(),
        );
        registry.register(
            "weft_subscribe_sent",
            "Topic updates sent to agents, by kind: whole, change, unchanged",
            self.sent.clone(),
        );
        registry.register(
            "weft_subscribe_sent_bytes",
            "Bytes of views sent to agents",
            self.bytes.clone(),
        );
        registry.register(
            "weft_subscribe_refused",
            "Streams and topics refused, by reason",
            self.refused.clone(),
        );
    }
}

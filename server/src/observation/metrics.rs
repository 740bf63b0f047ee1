//! Metrics for agent observation reports and queries.

use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Observation metrics. Clones share the same counters.
#[derive(Clone)]
pub(crate) struct ObservationMetrics {
    nodes: Gauge,
    bytes: Gauge,
    reports: Family<ReportResultLabel, Counter>,
    queries: Family<QueryOriginLabel, Counter>,
    duration: Histogram,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReportResultLabel {
    result: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct QueryOriginLabel {
    from: &'static str,
}

impl Default for ObservationMetrics {
    fn default() -> Self {
        Self {
            nodes: Gauge::default(),
            bytes: Gauge::default(),
            reports: Family::default(),
            queries: Family::default(),
            duration: Histogram::new(exponential_buckets(0.001, 2.0, 12)),
        }
    }
}

impl ObservationMetrics {
    /// Counts a report. `result` is `stored`, `refused`, `not_needed` or `omitted`.
    pub(crate) fn reported(&self, result: &'static str) {
        let label = ReportResultLabel { result };
        self.reports.get_or_create(&label).inc();
    }

    /// Counts a query. `from` is `client` or `server`.
    pub(crate) fn queried(&self, from: &'static str) {
        self.queries.get_or_create(&QueryOriginLabel { from }).inc();
    }

    /// Records the time taken to collect the replies of all servers.
    pub(crate) fn combined(&self, took: Duration) {
        self.duration.observe(took.as_secs_f64());
    }

    /// Updates the number and total size of the stored reports.
    pub(crate) fn stored(&self, nodes: usize, size_bytes: usize) {
        let number = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        self.nodes.set(number(nodes));
        self.bytes.set(number(size_bytes));
    }

    /// Adds the metrics to `registry`. Must be called only once.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_observation_nodes",
            "Nodes whose observations this server has; 0 if there was no query for 20 seconds",
            self.nodes.clone(),
        );
        registry.register(
            "weft_observation_bytes",
            "Size of these observations",
            self.bytes.clone(),
        );
        registry.register(
            "weft_observation_reports",
            "Reports of agents, by result: stored, refused, not_needed, omitted (from a reply that would be too large)",
            self.reports.clone(),
        );
        registry.register(
            "weft_observation_queries",
            "Queries of observations, by origin: client, server",
            self.queries.clone(),
        );
        registry.register(
            "weft_observation_query_duration_seconds",
            "Time until all servers have replied to a query of observations, or timed out",
            self.duration.clone(),
        );
    }
}

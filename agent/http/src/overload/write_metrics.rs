//! The metrics that the write queues update and the HTTP server exports.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;

/// Metrics of all write queues.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteQueueMetrics {
    pub(crate) waiting: Gauge,
    pub(crate) refused: Counter,
    pub(crate) abandoned: Counter,
    pub(crate) deferred: Gauge,
}

//! Metrics of the watches in the agent's configuration.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The `handler` and `outcome` labels of a handler run.
type HandlerRunLabels = [(&'static str, &'static str); 2];

/// Metrics of watches. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchMetrics {
    pub(super) running: Gauge,
    pub(super) runs: Family<HandlerRunLabels, Counter>,
    pub(super) failures: Counter,
}

impl WatchMetrics {
    /// Registers all metrics (`weft_watch_…`).
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_watch_running",
            "Watches in the agent's configuration",
            self.running.clone(),
        );
        registry.register(
            "weft_watch_handler_runs",
            "Runs of watch handlers, by handler and outcome",
            self.runs.clone(),
        );
        registry.register(
            "weft_watch_failures",
            "Failed watch queries, which are retried",
            self.failures.clone(),
        );
    }
}

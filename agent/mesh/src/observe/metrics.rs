//! Metrics for configuring the proxies ([`SnapshotApplyMetrics`]) and for the process that runs them
//! ([`ProxyProcessMetrics`]).
//!
//! Traffic metrics from the proxies' telemetry are in `metrics_collector`.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::observe::resource_usage::ResourceUsage;

/// Metrics of the snapshots sent to the proxies.
#[derive(Default)]
pub(crate) struct SnapshotApplyMetrics {
    count: Counter,
    seconds: Gauge<f64, std::sync::atomic::AtomicU64>,
    faults: Gauge,
    propagation: PropagationTimes,
}

#[derive(Clone, Debug)]
struct PropagationTimes(Histogram);

impl Default for PropagationTimes {
    fn default() -> Self {
        Self(Histogram::new([
            0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0,
        ]))
    }
}

impl SnapshotApplyMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_proxy_snapshots_applied",
            "Configuration snapshots sent to the proxies of this node",
            self.count.clone(),
        );
        registry.register(
            "weft_proxy_snapshot_apply_seconds",
            "Time that the proxies took to apply the newest configuration snapshot",
            self.seconds.clone(),
        );
        registry.register(
            "weft_proxy_faults",
            "Parts of the newest configuration snapshot that could not be applied; weft proxy status lists them",
            self.faults.clone(),
        );
        registry.register(
            "weft_proxy_propagation_seconds",
            "Time from a write at a server until the proxies of this node have applied it",
            self.propagation.0.clone(),
        );
    }

    pub(crate) fn record(&self, took: Duration, faults: &[SnapshotFault]) {
        self.count.inc();
        self.seconds.set(took.as_secs_f64());
        self.faults
            .set(i64::try_from(faults.len()).unwrap_or(i64::MAX));
    }

    pub(crate) fn record_propagation(&self, took: Duration) {
        self.propagation.0.observe(took.as_secs_f64());
    }
}

/// Metrics of the separate proxy process.
#[derive(Clone, Default)]
pub(crate) struct ProxyProcessMetrics {
    restarts: Counter,
    take_overs: Counter,
    replaced: Counter,
    not_replaced: Counter,
    index: Gauge,
    retiring: Gauge,
    /// Resource usage of the process, or `None` if it has not been reported.
    pub(crate) usage: Arc<Mutex<Option<ResourceUsage>>>,
}

impl ProxyProcessMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let counters = [
            (
                "weft_proxy_process_restarts",
                "Unexpected exits of the proxy process, after which it was restarted",
                &self.restarts,
            ),
            (
                "weft_proxy_process_taken_over",
                "Running proxy processes that this agent found when it started",
                &self.take_overs,
            ),
            (
                "weft_proxy_process_replaced",
                "Replacements of the proxy process by another weft version, as in an upgrade",
                &self.replaced,
            ),
            (
                "weft_proxy_process_not_replaced",
                "Failed replacements of the proxy process; the older version keeps running",
                &self.not_replaced,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "weft_proxy_applied_index",
            "Catalog index of the configuration that the proxy process has applied",
            self.index.clone(),
        );
        registry.register(
            "weft_proxy_process_retiring",
            "Replaced proxy processes that still have open connections",
            self.retiring.clone(),
        );
    }

    pub(crate) fn restarted(&self) {
        self.restarts.inc();
    }

    pub(crate) fn taken_over(&self) {
        self.take_overs.inc();
    }

    pub(crate) fn replaced(&self) {
        self.replaced.inc();
    }

    pub(crate) fn not_replaced(&self) {
        self.not_replaced.inc();
    }

    pub(crate) fn applied(&self, index: u64) {
        self.index.set(i64::try_from(index).unwrap_or(i64::MAX));
    }

    pub(crate) fn retiring(&self, processes: u32) {
        self.retiring.set(i64::from(processes));
    }
}

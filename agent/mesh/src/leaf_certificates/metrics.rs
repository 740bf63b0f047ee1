//! Metrics of this agent's leaf certificates.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{LeafCertificates, LeafCertificatesInner, seconds_now};

#[derive(Default)]
pub(super) struct LeafMetrics {
    held: Gauge,
    pub(super) requests: Family<ResultLabel, Counter>,
    expires_seconds: Gauge,
    pub(super) not_renewed: Gauge,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub(super) struct ResultLabel {
    pub(super) result: &'static str,
}

impl LeafCertificates {
    /// Registers the metrics. Must be called only once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        let metrics = &self.inner.metrics;
        registry.register(
            "weft_agent_leaves",
            "Leaf certificates of services that this agent keeps",
            metrics.held.clone(),
        );
        registry.register(
            "weft_agent_leaves_made",
            "Leaf certificates requested from the CA, by result",
            metrics.requests.clone(),
        );
        registry.register(
            "weft_agent_leaf_expires_seconds",
            "Time until the first of this agent's leaf certificates expires; 0 if there is none",
            metrics.expires_seconds.clone(),
        );
        registry.register(
            "weft_agent_leaves_not_renewed",
            "Leaf certificates in use whose last renewal has failed",
            metrics.not_renewed.clone(),
        );
    }
}

impl LeafCertificatesInner {
    pub(super) fn update_metrics(&self) {
        let now = seconds_now(&*self.clock) as i64;
        // Copy the entries to avoid a deadlock, because a renewal may lock `entries` while holding a `plan` lock.
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let left = entries
            .iter()
            .filter_map(|entry| Some(entry.leaf.borrow().as_ref()?.not_after - now));
        let first = left.min().unwrap_or_default();
        self.metrics.expires_seconds.set(first);
        let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        self.metrics.held.set(count(entries.len()));
        let now = self.clock.monotonic();
        let not_renewed = entries.iter().filter(|entry| entry.is_not_renewed(now));
        self.metrics.not_renewed.set(count(not_renewed.count()));
    }
}

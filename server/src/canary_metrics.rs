//! Metrics for canary rollouts, updated by the leader.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use weft_catalog::canary::{CanaryEntry, CanaryState};

/// Metrics for canary rollouts.
#[derive(Default)]
pub(crate) struct CanaryMetrics {
    running: Gauge,
    ended: Family<CanaryResultLabel, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CanaryResultLabel {
    result: &'static str,
}

impl CanaryMetrics {
    /// Adds the metrics to `registry`. Must be called only once.
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_canary_running",
            "Leader: canaries that run or are paused; 0 on other servers",
            self.running.clone(),
        );
        registry.register(
            "weft_canary_ended",
            "Leader: canaries that have ended, by result: completed, failed, stopped",
            self.ended.clone(),
        );
    }

    /// Resets the metrics that only the leader reports.
    pub(crate) fn no_longer_leader(&self) {
        self.running.set(0);
    }

    pub(crate) fn set_running(&self, canaries: i64) {
        self.running.set(canaries);
    }

    /// Counts a finished canary rollout.
    pub(crate) fn count_end(&self, canary: &CanaryEntry) {
        let state = canary.canary_state();
        let result = state.map_or("other", CanaryState::as_str);
        self.ended
            .get_or_create(&CanaryResultLabel { result })
            .inc();
    }
}

//! Metrics for external Envoys.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::delta::ResourceKind;

/// Handles to the xDS metrics. Clones share the same counters.
#[derive(Clone, Default)]
pub(crate) struct XdsMetrics {
    connected: Gauge,
    sidecar_tasks: Gauge,
    updates: Family<ResourceKindLabel, Counter>,
    rejections: Family<ResourceKindLabel, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResourceKindLabel {
    kind: &'static str,
}

/// Guard that counts a connection in a gauge until it is dropped.
pub(crate) struct CountedConnection(Gauge);

impl XdsMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_xds_connections",
            "External Envoys that this agent configures now",
            self.connected.clone(),
        );
        registry.register(
            "weft_xds_sidecar_tasks",
            "Sidecar tasks with weft's proxy that this agent configures now",
            self.sidecar_tasks.clone(),
        );
        registry.register(
            "weft_xds_updates",
            "Changes of their configuration sent to external Envoys",
            self.updates.clone(),
        );
        registry.register(
            "weft_xds_rejections",
            "Changes that an external Envoy refused; weft proxy status has its message",
            self.rejections.clone(),
        );
    }

    pub(crate) fn connected(&self) -> CountedConnection {
        self.connected.inc();
        CountedConnection(self.connected.clone())
    }

    pub(crate) fn sidecar_task_connected(&self) -> CountedConnection {
        self.sidecar_tasks.inc();
        CountedConnection(self.sidecar_tasks.clone())
    }

    pub(crate) fn count_update(&self, kind: ResourceKind) {
        count(&self.updates, kind);
    }

    pub(crate) fn count_rejection(&self, kind: ResourceKind) {
        count(&self.rejections, kind);
    }
}

fn count(counters: &Family<ResourceKindLabel, Counter>, kind: ResourceKind) {
    let kind = kind.as_str();
    counters.get_or_create(&ResourceKindLabel { kind }).inc();
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.0.dec();
    }
}

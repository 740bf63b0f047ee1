//! Metrics computed from the registrations on every scrape: the numbers of services, checks and out-of-sync entries,
//! and the registration log's totals. Event counters are in [`super::metrics`].

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::local_state::LocalState;
use super::metrics::LocalMetrics;
use super::store::RegistrationStore;

impl LocalMetrics {
    /// Registers all metrics (`weft_agent_…`). Gauges are read from `local` at each scrape.
    pub fn register(&self, registry: &mut Registry, local: &LocalState) {
        self.register_counters(registry);
        registry.register_collector(Box::new(LocalStateCollector(local.clone())));
    }
}

struct LocalStateCollector(LocalState);

impl fmt::Debug for LocalStateCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gauges")
    }
}

impl Collector for LocalStateCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let counts = self.0.counts();
        let gauge = |n: usize| ConstGauge::new(i64::try_from(n).unwrap_or(i64::MAX));
        let totals = [
            (
                "weft_agent_services",
                "Services registered on this host",
                counts.services,
            ),
            (
                "weft_agent_service_overlays",
                "Services that differ from their definition because of in-place updates",
                counts.overlays,
            ),
            (
                "weft_agent_tag_checks_passing",
                "Tag checks that currently add their tag",
                counts.passing_tag_checks,
            ),
            (
                "weft_agent_out_of_sync",
                "Entries of this agent that differ from the catalog",
                counts.out_of_sync,
            ),
            (
                "weft_agent_held_entries",
                "Unknown catalog entries kept because this agent lost its saved registrations",
                counts.kept_unknown,
            ),
        ];
        for (name, help, total) in totals {
            let metric = gauge(total);
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        let (changes, syncs) = self
            .0
            .inner
            .store
            .as_ref()
            .map_or((0, 0), RegistrationStore::written);
        let written = [
            (
                "weft_agent_store_changes",
                "Registrations and check states written to this agent's registration log",
                changes,
            ),
            (
                "weft_agent_store_syncs",
                "Disk syncs of the registration log; concurrent changes share one",
                syncs,
            ),
        ];
        for (name, help, total) in written {
            let metric = ConstCounter::new(total);
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)?;
        }
        let by_status = [
            ("passing", counts.passing),
            ("warning", counts.warning),
            ("critical", counts.critical),
        ];
        let mut family = encoder.encode_descriptor(
            "weft_agent_checks",
            "Checks registered on this host",
            None,
            MetricType::Gauge,
        )?;
        for (status, count) in by_status {
            gauge(count).encode(family.encode_family(&[("status", status)])?)?;
        }
        Ok(())
    }
}

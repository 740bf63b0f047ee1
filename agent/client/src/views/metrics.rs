//! Metrics of the cached views.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use weft_cluster::{CapacityLimit, LimitUsage};

use super::{CatalogViews, ViewFreshness};

/// Counters of the cached views.
#[derive(Default)]
pub(super) struct ViewMetrics {
    pub(super) looks: Counter,
    pub(super) bytes: Counter,
    pub(super) changes: Counter,
    pub(super) resets: Counter,
    pub(super) mismatches: Counter,
    pub(super) refused: Counter,
    pub(super) losses: Counter,
    pub(super) damaged: Counter,
    ended: Family<ViewEndLabel, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ViewEndLabel {
    reason: &'static str,
}

impl ViewMetrics {
    pub(super) fn ended(&self, reason: &'static str) {
        self.ended.get_or_create(&ViewEndLabel { reason }).inc();
    }

    pub(super) fn register(&self, registry: &mut Registry) {
        let counters = [
            (
                "weft_view_looks",
                "Reads answered from cached views",
                &self.looks,
            ),
            (
                "weft_view_received_bytes",
                "Bytes of views received from servers",
                &self.bytes,
            ),
            (
                "weft_view_changes",
                "Changes received for views",
                &self.changes,
            ),
            (
                "weft_view_resets",
                "Views replaced as a whole",
                &self.resets,
            ),
            (
                "weft_view_mismatches",
                "Views fetched again because a change did not fit their content",
                &self.mismatches,
            ),
            (
                "weft_view_refused",
                "Requests for views that a server refused",
                &self.refused,
            ),
            (
                "weft_view_losses",
                "Times that all servers became unreachable",
                &self.losses,
            ),
            (
                "weft_view_damaged_files",
                "Views on disk that could not be read and were removed",
                &self.damaged,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
        registry.register(
            "weft_view_ended",
            "Views that were ended, by reason: idle, full (views.max), bytes (views.max_bytes)",
            self.ended.clone(),
        );
    }
}

/// Registers the metrics that are computed at each scrape.
pub(super) fn collect(registry: &mut Registry, views: CatalogViews) {
    registry.register_collector(Box::new(ViewCollector(views)));
}

impl CatalogViews {
    /// Returns the current usage of the `views.max` and `views.max_bytes` limits.
    #[must_use]
    pub fn limit_usage(&self) -> [LimitUsage; 2] {
        let views = self.inner.all();
        let config = &self.inner.config;
        let bytes = views.iter().map(|view| view.bytes()).sum();
        [
            CapacityLimit::Views.usage(views.len(), config.max),
            CapacityLimit::ViewBytes.usage(bytes, config.max_bytes),
        ]
    }
}

struct ViewCollector(CatalogViews);

impl fmt::Debug for ViewCollector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("views")
    }
}

impl Collector for ViewCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let inner = &self.0.inner;
        let now = inner.now();
        let mut states = [0_i64; 3];
        let mut oldest = 0;
        let mut bytes = 0_i64;
        for view in inner.all() {
            bytes += i64::try_from(view.bytes()).unwrap_or(0);
            let standing = view.standing(now, &inner.contact);
            if standing != ViewFreshness::Unknown {
                oldest = oldest.max(view.age(now, &inner.contact));
            }
            states[standing as usize] += 1;
        }
        let standings = [
            ViewFreshness::Current,
            ViewFreshness::Stale,
            ViewFreshness::Unknown,
        ];
        let counted = standings.map(ViewFreshness::name).into_iter().zip(states);
        let mut family = encoder.encode_descriptor(
            "weft_views",
            "Cached views of the catalog, by state",
            None,
            prometheus_client::metrics::MetricType::Gauge,
        )?;
        for (state, count) in counted {
            ConstGauge::new(count).encode(family.encode_family(&[("state", state)])?)?;
        }
        let mut gauge = |name, help, value: f64| {
            let gauge = ConstGauge::new(value);
            let encoder = encoder.encode_descriptor(name, help, None, gauge.metric_type())?;
            gauge.encode(encoder)
        };
        let seconds = |millis: i64| millis as f64 / 1_000.0;
        gauge(
            "weft_view_age_seconds",
            "Age of the oldest view: time since it last matched the servers' state",
            seconds(oldest),
        )?;
        let alone = inner.contact.disconnected_since();
        gauge(
            "weft_autonomy_seconds",
            "Time since the views were last kept up to date by a server; 0 while one does it",
            seconds(alone.map_or(0, |since| now.saturating_sub(since))),
        )?;
        gauge(
            "weft_view_bytes",
            "Approximate memory of the views",
            bytes as f64,
        )
    }
}

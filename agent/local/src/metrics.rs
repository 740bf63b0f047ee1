//! Defines [`LocalMetrics`], the metrics for check runs and catalog syncs. Metrics derived from the registrations are
//! in `metrics_collector`.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The scope of a sync with the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SyncKind {
    /// Compares all entries.
    Full,
    /// Writes only the entries that changed.
    Partial,
}

impl EncodeLabelValue for SyncKind {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        let word = match self {
            Self::Full => "full",
            Self::Partial => "partial",
        };
        word.encode(encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SyncKindLabel {
    kind: SyncKind,
}

/// The `type` and `outcome` labels of a check run.
type CheckRunLabels = [(&'static str, &'static str); 2];
/// The `type` label of a check run.
type CheckTypeLabels = [(&'static str, &'static str); 1];

/// The only label of a counter.
type SingleLabel = [(&'static str, &'static str); 1];

/// Counts a check as waiting until dropped.
pub(super) struct WaitingCheckGuard(Gauge);

impl Drop for WaitingCheckGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Metrics of the local state. Clones share the same counters.
#[derive(Clone, Debug)]
pub struct LocalMetrics {
    sync_duration: Family<SyncKindLabel, Histogram, fn() -> Histogram>,
    sync_failures: Family<SyncKindLabel, Counter<u64, AtomicU64>>,
    writes: Counter,
    refusals: Counter,
    check_runs: Family<CheckRunLabels, Counter>,
    check_duration: Family<CheckTypeLabels, Histogram, fn() -> Histogram>,
    checks_waiting: Gauge,
    ttl_expired: Counter,
    reaped: Counter,
    service_updates: Family<SingleLabel, Counter>,
    tag_check_runs: Family<SingleLabel, Counter>,
    tag_changes: Family<SingleLabel, Counter>,
}

impl LocalMetrics {
    pub(super) fn new() -> Self {
        let buckets: fn() -> Histogram = || Histogram::new(exponential_buckets(0.0005, 4.0, 9));
        Self {
            sync_duration: Family::new_with_constructor(buckets),
            sync_failures: Family::default(),
            writes: Counter::default(),
            refusals: Counter::default(),
            check_runs: Family::default(),
            check_duration: Family::new_with_constructor(buckets),
            checks_waiting: Gauge::default(),
            ttl_expired: Counter::default(),
            reaped: Counter::default(),
            service_updates: Family::default(),
            tag_check_runs: Family::default(),
            tag_changes: Family::default(),
        }
    }

    /// Registers the metrics defined in this module (`weft_agent_…`).
    pub(super) fn register_counters(&self, registry: &mut Registry) {
        registry.register(
            "weft_agent_sync_duration_seconds",
            "Time one anti-entropy round took",
            self.sync_duration.clone(),
        );
        registry.register(
            "weft_agent_sync_failures",
            "Anti-entropy rounds that failed to sync all entries with the catalog",
            self.sync_failures.clone(),
        );
        registry.register(
            "weft_agent_check_runs",
            "Runs of polled checks, by type and outcome",
            self.check_runs.clone(),
        );
        registry.register(
            "weft_agent_check_duration_seconds",
            "Time one run of a polled check took",
            self.check_duration.clone(),
        );
        registry.register(
            "weft_agent_checks_waiting",
            "Checks that are due but wait because too many are running",
            self.checks_waiting.clone(),
        );
        registry.register(
            "weft_agent_service_updates",
            "In-place updates of tags, metadata and weights, by outcome",
            self.service_updates.clone(),
        );
        registry.register(
            "weft_agent_tag_check_runs",
            "Runs of tag checks, by outcome",
            self.tag_check_runs.clone(),
        );
        registry.register(
            "weft_agent_tag_check_changes",
            "Tags that tag checks added or removed",
            self.tag_changes.clone(),
        );
        let counters = [
            (
                "weft_agent_sync_writes",
                "Catalog writes made by anti-entropy",
                &self.writes,
            ),
            (
                "weft_agent_sync_refusals",
                "Catalog writes of anti-entropy that were refused",
                &self.refusals,
            ),
            (
                "weft_agent_check_ttl_expired",
                "TTL checks that were not refreshed in time",
                &self.ttl_expired,
            ),
            (
                "weft_agent_services_reaped",
                "Services deregistered after being critical for too long",
                &self.reaped,
            ),
        ];
        for (name, help, counter) in counters {
            registry.register(name, help, counter.clone());
        }
    }

    pub(super) fn synced(&self, kind: SyncKind, took: Duration, ok: bool) {
        self.sync_duration
            .get_or_create(&SyncKindLabel { kind })
            .observe(took.as_secs_f64());
        if !ok {
            self.sync_failures
                .get_or_create(&SyncKindLabel { kind })
                .inc();
        }
    }

    pub(super) fn count_write(&self) {
        self.writes.inc();
    }

    pub(super) fn count_refusal(&self) {
        self.refusals.inc();
    }

    pub(super) fn record_check_run(
        &self,
        type_name: &'static str,
        outcome: &'static str,
        took: Duration,
    ) {
        let labels = [("type", type_name), ("outcome", outcome)];
        self.check_runs.get_or_create(&labels).inc();
        self.check_duration
            .get_or_create(&[("type", type_name)])
            .observe(took.as_secs_f64());
    }

    /// Counts a run of a tag check. These runs have their own counter, because a failure is the normal result on most
    /// instances.
    pub(super) fn record_tag_check_run(&self, outcome: &'static str) {
        self.tag_check_runs
            .get_or_create(&[("outcome", outcome)])
            .inc();
    }

    pub(super) fn count_tag_change(&self, change: &'static str) {
        self.tag_changes.get_or_create(&[("change", change)]).inc();
    }

    pub(super) fn count_update(&self, outcome: &'static str) {
        self.service_updates
            .get_or_create(&[("outcome", outcome)])
            .inc();
    }

    /// Counts a check that is due as waiting, until the returned guard is dropped.
    pub(super) fn check_waits(&self) -> WaitingCheckGuard {
        self.checks_waiting.inc();
        WaitingCheckGuard(self.checks_waiting.clone())
    }

    pub(super) fn expired(&self) {
        self.ttl_expired.inc();
    }

    pub(super) fn reaped(&self) {
        self.reaped.inc();
    }
}

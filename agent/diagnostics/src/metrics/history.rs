//! The history that an agent records for its checks and serves at `/v1/agent/history`.
//!
//! Defines which counters are recorded and for how long. The agent reads the counters and drives the sampling.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use weft_api::agent::history::{CounterSeries, RecentCounter};

/// Interval at which the agent reads its counters.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(15);
/// Grace period for a new instance to pass its health checks before it is reported.
pub const START_PERIOD: Duration = Duration::from_mins(1);
/// Counter of dropped gossip messages by `cause` and `sender`. It is not exported as a metric, because the number of
/// senders is unbounded.
pub const REFUSED_GOSSIP: &str = "refused_gossip";
/// Maximum number of series recorded per counter. Additional series are ignored.
const SERIES_MAX: usize = 512;

/// Counters of frequent events. Increases are retained for one minute.
const FREQUENT: &[&str] = &[
    "weft_acl_denied_total",
    "weft_acl_resolve_refused_total",
    "weft_audit_dropped_total",
    "weft_dns_queries_total",
    "weft_dns_refused_connections_total",
    "weft_gossip_members_refused_total",
    "weft_http_connections_refused_total",
    "weft_http_rate_limited_total",
    "weft_http_writes_refused_total",
    "weft_process_signs_of_life_missed_total",
    "weft_proxy_access_log_lost_total",
    "weft_proxy_handshakes_refused_total",
    "weft_proxy_spans_lost_total",
    "weft_raft_commit_duration_seconds_count",
    "weft_raft_commit_duration_seconds_sum",
    "weft_raft_log_write_duration_seconds_count",
    "weft_raft_log_write_duration_seconds_sum",
    "weft_raft_proposals_total",
    "weft_rpc_client_calls_total",
    "weft_rpc_client_failures_total",
    "weft_server_connections_refused_total",
    "weft_server_lease_reads_total",
    "weft_subscribe_refused_total",
    "weft_view_ended_total",
    "weft_xds_certificate_rejections_total",
];
/// Counters of infrequent events. Increases are retained for 15 minutes.
const RARE: &[&str] = &[
    REFUSED_GOSSIP,
    "weft_gossip_sync_failures_total",
    "weft_gossip_syncs_total",
    "weft_proxy_process_not_replaced_total",
    "weft_proxy_process_restarts_total",
    "weft_raft_leader_changes_total",
    "weft_server_state_mismatch_total",
    "weft_telemetry_pushes_total",
    "weft_view_damaged_files_total",
    "weft_view_mismatches_total",
    "weft_watch_handler_runs_total",
];

/// Values of counters since the agent started.
pub type CounterTotals = BTreeMap<CounterSeries, f64>;

/// Recent increases of the counters that checks use.
#[derive(Clone, Default)]
pub struct CounterHistory {
    series: BTreeMap<CounterSeries, SampledSeries>,
    has_samples: bool,
}

#[derive(Clone, Default)]
struct SampledSeries {
    total: f64,
    /// Increase per interval, newest first, with trailing zeros removed.
    increases: VecDeque<f64>,
}

impl CounterHistory {
    /// Returns `true` if the counter is recorded because a check uses it.
    #[must_use]
    pub fn records(name: &str) -> bool {
        retention(name).is_some()
    }

    /// Returns `true` if at least one sample has been recorded.
    #[must_use]
    pub const fn has_samples(&self) -> bool {
        self.has_samples
    }

    /// Records the increase of each counter since the previous sample and starts a new interval.
    pub fn sample(&mut self, totals: &CounterTotals) {
        self.has_samples = true;
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (series, _) in totals.iter().filter(|(_, total)| **total > 0.0) {
            let count = counts.entry(&series.name).or_default();
            *count += 1;
            if *count <= SERIES_MAX {
                self.series.entry(series.clone()).or_default();
            }
        }
        self.series.retain(|series, sampled| {
            let total = totals.get(series).copied().unwrap_or_default();
            // Clamp to zero, because proxy counters are reset when the proxy process restarts.
            sampled
                .increases
                .push_front((total - sampled.total).max(0.0));
            sampled.total = total;
            sampled
                .increases
                .truncate(retention(&series.name).map_or(0, intervals));
            while sampled.increases.back() == Some(&0.0) {
                sampled.increases.pop_back();
            }
            total > 0.0 || !sampled.increases.is_empty()
        });
    }

    /// Returns the recent increases, including the current partial interval up to `totals`.
    #[must_use]
    pub fn until(&self, totals: &CounterTotals) -> Vec<RecentCounter> {
        let mut current = self.clone();
        current.sample(totals);
        let risen = current
            .series
            .into_iter()
            .filter(|(_, sampled)| !sampled.increases.is_empty());
        risen
            .map(|(series, sampled)| RecentCounter {
                series,
                increases: sampled.increases.into(),
            })
            .collect()
    }
}

/// Returns how long the increases of a counter are retained, or `None` if the counter is not recorded.
pub(super) fn retention(name: &str) -> Option<Duration> {
    if FREQUENT.contains(&name) {
        Some(Duration::from_mins(1))
    } else {
        RARE.contains(&name).then_some(Duration::from_mins(15))
    }
}

/// Returns the number of whole sample intervals in `period`.
pub(super) fn intervals(period: Duration) -> usize {
    usize::try_from(period.as_secs() / SAMPLE_INTERVAL.as_secs()).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(labels: std::ops::Range<usize>, total: f64) -> CounterTotals {
        let series = |label: usize| CounterSeries {
            name: FREQUENT[0].to_owned(),
            labels: [("label".to_owned(), label.to_string())].into(),
        };
        labels.map(|label| (series(label), total)).collect()
    }

    #[test]
    fn increase_is_visible_immediately_and_expires_after_one_minute() {
        let mut history = CounterHistory::default();
        let now = totals(0..1, 86.0);
        for age in 0..4 {
            assert_eq!(history.until(&now)[0].increases[age..], [86.0]);
            history.sample(&now);
        }
        assert!(history.until(&now).is_empty());
        assert!(history.until(&totals(0..1, 3.0)).is_empty(), "a reset");
        assert_eq!(history.until(&totals(0..1, 88.0))[0].increases, [2.0]);
    }

    #[test]
    fn series_count_is_capped_and_idle_series_are_removed() {
        let mut history = CounterHistory::default();
        history.sample(&totals(0..2 * SERIES_MAX, 1.0));
        assert_eq!(history.series.len(), SERIES_MAX);
        (0..4).for_each(|_| history.sample(&CounterTotals::new()));
        assert!(history.series.is_empty());
    }
}

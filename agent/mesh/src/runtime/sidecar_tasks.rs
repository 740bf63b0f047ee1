//! Stores the data reported by this node's sidecar tasks (ADR 53).
//!
//! Tracks each task's counters, which are retained after it exits, and its applied plan. Reports are validated by
//! [`super::sidecar_connection`].

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use weft_proto::v1;
use weft_proxy::observe::telemetry::ProxyMetrics;

use super::envoy::ExternalPlan;
use crate::observe::history::TrafficHistory;

/// A probe for a sidecar task to run, and the channel for its result.
pub struct RequestedProbe {
    pub request: v1::ProbeRequest,
    pub result: oneshot::Sender<v1::ProbeResult>,
}

/// The most recent process that connected for a proxy.
pub(crate) struct SidecarTask {
    run_id: String,
    pub(crate) version: String,
    pub(crate) uptime: Duration,
    pub(crate) metrics: ProxyMetrics,
    /// True if `metrics` includes counts from before the process connected to this agent, which cannot be assigned to
    /// an interval.
    has_earlier_counts: bool,
    /// The plan that the task has applied, if it was applied without faults.
    pub(crate) applied: Option<ExternalPlan>,
    /// Sends probes to the task. The channel closes when the task disconnects.
    pub(crate) probes: mpsc::Sender<RequestedProbe>,
}

#[derive(Default)]
pub(crate) struct SidecarTasks(Mutex<KnownSidecarTasks>);

#[derive(Default)]
struct KnownSidecarTasks {
    by_proxy_id: BTreeMap<String, SidecarTask>,
    /// The summed counters of all exited tasks, so that this node's counters never decrease.
    ended: ProxyMetrics,
    has_ended_changed: bool,
}

impl KnownSidecarTasks {
    fn end(&mut self, task: SidecarTask) {
        self.ended.add_ended(task.metrics);
        self.has_ended_changed = true;
    }
}

impl SidecarTasks {
    /// Registers a new connection with the current counters of its process. Replaces any previous connection for the
    /// same proxy.
    pub(crate) fn begin(
        &self,
        hello: &v1::SidecarHello,
        metrics: ProxyMetrics,
        probes: mpsc::Sender<RequestedProbe>,
    ) {
        let mut known = self.0.lock();
        let has_earlier_counts = match known.by_proxy_id.remove(&hello.proxy_id) {
            Some(same) if same.run_id == hello.run_id => same.has_earlier_counts,
            other => {
                other.into_iter().for_each(|task| known.end(task));
                hello.has_plan
            }
        };
        let task = SidecarTask {
            run_id: hello.run_id.clone(),
            version: hello.version.clone(),
            uptime: Duration::ZERO,
            metrics,
            has_earlier_counts,
            applied: None,
            probes,
        };
        known.by_proxy_id.insert(hello.proxy_id.clone(), task);
    }

    /// Updates the state of a task. Does nothing if another process has replaced it.
    pub(crate) fn update(&self, hello: &v1::SidecarHello, change: impl FnOnce(&mut SidecarTask)) {
        let mut known = self.0.lock();
        if let Some(task) = known
            .by_proxy_id
            .get_mut(&hello.proxy_id)
            .filter(|task| task.run_id == hello.run_id)
        {
            change(task);
        }
    }

    /// Calls `read` on the task for the proxy `id`. Returns `None` if no task is connected.
    pub(crate) fn connected<T>(&self, id: &str, read: impl FnOnce(&SidecarTask) -> T) -> Option<T> {
        self.0
            .lock()
            .by_proxy_id
            .get(id)
            .filter(|task| !task.probes.is_closed())
            .map(read)
    }

    /// Adds the counters of all tasks to `sum`. Counts that predate the current interval are excluded from `history`.
    pub(crate) fn add_counts(&self, sum: &mut ProxyMetrics, history: &mut TrafficHistory) {
        let mut known = self.0.lock();
        for task in known.by_proxy_id.values_mut() {
            if std::mem::take(&mut task.has_earlier_counts) {
                history.skip(&task.metrics);
            }
            sum.add(&task.metrics);
        }
        if std::mem::take(&mut known.has_ended_changed) {
            history.skip(&known.ended);
        }
        sum.add(&known.ended);
    }

    /// Removes the tasks of proxies that are no longer registered, retaining their counters.
    pub(crate) fn keep(&self, is_registered: impl Fn(&str) -> bool) {
        let mut known = self.0.lock();
        let removed: Vec<_> = known
            .by_proxy_id
            .extract_if(.., |id, _| !is_registered(id))
            .collect();
        for (_, task) in removed {
            known.end(task);
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_proxy::observe::telemetry::{ServicePair, TrafficDirection};

    use super::*;

    fn counts(requests: u64) -> ProxyMetrics {
        let pair = ServicePair {
            direction: TrafficDirection::Outbound,
            source: "web".into(),
            destination: "db".into(),
            instance: "web-proxy".into(),
        };
        let mut metrics = ProxyMetrics::default();
        for _ in 0..requests {
            metrics.answered(&pair, 200, None, Duration::ZERO, (0, 0));
        }
        metrics
    }

    #[test]
    fn requests_are_counted_once_and_totals_never_decrease() {
        let tasks = SidecarTasks::default();
        let mut history = TrafficHistory::default();
        history.end_interval(Duration::ZERO, &ProxyMetrics::default());
        // Returns the total request count and the count recorded in the history.
        let mut request_counts = || {
            let mut sum = ProxyMetrics::default();
            tasks.add_counts(&mut sum, &mut history);
            history.end_interval(Duration::ZERO, &sum);
            let (_, recent) = history.traffic_within(Duration::MAX, Duration::ZERO, &sum);
            [sum.pairs(), &recent].map(|pairs| {
                pairs
                    .values()
                    .map(|counts| counts.requests.count())
                    .sum::<u64>()
            })
        };
        let hello = |run: &str, has_plan| v1::SidecarHello {
            proxy_id: "web-proxy".to_owned(),
            run_id: run.to_owned(),
            has_plan,
            ..v1::SidecarHello::default()
        };
        let (probes, _receiver) = mpsc::channel(1);
        tasks.begin(&hello("old", true), counts(100), probes.clone());
        assert_eq!(request_counts(), [100, 0], "it ran before this agent");
        tasks.begin(&hello("old", true), counts(103), probes.clone());
        assert_eq!(request_counts(), [103, 3], "it has connected again");
        tasks.begin(&hello("new", false), counts(0), probes);
        tasks.update(&hello("old", true), |task| task.metrics = counts(500));
        tasks.update(&hello("new", false), |task| task.metrics = counts(2));
        assert_eq!(request_counts(), [105, 5], "it was restarted");
        tasks.keep(|_| false);
        assert_eq!(request_counts(), [105, 5], "it was deregistered");
    }
}

//! Runs the diagnostics on demand for API requests, including Prometheus scrapes.
//!
//! Results are cached briefly and exported as a metric. No check runs unless a request needs it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use weft_diagnostics::{FactSource, FindingScope};
use weft_http::AgentDiagnostics;
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::history_recorder::HistoryRecorder;

/// Time for which a completed run's result is served without starting a new run.
const RESULT_TTL: Duration = Duration::from_secs(3);
/// Maximum age of a result that is served while a new run is still in progress.
const STALE_RESULT_MAX_AGE: Duration = Duration::from_secs(30);
/// Maximum times to wait for a run to complete. They must remain below the Prometheus scrape timeout of 10 s.
const PASSIVE_WAIT: Duration = Duration::from_secs(4);
const CLUSTER_WAIT: Duration = Duration::from_secs(1);

type FindingList = Arc<[v1::ObservedFinding]>;

pub(crate) struct RequestedFindings {
    facts: Arc<dyn FactSource>,
    recorder: Arc<HistoryRecorder>,
    clock: Arc<dyn Clock>,
    passive: Arc<LatestRun>,
    cluster: Arc<LatestRun>,
    /// Number of findings, labelled by `check` and `status`.
    problems: Family<[(&'static str, String); 2], Gauge>,
    is_known: Gauge,
}

#[derive(Default)]
struct LatestRun {
    /// Latest findings and the monotonic time at which their run completed.
    result: watch::Sender<Option<(Duration, FindingList)>>,
    task: Mutex<Option<tokio::task::JoinHandle<()>>>,
}

impl RequestedFindings {
    pub(crate) fn new(
        facts: Arc<dyn FactSource>,
        recorder: Arc<HistoryRecorder>,
        clock: Arc<dyn Clock>,
        registry: &mut Registry,
    ) -> Self {
        let problems = Family::default();
        let is_known = Gauge::default();
        registry.register(
            "weft_check_findings",
            "Problems that weft check finds on this agent, and on the leader those of the cluster, by check and status: warning, critical",
            problems.clone(),
        );
        registry.register(
            "weft_check_findings_known",
            "1 if weft_check_findings is up to date, else 0",
            is_known.clone(),
        );
        Self {
            facts,
            recorder,
            clock,
            passive: Arc::default(),
            cluster: Arc::default(),
            problems,
            is_known,
        }
    }

    async fn current(
        &self,
        latest: &Arc<LatestRun>,
        scope: FindingScope,
        wait: Duration,
    ) -> Option<FindingList> {
        let mut results = latest.result.subscribe();
        let within = |age: Duration| {
            let result = latest.result.borrow().clone();
            result
                .filter(|(ended, _)| self.clock.monotonic() <= *ended + age)
                .map(|(_, found)| found)
        };
        if let Some(found) = within(RESULT_TTL) {
            return Some(found);
        }
        {
            // Run the diagnostics in a separate task, so that the run continues after the waiting requests time out.
            let mut task = latest.task.lock();
            if task
                .as_ref()
                .is_none_or(tokio::task::JoinHandle::is_finished)
            {
                let facts = self.facts.clone();
                let clock = self.clock.clone();
                let latest = latest.clone();
                *task = Some(tokio::spawn(async move {
                    let found = weft_diagnostics::findings(&*facts, &*clock, scope).await;
                    latest
                        .result
                        .send_replace(Some((clock.monotonic(), found.into())));
                }));
            }
        }
        let _ = tokio::time::timeout(wait, results.changed()).await;
        within(STALE_RESULT_MAX_AGE)
    }
}

#[async_trait]
impl AgentDiagnostics for RequestedFindings {
    fn history(&self, is_visible: &dyn Fn(&str) -> bool) -> serde_json::Value {
        serde_json::to_value(self.recorder.history(is_visible)).unwrap_or_default()
    }

    async fn passive_findings(&self) -> Option<FindingList> {
        let found = self
            .current(&self.passive, FindingScope::Passive, PASSIVE_WAIT)
            .await;
        let all = found.as_deref().unwrap_or_default();
        self.problems.clear();
        for finding in all {
            let count = all.iter().filter(|other| other.id == finding.id).count();
            let labels = [
                ("check", finding.id.clone()),
                ("status", finding.status.clone()),
            ];
            self.problems
                .get_or_create(&labels)
                .set(count.try_into().unwrap_or(i64::MAX));
        }
        self.is_known.set(found.is_some().into());
        found
    }

    async fn cluster_findings(&self) -> Option<FindingList> {
        self.current(&self.cluster, FindingScope::Cluster, CLUSTER_WAIT)
            .await
    }
}

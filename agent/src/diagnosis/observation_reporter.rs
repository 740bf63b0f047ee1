//! Reports this node's observations for as long as a server requests them (ADR 33).
//!
//! This module schedules the reports and handles failed deliveries. The observations themselves come from the mesh and
//! the diagnostics. The reporter is idle while no server requests reports.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weft_cluster::{ObservationDemands, ObservationSink};
use weft_containers::ContainerStatuses;
use weft_diagnostics::FactSource;
use weft_mesh::{NodeMesh, ReportPosition, ServerClock};
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::probes::{NodeProber, ProbeResults};
use super::traffic_recorder::TrafficRecorder;

/// Interval between periodic reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum delay before sending an early report with updates, such as tapped requests. Also the interval for polling
/// the mesh for tapped requests and for checking whether the proxies have applied the requested index.
const UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which the mesh is checked for failed requests.
const FAILURES_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a failed report.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Delay between diagnostics runs.
const FINDINGS_INTERVAL: Duration = Duration::from_secs(4);
/// Timeout for a diagnostics run.
const FINDINGS_TIMEOUT: Duration = Duration::from_secs(30);

/// The `outcome` label, which is either `sent` or `failed`.
type ReportOutcomeLabel = [(&'static str, &'static str); 1];

/// Metrics for observation reports.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReporterMetrics {
    reports: Family<ReportOutcomeLabel, Counter>,
}

impl ReporterMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_agent_reports",
            "Reports of this node's observations to a server, by outcome: sent, failed",
            self.reports.clone(),
        );
    }

    fn count(&self, outcome: &'static str) {
        self.reports.get_or_create(&[("outcome", outcome)]).inc();
    }
}

/// Reports the observations of this node.
pub(crate) struct ObservationReporter {
    pub(crate) node_name: String,
    pub(crate) sink: Arc<dyn ObservationSink>,
    pub(crate) mesh: NodeMesh,
    /// Source of the facts that the diagnostics evaluate. An agentless sidecar has no such source, and reports no
    /// findings.
    pub(crate) facts: Option<Arc<dyn FactSource>>,
    pub(crate) containers: ContainerStatuses,
    pub(crate) prober: NodeProber,
    pub(crate) history: TrafficRecorder,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: ReporterMetrics,
}

impl ObservationReporter {
    /// Records the traffic history, and sends reports whenever a server requests them, until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::join!(
            self.history.run(&stop),
            stop.run_until_cancelled(self.serve_demands())
        );
    }

    async fn serve_demands(&self) {
        let mut demands = self.sink.demands();
        while wait_for(&mut demands, Option::is_some).await {
            let findings = CurrentFindings::default();
            let mut ended = demands.clone();
            let may_follow = tokio::select! {
                biased;
                may_follow = wait_for(&mut ended, Option::is_none) => may_follow,
                () = self.send_reports(demands.clone(), &findings) => true,
                () = self.refresh_findings(demands.clone(), &findings) => true,
                () = self.prober.run(&self.node_name, demands.clone(), &findings.probes) => true,
            };
            self.mesh.set_taps(&[]);
            if !may_follow {
                return;
            }
        }
    }

    /// Sends reports until the server stops requesting them.
    async fn send_reports(&self, mut demands: ObservationDemands, findings: &CurrentFindings) {
        let mut schedule = ReportSchedule::default();
        let mut receiver: Option<ReportReceiver> = None;
        loop {
            let Some(demand) = demands.borrow_and_update().clone() else {
                return;
            };
            self.mesh.set_taps(&demand.taps);
            let now = self.clock.monotonic();
            let server = ServerClock::new(demand.server_time_millis, now);
            let to = receiver.get_or_insert_with(|| ReportReceiver::new(server));
            if to.clock.is_behind(server) {
                // The local estimate of the server clock was behind. Time steps based on the old estimate do not align
                // with the corrected clock, so resend everything.
                *to = ReportReceiver::new(server);
            }
            let has_requests = self.mesh.has_tapped_requests(&to.position);
            let is_settling = !to.position.has_settled(demand.settle_index);
            if demand.reports && self.mesh.has_new_failures(&to.position) {
                schedule.note_failure(now);
            }
            to.answered.retain(|query| demand.histories.contains(query));
            let query = demand
                .histories
                .iter()
                .find(|query| !to.answered.contains(query));
            let mut is_due = query.is_some() || schedule.is_due(now, &demand, has_requests);
            if !is_due && is_settling {
                let index = demand.settle_index;
                self.mesh.wait_until_applied(index).await;
                is_due = self.mesh.has_settled_since(&to.position, index);
            }
            if is_due {
                let has_arrived = self.send_report(to, findings, query).await;
                schedule.reported(self.clock.monotonic());
                if !has_arrived {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    schedule.has_updates = true;
                }
                continue;
            }
            let is_waiting = is_settling || schedule.has_updates || !demand.taps.is_empty();
            let wait = if is_waiting {
                UPDATE_INTERVAL
            } else {
                schedule.rest(now).clamp(UPDATE_INTERVAL, FAILURES_INTERVAL)
            };
            tokio::select! {
                changed = demands.changed() => if changed.is_err() {
                    return;
                },
                () = findings.changed.notified() => schedule.has_updates = true,
                () = findings.probes.changed.notified() => schedule.last = None,
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Sends a report and returns `true` if it was delivered. The report includes the answer to `query`.
    async fn send_report(
        &self,
        to: &mut ReportReceiver,
        findings: &CurrentFindings,
        query: Option<&v1::HistoryQuery>,
    ) -> bool {
        // Trigger a reconciliation to confirm that the proxies are up to date, even if nothing has changed recently.
        self.mesh.wait_until_applied(0).await;
        // Collect the probe results before the traffic, so that the reported traffic covers the time of every probe.
        let probes = findings.probes.finished();
        let found = findings.found.lock().clone();
        let observing = self.mesh.observe(&*self.clock, to.clock, &to.position);
        let (report, position) = observing.await;
        let mut report = v1::NodeReport {
            node_name: self.node_name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            are_findings_pending: found.is_none(),
            findings: found.unwrap_or_default(),
            probes,
            closed_containers: self.containers.closed(),
            stopped_scopes: self.containers.stopped_scopes().into_iter().collect(),
            keeps_history: true,
            ..report
        };
        if to.position.is_initial() {
            self.history.add_earlier_traffic(&mut report).await;
        }
        if let Some(query) = query {
            report.history = Some(
                self.history
                    .answer(query.clone(), report.clock_ahead_millis)
                    .await,
            );
        }
        // Detect clock skew here, because gossip would need a full round of probes to detect it.
        if let Some(detail) = weft_explain::clock_fault(&report) {
            let finding = weft_diagnostics::clock_finding(&self.node_name, detail);
            // Replace the existing clock findings, because a node with a skewed clock sees every other clock as wrong.
            report.findings.retain(|other| other.id != finding.id);
            report.findings.push(finding);
        }
        let settled_index = report.settled_index;
        let steps = report.steps.len();
        match self.sink.report(report).await {
            Ok(()) => {
                tracing::debug!(
                    settled_index,
                    steps,
                    "reported the observations of this node"
                );
                self.metrics.count("sent");
                to.position = position;
                to.answered.extend(query.cloned());
                true
            }
            Err(error) => {
                tracing::debug!(%error, "could not report the observations of this node");
                self.metrics.count("failed");
                // It is unknown which data the server received, so the next report starts from the beginning.
                *to = ReportReceiver::new(to.clock);
                false
            }
        }
    }

    /// Runs the diagnostics periodically while reports are requested.
    async fn refresh_findings(&self, mut demands: ObservationDemands, findings: &CurrentFindings) {
        let reports = |demand: &Option<Arc<v1::ObservationDemand>>| {
            demand.as_ref().is_some_and(|demand| demand.reports)
        };
        let Some(facts) = &self.facts else {
            findings.replace(Vec::new());
            return std::future::pending().await;
        };
        while wait_for(&mut demands, reports).await {
            let finding = weft_diagnostics::findings(
                &**facts,
                &*self.clock,
                weft_diagnostics::FindingScope::Machine,
            );
            match tokio::time::timeout(FINDINGS_TIMEOUT, finding).await {
                Ok(found) => findings.replace(found),
                Err(_) => {
                    tracing::debug!(limit = ?FINDINGS_TIMEOUT, "the diagnostics take too long")
                }
            }
            tokio::time::sleep(FINDINGS_INTERVAL).await;
        }
    }
}

/// Waits until the current demand satisfies `predicate`. Returns `false` if the channel was closed because the agent's
/// server or client role has stopped.
async fn wait_for(
    demands: &mut ObservationDemands,
    predicate: impl FnMut(&Option<Arc<v1::ObservationDemand>>) -> bool,
) -> bool {
    demands.wait_for(predicate).await.is_ok()
}

/// Latest results of the diagnostics and the probes.
#[derive(Default)]
struct CurrentFindings {
    /// Findings of the latest diagnostics run, or `None` until the first run completes.
    found: Mutex<Option<Vec<v1::ObservedFinding>>>,
    probes: ProbeResults,
    changed: Notify,
}

impl CurrentFindings {
    fn replace(&self, found: Vec<v1::ObservedFinding>) {
        let mut current = self.found.lock();
        if current.as_ref() != Some(&found) {
            *current = Some(found);
            self.changed.notify_one();
        }
    }
}

/// State of the server that receives the reports: its clock and the data already sent to it.
struct ReportReceiver {
    clock: ServerClock,
    position: ReportPosition,
    answered: Vec<v1::HistoryQuery>,
}

impl ReportReceiver {
    fn new(clock: ServerClock) -> Self {
        Self {
            clock,
            position: ReportPosition::default(),
            answered: Vec::new(),
        }
    }
}

/// Decides when the next report is due. The report sent once the proxies have applied the requested index is triggered
/// separately.
#[derive(Default)]
struct ReportSchedule {
    /// Time of the last report, on the monotonic clock.
    last: Option<Duration>,
    /// True if the findings have changed since the last report, or if the last report was not delivered.
    has_updates: bool,
    /// Time at which a failed request last triggered an early report.
    last_early_report: Option<Duration>,
}

impl ReportSchedule {
    fn is_due(&self, now: Duration, demand: &v1::ObservationDemand, has_requests: bool) -> bool {
        let is_regular = demand.reports || demand.settle_index > 0;
        let Some(last) = self.last else {
            return is_regular || has_requests;
        };
        let elapsed = now.saturating_sub(last);
        (is_regular && elapsed >= REPORT_INTERVAL)
            || ((has_requests || self.has_updates) && elapsed >= UPDATE_INTERVAL)
    }

    /// Schedules an early report for a failed request, at most once per report interval. Further failures are included
    /// in the periodic reports.
    fn note_failure(&mut self, now: Duration) {
        let is_recent = |at| now.saturating_sub(at) < REPORT_INTERVAL;
        if !self.last_early_report.is_some_and(is_recent) {
            self.last_early_report = Some(now);
            self.has_updates = true;
        }
    }

    fn reported(&mut self, now: Duration) {
        *self = Self {
            last: Some(now),
            has_updates: false,
            last_early_report: self.last_early_report,
        };
    }

    /// Returns the time until the next periodic report.
    fn rest(&self, now: Duration) -> Duration {
        let next = self.last.map_or(now, |last| last + REPORT_INTERVAL);
        next.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use async_trait::async_trait;
    use serde_json::Value;
    use tokio::sync::watch;
    use weft_cluster::ReadError;
    use weft_proto::ids::UnixMillis;

    use super::*;

    /// A clock backed by tokio's time source, which the tests pause.
    struct PausedClock(tokio::time::Instant);

    impl Clock for PausedClock {
        fn monotonic(&self) -> Duration {
            self.0.elapsed()
        }

        fn wall(&self) -> UnixMillis {
            UnixMillis(0)
        }
    }

    struct NoFacts;

    #[async_trait]
    impl FactSource for NoFacts {
        async fn get(&self, path: &str, _query: &[(&str, &str)]) -> Result<Value, String> {
            Err(format!("no response to {path}"))
        }

        fn is_local(&self) -> bool {
            false
        }
    }

    /// Records the server time of each report, in seconds.
    #[derive(Default)]
    struct ReportRecorder {
        demands: watch::Sender<Option<Arc<v1::ObservationDemand>>>,
        times: Mutex<Vec<u64>>,
        is_down: AtomicBool,
    }

    #[async_trait]
    impl ObservationSink for ReportRecorder {
        fn demands(&self) -> ObservationDemands {
            self.demands.subscribe()
        }

        async fn report(&self, report: v1::NodeReport) -> Result<(), ReadError> {
            assert_eq!(report.node_name, "n1");
            self.times.lock().push(report.server_time_millis / 1_000);
            if self.is_down.load(Ordering::SeqCst) {
                Err(ReadError::Unreachable("down".to_owned()))
            } else {
                Ok(())
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reports_are_sent_only_while_requested() {
        let sink = Arc::new(ReportRecorder::default());
        let clock = Arc::new(PausedClock(tokio::time::Instant::now()));
        let reporter = ObservationReporter {
            history: TrafficRecorder::new(NodeMesh::new(), clock.clone(), None),
            node_name: "n1".to_owned(),
            sink: sink.clone(),
            mesh: NodeMesh::new(),
            facts: Some(Arc::new(NoFacts)),
            containers: ContainerStatuses::default(),
            prober: NodeProber {
                mesh: NodeMesh::new(),
                access: weft_acl::AccessControl::disabled(),
                dns: None,
                own_dns_name: String::new(),
            },
            clock,
            metrics: ReporterMetrics::default(),
        };
        let stop = CancellationToken::new();
        let running = tokio::spawn(reporter.run(stop.clone()));
        let times_within = async |millis: u64| {
            tokio::time::sleep(Duration::from_millis(millis)).await;
            std::mem::take(&mut *sink.times.lock())
        };
        // The mesh is not running, so it never reaches this index.
        let demand = |server_time_millis| v1::ObservationDemand {
            server_time_millis,
            settle_index: 1,
            ..v1::ObservationDemand::default()
        };
        assert!(times_within(60_000).await.is_empty());
        sink.demands.send_replace(Some(Arc::new(demand(1_000_000))));
        assert_eq!(times_within(12_000).await, [1_000, 1_005, 1_010]);
        sink.demands.send_replace(None);
        assert!(times_within(60_000).await.is_empty());
        sink.is_down.store(true, Ordering::SeqCst);
        sink.demands.send_replace(Some(Arc::new(demand(2_000_000))));
        assert_eq!(times_within(2_500).await.len(), 3, "one a second");
        stop.cancel();
        running.await.unwrap();
    }

    #[test]
    fn tapped_requests_trigger_early_report() {
        let at = Duration::from_millis;
        let regular = v1::ObservationDemand {
            reports: true,
            ..v1::ObservationDemand::default()
        };
        let only_taps = v1::ObservationDemand::default();
        let mut schedule = ReportSchedule::default();
        assert!(schedule.is_due(at(0), &regular, false));
        assert!(!schedule.is_due(at(0), &only_taps, false));
        schedule.reported(at(1_000));
        for (now, has_requests, expected) in [
            (1_499, true, [false, false]),
            (1_500, true, [true, true]),
            (5_999, false, [false, false]),
            (6_000, false, [true, false]),
        ] {
            let due = [&regular, &only_taps];
            let due = due.map(|demand| schedule.is_due(at(now), demand, has_requests));
            assert_eq!(due, expected, "{now}");
        }
        schedule.has_updates = true;
        assert!(schedule.is_due(at(1_500), &regular, false));
        schedule.reported(at(2_000));
        schedule.note_failure(at(3_000));
        assert!(schedule.is_due(at(3_000), &regular, false));
        schedule.reported(at(3_000));
        schedule.note_failure(at(4_000));
        assert!(
            !schedule.is_due(at(4_000), &regular, false),
            "one in five seconds"
        );
    }
}

//! What this node reports to its server while the cluster is being observed (ADR 33).
//!
//! Owns: the content of a report, and what is left out because the server has it.
//! Never: decides when to report, or sends anything.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_base::saturating_millis;
use weft_catalog::mesh::is_of_nomad;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proxy::data_plane::probe::probe_upstream;
use weft_proxy::egress::OutsideCalls;
use weft_proxy::observe::telemetry::{PairMetrics, ServicePair, TrafficDirection};

use super::history::KEPT;
use super::observed_requests::WallClockShift;
use super::server_clock::ServerClock;
use super::status::{ProxyStatus, UpstreamStatus};
use super::traffic_steps::{self, CallTotals};
use crate::NodeMesh;
use crate::problem::ProxyProblem;
use crate::state::ReconciledIndex;

/// A later time is from before the machine's clock was set back, in milliseconds from now.
const FUTURE_MILLIS_MAX: u64 = 10_000;
/// Longest wait for a reconciliation.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for a probe by a sidecar task.
const TASK_PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of pairs of services in the list of calls; the most frequent ones are kept.
const CALLS_MAX: usize = 1_000;

/// How much of this node's observations a server has. The default: nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportPosition {
    /// Number of the first traffic step that may have changed since.
    first_step: u64,
    /// Highest number of a tapped request.
    last_tapped: u64,
    /// Highest number of a failed request.
    last_failed: u64,
    /// How far the proxies follow the catalog.
    settled: ReconciledIndex,
}

impl ReportPosition {
    /// Whether the server knows that all proxies of this node have applied everything up to `index`.
    #[must_use]
    pub fn has_settled(&self, index: u64) -> bool {
        self.settled.settled >= index
    }
}

/// The software that runs the proxies.
struct ProxyRuntimeInfo {
    version: String,
    uptime: Duration,
}

impl NodeMesh {
    /// Makes the proxies record the requests that one of `taps` selects. An empty list ends it.
    pub fn set_taps(&self, taps: &[v1::RequestTap]) {
        let requests = &self.state.requests;
        {
            let mut current = requests.taps.lock();
            if **current == *taps {
                return;
            }
            *current = taps.into();
        }
        if taps.is_empty() {
            self.state.records.observed.forget_tapped();
        }
        requests.changed.notify_one();
    }

    /// Whether a tap has selected requests that a server with this position does not have.
    #[must_use]
    pub fn has_tapped_requests(&self, position: &ReportPosition) -> bool {
        self.state.records.observed.has_tapped(position.last_tapped)
    }

    /// Whether there are failed requests that the server does not have.
    #[must_use]
    pub fn has_new_failures(&self, position: &ReportPosition) -> bool {
        let requests = &self.state.records.observed;
        requests.has_failed_since(position.last_failed)
    }

    /// Whether more proxies have applied everything up to `index` than a server with this position knows.
    #[must_use]
    pub fn has_settled_since(&self, position: &ReportPosition, index: u64) -> bool {
        let now = self.state.requests.rounds.borrow();
        now.has_advanced(&position.settled, index)
    }

    /// Brings the catalog on this node up to `index`, and the proxies up to the catalog. They stay behind if data is
    /// missing or if it takes too long; and so does a proxy with a fault.
    pub async fn settle(&self, index: u64) {
        let Some(catalog) = self.state.control.catalog.get() else {
            return;
        };
        catalog.catch_up(index).await;
        let complete = catalog.complete_index();
        let requests = &self.state.requests;
        let mut rounds = requests.rounds.subscribe();
        if rounds.borrow().settled < complete {
            requests.changed.notify_one();
            let reconciled = rounds.wait_for(|round| round.read >= complete);
            let _ = tokio::time::timeout(RECONCILE_TIMEOUT, reconciled).await;
        }
    }

    /// The observations of this node that a server with this position does not have, and its position with them. Name
    /// and version of the agent and its diagnostics are left to the caller.
    pub async fn observe(
        &self,
        clock: &dyn Clock,
        server: ServerClock,
        position: &ReportPosition,
    ) -> (v1::NodeReport, ReportPosition) {
        self.refresh_telemetry().await;
        let now = clock.monotonic();
        let server_now = server.at(now);
        let runtime = self.runtime_info(now);
        let uptime = saturating_millis(runtime.uptime);
        let started = server_now.saturating_sub(uptime);
        let observed = &self.state.observed;
        let mesh_started = self.state.control.started_at.get().copied();
        let (mut steps, first_step, known_since, (calls, outside_calls)) = {
            let telemetry = observed.telemetry.lock();
            let history = observed.history.lock();
            // Before the first interval there was no proxy.
            let begins_at = history.begins_at().or(mesh_started).unwrap_or(now);
            let known_since = begins_at.max(now.saturating_sub(KEPT));
            let first = traffic_steps::step_number(server, known_since);
            let first = first.max(position.first_step);
            (
                traffic_steps::traffic_steps(&history, &telemetry, now, server, first),
                traffic_steps::first_open_step(&history, now, server),
                known_since,
                (
                    observed_calls(telemetry.pairs(), started),
                    observed_outside_calls(&telemetry.outside, started),
                ),
            )
        };
        let shift = WallClockShift {
            machine_now: clock.wall().get(),
            server_now,
        };
        for counts in steps
            .iter_mut()
            .flat_map(|step| &mut step.calls)
            .filter(|counts| counts.last_success_millis > 0)
        {
            let at = shift.of_server(counts.last_success_millis);
            counts.last_success_millis = if at <= server_now + FUTURE_MILLIS_MAX {
                at
            } else {
                0
            };
        }
        let requests = &self.state.records.observed;
        let tapped = requests.take_tapped(position.last_tapped, shift);
        let refusals = requests.failures(shift);
        let settled = self.state.requests.rounds.borrow().clone();
        let proxies = self.status();
        traffic_steps::keep_clients_of_gateways(&mut steps, &proxies);
        let proxies = proxies.iter().map(|row| {
            let settled = settled.settled_proxies.get(&row.id);
            let of_task = self
                .state
                .sidecar_tasks
                .connected(&row.id, |task| ProxyRuntimeInfo {
                    version: task.version.clone(),
                    uptime: task.uptime,
                });
            let runtime = if row.run_by.is_empty() {
                Some(&runtime)
            } else {
                of_task.as_ref()
            };
            observed_proxy(row, runtime, settled.copied().unwrap_or_default())
        });
        let proxies = proxies.collect();
        let settled_index = settled.settled;
        let next = ReportPosition {
            settled,
            first_step,
            last_failed: refusals.last().map_or(0, |request| request.number),
            last_tapped: tapped
                .last()
                .map_or(position.last_tapped, |request| request.number),
        };
        let mut report = v1::NodeReport {
            server_time_millis: server_now,
            clock_ahead_millis: shift.machine_now.wrapping_sub(server_now).cast_signed(),
            traffic_since_millis: server.at(known_since),
            steps,
            proxies,
            refusals,
            tapped,
            settled_index,
            calls,
            outside_calls,
            ..v1::NodeReport::default()
        };
        report
            .refusals
            .retain(|request| request.began_millis <= server_now + FUTURE_MILLIS_MAX);
        report.is_complete = traffic_steps::has_all_traffic(&report);
        (report, next)
    }

    /// Tries how far calls of `source` to `destination` get. Without a proxy of `source` here, there are no attempts.
    pub async fn probe(&self, source: &str, destination: &str) -> v1::ProbeResult {
        let observed = &self.state.observed;
        let plan = observed
            .plans
            .lock()
            .values()
            .map(|(plan, _)| plan)
            .filter(|plan| plan.name.eq_ignore_ascii_case(source))
            .filter(|plan| self.can_probe_from(plan.registration()))
            .max_by_key(|plan| plan.upstreams.len())
            .cloned();
        let Some(plan) = plan else {
            return v1::ProbeResult::default();
        };
        if let Some(task) = self
            .state
            .sidecar_tasks
            .connected(plan.registration(), |task| task.probes.clone())
        {
            let request = v1::ProbeRequest {
                source: source.to_owned(),
                destination: destination.to_owned(),
                ..v1::ProbeRequest::default()
            };
            let (sender, result) = oneshot::channel();
            // If the task cannot take it, there is no result.
            let _ = task.try_send((request, sender));
            let result = tokio::time::timeout(TASK_PROBE_TIMEOUT, result).await;
            return result.ok().and_then(Result::ok).unwrap_or_default();
        }
        let roots = observed.roots.load_full();
        let destination = destination.to_owned();
        let probing =
            tokio::task::spawn_blocking(move || probe_upstream(&roots, &plan, &destination));
        // The probe does not pass through this node's proxy process, which must answer, too.
        let (result, ()) = tokio::join!(probing, self.refresh_telemetry());
        result.unwrap_or_default()
    }

    /// The Envoy of a Nomad job has a network of its own, about which a probe by this agent says nothing.
    fn can_probe_from(&self, id: &str) -> bool {
        !is_of_nomad(id)
            || self.state.sidecar_tasks.connected(id, |_| ()).is_some()
            || self
                .status()
                .iter()
                .any(|row| row.id == id && row.run_by.is_empty())
    }

    fn runtime_info(&self, now: Duration) -> ProxyRuntimeInfo {
        let Some(process) = self.process() else {
            let started = self.state.control.started_at.get().copied();
            return ProxyRuntimeInfo {
                version: env!("CARGO_PKG_VERSION").to_owned(),
                uptime: now.saturating_sub(started.unwrap_or(now)),
            };
        };
        let now = i64::try_from(now.as_millis()).unwrap_or(i64::MAX);
        let uptime = now.saturating_sub(process.began_millis).max(0);
        ProxyRuntimeInfo {
            version: process.version.clone(),
            uptime: Duration::from_millis(uptime.unsigned_abs()),
        }
    }
}

/// `runtime`: `None` for a program that does not report. `settled`: the proxy has applied everything up to this index.
fn observed_proxy(
    row: &ProxyStatus,
    runtime: Option<&ProxyRuntimeInfo>,
    settled: u64,
) -> v1::ObservedProxy {
    let problem = |problem: &ProxyProblem| v1::ObservedProblem {
        reason: problem.reason.to_owned(),
        detail: problem.detail.clone(),
        severity: problem.severity.as_str().to_owned(),
    };
    let upstream = |upstream: &UpstreamStatus| v1::ObservedUpstream {
        name: upstream.name.clone(),
        bind: upstream.bind.clone(),
        endpoints: upstream.endpoint_addresses(),
    };
    v1::ObservedProxy {
        id: row.id.clone(),
        service: row.service.clone(),
        run_by: row.run_by.clone(),
        listen: row.listen.clone(),
        wanted_index: row.index,
        applied_index: row.applied_index,
        // A proxy without a listener has no callers.
        has_intentions: row.listen.is_empty() || row.intentions_index.is_some(),
        leaf_serial: row.leaf_serial.clone(),
        leaf_not_after: row.leaf_not_after,
        is_passthrough: row.is_passthrough,
        serves_clients: row.serves_clients,
        certificates: row.certificates.clone(),
        upstreams: row.upstreams.iter().map(upstream).collect(),
        problems: row.problems.iter().map(problem).collect(),
        version: runtime
            .map(|runtime| runtime.version.clone())
            .unwrap_or_default(),
        uptime_seconds: runtime.map_or(0, |runtime| runtime.uptime.as_secs()),
        settled_index: runtime.map(|_| settled),
    }
}

/// Calls of one service to another.
#[derive(Default)]
struct CalledService<'a> {
    requests: u64,
    /// By method and prefix.
    paths: BTreeMap<(&'a str, &'a str), u64>,
    has_more_paths: bool,
}

/// Calls to the services of this node since the proxies `started`, the most frequent ones first.
fn observed_calls(
    pairs: &BTreeMap<ServicePair, PairMetrics>,
    started: u64,
) -> Vec<v1::ObservedCalls> {
    let mut sums: BTreeMap<(&str, &str), CalledService<'_>> = BTreeMap::new();
    for (pair, counts) in pairs {
        // Pairs beyond the proxies' limit share a row without names.
        if pair.direction != TrafficDirection::Inbound || pair.source.is_empty() {
            continue;
        }
        let sum = sums.entry((&*pair.source, &*pair.destination)).or_default();
        let uses_http = counts.requests.count() > 0;
        sum.requests += CallTotals::of(counts, uses_http).requests;
        sum.has_more_paths |= counts.paths.is_overflown;
        for (method, prefix, count) in counts.paths.rows() {
            *sum.paths.entry((method, prefix)).or_default() += count;
        }
    }
    let calls = sums.into_iter().map(|((source, destination), sum)| {
        let paths = sum.paths.into_iter().filter(|_| !sum.has_more_paths);
        let paths = paths.map(|((method, prefix), requests)| v1::ObservedPath {
            method: method.to_owned(),
            prefix: prefix.to_owned(),
            requests,
        });
        v1::ObservedCalls {
            source: source.to_owned(),
            destination: destination.to_owned(),
            requests: sum.requests,
            since_millis: started,
            paths: paths.collect(),
        }
    });
    let mut calls: Vec<_> = calls.collect();
    calls.sort_by_key(|call| std::cmp::Reverse(call.requests));
    calls.truncate(CALLS_MAX);
    calls
}

/// Calls to hosts outside the mesh since the proxies `started`.
fn observed_outside_calls(calls: &OutsideCalls, started: u64) -> Vec<v1::ObservedOutsideCall> {
    let calls = calls
        .iter()
        .map(|(called, counts)| v1::ObservedOutsideCall {
            source: called.source.to_string(),
            host: called.host.to_string(),
            port: called.port.into(),
            passed: counts.passed,
            denied: counts.denied,
            since_millis: started,
        });
    calls.collect()
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;
    use weft_proxy::observe::telemetry::ProxyMetrics;

    use super::*;

    fn tap(id: &str) -> v1::RequestTap {
        v1::RequestTap {
            id: id.to_owned(),
            ..v1::RequestTap::default()
        }
    }

    #[test]
    fn instances_are_called_as_one_service() {
        let mut telemetry = ProxyMetrics::default();
        let pair = |source: &str, instance: &str| ServicePair {
            direction: TrafficDirection::Inbound,
            source: source.into(),
            destination: "db".into(),
            instance: instance.into(),
        };
        telemetry.opened(&pair("", "db-1"));
        telemetry.opened(&pair("api", "db-1"));
        for instance in ["db-1", "db-2"] {
            telemetry.answered(&pair("web", instance), 200, None, Duration::ZERO, (0, 0));
        }
        let calls = observed_calls(telemetry.pairs(), 7);
        let calls = calls.iter().map(|call| {
            assert_eq!((&*call.destination, call.since_millis), ("db", 7));
            (&*call.source, call.requests)
        });
        assert_eq!(calls.collect::<Vec<_>>(), [("web", 2), ("api", 1)]);
    }

    #[tokio::test]
    async fn a_node_without_proxies_reports_too() {
        let mesh = NodeMesh::new();
        let clock = SystemClock::new();
        let server = ServerClock::new(1_500_000, clock.monotonic());
        let (report, position) = mesh
            .observe(&clock, server, &ReportPosition::default())
            .await;
        assert!(report.proxies.is_empty() && report.steps.iter().all(|s| s.calls.is_empty()));
        assert_eq!(position.first_step, 100);
        let (report, _) = mesh.observe(&clock, server, &position).await;
        assert_eq!(report.steps.len(), 1, "{report:?}");
        mesh.settle(1).await;
        let has_settled = mesh.has_settled_since(&position, 1);
        assert!(!has_settled, "the mesh has not started");
    }

    #[tokio::test]
    async fn only_other_taps_wake_the_reconciler() {
        let mesh = NodeMesh::new();
        let is_woken = async || {
            let changed = mesh.state.requests.changed.notified();
            tokio::time::timeout(Duration::ZERO, changed).await.is_ok()
        };
        for (taps, expected) in [
            (vec![], false),
            (vec![tap("one")], true),
            (vec![tap("one")], false),
            (vec![tap("one"), tap("two")], true),
            (vec![], true),
        ] {
            mesh.set_taps(&taps);
            assert_eq!(is_woken().await, expected, "{taps:?}");
        }
    }
}

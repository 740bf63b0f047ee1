//! Builds the reports that this node sends to its server while the cluster is being observed (ADR 33).
//!
//! Data that the server already has is omitted. The caller decides when to report and sends the report.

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

use super::history::RETENTION;
use super::observed_requests::WallClockShift;
use super::server_clock::ServerClock;
use super::status::{ProxyStatus, UpstreamStatus};
use super::traffic_steps::{self, CallTotals};
use crate::NodeMesh;
use crate::problem::ProxyProblem;
use crate::runtime::sidecar_tasks::RequestedProbe;
use crate::state::ReconciledIndex;

/// Maximum number of milliseconds that a timestamp may lie in the future. Later timestamps were recorded before the
/// clock was set back.
const FUTURE_MILLIS_MAX: u64 = 10_000;
/// Maximum time to wait for a reconciliation.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a probe run by a sidecar task.
const TASK_PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum number of service pairs in the reported call list. The pairs with the most calls are kept.
const CALLS_MAX: usize = 1_000;

/// Tracks which of this node's observations a server has already received. The default value means that it has received
/// nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportPosition {
    /// Number of the first traffic step that may have changed since the last report.
    first_step: u64,
    /// Highest sequence number among the reported tapped requests.
    last_tapped: u64,
    /// Highest sequence number among the reported failed requests.
    last_failed: u64,
    /// The catalog indexes that the proxies had applied at the last report.
    settled: ReconciledIndex,
}

impl ReportPosition {
    /// Returns `true` if the server has received no traffic yet.
    #[must_use]
    pub const fn is_initial(&self) -> bool {
        self.first_step == 0
    }

    /// Returns `true` if the server has been informed that all proxies on this node have applied all changes up to
    /// `index`.
    #[must_use]
    pub fn has_settled(&self, index: u64) -> bool {
        self.settled.settled >= index
    }
}

/// Version and uptime of the program that runs the proxies.
struct ProxyRuntimeInfo {
    version: String,
    uptime: Duration,
}

impl NodeMesh {
    /// Makes the proxies record requests that match any of `taps`. An empty list stops recording.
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

    /// Returns `true` if there are tapped requests newer than `position`.
    #[must_use]
    pub fn has_tapped_requests(&self, position: &ReportPosition) -> bool {
        self.state.records.observed.has_tapped(position.last_tapped)
    }

    /// Returns `true` if there are failed requests newer than `position`.
    #[must_use]
    pub fn has_new_failures(&self, position: &ReportPosition) -> bool {
        let requests = &self.state.records.observed;
        requests.has_failed_since(position.last_failed)
    }

    /// Returns `true` if more proxies have applied all changes up to `index` since `position` was reported.
    #[must_use]
    pub fn has_settled_since(&self, position: &ReportPosition, index: u64) -> bool {
        let now = self.state.requests.rounds.borrow();
        now.has_advanced(&position.settled, index)
    }

    /// Waits for the local catalog to reach `index` and for the proxies to apply it. The proxies may still lag behind
    /// if data is missing, if a proxy has a fault, or if the wait times out.
    pub async fn wait_until_applied(&self, index: u64) {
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

    /// Returns a report with the observations newer than `position`, together with the updated position. The caller
    /// fills in the agent's name, version and diagnostics.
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
            // No proxy was running before the first interval.
            let begins_at = history.begins_at().or(mesh_started).unwrap_or(now);
            let known_since = begins_at.max(now.saturating_sub(RETENTION));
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

    /// Returns the traffic that was counted after the monotonic time `after`, in steps of this machine's clock, and the
    /// value of `after` for the next call. The newest step is only included if `includes_open_step` is set, and the next
    /// call then returns the rest of that step.
    pub fn traffic_to_archive(
        &self,
        clock: &dyn Clock,
        after: Duration,
        includes_open_step: bool,
    ) -> (Vec<v1::TrafficStep>, Duration) {
        let now = clock.wall().get();
        let own_clock = ServerClock::new(now, clock.monotonic());
        let observed = &self.state.observed;
        let (mut steps, end) = {
            let telemetry = observed.telemetry.lock();
            let history = observed.history.lock();
            traffic_steps::steps_after(&history, &telemetry, own_clock, after, includes_open_step)
        };
        traffic_steps::keep_clients_of_gateways(&mut steps, &self.status());
        if let Some(last) = steps.last_mut() {
            let unshifted = WallClockShift {
                machine_now: now,
                server_now: now,
            };
            last.samples = self.state.records.observed.failures(unshifted);
            last.samples.retain(|sample| {
                let ended = sample.began_millis + sample.took_micros / 1_000;
                (own_clock.at(after)..own_clock.at(end)).contains(&ended)
            });
        }
        (steps, end)
    }

    /// Probes connectivity from `source` to `destination`. The result is empty if `source` has no proxy on this node.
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
            // If the task cannot accept the request, the sender is dropped and the result is empty.
            let _ = task.try_send(RequestedProbe {
                request,
                result: sender,
            });
            let result = tokio::time::timeout(TASK_PROBE_TIMEOUT, result).await;
            return result.ok().and_then(Result::ok).unwrap_or_default();
        }
        let roots = observed.roots.load_full();
        let destination = destination.to_owned();
        let probing =
            tokio::task::spawn_blocking(move || probe_upstream(&roots, &plan, &destination));
        // The probe bypasses this node's proxy process, so also check that the process responds.
        let (result, ()) = tokio::join!(probing, self.refresh_telemetry());
        result.unwrap_or_default()
    }

    /// Returns `true` if a probe reflects the connectivity of the proxy `id`. The Envoy of a Nomad job runs in its own
    /// network, which this agent cannot probe.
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

/// Builds the report entry for a proxy. `runtime` is `None` for an external program that does not report its state.
/// `settled` is the index up to which the proxy has applied all changes.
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
        // A proxy without an inbound listener does not need intentions.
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

/// Aggregated calls from one service to another.
#[derive(Default)]
struct CalledService<'a> {
    requests: u64,
    /// Request counts by HTTP method and path prefix.
    paths: BTreeMap<(&'a str, &'a str), u64>,
    has_more_paths: bool,
}

/// Returns the inbound calls to this node's services since the proxies started, most frequent first.
fn observed_calls(
    pairs: &BTreeMap<ServicePair, PairMetrics>,
    started: u64,
) -> Vec<v1::ObservedCalls> {
    let mut sums: BTreeMap<(&str, &str), CalledService<'_>> = BTreeMap::new();
    for (pair, counts) in pairs {
        // Skip the unnamed overflow row, which aggregates all pairs beyond the proxies' limit.
        if pair.direction != TrafficDirection::Inbound || pair.source.is_empty() {
            continue;
        }
        let sum = sums.entry((&*pair.source, &*pair.destination)).or_default();
        let uses_http = counts.requests.count() > 0;
        sum.requests += CallTotals::of(counts, uses_http).requests;
        sum.has_more_paths |= counts.paths.is_overflown;
        for (method, prefix, path) in counts.paths.rows() {
            *sum.paths.entry((method, prefix)).or_default() += path.requests;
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

/// Returns the calls to hosts outside the mesh since the proxies started.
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
    fn observed_calls_are_aggregated_across_instances() {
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
    async fn node_without_proxies_produces_report() {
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
        mesh.wait_until_applied(1).await;
        let has_settled = mesh.has_settled_since(&position, 1);
        assert!(!has_settled, "the mesh has not started");
    }

    #[tokio::test]
    async fn reconciler_is_woken_only_when_taps_change() {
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

//! The reconciliation loop, which keeps the proxies configured according to the catalog.
//!
//! Decides when to recompile the snapshot and which plan stays active while data is missing or unconfirmed, and updates
//! status and metrics after a snapshot is applied. The catalog is read by [`crate::inputs::reader`], and the proxies
//! are run by [`crate::runtime::proxy_runtime`].

mod compilation;
mod container_http;
mod gateway_pods;
mod gateways;
mod inheritance;
mod other_clusters;
pub(crate) mod pod_calls;
mod pod_revisions;
mod problem_log;
mod sidecar;
mod terminating;
mod warming;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weft_local::{LocalState, NodePods};
use weft_outbound::{AddressPolicy, HttpProviderClient};
use weft_proto::clock::Clock;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::plan::ServicePlan;

use super::config::{MeshConfig, MeshDeps};
use super::gateway::{self, GatewayCompiler, MeshGatewayCompiler, TerminatingGatewayCompiler};
use super::leaf_follower::LeafFollower;
use super::state::NodeMeshState;
use crate::chain::locality::located;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::inputs::catalog_reader::{CatalogReader, ReadTopics};
use crate::inputs::hostnames::HostnameFollower;
use crate::inputs::pending_data::PendingData;
use crate::inputs::pod_addresses::PodRoutes;
use crate::inputs::port_names::PortNames;
use crate::inputs::reader::CatalogInputReader;
use crate::observe::{access_log, history, status};
use crate::runtime::proxy_runtime::{ProxyRuntime, start_runtime};
use crate::token_keys::keys::KeyFetcher;

/// Delay after a change, so that a burst of changes triggers only one reconciliation.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum interval between reconciliations. Periodic runs keep views from expiring and retry failed operations.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);
/// Polling interval while a proxy's port is in use or an inherited plan awaits confirmation. Polling is needed because
/// no event signals a freed port or the confirmation of unchanged data.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the proxies configured until `stop` is cancelled. Returns immediately if the loop has already been started.
pub(super) async fn run(
    state: Arc<NodeMeshState>,
    config: MeshConfig,
    deps: MeshDeps,
    stop: CancellationToken,
) {
    let Some(mut telemetry_requests) = state.control.telemetry_request_receiver.lock().take()
    else {
        return;
    };
    // These calls cannot fail, because the mesh runs only once.
    let _ = state.control.bind.set(config.bind);
    let _ = state.control.started_at.set(deps.clock.monotonic());
    let _ = state.control.clock.set(deps.clock.clone());
    let woken = Arc::new(Notify::new());
    let runtime = start_runtime(
        &state.process_metrics,
        &state.records.queue,
        &config,
        &deps.clock,
        &woken,
    )
    .await;
    let mut reconciler = MeshReconciler::new(state.clone(), config, deps, runtime, woken.clone());
    let catalog = reconciler.inputs.catalog.progress();
    let _ = state.control.catalog.set(catalog.clone());
    if let Some(inherited) = reconciler.runtime.reconnect().await {
        reconciler.resume_from(inherited);
    }
    let receivers = access_log::ProxyRecordReceivers {
        written: state.records.log_metrics.clone(),
        collector: state.records.collector.clone(),
        paths: state.records.log_paths.clone(),
        wanted: state.requests.virtual_addresses.clone(),
        server_names: state.requests.server_names.clone(),
        observed: state.records.observed.clone(),
        token_keys: state.requests.token_keys.clone(),
        changed: state.requests.changed.clone(),
    };
    let stop_records = CancellationToken::new();
    let records =
        access_log::process_records(state.records.queue.clone(), receivers, stop_records.clone());
    let records_task = tokio::spawn(records);
    let mut interval_ticks = tokio::time::interval(history::INTERVAL_LENGTH);
    interval_ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut registrations = reconciler.local.services_changed();
    loop {
        let watch = reconciler.inputs.catalog.watch(&reconciler.topics);
        registrations.borrow_and_update();
        let complete = catalog.complete_index();
        let next_deadline_at = reconciler.reconcile().await;
        let was_incomplete = reconciler.inputs.catalog.take_incomplete();
        reconciler.record_progress(complete, was_incomplete);
        if reconciler.take_topics_changed() {
            continue;
        }
        let now = reconciler.clock.monotonic();
        let awaits_confirmation = was_incomplete && !reconciler.inherited.is_empty();
        let delay = if awaits_confirmation || reconciler.has_port_conflict() {
            RETRY_INTERVAL
        } else {
            RECONCILE_INTERVAL
        };
        let delay = next_deadline_at.map_or(delay, |at| delay.min(at.saturating_sub(now)));
        let waiting = async {
            tokio::select! {
                () = state.requests.changed.notified() => {}
                () = watch => return catalog.last_change_age(),
                () = woken.notified() => {}
                // This cannot fail, because the agent holds the sender for as long as it runs.
                _ = registrations.changed() => {}
                () = tokio::time::sleep(delay) => {}
            }
            None
        };
        tokio::pin!(waiting);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => {
                    let is_permanent = state.control.is_leaving.load(Relaxed);
                    reconciler.runtime.stop(is_permanent).await;
                    stop_records.cancel();
                    // If the task panicked, the panic has already been logged.
                    let _ = records_task.await;
                    return;
                }
                age = &mut waiting => {
                    reconciler.change = age.map(|age| (reconciler.clock.monotonic(), age));
                    break;
                }
                Some(answer) = telemetry_requests.recv() => {
                    reconciler.fetch_telemetry().await;
                    // The caller may have timed out.
                    let _ = answer.send(());
                }
                _ = interval_ticks.tick(), if !state.observed.status.load().is_empty() => {
                    reconciler.record_interval().await;
                }
            }
        }
        tokio::time::sleep(BATCH_DELAY).await;
    }
}

/// State of the reconciliation loop.
struct MeshReconciler {
    state: Arc<NodeMeshState>,
    local: LocalState,
    inputs: CatalogInputReader,
    leaf_follower: LeafFollower,
    key_fetcher: KeyFetcher,
    gateways: GatewayCompiler,
    terminating: TerminatingGatewayCompiler,
    mesh_gateways: MeshGatewayCompiler,
    /// Pending data that sidecars are waiting for.
    warming: PendingData,
    /// Deadline for logging a warning about unknown endpoints, by proxy ID and problem detail. `None` once the warning
    /// has been logged.
    unknown_endpoints: BTreeMap<(String, String), Option<Duration>>,
    runtime: ProxyRuntime,
    clock: Arc<dyn Clock>,
    topics: ReadTopics,
    topics_changed: bool,
    /// Arrival time of the catalog change that triggered this reconciliation, and the age of the change on arrival.
    change: Option<(Duration, Duration)>,
    applied: Option<(CompiledMesh, Vec<SnapshotFault>)>,
    /// Registration fingerprints of the proxies that run with a plan from a previous agent. Such a plan may be newer
    /// than this agent's data, so it remains active until a server has confirmed that data.
    inherited: BTreeMap<String, u64>,
    /// Name of the mesh gateway that routes requests from peers, if any. That gateway needs a certificate.
    routing_gateway: Option<String>,
}

impl MeshReconciler {
    fn new(
        state: Arc<NodeMeshState>,
        config: MeshConfig,
        deps: MeshDeps,
        runtime: ProxyRuntime,
        woken: Arc<Notify>,
    ) -> Self {
        let hostnames = || {
            HostnameFollower::new(
                deps.hostnames.clone(),
                deps.clock.clone(),
                state.hostname_metrics.clone(),
                woken.clone(),
            )
        };
        let of_services = hostnames();
        let of_gateways = hostnames();
        Self {
            state,
            runtime,
            terminating: TerminatingGatewayCompiler::new(of_services, woken.clone()),
            mesh_gateways: MeshGatewayCompiler::new(of_gateways),
            gateways: GatewayCompiler::new(woken.clone(), Arc::new(deps.leaf_certificates.clone())),
            leaf_follower: LeafFollower::new(deps.leaf_certificates, woken),
            inputs: CatalogInputReader {
                catalog: CatalogReader::new(deps.backend, deps.views, deps.datacenters),
                pods: PodRoutes::default(),
                port_names: PortNames::default(),
                instances: Default::default(),
                config,
            },
            key_fetcher: KeyFetcher {
                client: Arc::new(HttpProviderClient(AddressPolicy::ConfigEntries)),
                clock: deps.clock.clone(),
            },
            local: deps.local,
            clock: deps.clock,
            topics: ReadTopics::default(),
            topics_changed: false,
            change: None,
            warming: PendingData::default(),
            unknown_endpoints: BTreeMap::new(),
            applied: None,
            inherited: BTreeMap::new(),
            routing_gateway: None,
        }
    }

    async fn fetch_telemetry(&mut self) {
        if let Some(mut counted) = self.runtime.telemetry().await {
            let mut telemetry = self.state.observed.telemetry.lock();
            self.state
                .sidecar_tasks
                .add_counts(&mut counted, &mut self.state.observed.history.lock());
            *telemetry = counted;
            self.state
                .observed
                .is_unresponsive
                .store(false, Ordering::Relaxed);
        }
    }

    /// Fetches telemetry and records the traffic since the previous interval.
    async fn record_interval(&mut self) {
        self.fetch_telemetry().await;
        let now = self.clock.monotonic();
        let observed = &self.state.observed;
        let telemetry = observed.telemetry.lock();
        observed.history.lock().end_interval(now, &telemetry);
        // Remove deregistered tasks only after ending the interval, so that their last requests are included in it.
        self.state
            .sidecar_tasks
            .keep(|id| self.local.registration_or_pod(id).is_some());
    }

    /// Reconciles the proxies once. Returns the next monotonic time at which a claim expires or a wait for data times
    /// out.
    async fn reconcile(&mut self) -> Option<Duration> {
        let state = Arc::clone(&self.state);
        let requests = &state.requests;
        // Read the pods first, so that the plans are at least as new as the revisions that are acknowledged.
        let pods = self.local.pods();
        let registered = located(self.local.services_with_pods(), &self.local.node());
        let now = self.clock.monotonic();
        let is_registered = |id: &str| registered.contains_key(id);
        let next_deadline_at = requests.claims.drop_expired(now, is_registered);
        requests.virtual_addresses.keep(is_registered);
        requests.server_names.keep(is_registered);
        self.inherited.retain(|id, _| is_registered(id));
        let changed = self.compile_if_changed(&registered, requests);
        let is_lost = self.runtime.is_lost();
        let again = || {
            let applied = self.applied.as_ref().filter(|_| is_lost);
            applied.map(|(compiled, _)| compiled.clone())
        };
        if let Some(compiled) = changed.or_else(again) {
            self.apply(compiled).await;
        }
        self.record_applied_revisions(&pods);
        requests.claims.mark_ports_released();
        self.gateways.release_unused(is_registered);
        self.terminating.release_unused(is_registered);
        self.mesh_gateways.release_unused(is_registered);
        self.warming.retain(is_registered);
        let deadlines = [
            self.log_unknown_endpoints(now),
            self.warming.next_deadline(now),
            self.gateways.next_deadline(now),
            self.terminating.next_deadline(now),
            self.mesh_gateways.next_deadline(now),
        ];
        let deadlines = deadlines.into_iter().flatten();
        next_deadline_at.into_iter().chain(deadlines).min()
    }

    fn record_applied_revisions(&self, pods: &NodePods) {
        let nothing = (CompiledMesh::default(), Vec::new());
        let (compiled, faults) = self.applied.as_ref().unwrap_or(&nothing);
        let previous = self.local.applied_revisions().borrow().shared;
        let applied = pod_revisions::applied(pods, compiled, faults, previous);
        self.local.set_applied_revisions(applied);
    }

    /// Records the catalog index that the proxies have applied. `complete` is the index up to which the local catalog
    /// was complete when the last reconciliation began.
    fn record_progress(&self, complete: u64, was_incomplete: bool) {
        if self.topics_changed {
            return;
        }
        self.state.requests.rounds.send_modify(|round| {
            round.read = complete;
            if was_incomplete {
                return;
            }
            let applied = self.applied.as_ref();
            let plans = applied
                .into_iter()
                .flat_map(|(compiled, _)| &compiled.snapshot.services);
            let mut faults = applied
                .map(|(_, faults)| faults.clone())
                .unwrap_or_default();
            let gateways = applied
                .into_iter()
                .flat_map(|(compiled, _)| compiled.terminating.keys());
            let ids = plans.map(|plan| plan.registration());
            let ids = ids.chain(gateways.map(String::as_str));
            let tasks = applied
                .map(|(compiled, _)| self.connected_tasks(compiled))
                .unwrap_or_default();
            let behind = tasks.iter().filter(|(_, is_current)| !is_current);
            let warming = applied
                .into_iter()
                .flat_map(|(compiled, _)| warming::proxies(compiled));
            let behind = behind.map(|(id, _)| *id).chain(warming);
            faults.extend(behind.map(|id| SnapshotFault {
                service: id.to_owned(),
                reason: "proxy.behind",
                detail: String::new(),
            }));
            round.record_applied(
                complete,
                ids.chain(tasks.iter().map(|(id, _)| *id)),
                &faults,
            );
        });
    }

    async fn apply(&mut self, compiled: CompiledMesh) {
        let state = Arc::clone(&self.state);
        let observed = &state.observed;
        let began = self.clock.monotonic();
        let metadata = self.snapshot_metadata(&compiled);
        state.records.log_paths.update(&compiled.snapshot);
        observed.store_plans(&compiled);
        let faults = self.runtime.apply(&compiled.snapshot, metadata).await;
        // Publish external plans after applying the snapshot, because an Envoy can only listen once this agent has
        // released the ports.
        state.envoys.publish(&compiled.external_plans);
        let faults = gateway::attribute_gateway_faults(faults, &compiled.snapshot);
        observed.process.store(self.runtime.process().map(Arc::new));
        let elapsed = self.clock.monotonic().saturating_sub(began);
        state.apply_metrics.record(elapsed, &faults);
        if let Some((arrived, age)) = self.change.take() {
            state
                .apply_metrics
                .record_propagation(age + (began + elapsed).saturating_sub(arrived));
        }
        self.log_new_problems(&faults, &compiled.problems);
        let before = observed.status.load_full();
        let status = status::proxy_statuses(&compiled, &faults, &before);
        observed.status.store(Arc::new(status));
        self.check_new_listeners(&compiled, &faults);
        let has_proxies = !compiled.snapshot.services.is_empty();
        self.applied = Some((compiled, faults));
        if has_proxies && observed.history.lock().is_new() {
            self.record_interval().await;
        }
    }

    /// Returns `true` if a proxy's port is in use by another program.
    fn has_port_conflict(&self) -> bool {
        let faults = self.applied.iter().flat_map(|(_, faults)| faults);
        faults
            .into_iter()
            .any(|fault| matches!(fault.reason, "proxy.listen" | gateway::LISTEN))
    }

    /// Returns `true` if the last reconciliation read a different set of topics than is being watched. In that case, it
    /// must run again.
    fn take_topics_changed(&mut self) -> bool {
        std::mem::take(&mut self.topics_changed)
    }

    /// Immediately runs the health checks of proxies that have just started listening, instead of waiting for the next
    /// check interval.
    fn check_new_listeners(&self, compiled: &CompiledMesh, faults: &[SnapshotFault]) {
        let listens = |compiled: &CompiledMesh, faults: &[SnapshotFault], id: &str| {
            let plan = compiled.snapshot.services.iter().find(|plan| plan.id == id);
            plan.is_some_and(|plan| plan.inbound.is_some() || plan.is_gateway())
                && !faults
                    .iter()
                    .any(|fault| fault.service == id || fault.reason == "proxy.process")
        };
        for plan in &compiled.snapshot.services {
            let before = self.applied.as_ref();
            // Compare network namespaces too, because a container may restart and re-register between two
            // reconciliations.
            let namespace = |plan: &ServicePlan| Some(plan.container.as_ref()?.namespace.clone());
            let is_same = |previous: &Arc<ServicePlan>| {
                previous.id == plan.id && namespace(previous) == namespace(plan)
            };
            let was_listening = before.is_some_and(|(previous, faults)| {
                listens(previous, faults, &plan.id)
                    && previous.snapshot.services.iter().any(is_same)
            });
            if !was_listening && listens(compiled, faults, &plan.id) {
                self.local.rerun_critical_checks(plan.registration());
            }
        }
    }
}

//! The reconciliation loop, which keeps the proxies configured according to the catalog.
//!
//! Decides when to recompile the snapshot and which plan stays active while data is missing or unconfirmed, and updates
//! status and metrics after a snapshot is applied. The catalog is read by [`crate::inputs::reader`], and the proxies
//! are run by [`crate::runtime::proxy_runtime`].

mod gateways;
mod other_clusters;
pub(crate) mod pod_calls;
mod problem_log;
mod sidecar;
mod terminating;
mod warming;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::mesh::CONNECT_PROXY;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_local::{LocalService, LocalState};
use weft_outbound::{AddressPolicy, HttpProviderClient};
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proxy::data_plane::SnapshotFault;
use weft_proxy::plan::ServicePlan;
use weft_proxy::process::InheritedState;

use super::config::{MeshConfig, MeshDeps};
use super::gateway::{
    self, GatewayCompiler, GatewayInputs, MeshGatewayCompiler, TerminatingGatewayCompiler,
};
use super::leaf_follower::LeafFollower;
use super::problem::ProxyProblem;
use super::state::{NodeMeshState, ProxyRequests};
use crate::chain::locality::located;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::compile::opaque_settings::proxy_config;
use crate::compile::settings;
use crate::inputs::catalog_reader::{CatalogReader, ReadTopics};
use crate::inputs::hostnames::HostnameFollower;
use crate::inputs::pending_data::PendingData;
use crate::inputs::pod_addresses::{CallerPlace, PodRoutes};
use crate::inputs::port_names::{PortNames, close_waiting_ports};
use crate::inputs::reader::{CatalogInputReader, CatalogInputs};
use crate::observe::{access_log, history, status};
use crate::runtime::proxy_process::SnapshotMetadata;
use crate::runtime::proxy_runtime::{ProxyRuntime, start_runtime};
use crate::runtime::registration_fingerprint;
use crate::token_keys::keys::KeyFetcher;

/// Delay after a change, so that a burst of changes triggers only one reconciliation.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Maximum interval between reconciliations. Periodic runs keep views from expiring and retry failed operations.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before a gateway re-requests private keys that were not delivered with its mesh certificate.
const KEYS_RETRY_INTERVAL: Duration = Duration::from_secs(10);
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
    if let Some(held) = reconciler.runtime.reconnect().await {
        reconciler.resume_from(held);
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
    let ended = CancellationToken::new();
    let records =
        access_log::process_records(state.records.queue.clone(), receivers, ended.clone());
    let writing = tokio::spawn(records);
    let mut marks = tokio::time::interval(history::INTERVAL_LENGTH);
    marks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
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
                    ended.cancel();
                    // If the task panicked, the panic has already been logged.
                    let _ = writing.await;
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
                _ = marks.tick(), if !state.observed.status.load().is_empty() => {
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

    /// Resumes from the snapshot that the proxy process is still running.
    fn resume_from(&mut self, held: InheritedState) {
        self.inputs.catalog.set_confirmed_from(held.snapshot.index);
        self.inherited = registration_fingerprint::decode(&held.memo);
        self.state.requests.token_keys.inherit(&held.snapshot);
        self.state.requests.server_names.inherit(&held.snapshot);
        self.state
            .requests
            .virtual_addresses
            .inherit(&held.snapshot);
        let made = CompiledMesh {
            snapshot: held.snapshot,
            ..CompiledMesh::default()
        };
        // Record a synthetic fault, so that this agent's first snapshot is always applied.
        let reason = "proxy.taken_over";
        let fault = SnapshotFault {
            service: String::new(),
            reason,
            detail: String::new(),
        };
        self.applied = Some((made, vec![fault]));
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
        let registered = located(self.local.services_with_pods(), &self.local.node());
        let now = self.clock.monotonic();
        let is_registered = |id: &str| registered.contains_key(id);
        let next_deadline_at = requests.claims.begin_round(now, is_registered);
        requests.virtual_addresses.keep(is_registered);
        requests.server_names.keep(is_registered);
        self.inherited.retain(|id, _| is_registered(id));
        let changed = self.compile_if_changed(&registered, requests);
        let is_lost = self.runtime.is_lost();
        let again = || {
            let applied = self.applied.as_ref().filter(|_| is_lost);
            applied.map(|(made, _)| made.clone())
        };
        if let Some(made) = changed.or_else(again) {
            self.apply(made).await;
        }
        requests.claims.end_round();
        self.gateways.end_round(is_registered);
        self.terminating.end_round(is_registered);
        self.mesh_gateways.end_round(is_registered);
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
                .flat_map(|(made, _)| &made.snapshot.services);
            let mut faults = applied
                .map(|(_, faults)| faults.clone())
                .unwrap_or_default();
            let gateways = applied
                .into_iter()
                .flat_map(|(made, _)| made.terminating.keys());
            let ids = plans.map(|plan| plan.registration());
            let ids = ids.chain(gateways.map(String::as_str));
            let tasks = applied
                .map(|(made, _)| self.connected_tasks(made))
                .unwrap_or_default();
            let behind = tasks.iter().filter(|(_, is_current)| !is_current);
            let warming = applied
                .into_iter()
                .flat_map(|(made, _)| warming::proxies(made));
            let behind = behind.map(|(id, _)| *id).chain(warming);
            faults.extend(behind.map(|id| SnapshotFault {
                service: id.to_owned(),
                reason: "proxy.behind",
                detail: String::new(),
            }));
            round.settle(
                complete,
                ids.chain(tasks.iter().map(|(id, _)| *id)),
                &faults,
            );
        });
    }

    async fn apply(&mut self, made: CompiledMesh) {
        let state = Arc::clone(&self.state);
        let observed = &state.observed;
        let began = self.clock.monotonic();
        let metadata = self.snapshot_metadata(&made);
        state.records.log_paths.update(&made.snapshot);
        observed.store_plans(&made);
        let faults = self.runtime.apply(&made.snapshot, metadata).await;
        // Publish external plans after applying the snapshot, because an Envoy can only listen once this agent has
        // released the ports.
        state.envoys.publish(&made.external_plans);
        let faults = gateway::attribute_gateway_faults(faults, &made.snapshot);
        observed.process.store(self.runtime.process().map(Arc::new));
        let took = self.clock.monotonic().saturating_sub(began);
        state.apply_metrics.record(took, &faults);
        if let Some((arrived, age)) = self.change.take() {
            state
                .apply_metrics
                .record_propagation(age + (began + took).saturating_sub(arrived));
        }
        self.log_new_problems(&faults, &made.problems);
        let before = observed.status.load_full();
        let status = status::proxy_statuses(&made, &faults, &before);
        observed.status.store(Arc::new(status));
        self.check_new_listeners(&made, &faults);
        let has_proxies = !made.snapshot.services.is_empty();
        self.applied = Some((made, faults));
        if has_proxies && observed.history.lock().is_new() {
            self.record_interval().await;
        }
    }

    /// Compiles a new snapshot. Returns `None` if the current snapshot is up to date and has no faults.
    fn compile_if_changed(
        &mut self,
        registered: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
    ) -> Option<CompiledMesh> {
        let proxies: BTreeMap<&str, &v1::Service> = registered
            .iter()
            .filter(|(_, local)| local.service.kind == CONNECT_PROXY)
            .map(|(id, local)| (id.as_str(), &local.service))
            .collect();
        let has_gateway = registered
            .values()
            .any(|local| gateway::is_served_gateway(&local.service.kind));
        let mut made = if proxies.is_empty() && !has_gateway {
            self.leaf_follower.follow_services(&BTreeMap::new());
            CompiledMesh::default()
        } else {
            self.compile(proxies, registered, requests)
        };
        made.leaves_expire_at = self.leaf_expiry_times(made.plans());
        requests.token_keys.end_round();
        self.inputs.instances.end_round();
        let topics = self.inputs.catalog.take_topics();
        self.topics_changed = topics != self.topics;
        self.topics = topics;
        let before = self.applied.as_ref();
        let same = match before {
            None => made == CompiledMesh::default(),
            // Reapply the snapshot after a fault, because the cause may have been resolved.
            Some((was, faults)) => faults.is_empty() && *was == made,
        };
        (!same).then_some(made)
    }

    fn compile(
        &mut self,
        mut proxies: BTreeMap<&str, &v1::Service>,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
    ) -> CompiledMesh {
        let mut made = CompiledMesh::default();
        made.snapshot.taps = requests.taps.lock().clone();
        self.inputs.pods.follow(&self.local.pods());
        self.inputs.port_names = PortNames::of(services);
        let (read, unconfirmed) = self.read_registrations(&mut proxies, requests, &mut made);
        let proxies = &proxies;
        let has_entry = |kind: &str| gateway::entry_kind(kind).is_some();
        let gateways = self.merged_gateways(services, requests, &mut made, has_entry);
        let terminating = self.terminating_gateways(services, requests, &mut made);
        let names = read
            .iter()
            .map(|(_, registration)| registration.destination_name.clone());
        let names = names.chain(gateways.iter().map(|gateway| gateway.name.clone()));
        let linked = terminating.iter().flat_map(|gateway| {
            let links = gateway.links.iter().flatten();
            links.map(move |link| (link.name.clone(), gateway.service.name.clone()))
        });
        // Local proxies are added last, so that a service with its own proxy uses the token of its own registration.
        let routing = self
            .routing_gateway
            .clone()
            .map(|name| (ROUTING_GATEWAY.to_owned(), name));
        let followed = linked
            .chain(routing)
            .chain(names.map(|name| (name.clone(), name)));
        self.leaf_follower.follow_services(&followed.collect());
        let seen = self.inputs.read_catalog(&read, proxies);
        made.snapshot.index = seen.index;
        made.snapshot.trust = seen.trust.clone();
        let before = self.applied.as_ref().map(|(was, _)| was.snapshot.clone());
        let before = before.unwrap_or_default();
        if seen.is_trust_unconfirmed && !self.inherited.is_empty() {
            made.snapshot.trust = before.trust.clone().or(made.snapshot.trust);
        }
        let is_older = seen.is_trust_unconfirmed && !self.inherited.is_empty();
        let egress = seen.egress.clone().filter(|_| !is_older);
        // Keep the previous egress policy until the current policy has been loaded.
        made.snapshot.egress = egress.or_else(|| {
            let has_transparent = read.iter().any(|(_, proxy)| proxy.is_transparent);
            before.egress.clone().filter(|_| has_transparent)
        });
        made.snapshot.egress = made
            .snapshot
            .egress
            .take()
            .map(|plan| self.inputs.pods.with_mesh_addresses(plan));
        for (service, registration) in &read {
            let registered = proxies.get(service.id.as_str()).copied().unwrap_or(service);
            // If the optional `destination_id` is not set, find the application by service name.
            let by_name = || {
                let of_service = |local: &&Arc<LocalService>| {
                    registration.destination_id.is_empty()
                        && local.service.name == registration.destination_name
                };
                services.values().find(of_service)
            };
            let application = services.get(&registration.destination_id);
            let application = application.or_else(by_name);
            let ports = application.map_or(&[][..], |local| &local.service.ports);
            let known = (service, registration, ports);
            let (mut plan, mut problems) = self.plan(known, &seen, &mut made.snapshot.index);
            let datacenter = &self.inputs.config.datacenter;
            problems.extend(settings::registration_problems(registered, datacenter));
            let upstreams = registration.upstreams.iter();
            let is_unconfirmed = self.inputs.catalog.take_unconfirmed()
                || seen.is_trust_unconfirmed
                || unconfirmed.contains(&service.id)
                || upstreams
                    .map(|upstream| upstream.name.to_ascii_lowercase())
                    .any(|name| seen.unconfirmed_upstreams.contains(&name));
            let was = before.services.iter().find(|was| was.id == service.id);
            if let Some(was) = was.filter(|_| self.keeps_inherited(registered, is_unconfirmed)) {
                plan = inherited_plan(was, &plan);
                made.snapshot.index = made.snapshot.index.max(before.index);
                problems.clear();
            }
            if !problems.is_empty() {
                made.problems.insert(service.id.clone(), problems);
            }
            made.add_plans(&service.id, vec![plan], !is_unconfirmed);
        }
        self.keep_previous_plans(proxies, &mut made);
        close_waiting_ports(&mut made.snapshot.services, &self.local.pods().services);
        self.compile_mesh_gateways(services, requests, &seen, &mut made);
        for gateway in &gateways {
            let registered = services.get(&gateway.id).map(|local| &local.service);
            let both = (registered.unwrap_or(gateway), gateway);
            self.compile_gateway(both, proxies, &seen, &mut made);
        }
        for gateway in &terminating {
            let registered = services.get(&gateway.service.id);
            let registered = registered.map_or(&gateway.service, |local| &local.service);
            self.compile_terminating(registered, gateway, &seen, &mut made);
        }
        self.trust_peers(&seen, &mut made);
        self.add_envoy_problems(&mut made);
        made
    }

    /// Returns the registrations that need a plan, merged with config entries, and the IDs of the registrations that
    /// depend on unconfirmed data. Removes externally configured proxies from `proxies`.
    fn read_registrations(
        &self,
        proxies: &mut BTreeMap<&str, &v1::Service>,
        requests: &ProxyRequests,
        made: &mut CompiledMesh,
    ) -> (Vec<(v1::Service, ProxyRegistration)>, BTreeSet<String>) {
        let mut read = Vec::new();
        let mut unconfirmed = BTreeSet::new();
        let pods = self.local.pods();
        proxies.retain(|id, service| {
            self.inputs.catalog.take_unconfirmed();
            let merged = self.inputs.with_requested_upstreams(
                service,
                (!requests.claims.needs_all_addresses(id)).then_some(&*requests.virtual_addresses),
                match pods.services.contains_key(*id) {
                    true => CallerPlace::Pod,
                    false
                        if self
                            .local
                            .registration(id)
                            .is_some_and(|local| local.container.is_some()) =>
                    {
                        CallerPlace::Container
                    }
                    false => CallerPlace::Host,
                },
            );
            let is_unconfirmed = self.inputs.catalog.take_unconfirmed();
            match ProxyRegistration::from_service(&merged) {
                Ok(registration) => {
                    let default = self.inputs.config.builtin_proxy;
                    let elsewhere =
                        requests
                            .claims
                            .external_proxy(service, &registration.config, default);
                    if let Some(elsewhere) = elsewhere {
                        let has_plan = elsewhere.needs_plan();
                        let other = (registration.destination_name.clone(), elsewhere);
                        made.external_proxies.insert((*id).to_owned(), other);
                        if !has_plan {
                            return false;
                        }
                    }
                    if is_unconfirmed {
                        unconfirmed.insert((*id).to_owned());
                    }
                    read.push((merged, registration));
                }
                Err(why) => {
                    let problem = ProxyProblem::new("proxy.registration", why.to_string());
                    made.problems.insert((*id).to_owned(), vec![problem]);
                }
            }
            true
        });
        (read, unconfirmed)
    }

    /// Keeps the previous plan for each proxy that could not be compiled in this reconciliation.
    fn keep_previous_plans(&self, proxies: &BTreeMap<&str, &v1::Service>, made: &mut CompiledMesh) {
        for id in proxies.keys() {
            let has_new_plan = made.snapshot.services.iter().any(|plan| plan.id == *id);
            let before = self.applied.as_ref();
            let before =
                before.and_then(|(was, _)| was.snapshot.services.iter().find(|p| p.id == *id));
            let is_external = made.external_proxies.contains_key(*id);
            if let (false, false, Some(plan)) = (has_new_plan, is_external, before) {
                made.snapshot.services.push(plan.clone());
            }
        }
    }

    /// Returns the merged registrations of the gateways that this agent runs or configures. `is_wanted` filters by
    /// service kind.
    fn merged_gateways(
        &self,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
        made: &mut CompiledMesh,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<v1::Service> {
        let registered = services.values().map(|local| &local.service);
        let served = registered.filter(|service| is_wanted(&service.kind));
        let mut gateways = Vec::new();
        for service in served {
            let merged = self.inputs.merged_gateway(service);
            let config = proxy_config(&merged);
            let default = self.inputs.config.builtin_proxy;
            match requests.claims.external_proxy(service, &config, default) {
                Some(elsewhere) => {
                    gateways.extend(elsewhere.needs_plan().then_some(merged));
                    let other = (service.name.clone(), elsewhere);
                    made.external_proxies.insert(service.id.clone(), other);
                }
                None => gateways.push(merged),
            }
        }
        gateways
    }

    /// Compiles the plan of a gateway and adds it to the snapshot. `merged` is the registration merged with config
    /// entries.
    fn compile_gateway(
        &mut self,
        (registered, merged): (&v1::Service, &v1::Service),
        proxies: &BTreeMap<&str, &v1::Service>,
        seen: &CatalogInputs,
        made: &mut CompiledMesh,
    ) {
        let before = self.active_plan(&registered.id);
        let (leaf, late) = self.leaf_follower.leaf_plan(registered.service_name());
        let signed = self.leaf_follower.latest(&registered.name);
        let signed = signed.and_then(Result::ok);
        self.inputs.catalog.take_unconfirmed();
        let reserved_ports = &self.reserved_ports(&registered.id, &registered.name);
        let compiled = self.gateways.compile(GatewayInputs {
            reserved_ports,
            service: merged,
            leaf,
            signed: signed.as_deref(),
            before: before.as_ref(),
            catalog: &self.inputs,
            node: &seen.node,
            proxies,
            clock: &*self.clock,
            keys: (&*self.state.requests.token_keys, &self.key_fetcher),
        });
        if let Some(index) = compiled.needs_leaf_since {
            self.leaf_follower.renew_if_older(&registered.name, index);
        }
        if compiled.lacks_keys {
            let age = KEYS_RETRY_INTERVAL;
            self.leaf_follower.renew_if_aged(&registered.name, age);
        }
        if compiled.is_waiting {
            made.waiting_gateways.insert(registered.id.clone());
        }
        let mut problems = compiled.problems;
        problems.extend(late);
        made.snapshot.index = made.snapshot.index.max(compiled.index);
        let mut plan = compiled.plan;
        self.add_container(&mut plan, &mut problems);
        let plan = (plan, problems);
        self.add_gateway(registered, before, plan, seen, made);
    }

    /// Returns `true` if the plan inherited from a previous agent should remain active. This is the case while the
    /// registration is unchanged and this agent's data may be stale.
    fn keeps_inherited(&mut self, service: &v1::Service, is_unconfirmed: bool) -> bool {
        let Some(mark) = self.inherited.get(&service.id) else {
            return false;
        };
        let holds = is_unconfirmed && *mark == registration_fingerprint::fingerprint(service);
        if !holds {
            self.inherited.remove(&service.id);
        }
        holds
    }

    /// Returns the metadata that the proxy process stores with the snapshot.
    fn snapshot_metadata(&self, made: &CompiledMesh) -> SnapshotMetadata {
        let registered = self.local.services_with_pods();
        let plans = made.snapshot.services.iter();
        let marks = plans.filter_map(|plan| {
            let local = registered.get(plan.registration())?;
            Some((
                plan.registration().to_owned(),
                registration_fingerprint::fingerprint(&local.service),
            ))
        });
        let plans = made.snapshot.services.iter();
        // Mesh gateways need no certificate, so they can run without an agent indefinitely.
        let ends = plans.filter_map(|plan| {
            if plan.passthrough.is_some() {
                Some(i64::MAX)
            } else {
                made.leaves_expire_at.get(&plan.id).copied()
            }
        });
        SnapshotMetadata {
            registration_fingerprints: registration_fingerprint::encode(marks),
            leaves_expire_at: ends.max().unwrap_or_default(),
        }
    }

    fn leaf_expiry_times<'a>(
        &self,
        plans: impl Iterator<Item = &'a Arc<ServicePlan>>,
    ) -> BTreeMap<String, i64> {
        let held = plans.filter_map(|plan| {
            let leaf = self.leaf_follower.latest(&plan.name)?.ok()?;
            Some((plan.id.clone(), leaf.not_after))
        });
        held.collect()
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
    fn check_new_listeners(&self, made: &CompiledMesh, faults: &[SnapshotFault]) {
        let listens = |made: &CompiledMesh, faults: &[SnapshotFault], id: &str| {
            let plan = made.snapshot.services.iter().find(|plan| plan.id == id);
            plan.is_some_and(|plan| plan.inbound.is_some() || plan.is_gateway())
                && !faults
                    .iter()
                    .any(|fault| fault.service == id || fault.reason == "proxy.process")
        };
        for plan in &made.snapshot.services {
            let before = self.applied.as_ref();
            // Compare network namespaces too, because a container may restart and re-register between two
            // reconciliations.
            let namespace = |plan: &ServicePlan| Some(plan.container.as_ref()?.namespace.clone());
            let is_same =
                |was: &Arc<ServicePlan>| was.id == plan.id && namespace(was) == namespace(plan);
            let was_listening = before.is_some_and(|(was, faults)| {
                listens(was, faults, &plan.id) && was.snapshot.services.iter().any(is_same)
            });
            if !was_listening && listens(made, faults, &plan.id) {
                self.local.rerun_critical_checks(plan.registration());
            }
        }
    }
}

/// Returns the plan inherited from a previous agent, updated with the latest leaf certificate and this agent's access
/// log and tracing settings.
fn inherited_plan(was: &Arc<ServicePlan>, now: &ServicePlan) -> Arc<ServicePlan> {
    let plan = ServicePlan {
        leaf: now.leaf.clone().or_else(|| was.leaf.clone()),
        log: now.log.clone(),
        tracing: now.tracing.clone(),
        ..(**was).clone()
    };
    if plan == **was {
        was.clone()
    } else {
        Arc::new(plan)
    }
}

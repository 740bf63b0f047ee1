//! Runs the proxies of a node and applies configuration snapshots to them.
//!
//! The data plane manages the worker threads (shards) and the TLS settings built from leaf certificates and roots. It
//! also holds state that survives configuration changes: endpoint load, open connection counts, and tunnels of
//! unchanged identities. Snapshots are computed elsewhere. No thread is started until there is at least one service.

mod endpoint_states;
mod external;
mod gateway;
mod passthrough;
pub mod probe;
mod rate_states;
mod trust;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use weft_base::platform;
use weft_catalog::intention::requests::RequestRules;
use weft_identity::ca::SpiffeId;
use weft_proto::clock::Clock;

use self::endpoint_states::EndpointStates;
use self::gateway::{GatewayBuilder, GatewayState};
use self::rate_states::RateStates;
use self::trust::{ActiveTrust, called_peers};
use crate::balance::EndpointBalancer;
use crate::config::{
    CaptureListener, CapturedContainer, ConcurrencyLimit, GatewayPort, InboundListener,
    MeshService, OutboundListener, RunningConfig, UpstreamBranch, UpstreamTarget,
};
use crate::control;
use crate::egress::{EgressPlan, EgressPolicy, OpenOutsideCalls};
use crate::filter::authorize::RequestAuthorizer;
use crate::filter::rate::RequestRateLimit;
use crate::jwt::RequestTokenVerifier;
use crate::observe::access_log::AccessLog;
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::request_tap::ActiveTap;
use crate::observe::telemetry::ProxyMetrics;
use crate::observe::telemetry::static_reason;
use crate::observe::trace::RequestTracer;
use crate::plan::{
    BranchPlan, ContainerPlan, InboundPlan, LeafPlan, ProxySnapshot, ServicePlan, TargetPlan,
    UpstreamPlan,
};
use crate::shard::{PassedListener, ShardHandle, SharedPorts};
use crate::tls::{ExternalAuthorities, PreparedLeaf, ProxyTls, PublicTls, ServiceIdentity};
use crate::wire::PORT_BYTES_MAX;

/// Maximum number of shards. The number of CPU cores is a further upper bound.
const SHARDS_MAX: usize = 4;

/// An error in one part of a snapshot. The rest of the snapshot is still applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotFault {
    /// Registration ID of the affected proxy, or empty if all proxies are affected.
    pub service: String,
    /// Stable reason id.
    pub reason: &'static str,
    /// Human-readable description of the error.
    pub detail: String,
}

/// The running proxies of a node.
pub struct DataPlane {
    clock: Arc<dyn Clock>,
    seed: u64,
    shards: Vec<ShardHandle>,
    shards_max: usize,
    trusted: Option<ActiveTrust>,
    /// TLS state for clients outside the mesh. Initialized when the first gateway is configured.
    public_tls: Option<PublicTls>,
    /// Trusted CAs for services outside the mesh.
    external_authorities: ExternalAuthorities,
    kept: HashMap<String, AppliedService>,
    endpoints: EndpointStates,
    rates: RateStates,
    generation: u64,
    /// Last configuration sent to the shards, and the [`ActiveTrust::round`] it was made with.
    given_last: Option<(u64, Arc<RunningConfig>)>,
    /// Listening sockets taken over from the previous process, by shard.
    inherited_listeners: Vec<Vec<PassedListener>>,
    ports: SharedPorts,
    outbox: Arc<LineQueue>,
    outside_calls: Arc<OpenOutsideCalls>,
    /// True if failure records written to `outbox` have a consumer.
    is_observed: bool,
}

/// A running service, with the plan it was made from.
struct AppliedService {
    plan: Arc<ServicePlan>,
    prepared_identity: PreparedIdentity,
    service: Arc<MeshService>,
    inbound_open: ConcurrencyLimit,
    gates: HashMap<Arc<str>, ConcurrencyLimit>,
    gateway: Arc<GatewayState>,
}

/// Cache key for a client TLS config: the peered cluster (`None` for the local cluster), the accepted SPIFFE IDs, and
/// the server name. The server name is included because a terminating gateway serves all subsets on one address and
/// distinguishes them by SNI.
type CalledIdentities = (Option<Arc<str>>, Vec<SpiffeId>, String);

/// A leaf certificate together with the TLS settings built for a specific set of roots.
#[derive(Clone)]
struct PreparedIdentity {
    round: u64,
    leaf: PreparedLeaf,
    identity: Arc<ServiceIdentity>,
    /// Client TLS configs, keyed by destination. Tunnels are reused as long as their config is unchanged.
    clients: BTreeMap<CalledIdentities, Arc<ClientConfig>>,
}

impl DataPlane {
    /// Creates a data plane without services. No threads are spawned until a service is added.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>, seed: u64) -> Self {
        Self {
            clock,
            seed,
            shards: Vec::new(),
            shards_max: SHARDS_MAX,
            trusted: None,
            public_tls: None,
            external_authorities: ExternalAuthorities::default(),
            kept: HashMap::new(),
            endpoints: EndpointStates::default(),
            rates: RateStates::default(),
            generation: 0,
            given_last: None,
            inherited_listeners: Vec::new(),
            ports: SharedPorts::default(),
            outbox: Arc::default(),
            outside_calls: Arc::default(),
            is_observed: false,
        }
    }

    /// Sends access logs, spans, address lookup requests and failure records to `outbox`. By default, they are dropped.
    #[must_use]
    pub fn with_line_queue(mut self, outbox: Arc<LineQueue>) -> Self {
        self.outbox = outbox;
        self.is_observed = true;
        self
    }

    /// Sets the maximum number of worker threads. The number of CPU cores is a further upper bound.
    #[must_use]
    pub const fn with_threads(mut self, threads: NonZeroUsize) -> Self {
        self.shards_max = threads.get();
        self
    }

    /// Takes over the listening sockets of another process, as returned by its [`DataPlane::duplicate_listeners`].
    #[must_use]
    pub fn with_sockets(mut self, inherited_listeners: Vec<Vec<PassedListener>>) -> Self {
        self.inherited_listeners = inherited_listeners;
        self
    }

    /// Applies `snapshot` and returns any errors. A service that cannot be configured retains its previous
    /// configuration, if any.
    pub async fn apply(&mut self, snapshot: &ProxySnapshot) -> Vec<SnapshotFault> {
        let mut faults = Vec::new();
        if let Some(trust) = &snapshot.trust
            && let Err(fault) = self.trust(trust, &snapshot.peers)
        {
            faults.push(fault);
        }
        if let Some((_, running)) = &self.given_last {
            let now = self.clock.monotonic();
            self.endpoints.readmit_absent(running, now);
        }
        let before = std::mem::take(&mut self.kept);
        let mut services = Vec::new();
        // Skip mesh gateways, which `passthroughs` builds, unless they also route requests and therefore need a
        // service.
        let plans = snapshot.services.iter();
        for plan in plans.filter(|plan| plan.passthrough.is_none() || plan.leaf.is_some()) {
            match self.serve(plan, before.get(&plan.id)) {
                Ok(kept) => {
                    faults.extend_from_slice(&kept.gateway.faults);
                    services.push(kept.service.clone());
                    self.kept.insert(plan.id.clone(), kept);
                }
                Err(fault) => {
                    faults.push(fault);
                    // Keep the last good configuration.
                    if let Some(kept) = before.get(&plan.id) {
                        faults.extend_from_slice(&kept.gateway.faults);
                        services.push(kept.service.clone());
                        self.kept.insert(plan.id.clone(), kept.share());
                    }
                }
            }
        }
        drop(before);
        let config = self.config(snapshot, services);
        if let Err(error) = self.start(&config) {
            faults.push(SnapshotFault::of("", "proxy.start", &error));
        }
        let mut refused = BTreeSet::new();
        for shard in &self.shards {
            refused.extend(shard.apply(config.clone()).await);
        }
        let refused = refused.iter();
        faults
            .extend(refused.map(|one| SnapshotFault::of(&one.proxy, "proxy.listen", &one.detail)));
        self.external_authorities.release_unused();
        self.endpoints.release_unused();
        self.rates.release_unused();
        faults
    }

    /// Builds the running configuration. Returns the previous `Arc` if nothing has changed, because shards re-check
    /// their open connections whenever they receive a new configuration.
    fn config(
        &mut self,
        snapshot: &ProxySnapshot,
        services: Vec<Arc<MeshService>>,
    ) -> Arc<RunningConfig> {
        let index = snapshot.index;
        let taps = &*snapshot.taps;
        let round = self.trusted.as_ref().map_or(0, |trusted| trusted.round);
        let last = self.given_last.as_ref().map(|(_, last)| &last.taps);
        let same = last.filter(|last| ActiveTap::are_of(last, taps)).cloned();
        let egress = self.egress_policy(snapshot.egress.as_ref());
        let passthroughs = self.passthroughs(snapshot);
        if let Some((under, last)) = &self.given_last
            && same.is_some()
            && *under == round
            && last.index == index
            && last.egress.as_ref().map(Arc::as_ptr) == egress.as_ref().map(Arc::as_ptr)
            && are_same(&last.services, &services)
            && are_same(&last.passthroughs, &passthroughs)
        {
            return last.clone();
        }
        let config = Arc::new(RunningConfig {
            index,
            services,
            passthroughs,
            taps: same.unwrap_or_else(|| ActiveTap::new(taps)),
            egress,
        });
        self.given_last = Some((round, config.clone()));
        config
    }

    /// Builds the egress policy for `plan`, reusing the previous policy if the plan is unchanged.
    fn egress_policy(&self, plan: Option<&Arc<EgressPlan>>) -> Option<Arc<EgressPolicy>> {
        let plan = plan?;
        let last = self.given_last.as_ref();
        let last = last.and_then(|(_, last)| last.egress.as_ref());
        let same = last.filter(|last| last.plan == *plan).cloned();
        Some(same.unwrap_or_else(|| Arc::new(EgressPolicy::new(plan.clone()))))
    }

    /// Returns the combined metrics of all shards.
    pub async fn counted(&self) -> ProxyMetrics {
        let mut sum = ProxyMetrics::default();
        for shard in &self.shards {
            sum.add(&shard.counted().await);
        }
        let open = self
            .kept
            .values()
            .map(|kept| (kept.plan.id.clone(), kept.inbound_open.in_use().into()));
        sum.open_inbound = open.collect();
        sum
    }

    /// Returns duplicates of the listening sockets, grouped by shard.
    pub async fn duplicate_listeners(&self) -> Vec<Vec<PassedListener>> {
        let mut passed_sockets = Vec::new();
        for shard in &self.shards {
            passed_sockets.push(shard.duplicate_listeners().await);
        }
        passed_sockets
    }

    /// Stops accepting connections. Call this after [`DataPlane::duplicate_listeners`]. Existing connections remain
    /// open, and later snapshots still apply to them.
    pub async fn retire(&self) {
        for shard in &self.shards {
            shard.retire().await;
        }
    }

    /// Stops listening, and closes any connections that are still open after `within`.
    pub async fn close(&self, within: Duration) {
        for shard in &self.shards {
            shard.drain(within).await;
        }
    }

    /// Returns `true` if all shards have exited.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.shards.iter().all(ShardHandle::is_over)
    }

    /// Like [`DataPlane::close`], but also waits for all shards to exit.
    pub async fn drain(self, within: Duration) {
        self.close(within).await;
        let joining = tokio::task::spawn_blocking(move || {
            for shard in self.shards {
                shard.join();
            }
        });
        // Ignore the result, because a shard panic has already been logged.
        let _ = joining.await;
    }

    fn start(&mut self, config: &RunningConfig) -> std::io::Result<()> {
        let Some(trusted) = &self.trusted else {
            return Ok(());
        };
        let is_idle = config.services.is_empty() && config.passthroughs.is_empty();
        if !self.shards.is_empty() || is_idle {
            return Ok(());
        }
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        // Use a single shard unless the kernel balances connections across sockets that share a port. Additional shards
        // would otherwise receive no connections.
        let useful_shards = if platform::BALANCES_SHARED_PORTS {
            cores
        } else {
            1
        };
        for number in 0..useful_shards.min(self.shards_max) {
            let inherited_listeners = self.inherited_listeners.get_mut(number).map(std::mem::take);
            let shard = ShardHandle::start_with(
                number,
                &trusted.tls,
                self.clock.clone(),
                self.seed,
                self.ports.clone(),
                inherited_listeners.unwrap_or_default(),
                self.is_observed.then(|| self.outbox.clone()),
            )?;
            self.shards.push(shard);
        }
        // Close leftover sockets, which exist if the previous process had more shards.
        self.inherited_listeners.clear();
        Ok(())
    }

    fn serve(
        &mut self,
        plan: &Arc<ServicePlan>,
        before: Option<&AppliedService>,
    ) -> Result<AppliedService, SnapshotFault> {
        let mut prepared_identity = self.prepare_identity(plan, before)?;
        let is_same_identity = before.is_some_and(|kept| {
            Arc::ptr_eq(
                &kept.prepared_identity.identity,
                &prepared_identity.identity,
            )
        });
        if let Some(kept) = before.filter(|kept| is_same_identity && kept.plan == *plan) {
            return Ok(kept.share());
        }
        let inbound_open = before.map_or_else(
            || ConcurrencyLimit::new(0),
            |kept| kept.inbound_open.clone(),
        );
        let inbound = match &plan.inbound {
            None => None,
            Some(wanted) => {
                let same = before.filter(|kept| kept.plan.inbound.as_ref() == Some(wanted));
                Some(match same.and_then(|kept| kept.service.inbound.clone()) {
                    Some(same) => same,
                    None => Arc::new(InboundListener {
                        external: self.external(plan, wanted, before)?,
                        ..build_inbound_listener(wanted, &inbound_open)
                    }),
                })
            }
        };
        // `kept.service.outbounds` has the same order as `kept.plan.upstreams`.
        let running = before.filter(|_| is_same_identity).into_iter();
        let running =
            running.flat_map(|kept| kept.plan.upstreams.iter().zip(&kept.service.outbounds));
        let running: HashMap<_, _> = running.map(|pair| (&pair.0.name, pair)).collect();
        let mut gates = HashMap::new();
        let mut outbounds = Vec::new();
        for wanted in &plan.upstreams {
            let gate = before
                .and_then(|kept| kept.gates.get(&wanted.name))
                .cloned();
            let gate = ConcurrencyLimit {
                max: wanted.max_connections,
                ..gate.unwrap_or_else(|| ConcurrencyLimit::new(0))
            };
            gates.insert(wanted.name.clone(), gate.clone());
            let known = before.map(|kept| &kept.gates);
            let of_services = gateway::service_gates(wanted, known);
            gates.extend(of_services.clone());
            let was = running.get(&wanted.name);
            outbounds.push(match was.filter(|(plan, _)| *plan == wanted) {
                Some((_, outbound)) => Arc::clone(outbound),
                None => {
                    let before = was.map_or(&[][..], |(_, outbound)| &outbound.branches);
                    Arc::new(self.outbound(
                        plan,
                        wanted,
                        &mut prepared_identity,
                        gate,
                        of_services,
                        before,
                    )?)
                }
            });
        }
        let (gateway_ports, gateway) = self.gateway(plan, &outbounds, before)?;
        let service = MeshService {
            id: plan.id.as_str().into(),
            name: plan.name.clone(),
            identity: prepared_identity.identity.clone(),
            inbound,
            outbounds,
            captured: plan.captured.map(|bind| CaptureListener {
                bind,
                address_requests: self.outbox.clone(),
                outside_calls: self.outside_calls.clone(),
                container: plan
                    .container
                    .as_ref()
                    .map(|container| captured_container(container, before)),
            }),
            gateway_ports,
            gateway_rates: match before.filter(|kept| kept.plan.gateway_rates == plan.gateway_rates)
            {
                Some(kept) => kept.service.gateway_rates.clone(),
                None => plan
                    .gateway_rates
                    .iter()
                    .map(RequestRateLimit::new)
                    .collect(),
            },
            exposed: plan.exposed.clone(),
            log: plan
                .log
                .as_ref()
                .map(|log| Arc::new(AccessLog::new(log, self.outbox.clone()))),
            outage_timeout: plan.outage_timeout,
            tracer: plan.tracing.as_ref().map(|tracing| {
                Arc::new(RequestTracer::new(tracing, &plan.name, self.outbox.clone()))
            }),
        };
        Ok(AppliedService {
            plan: plan.clone(),
            prepared_identity,
            service: Arc::new(service),
            inbound_open,
            gates,
            gateway: Arc::new(gateway),
        })
    }

    /// Builds the ports of a gateway. Returns an empty list if the service is not a gateway.
    fn gateway(
        &mut self,
        plan: &ServicePlan,
        outbounds: &[Arc<OutboundListener>],
        before: Option<&AppliedService>,
    ) -> Result<(Vec<Arc<GatewayPort>>, GatewayState), SnapshotFault> {
        if plan.gateway_ports.is_empty() {
            return Ok(Default::default());
        }
        let tls = match self.public_tls.take() {
            Some(tls) => tls,
            None => {
                PublicTls::new().map_err(|why| SnapshotFault::of(&plan.id, "gateway.tls", &why))?
            }
        };
        let tls = self.public_tls.insert(tls);
        let before = before.map(|kept| &*kept.gateway);
        Ok(GatewayBuilder::new(plan, tls, outbounds, before).build())
    }

    /// Builds the service's TLS identity from its leaf certificate and the current roots. Reuses the previous identity
    /// if both are unchanged.
    ///
    /// Root changes in peered clusters that the service does not call are ignored, because inbound callers are verified
    /// again after the handshake.
    fn prepare_identity(
        &mut self,
        plan: &ServicePlan,
        before: Option<&AppliedService>,
    ) -> Result<PreparedIdentity, SnapshotFault> {
        let missing = |reason, what: &str| SnapshotFault::of(&plan.id, reason, &what);
        let trusted = self.trusted.as_ref();
        let trusted = trusted
            .ok_or_else(|| missing("proxy.roots_unknown", "the CA roots are not known yet"))?;
        let leaf = plan.leaf.as_ref();
        let leaf = leaf.ok_or_else(|| {
            missing(
                "proxy.leaf_unknown",
                "the service has no leaf certificate yet",
            )
        })?;
        let changed = trusted.last_change(called_peers(plan));
        let same = before.filter(|kept| {
            kept.prepared_identity.round >= changed && kept.plan.leaf.as_ref() == Some(leaf)
        });
        if let Some(kept) = same {
            return Ok(kept.prepared_identity.clone());
        }
        let bad = |error: rustls::Error| SnapshotFault::of(&plan.id, "proxy.leaf", &error);
        let ready = ready(&trusted.tls, leaf).map_err(bad)?;
        self.generation += 1;
        let identity = trusted.tls.identity(&ready, self.generation).map_err(bad)?;
        Ok(PreparedIdentity {
            round: trusted.round,
            leaf: ready,
            identity: Arc::new(identity),
            clients: BTreeMap::new(),
        })
    }

    fn outbound(
        &mut self,
        service: &ServicePlan,
        plan: &UpstreamPlan,
        prepared_identity: &mut PreparedIdentity,
        gate: ConcurrencyLimit,
        of_services: HashMap<Arc<str>, ConcurrencyLimit>,
        before: &[UpstreamBranch],
    ) -> Result<OutboundListener, SnapshotFault> {
        let branches = plan.branches.iter();
        let branches = branches.enumerate().map(|(at, branch)| {
            let before = before.get(at).map_or(&[][..], |was| &was.targets);
            let key = gateway::service_gate_key(plan, branch);
            Ok::<_, SnapshotFault>(UpstreamBranch {
                gate: key.and_then(|key| of_services.get(&key).cloned()),
                ..self.branch(service, branch, prepared_identity, before)?
            })
        });
        Ok(OutboundListener {
            name: plan.name.clone(),
            destination: plan.service(),
            bind: plan.bind.clone(),
            branches: branches.collect::<Result<_, _>>()?,
            routes: plan
                .routes
                .iter()
                .map(|route| self.rates.route(&service.id, route))
                .collect(),
            branch_pairs: gateway::branch_pairs(service, plan),
            idle_timeout: plan.idle_timeout,
            gate,
            pending: ConcurrencyLimit::new(plan.max_pending),
            retrying: ConcurrencyLimit::new(0),
            http: plan.http,
        })
    }

    fn branch(
        &mut self,
        service: &ServicePlan,
        plan: &BranchPlan,
        prepared_identity: &mut PreparedIdentity,
        before: &[UpstreamTarget],
    ) -> Result<UpstreamBranch, SnapshotFault> {
        let targets = plan.targets.iter().enumerate().map(|(at, target)| {
            let target = self.target(service, target, prepared_identity, before.get(at))?;
            Ok::<_, SnapshotFault>(UpstreamTarget {
                balancer: target.balancer.with_slow_start(plan.slow_start),
                ..target
            })
        });
        Ok(UpstreamBranch {
            targets: targets.collect::<Result<_, _>>()?,
            connect_timeout: plan.connect_timeout,
            hash: plan.hash.clone(),
            gate: None,
            pending: match plan.limits.max_pending {
                0 => None,
                max => Some(ConcurrencyLimit::new(max)),
            },
        })
    }

    fn target(
        &mut self,
        service: &ServicePlan,
        plan: &TargetPlan,
        prepared_identity: &mut PreparedIdentity,
        before: Option<&UpstreamTarget>,
    ) -> Result<UpstreamTarget, SnapshotFault> {
        if let Some(port) = plan.port.as_ref()
            && port.len() > PORT_BYTES_MAX
        {
            let what = format!(
                "{}: name of the port is longer than {PORT_BYTES_MAX} bytes",
                plan.service
            );
            return Err(SnapshotFault::of(&service.id, "proxy.no_port", &what));
        }
        let server_name = ServerName::try_from(plan.server_name.clone());
        let server_name =
            server_name.map_err(|why| SnapshotFault::of(&service.id, "proxy.server_name", &why))?;
        let accepted = (
            plan.peer.clone(),
            plan.expected.clone(),
            plan.server_name.clone(),
        );
        let client = match prepared_identity.clients.get(&accepted) {
            Some(client) => client.clone(),
            None => {
                let tls = self.trusted.as_ref().map(|trusted| &trusted.tls);
                let tls = tls.ok_or_else(|| {
                    SnapshotFault::of(
                        &service.id,
                        "proxy.roots_unknown",
                        &"the CA roots are not known yet",
                    )
                })?;
                let (peer, expected, _) = accepted.clone();
                let client = tls.client_of(&prepared_identity.leaf, expected, peer);
                let client =
                    client.map_err(|why| SnapshotFault::of(&service.id, "proxy.leaf", &why))?;
                prepared_identity.clients.insert(accepted, client.clone());
                client
            }
        };
        let before = before.filter(|was| {
            was.server_name == server_name && was.port.as_deref() == plan.port.as_deref()
        });
        let endpoints = self
            .endpoints
            .endpoints(plan, before.map_or(&[], |was| was.balancer.endpoints()));
        Ok(UpstreamTarget {
            service: plan.service.clone(),
            port: plan.port.as_deref().map(Arc::from),
            server_name,
            client,
            balancer: EndpointBalancer::new(endpoints, plan.policy, plan.outlier),
            is_outside_mesh: plan.is_outside_mesh,
            peer: plan.peer.clone(),
        })
    }
}

impl AppliedService {
    fn share(&self) -> Self {
        Self {
            plan: self.plan.clone(),
            prepared_identity: self.prepared_identity.clone(),
            service: self.service.clone(),
            inbound_open: self.inbound_open.clone(),
            gates: self.gates.clone(),
            gateway: self.gateway.clone(),
        }
    }
}

impl SnapshotFault {
    fn of(service: &str, reason: &'static str, detail: &impl ToString) -> Self {
        Self {
            service: service.to_owned(),
            reason,
            detail: detail.to_string(),
        }
    }
}

/// Builds the runtime state of a container. If the network namespace is unchanged, reuses its handle so that spare
/// sockets are preserved.
fn captured_container(
    plan: &ContainerPlan,
    before: Option<&AppliedService>,
) -> Arc<CapturedContainer> {
    let same = before
        .and_then(|kept| kept.service.container())
        .filter(|was| was.plan.namespace == plan.namespace && was.plan.helper == plan.helper);
    let new = || {
        Arc::new(weft_capture::NetworkNamespace::new(
            plan.helper.clone(),
            plan.namespace.clone(),
        ))
    };
    Arc::new(CapturedContainer {
        plan: plan.clone(),
        namespace: same.map_or_else(new, |was| was.namespace.clone()),
        early_connections: same
            .map(|was| was.early_connections.clone())
            .unwrap_or_default(),
    })
}

/// Returns `true` if both slices contain the same `Arc` pointers in the same order.
fn are_same<T>(ours: &[Arc<T>], theirs: &[Arc<T>]) -> bool {
    let mut pairs = ours.iter().zip(theirs);
    ours.len() == theirs.len() && pairs.all(|(a, b)| Arc::ptr_eq(a, b))
}

fn ready(tls: &ProxyTls, leaf: &LeafPlan) -> Result<PreparedLeaf, rustls::Error> {
    tls.leaf(leaf.spiffe.clone(), &leaf.chain, leaf.key.reveal())
}

fn build_inbound_listener(plan: &InboundPlan, open: &ConcurrencyLimit) -> InboundListener {
    InboundListener {
        bind: plan.bind,
        application: plan.application.clone(),
        ports: plan.ports.clone(),
        connect_timeout: plan.connect_timeout,
        handshake_timeout: plan.handshake_timeout,
        idle_timeout: plan.idle_timeout,
        gate: ConcurrencyLimit {
            max: plan.max_connections,
            open: open.open.clone(),
        },
        intentions: plan.intentions.clone(),
        // Build request rules even for non-HTTP services, because a caller on this node may pass in HTTP requests
        // regardless of this service's protocol.
        rules: RequestRules::new(plan.intentions.entries()),
        http: plan.http,
        rates: plan.rates.iter().map(RequestRateLimit::new).collect(),
        plaintext: plan.plaintext,
        tokens: RequestTokenVerifier::new(&plan.jwt_providers),
        external: None,
        peers: plan.peers.clone(),
        authorizers: plan
            .authorizers
            .iter()
            .map(RequestAuthorizer::new)
            .collect(),
    }
}

impl From<&SnapshotFault> for control::FaultMessage {
    fn from(fault: &SnapshotFault) -> Self {
        Self {
            service: fault.service.clone(),
            reason: fault.reason.to_owned(),
            detail: fault.detail.clone(),
        }
    }
}

impl From<control::FaultMessage> for SnapshotFault {
    fn from(message: control::FaultMessage) -> Self {
        Self {
            service: message.service,
            reason: static_reason(&message.reason),
            detail: message.detail,
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::clock::SystemClock;
    use weft_proto::v1;

    use super::*;

    #[test]
    fn config_is_reused_when_snapshot_is_unchanged() {
        let mut plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
        let mut config = |index, taps: &[&str], denies_others| {
            let tap = |id: &&str| v1::RequestTap {
                id: (*id).to_owned(),
                ..v1::RequestTap::default()
            };
            let egress = EgressPlan {
                mesh_addresses: Vec::new(),
                mesh_ports: Default::default(),
                denies_others,
                ..EgressPlan::default()
            };
            let snapshot = ProxySnapshot {
                index,
                taps: taps.iter().map(tap).collect(),
                egress: Some(Arc::new(egress)),
                ..ProxySnapshot::default()
            };
            plane.config(&snapshot, Vec::new())
        };
        let without = config(1, &[], false);
        assert!(Arc::ptr_eq(&without, &config(1, &[], false)));
        let one = config(1, &["one"], false);
        assert!(!Arc::ptr_eq(&without, &one));
        assert!(Arc::ptr_eq(&one, &config(1, &["one"], false)));
        // Unchanged taps are shared with the next configuration, so their rate limit state is preserved.
        let next = config(2, &["one"], false);
        assert!(Arc::ptr_eq(&one.taps, &next.taps));
        assert_eq!(config(2, &["two"], false).taps.len(), 1);
        let denying = config(2, &["two"], true);
        assert!(denying.egress.as_ref().unwrap().plan.denies_others);
    }
}

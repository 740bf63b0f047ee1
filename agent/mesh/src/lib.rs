//! Keeps this node's service proxies configured according to the catalog.
//!
//! This crate decides which proxies run, compiles their configuration, and collects their status and telemetry. Any
//! change to a leaf certificate, CA root, intention, endpoint or registration produces a new snapshot. While no server
//! is reachable, the last snapshot remains active.
//!
//! Traffic is forwarded and authorized by [`weft_proxy`], and certificates are signed by the servers. See ADR 22
//! (proxies in a separate process), ADR 27 (transparent proxies) and ADR 33 (reports to the servers).
//!
//! # Entry points
//!
//! * Discovery chains: `ChainResolver` builds the routes of weft's proxies, and `compile_chain` builds the graph that
//!   the HTTP API returns to other programs.
//! * Leaf certificates: `LeafCertificates` requests and renews them.
//! * Mesh gateways: `MeshGatewayCompiler` maps TLS server names to destinations (ADR 49).

pub mod central_config;
mod chain;
mod compile;
mod config;
mod gateway;
mod inputs;
pub mod leaf_certificates;
mod leaf_follower;
mod observe;
mod problem;
mod reconciler;
mod runtime;
pub mod standalone;
mod state;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod token_keys;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;
use weft_cluster::LimitUsage;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proxy::observe::sidecar_report::SidecarReport;
use weft_proxy::observe::telemetry::{PairMetrics, ServicePair};

pub use self::chain::budget::CHAIN_TOO_LARGE;
pub use self::chain::graph::{
    ChainGraph, ChainNode, ChainOverrides, ChainRequest, GraphResolver, GraphRoute, GraphSplit,
    GraphTarget, compile_chain,
};
pub use self::chain::remote_cluster::upstream_label;
pub use self::chain::summary::{
    CHAIN_NOT_DESCRIBED, ChainInstance, ChainRoute, ChainShare, ChainSummary, ChainTarget,
    agent_node, route_conditions, summarize_chain,
};
pub use self::compile::datagrams::DatagramSenders;
pub use self::compile::settings::{chain_problems, unreachable_parts};
pub use self::config::{MeshConfig, MeshDeps};
pub use self::gateway::is_served_gateway;
pub use self::gateway::request_routes::{
    GatewayDecision, GatewayRoutes, accepts_host, normalized_path,
};
pub use self::inputs::hostnames::{HostnameAddresses, HostnameResolver};
pub use self::inputs::pending_data::PENDING_DATA_TIMEOUT;
pub use self::observe::archive::TrafficArchive;
pub use self::observe::archive::storage::{DirectoryStorage, MemoryStorage, SegmentStorage};
pub use self::observe::metrics_collector::TrafficCollector;
pub use self::observe::observation::ReportPosition;
pub use self::observe::server_clock::ServerClock;
pub use self::observe::status::{ProxyStatus, UpstreamStatus};
pub use self::observe::traffic_steps::has_all_traffic;
pub use self::problem::{ProblemSeverity, ProxyProblem};
pub use self::runtime::envoy::{ENVOY_REJECTED, ExternalPlan, ExternalPlans, SUPPORTED_ENVOYS};
pub use self::runtime::envoy_connection::EnvoyConnection;
pub use self::runtime::proxy_process::{ProcessConfig, ProxyProcess};
pub use self::runtime::sidecar_connection::SidecarConnection;
pub use self::runtime::sidecar_tasks::RequestedProbe;
pub use self::runtime::visible_plan::{ProxyPermissions, visible_plan};
use self::state::{NodeMeshState, ReconciledIndex};

/// Returns the name of a gRPC status code, such as `UNAVAILABLE`.
#[must_use]
pub const fn grpc_status_name(code: u32) -> &'static str {
    weft_proxy::http::grpc::GrpcStatus::new(code).name()
}

/// Maximum time that [`NodeMesh::claim_proxy`] waits for this agent to release the proxy's ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for fetching telemetry from the proxies. A suspended proxy process must not block metrics and reports.
const TELEMETRY_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(2_500);

/// Handle to the proxies of this node. Cheap to clone.
#[derive(Clone)]
pub struct NodeMesh {
    state: Arc<NodeMeshState>,
}

impl NodeMesh {
    /// Creates a mesh that stays idle until [`NodeMesh::run`] is called.
    #[must_use]
    pub fn new() -> Self {
        Self {
            state: Arc::new(NodeMeshState::new()),
        }
    }

    /// Registers the metrics. Must be called only once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.state.apply_metrics.register(registry);
        self.state.process_metrics.register(registry);
        self.state.hostname_metrics.register(registry);
        self.state.records.log_metrics.register(registry);
        self.state.records.collector.register(registry);
        observe::metrics_collector::register(registry, self.state.clone());
    }

    /// Returns the proxies' current usage of their capacity limits.
    #[must_use]
    pub fn limit_usage(&self) -> Vec<LimitUsage> {
        observe::metrics_collector::limit_usage(&self.state)
    }

    /// Returns the status of each proxy on this node, ordered by ID.
    #[must_use]
    pub fn status(&self) -> Arc<Vec<ProxyStatus>> {
        let mut rows = self.state.observed.status.load_full();
        if self.state.observed.is_unresponsive.load(Ordering::Relaxed) {
            for row in Arc::make_mut(&mut rows)
                .iter_mut()
                .filter(|row| row.run_by.is_empty())
            {
                row.problems.push(problem::ProxyProblem {
                    reason: "proxy.process",
                    detail: "the proxy process does not respond".to_owned(),
                    severity: problem::ProblemSeverity::Critical,
                });
            }
        }
        rows
    }

    /// Returns the current and previous plan of a proxy as JSON, or `None` if the proxy has no plan. For a terminating
    /// gateway, returns the plans of its linked services.
    #[must_use]
    pub fn plan(&self, id: &str) -> Option<(serde_json::Value, Option<serde_json::Value>)> {
        let plans = self.state.observed.plans.lock();
        let Some((now, before)) = plans.get(id) else {
            let linked = plans.values().map(|(now, _)| now);
            let linked = linked.filter(|plan| plan.registration() == id);
            let linked: Vec<_> = linked
                .map(|plan| compile::plan_json::service_plan_json(plan))
                .collect();
            let gateway = serde_json::json!({"ID": id, "LinkedServices": linked});
            return (!linked.is_empty()).then_some((gateway, None));
        };
        Some((
            compile::plan_json::service_plan_json(now),
            before.as_deref().map(compile::plan_json::service_plan_json),
        ))
    }

    /// Returns the number of failed inbound TLS handshakes for `service` by reason, as of the last
    /// [`NodeMesh::refresh_telemetry`].
    #[must_use]
    pub fn refused_handshakes(&self, service: &str) -> Vec<(&'static str, u64)> {
        let telemetry = self.state.observed.telemetry.lock();
        let of = telemetry.handshakes.iter();
        let of = of.filter(|((called, _), _)| **called == *service);
        of.map(|((_, reason), count)| (*reason, *count)).collect()
    }

    /// Returns the traffic between services during approximately the last `window`, together with the period actually
    /// covered (at most 15 minutes). There is one row per local instance and service pair, which includes the number of
    /// open connections.
    pub async fn edges(
        &self,
        window: Duration,
        clock: &dyn Clock,
    ) -> (Duration, Vec<(ServicePair, PairMetrics, u64)>) {
        self.refresh_telemetry().await;
        let telemetry = self.state.observed.telemetry.lock();
        let history = self.state.observed.history.lock();
        let (covered, sums) = history.traffic_within(window, clock.monotonic(), &telemetry);
        let edges = telemetry.pairs().iter().filter_map(|(pair, all)| {
            let open = all.opened.saturating_sub(all.closed);
            let counts = sums.get(pair).cloned();
            // A pair without traffic in the window is still listed while it has open connections.
            (counts.is_some() || open > 0).then(|| (pair.clone(), counts.unwrap_or_default(), open))
        });
        (covered, edges.collect())
    }

    /// Returns the number of inbound requests and TCP connections that the proxy `id` is serving, or `None` if the
    /// proxy does not report it.
    pub async fn open_inbound(&self, id: &str) -> Option<u64> {
        self.refresh_telemetry().await;
        let observed = &self.state.observed;
        // Hold the lock while reading `is_unresponsive`, so that a stale count from before the proxy stopped responding is
        // not combined with a newer flag value.
        let telemetry = observed.telemetry.lock();
        let open = telemetry.open_inbound.get(id).copied();
        open.filter(|_| !observed.is_unresponsive.load(Relaxed))
    }

    /// Returns a watch of which containers may exchange datagrams. A new container is added before its proxy starts
    /// listening.
    #[must_use]
    pub fn datagram_senders(&self) -> watch::Receiver<DatagramSenders> {
        self.state.observed.datagram_senders.subscribe()
    }

    /// Returns the separate process that runs the proxies, if any.
    #[must_use]
    pub fn process(&self) -> Option<Arc<ProxyProcess>> {
        self.state.observed.process.load_full()
    }

    /// Marks the node as leaving permanently, so that the proxy process also stops when [`NodeMesh::run`] returns.
    pub fn leave(&self) {
        self.state.control.is_leaving.store(true, Relaxed);
    }

    /// Lets the external program `holder` run the proxy `id` for `ttl`, clamped to between 1 s and 10 min. Returns the
    /// clamped `ttl` once this agent has released the proxy's ports. Claims on unregistered proxies are dropped.
    ///
    /// # Errors
    ///
    /// Returns the name of the current holder if `renews` is true and another program holds the claim.
    pub async fn claim_proxy(
        &self,
        id: &str,
        holder: &str,
        ttl: Duration,
        renews: bool,
    ) -> Result<Duration, String> {
        let ttl = ttl.clamp(
            runtime::external_proxy::TTL.0,
            runtime::external_proxy::TTL.1,
        );
        let rounds = self.state.requests.rounds.subscribe();
        let claims = &self.state.requests.claims;
        claims.claim(id, holder, ttl, renews)?;
        self.ports_released(id, rounds).await;
        Ok(ttl)
    }

    /// Lets an external Envoy, identified by `name`, run the proxy `id` with a plan compiled by this agent. Returns
    /// once this agent has released the proxy's ports.
    ///
    /// # Errors
    ///
    /// Returns the name of the current holder if another program has claimed the proxy.
    pub async fn connect_envoy(&self, id: &str, name: &str) -> Result<EnvoyConnection, String> {
        let rounds = self.state.requests.rounds.subscribe();
        self.state.requests.claims.begin_envoy(id, name, false)?;
        let connection = EnvoyConnection::new(self.state.clone(), id.to_owned());
        self.ports_released(id, rounds).await;
        Ok(connection)
    }

    /// Like [`NodeMesh::connect_envoy`], but for weft's proxy running as a sidecar task. `service` is the proxied
    /// service, or `None` for a gateway.
    ///
    /// # Errors
    ///
    /// Returns the name of the current holder if another program has claimed the proxy.
    pub async fn connect_sidecar_task(
        &self,
        hello: v1::SidecarHello,
        service: Option<String>,
        first: SidecarReport,
    ) -> Result<SidecarConnection, String> {
        let rounds = self.state.requests.rounds.subscribe();
        let id = hello.proxy_id.clone();
        let name = format!("weft {} as a sidecar task", hello.version);
        self.state.requests.claims.begin_envoy(&id, &name, true)?;
        let connection = SidecarConnection::new(self.state.clone(), hello, service, first);
        self.ports_released(&id, rounds).await;
        Ok(connection)
    }

    /// Subscribes to the plans of external proxies. From now on, they include the plan for `id` for as long as that
    /// proxy is claimed.
    #[must_use]
    pub fn follow_plan(&self, id: &str) -> watch::Receiver<Arc<ExternalPlans>> {
        if self.state.requests.claims.request_plan(id) {
            self.state.requests.changed.notify_one();
        }
        self.state.envoys.plans.subscribe()
    }

    /// Triggers a reconciliation and waits until the ports of the claimed proxy `id` are released.
    async fn ports_released(&self, id: &str, mut rounds: watch::Receiver<ReconciledIndex>) {
        let requests = &self.state.requests;
        requests.changed.notify_one();
        let released =
            async { while requests.claims.is_pending(id) && rounds.changed().await.is_ok() {} };
        // Ignore a timeout. An agent that is shutting down no longer reconciles, and its ports close when it exits.
        let _ = tokio::time::timeout(PORT_RELEASE_TIMEOUT, released).await;
    }

    /// Returns the default bind address of proxies, or `None` if the mesh is not running yet.
    #[must_use]
    pub fn bind(&self) -> Option<IpAddr> {
        self.state.control.bind.get().copied()
    }

    /// Releases the claim on a proxy, so that this agent runs the proxy again. If `holder` is given, only that holder's
    /// claim is released. Returns `true` if a claim was released.
    pub fn release_proxy(&self, id: &str, holder: Option<&str>) -> bool {
        let was_held = self.state.requests.claims.release(id, holder);
        self.state.requests.changed.notify_one();
        was_held
    }

    /// Fetches current telemetry from the proxies. Returns immediately if no proxy runs.
    pub async fn refresh_telemetry(&self) {
        if self.state.observed.status.load().is_empty() {
            return;
        }
        let (answer, answered) = oneshot::channel();
        // If the channel is full, another caller's fetch is about to complete.
        if self
            .state
            .control
            .telemetry_requests
            .try_send(answer)
            .is_ok()
        {
            let silent = &self.state.observed.is_unresponsive;
            let limit = if silent.load(Ordering::Relaxed) {
                TELEMETRY_TIMEOUT / 20
            } else {
                TELEMETRY_TIMEOUT
            };
            if tokio::time::timeout(limit, answered).await.is_err() {
                silent.store(true, Ordering::Relaxed);
            }
        }
    }

    /// Keeps the proxies configured according to the catalog until `stop` is cancelled. In-process proxies stop shortly
    /// afterwards. A separate proxy process keeps running unless [`NodeMesh::leave`] was called.
    pub fn run(
        self,
        config: MeshConfig,
        deps: MeshDeps,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            reconciler::run(self.state, config, deps, stop).await;
        })
    }
}

impl Default for NodeMesh {
    fn default() -> Self {
        Self::new()
    }
}

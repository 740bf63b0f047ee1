//! Keeps this node's service proxies configured according to the catalog.
//!
//! Owns: which proxies run, their configuration, their status, and what they have observed. A change of a leaf
//! certificate, a CA root, an intention, an endpoint or a registration produces a new snapshot; while no server can be
//! reached, the last snapshot stays in force.
//! Never: forwards traffic ([`weft_proxy`] does), signs certificates, or decides which service may call which.
//! See ADR 22 (proxies in a separate process), ADR 27 (transparent proxies) and ADR 33 (reports to the servers).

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
pub use self::runtime::visible_plan::{ProxyRights, visible_plan};
use self::state::{NodeMeshState, ReconciledIndex};

/// Longest time that [`NodeMesh::claim_proxy`] waits for this agent to release the proxy's ports.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest wait for the telemetry of the proxies. A process that is stopped must not hold up metrics and reports.
const TELEMETRY_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(2_500);

/// Handle to the proxies of this node. Cheap to clone.
#[derive(Clone)]
pub struct NodeMesh {
    state: Arc<NodeMeshState>,
}

impl NodeMesh {
    /// Creates a mesh that does nothing until [`NodeMesh::run`].
    #[must_use]
    pub fn new() -> Self {
        Self {
            state: Arc::new(NodeMeshState::new()),
        }
    }

    /// Registers the metrics. Call it once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.state.apply_metrics.register(registry);
        self.state.process_metrics.register(registry);
        self.state.hostname_metrics.register(registry);
        self.state.records.log_metrics.register(registry);
        self.state.records.collector.register(registry);
        observe::metrics_collector::register(registry, self.state.clone());
    }

    /// How much of their limits the proxies use.
    #[must_use]
    pub fn limit_usage(&self) -> Vec<LimitUsage> {
        observe::metrics_collector::limit_usage(&self.state)
    }

    /// Status of each proxy of this node, ordered by id.
    #[must_use]
    pub fn status(&self) -> Arc<Vec<ProxyStatus>> {
        let mut rows = self.state.observed.status.load_full();
        if self.state.observed.is_silent.load(Ordering::Relaxed) {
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

    /// The current and the previous plan of a proxy as JSON for operators; `None` if the proxy has no plan. A terminating
    /// gateway has the plans of its services.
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

    /// Number of inbound connections to `service` that failed the TLS handshake, by reason, as of the last
    /// [`NodeMesh::refresh_telemetry`].
    #[must_use]
    pub fn refused_handshakes(&self, service: &str) -> Vec<(&'static str, u64)> {
        let telemetry = self.state.observed.telemetry.lock();
        let of = telemetry.handshakes.iter();
        let of = of.filter(|((called, _), _)| **called == *service);
        of.map(|((_, reason), count)| (*reason, *count)).collect()
    }

    /// Traffic between services in about the last `window`, with the number of connections that are open, and the time
    /// that the figures really cover (at most 15 minutes). Each instance on this node has a row of its own.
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

    /// Number of inbound requests and TCP connections that the proxy `id` is serving; `None` if it does not report that.
    pub async fn open_inbound(&self, id: &str) -> Option<u64> {
        self.refresh_telemetry().await;
        let observed = &self.state.observed;
        // Held while the flag is read, so that a count from before a silence is not combined with a newer flag.
        let telemetry = observed.telemetry.lock();
        let open = telemetry.open_inbound.get(id).copied();
        open.filter(|_| !observed.is_silent.load(Relaxed))
    }

    /// Which containers may send datagrams to which. A new container is in it before its proxy listens.
    #[must_use]
    pub fn datagram_senders(&self) -> watch::Receiver<DatagramSenders> {
        self.state.observed.datagram_senders.subscribe()
    }

    /// The separate process that runs the proxies, if there is one.
    #[must_use]
    pub fn process(&self) -> Option<Arc<ProxyProcess>> {
        self.state.observed.process.load_full()
    }

    /// The node leaves for good: when [`NodeMesh::run`] stops, the proxy process stops too.
    pub fn leave(&self) {
        self.state.control.leaves_for_good.store(true, Relaxed);
    }

    /// Lets the external program `holder` run the proxy `id` for `ttl` (clamped to between 1 s and 10 min) and returns
    /// the clamped `ttl` once this agent has released the proxy's ports. Claims on proxies that are not registered are
    /// dropped.
    ///
    /// # Errors
    /// The name of the current holder, if the call only `renews` a claim and another program holds it.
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

    /// Lets an external Envoy, described by `name`, run the proxy `id` with a plan of this agent. Returns once this agent
    /// has released the proxy's ports.
    ///
    /// # Errors
    /// The name of another program that has claimed the proxy.
    pub async fn connect_envoy(&self, id: &str, name: &str) -> Result<EnvoyConnection, String> {
        let rounds = self.state.requests.rounds.subscribe();
        self.state.requests.claims.begin_envoy(id, name, false)?;
        let connection = EnvoyConnection::new(self.state.clone(), id.to_owned());
        self.ports_released(id, rounds).await;
        Ok(connection)
    }

    /// Like [`NodeMesh::connect_envoy`], for weft's proxy as a sidecar task. `service`: the one that it represents; `None` for a
    /// gateway.
    ///
    /// # Errors
    /// The name of another program that has claimed the proxy.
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

    /// The plans of external proxies, to wait for changes. From now on they include that of `id` while it is claimed.
    #[must_use]
    pub fn follow_plan(&self, id: &str) -> watch::Receiver<Arc<ExternalPlans>> {
        if self.state.requests.claims.request_plan(id) {
            self.state.requests.changed.notify_one();
        }
        self.state.envoys.plans.subscribe()
    }

    /// Reconciles the proxies, and waits until the ports of a claimed one are released.
    async fn ports_released(&self, id: &str, mut rounds: watch::Receiver<ReconciledIndex>) {
        let requests = &self.state.requests;
        requests.changed.notify_one();
        let letting_go =
            async { while requests.claims.is_pending(id) && rounds.changed().await.is_ok() {} };
        // An agent that is stopping reconciles no more; its ports are closed with it.
        let _ = tokio::time::timeout(PORT_RELEASE_TIMEOUT, letting_go).await;
    }

    /// Default bind address of proxies; `None` until the mesh runs.
    #[must_use]
    pub fn bind(&self) -> Option<IpAddr> {
        self.state.control.bind.get().copied()
    }

    /// Releases the claim on a proxy (of `holder`, if given), so that this agent runs it again. Returns whether there
    /// was such a claim.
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
            let silent = &self.state.observed.is_silent;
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

    /// Keeps the proxies configured according to the catalog until `stop`. Proxies inside the agent then stop soon
    /// after; a separate process keeps running, unless [`NodeMesh::leave`] was called.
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

//! The client role's handle: which servers there are, and which of them receives calls.
//!
//! Owns: what all calls share, and the times at which the order of the servers changes.
//! Never: sends a request. [`call`](crate::call) does that, and [`requests`](crate::requests) has the agent's own.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use weft_catalog::{CatalogState, WatchHub};
use weft_proto::clock::Clock;

use crate::config::{ClientConfig, ReportedServers, ServerAddress, ServerDialer};
use crate::failed_servers::probe_failed_servers;
use crate::metrics::ClientMetrics;
use crate::node_cache::NodeCache;
use crate::pool::ServerPool;
use crate::shared_request_state::LargeReads;

/// Interval at which a new random order of the servers is chosen; up to half of it is added at random. Servers that
/// were restarted thus get their share of agents (Consul docs: two minutes at least).
const REBALANCE_EVERY: Duration = Duration::from_secs(120);

/// Returns the secret of the agent's token, as it is now; empty: none. The token may change while the agent runs.
pub type AgentTokenSource = Arc<dyn Fn() -> Arc<str> + Send + Sync>;

/// Handle to the running client role. Cheap to clone.
#[derive(Clone)]
pub struct ServerClient {
    pub(crate) inner: Arc<ServerClientInner>,
}

pub(crate) struct ServerClientInner {
    pub(crate) config: ClientConfig,
    pub(crate) pool: Arc<ServerPool>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) metrics: Arc<ClientMetrics>,
    pub(crate) permits: Arc<Semaphore>,
    pub(crate) node_cache: Arc<NodeCache>,
    pub(crate) large_reads: LargeReads,
    agent_token: OnceLock<AgentTokenSource>,
    /// End of the wait for the first server, on the monotonic clock.
    joining_until: OnceLock<Duration>,
}

impl ServerClient {
    /// Creates a client without servers; see [`ServerClient::set_servers`].
    #[must_use]
    pub fn new(config: ClientConfig, dial: Arc<dyn ServerDialer>, clock: Arc<dyn Clock>) -> Self {
        let metrics = Arc::new(ClientMetrics::default());
        let pool = Arc::new(ServerPool::new(dial, metrics.clone(), config.seed));
        let calls_max = config.max_calls.min(Semaphore::MAX_PERMITS);
        Self {
            inner: Arc::new(ServerClientInner {
                pool,
                clock,
                metrics,
                permits: Arc::new(Semaphore::new(calls_max)),
                node_cache: Arc::default(),
                large_reads: LargeReads::default(),
                agent_token: OnceLock::new(),
                joining_until: OnceLock::new(),
                config,
            }),
        }
    }

    /// Sets the token for the agent's own requests: rows of nodes, coordinates and views. Call it once, right after the
    /// start; until then these requests have no token.
    pub fn set_agent_token(&self, source: AgentTokenSource) {
        // Called once.
        let _ = self.inner.agent_token.set(source);
    }

    /// Secret of the agent's token; empty: none.
    #[must_use]
    pub fn agent_token(&self) -> Arc<str> {
        let source = self.inner.agent_token.get();
        source.map_or_else(|| Arc::from(""), |source| source())
    }

    /// Registers the metrics. Call it once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.inner.metrics.register(registry);
    }

    /// Sets the servers that gossip reports.
    pub fn set_servers(&self, servers: impl Into<ReportedServers>) {
        let mut servers = servers.into();
        for list in [&mut servers.alive, &mut servers.failed] {
            list.sort_unstable();
            list.dedup();
        }
        // A new server may have the address of a failed one, and connections are kept by address.
        let ReportedServers { alive, failed } = &mut servers;
        failed.retain(|old| alive.iter().all(|new| new.address != old.address));
        self.inner.pool.set_servers(servers);
    }

    /// Lets forwarded requests wait for the first server, until the hold time has passed from now. Call it once, if the
    /// agent is about to join.
    pub fn expect_servers(&self) {
        let until = self.inner.clock.monotonic() + self.inner.config.hold_timeout;
        self.inner.joining_until.get_or_init(|| until);
    }

    /// See [`ServerClient::expect_servers`].
    pub(crate) async fn wait_while_joining(&self) {
        let until = self.inner.joining_until.get().copied().unwrap_or_default();
        let left = until.saturating_sub(self.inner.clock.monotonic());
        if !left.is_zero() {
            let mut reported = self.inner.pool.reported.subscribe();
            let found = reported.wait_for(|servers| !servers.alive.is_empty());
            // After the timeout, the call fails for lack of a server.
            let _ = tokio::time::timeout(left, found).await;
        }
    }

    /// Number of known servers.
    #[must_use]
    pub fn known_servers(&self) -> usize {
        self.inner.pool.servers.lock().order().len()
    }

    /// The server that receives calls at present.
    #[must_use]
    pub fn current_server(&self) -> Option<ServerAddress> {
        self.inner.pool.servers.lock().order().first().cloned()
    }

    /// Makes later calls use new connections. Running calls are not affected.
    pub fn reconnect(&self) {
        for address in self.inner.pool.connected() {
            self.inner.pool.release(&address);
        }
    }

    /// Probes failed servers, and regularly chooses a new order of the servers, until `stop`.
    pub async fn run(self, stop: CancellationToken) {
        let rebalancing = async {
            loop {
                let more = self.inner.pool.servers.lock().jitter(REBALANCE_EVERY / 2);
                tokio::time::sleep(REBALANCE_EVERY + more).await;
                self.rebalance().await;
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = probe_failed_servers(&self.inner.pool) => {}
            () = rebalancing => {}
        }
    }

    /// Chooses a new random order of the servers. The first one that accepts a connection becomes the current server.
    pub async fn rebalance(&self) {
        let pool = &self.inner.pool;
        // The current order stays in force until a server of the new order has accepted a connection.
        let order = pool.servers.lock().shuffled();
        if order.len() < 2 {
            return;
        }
        self.inner.metrics.rebalances.inc();
        for server in &order {
            match pool.connection(&server.address).await {
                Ok(_) => {
                    pool.servers.lock().move_to_front(&server.address);
                    break;
                }
                Err(_) => pool.servers.lock().move_to_end(&server.address),
            }
        }
        self.release_others();
    }

    /// Switches from the current server to the next one. Call it when the server has lost its leader or refuses this
    /// agent.
    pub fn switch_server(&self) {
        if let Some(first) = self.current_server() {
            self.inner.pool.servers.lock().move_to_end(&first.address);
            self.release_others();
        }
    }

    fn release_others(&self) {
        let pool = &self.inner.pool;
        let first = self.current_server();
        for address in pool.connected() {
            if first.as_ref().is_none_or(|first| first.address != address) {
                pool.release(&address);
            }
        }
    }

    /// The part of the catalog that is cached here: the rows of the followed nodes.
    #[must_use]
    pub fn state(&self) -> Arc<CatalogState> {
        self.inner.node_cache.state()
    }

    /// Notifies watchers of changes in [`ServerClient::state`].
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        self.inner.node_cache.hub()
    }

    /// Number of nodes in the whole catalog, as last reported by a server.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.inner.node_cache.nodes()
    }
}

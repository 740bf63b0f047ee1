//! Handle to the client role, which tracks the known servers and selects the server that receives calls.
//!
//! Holds the state shared by all calls and schedules rebalancing. Requests are sent by [`call`](crate::call), and the
//! agent's internal requests are defined in [`requests`](crate::requests).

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

/// Interval between reshuffles of the server order, extended by up to 50% jitter. Reshuffling gives restarted servers
/// their share of agents. The Consul docs specify at least two minutes.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(120);

/// Returns the current secret of the agent token, or an empty string if there is no token. The token may change at
/// runtime.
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
    /// Monotonic deadline for waiting until the first server is discovered.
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

    /// Sets the token for the agent's internal requests (node rows, coordinates and views). Call this once, right after
    /// startup. Until then, these requests are sent without a token.
    pub fn set_agent_token(&self, source: AgentTokenSource) {
        // Ignore the result, because this method is only called once.
        let _ = self.inner.agent_token.set(source);
    }

    /// Returns the secret of the agent token, or an empty string if there is no token.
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
        // Connections are keyed by address, so drop any failed server that shares its address with a live server.
        let ReportedServers { alive, failed } = &mut servers;
        failed.retain(|old| alive.iter().all(|new| new.address != old.address));
        self.inner.pool.set_servers(servers);
    }

    /// Makes forwarded requests wait until the first server is discovered, for at most the hold timeout from now. Call
    /// this once, when the agent is about to join a cluster.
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
            // If the timeout expires, the call fails with `NoServers`.
            let _ = tokio::time::timeout(left, found).await;
        }
    }

    /// Returns the number of known servers.
    #[must_use]
    pub fn known_servers(&self) -> usize {
        self.inner.pool.servers.lock().order().len()
    }

    /// Returns the server that currently receives calls.
    #[must_use]
    pub fn current_server(&self) -> Option<ServerAddress> {
        self.inner.pool.servers.lock().order().first().cloned()
    }

    /// Makes subsequent calls use new connections. In-flight calls are not affected.
    pub fn reconnect(&self) {
        for address in self.inner.pool.connected() {
            self.inner.pool.release(&address);
        }
    }

    /// Probes failed servers and periodically reshuffles the server order, until `stop` is cancelled.
    pub async fn run(self, stop: CancellationToken) {
        let rebalancing = async {
            loop {
                let more = self
                    .inner
                    .pool
                    .servers
                    .lock()
                    .jitter(REBALANCE_INTERVAL / 2);
                tokio::time::sleep(REBALANCE_INTERVAL + more).await;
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

    /// Reshuffles the server order. The first server that accepts a connection becomes the current server.
    pub async fn rebalance(&self) {
        let pool = &self.inner.pool;
        // Keep using the current order until a server in the new order accepts a connection.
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

    /// Switches to the next server. Call this when the current server has lost its leader or rejects this agent.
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

    /// Returns the locally cached part of the catalog, which contains the rows of the watched nodes.
    #[must_use]
    pub fn state(&self) -> Arc<CatalogState> {
        self.inner.node_cache.state()
    }

    /// Returns the hub that notifies watchers of changes to [`ServerClient::state`].
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        self.inner.node_cache.hub()
    }

    /// Returns the number of nodes in the whole catalog, as last reported by a server.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.inner.node_cache.nodes()
    }
}

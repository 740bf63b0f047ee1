//! Server startup: opens the log, creates or reads the Raft id, wires up the components and spawns the tasks.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use weft_base::platform;
use weft_catalog::{Catalog, CatalogState, ReadTrace};
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proto::v1::server_server::ServerServer;
use weft_raft::{RaftId, RaftNode, RaftNodeConfig, RaftRole};

use crate::access::AgentAccess;
use crate::agents::{self, AgentEndpoint};
use crate::ca::CertificateAuthority;
use crate::changes::RecentChanges;
use crate::config::ServerConfig;
use crate::coordinates::{self, PendingCoordinates};
use crate::data_dir::{open_log, raft_dir, raft_id, snapshot_dir};
use crate::disk_reserve::DiskReserve;
use crate::enrolment;
use crate::error::ServerError;
use crate::forward::Forwarder;
use crate::leader::{self, ServerHealth};
use crate::membership::{self, Membership};
use crate::metrics::ServerMetrics;
use crate::observation::ObservationStore;
use crate::observation_rounds::{self, ObservationRounds};
use crate::operator::RaftOperator;
use crate::peering::ServerPeerings;
use crate::read_index_rounds::ReadIndexRounds;
use crate::reads::{confirmation_from_leader, read_index_from_leader};
use crate::recover;
use crate::rpc::ServerRpcService;
use crate::server::{Server, ServerParts};
use crate::server_core::ServerCore;
use crate::state_machine::fsm::CatalogStateMachine;
use crate::state_machine::published::PublishedState;
use crate::state_machine::state_hashes::StateHashes;
use crate::subscribe::{self, SubscriptionDependencies, Subscriptions};
use crate::time::agreed_clock::AgreedClock;
use crate::time::cluster_time::ClusterTime;
use crate::token_permissions::TokenPermissionReader;
use crate::transport::AgentAdmission;
use crate::transport::{MaxConns, RpcTls, ServerTransport, is_at};

const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
const RPC_MESSAGE_MAX_BYTES: usize = 16 << 20;
/// Maximum number of accepted connections queued for the RPC service.
const RPC_BACKLOG: usize = 64;
/// TCP listen backlog. Large, because all agents of a failed server may reconnect at once.
const LISTEN_BACKLOG: i32 = 4_096;

impl Server {
    /// Starts the server role. Stale reads are served immediately, and all other requests need a leader.
    ///
    /// `public_key` is the server's key, which the membership binds to its Raft id.
    ///
    /// Errors name the affected file or port and the remedy. No task is left running on failure.
    pub fn start(
        config: ServerConfig,
        tls: Option<Arc<dyn RpcTls>>,
        public_key: Bytes,
        clock: Arc<dyn Clock>,
    ) -> BoxFuture<'static, Result<Self, ServerError>> {
        Box::pin(async move {
            let listener = listen(config.rpc_bind).map_err(|cause| ServerError::Io {
                what: format!(
                    "cannot listen on the server port {}; is another server running there? change \
                     ports.server or bind_addr",
                    config.rpc_bind
                ),
                cause,
            })?;
            let store = open_log(&config)?;
            let id = raft_id(&config, store.as_ref())?;
            if let Some(dir) = raft_dir(&config) {
                recover::refuse_incomplete_recovery(&dir)?;
                recover::peers_file::apply_peers_file(&dir, id, &store, &clock)?;
            }
            let agreed_clock = Arc::new(AgreedClock::new(clock));
            let clock: Arc<dyn Clock> = agreed_clock.clone();
            let metrics = Arc::new(ServerMetrics::default());
            let time = Arc::new(ClusterTime::default());
            let mut catalog = Catalog::new();
            let published = Arc::new(PublishedState::new(catalog.publish().0));
            let hashes = Arc::new(StateHashes::default());
            let changes = Arc::new(RecentChanges::default());
            let fsm = CatalogStateMachine::new(
                catalog,
                published.clone(),
                time.clone(),
                clock.clone(),
                metrics.clone(),
                hashes.clone(),
                changes.clone(),
            );
            let transport = ServerTransport::new(tls, Duration::from_secs(2));
            let raft = RaftNode::start(
                raft_config(&config, id),
                store,
                snapshot_dir(&config),
                fsm,
                Arc::new(transport.clone()),
                clock.clone(),
            )
            .map_err(|cause| ServerError::Store(cause.to_string()))?;
            let forwarder = Forwarder::new(transport.clone(), FORWARD_TIMEOUT);
            let tokens = TokenPermissionReader::new(
                config.acl.enabled.then_some(config.acl.defaults),
                config.datacenter.clone(),
                published.clone(),
                clock.clone(),
            );
            let max_conns = MaxConns::new(config.rpc_max_conns_per_client, clock.clone());
            let core = Arc::new_cyclic(|weak| ServerCore {
                read_index_rounds: ReadIndexRounds::new(read_index_from_leader(weak.clone())),
                leader_confirmations: ReadIndexRounds::new(confirmation_from_leader(weak.clone())),
                disk: Arc::new(DiskReserve::new(config.data_dir.clone())),
                raft,
                published,
                time,
                started: clock.monotonic(),
                clock,
                transport,
                forwarder,
                write_batches: Default::default(),
                metrics,
                hashes,
                tokens: Arc::new(tokens),
                gossip: ArcSwapOption::empty(),
                leaving: false.into(),
                leading_since: None.into(),
                public_key,
                own_key: OnceLock::new(),
                secrets_key: Mutex::default(),
                recovery_key: OnceLock::new(),
                first_leader_seen: OnceLock::new(),
                replication: Mutex::default(),
                failed: watch::channel(None).0,
                stop: watch::channel(false).0,
                serving: watch::Sender::default(),
                agreed_clock,
                quorum: Mutex::default(),
                upgraded_at: OnceLock::new(),
                config,
            });
            Ok(Self::run_parts(core, listener, max_conns, changes))
        })
    }

    fn run_parts(
        core: Arc<ServerCore>,
        listener: TcpListener,
        max_conns: Arc<MaxConns>,
        changes: Arc<RecentChanges>,
    ) -> Self {
        let health = Arc::<Mutex<ServerHealth>>::default();
        let coordinates = Arc::new(PendingCoordinates::default());
        let access = Arc::new(AgentAccess::new(core.clone()));
        let observations = core.metrics.observation.clone();
        let observations = Arc::new(ObservationStore::new(core.clock.clone(), observations));
        let agents = AgentEndpoint::new(
            core.clone(),
            coordinates.clone(),
            access.clone(),
            observations.clone(),
        );
        let ca = Arc::new(CertificateAuthority::new(core.clone()));
        let parts = ServerParts {
            peerings: Arc::new(ServerPeerings::new(core.clone(), ca.clone())),
            max_conns,
            membership: Arc::new(Membership::new(core.clone())),
            operator: Arc::new(RaftOperator::new(core.clone(), health.clone())),
            agents: Arc::new(agents),
            access,
            coordinates,
            enrolment: OnceLock::new(),
            ca,
            acme: Arc::default(),
            observations: Arc::new(ObservationRounds::new(core.clone(), observations)),
            changes,
            core,
        };
        let server = Self {
            parts: Arc::new(parts),
        };
        server.spawn(listener, health);
        server
    }

    fn spawn(&self, listener: TcpListener, health: Arc<Mutex<ServerHealth>>) {
        let parts = &self.parts;
        let core = &self.parts.core;
        let transport = core.transport.clone();
        let raft = core.raft.clone();
        let acceptor = core.transport.acceptor(
            listener,
            core.config.rpc_handshake_timeout,
            parts.max_conns.clone(),
            v1::AgentWelcome {
                datacenter: core.config.datacenter.clone(),
                node_name: core.config.node_name.clone(),
                ..v1::AgentWelcome::default()
            },
            // Also check the Raft membership, which is available before gossip after a restart.
            Box::new(move |ip| {
                let status = raft.status();
                transport.has_server_at(ip)
                    || status
                        .members
                        .iter()
                        .any(|one| is_at(&one.peer.address, ip))
            }),
            AgentAdmission::new(
                core.published.clone(),
                core.tokens.clone(),
                core.clock.clone(),
            ),
        );
        let (rpc_tx, rpc_rx) = mpsc::channel(RPC_BACKLOG);
        let raft = core.raft.clone();
        // Requests from client agents are API load, so they run on the API runtime.
        let general = tokio::runtime::Handle::current();
        let agents = parts.agents.clone();
        let views = self.subscriptions();
        let agents =
            move |stream, greeting, kind, refused: futures::future::BoxFuture<'static, ()>| {
                let served = agents::serve(agents.clone(), views.clone(), stream, greeting, kind);
                general.spawn(async move {
                    tokio::select! { () = served => {}, () = refused => {} }
                });
            };
        let general = tokio::runtime::Handle::current();
        let parts = parts.clone();
        let enrol = move |stream| {
            let enrolment = parts.enrolment.get().cloned();
            general.spawn(enrolment::serve(enrolment, stream));
        };
        let stop = stopped(core);
        // The accept loop and server-to-server connections run on the Raft runtime, so that neither API load nor agent
        // handshakes can delay a heartbeat.
        let accepting = async move {
            acceptor
                .run(
                    move |stream| raft.serve(stream),
                    rpc_tx,
                    agents,
                    enrol,
                    stop,
                )
                .await;
        };
        core.raft.spawn(self.supervised("server port", accepting));
        tokio::spawn(self.supervised(
            "pool identity",
            crate::membership::pool_identity::run(core.clone()),
        ));
        let parts = &self.parts;
        let service = ServerRpcService {
            core: core.clone(),
            membership: parts.membership.clone(),
            operator: parts.operator.clone(),
            ca: parts.ca.clone(),
            observations: parts.observations.clone(),
            peerings: parts.peerings.clone(),
        };
        let service = ServerServer::new(service)
            .max_decoding_message_size(RPC_MESSAGE_MAX_BYTES)
            .max_encoding_message_size(RPC_MESSAGE_MAX_BYTES);
        let rpc = tonic::transport::Server::builder()
            .initial_stream_window_size(2 << 20)
            .initial_connection_window_size(8 << 20)
            .http2_keepalive_interval(Some(Duration::from_secs(20)))
            .http2_max_pending_accept_reset_streams(Some(agents::RESETS_AT_ONCE_MAX))
            .add_service(service)
            .serve_with_incoming_shutdown(ReceiverStream::new(rpc_rx), stopped(core));
        let serving = core.serving.subscribe();
        let rpc = async move {
            let _serving = serving;
            if let Err(cause) = rpc.await {
                tracing::error!(error = %cause, "the RPC service of the server port ended");
            }
        };
        tokio::spawn(self.supervised("server RPC", rpc));
        let formation = membership::run(parts.membership.clone());
        tokio::spawn(self.supervised("formation", formation));
        let ca = parts.ca.clone();
        let observations = parts.observations.clone();
        let acme = parts.acme.clone();
        let peerings = parts.peerings.clone();
        let duties = leader::run(core.clone(), ca, observations, acme, peerings, health);
        tokio::spawn(self.supervised("leader's duties", duties));
        tokio::spawn(self.supervised("housekeeping", housekeeping(core.clone())));
        tokio::spawn(self.supervised("clock and quorum", watch_members(core.clone())));
        let peerings = parts.peerings.clone().run();
        tokio::spawn(self.supervised("peerings", peerings));
        let coordinates = coordinates::run(core.clone(), parts.coordinates.clone());
        tokio::spawn(self.supervised("coordinates", coordinates));
        let observations = observation_rounds::run(parts.observations.clone());
        tokio::spawn(self.supervised("observations", observations));
    }

    fn subscriptions(&self) -> Subscriptions {
        let core = &self.parts.core;
        let identity = subscribe::SubscribeServerInfo {
            node_name: core.config.node_name.clone(),
            datacenter: core.config.datacenter.clone(),
            awaits_restore: core.config.awaits_restore,
        };
        Subscriptions::new(SubscriptionDependencies {
            identity,
            published: core.published.clone(),
            freshness: Arc::new(self.clone()),
            tokens: core.tokens.clone(),
            observations: self.parts.observations.store.clone(),
            clock: core.clock.clone(),
            limits: core.config.views,
            metrics: core.metrics.subscribe.clone(),
            stop: core.stop.subscribe(),
        })
    }

    /// Wraps a task that must run for the lifetime of the server. If the task exits or panics early, the whole server
    /// fails, because it would otherwise look alive without working.
    fn supervised(
        &self,
        task: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> impl Future<Output = ()> + Send + 'static {
        let core = self.parts.core.clone();
        async move {
            let how = match AssertUnwindSafe(work).catch_unwind().await {
                Ok(()) => "ended",
                Err(_) => "panicked",
            };
            // A Raft failure also stops tasks, but is reported separately.
            if *core.stop.borrow() || core.raft.status().role == RaftRole::Stopped {
                return;
            }
            tracing::error!(reason = "server.task_ended", task, "{how}");
            let why = format!("server.task_ended: the task {task:?} {how}; this is a bug in weft");
            core.failed.send_replace(Some(why));
        }
    }
}

/// Resolves when the server starts shutting down.
fn stopped(core: &ServerCore) -> impl Future<Output = ()> + use<> {
    let mut stop = core.stop.subscribe();
    async move { drop(stop.wait_for(|stopped| *stopped).await) }
}

/// Tracks quorum outages and clock skew. Also runs on followers, so that the data is available when they become leader.
async fn watch_members(core: Arc<ServerCore>) {
    let mut status = core.raft.watch_status();
    let outages = async {
        core.quorum_history();
        while status.changed().await.is_ok() {
            core.quorum_history();
        }
    };
    tokio::select! {
        () = stopped(&core) => {}
        () = outages => {}
        () = crate::member_calls::watch_clock(core.clone()) => {}
    }
}

/// Updates free disk space and table sizes once a second.
async fn housekeeping(core: Arc<ServerCore>) {
    let mut stop = core.stop.subscribe();
    let mut counted_acl_index = None;
    loop {
        core.disk.refresh();
        let bytes = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        let metrics = &core.metrics;
        metrics
            .disk_available_bytes
            .set(bytes(core.disk.available_bytes()));
        metrics
            .disk_reserve_bytes
            .set(bytes(core.disk.reserve_bytes()));
        let state = core.published.load();
        metrics.rows(&state.counts());
        metrics.cluster_version.set(state.cluster_version().into());
        // Counting the ACL rows is slower, so only do it after they have changed.
        if counted_acl_index.replace(state.acl_index()) != Some(state.acl_index()) {
            count_acl_rows(metrics, &state);
        }
        drop(state);
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            () = tokio::time::sleep(core.clock.until_tick(Duration::from_secs(1))) => {}
        }
    }
}

fn count_acl_rows(metrics: &ServerMetrics, state: &CatalogState) {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    metrics.table_rows("acl_tokens", reader.acl_tokens().rows.len());
    metrics.table_rows("acl_policies", reader.acl_policies().rows.len());
    metrics.table_rows("acl_roles", reader.acl_roles().rows.len());
    metrics.table_rows("acl_auth_methods", reader.acl_auth_methods().rows.len());
    metrics.table_rows("acl_binding_rules", reader.acl_binding_rules().rows.len());
    let namespaces = reader.namespaces().rows.into_iter();
    let grants = namespaces.map(|namespace| namespace.hosts.len()).sum();
    metrics.table_rows("namespace_grants", grants);
}

/// Opens a listening socket that is not yet registered with a runtime.
fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = platform::bind_tcp(address)?;
    platform::set_backlog(&listener, LISTEN_BACKLOG)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn raft_config(config: &ServerConfig, id: RaftId) -> RaftNodeConfig {
    RaftNodeConfig {
        multiplier: config.raft_multiplier,
        snapshot_entries: config.snapshot_threshold,
        snapshot_interval: config.snapshot_interval,
        trailing_entries: config.trailing_logs,
        renews_read_lease: config.lease_reads,
        ..RaftNodeConfig::new(id, &config.datacenter)
    }
}

#[cfg(test)]
mod tests {
    use crate::config::for_tests;
    use crate::test_servers;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn server_fails_when_supervised_task_exits_or_panics() {
        let broken: [(fn(), &str); 2] = [(|| {}, "ended"), (|| panic!("a defect"), "panicked")];
        for (end, how) in broken {
            let server = test_servers::start(for_tests()).await;
            tokio::spawn(server.supervised("test", async move { end() }));
            let why = server.wait_for_failure().await;
            assert!(
                why.contains("server.task_ended") && why.contains(how),
                "{why}"
            );
            server.shutdown().await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn task_exit_during_shutdown_is_not_a_failure() {
        let server = test_servers::start(for_tests()).await;
        server.shutdown().await;
        server.supervised("test", async {}).await;
        assert_eq!(*server.parts.core.failed.borrow(), None);
    }
}

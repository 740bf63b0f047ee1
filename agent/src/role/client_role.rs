//! Backend implementation for client agents, which forward requests to servers.
//!
//! This module converts between the `client` and `agent` types, discovers servers in the gossip pool and dials them.
//! Server selection and retries are handled by `ServerClient`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, TokenSlot};
use weft_catalog::{CatalogState, WatchHub};
use weft_client::views::{CatalogViews, SubscriptionReplies, SubscriptionStreams};
use weft_client::{
    ClientConfig, DialResult, RowsError, ServerCallError, ServerClient, ServerDialer, ServerStream,
    SyncError,
};
use weft_cluster::{
    Backend, ClusterOperator, JoinTicket, NodeFollowGuard, ObservationDemands, ObservationSink,
    OperatorError, ReadConsistency, ReadError, SnapshotSource, SnapshotStream, StateFreshness,
    TokenDirectory, WriteError,
};
use weft_config::RuntimeConfig;
use weft_config::runtime::AutoEncryptRole;
use weft_gossip::Gossip;
use weft_local::LocalState;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proto::v1::subscribe_request::Request;
use weft_proto::v1::views_client::ViewsClient;
use weft_server::ServerTransport;

use super::server_backend::acl_status;
use super::server_discovery;
use crate::tls::ConfiguredTls;

/// Maximum size of a view stream message. View chunks are usually much smaller, but a single row may be large.
const VIEW_MESSAGE_MAX_BYTES: usize = 16 << 20;

/// Creates the client role with an empty server list.
pub(crate) fn create_client_role(
    config: &RuntimeConfig,
    id: &str,
    tls: &ConfiguredTls,
    seed: u64,
    clock: Arc<dyn Clock>,
) -> ClientRole {
    let gossip = Arc::<OnceLock<Arc<Gossip>>>::default();
    let (revoked, _) = tokio::sync::watch::channel(None);
    let access = Arc::<OnceLock<AccessControl>>::default();
    let dialer = AgentDialer {
        access: sends_token(config).then(|| access.clone()),
        gossip: gossip.clone(),
        revoked: revoked.clone(),
        transport: ServerTransport::new(tls.rpc(), config.limits.rpc_handshake_timeout),
        greeting: v1::AgentGreeting {
            datacenter: config.datacenter.clone(),
            node_name: config.node.name.clone(),
            node_id: id.to_owned(),
            ..v1::AgentGreeting::default()
        },
    };
    let client = ServerClient::new(client_config(config, seed), Arc::new(dialer), clock);
    if !config.join.retry_join.is_empty() || !config.join.clouds.is_empty() {
        client.expect_servers();
    }
    ClientRole {
        client,
        gossip,
        access,
        revoked,
    }
}

/// Returns `true` if the agent authenticates with its ACL token instead of a certificate (`auto_encrypt`).
pub(crate) const fn sends_token(config: &RuntimeConfig) -> bool {
    matches!(config.tls.auto_encrypt, AutoEncryptRole::Client { .. })
}

pub(crate) fn client_config(config: &RuntimeConfig, seed: u64) -> ClientConfig {
    ClientConfig {
        hold_timeout: config.raft.rpc_hold_timeout,
        answer_limit: config.limits.rpc_client_timeout,
        max_calls: config.limits.rpc_max_calls,
        seed,
    }
}

/// State of a client agent, including the gossip pool used to discover servers.
#[derive(Clone)]
pub(crate) struct ClientRole {
    pub(crate) client: ServerClient,
    pub(crate) access: Arc<OnceLock<AccessControl>>,
    gossip: Arc<OnceLock<Arc<Gossip>>>,
    /// Error message from a server that rejected this machine as revoked.
    revoked: tokio::sync::watch::Sender<Option<String>>,
}

impl ClientRole {
    pub(crate) fn attach_gossip(&self, gossip: &Arc<Gossip>, datacenter: &str) {
        // This method is called only once during startup, so `set` cannot fail.
        let _ = self.gossip.set(gossip.clone());
        let finding = update_servers(gossip.clone(), self.client.clone(), datacenter.to_owned());
        tokio::spawn(finding);
    }

    pub(crate) fn gossip(&self) -> Option<&Arc<Gossip>> {
        self.gossip.get()
    }

    /// Waits until a server rejects this machine as revoked, and returns the error message.
    pub(crate) async fn revoked(&self) -> String {
        let mut revoked = self.revoked.subscribe();
        let why = revoked.wait_for(Option::is_some).await;
        why.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// See [`ServerClient::run`].
    pub(crate) async fn run(self, stop: CancellationToken) {
        self.client.run(stop).await;
    }
}

struct AgentDialer {
    /// Source of the token sent in the connection greeting, or `None` if no token is sent.
    access: Option<Arc<OnceLock<AccessControl>>>,
    transport: ServerTransport,
    greeting: v1::AgentGreeting,
    gossip: Arc<OnceLock<Arc<Gossip>>>,
    revoked: tokio::sync::watch::Sender<Option<String>>,
}

impl ServerDialer for AgentDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult> {
        let transport = self.transport.clone();
        let address = address.to_owned();
        let own = self.gossip.get().map(|gossip| gossip.local());
        let access = self.access.as_ref().and_then(|access| access.get());
        let offered = access.and_then(AccessControl::offered_token);
        let mut greeting = v1::AgentGreeting {
            token: access
                .map(|access| access.token(TokenSlot::Agent).to_string())
                .unwrap_or_default(),
            cluster_id: own.map(|own| own.cluster().to_owned()).unwrap_or_default(),
            ..self.greeting.clone()
        };
        let revoked = self.revoked.clone();
        async move {
            let mut dialed = transport.dial_agent(&address, &greeting).await;
            if let Some(offered) = offered
                && dialed
                    .as_ref()
                    .is_err_and(|error| error.to_string().contains(weft_server::AGENT_TOKEN_REASON))
            {
                greeting.token.clone_from(offered.reveal());
                dialed = transport.dial_agent(&address, &greeting).await;
            }
            let (stream, _) = dialed.inspect_err(|error| {
                let text = error.to_string();
                if [weft_server::REVOKED_REASON, weft_server::WRONG_NODE_REASON]
                    .iter()
                    .any(|reason| text.contains(reason))
                {
                    revoked.send_replace(Some(text));
                }
            })?;
            Ok(Box::new(stream) as Box<dyn ServerStream>)
        }
        .boxed()
    }
}

/// Keeps the client's server list in sync with the gossip pool until gossip stops.
async fn update_servers(gossip: Arc<Gossip>, client: ServerClient, datacenter: String) {
    let mut events = gossip.events();
    loop {
        client.set_servers(server_discovery::reported_servers(&gossip, &datacenter));
        tokio::select! {
            () = gossip.ended() => return,
            // Missed events do not matter, because the whole list is read again.
            _ = events.next() => {}
        }
    }
}

/// Re-registers this node's services whenever the node moves to a new cluster because the servers were replaced. Runs
/// until gossip stops.
pub(crate) async fn follow_cluster(gossip: Arc<Gossip>, local: LocalState) {
    let mut events = gossip.events();
    let mut known = gossip.local();
    while events.next().await.is_some() {
        let own = gossip.local();
        if own.is_foreign_to(known.cluster()) {
            local.compare_after_restore();
        }
        known = own;
    }
}

/// Backend implementation for a client agent.
#[derive(Clone)]
pub(crate) struct ClientBackend {
    pub(crate) client: ServerClient,
    /// Name of this node.
    pub(crate) node: String,
    pub(crate) views: CatalogViews,
    pub(crate) acl_enabled: bool,
}

#[async_trait]
impl Backend for ClientBackend {
    async fn write(&self, command: v1::stamped::Command) -> Result<v1::Outcome, WriteError> {
        // The only writes that a client agent performs are registrations.
        self.register(command, "").await
    }

    async fn register(
        &self,
        command: v1::stamped::Command,
        token: &str,
    ) -> Result<v1::Outcome, WriteError> {
        self.client.sync(command, token).await.map_err(write_failed)
    }

    async fn barrier(&self, consistency: ReadConsistency) -> Result<StateFreshness, ReadError> {
        if consistency != ReadConsistency::Stale {
            self.client.refresh(&self.node).await.map_err(read_failed)?;
        }
        Ok(StateFreshness {
            known_leader: consistency != ReadConsistency::Stale,
            last_contact: std::time::Duration::ZERO,
        })
    }

    fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteError> {
        let client = self.client.clone();
        tokio::spawn(async move {
            if let Err(error) = client.report_coordinate(coordinate).await {
                tracing::debug!(%error, "coordinate not reported");
            }
        });
        Ok(())
    }

    async fn follow(&self, node: &str) -> Result<NodeFollowGuard, ReadError> {
        let following = self.client.follow(node).await.map_err(read_failed)?;
        Ok(Box::new(following))
    }

    fn nodes(&self) -> usize {
        self.client.nodes()
    }

    fn state(&self) -> Arc<CatalogState> {
        self.client.state()
    }

    fn hub(&self) -> &WatchHub {
        self.client.hub()
    }
}

#[async_trait]
impl TokenDirectory for ClientBackend {
    async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadError> {
        let resolved = self.client.resolve_token(secret_hash).await;
        let reply = resolved.map_err(|error| ReadError::Unreachable(error.to_string()))?;
        // If the servers were rebuilt and not yet restored, report them as unreachable, so that cached permissions
        // remain valid as long as the cached views.
        if reply.token.is_none() && self.views.are_foreign_to(&reply.unrestored_cluster_id) {
            return Err(ReadError::Unreachable(
                "the servers are a new cluster that does not know it, and no snapshot was \
                 restored yet"
                    .into(),
            ));
        }
        Ok(reply.token)
    }

    fn acl_index(&self) -> Option<u64> {
        None
    }
}

fn write_failed(error: SyncError) -> WriteError {
    use v1::WriteFailureKind as Kind;
    match error {
        SyncError::Call(ServerCallError::Unknown(why) | ServerCallError::Unanswered(why)) => {
            WriteError::Unknown(why)
        }
        SyncError::Call(error) => WriteError::Unreachable(error.to_string()),
        SyncError::Write(failure) => match failure.kind() {
            Kind::NoLeader => WriteError::NoLeader,
            Kind::DiskFull => WriteError::DiskFull(failure.message),
            Kind::Overloaded => WriteError::Overloaded(failure.message),
            Kind::TooLarge => WriteError::TooLarge(failure.message),
            Kind::Denied => WriteError::Denied(failure.message),
            Kind::Unspecified | Kind::Unknown => WriteError::Unknown(failure.message),
        },
    }
}

fn read_failed(error: RowsError) -> ReadError {
    match error {
        RowsError::Call(error) => ReadError::Unreachable(error.to_string()),
        RowsError::Refused(why) => ReadError::Timeout(why),
    }
}

/// Opens view streams to the servers. The views contain the data that any token on this machine is allowed to read.
pub(crate) struct ViewStreams {
    pub(crate) client: ServerClient,
    pub(crate) access: AccessControl,
    pub(crate) local: LocalState,
}

#[async_trait]
impl SubscriptionStreams for ViewStreams {
    async fn subscribe(
        &self,
        requests: tokio::sync::mpsc::Receiver<v1::SubscribeRequest>,
    ) -> Result<SubscriptionReplies, String> {
        let mut client = ViewsClient::new(self.client.stream())
            .max_decoding_message_size(VIEW_MESSAGE_MAX_BYTES);
        let token = self.access.token(TokenSlot::Agent);
        let requests = ReceiverStream::new(requests).map(move |mut request| {
            if let Some(Request::Open(open)) = &mut request.request {
                open.token = token.to_string();
            }
            request
        });
        let replies = client.subscribe(requests).await;
        let replies = replies.map_err(|status| status.message().to_owned())?;
        let replies = replies.into_inner().map_err(|status| status.to_string());
        Ok(replies.boxed())
    }

    fn switch_server(&self) {
        self.client.switch_server();
    }

    fn agent_token(&self) -> Arc<str> {
        self.client.agent_token()
    }

    fn further_tokens(&self) -> Vec<Arc<str>> {
        // An empty DNS token is included as well, because it represents the anonymous token, which may also have
        // permissions.
        let mut tokens = self.local.service_tokens();
        tokens.extend([TokenSlot::Dns, TokenSlot::Default].map(|slot| self.access.token(slot)));
        tokens.remove(&self.agent_token());
        tokens.into_iter().collect()
    }

    fn state_replaced(&self) {
        self.access.clear_cache();
        self.local.compare_after_restore();
    }
}

/// Delivers this agent's reports to the server that requested them, which is the server that streams this agent's
/// views.
pub(crate) struct ClientObservations {
    client: ServerClient,
    views: CatalogViews,
    /// Number of the last view stream on which the server received a full traffic report from this node.
    informed_stream: AtomicU64,
    /// Translates a server's node name into its name in the client's server list, if these names differ.
    pub(crate) listed_name: Option<ServerNameLookup>,
}

/// Returns the name under which the server with this node name is listed, or `None` if the server is unknown.
pub(crate) type ServerNameLookup = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

impl ClientObservations {
    pub(crate) fn new(client: ServerClient, views: CatalogViews) -> Self {
        Self {
            client,
            views,
            informed_stream: AtomicU64::new(0),
            listed_name: None,
        }
    }
}

#[async_trait]
impl ObservationSink for ClientObservations {
    fn demands(&self) -> ObservationDemands {
        self.views.demands()
    }

    async fn report(&self, report: v1::NodeReport) -> Result<(), ReadError> {
        let stream = self.views.serving_stream();
        let is_informed = self.informed_stream.load(Ordering::Relaxed) == stream.number;
        if !is_informed && !weft_mesh::has_all_traffic(&report) {
            let why = "another server serves this agent now, and needs a full traffic report";
            return Err(ReadError::Unreachable(why.to_owned()));
        }
        let listed = self.listed_name.as_ref();
        let listed = listed.and_then(|lookup| lookup(&stream.server_name));
        let server = listed.as_deref().unwrap_or(&stream.server_name);
        let reported = self.client.report(report, server).await;
        let reply = reported.map_err(|error| ReadError::Unreachable(error.to_string()))?;
        if reply.wants_complete {
            let why =
                "the server has dropped this node's observations, and needs a full traffic report";
            return Err(ReadError::Unreachable(why.to_owned()));
        }
        self.informed_stream.store(stream.number, Ordering::Relaxed);
        Ok(())
    }
}

/// Operator requests are never executed on a client agent, which forwards the HTTP request to a server instead. Only
/// information about the agent itself is available here.
#[async_trait]
impl ClusterOperator for ClientBackend {
    fn leader(&self) -> Option<String> {
        None
    }

    fn peers(&self) -> Vec<String> {
        Vec::new()
    }

    async fn raft_configuration(&self, _stale: bool) -> Result<v1::RaftPeers, OperatorError> {
        Err(not_a_server())
    }

    async fn remove_peer(
        &self,
        _id: Option<String>,
        _address: Option<String>,
    ) -> Result<(), OperatorError> {
        Err(not_a_server())
    }

    async fn transfer_leader(&self, _id: Option<String>) -> Result<(), OperatorError> {
        Err(not_a_server())
    }

    async fn snapshot_save(&self, _stale: bool) -> Result<(u64, SnapshotStream), OperatorError> {
        Err(not_a_server())
    }

    async fn snapshot_restore(
        &self,
        _source: SnapshotSource,
        _without_keys: bool,
    ) -> Result<Vec<String>, OperatorError> {
        Err(not_a_server())
    }

    async fn ca(&self, _op: v1::ca_request::Op) -> Result<v1::CaReply, OperatorError> {
        Err(not_a_server())
    }

    async fn join_ticket(&self, _wanted: v1::JoinTicket) -> Result<JoinTicket, OperatorError> {
        Err(not_a_server())
    }

    fn stats(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let known = self.client.known_servers().to_string();
        let current = self.client.current_server();
        let consul = [
            ("server", "false".to_owned()),
            ("acl", acl_status(self.acl_enabled).to_owned()),
            ("known_servers", known),
            (
                "current_server",
                current.map(|server| server.address).unwrap_or_default(),
            ),
        ];
        let consul = consul.map(|(key, value)| (key.to_owned(), value));
        BTreeMap::from([("consul".to_owned(), BTreeMap::from(consul))])
    }
}

fn not_a_server() -> OperatorError {
    OperatorError::Failed("this agent is not a server; send the request to a server".into())
}

//! The public handle of the server role.
//!
//! Owns: the parts of the running role, and one method for everything that the rest of the program does with a server.
//! Never: does the work itself; the parts do.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{CatalogState, WatchHub};
use weft_cluster::{
    AuditSink, ChangePage, ChangeQuery, ClusterObservations, ObservationDemands, PeeringOperator,
    UpgradeStatus,
};
use weft_cluster::{CapacityLimit, LimitUsage};
use weft_gossip::Gossip;
use weft_identity::{Secret, ServerKey};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::{RaftId, RaftNodeStatus, RaftRole};

use crate::access::{AgentAccess, RegisteringAgent};
use crate::agents::{AgentApi, AgentEndpoint};
use crate::ca::{CaSettingsError, CertificateAuthority};
use crate::changes::RecentChanges;
use crate::coordinates::{self, PendingCoordinates};
use crate::enrolment::EnrolmentHandler;
use crate::error::{ReadFailure, ServerError, WriteFailure};
use crate::leader::{AcmeClient, AcmeTransport};
use crate::membership::Membership;
use crate::observation_rounds::ObservationRounds;
use crate::operator::RaftOperator;
use crate::peering::{EnvoyConnections, ServerPeerings};
use crate::read_index_rounds::LeaderContactInfo;
use crate::server_core::ServerCore;
use crate::snapshot::{self, ArchiveStream};
use crate::subscribe::ServerFreshness;
use crate::token_permissions::DefaultPermission;
use crate::transport::{DatacenterServers, MaxConns};

/// The running server role. Cheap to clone.
#[derive(Clone)]
pub struct Server {
    pub(crate) parts: Arc<ServerParts>,
}

/// The parts of the running role.
pub(crate) struct ServerParts {
    pub(crate) core: Arc<ServerCore>,
    pub(crate) max_conns: Arc<MaxConns>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) operator: Arc<RaftOperator>,
    /// Coordinates that wait to be written.
    pub(crate) coordinates: Arc<PendingCoordinates>,
    pub(crate) agents: Arc<AgentEndpoint>,
    pub(crate) access: Arc<AgentAccess>,
    pub(crate) enrolment: OnceLock<Arc<dyn EnrolmentHandler>>,
    pub(crate) ca: Arc<CertificateAuthority>,
    pub(crate) acme: Arc<AcmeClient>,
    pub(crate) observations: Arc<ObservationRounds>,
    pub(crate) changes: Arc<RecentChanges>,
    pub(crate) peerings: Arc<ServerPeerings>,
}

impl Server {
    /// The newest published state.
    #[must_use]
    pub fn state(&self) -> Arc<CatalogState> {
        self.parts.core.state()
    }

    /// Cluster time, as this server continues it since the last entry.
    #[must_use]
    pub fn cluster_time(&self) -> UnixMillis {
        let core = &self.parts.core;
        core.time.now(core.clock.monotonic(), core.clock.wall())
    }

    /// The machine's clock, or the time of the majority of the servers while it disagrees with them.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.parts.core.clock.clone()
    }

    /// Whether the machine's clock agrees with the majority; `None`: too few servers answer.
    pub fn is_clock_right(&self) -> BoxFuture<'_, Option<bool>> {
        Box::pin(self.parts.core.is_clock_right())
    }

    /// See [`weft_cluster::ClusterOperator::upgrade`].
    pub fn upgrade(&self, finalize: bool) -> BoxFuture<'_, Result<UpgradeStatus, ServerError>> {
        Box::pin(async move {
            let core = &self.parts.core;
            if finalize {
                // Also here, because a leader of an earlier version does not know the request.
                crate::upgrade::require_all_upgraded(&core.upgrade_status().await)?;
                self.operate(v1::operate_request::Op::FinalizeUpgrade(
                    v1::FinalizeUpgrade {},
                ))
                .await?;
                core.barrier()
                    .await
                    .map_err(|cause| ServerError::Unknown(cause.to_string()))?;
            }
            Ok(core.upgrade_status().await)
        })
    }

    /// Seals a secret for all servers.
    pub fn seal_secret(&self, purpose: &str, secret: &str) -> Result<String, ServerError> {
        self.parts
            .core
            .seal_secret(purpose, secret)
            .map_err(|cause| ServerError::Failed(cause.to_string()))
    }

    /// `None`: it is not sealed for this server.
    #[must_use]
    pub fn open_secret(&self, purpose: &str, sealed: &str) -> Option<Secret<String>> {
        self.parts.core.open_secret(purpose, sealed)
    }

    /// Makes later calls to other servers use new connections. Running calls are not affected.
    pub fn reconnect(&self) {
        self.parts.core.forwarder.forget_channels();
    }

    /// The hub that notifies readers of changes.
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        self.parts.core.published.hub()
    }

    /// Raft's status on this server.
    #[must_use]
    pub fn status(&self) -> Arc<RaftNodeStatus> {
        self.parts.core.raft.status()
    }

    /// Term of the last entry in this server's log.
    #[must_use]
    pub fn last_log_term(&self) -> u64 {
        self.parts.core.raft.last_log_term()
    }

    /// Changes of [`Server::status`]. If it contains `fatal`, the process must exit with an error.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<RaftNodeStatus>> {
        self.parts.core.raft.watch_status()
    }

    /// Resolves with the reason when an essential task of the role has ended; the process must then exit with an error.
    /// Raft reports its own failures through `fatal` in [`Server::watch_status`].
    pub async fn wait_for_failure(&self) -> String {
        let mut failed = self.parts.core.failed.subscribe();
        let why = failed.wait_for(Option::is_some).await;
        why.map_or_else(|_| String::new(), |why| why.clone().unwrap_or_default())
    }

    /// Adds the metrics of the role and of Raft to `registry`. Call it once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.parts.max_conns.register(registry);
        self.parts.core.metrics.register(registry);
        self.parts.ca.metrics.register(registry);
        self.parts.acme.metrics.register(registry);
        self.parts.peerings.register_metrics(registry);
        self.parts.core.raft.metrics().register(registry);
    }

    /// How much of its own limits this server uses.
    #[must_use]
    pub fn limit_usage(&self) -> [LimitUsage; 3] {
        let core = &self.parts.core;
        let used = &core.metrics.subscribe;
        let limits = &core.config.views;
        let count = |value: i64| usize::try_from(value).unwrap_or_default();
        [
            CapacityLimit::ServerAgents.usage(count(used.streams.get()), limits.streams),
            CapacityLimit::ServerViews.usage(count(used.topics.get()), limits.topics),
            self.parts.max_conns.usage(),
        ]
    }

    /// How much of its limits the cluster uses; `None` unless this server leads, so that each is reported once.
    #[must_use]
    pub fn cluster_limit_usage(&self) -> Option<Vec<LimitUsage>> {
        self.parts.core.status().is_leader().then(|| {
            let mut usage = crate::metrics::limit_usage::of_state(&self.state());
            usage.extend(self.parts.peerings.limit_usage());
            usage.extend(self.parts.ca.limit_usage());
            usage
        })
    }

    /// `host:port` of the leader's server port, if one is known.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        self.parts.core.leader_address()
    }

    /// This server's Raft id, as in its gossip tag.
    #[must_use]
    pub fn raft_id(&self) -> RaftId {
        self.parts.core.raft.status().id
    }

    /// Stamps and proposes a command (here or at the leader), and waits until this server has applied it.
    ///
    /// Errors: nothing was proposed, except with [`WriteFailure::Unknown`].
    pub async fn write(&self, command: Command) -> Result<v1::Outcome, WriteFailure> {
        self.parts.core.write(command).await
    }

    /// As [`Server::write`], for the holder of a token: its accessor id is recorded in the log entry. The caller has
    /// checked the token's permissions.
    pub async fn write_as(
        &self,
        command: Command,
        accessor: &str,
    ) -> Result<v1::Outcome, WriteFailure> {
        self.parts.core.write_as(command, accessor).await
    }

    /// As [`Self::write_as`]. `acl_index`: that of the tables by which the token's rights were checked.
    ///
    /// Errors: also [`WriteFailure::Denied`] with [`crate::RIGHTS_OUTDATED`].
    pub async fn write_checked(
        &self,
        command: Command,
        accessor: &str,
        acl_index: u64,
    ) -> Result<v1::Outcome, WriteFailure> {
        self.parts
            .core
            .write_checked(command, accessor, Some(acl_index))
            .await
    }

    /// The secret of a token; `None`: it is not stored.
    #[must_use]
    pub fn token_secret(&self, token: &v1::AclToken) -> Option<weft_identity::Secret<String>> {
        self.parts.core.token_secret(token)
    }

    /// Whether the token with this secret may write a node; empty: the anonymous token.
    #[must_use]
    pub fn may_write_node(&self, secret: &str, node: &str) -> bool {
        self.parts
            .core
            .tokens
            .permissions(secret)
            .allows(AclResource::Node, node, AclAccess::Write)
    }

    /// Address of the leader, once a new cluster has its first tokens: scripts wait for a leader, and then use their token.
    #[must_use]
    pub fn ready_leader_address(&self) -> Option<String> {
        let core = &self.parts.core;
        core.leader_address()
            .filter(|_| crate::leader::has_first_tokens(core))
    }

    /// Sets the key for which secrets are sealed besides those of the servers, so that other servers can open an archive. Call
    /// it once, before [`Self::attach_ca`].
    pub fn attach_recovery_key(&self, key: ServerKey) {
        // Called once, right after the start.
        let _ = self.parts.core.recovery_key.set(Arc::new(key));
    }

    /// Signs a message with the key of this server's Raft id; `None` if it has none.
    #[must_use]
    pub fn sign_as_member(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.parts.core.own_key.get()?.sign(message).ok()
    }

    /// Whether a current member of the cluster has made a signature with [`Self::sign_as_member`].
    #[must_use]
    pub fn is_signed_by_member(&self, message: &[u8], signature: &[u8]) -> bool {
        let status = self.parts.core.raft.status();
        status.members.iter().any(|member| {
            weft_identity::server_key::verify(&member.peer.public_key, message, signature)
        })
    }

    /// Registers or deregisters entries of this node, if the token with the secret `token` has the rights for it;
    /// empty: the anonymous token.
    ///
    /// Errors: as [`Server::write`], and [`WriteFailure::Denied`].
    pub fn register<'a>(
        &'a self,
        command: Command,
        token: &'a str,
    ) -> BoxFuture<'a, Result<v1::Outcome, WriteFailure>> {
        Box::pin(async move {
            let agent = RegisteringAgent {
                node: &self.parts.core.config.node_name,
                address: None,
            };
            self.parts.access.register(command, token, agent).await
        })
    }

    /// The rules of the token whose secret has this SHA-256 hash; empty: of the anonymous token. `None`: there is no
    /// such token, also not at the leader.
    pub fn resolve_token<'a>(
        &'a self,
        secret_hash: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<v1::AclResolvedToken>, ReadFailure>> {
        Box::pin(async move { self.parts.access.resolve_token(secret_hash).await })
    }

    /// Whether tokens are checked on this server.
    #[must_use]
    pub fn is_acl_enabled(&self) -> bool {
        self.parts.core.tokens.is_enabled()
    }

    /// Waits until this server's state includes every write that completed before this call (linearizable reads).
    pub async fn barrier(&self) -> Result<LeaderContactInfo, ReadFailure> {
        self.parts.core.barrier().await
    }

    /// Begins a read that relies on the leader's lease: the leader's term. `None`: use [`Server::barrier`].
    #[must_use]
    pub fn begin_lease_read(&self) -> Option<u64> {
        self.parts.core.begin_lease_read()
    }

    /// Whether the lease of `term` held until the state was read. If not, the read must be repeated.
    #[must_use]
    pub fn end_lease_read(&self, term: u64) -> bool {
        self.parts.core.end_lease_read(term)
    }

    /// Freshness information for a stale read that is answered now.
    #[must_use]
    pub fn meta(&self) -> LeaderContactInfo {
        self.parts.core.meta()
    }

    /// Accepts the coordinate of a node; it is written with the next batch, within five seconds. It is lost if that
    /// batch cannot be written. Coordinates of unknown nodes are dropped immediately: the catalog would not accept
    /// them, and they would take up room.
    ///
    /// Errors: [`WriteFailure::Overloaded`] when too many coordinates wait already.
    pub fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteFailure> {
        coordinates::report(&self.parts.core, &self.parts.coordinates, coordinate)
    }

    /// What the agent in this process has to observe, with the time every second. `None`: there was no query for 20
    /// seconds.
    #[must_use]
    pub fn observation_demands(&self) -> ObservationDemands {
        self.parts.observations.store.demand.subscribe_with_time()
    }

    /// Accepts the observations of the agent in this process.
    pub fn report(&self, report: v1::NodeReport) {
        let report = v1::NodeReport {
            node_name: self.parts.core.config.node_name.clone(),
            ..report
        };
        if let Err(refusal) = self.parts.observations.store.report(report) {
            tracing::debug!(reason = refusal.reason(), error = %refusal, "this agent's observations were refused");
        }
    }

    /// Collects the observations of all agents, through all servers, within a few seconds. The first query makes the
    /// agents report, so its result may be empty; repeat it after a second.
    pub fn observe(&self, query: v1::ObserveRequest) -> BoxFuture<'_, ClusterObservations> {
        Box::pin(async move { self.parts.observations.observe(query).await })
    }

    /// Recent changes of the catalog that this server has applied, newest first.
    #[must_use]
    pub fn changes(&self, query: &ChangeQuery) -> ChangePage {
        // Changes are recorded before the state that has them is published. Later ones are left for the next query.
        let index = self.state().index().get();
        self.parts.changes.page(query, index)
    }

    /// Takes a snapshot of this server's newest state. The archive is produced as fast as the reader consumes it.
    ///
    /// Returns the catalog index of the snapshot. Call [`Server::barrier`] first if the snapshot must not be stale.
    pub fn snapshot_save(&self) -> Result<(u64, ArchiveStream), ServerError> {
        snapshot::save(&self.parts.core)
    }

    /// Verifies an archive as it arrives, stages it through the log and commits it.
    ///
    /// Continues if the caller disconnects: a complete archive is restored, an incomplete one is refused.
    pub fn snapshot_restore(
        &self,
        source: ArchiveStream,
        without_keys: bool,
    ) -> BoxFuture<'_, Result<Vec<String>, ServerError>> {
        Box::pin(
            async move { snapshot::restore(self.parts.core.clone(), source, without_keys).await },
        )
    }

    /// Runs an operator's request on this server or the leader.
    pub fn operate(
        &self,
        op: v1::operate_request::Op,
    ) -> BoxFuture<'_, Result<Option<v1::RaftPeers>, ServerError>> {
        Box::pin(async move { self.parts.operator.operate(op).await })
    }

    /// The Raft membership as this server knows it.
    #[must_use]
    pub fn raft_peers(&self) -> v1::RaftPeers {
        self.parts.operator.raft_peers()
    }

    /// Leaves the cluster permanently: gives up leadership and requests its removal.
    pub fn leave(&self) -> BoxFuture<'_, Result<(), ServerError>> {
        Box::pin(async move { self.parts.operator.leave().await })
    }

    /// Sends a request to the mesh's CA, on this server or the leader.
    pub fn ca(&self, op: v1::ca_request::Op) -> BoxFuture<'_, v1::CaReply> {
        Box::pin(async move { self.parts.ca.request(op).await })
    }

    /// Sets the key that opens the sealed CA key, and the settings for a CA that does not exist yet (`Config` of
    /// Consul's API as JSON). Call it once, right after the start; until then this server cannot act as CA.
    ///
    /// Errors: [`CaSettingsError`]; this server cannot act as CA then.
    pub fn attach_ca(
        &self,
        key: Arc<ServerKey>,
        settings: Option<&Secret<String>>,
    ) -> Result<(), CaSettingsError> {
        self.parts.ca.attach(key, settings)
    }

    /// Sets how the leader reaches public certificate authorities. Call it once; until then it orders no certificate.
    pub fn attach_acme(&self, transport: Arc<dyn AcmeTransport>) {
        // Called once, right after the start.
        let _ = self.parts.acme.transport.set(transport);
    }

    /// Connects this cluster to others.
    #[must_use]
    pub fn peerings(&self) -> Arc<dyn PeeringOperator> {
        self.parts.peerings.clone()
    }

    /// Sets what receives the connections of Envoys at the peering port. Call it once; until then they are closed.
    pub fn attach_envoys(&self, envoys: EnvoyConnections) {
        self.parts.peerings.attach_envoys(envoys);
    }

    /// Sets the API that answers forwarded calls. Call it once; until then forwarded calls are refused.
    pub fn attach_api(&self, api: Arc<dyn AgentApi>) {
        self.parts.agents.attach_api(api);
    }

    /// Sets the enrolment service. Without one, connections that request a certificate are closed.
    pub fn attach_enrolment(&self, enrolment: Arc<dyn EnrolmentHandler>) {
        // Called once, right after the start.
        let _ = self.parts.enrolment.set(enrolment);
    }

    /// Sets the audit log for the registrations of agents. Call it once, right after the start.
    pub fn attach_audit(&self, audit: Arc<dyn AuditSink>) {
        self.parts.access.attach_audit(audit);
    }

    /// Sets what receives the permissions that agents have only because of `default_policy = "allow"`: at most one for
    /// each of their calls. Call it once, right after the start.
    pub fn attach_default_report(
        &self,
        report: impl Fn(&DefaultPermission<'_>) + Send + Sync + 'static,
    ) {
        self.parts.core.tokens.attach_default_report(report);
    }

    /// Sets the gossip pool. Cluster formation and reconciliation begin then.
    pub fn attach_gossip(&self, gossip: Arc<Gossip>) {
        self.parts.core.gossip.store(Some(gossip));
    }

    /// Sets the addresses (`host:port`) of the servers of other datacenters, by datacenter. Agents of this one are
    /// connected to them.
    pub fn set_remote_servers(&self, servers: BTreeMap<String, DatacenterServers>) {
        self.parts.core.transport.set_remote_servers(servers);
    }

    /// Changes the maximum number of connections per address, for new connections (`limits.rpc_max_conns_per_client`).
    pub fn set_max_conns_per_client(&self, max: usize) {
        self.parts.max_conns.set(max);
    }

    /// Stops the role. A leader hands its leadership over first, if there is another voter.
    pub async fn shutdown(&self) {
        let status = self.status();
        if status.role == RaftRole::Leader
            && status.members.iter().filter(|member| member.voter).count() > 1
        {
            let _ = tokio::time::timeout(
                Duration::from_secs(2),
                self.parts.core.raft.transfer_leader(None),
            )
            .await;
        }
        self.parts.core.stop.send_replace(true);
        // A write that has lost its response cannot be repeated at another server.
        let _ = tokio::time::timeout(crate::agents::DRAIN, self.parts.core.serving.closed()).await;
        self.parts.core.raft.shutdown().await;
    }
}

impl ServerFreshness for Server {
    fn meta(&self) -> LeaderContactInfo {
        Self::meta(self)
    }

    fn barrier(&self) -> BoxFuture<'static, Result<(), String>> {
        let server = self.clone();
        Box::pin(async move {
            let fresh = Server::barrier(&server).await;
            fresh.map(drop).map_err(|cause| cause.to_string())
        })
    }

    fn token_barrier(&self) -> BoxFuture<'static, Result<(), String>> {
        let access = self.parts.access.clone();
        Box::pin(async move {
            let known = access.catch_up().await;
            known.map_err(|cause| cause.to_string())
        })
    }
}

//! The public handle of the server role.
//!
//! Its methods delegate to the components of the running server.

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

/// The components of the running server.
pub(crate) struct ServerParts {
    pub(crate) core: Arc<ServerCore>,
    pub(crate) max_conns: Arc<MaxConns>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) operator: Arc<RaftOperator>,
    /// Coordinates waiting to be written.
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
    /// Returns the latest published state.
    #[must_use]
    pub fn state(&self) -> Arc<CatalogState> {
        self.parts.core.state()
    }

    /// Returns the current cluster time, extrapolated from the last applied entry.
    #[must_use]
    pub fn cluster_time(&self) -> UnixMillis {
        let core = &self.parts.core;
        core.time.now(core.clock.monotonic(), core.clock.wall())
    }

    /// Returns a clock that reports the system time, or the majority's time if the system clock disagrees with the
    /// other servers.
    #[must_use]
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.parts.core.clock.clone()
    }

    /// Returns whether the system clock agrees with the majority, or `None` if too few servers respond.
    pub fn is_clock_right(&self) -> BoxFuture<'_, Option<bool>> {
        Box::pin(self.parts.core.is_clock_right())
    }

    /// See [`weft_cluster::ClusterOperator::upgrade`].
    pub fn upgrade(&self, finalize: bool) -> BoxFuture<'_, Result<UpgradeStatus, ServerError>> {
        Box::pin(async move {
            let core = &self.parts.core;
            if finalize {
                // Check locally as well, because a leader on an older version does not support this request.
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

    /// Encrypts a secret for all servers.
    pub fn seal_secret(&self, purpose: &str, secret: &str) -> Result<String, ServerError> {
        self.parts
            .core
            .seal_secret(purpose, secret)
            .map_err(|cause| ServerError::Failed(cause.to_string()))
    }

    /// Decrypts a secret. Returns `None` if it was not encrypted for this server.
    #[must_use]
    pub fn open_secret(&self, purpose: &str, sealed: &str) -> Option<Secret<String>> {
        self.parts.core.open_secret(purpose, sealed)
    }

    /// Makes subsequent RPCs to other servers use new connections. In-flight RPCs are not affected.
    pub fn reconnect(&self) {
        self.parts.core.forwarder.forget_channels();
    }

    /// Returns the hub that notifies readers of changes.
    #[must_use]
    pub fn hub(&self) -> &WatchHub {
        self.parts.core.published.hub()
    }

    /// Returns this server's Raft status.
    #[must_use]
    pub fn status(&self) -> Arc<RaftNodeStatus> {
        self.parts.core.raft.status()
    }

    /// Returns the term of the last entry in this server's log.
    #[must_use]
    pub fn last_log_term(&self) -> u64 {
        self.parts.core.raft.last_log_term()
    }

    /// Subscribes to changes of [`Server::status`]. If the status has `fatal` set, the process must exit with an error.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<RaftNodeStatus>> {
        self.parts.core.raft.watch_status()
    }

    /// Resolves with the reason when an essential server task has exited. The process must then exit with an error.
    /// Raft reports its own failures through `fatal` in [`Server::watch_status`].
    pub async fn wait_for_failure(&self) -> String {
        let mut failed = self.parts.core.failed.subscribe();
        let why = failed.wait_for(Option::is_some).await;
        why.map_or_else(|_| String::new(), |why| why.clone().unwrap_or_default())
    }

    /// Adds the server and Raft metrics to `registry`. Must be called only once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.parts.max_conns.register(registry);
        self.parts.core.metrics.register(registry);
        self.parts.ca.metrics.register(registry);
        self.parts.acme.metrics.register(registry);
        self.parts.peerings.register_metrics(registry);
        self.parts.core.raft.metrics().register(registry);
    }

    /// Returns the usage of this server's per-server limits.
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

    /// Returns the usage of the cluster-wide limits. Returns `None` on followers, so that each limit is reported only
    /// once.
    #[must_use]
    pub fn cluster_limit_usage(&self) -> Option<Vec<LimitUsage>> {
        self.parts.core.status().is_leader().then(|| {
            let mut usage = crate::metrics::limit_usage::of_state(&self.state());
            usage.extend(self.parts.peerings.limit_usage());
            usage.extend(self.parts.ca.limit_usage());
            usage
        })
    }

    /// Returns the `host:port` of the leader's server port, if a leader is known.
    #[must_use]
    pub fn leader_address(&self) -> Option<String> {
        self.parts.core.leader_address()
    }

    /// Returns this server's Raft id, which is also published as a gossip tag.
    #[must_use]
    pub fn raft_id(&self) -> RaftId {
        self.parts.core.raft.status().id
    }

    /// Timestamps and proposes a command, forwarding it to the leader if necessary, and waits until this server has
    /// applied it.
    ///
    /// Every error except [`WriteFailure::Unknown`] means that nothing was proposed.
    pub async fn write(&self, command: Command) -> Result<v1::Outcome, WriteFailure> {
        self.parts.core.write(command).await
    }

    /// Like [`Server::write`], but records the token's accessor id in the log entry. The caller must have checked the
    /// token's permissions.
    pub async fn write_as(
        &self,
        command: Command,
        accessor: &str,
    ) -> Result<v1::Outcome, WriteFailure> {
        self.parts.core.write_as(command, accessor).await
    }

    /// Like [`Self::write_as`], but takes the `acl_index` at which the token's permissions were checked.
    ///
    /// Returns [`WriteFailure::Denied`] with [`crate::RIGHTS_OUTDATED`] if the ACL tables have changed since.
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

    /// Returns the secret of a token, or `None` if the secret is not stored.
    #[must_use]
    pub fn token_secret(&self, token: &v1::AclToken) -> Option<weft_identity::Secret<String>> {
        self.parts.core.token_secret(token)
    }

    /// Returns `true` if the token with this secret has write access to `node`. An empty secret selects the anonymous
    /// token.
    #[must_use]
    pub fn may_write_node(&self, secret: &str, node: &str) -> bool {
        self.parts
            .core
            .tokens
            .permissions(secret)
            .allows(AclResource::Node, node, AclAccess::Write)
    }

    /// Returns the leader's address, but only once a new cluster has its initial tokens. Scripts wait for a leader and
    /// then immediately use their token.
    #[must_use]
    pub fn ready_leader_address(&self) -> Option<String> {
        let core = &self.parts.core;
        core.leader_address()
            .filter(|_| crate::leader::has_first_tokens(core))
    }

    /// Sets the recovery key. Secrets are also encrypted for this key, so that new servers can decrypt an archive. Must
    /// be called only once, before [`Self::attach_ca`].
    pub fn attach_recovery_key(&self, key: ServerKey) {
        // This is called only once, right after startup, so `set` cannot fail.
        let _ = self.parts.core.recovery_key.set(Arc::new(key));
    }

    /// Signs a message with the key bound to this server's Raft id. Returns `None` if the server has no key.
    #[must_use]
    pub fn sign_as_member(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.parts.core.own_key.get()?.sign(message).ok()
    }

    /// Returns `true` if a current member of the cluster created the signature with [`Self::sign_as_member`].
    #[must_use]
    pub fn is_signed_by_member(&self, message: &[u8], signature: &[u8]) -> bool {
        let status = self.parts.core.raft.status();
        status.members.iter().any(|member| {
            weft_identity::server_key::verify(&member.peer.public_key, message, signature)
        })
    }

    /// Registers or deregisters entries of this node if the token with the secret `token` has the required permissions.
    /// An empty secret selects the anonymous token.
    ///
    /// Returns the same errors as [`Server::write`], plus [`WriteFailure::Denied`].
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

    /// Resolves the token with the given SHA-256 secret hash, or the anonymous token if the hash is empty. Returns
    /// `None` if the token does not exist even after catching up with the leader.
    pub fn resolve_token<'a>(
        &'a self,
        secret_hash: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<v1::AclResolvedToken>, ReadFailure>> {
        Box::pin(async move { self.parts.access.resolve_token(secret_hash).await })
    }

    /// Returns `true` if ACLs are enabled on this server.
    #[must_use]
    pub fn is_acl_enabled(&self) -> bool {
        self.parts.core.tokens.is_enabled()
    }

    /// Waits until this server's state includes every write that completed before this call (linearizable reads).
    pub async fn barrier(&self) -> Result<LeaderContactInfo, ReadFailure> {
        self.parts.core.barrier().await
    }

    /// Starts a read that relies on the leader lease, and returns the leader's term. If this returns `None`, use
    /// [`Server::barrier`] instead.
    #[must_use]
    pub fn begin_lease_read(&self) -> Option<u64> {
        self.parts.core.begin_lease_read()
    }

    /// Returns `true` if the lease of `term` was still valid after the state was read. If it was not, the read must be
    /// repeated.
    #[must_use]
    pub fn end_lease_read(&self, term: u64) -> bool {
        self.parts.core.end_lease_read(term)
    }

    /// Returns the current freshness information for a stale read.
    #[must_use]
    pub fn meta(&self) -> LeaderContactInfo {
        self.parts.core.meta()
    }

    /// Queues a node's coordinate to be written with the next batch, within five seconds. The coordinate is lost if
    /// that write fails. Coordinates of unknown nodes are dropped immediately, because the catalog would reject them.
    ///
    /// Returns [`WriteFailure::Overloaded`] if too many coordinates are pending.
    pub fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteFailure> {
        coordinates::report(&self.parts.core, &self.parts.coordinates, coordinate)
    }

    /// Subscribes to the observations that the local agent must report. The value is updated with the server time every
    /// second, and is `None` if there was no query in the last 20 seconds.
    #[must_use]
    pub fn observation_demands(&self) -> ObservationDemands {
        self.parts.observations.store.demand.subscribe_with_time()
    }

    /// Stores the observations of the local agent.
    pub fn report(&self, report: v1::NodeReport) {
        let report = v1::NodeReport {
            node_name: self.parts.core.config.node_name.clone(),
            ..report
        };
        if let Err(refusal) = self.parts.observations.store.report(report) {
            tracing::debug!(reason = refusal.reason(), error = %refusal, "this agent's observations were refused");
        }
    }

    /// Collects the observations of all agents from all servers, within a few seconds. Agents only start reporting
    /// after the first query, so that result may be empty. Repeat the query after a second.
    pub fn observe(&self, query: v1::ObserveRequest) -> BoxFuture<'_, ClusterObservations> {
        Box::pin(async move { self.parts.observations.observe(query).await })
    }

    /// Returns the recent catalog changes that this server has applied, newest first.
    #[must_use]
    pub fn changes(&self, query: &ChangeQuery) -> ChangePage {
        // Changes are recorded before their state is published, so return only the changes up to the published index.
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
    /// The restore continues if the caller disconnects, provided that the complete archive was received.
    pub fn snapshot_restore(
        &self,
        source: ArchiveStream,
        without_keys: bool,
    ) -> BoxFuture<'_, Result<Vec<String>, ServerError>> {
        Box::pin(
            async move { snapshot::restore(self.parts.core.clone(), source, without_keys).await },
        )
    }

    /// Runs an operator request locally on the leader, or forwards it to the leader.
    pub fn operate(
        &self,
        op: v1::operate_request::Op,
    ) -> BoxFuture<'_, Result<Option<v1::RaftPeers>, ServerError>> {
        Box::pin(async move { self.parts.operator.operate(op).await })
    }

    /// Returns this server's view of the Raft membership.
    #[must_use]
    pub fn raft_peers(&self) -> v1::RaftPeers {
        self.parts.operator.raft_peers()
    }

    /// Leaves the cluster permanently. Gives up leadership, then requests this server's removal.
    pub fn leave(&self) -> BoxFuture<'_, Result<(), ServerError>> {
        Box::pin(async move { self.parts.operator.leave().await })
    }

    /// Sends a request to the mesh CA, forwarding it to the leader if necessary.
    pub fn ca(&self, op: v1::ca_request::Op) -> BoxFuture<'_, v1::CaReply> {
        Box::pin(async move { self.parts.ca.request(op).await })
    }

    /// Sets the server key that decrypts the CA key, and the settings used to create the first root (the `Config`
    /// object of Consul's API, as JSON).
    ///
    /// Must be called once, right after startup. This server cannot act as the CA until the call succeeds. Returns
    /// [`CaSettingsError`] if the settings are invalid.
    pub fn attach_ca(
        &self,
        key: Arc<ServerKey>,
        settings: Option<&Secret<String>>,
    ) -> Result<(), CaSettingsError> {
        self.parts.ca.attach(key, settings)
    }

    /// Sets the transport that the leader uses to reach ACME CAs. Must be called only once. No certificates are ordered
    /// until it is set.
    pub fn attach_acme(&self, transport: Arc<dyn AcmeTransport>) {
        // This is called only once, right after startup, so `set` cannot fail.
        let _ = self.parts.acme.transport.set(transport);
    }

    /// Returns the interface for managing peerings with other clusters.
    #[must_use]
    pub fn peerings(&self) -> Arc<dyn PeeringOperator> {
        self.parts.peerings.clone()
    }

    /// Sets the handler for Envoy connections on the peering port. Must be called only once. Envoy connections are
    /// closed until it is set.
    pub fn attach_envoys(&self, envoys: EnvoyConnections) {
        self.parts.peerings.attach_envoys(envoys);
    }

    /// Sets the API that handles forwarded requests. Must be called only once. Forwarded requests are rejected until it
    /// is set.
    pub fn attach_api(&self, api: Arc<dyn AgentApi>) {
        self.parts.agents.attach_api(api);
    }

    /// Sets the enrolment service. Until it is set, connections that request a certificate are closed.
    pub fn attach_enrolment(&self, enrolment: Arc<dyn EnrolmentHandler>) {
        // This is called only once, right after startup, so `set` cannot fail.
        let _ = self.parts.enrolment.set(enrolment);
    }

    /// Sets the audit log for agent registrations. Must be called only once, right after startup.
    pub fn attach_audit(&self, audit: Arc<dyn AuditSink>) {
        self.parts.access.attach_audit(audit);
    }

    /// Sets a callback for agent requests that are allowed only because of `default_policy = "allow"`. The callback
    /// runs at most once per request. Must be called only once, right after startup.
    pub fn attach_default_report(
        &self,
        report: impl Fn(&DefaultPermission<'_>) + Send + Sync + 'static,
    ) {
        self.parts.core.tokens.attach_default_report(report);
    }

    /// Sets the gossip pool, which starts cluster formation and reconciliation.
    pub fn attach_gossip(&self, gossip: Arc<Gossip>) {
        self.parts.core.gossip.store(Some(gossip));
    }

    /// Sets the server addresses (`host:port`) of other datacenters, keyed by datacenter. Cross-datacenter connections
    /// from local agents are forwarded to these servers.
    pub fn set_remote_servers(&self, servers: BTreeMap<String, DatacenterServers>) {
        self.parts.core.transport.set_remote_servers(servers);
    }

    /// Changes the maximum number of connections per address, for new connections (`limits.rpc_max_conns_per_client`).
    pub fn set_max_conns_per_client(&self, max: usize) {
        self.parts.max_conns.set(max);
    }

    /// Stops the server role. A leader first transfers its leadership if there is another voter.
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
        // Drain in-flight requests first, because a write that loses its response cannot be retried on another server.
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

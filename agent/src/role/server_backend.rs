//! Implements the agent's backend traits for the server role and the gossip pool.
//!
//! This module only converts between the `server`, `gossip` and `agent` types and must not add behaviour.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, WatchHub};
use weft_cluster::{
    Backend, ChangePage, ChangeQuery, ClusterCaChange, ClusterCaStatus, ClusterObservations,
    ClusterObserver, ClusterOperator, JoinTicket, KeyringAction, KeyringReport, MemberDiagnosis,
    NodeFollowGuard, ObservationDemands, ObservationSink, OperatorError, PoolMember,
    PoolMembership, ReadConsistency, ReadError, SerfMemberStatus, SnapshotSource, SnapshotStream,
    StateFreshness, TokenDirectory, UpgradeStatus, UserEventError, WriteError,
};
use weft_cluster::{CatalogView, CatalogViewState, RelayBody};
use weft_gossip::{Gossip, GossipError, KeyAction};
use weft_http::InProcessApi;
use weft_local::events::UserEvents;
use weft_proto::coordinate::Coordinate;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::operate_request::Op;
use weft_server::{AgentApi, ReadFailure, Server, ServerError, WriteFailure};

use crate::enrolment::EnrolmentService;
use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tonic::body::Body;

/// Backend implementation for a server running in this process.
#[derive(Clone)]
pub(crate) struct ServerBackend {
    pub(crate) server: Server,
    pub(crate) enrolment: Arc<EnrolmentService>,
    pub(crate) acl_enabled: bool,
}

#[async_trait]
impl Backend for ServerBackend {
    fn token_secret(&self, token: &v1::AclToken) -> Option<String> {
        self.server
            .token_secret(token)
            .map(|secret| secret.reveal().clone())
    }

    async fn write(&self, command: v1::stamped::Command) -> Result<v1::Outcome, WriteError> {
        self.server.write(command).await.map_err(write_failed)
    }

    async fn write_as(
        &self,
        command: v1::stamped::Command,
        accessor: &str,
    ) -> Result<v1::Outcome, WriteError> {
        let written = self.server.write_as(command, accessor).await;
        written.map_err(write_failed)
    }

    async fn write_checked(
        &self,
        command: v1::stamped::Command,
        accessor: &str,
        acl_index: u64,
    ) -> Result<Option<v1::Outcome>, WriteError> {
        match self
            .server
            .write_checked(command, accessor, acl_index)
            .await
        {
            Err(WriteFailure::Denied(why)) if why == weft_server::RIGHTS_OUTDATED => Ok(None),
            written => written.map(Some).map_err(write_failed),
        }
    }

    async fn register(
        &self,
        command: v1::stamped::Command,
        token: &str,
    ) -> Result<v1::Outcome, WriteError> {
        let written = self.server.register(command, token).await;
        written.map_err(write_failed)
    }

    async fn barrier(&self, consistency: ReadConsistency) -> Result<StateFreshness, ReadError> {
        let meta = match consistency {
            ReadConsistency::Stale => self.server.meta(),
            ReadConsistency::Default | ReadConsistency::Consistent => {
                self.server.barrier().await.map_err(read_failed)?
            }
        };
        Ok(StateFreshness {
            known_leader: meta.known_leader,
            last_contact: meta.last_contact,
        })
    }

    fn begin_lease_read(&self) -> Option<u64> {
        self.server.begin_lease_read()
    }

    fn end_lease_read(&self, term: u64) -> bool {
        self.server.end_lease_read(term)
    }

    fn report_coordinate(&self, coordinate: v1::Coordinate) -> Result<(), WriteError> {
        self.server
            .report_coordinate(coordinate)
            .map_err(write_failed)
    }

    async fn follow(&self, _node: &str) -> Result<NodeFollowGuard, ReadError> {
        // A server has the whole state, so there is nothing to subscribe to.
        self.barrier(ReadConsistency::Default).await?;
        Ok(Box::new(()))
    }

    fn state(&self) -> Arc<CatalogState> {
        self.server.state()
    }

    fn cluster_time(&self) -> UnixMillis {
        self.server.cluster_time()
    }

    fn hub(&self) -> &WatchHub {
        self.server.hub()
    }
}

#[async_trait]
impl TokenDirectory for ServerBackend {
    async fn resolve_token(
        &self,
        secret_hash: &[u8],
    ) -> Result<Option<v1::AclResolvedToken>, ReadError> {
        let resolved = self.server.resolve_token(secret_hash).await;
        resolved.map_err(read_failed)
    }

    fn acl_index(&self) -> Option<u64> {
        Some(self.server.state().acl_index())
    }
}

#[async_trait]
impl ObservationSink for ServerBackend {
    fn demands(&self) -> ObservationDemands {
        self.server.observation_demands()
    }

    async fn report(&self, report: v1::NodeReport) -> Result<(), ReadError> {
        self.server.report(report);
        Ok(())
    }
}

#[async_trait]
impl ClusterObserver for ServerBackend {
    async fn observe(&self, request: v1::ObserveRequest) -> ClusterObservations {
        self.server.observe(request).await
    }

    fn changes(&self, query: &ChangeQuery) -> ChangePage {
        self.server.changes(query)
    }
}

/// Serves requests forwarded by client agents using this server's HTTP API.
pub(crate) struct ForwardedApi(pub(crate) InProcessApi);

impl AgentApi for ForwardedApi {
    fn answer(
        &self,
        request: Request<RelayBody>,
        agent: SocketAddr,
    ) -> BoxFuture<'static, Response<Body>> {
        let inside = self.0.clone();
        async move {
            tracing::trace!(peer.addr = %agent, "answering a call forwarded by an agent");
            inside.answer(request).await.map(Body::new)
        }
        .boxed()
    }
}

#[async_trait]
impl CatalogView for ServerBackend {
    fn read_topic(&self, topic: &ViewTopic) -> CatalogViewState {
        // A server's own state serves as its view. Its age is the time since the last contact with the leader.
        let age = self.server.meta().last_contact;
        CatalogViewState::Ready {
            state: self.server.state().for_topic(topic),
            age,
        }
    }

    async fn wait(&self, _topic: &ViewTopic) {}
}

fn write_failed(failure: WriteFailure) -> WriteError {
    match failure {
        WriteFailure::NoLeader => WriteError::NoLeader,
        WriteFailure::Unknown(why) => WriteError::Unknown(why),
        WriteFailure::DiskFull(why) => WriteError::DiskFull(why),
        WriteFailure::Overloaded(why) => WriteError::Overloaded(why),
        WriteFailure::TooLarge(why) => WriteError::TooLarge(why),
        WriteFailure::Denied(why) => WriteError::Denied(why),
        WriteFailure::Stopped(why) => WriteError::Stopped(why),
    }
}

fn read_failed(failure: ReadFailure) -> ReadError {
    match failure {
        ReadFailure::NoLeader => ReadError::NoLeader,
        ReadFailure::Timeout(why) => ReadError::Timeout(why),
        ReadFailure::Stopped(why) => ReadError::Stopped(why),
    }
}

/// Returns the string that Consul uses for the ACL status in the agent's statistics.
pub(crate) fn acl_status(enabled: bool) -> &'static str {
    if enabled { "enabled" } else { "disabled" }
}

fn operator_failed(error: ServerError) -> OperatorError {
    match error {
        ServerError::NoLeader => OperatorError::NoLeader,
        ServerError::Invalid(why) => OperatorError::Invalid(why),
        ServerError::Unknown(why) => OperatorError::Unknown(why),
        other => OperatorError::Failed(other.to_string()),
    }
}

#[async_trait]
impl ClusterOperator for ServerBackend {
    fn leader(&self) -> Option<String> {
        self.server.ready_leader_address()
    }

    fn peers(&self) -> Vec<String> {
        self.server
            .raft_peers()
            .peers
            .into_iter()
            .map(|peer| peer.address)
            .collect()
    }

    async fn raft_configuration(&self, stale: bool) -> Result<v1::RaftPeers, OperatorError> {
        if stale {
            return Ok(self.server.raft_peers());
        }
        let answer = self
            .server
            .operate(Op::Status(v1::RaftStatus {}))
            .await
            .map_err(operator_failed)?;
        Ok(answer.unwrap_or_default())
    }

    async fn remove_peer(
        &self,
        id: Option<String>,
        address: Option<String>,
    ) -> Result<(), OperatorError> {
        let which = v1::RemovePeer {
            raft_id: id.unwrap_or_default(),
            address: address.unwrap_or_default(),
        };
        self.server
            .operate(Op::RemovePeer(which))
            .await
            .map(drop)
            .map_err(operator_failed)
    }

    async fn transfer_leader(&self, id: Option<String>) -> Result<(), OperatorError> {
        let to = v1::TransferLeader {
            raft_id: id.unwrap_or_default(),
        };
        self.server
            .operate(Op::TransferLeader(to))
            .await
            .map(drop)
            .map_err(operator_failed)
    }

    async fn snapshot_save(&self, stale: bool) -> Result<(u64, SnapshotStream), OperatorError> {
        if !stale {
            self.server
                .barrier()
                .await
                .map_err(|failure| match failure {
                    ReadFailure::NoLeader => OperatorError::NoLeader,
                    other => OperatorError::Failed(other.to_string()),
                })?;
        }
        self.server.snapshot_save().map_err(operator_failed)
    }

    async fn snapshot_restore(
        &self,
        source: SnapshotSource,
        without_keys: bool,
    ) -> Result<Vec<String>, OperatorError> {
        self.server
            .snapshot_restore(source, without_keys)
            .await
            .map_err(|error| match error {
                ServerError::Invalid(why) => OperatorError::BadSnapshot(why),
                other => operator_failed(other),
            })
    }

    async fn ca(&self, op: v1::ca_request::Op) -> Result<v1::CaReply, OperatorError> {
        Ok(self.server.ca(op).await)
    }

    async fn replication(&self) -> Result<Option<v1::ReplicationReport>, OperatorError> {
        if !self.server.is_secondary() {
            return Ok(None);
        }
        let report = self.server.replication().await;
        report.map(Some).map_err(operator_failed)
    }

    async fn join_ticket(&self, wanted: v1::JoinTicket) -> Result<JoinTicket, OperatorError> {
        self.enrolment.ticket(wanted).await
    }

    async fn upgrade(&self, finalize: bool) -> Result<UpgradeStatus, OperatorError> {
        self.server.upgrade(finalize).await.map_err(operator_failed)
    }

    async fn cluster_ca(
        &self,
        change: Option<ClusterCaChange>,
        members: &[PoolMember],
    ) -> Result<ClusterCaStatus, OperatorError> {
        self.enrolment.ca.handle(change, members).await
    }

    fn stats(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let status = self.server.status();
        let own = |pairs: Vec<(&str, String)>| {
            pairs
                .into_iter()
                .map(|(key, value)| (key.to_owned(), value))
                .collect::<BTreeMap<_, _>>()
        };
        let leader = status.leader.as_ref();
        let is_leader = status.role == weft_raft::RaftRole::Leader;
        let consul = own(vec![
            ("server", "true".into()),
            ("leader", is_leader.to_string()),
            (
                "leader_addr",
                self.server.leader_address().unwrap_or_default(),
            ),
            ("bootstrap", (status.members.len() == 1).to_string()),
            ("known_datacenters", "1".into()),
            ("acl", acl_status(self.acl_enabled).into()),
        ]);
        let peers = self.server.raft_peers().peers;
        let configuration = peers.iter().map(|peer| {
            let suffrage = if peer.voter { "Voter" } else { "Nonvoter" };
            let id = &peer.raft_id;
            let address = &peer.address;
            format!("{{Suffrage:{suffrage} ID:{id} Address:{address}}}")
        });
        let configuration = configuration.collect::<Vec<_>>().join(" ");
        let pending = status.committed.saturating_sub(status.applied);
        let raft = own(vec![
            ("state", role_name(status.role).into()),
            ("term", status.term.to_string()),
            ("last_log_index", status.last_log.to_string()),
            ("commit_index", status.committed.to_string()),
            ("applied_index", status.applied.to_string()),
            ("last_snapshot_index", status.snapshot.to_string()),
            (
                "num_peers",
                status
                    .members
                    .iter()
                    .filter(|m| m.voter)
                    .count()
                    .saturating_sub(1)
                    .to_string(),
            ),
            (
                "last_contact",
                last_contact(is_leader, leader.is_some(), self.server.meta().last_contact),
            ),
            (
                "latest_configuration_index",
                status.membership_index.to_string(),
            ),
            ("latest_configuration", format!("[{configuration}]")),
            ("last_log_term", self.server.last_log_term().to_string()),
            ("last_snapshot_term", status.snapshot_term.to_string()),
            ("fsm_pending", pending.to_string()),
            // This must match the `raft_vsn` gossip tag.
            ("protocol_version", "3".into()),
            ("protocol_version_min", "3".into()),
            ("protocol_version_max", "3".into()),
            ("raft_id", self.server.raft_id().to_string()),
        ]);
        BTreeMap::from([("consul".to_owned(), consul), ("raft".to_owned(), raft)])
    }
}

/// Returns Consul's name for a Raft role.
fn role_name(role: weft_raft::RaftRole) -> &'static str {
    match role {
        weft_raft::RaftRole::Learner => "Learner",
        weft_raft::RaftRole::Follower => "Follower",
        weft_raft::RaftRole::Candidate => "Candidate",
        weft_raft::RaftRole::Leader => "Leader",
        weft_raft::RaftRole::Stopped => "Shutdown",
    }
}

fn last_contact(leads: bool, known: bool, since: Duration) -> String {
    match (leads, known) {
        (true, _) => "0".into(),
        (false, true) => format!("{}ms", since.as_millis()),
        (false, false) => "never".into(),
    }
}

/// Exposes a gossip pool's membership to the agent.
pub(crate) struct GossipMembership(pub(crate) Arc<Gossip>);

#[async_trait]
impl PoolMembership for GossipMembership {
    fn members(&self) -> Vec<PoolMember> {
        self.0
            .members()
            .iter()
            .map(|member| agent_member(member))
            .collect()
    }

    fn local(&self) -> PoolMember {
        agent_member(&self.0.local())
    }

    fn pool_stats(&self) -> BTreeMap<String, String> {
        let metrics = self.0.metrics();
        let members = self.0.members();
        let with = |status| members.iter().filter(|one| one.status == status).count();
        let mut stats = vec![
            ("members", members.len().to_string()),
            (
                "failed",
                with(weft_gossip::GossipMemberStatus::Failed).to_string(),
            ),
            (
                "left",
                with(weft_gossip::GossipMemberStatus::Left).to_string(),
            ),
            ("health_score", metrics.health_score.get().to_string()),
            ("encrypted", self.0.keyring().is_some().to_string()),
            ("event_time", metrics.event_time.get().to_string()),
            // weft uses a single queue for all outgoing broadcasts and does not support Serf queries.
            ("event_queue", metrics.notices_waiting.get().to_string()),
            ("intent_queue", "0".to_owned()),
            ("query_queue", "0".to_owned()),
        ];
        if self.0.coordinate().is_some() {
            let resets = metrics.coordinate_resets.get().to_string();
            stats.push(("coordinate_resets", resets));
        }
        let stats = stats.into_iter();
        stats.map(|(key, value)| (key.to_owned(), value)).collect()
    }

    async fn join(&self, addresses: Vec<String>) -> Result<usize, String> {
        let outcome = self.0.join(&addresses).await;
        if outcome.contacted > 0 {
            return Ok(outcome.contacted);
        }
        Err(outcome
            .errors
            .iter()
            .map(|(address, cause)| format!("{address}: {cause}"))
            .collect::<Vec<_>>()
            .join("; "))
    }

    async fn force_leave(&self, node: &str, prune: bool) -> Result<(), String> {
        match self.0.force_leave(node, prune).await {
            // As in Consul, this is not an error, because a live member simply refutes its removal.
            Err(GossipError::MemberAlive { .. }) => Ok(()),
            done => done.map_err(|cause| cause.to_string()),
        }
    }

    async fn keyring(&self, action: KeyringAction, key: &str) -> Result<KeyringReport, String> {
        let action = match action {
            KeyringAction::List => KeyAction::List,
            KeyringAction::Install => KeyAction::Install,
            KeyringAction::Use => KeyAction::Use,
            KeyringAction::Remove => KeyAction::Remove,
        };
        let done = self.0.keys(action, key).await;
        let report = done.map_err(|cause| cause.to_string())?;
        Ok(KeyringReport {
            nodes: report.nodes,
            keys: report.keys,
            primary: report.primary,
            errors: report.errors,
        })
    }

    async fn diagnose(&self) -> Vec<MemberDiagnosis> {
        let insights = self.0.diagnose().await.unwrap_or_default();
        let insights = insights.into_iter().map(|of| MemberDiagnosis {
            name: of.name,
            since: of.since,
            incarnation: of.incarnation,
            refutations: of.refutations,
            suspected: of.suspected,
            accusers: of.accusers,
            fails_in: of.fails_in,
            probed: of.probed,
            missed_probes: of.missed_probes,
            same_name_nodes: of.rivals,
            clock_ahead_millis: of.clock_ahead_millis,
            coordinate: of.coordinate,
        });
        insights.collect()
    }

    fn coordinate(&self) -> Option<Coordinate> {
        self.0.coordinate()
    }

    async fn send_user_event(&self, id: [u8; 16], body: Bytes) -> Result<(), UserEventError> {
        let fired = self.0.fire(id, body.into()).await;
        fired.map(drop).map_err(|cause| {
            let text = cause.to_string();
            match cause {
                GossipError::EventTooLarge { .. } => UserEventError::TooLarge(text),
                GossipError::EventsWaiting { .. } => UserEventError::Waiting(text),
                _ => UserEventError::Stopped(text),
            }
        })
    }
}

/// Collects the number of recently rejected gossip frames, by cause. Unlike the cumulative counters, these gauges
/// return to 0 once the cause is fixed.
#[derive(Debug)]
struct GossipRefusals(Arc<Gossip>);

/// Registers the [`GossipRefusals`] collector, which is read on every scrape.
pub(crate) fn register_refusals(registry: &mut Registry, gossip: Option<&Arc<Gossip>>) {
    if let Some(gossip) = gossip {
        registry.register_collector(Box::new(GossipRefusals(gossip.clone())));
    }
}

impl Collector for GossipRefusals {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let metrics = self.0.metrics();
        let gauge = |value: u64| ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX));
        let mut family = encoder.encode_descriptor(
            "weft_gossip_refused_lately",
            "Frames dropped in about the last minute, by cause",
            None,
            gauge(0).metric_type(),
        )?;
        for (cause, lately) in [
            ("key", &metrics.decrypt_failures_recent),
            ("clear_text", &metrics.clear_refused_recent),
            ("datacenter", &metrics.foreign_datacenter_recent),
        ] {
            gauge(lately.get()).encode(family.encode_family(&[("cause", cause)])?)?;
        }
        Ok(())
    }
}

/// Forwards user events from gossip to the agent until gossip stops.
pub(crate) async fn forward_user_events(gossip: Arc<Gossip>, events: UserEvents) {
    let mut received = gossip.user_events();
    drop(gossip);
    while let Some(event) = received.next().await {
        events.receive(event.id, event.time, &event.body);
    }
}

fn agent_member(member: &weft_gossip::GossipMember) -> PoolMember {
    PoolMember {
        name: member.name.clone(),
        address: member.socket_address(),
        tags: member.tags.clone(),
        status: match member.status {
            weft_gossip::GossipMemberStatus::Alive => SerfMemberStatus::Alive,
            weft_gossip::GossipMemberStatus::Leaving => SerfMemberStatus::Leaving,
            weft_gossip::GossipMemberStatus::Left => SerfMemberStatus::Left,
            weft_gossip::GossipMemberStatus::Failed => SerfMemberStatus::Failed,
        },
    }
}

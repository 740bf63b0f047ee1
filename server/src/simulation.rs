//! The replicated state without the surrounding server, for the simulator (`tests/sim/`).
//!
//! Combines the components that a server uses for writes and reads. A real server never uses this module.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use weft_catalog::{Catalog, CatalogState, ReadTrace};
use weft_gossip::GossipMember;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::simulation::SimulatedProcess;
use weft_raft::{Peer, ProposeError, RaftId, RaftNode, RaftNodeStatus, SavedVote, StateMachine};

use crate::changes::RecentChanges;
use crate::config::FAILURE_GRACE;
use crate::error::{ReadFailure, read_failure};
use crate::leader::failure_grace::{FailureGrace, REVIEW_INTERVAL};
use crate::leader::reconcile::{
    ClockReading, UNSEEN_CRITICAL_AFTER, deregister_removed, reconcile_commands,
};
use crate::leader::sessions::SessionStep;
use crate::leader::{fitness, machines, sessions};
use crate::metrics::ServerMetrics;
use crate::read_index_rounds::{ReadIndexRounds, RunReadIndex};
use crate::state_machine::fsm::CatalogStateMachine;
use crate::state_machine::published::PublishedState;
use crate::state_machine::state_hashes::StateHashes;
use crate::time::agreed_clock::AgreedClock;
use crate::time::cluster_time::ClusterTime;
use crate::time::quorum_history::QuorumHistory;

/// The default of `autopilot.max_trailing_logs`.
const LAG_MAX: u64 = 250;

/// One server's replica of the catalog.
#[derive(Clone)]
pub struct CatalogReplica {
    published: Arc<PublishedState>,
    time: Arc<ClusterTime>,
    clock: Arc<AgreedClock>,
}

impl CatalogReplica {
    /// Creates an empty replica and the state machine that applies the log to it.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> (Self, impl StateMachine) {
        let mut catalog = Catalog::new();
        let replica = Self {
            published: Arc::new(PublishedState::new(catalog.publish().0)),
            time: Arc::new(ClusterTime::default()),
            clock: Arc::new(AgreedClock::new(clock.clone())),
        };
        let machine = CatalogStateMachine::new(
            catalog,
            replica.published.clone(),
            replica.time.clone(),
            clock,
            Arc::new(ServerMetrics::default()),
            Arc::new(StateHashes::default()),
            Arc::new(RecentChanges::default()),
        );
        (replica, machine)
    }

    /// Returns the latest state.
    #[must_use]
    pub fn state(&self) -> Arc<CatalogState> {
        self.published.load()
    }

    /// Looks up a KV entry in the latest state.
    #[must_use]
    pub fn entry(&self, key: &[u8]) -> Option<Arc<v1::KvEntry>> {
        let state = self.state();
        let trace = ReadTrace::off();
        state.read(&trace).kv_get(key).rows.cloned()
    }

    /// Returns a `hello` reply with only the fields that determine whether this server is fit to lead.
    #[must_use]
    pub fn hello(&self) -> v1::HelloReply {
        v1::HelloReply {
            wall_millis: self.clock.own_wall().get(),
            ..v1::HelloReply::default()
        }
    }

    /// Returns the wall-clock time that this server uses for signing and expiry.
    #[must_use]
    pub fn wall(&self) -> UnixMillis {
        self.clock.wall()
    }

    /// Compares this server's clock with the other voters' replies. Returns the voter that should take over leadership,
    /// if any.
    #[must_use]
    pub fn compare_clocks(
        &self,
        status: &RaftNodeStatus,
        hellos: &BTreeMap<RaftId, v1::HelloReply>,
    ) -> Option<RaftId> {
        let voters = status.members.iter().filter(|member| member.voter).count();
        let times = hellos.values().map(|hello| UnixMillis(hello.wall_millis));
        self.clock.record(
            voters,
            times.collect(),
            self.time.known(self.clock.monotonic()),
        );
        let mut candidates = fitness::candidates(status, LAG_MAX)
            .into_iter()
            .map(|member| member.peer.id);
        let fit = candidates.find(|id| {
            hellos
                .get(id)
                .is_some_and(|hello| fitness::is_fit(hello, self.wall()))
        });
        fit.filter(|_| status.is_leader() && self.clock.is_wrong())
    }

    /// Timestamps a command and proposes it on `raft`, this server's Raft node.
    ///
    /// Returns the same errors as [`RaftNode::propose`].
    pub async fn propose(
        &self,
        raft: &RaftNode,
        command: Command,
    ) -> Result<v1::Outcome, ProposeError> {
        let at = self.time.now(self.clock.monotonic(), self.clock.wall());
        let stamped = v1::Stamped {
            at_millis: at.get(),
            term: raft.status().term,
            command: Some(command),
            ..v1::Stamped::default()
        };
        let applied = raft.propose(Bytes::from(stamped.encode_to_vec())).await?;
        v1::Outcome::decode(applied.reply)
            .map_err(|cause| ProposeError::Unknown(format!("the reply cannot be read: {cause}")))
    }
}

/// The leader tasks for node reconciliation and the expiry of sessions and keys on a simulated server.
pub struct ReplicaDuties {
    replica: CatalogReplica,
    quorum: QuorumHistory,
    /// The term and start time of this server's leadership.
    leadership: Option<(u64, Duration)>,
    grace: FailureGrace,
    timers_started_in: Option<u64>,
}

impl ReplicaDuties {
    /// Interval between calls to [`Self::perform`].
    pub const INTERVAL: Duration = REVIEW_INTERVAL;

    #[must_use]
    pub fn new(replica: CatalogReplica) -> Self {
        Self {
            replica,
            quorum: QuorumHistory::default(),
            leadership: None,
            grace: FailureGrace::new(FAILURE_GRACE),
            timers_started_in: None,
        }
    }

    /// Runs one round of the tasks. Can be called on any server. `removed` contains the members that the gossip pool
    /// has dropped. A failed write is retried in the next round.
    pub async fn perform(
        &mut self,
        raft: &RaftNode,
        members: &[Arc<GossipMember>],
        removed: &[Arc<GossipMember>],
        datacenter: &str,
    ) {
        let replica = &self.replica;
        let status = raft.status();
        let state = replica.state();
        let now = replica.clock.monotonic();
        let wall = replica.wall();
        self.quorum.observe(now, status.leader.is_some());
        if self
            .leadership
            .take_if(|(term, _)| *term != status.term)
            .is_some()
        {
            self.grace = FailureGrace::new(FAILURE_GRACE);
            self.timers_started_in = None;
        }
        if !status.is_leader() {
            return;
        }
        let (_, since) = *self.leadership.get_or_insert((status.term, now));
        let reading = ClockReading {
            wall,
            cluster: replica.time.now(now, wall),
        };
        let mut commands = deregister_removed(removed, members, &state);
        // Reconcile only when no deregistrations are pending, because it must see the state without the removed nodes.
        if commands.is_empty() {
            commands = reconcile_commands(
                members,
                &state,
                datacenter,
                reading,
                now >= since + UNSEEN_CRITICAL_AFTER,
            );
            self.grace.review(now, self.quorum, &mut commands);
        }
        match sessions::next_step(self.timers_started_in, self.quorum) {
            SessionStep::Wait => {}
            SessionStep::ExpireDue => {
                let due = sessions::due_sessions(&state, reading.cluster, status.term);
                commands.extend(due.into_iter().map(Command::SessionExpire));
                if state.needs_key_expiry(reading.cluster) {
                    commands.push(Command::KvExpire(v1::KvExpire {}));
                }
            }
            SessionStep::RestartTimers => {
                let start = v1::LeaderStart {
                    raft_id: status.id.to_string(),
                    ..v1::LeaderStart::default()
                };
                if replica
                    .propose(raft, Command::LeaderStart(start))
                    .await
                    .is_ok()
                {
                    self.timers_started_in = self.quorum.period();
                }
            }
        }
        for command in commands {
            replica.propose(raft, command).await.ok();
        }
    }
}

/// Returns the commands that a leader would propose next for machines that joined or left. The list is empty if there
/// is nothing to do.
#[must_use]
pub fn machine_commands(
    state: &CatalogState,
    members: &[Arc<GossipMember>],
    removed: &[Arc<GossipMember>],
    datacenter: &str,
    now: UnixMillis,
) -> Vec<Command> {
    let mut commands = deregister_removed(removed, members, state);
    if commands.is_empty() {
        let reading = ClockReading {
            wall: now,
            cluster: now,
        };
        commands = reconcile_commands(members, state, datacenter, reading, true);
    }
    commands.extend(machines::cleanup_command(state, now));
    commands
}

/// A follower's request for the index that its linearizable reads must wait for.
#[derive(Clone, Debug)]
pub struct ReadIndexQuery {
    pub leader: Peer,
    pub follower: RaftId,
    /// The follower's saved vote at the time the query was sent.
    pub vote: Option<SavedVote>,
}

/// Sends a ReadIndex query to the leader. Resolves to `None` if the leader does not return an index in time.
pub type ReadIndexSender =
    Arc<dyn Fn(ReadIndexQuery) -> BoxFuture<'static, Option<u64>> + Send + Sync>;

/// Linearizable reads on one server.
pub struct ReplicaReads {
    raft: RaftNode,
    rounds: ReadIndexRounds,
}

impl ReplicaReads {
    /// Creates the read path for the server of `raft`, which runs in `process`.
    #[must_use]
    pub fn new(raft: RaftNode, process: SimulatedProcess, send: ReadIndexSender) -> Self {
        let node = raft.clone();
        let run: RunReadIndex = Arc::new(move || {
            let round = process.spawn(query_leader(node.clone(), send.clone()));
            Box::pin(async move {
                let stopped = |_| Err(ReadFailure::Stopped("the process has ended".into()));
                round.await.unwrap_or_else(stopped)
            })
        });
        Self {
            raft,
            rounds: ReadIndexRounds::new(run),
        }
    }

    /// Waits until this server's state includes every write that completed before this call. `limit` applies separately
    /// to obtaining the read index and to applying it.
    ///
    /// Returns [`ReadFailure`] on the first failure, whereas a real server retries until its hold timeout.
    pub async fn barrier(&self, limit: Duration) -> Result<(), ReadFailure> {
        let index = if self.raft.status().is_leader() {
            self.raft.read_index().await.map_err(read_failure)?
        } else {
            self.rounds.index(limit).await?
        };
        let applied = self.raft.wait_applied(index, limit).await;
        applied.map_err(|cause| ReadFailure::Timeout(cause.to_string()))
    }

    /// Returns the leader's term if its lease is valid and its state is current. The result of the read is valid only
    /// if [`Self::end_lease_read`] then returns `true`.
    #[must_use]
    pub fn begin_lease_read(&self) -> Option<u64> {
        let (term, index) = self.raft.lease()?;
        (self.raft.applied() >= index).then_some(term)
    }

    /// Returns `true` if the lease of `term` is still valid. Call this after reading the state.
    #[must_use]
    pub fn end_lease_read(&self, term: u64) -> bool {
        self.raft.lease().is_some_and(|(now, _)| now == term)
    }
}

async fn query_leader(raft: RaftNode, send: ReadIndexSender) -> Result<u64, ReadFailure> {
    if let Some(index) = raft.read_index_of_leader().await {
        return Ok(index);
    }
    let status = raft.status();
    let query = ReadIndexQuery {
        leader: status.leader.clone().ok_or(ReadFailure::NoLeader)?,
        follower: status.id,
        vote: raft.saved_vote(),
    };
    send(query).await.ok_or(ReadFailure::NoLeader)
}

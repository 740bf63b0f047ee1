//! The replicated state for the simulator (`sim/`), without a server around it.
//!
//! Owns: nothing; it combines the parts that a server uses for writes and reads.
//! Never: takes part in a real server.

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
    /// An empty replica, and the state machine that fills it from the log.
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

    /// The newest state.
    #[must_use]
    pub fn state(&self) -> Arc<CatalogState> {
        self.published.load()
    }

    /// A key in the newest state.
    #[must_use]
    pub fn entry(&self, key: &[u8]) -> Option<Arc<v1::KvEntry>> {
        let state = self.state();
        let trace = ReadTrace::off();
        state.read(&trace).kv_get(key).rows.cloned()
    }

    /// What this server would reply to `hello`, as far as its fitness is concerned.
    #[must_use]
    pub fn hello(&self) -> v1::HelloReply {
        v1::HelloReply {
            wall_millis: self.clock.own_wall().get(),
            ..v1::HelloReply::default()
        }
    }

    /// The time by which this server signs and expires.
    #[must_use]
    pub fn wall(&self) -> UnixMillis {
        self.clock.wall()
    }

    /// Compares this server's clock with the replies of the other voters. Returns the one that has to take over, if any.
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

    /// Stamps a command and proposes it on `raft`, the node of the same server.
    ///
    /// Errors: those of [`RaftNode::propose`].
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

/// A server's decisions about nodes and sessions.
pub struct ReplicaDuties {
    replica: CatalogReplica,
    quorum: QuorumHistory,
    /// The term in which this server leads, and since when.
    leadership: Option<(u64, Duration)>,
    grace: FailureGrace,
    timers_started_in: Option<u64>,
}

impl ReplicaDuties {
    /// Pause between two calls of [`Self::perform`].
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

    /// One round, on any server. `removed`: members that the pool has dropped. A failed write is repeated in the next round.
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
        // The other commands must be based on the state without these nodes.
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
            SessionStep::ExpireDue => commands.extend(
                sessions::due_sessions(&state, reading.cluster, status.term)
                    .into_iter()
                    .map(Command::SessionExpire),
            ),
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

/// The next commands of a leader that concern machines which come and go; empty: there is nothing to do.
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
    /// The follower's saved vote, as it was when the query was sent.
    pub vote: Option<SavedVote>,
}

/// Sends a query to the leader. `None`: it did not return an index in time.
pub type ReadIndexSender =
    Arc<dyn Fn(ReadIndexQuery) -> BoxFuture<'static, Option<u64>> + Send + Sync>;

/// Linearizable reads on one server.
pub struct ReplicaReads {
    raft: RaftNode,
    rounds: ReadIndexRounds,
}

impl ReplicaReads {
    /// Reads on the server of `raft`, which runs in `process`.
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

    /// Waits until this server's state includes every write that completed before this call. `limit` applies to each of
    /// the two steps.
    ///
    /// Errors: [`ReadFailure`]. A real server tries again until its hold time is over.
    pub async fn barrier(&self, limit: Duration) -> Result<(), ReadFailure> {
        let index = if self.raft.status().is_leader() {
            self.raft.read_index().await.map_err(read_failure)?
        } else {
            self.rounds.index(limit).await?
        };
        let applied = self.raft.wait_applied(index, limit).await;
        applied.map_err(|cause| ReadFailure::Timeout(cause.to_string()))
    }

    /// The term of this leader if its lease holds and its state is current. What a read then finds is valid only if
    /// [`Self::end_lease_read`] returns true.
    #[must_use]
    pub fn begin_lease_read(&self) -> Option<u64> {
        let (term, index) = self.raft.lease()?;
        (self.raft.applied() >= index).then_some(term)
    }

    /// Whether the lease of `term` still holds, after the state was read.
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

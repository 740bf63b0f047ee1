//! The replicated state for the simulator (`sim/`), without a server around it.
//!
//! Owns: nothing; it combines the parts that a server uses for writes and reads.
//! Never: takes part in a real server.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use prost::Message;
use weft_catalog::{Catalog, CatalogState, ReadTrace};
use weft_gossip::GossipMember;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;
use weft_raft::simulation::SimulatedProcess;
use weft_raft::{Peer, ProposeError, RaftId, RaftNode, SavedVote, StateMachine};

use crate::changes::RecentChanges;
use crate::cluster_time::ClusterTime;
use crate::error::{ReadFailure, read_failure};
use crate::leader::reconcile::{ClockReading, deregister_removed, reconcile_commands};
use crate::metrics::ServerMetrics;
use crate::read_index_rounds::{ReadIndexRounds, RunReadIndex};
use crate::state_machine::fsm::CatalogStateMachine;
use crate::state_machine::published::PublishedState;
use crate::state_machine::state_hashes::StateHashes;

/// One server's replica of the catalog.
#[derive(Clone)]
pub struct CatalogReplica {
    published: Arc<PublishedState>,
    time: Arc<ClusterTime>,
    clock: Arc<dyn Clock>,
}

impl CatalogReplica {
    /// An empty replica, and the state machine that fills it from the log.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> (Self, impl StateMachine) {
        let mut catalog = Catalog::new();
        let replica = Self {
            published: Arc::new(PublishedState::new(catalog.publish().0)),
            time: Arc::new(ClusterTime::default()),
            clock: clock.clone(),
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
        let (state, trace) = (self.state(), ReadTrace::off());
        state.read(&trace).kv_get(key).rows.cloned()
    }

    /// Commands by which a leader makes the catalog agree with the gossip pool. `removed`: members that the pool has
    /// dropped. `unseen_is_dead`: whether this server has led for long enough to know all members.
    #[must_use]
    pub fn reconciliation(
        &self,
        members: &[Arc<GossipMember>],
        removed: &[Arc<GossipMember>],
        datacenter: &str,
        unseen_is_dead: bool,
    ) -> Vec<Command> {
        let (state, wall) = (self.state(), self.clock.wall());
        let gone = deregister_removed(removed, members, &state);
        if !gone.is_empty() {
            // The other commands must be based on the state without these nodes.
            return gone;
        }
        let now = ClockReading {
            wall,
            cluster: self.time.now(self.clock.monotonic(), wall),
        };
        reconcile_commands(members, &state, datacenter, now, unseen_is_dead)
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

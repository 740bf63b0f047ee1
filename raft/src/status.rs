//! Status of a node and its cluster, as published to the rest of the server.
//!
//! Owns: [`RaftNodeStatus`] and the task that updates it, which also pauses the election timer.
//! Never: delays a proposal or read.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::metrics::RaftMetrics;
use crate::net::{OpenraftHandle, PeerTransport, RaftAcceptor};
use crate::peer::{Peer, RaftId};
use crate::types::{Types, term_of};

/// openraft's status.
pub(crate) type OpenraftMetrics = openraft::RaftMetrics<Types>;

/// Raft role of a server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RaftRole {
    /// Replicates the log without a vote; also a server that does not belong to a cluster yet.
    #[default]
    Learner,
    Follower,
    Candidate,
    Leader,
    /// Raft has stopped on this server.
    Stopped,
}

/// A server in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftMember {
    pub peer: Peer,
    /// Whether it has a vote; during a joint change, in either voter set.
    pub voter: bool,
    /// Whether its vote belongs to a joint change in progress. It does not count before the change is complete, and the
    /// old voters alone can complete it.
    pub incoming: bool,
    /// Leader only: highest index known to be on the member's disk.
    pub matched: Option<u64>,
    /// Leader only: the term of the entry `matched`.
    pub matched_term: Option<u64>,
    /// Leader only: time since the member last replied.
    pub last_contact: Option<Duration>,
}

/// A node's view of the cluster, at most two heartbeats old. Indexes are 0 if there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftNodeStatus {
    /// Id of this server.
    pub id: RaftId,
    /// Role of this server.
    pub role: RaftRole,
    /// Current term.
    pub term: u64,
    /// The current leader, if known. `None` after twenty heartbeats without contact to the leader, or on a leader
    /// without contact to a quorum.
    pub leader: Option<Peer>,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Last entry that is known to be committed and in this server's log.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Last entry covered by a snapshot.
    pub snapshot: u64,
    /// The term of the entry `snapshot`.
    pub snapshot_term: u64,
    /// Index of the last purged entry.
    pub purged: u64,
    /// Follower: time since the last contact with the leader (`None`: never). Leader: 0.
    pub last_contact: Option<Duration>,
    /// Leader: time since a quorum last replied (`None`: not yet).
    pub quorum_ack: Option<Duration>,
    /// Log index of the current membership.
    pub membership_index: u64,
    /// Whether the current membership is committed, so that no change is in progress.
    pub membership_settled: bool,
    /// Whether a change of voters is half done, so that both the old and the new set must agree to everything. If the
    /// leader that started it fails, this remains so until [`crate::RaftNode::settle_membership`].
    pub joint: bool,
    /// Servers of the membership, by id.
    pub members: Vec<RaftMember>,
    /// Why Raft has failed on this server; the server role must end. `None` after a regular shutdown.
    pub fatal: Option<String>,
}

impl RaftNodeStatus {
    /// `time_limit`: time without contact after which the leader counts as unknown.
    pub(crate) fn of(
        metrics: &OpenraftMetrics,
        since_leader_contact: Option<Duration>,
        time_limit: Duration,
    ) -> Self {
        let membership = metrics.membership_config.membership();
        let leads = metrics.state == ServerState::Leader;
        Self {
            id: metrics.id,
            role: role(metrics.state),
            term: metrics.current_term,
            leader: metrics
                .current_leader
                .filter(|_| is_leader_current(metrics, since_leader_contact, time_limit))
                .and_then(|id| Some(Peer::new(id, membership.get_node(&id)?.clone()))),
            last_log: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.map_or(0, |id| id.index),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
            snapshot_term: metrics.snapshot.as_ref().map_or(0, term_of),
            purged: metrics.purged.map_or(0, |id| id.index),
            last_contact: if leads {
                Some(Duration::ZERO)
            } else {
                since_leader_contact
            },
            quorum_ack: metrics.last_quorum_acked.as_ref().map(|at| at.elapsed()),
            membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index),
            membership_settled: metrics.membership_config == metrics.committed_membership_config,
            joint: membership.get_joint_config().len() > 1,
            members: members(metrics),
            fatal: fatal(metrics),
        }
    }

    /// Whether this server leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == RaftRole::Leader
    }

    /// The servers of the membership without this one.
    pub fn other_members(&self) -> impl Iterator<Item = &RaftMember> {
        self.members.iter().filter(|m| m.peer.id != self.id)
    }

    /// Time since the quorum last replied to this leader. Zero on other servers, for the only voter, and for a new
    /// leader.
    #[must_use]
    pub fn quorum_silence(&self) -> Duration {
        let voters = self.members.iter().filter(|member| member.voter).count();
        let silence = self.quorum_ack.filter(|_| self.is_leader() && voters > 1);
        silence.unwrap_or_default()
    }

    /// Whether a leader may accept proposals; always true on other servers.
    pub(crate) fn is_quorum_responding(&self, heartbeat: Duration) -> bool {
        self.quorum_silence() < heartbeat * UNANSWERED_HEARTBEATS
    }

    /// Whether subscribers are woken if this status follows `before`. Times of contact and most indexes change all the
    /// time, and waking other threads for them would cost an idle server CPU time.
    fn wakes_subscribers(&self, before: &Self, heartbeat: Duration) -> bool {
        let watched = |status: &Self| {
            (
                (status.role, status.term),
                status.leader.as_ref().map(|leader| leader.id),
                (status.membership_index, status.membership_settled),
                (status.snapshot, status.purged),
                status.is_quorum_responding(heartbeat),
            )
        };
        watched(self) != watched(before)
            || self.fatal != before.fatal
            || !self.peers().eq(before.peers())
    }

    /// Whether openraft's ticks are needed. They only start elections, and each one wakes the thread.
    /// A status is published at least every two heartbeats, so they run again long before an election is due.
    fn needs_election_timer(&self, heartbeat: Duration) -> bool {
        let is_led = matches!(self.role, RaftRole::Leader | RaftRole::Follower);
        !is_led
            || self
                .last_contact
                .is_none_or(|since| since >= heartbeat * 3 / 2)
    }

    fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.members.iter().map(|member| &member.peer)
    }
}

/// Whether the known leader is current: a follower has had contact with it, or the leader with a quorum.
///
/// openraft reports a leader until the next vote, which never takes place if the quorum is lost.
fn is_leader_current(
    metrics: &OpenraftMetrics,
    since_leader_contact: Option<Duration>,
    time_limit: Duration,
) -> bool {
    if metrics.state != ServerState::Leader {
        return since_leader_contact.is_some_and(|since| since <= time_limit);
    }
    // A new leader has had no replies yet; the only voter never needs any.
    let alone = metrics.membership_config.membership().voter_ids().count() == 1;
    let acked = metrics.last_quorum_acked.as_ref();
    alone || acked.is_none_or(|at| at.elapsed() <= time_limit)
}

/// Why Raft has failed; `None` after a regular shutdown.
fn fatal(metrics: &OpenraftMetrics) -> Option<String> {
    match metrics.running_state.as_ref().err()? {
        Fatal::Stopped => None,
        fatal => Some(fatal.to_string()),
    }
}

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Learner => RaftRole::Learner,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Leader => RaftRole::Leader,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}

fn members(metrics: &OpenraftMetrics) -> Vec<RaftMember> {
    let membership = metrics.membership_config.membership();
    let voters = membership.get_joint_config();
    let matched = |id: &RaftId| metrics.replication.as_ref()?.get(id)?.as_ref();
    let contact_at = |id: &RaftId| {
        metrics
            .heartbeat
            .as_ref()?
            .get(id)?
            .as_ref()
            .map(|at| at.elapsed())
    };
    membership
        .nodes()
        .map(|(id, node)| RaftMember {
            peer: Peer::new(*id, node.clone()),
            voter: voters.iter().any(|set| set.contains(id)),
            incoming: voters.len() > 1 && !voters[0].contains(id),
            matched: matched(id).map(|at| at.index),
            matched_term: matched(id).map(term_of),
            last_contact: if *id == metrics.id && metrics.state == ServerState::Leader {
                Some(Duration::ZERO)
            } else {
                contact_at(id)
            },
        })
        .collect()
}

/// The parts of a status that are published immediately when they change.
#[derive(PartialEq)]
struct PublishedChange {
    role: RaftRole,
    term: u64,
    leader: Option<RaftId>,
    membership_index: u64,
    settled: bool,
    fatal: bool,
}

impl PublishedChange {
    fn of(metrics: &OpenraftMetrics) -> Self {
        Self {
            role: role(metrics.state),
            term: metrics.current_term,
            leader: metrics.current_leader,
            membership_index: metrics.membership_config.log_id().map_or(0, |id| id.index),
            settled: metrics.membership_config == metrics.committed_membership_config,
            fatal: fatal(metrics).is_some(),
        }
    }
}

/// Publishes the status when the role, term, leader or membership changes, and about once per heartbeat.
pub(crate) struct StatusPublisher {
    pub(crate) raft: OpenraftHandle,
    pub(crate) to: watch::Sender<Arc<RaftNodeStatus>>,
    pub(crate) acceptor: Arc<RaftAcceptor>,
    pub(crate) transport: Arc<PeerTransport>,
    pub(crate) metrics: Arc<RaftMetrics>,
    pub(crate) every: Duration,
}

/// Number of heartbeats without contact after which a leader counts as unknown: two and a half times the maximum
/// election timeout, so that the others can have a new leader by then.
pub(crate) const SILENT_HEARTBEATS: u32 = 10;
/// Number of heartbeats without a reply of the quorum after which a leader accepts no new proposals. In normal
/// operation replies are about one heartbeat old, and on slow networks up to three.
const UNANSWERED_HEARTBEATS: u32 = 3;

impl StatusPublisher {
    pub(crate) async fn run(self) {
        let mut from = self.raft.metrics();
        let mut turn = None;
        let mut published = Instant::now();
        let mut running = true;
        loop {
            let metrics = from.borrow_watched().clone();
            let now = PublishedChange::of(&metrics);
            let turned = turn.as_ref() != Some(&now);
            if turned {
                self.on_change(&metrics, turn.as_ref(), &now);
                turn = Some(now);
            }
            // Publishing with openraft's report of each heartbeat saves a wake-up. The timeout below is for silence.
            if turned || !running || published.elapsed() >= self.every / 4 {
                published = Instant::now();
                self.publish(&metrics, running);
            }
            if !running {
                return;
            }
            let changed = timeout_at(published + self.every * 2, from.changed()).await;
            running = !matches!(changed, Ok(Err(_)));
        }
    }

    fn publish(&self, metrics: &OpenraftMetrics, running: bool) {
        let time_limit = self.every * SILENT_HEARTBEATS;
        let mut status =
            RaftNodeStatus::of(metrics, self.acceptor.since_leader_contact(), time_limit);
        if status.is_leader() {
            let voters = status.members.iter().filter(|member| member.voter);
            let others = voters.filter(|member| member.peer.id != status.id);
            for since in others.filter_map(|member| member.last_contact) {
                self.metrics.follower_contact(since);
            }
        }
        if !running {
            status.role = RaftRole::Stopped;
            // A core that panicked leaves no reason in the metrics.
            if metrics.running_state.is_ok() {
                status.fatal = Some("raft core ended without a reason".into());
            }
        }
        let needs_ticks = status.needs_election_timer(self.every);
        self.raft.runtime_config().tick(needs_ticks);
        self.to.send_if_modified(|published| {
            let wakes = status.wakes_subscribers(published, self.every);
            *published = Arc::new(status);
            wakes
        });
    }

    fn on_change(
        &self,
        metrics: &OpenraftMetrics,
        before: Option<&PublishedChange>,
        now: &PublishedChange,
    ) {
        self.metrics.term.set(now.term);
        self.metrics
            .is_leader
            .set(i64::from(now.role == RaftRole::Leader));
        if before.is_none_or(|before| before.membership_index != now.membership_index) {
            let nodes = metrics.membership_config.membership().nodes();
            let peers: BTreeMap<_, _> = nodes
                .map(|(id, node)| (*id, Peer::new(*id, node.clone())))
                .collect();
            self.acceptor
                .gate
                .set_members(peers.keys().copied().collect());
            self.transport.set_peers(peers);
        }
        if before.is_some_and(|before| before.leader != now.leader) {
            self.metrics.leader_change();
        }
        if before.is_none_or(|before| before.role != now.role) {
            if now.role == RaftRole::Candidate {
                self.metrics.election();
            }
            tracing::info!(raft.term = now.term, raft.role = ?now.role, "raft role changed");
        }
        if let Some(fatal) = fatal(metrics) {
            tracing::error!(error = %fatal, "raft has stopped on this server");
        }
    }
}

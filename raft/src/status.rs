//! [`RaftNodeStatus`], the status of a node and its cluster, and the task that publishes it.
//!
//! The task also pauses openraft's election timer while it is not needed. It never delays proposals or reads.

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
    /// Replicates the log but does not vote. Also the role of a server that has not joined a cluster yet.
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
    /// True if the member is a voter. During joint consensus, true if it is in either voter set.
    pub voter: bool,
    /// True if the member is being promoted by a joint consensus change in progress. Such a member does not count as a
    /// voter until the change completes, which the old voters can do without it.
    pub incoming: bool,
    /// Highest index known to be persisted by the member. Only set on the leader.
    pub matched: Option<u64>,
    /// Term of the entry at `matched`. Only set on the leader.
    pub matched_term: Option<u64>,
    /// Time since the member last replied. Only set on the leader.
    pub last_contact: Option<Duration>,
}

/// A node's view of the cluster, at most two heartbeat intervals old. An index is 0 if there is no such entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftNodeStatus {
    /// Id of this server.
    pub id: RaftId,
    /// Role of this server.
    pub role: RaftRole,
    /// Current term.
    pub term: u64,
    /// The current leader, if known. `None` if a follower has had no contact with the leader, or a leader has had no
    /// contact with a quorum, for ten heartbeat intervals.
    pub leader: Option<Peer>,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Index of the last entry in the local log that is known to be committed.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Last entry covered by a snapshot.
    pub snapshot: u64,
    /// Term of the last entry covered by the snapshot.
    pub snapshot_term: u64,
    /// Index of the last purged entry.
    pub purged: u64,
    /// Time since the last contact with the leader, or `None` if there has been no contact. Always zero on the leader.
    pub last_contact: Option<Duration>,
    /// Time since a quorum last replied to this leader, or `None` if no quorum has replied yet.
    pub quorum_ack: Option<Duration>,
    /// Log index of the current membership.
    pub membership_index: u64,
    /// Whether the current membership is committed, so that no change is in progress.
    pub membership_settled: bool,
    /// True during joint consensus, when decisions need a majority of both the old and the new voter set. If the leader
    /// fails during the change, this remains true until [`crate::RaftNode::settle_membership`] is called.
    pub joint: bool,
    /// Members of the cluster, sorted by ID.
    pub members: Vec<RaftMember>,
    /// The fatal error that stopped Raft, after which the server must shut down. `None` while running and after a clean
    /// shutdown.
    pub fatal: Option<String>,
}

impl RaftNodeStatus {
    /// Builds a status from openraft's metrics. The leader is reported as unknown after `time_limit` without contact.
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

    /// Returns `true` if this server is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == RaftRole::Leader
    }

    /// Returns all members except this server.
    pub fn other_members(&self) -> impl Iterator<Item = &RaftMember> {
        self.members.iter().filter(|m| m.peer.id != self.id)
    }

    /// Returns the time since a quorum last replied to this leader. Returns zero if this server is not the leader, is
    /// the only voter, or has just been elected.
    #[must_use]
    pub fn quorum_silence(&self) -> Duration {
        let voters = self.members.iter().filter(|member| member.voter).count();
        let silence = self.quorum_ack.filter(|_| self.is_leader() && voters > 1);
        silence.unwrap_or_default()
    }

    /// Returns `true` if a quorum has replied recently enough for the leader to accept proposals. Always `true` on
    /// non-leaders.
    pub(crate) fn is_quorum_responding(&self, heartbeat: Duration) -> bool {
        self.quorum_silence() < heartbeat * UNANSWERED_HEARTBEATS
    }

    /// Returns `true` if the change from `before` should notify subscribers. Contact times and most indexes are
    /// ignored, because they change constantly and the wakeups would waste CPU on an idle server.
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

    /// Returns `true` if openraft's tick timer must run. Ticks only start elections, so they are disabled while the
    /// leader is healthy to avoid wakeups. This is re-evaluated at least every two heartbeat intervals, long before an
    /// election is due.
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

/// Returns `true` if the last known leader is still active. On a follower this requires recent contact with the leader,
/// and on the leader recent contact with a quorum.
///
/// openraft keeps reporting a leader until the next election, which never happens if the quorum is lost.
fn is_leader_current(
    metrics: &OpenraftMetrics,
    since_leader_contact: Option<Duration>,
    time_limit: Duration,
) -> bool {
    if metrics.state != ServerState::Leader {
        return since_leader_contact.is_some_and(|since| since <= time_limit);
    }
    // A newly elected leader has no acknowledgements yet, and a single voter does not need any.
    let alone = metrics.membership_config.membership().voter_ids().count() == 1;
    let acked = metrics.last_quorum_acked.as_ref();
    alone || acked.is_none_or(|at| at.elapsed() <= time_limit)
}

/// Returns the fatal error that stopped Raft, if any. A clean shutdown is not an error.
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

/// Number of heartbeat intervals without contact after which the leader is reported as unknown. This is 2.5 times the
/// maximum election timeout, so the other servers may have elected a new leader by then.
pub(crate) const SILENT_HEARTBEATS: u32 = 10;
/// Number of heartbeat intervals without a quorum response after which a leader stops accepting proposals. The last
/// response is normally about one interval old, or up to three on slow networks.
const UNANSWERED_HEARTBEATS: u32 = 3;

impl StatusPublisher {
    pub(crate) async fn run(self) {
        let mut from = self.raft.metrics();
        let mut last_change = None;
        let mut published = Instant::now();
        let mut running = true;
        loop {
            let metrics = from.borrow_watched().clone();
            let now = PublishedChange::of(&metrics);
            let has_changed = last_change.as_ref() != Some(&now);
            if has_changed {
                self.on_change(&metrics, last_change.as_ref(), &now);
                last_change = Some(now);
            }
            // Publish when openraft updates its metrics for a heartbeat, which saves a separate timer wakeup. The
            // timeout below covers periods without updates.
            if has_changed || !running || published.elapsed() >= self.every / 4 {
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
            // If openraft's core task panicked, the metrics contain no error.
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

//! Local leadership checks for linearizable reads.
//!
//! Computes the read index and checks that this server's vote and lease are still valid. Performs no network I/O:
//! requests to followers are sent by `net::FollowerVotes`.
//!
//! Winning an election requires a quorum of votes. So if a quorum that includes this server still has this leader as
//! its persisted vote after a read has started, no newer leader can have completed a write before the read (Raft
//! dissertation §6.4).

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, ServerState};

use crate::applier::ApplyProgress;
use crate::net::{OpenraftHandle, PeerTransport};
use crate::peer::{Peer, RaftId};
use crate::status::OpenraftMetrics;
use crate::types::{position, term_of};
use crate::votes::{LeaderTerm, SavedVote, VoteRecord};

/// Checks this server's leadership and lease using only local state.
pub(crate) struct Leadership {
    pub(crate) id: RaftId,
    pub(crate) raft: OpenraftHandle,
    pub(crate) votes: Arc<VoteRecord>,
    pub(crate) progress: Arc<ApplyProgress>,
    pub(crate) transport: Arc<PeerTransport>,
}

impl Leadership {
    /// Calls `view` with the metrics and the voter set if this server is an established leader. A leader is established
    /// once it has applied an entry of its current term, and therefore everything that earlier leaders committed.
    ///
    /// Returns `None` if this server is not an established leader or the voter set is being changed.
    fn established<T>(
        &self,
        view: impl FnOnce(&OpenraftMetrics, &BTreeSet<RaftId>) -> T,
    ) -> Option<T> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let applied_term = metrics.last_applied.as_ref().map(term_of);
        if metrics.state != ServerState::Leader || applied_term != Some(metrics.current_term) {
            return None;
        }
        match &metrics.membership_config.membership().get_joint_config()[..] {
            [voters] if voters.contains(&self.id) => Some(view(&metrics, voters)),
            _ => None,
        }
    }

    pub(crate) fn term(&self) -> Option<LeaderTerm> {
        self.established(|metrics, voters| LeaderTerm {
            vote: SavedVote {
                term: metrics.current_term,
                leader: self.id,
            },
            membership: metrics.membership_config.log_id().as_ref().map(position),
            needed: voters.len() / 2,
        })
    }

    /// Returns all voters except this server.
    pub(crate) fn other_voters(&self) -> Vec<Peer> {
        let peers = self.established(|metrics, voters| {
            let membership = metrics.membership_config.membership();
            let others = voters.iter().filter(|id| **id != self.id);
            others
                .filter_map(|id| Some(Peer::new(*id, membership.get_node(id)?.clone())))
                .collect()
        });
        peers.unwrap_or_default()
    }

    /// Returns the read index. Call this after enough followers have confirmed `term` to form a quorum. Returns `None`
    /// if this server has since voted for a newer leader.
    pub(crate) fn read_index(&self, term: &LeaderTerm) -> Option<u64> {
        (self.votes.saved() == Some(term.vote)).then(|| self.seen_index())
    }

    /// Returns [`Self::read_index`] if no further confirmation is needed, which is the case if this server is the only
    /// voter or the vote of `follower` completes a quorum.
    pub(crate) fn read_index_without_request(
        &self,
        follower: Option<(RaftId, SavedVote)>,
    ) -> Option<u64> {
        let term = self.term()?;
        let confirms = |(id, vote): (RaftId, SavedVote)| {
            vote == term.vote
                && id != self.id
                && self.established(|_, voters| voters.contains(&id)) == Some(true)
        };
        let confirmed = usize::from(follower.is_some_and(confirms));
        if confirmed < term.needed {
            return None;
        }
        self.read_index(&term)
    }

    /// Returns the highest index that a client may have observed, either on this server or on a follower that received
    /// the commit index from this server.
    fn seen_index(&self) -> u64 {
        let visible = self.progress.visible_next().saturating_sub(1);
        visible.max(self.transport.sent_commit())
    }

    /// Revokes the lease of the current term. Must be called on openraft's thread, so that the term cannot change
    /// before openraft receives the next request.
    pub(crate) fn end_lease(&self) {
        let term = self.raft.metrics().borrow_watched().current_term;
        self.votes.end_leases_before(term + 1);
    }

    /// Returns the current term and the read index if this leader holds a lease. The caller must call this again after
    /// reading the state. The read is valid only if the term is unchanged.
    pub(crate) fn lease(&self) -> Option<(u64, u64)> {
        let term = self.established(|metrics, voters| {
            let sent = metrics.last_quorum_acked.as_ref();
            let has_lease = |since| self.votes.has_lease(metrics.current_term, since);
            (voters.len() == 1 || sent.is_some_and(|at| has_lease(at.elapsed())))
                .then_some(metrics.current_term)
        })??;
        Some((term, self.seen_index()))
    }
}

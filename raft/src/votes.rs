//! Vote and lease tracking for linearizable reads. Voting decisions themselves are made by openraft.
//!
//! A lease begins when the leader sends a heartbeat that a quorum then acknowledges. After accepting a heartbeat,
//! openraft's followers neither grant a vote nor start an election for at least `election_max`. This module handles two
//! exceptions:
//!
//! - A restarted server does not remember earlier heartbeats. It waits at least `election_min` before starting an
//!   election, and this module makes it wait equally long before granting a vote. The lease is therefore shorter than
//!   `election_min`.
//! - A leadership transfer starts an election without waiting for the lease to expire. The leader therefore revokes its
//!   lease before requesting the transfer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::config::RaftNodeConfig;
use crate::log::{LogPosition, LogStore};
use crate::peer::RaftId;
use crate::types::{RaftVote, decode_vote};

/// A server's most recent vote, consisting of the term and the server that it voted for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedVote {
    pub term: u64,
    pub leader: RaftId,
}

impl SavedVote {
    pub(crate) fn of(vote: &RaftVote) -> Self {
        Self {
            term: vote.leader_id.term,
            leader: vote.leader_id.voted_for,
        }
    }
}

/// The current leadership term and what is needed to confirm it for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderTerm {
    /// The vote that a follower must have in order to confirm this leader.
    pub(crate) vote: SavedVote,
    /// Log position of the current membership entry. The index alone is ambiguous, because another leader may have
    /// overwritten that entry.
    pub(crate) membership: Option<LogPosition>,
    /// Number of other voters needed to form a quorum with this server.
    pub(crate) needed: usize,
}

/// Tracks this server's vote and lease for linearizable reads.
pub(crate) struct VoteRecord {
    store: Arc<dyn LogStore>,
    /// Lease duration, measured from when the last heartbeat acknowledged by a quorum was sent.
    lease: Duration,
    /// Deadline before which no vote is granted, because this server may have acknowledged heartbeats just before it
    /// restarted.
    no_votes_until: Option<Instant>,
    /// Lowest term in which a lease is valid. Leases of earlier terms have been revoked.
    lease_term_min: AtomicU64,
}

impl VoteRecord {
    pub(crate) fn new(config: &RaftNodeConfig, store: Arc<dyn LogStore>) -> Self {
        let vote = store.state().vote;
        let had_leader = vote.is_some_and(|vote| decode_vote(&vote).is_ok_and(|it| it.committed));
        Self {
            store,
            // The lease is not scaled by `raft_multiplier`, because another server may use a lower value. A quarter of
            // the timeout is reserved as a margin for clock drift.
            lease: config.election_min * 3 / 4,
            no_votes_until: had_leader.then(|| Instant::now() + config.election_min),
            lease_term_min: AtomicU64::new(0),
        }
    }

    /// Returns the saved vote. A new vote is always visible here before the reply to the candidate is sent.
    pub(crate) fn saved(&self) -> Option<SavedVote> {
        let vote = decode_vote(self.store.state().vote.as_ref()?).ok()?;
        Some(SavedVote::of(&vote))
    }

    /// Waits until any leader lease based on heartbeats acknowledged before this server's restart has expired.
    pub(crate) async fn wait_after_restart(&self) {
        if let Some(until) = self.no_votes_until {
            sleep_until(until).await;
        }
    }

    /// Revokes this server's leader lease for all terms below `term`.
    pub(crate) fn end_leases_before(&self, term: u64) {
        self.lease_term_min.fetch_max(term, Ordering::AcqRel);
    }

    /// Returns `true` if this server holds a valid lease as the leader of `term`. `since_sent` is the time since it
    /// started sending the last heartbeat that a quorum acknowledged.
    pub(crate) fn has_lease(&self, term: u64, since_sent: Duration) -> bool {
        since_sent < self.lease && term >= self.lease_term_min.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::log::MemoryLog;
    use crate::types::{encode_vote, new_vote};

    fn id(n: u128) -> RaftId {
        RaftId(uuid::Uuid::from_u128(n))
    }

    fn record(saved: Option<RaftVote>) -> VoteRecord {
        let log = MemoryLog::new();
        if let Some(vote) = saved {
            let saved = log.save_vote(encode_vote(&vote), Box::new(|saved| saved.unwrap()));
            saved.unwrap();
        }
        VoteRecord::new(&RaftNodeConfig::new(id(1), "dc1"), Arc::new(log))
    }

    #[tokio::test(start_paused = true)]
    async fn lease_expires_when_clock_advances_past_lease_duration() {
        let record = record(None);
        let sent = Instant::now();
        assert!(record.has_lease(3, sent.elapsed()));
        advance(record.lease - Duration::from_millis(1)).await;
        assert!(record.has_lease(3, sent.elapsed()));
        advance(Duration::from_millis(1)).await;
        assert!(!record.has_lease(3, sent.elapsed()));

        let sent = Instant::now();
        assert!(record.has_lease(3, sent.elapsed()), "a newer heartbeat");
        advance(Duration::from_hours(1)).await;
        assert!(!record.has_lease(3, sent.elapsed()));
    }

    #[tokio::test]
    async fn lease_is_revoked_by_vote_in_later_term() {
        let record = record(None);
        record.end_leases_before(4);
        assert!(!record.has_lease(3, Duration::ZERO));
        assert!(record.has_lease(4, Duration::ZERO), "elected again");
    }

    #[tokio::test(start_paused = true)]
    async fn voting_is_delayed_after_restart_only_if_server_had_leader() {
        for (saved, is_silent) in [
            (None, false),
            (Some(new_vote(2, id(3), false)), false),
            (Some(new_vote(2, id(3), true)), true),
        ] {
            let started = Instant::now();
            let record = record(saved);
            record.wait_after_restart().await;
            assert_eq!(started.elapsed() > record.lease, is_silent, "{saved:?}");
            let vote = saved.map(|_| SavedVote {
                term: 2,
                leader: id(3),
            });
            assert_eq!(record.saved(), vote);
        }
    }
}

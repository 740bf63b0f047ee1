//! Protects elections after a restart by checking whether another voter has a newer log than the candidate.
//!
//! A disk can lose entries that it reported as synced, or be restored from an older image. The affected server cannot
//! detect this. It could become leader, or help elect a leader, without entries that it had acknowledged and that
//! another server still has.
//!
//! To prevent this, a voter queries the other voters before granting its vote if the voter or the candidate has not
//! caught up with a leader since restarting. A voter that does not respond never causes a candidate to be rejected.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::timeout;

use super::client::PeerLink;
use super::transport::PeerTransport;
use crate::config::RaftNodeConfig;
use crate::peer::{Peer, RaftId};
use crate::runtime::spawn;
use crate::types::{LogId, RaftMembership, Types, new_vote, term_of};

pub(super) struct NewerLogCheck {
    id: RaftId,
    transport: Arc<PeerTransport>,
    /// Timeout for the replies of the other voters.
    time_limit: Duration,
}

impl NewerLogCheck {
    pub(super) fn new(config: &RaftNodeConfig, transport: Arc<PeerTransport>) -> Self {
        Self {
            id: config.id,
            transport,
            // Use half of the time that a candidate waits for this server's reply.
            time_limit: config.election_min * config.multiplier / 2,
        }
    }

    /// Records that the local log matches the log of the leader of `term` up to `matched`.
    ///
    /// This server is caught up once `matched` reaches `committed` and that entry is from the leader's current term,
    /// because it then has every entry that was ever committed.
    pub(super) fn record_match(&self, term: u64, matched: Option<LogId>, committed: Option<LogId>) {
        let is_complete = committed.is_some_and(|id| term_of(&id) == term) && matched >= committed;
        if is_complete && !self.transport.has_caught_up() {
            self.transport.record_caught_up();
        }
    }

    /// Returns a vote rejection if another voter has a newer log than the candidate or follows a leader in the
    /// candidate's term or later. `is_restarted` is true if the candidate has not caught up with a leader since it
    /// started.
    pub(super) async fn refusal(
        &self,
        membership: &RaftMembership,
        request: &VoteRequest<Types>,
        is_restarted: bool,
    ) -> Option<VoteResponse<Types>> {
        if self.transport.has_caught_up() && !is_restarted {
            return None;
        }
        let candidate = &request.vote.leader_id;
        let query = VoteRequest::new(
            new_vote(candidate.term, self.id, false),
            request.last_log_id,
        );
        let voters = membership.voter_ids();
        let others = voters.filter(|id| *id != self.id && *id != candidate.voted_for);
        let peers = others.filter_map(|id| Some(Peer::new(id, membership.get_node(&id)?.clone())));
        let calls = peers.map(|peer| {
            let mut link = PeerLink::new(self.transport.clone(), peer);
            let query = query.clone();
            // Spawn a task, so that a slow connection attempt continues after the timeout and can be used by the next
            // request.
            let reply = spawn(async move { link.compare_logs(&query).await });
            timeout(self.time_limit, reply)
        });
        let replies = join_all(calls).await;
        let mut replies = replies
            .into_iter()
            .filter_map(|reply| reply.ok()?.ok()?.ok());
        let newer = replies.find(|reply| {
            let has_leader = reply.vote.committed && reply.vote.leader_id.term >= candidate.term;
            has_leader || reply.last_log_id > request.last_log_id
        })?;
        tracing::info!(
            raft.peer = %candidate.voted_for,
            "vote refused: another voter has a newer log than the candidate, or a leader"
        );
        Some(VoteResponse::new(newer.vote, newer.last_log_id, false))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::future::BoxFuture;

    use super::*;
    use crate::net::{RaftDialer, RaftStream};
    use crate::types::log_id;

    struct NoPeers;

    impl RaftDialer for NoPeers {
        fn dial(&self, _: &Peer) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
            Box::pin(async { Err(io::ErrorKind::AddrNotAvailable.into()) })
        }
    }

    #[tokio::test]
    async fn restarted_server_is_caught_up_after_receiving_all_committed_entries() {
        let config = RaftNodeConfig::new(RaftId::default(), "dc1");
        let transport = PeerTransport::new(&config, Arc::new(NoPeers));
        let check = NewerLogCheck::new(&config, transport.clone());
        for (matched, committed) in [
            // A new leader's commit index may be outdated until it commits an entry of its current term.
            (Some(log_id(3, 7)), Some(log_id(3, 7))),
            (Some(log_id(3, 7)), None),
            (Some(log_id(3, 7)), Some(log_id(4, 9))),
            (None, Some(log_id(4, 9))),
        ] {
            check.record_match(4, matched, committed);
            assert!(!transport.has_caught_up(), "{matched:?} {committed:?}");
        }
        check.record_match(4, Some(log_id(4, 9)), Some(log_id(4, 9)));
        assert!(transport.has_caught_up());
    }
}

//! Confirms leadership for linearizable reads by checking that followers still have this leader as their vote.
//!
//! Only as many followers as needed for a quorum are queried. The queries bypass openraft on both sides, because its
//! heartbeats pass through several tasks. A failed confirmation does not imply that leadership was lost: the read falls
//! back to openraft's confirmation.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::client::PeerLink;
use super::transport::PeerTransport;
use crate::config::RaftNodeConfig;
use crate::log::LogPosition;
use crate::peer::Peer;
use crate::types::new_vote;
use crate::votes::LeaderTerm;

pub(crate) struct FollowerVotes {
    transport: Arc<PeerTransport>,
    /// Timeout for the replies. Adapts to the observed latency, so that a failed follower delays reads only briefly and
    /// a slow network does not cause timeouts.
    time_limit: Duration,
    /// Lower and upper bounds for `time_limit`.
    time_limit_min: Duration,
    time_limit_max: Duration,
    /// Log position of the membership for which `links` was built.
    membership: Option<LogPosition>,
    /// Links to the other voters. Queries are sent to the links at the front of the list.
    links: Vec<PeerLink>,
}

impl FollowerVotes {
    pub(crate) fn new(transport: Arc<PeerTransport>, config: &RaftNodeConfig) -> Self {
        Self {
            transport,
            time_limit: config.heartbeat_scaled() / 2,
            time_limit_min: config.heartbeat_scaled() / 2,
            time_limit_max: config.reply_timeout(),
            membership: None,
            links: Vec::new(),
        }
    }

    /// Rebuilds the links if the membership has changed. `voters` returns all voters except this server.
    pub(crate) fn update(&mut self, term: &LeaderTerm, voters: impl FnOnce() -> Vec<Peer>) {
        if self.membership != term.membership || self.links.len() < term.needed {
            let link = |peer| PeerLink::new(self.transport.clone(), peer);
            self.links = voters().into_iter().map(link).collect();
            self.membership = term.membership;
        }
    }

    /// Queries enough followers to form a quorum and returns `true` if each of them confirms this server's leadership.
    pub(crate) async fn confirm(&mut self, term: &LeaderTerm) -> bool {
        let vote = new_vote(term.vote.term, term.vote.leader, true);
        let time_limit = self.time_limit;
        let start = Instant::now();
        let calls = self.links.iter_mut().take(term.needed);
        let calls = calls.map(|link| timeout(time_limit, link.confirms(&vote)));
        let replies = join_all(calls).await;
        let confirmed = replies.len() == term.needed
            && replies.iter().all(|reply| matches!(reply, Ok(Ok(true))));
        if !confirmed && !self.links.is_empty() {
            // One of the queried followers may be down, so rotate to different followers for the next query.
            self.links.rotate_left(1);
        }
        let taken = if confirmed {
            start.elapsed()
        } else {
            time_limit
        };
        self.time_limit = (taken * 2).clamp(self.time_limit_min, self.time_limit_max);
        confirmed
    }
}

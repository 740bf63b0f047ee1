//! Confirmation by followers that their vote is still for this leader, which is all that a linearizable read needs.
//! Neither side involves openraft, whose heartbeats pass through several tasks on each of them.
//!
//! Owns: the connections for this, and which followers are queried: as few as make a quorum.
//! Never: concludes that the leadership is lost. Without a confirmation in time, openraft's own round decides.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};

use super::client::{PeerLink, PeerTransport};
use crate::config::RaftNodeConfig;
use crate::log::LogPosition;
use crate::peer::Peer;
use crate::types::new_vote;
use crate::votes::LeaderTerm;

pub(crate) struct FollowerVotes {
    transport: Arc<PeerTransport>,
    /// Maximum time for the replies. It follows the time that they take, so that reads lose little if a follower is
    /// down, and still get their replies on a slow network.
    time_limit: Duration,
    /// Range of `time_limit`.
    time_limit_min: Duration,
    time_limit_max: Duration,
    /// The membership to which `links` belong.
    membership: Option<LogPosition>,
    /// The other voters; the first ones are queried.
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

    /// Replaces the connections if the membership has changed. `voters`: the voters except this server.
    pub(crate) fn update(&mut self, term: &LeaderTerm, voters: impl FnOnce() -> Vec<Peer>) {
        if self.membership != term.membership || self.links.len() < term.needed {
            let link = |peer| PeerLink::new(self.transport.clone(), peer);
            self.links = voters().into_iter().map(link).collect();
            self.membership = term.membership;
        }
    }

    /// Whether enough followers for a quorum confirm the leadership, after this call.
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
            // One of them may be down: use others next time.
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

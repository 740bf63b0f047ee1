//! A follower's question to the leader: up to which entry must a linearizable read see the log?
//!
//! Owns: the connection for it, and the time limit.
//! Never: retries. Without an answer, the caller has slower ways to find the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::client::{PeerLink, PeerTransport};
use crate::config::RaftNodeConfig;
use crate::peer::{Peer, RaftId};
use crate::types::new_vote;
use crate::votes::SavedVote;

pub(crate) struct LeaderQuery {
    transport: Arc<PeerTransport>,
    time_limit: Duration,
    /// The leader that was asked last, and the connection to it.
    link: Mutex<Option<(RaftId, PeerLink)>>,
}

impl LeaderQuery {
    pub(crate) fn new(transport: Arc<PeerTransport>, config: &RaftNodeConfig) -> Self {
        Self {
            transport,
            time_limit: config.reply_timeout(),
            link: Mutex::new(None),
        }
    }

    /// The index for which a read waits that began before this call; `None` if `leader` has not confirmed one in time.
    pub(crate) async fn read_index(&self, leader: Peer, vote: SavedVote) -> Option<u64> {
        let asking = async {
            let mut known = self.link.lock().await;
            if known.as_ref().is_none_or(|(id, _)| *id != leader.id) {
                *known = Some((leader.id, PeerLink::new(self.transport.clone(), leader)));
            }
            let (_, link) = known.as_mut()?;
            let vote = new_vote(vote.term, vote.leader, true);
            link.read_index(&vote).await.ok()?
        };
        timeout(self.time_limit, asking).await.ok()?
    }
}

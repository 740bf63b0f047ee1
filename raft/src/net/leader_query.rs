//! Lets a follower request the read index for a linearizable read from the leader.
//!
//! The query uses a dedicated connection, has a timeout and is not retried. If it fails, the caller falls back to a
//! slower way of reaching the leader.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;

use super::client::PeerLink;
use super::transport::PeerTransport;
use crate::config::RaftNodeConfig;
use crate::peer::{Peer, RaftId};
use crate::types::new_vote;
use crate::votes::SavedVote;

pub(crate) struct LeaderQuery {
    transport: Arc<PeerTransport>,
    time_limit: Duration,
    /// ID of the most recently queried leader, and the link to that leader.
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

    /// Returns the read index for reads that started before this call, or `None` if `leader` does not confirm an index
    /// before the timeout.
    pub(crate) async fn read_index(&self, leader: Peer, vote: SavedVote) -> Option<u64> {
        let query = async {
            let mut known = self.link.lock().await;
            if known.as_ref().is_none_or(|(id, _)| *id != leader.id) {
                *known = Some((leader.id, PeerLink::new(self.transport.clone(), leader)));
            }
            let (_, link) = known.as_mut()?;
            let vote = new_vote(vote.term, vote.leader, true);
            link.read_index(&vote).await.ok()?
        };
        timeout(self.time_limit, query).await.ok()?
    }
}

//! Leader side of linearizable reads. Confirms leadership with a quorum in one round for all waiting reads (Raft
//! dissertation §6.4, "ReadIndex").
//!
//! A round first queries the votes of just enough followers for a quorum. If that fails, it falls back to openraft's
//! confirmation, which contacts all followers. A read is never served by a round that started before the read arrived.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::errors::{ForwardToLeader, LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::error::ReadIndexError;
use crate::leadership::Leadership;
use crate::metrics::RaftMetrics;
use crate::net::{FollowerVotes, OpenraftHandle, ReadIndexSource};
use crate::peer::{Peer, RaftId};
use crate::types::Types;
use crate::votes::SavedVote;

/// Maximum number of reads waiting for a leadership confirmation.
pub(crate) const WAITING_MAX: usize = 65_536;

type ReadIndexResult = Result<u64, ReadIndexError>;

/// Sending half of the queue of waiting reads.
#[derive(Clone)]
pub(crate) struct ReadIndexQueue(mpsc::Sender<oneshot::Sender<ReadIndexResult>>);

impl ReadIndexQueue {
    /// Creates a queue; [`ReadRoundRunner`] processes its receiving half.
    pub(crate) fn new() -> (Self, mpsc::Receiver<oneshot::Sender<ReadIndexResult>>) {
        let (to, from) = mpsc::channel(WAITING_MAX);
        (Self(to), from)
    }

    /// Returns the read index from the next confirmation round. The caller must apply a timeout.
    pub(crate) async fn index(&self) -> ReadIndexResult {
        let (to, answer) = oneshot::channel();
        self.0.try_send(to).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadIndexError::Overloaded { limit: WAITING_MAX },
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })?;
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }
}

/// Serves read index requests from followers on the leader.
#[derive(Clone)]
pub(crate) struct LeaderReads {
    /// A weak reference, because `Leadership` holds the log store, which must be closed when the last node handle is
    /// dropped.
    pub(crate) leadership: Weak<Leadership>,
    pub(crate) queue: ReadIndexQueue,
    pub(crate) metrics: Arc<RaftMetrics>,
}

impl LeaderReads {
    /// Converts this into the callback used by the connection handlers.
    pub(crate) fn into_source(self) -> ReadIndexSource {
        Arc::new(move |follower, vote| {
            let reads = self.clone();
            Box::pin(async move { reads.index_for(follower, vote).await.ok() })
        })
    }

    /// Returns the read index for a read on `follower`. `vote` is the follower's vote, sampled after the read started.
    /// The caller must apply a timeout.
    async fn index_for(&self, follower: RaftId, vote: SavedVote) -> ReadIndexResult {
        let leadership = self.leadership.upgrade().ok_or_else(stopped)?;
        let index = leadership.read_index_without_request(Some((follower, vote)));
        drop(leadership);
        if let Some(index) = index {
            self.metrics.read_round(1);
            return Ok(index);
        }
        self.queue.index().await
    }
}

/// Runs confirmation rounds sequentially. Reads that arrive during a round wait for the next round.
pub(crate) struct ReadRoundRunner {
    pub(crate) raft: OpenraftHandle,
    /// A weak reference, because `Leadership` holds the log store, which must be closed when the last node handle is
    /// dropped.
    pub(crate) leadership: Weak<Leadership>,
    pub(crate) followers: FollowerVotes,
    pub(crate) metrics: Arc<RaftMetrics>,
    /// Timeout for the fallback confirmation through openraft.
    pub(crate) time_limit: Duration,
}

impl ReadRoundRunner {
    pub(crate) async fn serve(
        mut self,
        mut waiting: mpsc::Receiver<oneshot::Sender<ReadIndexResult>>,
    ) {
        let mut round = Vec::new();
        while waiting.recv_many(&mut round, WAITING_MAX).await > 0 {
            self.metrics.read_round(round.len());
            let answer = match self.confirm_with_followers().await {
                Some(index) => Ok(index),
                None => confirm(&self.raft, self.time_limit).await,
            };
            for reader in round.drain(..) {
                // A send error means that the read was cancelled.
                reader.send(answer.clone()).ok();
            }
        }
    }

    async fn confirm_with_followers(&mut self) -> Option<u64> {
        let leadership = self.leadership.upgrade()?;
        let term = leadership.term()?;
        self.followers.update(&term, || leadership.other_voters());
        drop(leadership);
        if !self.followers.confirm(&term).await {
            return None;
        }
        self.leadership.upgrade()?.read_index(&term)
    }
}

async fn confirm(raft: &OpenraftHandle, time_limit: Duration) -> ReadIndexResult {
    let policy = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(time_limit);
    match timeout(time_limit, raft.get_read_log_id(policy)).await {
        Err(_) => Err(ReadIndexError::Timeout),
        Ok(Ok((read, _))) => Ok(read.index()),
        Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
            Err(ReadIndexError::NotLeader {
                leader: leader_of(forward),
            })
        }
        Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
            Err(ReadIndexError::Timeout)
        }
        Ok(Err(RaftError::Fatal(fatal))) => Err(ReadIndexError::Stopped(fatal.to_string())),
    }
}

/// Returns the leader to forward a request to, if known.
pub(crate) fn leader_of(forward: ForwardToLeader<Types>) -> Option<Peer> {
    Some(Peer::new(forward.leader_id?, forward.leader_node?))
}

fn stopped() -> ReadIndexError {
    ReadIndexError::Stopped("shut down".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn read_can_time_out_and_fails_once_queue_is_dropped() {
        let (reads, waiting) = ReadIndexQueue::new();
        let answer = timeout(Duration::from_millis(5), reads.index()).await;
        assert!(answer.is_err(), "the caller's limit ends the wait");
        drop(waiting);
        assert_eq!(reads.index().await, Err(stopped()));
    }
}

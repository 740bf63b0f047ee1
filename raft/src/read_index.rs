//! The leader's side of linearizable reads: confirms the leadership with a quorum, once for all reads that wait (Raft
//! dissertation §6.4, "ReadIndex").
//!
//! A round first queries the votes of as few followers as make a quorum. If that fails, openraft's round decides, which
//! involves all of them.
//!
//! Owns: the queue of reads that wait for a round.
//! Never: serves a read from a round that started before the read arrived.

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

/// Maximum number of reads waiting for a round.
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

    /// Waits for a round that starts after this call. The caller limits the time.
    pub(crate) async fn index(&self) -> ReadIndexResult {
        let (to, answer) = oneshot::channel();
        self.0.try_send(to).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReadIndexError::Overloaded { limit: WAITING_MAX },
            mpsc::error::TrySendError::Closed(_) => stopped(),
        })?;
        answer.await.unwrap_or_else(|_| Err(stopped()))
    }
}

/// What a leader needs to answer reads.
#[derive(Clone)]
pub(crate) struct LeaderReads {
    /// Weak, because it has the log store, which must close with the last handle of the node.
    pub(crate) leadership: Weak<Leadership>,
    pub(crate) queue: ReadIndexQueue,
    pub(crate) metrics: Arc<RaftMetrics>,
}

impl LeaderReads {
    /// As a function, for the connections of followers.
    pub(crate) fn into_source(self) -> ReadIndexSource {
        Arc::new(move |follower, vote| {
            let reads = self.clone();
            Box::pin(async move { reads.index_for(follower, vote).await.ok() })
        })
    }

    /// The index for which a read of `follower` waits. `vote`: the follower's, read after the read had begun. The caller
    /// limits the time.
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

/// Runs one round after the other; reads that arrive during a round wait for the next.
pub(crate) struct ReadRoundRunner {
    pub(crate) raft: OpenraftHandle,
    /// Weak, because it has the log store, which must close with the last handle of the node.
    pub(crate) leadership: Weak<Leadership>,
    pub(crate) followers: FollowerVotes,
    pub(crate) metrics: Arc<RaftMetrics>,
    /// Maximum time of openraft's round.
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
            let answer = match self.ask_followers().await {
                Some(index) => Ok(index),
                None => confirm(&self.raft, self.time_limit).await,
            };
            for reader in round.drain(..) {
                // An error means that the reader no longer waits.
                reader.send(answer.clone()).ok();
            }
        }
    }

    async fn ask_followers(&mut self) -> Option<u64> {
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

/// The server to forward a request to, if openraft knows it.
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
    async fn a_read_does_not_wait_for_a_runtime_that_stands_still() {
        let (reads, waiting) = ReadIndexQueue::new();
        let answer = timeout(Duration::from_millis(5), reads.index()).await;
        assert!(answer.is_err(), "the caller's limit ends the wait");
        drop(waiting);
        assert_eq!(reads.index().await, Err(stopped()));
    }
}

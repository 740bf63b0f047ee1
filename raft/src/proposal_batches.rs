//! Collects proposals into batches while earlier ones are in flight (group commit).
//!
//! A batch costs the servers as much CPU time as about twenty proposals: each server writes it to disk, and each follower
//! responds. openraft sends whatever has arrived, so its batches stay small if its thread runs as soon as it is woken,
//! however many clients wait.
//!
//! Owns: when proposals are handed to openraft.
//! Never: reorders proposals, or holds one while few others are in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::net::OpenraftHandle;
use crate::types::{OpaqueBytes, Types};

/// A batch is complete when it has one in so many of all proposals in flight. So about this many batches overlap, and
/// network, disks and state machines still work in parallel.
const BATCHES_IN_FLIGHT: usize = 2;
/// Maximum time that a batch is held. It limits the delay where a commit takes long, as between regions.
const HOLD_MAX: Duration = Duration::from_millis(5);
/// Maximum number of proposals in the queue. Further ones wait for room.
const QUEUE_MAX: usize = 4_096;

/// The result of a proposal, as openraft reports it.
pub(crate) type ProposalResult = ClientWriteResult<Types>;
type QueuedProposal = (OpaqueBytes, ProgressResponder<Types, ProposalResult>);

/// Sending half of the queue of proposals.
pub(crate) struct ProposalQueue {
    sender: mpsc::Sender<QueuedProposal>,
    shared: Arc<BatchProgress>,
}

/// Receiving half of the queue of proposals.
pub(crate) struct ProposalBatcher {
    receiver: mpsc::Receiver<QueuedProposal>,
    shared: Arc<BatchProgress>,
}

#[derive(Default)]
struct BatchProgress {
    /// Number of proposals whose callers wait, including those that are held.
    in_flight: AtomicUsize,
    /// Number of proposals that have not been handed to openraft.
    held: AtomicUsize,
    completed: Notify,
}

impl BatchProgress {
    fn is_complete(&self) -> bool {
        let held = self.held.load(Ordering::SeqCst);
        held > 0 && held * BATCHES_IN_FLIGHT >= self.in_flight.load(Ordering::SeqCst)
    }

    fn notify_if_complete(&self) {
        if self.is_complete() {
            self.completed.notify_one();
        }
    }
}

/// Counts a proposal as in flight until it is dropped.
struct InFlightGuard<'a>(&'a BatchProgress);

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::SeqCst);
        self.0.notify_if_complete();
    }
}

impl ProposalQueue {
    pub(crate) fn new() -> (Self, ProposalBatcher) {
        let (sender, receiver) = mpsc::channel(QUEUE_MAX);
        let shared = Arc::new(BatchProgress::default());
        let batcher = ProposalBatcher {
            receiver,
            shared: Arc::clone(&shared),
        };
        (Self { sender, shared }, batcher)
    }

    /// Proposes `body` and waits for the result. `None`: Raft has stopped. The caller limits the time.
    pub(crate) async fn write(&self, body: OpaqueBytes) -> Option<ProposalResult> {
        let room = self.sender.reserve().await.ok()?;
        let (responder, result) = ProgressResponder::complete_only();
        self.shared.in_flight.fetch_add(1, Ordering::SeqCst);
        let _in_flight = InFlightGuard(&self.shared);
        self.shared.held.fetch_add(1, Ordering::SeqCst);
        room.send((body, responder));
        self.shared.notify_if_complete();
        result.await.ok()
    }
}

impl ProposalBatcher {
    /// Hands batches to openraft until it has stopped. Must run on its thread, so that it receives each batch at once.
    pub(crate) async fn run(mut self, raft: OpenraftHandle) {
        let mut batch = Vec::new();
        while self.next_batch(&mut batch).await {
            // Without cooperative yielding, which would let openraft start on the first 128 proposals.
            let handed_over = tokio::task::unconstrained(async {
                for (body, responder) in batch.drain(..) {
                    raft.client_write_ff(body, Some(responder)).await.ok()?;
                }
                Some(())
            });
            if handed_over.await.is_none() {
                return;
            }
        }
    }

    /// Waits for a complete batch, and adds it to `batch`. Returns false if the queue was dropped.
    async fn next_batch(&mut self, batch: &mut Vec<QueuedProposal>) -> bool {
        if self.receiver.recv_many(batch, QUEUE_MAX).await == 0 {
            return false;
        }
        let shared = &self.shared;
        if !shared.is_complete() {
            let completed = async {
                while !shared.is_complete() {
                    shared.completed.notified().await;
                }
            };
            // After the timeout, the batch leaves as it is.
            timeout(HOLD_MAX, completed).await.ok();
            batch.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()).take(QUEUE_MAX));
        }
        shared.held.fetch_sub(batch.len(), Ordering::SeqCst);
        true
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use futures::future::poll_immediate;
    use tokio::time::Instant;

    use super::*;

    type PendingWrite<'a> = Pin<Box<dyn Future<Output = Option<ProposalResult>> + 'a>>;

    async fn start(queue: &ProposalQueue, count: usize) -> Vec<PendingWrite<'_>> {
        let mut writes = Vec::new();
        for _ in 0..count {
            let mut write: PendingWrite<'_> = Box::pin(queue.write(OpaqueBytes::default()));
            assert!(poll_immediate(&mut write).await.is_none());
            writes.push(write);
        }
        writes
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_proposals_are_not_held() {
        let (queue, mut batcher) = ProposalQueue::new();
        let mut writes = Vec::new();
        let mut batches = Vec::new();
        for _ in 0..BATCHES_IN_FLIGHT {
            writes.extend(start(&queue, 1).await);
            let mut batch = Vec::new();
            assert_eq!(
                poll_immediate(batcher.next_batch(&mut batch)).await,
                Some(true)
            );
            batches.push(batch);
        }
        assert!(batches.iter().all(|batch| batch.len() == 1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_held_until_it_has_its_share_or_its_time_is_over() {
        let (queue, mut batcher) = ProposalQueue::new();
        let (mut first, mut second, mut third, mut fourth) = Default::default();
        let mut earlier = start(&queue, 20).await;
        assert!(batcher.next_batch(&mut first).await);

        let mut later = start(&queue, 19).await;
        let mut next = Box::pin(batcher.next_batch(&mut second));
        assert_eq!(poll_immediate(&mut next).await, None, "19 of 39");
        later.extend(start(&queue, 1).await);
        assert_eq!(poll_immediate(next).await, Some(true), "20 of 40");
        assert_eq!(second.len(), 20);

        let _alone = start(&queue, 1).await;
        let begun = Instant::now();
        assert!(batcher.next_batch(&mut third).await);
        assert_eq!((third.len(), begun.elapsed()), (1, HOLD_MAX));

        let _last = start(&queue, 1).await;
        let mut next = Box::pin(batcher.next_batch(&mut fourth));
        assert_eq!(poll_immediate(&mut next).await, None);
        earlier.clear();
        later.clear();
        assert_eq!(
            poll_immediate(next).await,
            Some(true),
            "the others have ended"
        );
    }

    #[tokio::test]
    async fn a_proposal_ends_when_raft_stops() {
        let (queue, batcher) = ProposalQueue::new();
        let mut held = start(&queue, 1).await;
        drop(batcher);
        assert!(held.remove(0).await.is_none());
        assert!(queue.write(OpaqueBytes::default()).await.is_none());
    }
}

//! Batches proposals while earlier proposals are in flight (group commit).
//!
//! The fixed CPU cost of a batch equals that of about twenty proposals, because every server writes the batch to disk
//! and every follower responds. openraft replicates whatever has arrived when its thread wakes up, so without this
//! module batches stay small even under high load.
//!
//! Proposals are never reordered, and are not delayed when only a few are in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::net::OpenraftHandle;
use crate::types::{OpaqueBytes, Types};

/// Target number of concurrent batches. A batch is submitted once it contains `1 / BATCHES_IN_FLIGHT` of all in-flight
/// proposals, so that network, disks and state machines still work in parallel.
const BATCHES_IN_FLIGHT: usize = 2;
/// Maximum time that a batch is delayed. Bounds the added latency when commits are slow, for example across regions.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(5);
/// Capacity of the proposal queue. Callers wait when the queue is full.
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
    /// Number of proposals that are awaiting a result, including proposals not yet submitted to openraft.
    in_flight: AtomicUsize,
    /// Number of proposals that have not been handed to openraft.
    unsubmitted: AtomicUsize,
    completed: Notify,
}

impl BatchProgress {
    fn is_complete(&self) -> bool {
        let unsubmitted = self.unsubmitted.load(Ordering::SeqCst);
        unsubmitted > 0 && unsubmitted * BATCHES_IN_FLIGHT >= self.in_flight.load(Ordering::SeqCst)
    }

    fn notify_if_complete(&self) {
        if self.is_complete() {
            self.completed.notify_one();
        }
    }
}

/// Counts a proposal as in flight until the guard is dropped.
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

    /// Proposes `body` and waits for the result. Returns `None` if Raft has stopped. The caller must apply a timeout.
    pub(crate) async fn write(&self, body: OpaqueBytes) -> Option<ProposalResult> {
        let room = self.sender.reserve().await.ok()?;
        let (responder, result) = ProgressResponder::complete_only();
        self.shared.in_flight.fetch_add(1, Ordering::SeqCst);
        let _in_flight = InFlightGuard(&self.shared);
        self.shared.unsubmitted.fetch_add(1, Ordering::SeqCst);
        room.send((body, responder));
        self.shared.notify_if_complete();
        result.await.ok()
    }
}

impl ProposalBatcher {
    /// Submits batches to openraft until it stops. Must run on openraft's thread, so that openraft sees each batch as a
    /// whole.
    pub(crate) async fn run(mut self, raft: OpenraftHandle) {
        let mut batch = Vec::new();
        while self.next_batch(&mut batch).await {
            // Disable cooperative yielding, which would let openraft run after only the first 128 proposals.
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
            // If the timeout expires, submit the incomplete batch.
            timeout(BATCH_DELAY_MAX, completed).await.ok();
            batch.extend(std::iter::from_fn(|| self.receiver.try_recv().ok()).take(QUEUE_MAX));
        }
        shared.unsubmitted.fetch_sub(batch.len(), Ordering::SeqCst);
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
    async fn proposals_are_not_delayed_when_few_are_in_flight() {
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
    async fn batch_is_delayed_until_target_size_or_timeout() {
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
        assert_eq!((third.len(), begun.elapsed()), (1, BATCH_DELAY_MAX));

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
    async fn pending_proposal_fails_when_raft_stops() {
        let (queue, batcher) = ProposalQueue::new();
        let mut pending = start(&queue, 1).await;
        drop(batcher);
        assert!(pending.remove(0).await.is_none());
        assert!(queue.write(OpaqueBytes::default()).await.is_none());
    }
}

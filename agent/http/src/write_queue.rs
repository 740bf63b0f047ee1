//! Lets writes wait for their turn while the servers are busy with earlier ones.
//!
//! Hundreds of concurrent writes fill Raft's batches. Thousands only delay everything else on the runtime, and many of
//! their clients give up before the response, so that the work was in vain. A write that waits here has cost little, and
//! is dropped if its client disconnects.
//!
//! Owns: the number of writes that the API executes at once, and the limits of those that wait.
//! Never: reorders writes, or delays those of agents and sessions: they do not pass here.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Semaphore;

use super::error::ApiError;
use super::head_timeout::end_if_client_is_gone;
use super::metrics::GaugeGuard;

/// Maximum number of writes of a queue that are executed at once.
const RUNNING_MAX: usize = 512;
/// Number of waiting writes that start together. One by one, they would keep Raft busy with small batches, and a batch
/// costs the servers as much as dozens of writes.
const GROUP: usize = RUNNING_MAX / 2;
/// Maximum number of writes that wait in a queue. Each counts once more for each [`BYTES_PER_PERMIT`] of its body.
const WAITING_MAX: usize = 8_192;
const BYTES_PER_PERMIT: usize = 16 * 1024;
/// Maximum time that a write waits.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Metrics of all queues.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteQueueMetrics {
    pub(super) waiting: Gauge,
    pub(super) refused: Counter,
}

/// The queues of an agent. A flood of writes to keys does not delay changes of the catalog, which may concern health.
pub(super) struct WriteQueues {
    pub(super) keys: WriteQueue,
    pub(super) catalog: WriteQueue,
}

impl WriteQueues {
    pub(super) fn new(metrics: &WriteQueueMetrics) -> Self {
        Self {
            keys: WriteQueue::new(metrics.clone()),
            catalog: WriteQueue::new(metrics.clone()),
        }
    }
}

/// Writes of one kind, first in, first out.
#[derive(Debug)]
pub(super) struct WriteQueue {
    running: Semaphore,
    /// Number of turns that have ended and are kept for the next group.
    ended: AtomicUsize,
    waiting: Semaphore,
    metrics: WriteQueueMetrics,
}

/// The right to execute a write, until this is dropped.
#[derive(Debug)]
pub(super) struct WriteTurn<'a>(&'a WriteQueue);

impl Drop for WriteTurn<'_> {
    fn drop(&mut self) {
        let queue = self.0;
        // If this turn is kept, more than a group are still running, so that a later one completes the group.
        let ended = queue.ended.fetch_add(1, Ordering::Relaxed) + 1;
        if ended >= GROUP || queue.waiting.available_permits() == WAITING_MAX {
            queue
                .running
                .add_permits(queue.ended.swap(0, Ordering::Relaxed));
        }
    }
}

impl WriteQueue {
    fn new(metrics: WriteQueueMetrics) -> Self {
        Self {
            running: Semaphore::new(RUNNING_MAX),
            ended: AtomicUsize::new(0),
            waiting: Semaphore::new(WAITING_MAX),
            metrics,
        }
    }

    /// Waits until a write with a body of this size may be executed.
    ///
    /// Errors: too many writes wait, or this one has waited too long. Nothing was written.
    pub(super) async fn turn(&self, body_bytes: usize) -> Result<WriteTurn<'_>, ApiError> {
        if let Ok(permit) = self.running.try_acquire() {
            permit.forget();
            return Ok(WriteTurn(self));
        }
        // Boxed, because it is large, and most writes do not wait.
        Box::pin(self.wait(body_bytes)).await.map_err(|why| {
            self.metrics.refused.inc();
            let text =
                format!("too many writes at once: {why}; nothing was written, retry more slowly");
            ApiError::too_many("raft.overloaded", text)
        })
    }

    async fn wait(&self, body_bytes: usize) -> Result<WriteTurn<'_>, String> {
        let permits = (1 + body_bytes / BYTES_PER_PERMIT).min(WAITING_MAX);
        let permits = self.waiting.try_acquire_many(permits as u32);
        let _permits = permits.map_err(|_| "the queue is full".to_owned())?;
        let _counted = GaugeGuard::increment(&self.metrics.waiting);
        let permit = tokio::time::timeout(WAIT_MAX, self.running.acquire()).await;
        let permit = permit.ok().and_then(Result::ok);
        let permit = permit.ok_or_else(|| format!("this one has waited for {WAIT_MAX:?}"))?;
        // If this is dropped, the next write has the permit at once.
        end_if_client_is_gone().await;
        permit.forget();
        Ok(WriteTurn(self))
    }
}

#[cfg(test)]
mod tests {
    use futures::future::poll_immediate;

    use super::*;

    /// Takes all turns of a queue, so that further writes have to wait.
    async fn busy(queue: &WriteQueue) -> Vec<WriteTurn<'_>> {
        let mut turns = Vec::new();
        while let Some(turn) = poll_immediate(tokio::task::unconstrained(queue.turn(0))).await {
            turns.push(turn.unwrap());
        }
        turns
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_writes_start_in_groups_and_in_order_unless_they_were_dropped() {
        let queue = WriteQueue::new(WriteQueueMetrics::default());
        let mut running = busy(&queue).await;
        assert_eq!(running.len(), RUNNING_MAX);
        let write = |_| Box::pin(tokio::task::unconstrained(queue.turn(10)));
        let mut waiting: Vec<_> = (0..GROUP + 2).map(write).collect();
        for write in &mut waiting {
            assert!(poll_immediate(write).await.is_none());
        }
        drop(waiting.remove(0));
        assert_eq!(queue.metrics.waiting.get(), GROUP as i64 + 1);

        running.truncate(RUNNING_MAX - GROUP + 1);
        assert!(poll_immediate(&mut waiting[0]).await.is_none());
        running.pop();
        let mut last = waiting.pop().unwrap();
        assert!(poll_immediate(&mut last).await.is_none());
        for write in waiting {
            running.push(poll_immediate(write).await.unwrap().unwrap());
        }
        drop(running);
        drop(last.await.unwrap());
        assert_eq!(queue.metrics.refused.get(), 0);
        assert_eq!(busy(&queue).await.len(), RUNNING_MAX, "no turn is lost");
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_writes_are_limited_by_size_and_time() {
        let queues = WriteQueues::new(&WriteQueueMetrics::default());
        let _running = busy(&queues.keys).await;
        let mut huge = Box::pin(queues.keys.turn(usize::MAX));
        assert!(poll_immediate(&mut huge).await.is_none());
        let refused = queues.keys.turn(0).await.unwrap_err();
        assert!(refused.text.contains("the queue is full"), "{refused:?}");
        assert!(queues.catalog.turn(0).await.is_ok());

        let refused = huge.await.unwrap_err();
        assert_eq!(refused.status, 429);
        assert!(refused.text.contains("waited for 5s"), "{refused:?}");
        assert_eq!(queues.keys.metrics.refused.get(), 2);
        assert_eq!(queues.keys.waiting.available_permits(), WAITING_MAX);
    }
}

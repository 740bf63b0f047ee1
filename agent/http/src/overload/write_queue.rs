//! Queues writes while the servers are busy with earlier writes.
//!
//! Hundreds of concurrent writes are enough to fill Raft's batches. Thousands only delay everything else on the
//! runtime, and many clients time out before the response, which wastes the work. A queued write is cheap, and is
//! dropped if its client disconnects.
//!
//! Writes normally start in FIFO order. While many clients are timing out, the newest writes start first (adaptive
//! LIFO), because responses to the oldest writes would arrive too late. For the same reason, a full queue then rejects
//! its oldest writes. New connections may also be deferred before they are read; see [`super::deferred_connection`].
//!
//! Writes on one HTTP/1 connection are never reordered, because such a connection has only one request in flight. Agent
//! and session writes bypass these queues.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::write_metrics::WriteQueueMetrics;
use crate::metrics::http::GaugeGuard;
use crate::request::error::ApiError;
use crate::transport::head_timeout::end_if_client_is_gone;

/// Maximum number of concurrently executing writes per queue.
const RUNNING_MAX: usize = 512;
/// Number of queued writes that are started together. Starting writes individually would produce many small Raft
/// batches, and each batch costs the servers as much as dozens of writes.
const GROUP_SIZE: usize = RUNNING_MAX / 2;
/// Capacity of a queue, in permits. Each write uses one permit, plus one for every [`BYTES_PER_PERMIT`] bytes of its
/// body.
const WAITING_MAX: usize = 8_192;
const BYTES_PER_PERMIT: usize = 16 * 1024;
/// Maximum time that a write waits in the queue.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Time after which a waiting write is overdue.
const OVERDUE_AFTER: Duration = Duration::from_secs(3);
/// Maximum number of overdue writes included in each group in LIFO mode, so that clients with long timeouts are also
/// served.
const OVERDUE_PER_GROUP: usize = GROUP_SIZE / 8;
/// Amount that each abandoned write adds to [`QueuedWrites::abandonment`]. Each write that is not abandoned
/// subtracts 1.
const ABANDONED_WEIGHT: usize = 8;
/// Value of [`QueuedWrites::abandonment`] at which the queue switches to LIFO order. The queue returns to FIFO order
/// when the value reaches 0.
const ABANDONMENT_MAX: usize = 64 * ABANDONED_WEIGHT;
/// Deferred connections resume when fewer than this many writes are queued.
const ADMIT_BELOW: usize = GROUP_SIZE / 2;
const QUEUE_FULL: &str = "the queue is full";

/// The write queues of an agent. KV and catalog writes are queued separately, so that a flood of KV writes does not
/// delay catalog changes such as health updates.
pub(crate) struct WriteQueues {
    pub(crate) keys: WriteQueue,
    pub(crate) catalog: WriteQueue,
}

impl WriteQueues {
    pub(crate) fn new(metrics: &WriteQueueMetrics) -> Self {
        Self {
            keys: WriteQueue::new(metrics.clone()),
            catalog: WriteQueue::new(metrics.clone()),
        }
    }
}

/// Queue for one kind of write.
#[derive(Debug)]
pub(crate) struct WriteQueue {
    writes: Mutex<QueuedWrites>,
    metrics: WriteQueueMetrics,
}

#[derive(Debug, Default)]
struct QueuedWrites {
    /// Number of executing writes. While any write is queued, this is greater than [`RUNNING_MAX`] minus [`GROUP_SIZE`].
    /// This guarantees that there is a running write to start the next group when it finishes.
    running: usize,
    /// Queued writes, keyed by ticket.
    waiting: BTreeMap<u64, QueueEntry>,
    /// Total number of permits held by the queued writes.
    permits: usize,
    next_ticket: u64,
    next_group: u64,
    /// Writes with lower tickets are overdue.
    overdue_below: u64,
    /// Score that increases while more than one in nine queued writes is abandoned by its client.
    abandonment: usize,
    is_newest_first: bool,
    /// Deferred connections, keyed by ticket. Dropping a sender resumes that connection.
    deferred: BTreeMap<u64, oneshot::Sender<()>>,
}

/// Queue entry for a waiting write.
#[derive(Debug)]
struct QueueEntry {
    permits: usize,
    /// Starts the write by sending its group number. Dropping the sender rejects the write.
    start: oneshot::Sender<u64>,
}

impl QueuedWrites {
    fn remove(&mut self, ticket: u64) -> Option<QueueEntry> {
        let entry = self.waiting.remove(&ticket)?;
        self.permits -= entry.permits;
        Some(entry)
    }

    /// Returns `true` if the queue has room for a write that needs `permits`. In LIFO mode, the oldest write may be
    /// evicted to make room.
    fn make_room(&mut self, permits: usize) -> bool {
        // Evict at most one write, so that a single large write cannot empty the queue.
        if self.is_newest_first
            && self.permits + permits > WAITING_MAX
            && let Some((&oldest, entry)) = self.waiting.first_key_value()
            && self.permits - entry.permits + permits <= WAITING_MAX
        {
            self.remove(oldest);
        }
        self.permits + permits <= WAITING_MAX
    }

    /// Marks a write as finished, and starts the next group of queued writes if there is capacity.
    fn end_turn(&mut self) {
        self.running -= 1;
        // Resume only one connection per finished write, because a resumed connection needs some time before its write
        // reaches the queue.
        if self.waiting.len() < ADMIT_BELOW {
            self.deferred.pop_last();
        }
        if self.running + GROUP_SIZE > RUNNING_MAX {
            return;
        }
        let mut overdue_left = OVERDUE_PER_GROUP;
        while self.running < RUNNING_MAX {
            let Some((&oldest, _)) = self.waiting.first_key_value() else {
                if self.deferred.is_empty() {
                    // Nothing is queued or deferred any more, so return to FIFO order.
                    self.abandonment = 0;
                    self.is_newest_first = false;
                }
                break;
            };
            let next = if !self.is_newest_first {
                self.count_not_abandoned();
                self.waiting.pop_first()
            } else if oldest < self.overdue_below && overdue_left > 0 {
                overdue_left -= 1;
                self.waiting.pop_first()
            } else {
                self.waiting.pop_last()
            };
            if let Some((_, entry)) = next {
                self.running += 1;
                self.permits -= entry.permits;
                // If the write is being dropped concurrently, its `Drop` impl receives this message and releases the
                // slot.
                let _ = entry.start.send(self.next_group);
            }
        }
        self.next_group += 1;
    }

    fn count_not_abandoned(&mut self) {
        self.abandonment = self.abandonment.saturating_sub(1);
        self.is_newest_first &= self.abandonment > 0;
    }

    /// Records an abandoned write. Returns `true` if this switched the queue to LIFO order.
    fn count_abandoned(&mut self) -> bool {
        self.abandonment = (self.abandonment + ABANDONED_WEIGHT).min(ABANDONMENT_MAX);
        let changes = !self.is_newest_first && self.abandonment == ABANDONMENT_MAX;
        self.is_newest_first |= changes;
        changes
    }
}

/// Permit to execute a write; released when dropped.
#[derive(Debug)]
pub(crate) struct WriteTurn<'a>(&'a WriteQueue);

impl Drop for WriteTurn<'_> {
    fn drop(&mut self) {
        self.0.writes.lock().end_turn();
    }
}

/// A queued write. Dropping this value removes the write from the queue.
struct WaitingWrite<'a> {
    queue: &'a WriteQueue,
    ticket: u64,
    /// Number of the next group to start, recorded when this write was queued.
    first_group: u64,
    start: oneshot::Receiver<u64>,
    /// True once the group number has been received from `start`.
    has_turn: bool,
    end: WaitEnd,
}

/// Reason why a write left the queue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitEnd {
    Abandoned,
    Refused,
    Started,
}

impl<'a> WaitingWrite<'a> {
    /// Waits until this write may start. On failure, returns the reason for the rejection.
    async fn turn(mut self) -> Result<WriteTurn<'a>, String> {
        let mut started = timeout(OVERDUE_AFTER, &mut self.start).await;
        if started.is_err() {
            end_if_client_is_gone().await;
            self.become_overdue();
            started = timeout(WAIT_MAX.saturating_sub(OVERDUE_AFTER), &mut self.start).await;
        }
        let Ok(Ok(group)) = started else {
            end_if_client_is_gone().await;
            self.end = WaitEnd::Refused;
            return Err(match started {
                Ok(_) => QUEUE_FULL.to_owned(),
                Err(_) => format!("this write has waited for {WAIT_MAX:?}"),
            });
        };
        self.has_turn = true;
        // Check for a disconnect only if the write waited for more than one group. The check costs a system call, and
        // clients do not time out that quickly.
        if group > self.first_group {
            end_if_client_is_gone().await;
        }
        self.end = WaitEnd::Started;
        Ok(WriteTurn(self.queue))
    }

    fn become_overdue(&self) {
        let mut writes = self.queue.writes.lock();
        writes.overdue_below = writes.overdue_below.max(self.ticket + 1);
        writes.count_not_abandoned();
    }
}

impl Drop for WaitingWrite<'_> {
    fn drop(&mut self) {
        let mut writes = self.queue.writes.lock();
        let metrics = &self.queue.metrics;
        metrics.waiting.dec();
        if self.end == WaitEnd::Started {
            return;
        }
        let mut has_changed_order = false;
        if self.end == WaitEnd::Abandoned {
            metrics.abandoned.inc();
            has_changed_order = writes.count_abandoned();
        }
        writes.remove(self.ticket);
        if self.has_turn || self.start.try_recv().is_ok() {
            writes.end_turn();
        }
        let waiting = writes.waiting.len();
        drop(writes);
        if has_changed_order && waiting > 0 {
            tracing::warn!(
                waiting,
                "clients give up on waiting writes, so the newest start first"
            );
        }
    }
}

impl WriteQueue {
    fn new(metrics: WriteQueueMetrics) -> Self {
        Self {
            writes: Mutex::default(),
            metrics,
        }
    }

    /// Waits until a write with a body of `body_bytes` may be executed.
    ///
    /// Fails if the queue is full or the write has waited too long. In both cases, nothing was written.
    pub(crate) async fn turn(&self, body_bytes: usize) -> Result<WriteTurn<'_>, ApiError> {
        let Some(waiting) = self.enter(body_bytes)? else {
            return Ok(WriteTurn(self));
        };
        // Box the future, because it is large and most writes do not wait.
        let turn = Box::pin(waiting.turn()).await;
        turn.map_err(|why| self.refusal(&why))
    }

    /// Returns `true` if clients are abandoning their writes and enough writes are queued to keep the servers busy.
    pub(crate) fn is_flooded(&self) -> bool {
        let writes = self.writes.lock();
        writes.is_newest_first && !writes.waiting.is_empty()
    }

    /// Defers a new connection until few writes are queued, for at most [`OVERDUE_AFTER`]. Returns `false` if
    /// `client_left` completes first.
    pub(crate) async fn defer(&self, client_left: impl Future<Output = ()>) -> bool {
        let (sender, admitted) = oneshot::channel();
        let ticket = {
            let mut writes = self.writes.lock();
            let ticket = writes.next_ticket;
            writes.next_ticket += 1;
            writes.deferred.insert(ticket, sender);
            ticket
        };
        let _deferred = GaugeGuard::increment(&self.metrics.deferred);
        let (has_left, is_overdue) = tokio::select! {
            biased;
            () = client_left => (true, false),
            admitted = timeout(OVERDUE_AFTER, admitted) => (false, admitted.is_err()),
        };
        let mut writes = self.writes.lock();
        writes.deferred.remove(&ticket);
        if has_left {
            self.metrics.abandoned.inc();
            writes.count_abandoned();
        } else if is_overdue {
            writes.count_not_abandoned();
        }
        !has_left
    }

    /// Enqueues a write. Returns `None` if the write may start immediately.
    fn enter(&self, body_bytes: usize) -> Result<Option<WaitingWrite<'_>>, ApiError> {
        let mut writes = self.writes.lock();
        if writes.waiting.is_empty() && writes.running < RUNNING_MAX {
            writes.running += 1;
            return Ok(None);
        }
        let permits = (1 + body_bytes / BYTES_PER_PERMIT).min(WAITING_MAX);
        if !writes.make_room(permits) {
            drop(writes);
            return Err(self.refusal(QUEUE_FULL));
        }
        let ticket = writes.next_ticket;
        let (sender, start) = oneshot::channel();
        writes.next_ticket += 1;
        writes.permits += permits;
        let entry = QueueEntry {
            permits,
            start: sender,
        };
        writes.waiting.insert(ticket, entry);
        self.metrics.waiting.inc();
        Ok(Some(WaitingWrite {
            queue: self,
            ticket,
            first_group: writes.next_group,
            start,
            has_turn: false,
            end: WaitEnd::Abandoned,
        }))
    }

    fn refusal(&self, why: &str) -> ApiError {
        self.metrics.refused.inc();
        let text =
            format!("too many writes at once: {why}; nothing was written, retry more slowly");
        ApiError::too_many("raft.overloaded", text)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;

    use futures::future::poll_immediate;

    use super::*;

    /// Acquires all execution permits of a queue, so that further writes have to wait.
    async fn busy(queue: &WriteQueue) -> Vec<WriteTurn<'_>> {
        let mut turns = Vec::new();
        while queue.writes.lock().running < RUNNING_MAX {
            turns.push(poll_immediate(queue.turn(0)).await.unwrap().unwrap());
        }
        turns
    }

    #[tokio::test(start_paused = true)]
    async fn queued_writes_start_in_fifo_groups_skipping_dropped_writes() {
        let queue = WriteQueue::new(WriteQueueMetrics::default());
        let mut running = busy(&queue).await;
        assert_eq!(running.len(), RUNNING_MAX);
        let write = |_| Box::pin(tokio::task::unconstrained(queue.turn(10)));
        let mut waiting: Vec<_> = (0..GROUP_SIZE + 2).map(write).collect();
        for write in &mut waiting {
            assert!(poll_immediate(write).await.is_none());
        }
        drop(waiting.remove(0));
        assert_eq!(queue.metrics.waiting.get(), GROUP_SIZE as i64 + 1);

        running.truncate(RUNNING_MAX - GROUP_SIZE + 1);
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
    async fn queued_writes_are_limited_by_size_and_wait_time() {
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
        assert_eq!(queues.keys.writes.lock().permits, 0);
        assert_eq!(queues.keys.metrics.abandoned.get(), 0);
    }

    type PendingWrite<'a> = Pin<Box<dyn Future<Output = Result<WriteTurn<'a>, ApiError>> + 'a>>;

    /// Adds writes to a busy queue.
    async fn add_waiting(queue: &WriteQueue, count: usize) -> Vec<PendingWrite<'_>> {
        let mut writes = Vec::new();
        for _ in 0..count {
            let mut write: PendingWrite<'_> = Box::pin(tokio::task::unconstrained(queue.turn(0)));
            assert!(poll_immediate(&mut write).await.is_none());
            writes.push(write);
        }
        writes
    }

    /// Polls the waiting writes, moves each started write to `running`, and returns the positions of the started
    /// writes.
    async fn started<'a>(
        waiting: &mut Vec<PendingWrite<'a>>,
        running: &mut Vec<WriteTurn<'a>>,
    ) -> Vec<usize> {
        let mut positions = Vec::new();
        for (position, mut write) in std::mem::take(waiting).into_iter().enumerate() {
            match poll_immediate(&mut write).await {
                Some(turn) => {
                    running.push(turn.unwrap());
                    positions.push(position);
                }
                None => waiting.push(write),
            }
        }
        positions
    }

    /// Number of abandoned writes needed to switch the queue to LIFO order.
    const ABANDONED_COUNT: usize = ABANDONMENT_MAX / ABANDONED_WEIGHT;

    #[tokio::test(start_paused = true)]
    async fn lifo_mode_starts_newest_writes_and_some_overdue_writes() {
        let queue = WriteQueue::new(WriteQueueMetrics::default());
        let mut running = busy(&queue).await;
        let mut waiting = add_waiting(&queue, 100 + GROUP_SIZE).await;
        drop(add_waiting(&queue, ABANDONED_COUNT).await);
        assert_eq!(queue.metrics.abandoned.get(), ABANDONED_COUNT as u64);
        running.truncate(RUNNING_MAX - GROUP_SIZE);
        let newest: Vec<_> = (100..100 + GROUP_SIZE).collect();
        assert_eq!(started(&mut waiting, &mut running).await, newest);

        tokio::time::advance(OVERDUE_AFTER).await;
        assert!(started(&mut waiting, &mut running).await.is_empty());
        waiting.extend(add_waiting(&queue, GROUP_SIZE).await);
        running.truncate(RUNNING_MAX - GROUP_SIZE);
        let expected = (0..OVERDUE_PER_GROUP).chain(100 + OVERDUE_PER_GROUP..100 + GROUP_SIZE);
        let expected: Vec<_> = expected.collect();
        assert_eq!(started(&mut waiting, &mut running).await, expected);

        drop((running, waiting));
        assert!(!queue.writes.lock().is_newest_first, "the queue is empty");
        assert_eq!(busy(&queue).await.len(), RUNNING_MAX, "no turn is lost");
    }

    #[tokio::test(start_paused = true)]
    async fn full_queue_evicts_oldest_write_in_lifo_mode() {
        let queue = WriteQueue::new(WriteQueueMetrics::default());
        let running = busy(&queue).await;
        drop(add_waiting(&queue, ABANDONED_COUNT).await);
        let mut waiting = add_waiting(&queue, WAITING_MAX + 2).await;
        let refused = waiting.remove(0).await.unwrap_err();
        assert!(refused.text.contains(QUEUE_FULL), "{refused:?}");
        // The client of the second evicted write disconnects.
        drop(waiting.remove(0));
        assert_eq!(queue.writes.lock().running, RUNNING_MAX);

        let large = queue.turn(BYTES_PER_PERMIT).await.unwrap_err();
        assert!(large.text.contains(QUEUE_FULL), "{large:?}");
        assert!(poll_immediate(&mut waiting[0]).await.is_none());

        drop((running, waiting));
        assert_eq!(queue.writes.lock().permits, 0);
        assert_eq!(busy(&queue).await.len(), RUNNING_MAX, "no turn is lost");
    }

    #[tokio::test(start_paused = true)]
    async fn deferred_connections_resume_when_queue_drains_or_on_timeout() {
        let queue = WriteQueue::new(WriteQueueMetrics::default());
        let mut running = busy(&queue).await;
        let mut waiting = add_waiting(&queue, ADMIT_BELOW).await;
        assert!(!queue.is_flooded(), "all clients wait");
        drop(add_waiting(&queue, ABANDONED_COUNT).await);
        assert!(queue.is_flooded());
        let [mut older, mut newer] =
            [(); 2].map(|()| Box::pin(queue.defer(std::future::pending())));
        assert_eq!(poll_immediate(&mut older).await, None);
        assert_eq!(poll_immediate(&mut newer).await, None);
        assert_eq!(queue.metrics.deferred.get(), 2);

        running.pop();
        assert_eq!(poll_immediate(&mut newer).await, None);
        waiting.pop();
        running.pop();
        assert_eq!(poll_immediate(&mut newer).await, Some(true));
        assert_eq!(poll_immediate(&mut older).await, None);
        tokio::time::advance(OVERDUE_AFTER).await;
        assert_eq!(poll_immediate(&mut older).await, Some(true));

        drop((running, waiting));
        let writes = queue.writes.lock();
        assert!(writes.deferred.is_empty() && !writes.is_newest_first);
    }

    #[tokio::test(start_paused = true)]
    async fn queue_returns_to_fifo_when_clients_stop_abandoning_writes() {
        let queue = WriteQueue::new(WriteQueueMetrics::default());
        let mut running = busy(&queue).await;
        let mut waiting = add_waiting(&queue, ABANDONMENT_MAX).await;
        drop(add_waiting(&queue, ABANDONED_COUNT).await);
        tokio::time::advance(OVERDUE_AFTER).await;
        assert!(started(&mut waiting, &mut running).await.is_empty());
        running.truncate(RUNNING_MAX - GROUP_SIZE);
        let oldest: Vec<_> = (0..GROUP_SIZE).collect();
        assert_eq!(started(&mut waiting, &mut running).await, oldest);
    }
}

//! Bounded queue between request handlers and the audit log's writer thread.
//!
//! Events that do not fit are dropped. The queue counts them and remembers where in the sequence they were lost. It
//! performs no formatting, I/O or logging.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use weft_cluster::AuditEvent;

/// Maximum memory used by queued events. Events that do not fit are dropped.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// Queue size above which write requests are rejected, if dropping events is not allowed. The remaining capacity is
/// reserved for requests already in flight.
const BACKLOG_BYTES: usize = QUEUE_BYTES_MAX / 4 * 3;
/// Maximum number of events dequeued in one batch.
pub(crate) const BATCH_EVENTS_MAX: usize = 1_024;

/// An event waiting to be written.
pub(crate) struct QueuedAuditEvent {
    /// Monotonic time at which the event was recorded.
    pub(crate) at: Duration,
    /// Number of events dropped immediately before this event.
    pub(crate) missing_before: u64,
    pub(crate) event: AuditEvent,
}

impl QueuedAuditEvent {
    fn size(&self) -> usize {
        let event = &self.event;
        let texts = [
            &event.accessor,
            &event.auth_method,
            &event.node,
            &event.verb,
            &event.resource,
            &event.reason,
            &event.policy,
        ];
        size_of::<Self>() + texts.iter().map(|text| text.len()).sum::<usize>()
    }
}

/// Result of pushing an event onto the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueuePush {
    Accepted,
    /// The event was queued and pushed the queue over the backlog threshold.
    BacklogBegins,
    /// The event was dropped and counted as missing.
    Dropped,
}

/// FIFO queue of audit events.
#[derive(Default)]
pub(crate) struct AuditQueue {
    state: Mutex<AuditQueueState>,
    changed: Condvar,
    /// Set when the queue grows beyond [`BACKLOG_BYTES`], and cleared when it is empty.
    is_backlog: AtomicBool,
}

#[derive(Default)]
struct AuditQueueState {
    events: VecDeque<QueuedAuditEvent>,
    bytes: usize,
    /// Number of events dropped since the last event was queued.
    missing: u64,
    /// True while the writer is waiting for an event. `push` notifies the writer only in that case, because a wakeup
    /// costs more than the rest of `push`.
    is_writer_idle: bool,
    is_closed: bool,
    is_finished: bool,
}

impl AuditQueue {
    pub(crate) fn push(&self, at: Duration, event: AuditEvent) -> QueuePush {
        let mut queued = QueuedAuditEvent {
            at,
            missing_before: 0,
            event,
        };
        let size = queued.size();
        let mut state = self.state.lock();
        if state.is_closed || state.bytes + size > QUEUE_BYTES_MAX {
            state.missing += 1;
            return QueuePush::Dropped;
        }
        queued.missing_before = std::mem::take(&mut state.missing);
        state.bytes += size;
        state.events.push_back(queued);
        let begins_backlog =
            state.bytes > BACKLOG_BYTES && !self.is_backlog.swap(true, Ordering::Relaxed);
        let wakes_writer = std::mem::take(&mut state.is_writer_idle);
        drop(state);
        if wakes_writer {
            self.changed.notify_all();
        }
        if begins_backlog {
            QueuePush::BacklogBegins
        } else {
            QueuePush::Accepted
        }
    }

    /// Returns `true` if the queue is backlogged because events arrive faster than they are written.
    pub(crate) fn is_backlog(&self) -> bool {
        self.is_backlog.load(Ordering::Relaxed)
    }

    /// Clears the backlog flag if the queue is empty. Returns `true` if this call cleared the flag.
    pub(crate) fn end_backlog(&self) -> bool {
        self.is_backlog() && self.is_empty() && self.is_backlog.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.events.is_empty() && state.missing == 0
    }

    /// Moves the oldest events to `batch`, which must be empty. Returns the number of events that were dropped
    /// immediately after the last event in the batch.
    pub(crate) fn take(&self, batch: &mut Vec<QueuedAuditEvent>) -> u64 {
        let mut state = self.state.lock();
        let count = state.events.len().min(BATCH_EVENTS_MAX);
        batch.extend(state.events.drain(..count));
        if !state.events.is_empty() {
            state.bytes -= batch.iter().map(QueuedAuditEvent::size).sum::<usize>();
            return 0;
        }
        state.bytes = 0;
        // Release the memory allocated during a backlog.
        state.events.shrink_to(BATCH_EVENTS_MAX);
        std::mem::take(&mut state.missing)
    }

    /// Blocks until an event arrives, the queue is closed, or `timeout` elapses.
    pub(crate) fn wait_for_event(&self, timeout: Option<Duration>) {
        let mut state = self.state.lock();
        state.is_writer_idle = true;
        let is_idle = |state: &mut AuditQueueState| {
            state.events.is_empty() && state.missing == 0 && !state.is_closed
        };
        match timeout {
            Some(timeout) => {
                self.changed.wait_while_for(&mut state, is_idle, timeout);
            }
            None => self.changed.wait_while(&mut state, is_idle),
        }
        state.is_writer_idle = false;
    }

    /// Blocks until the queue is closed or `time` elapses. Returns `true` if the queue is closed.
    pub(crate) fn wait_closed(&self, time: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed
            .wait_while_for(&mut state, |state| !state.is_closed, time);
        state.is_closed
    }

    /// Stops accepting events and waits up to `timeout` for the writer to drain the queue.
    pub(crate) fn close(&self, timeout: Duration) {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.changed.notify_all();
        self.changed
            .wait_while_for(&mut state, |state| !state.is_finished, timeout);
    }

    /// Signals that the writer has exited.
    pub(crate) fn finish(&self) {
        self.state.lock().is_finished = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::sample_event;

    /// Pushes `count` events of 1 MiB each.
    fn push(queue: &AuditQueue, count: usize) -> Vec<QueuePush> {
        let event = || sample_event(&"x".repeat(1 << 20));
        (0..count)
            .map(|_| queue.push(Duration::ZERO, event()))
            .collect()
    }

    #[test]
    fn dropped_events_are_counted_at_their_position_in_queue() {
        let queue = AuditQueue::default();
        let mut batch = Vec::new();
        let pushed = push(&queue, 18);
        // Each event is slightly larger than 1 MiB, so the sixteenth does not fit.
        assert_eq!(pushed[..11], [QueuePush::Accepted; 11]);
        assert_eq!(pushed[11], QueuePush::BacklogBegins);
        assert_eq!(pushed[12..15], [QueuePush::Accepted; 3]);
        assert_eq!(pushed[15..], [QueuePush::Dropped; 3]);
        // A small event still fits, and carries the count of events dropped before it.
        let small = queue.push(Duration::ZERO, sample_event("small"));
        assert_eq!(small, QueuePush::Accepted);
        push(&queue, 2);
        assert_eq!(queue.take(&mut batch), 2);
        let missing: Vec<u64> = batch.iter().map(|queued| queued.missing_before).collect();
        assert_eq!(missing[..15], [0; 15]);
        assert_eq!(missing[15..], [3]);
        assert!(queue.is_empty());
    }

    #[test]
    fn backlog_ends_when_queue_is_empty() {
        let queue = AuditQueue::default();
        let mut batch = Vec::new();
        assert!(!queue.end_backlog());
        push(&queue, 13);
        assert!(queue.is_backlog());
        assert!(!queue.end_backlog(), "events still wait");
        queue.take(&mut batch);
        assert!(queue.end_backlog());
        assert!(!queue.is_backlog());
    }

    #[test]
    fn large_queue_is_drained_in_batches() {
        let queue = AuditQueue::default();
        let mut batch = Vec::new();
        for number in 0..BATCH_EVENTS_MAX + 5 {
            queue.push(Duration::ZERO, sample_event(&number.to_string()));
        }
        queue.take(&mut batch);
        assert_eq!(batch.len(), BATCH_EVENTS_MAX);
        assert!(!queue.is_empty());
        batch.clear();
        queue.take(&mut batch);
        assert_eq!(batch[0].event.resource, BATCH_EVENTS_MAX.to_string());
        assert_eq!(batch.len(), 5);
        assert!(queue.is_empty());
    }

    #[test]
    fn closed_queue_drops_new_events() {
        let queue = AuditQueue::default();
        queue.finish();
        queue.close(Duration::MAX);
        assert!(queue.wait_closed(Duration::MAX));
        assert_eq!(push(&queue, 1), [QueuePush::Dropped]);
    }
}

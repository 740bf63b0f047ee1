//! Measures how long a change takes to reach many receivers.
//!
//! The caller makes the changes. This module tracks which receivers have seen each change, and their latencies.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Result, bail};

use crate::metrics::{RowMetrics, percentile};
use crate::stopwatch::BenchStopwatch;

/// Tracks the delivery of changes. Shared by all receivers.
#[derive(Debug, Default)]
pub(crate) struct ChangeBoard {
    /// Sequence number of the latest change. The initial state counts as a change.
    change: Cell<u32>,
    changed: Cell<Option<BenchStopwatch>>,
    /// Number of receivers that have seen the latest change.
    received: Cell<usize>,
    /// Delivery latency of every change to every receiver.
    micros: RefCell<Vec<u32>>,
    /// For each change, the latency of the slowest receiver.
    last_micros: RefCell<Vec<u32>>,
    failed: RefCell<Option<anyhow::Error>>,
    /// Most recent error after which a receiver retried.
    retried: RefCell<String>,
}

impl ChangeBoard {
    /// Starts timing a new change. Call this immediately before making the change.
    pub(crate) fn begin(&self) {
        self.change.set(self.change.get() + 1);
        self.received.set(0);
        self.changed.set(Some(BenchStopwatch::start()));
    }

    /// Records that a receiver has seen the latest change. `seen` is the sequence number of the last change that this
    /// receiver reported, initially 0.
    pub(crate) fn receive(&self, seen: &mut u32) {
        let change = self.change.get();
        if std::mem::replace(seen, change) == change {
            return;
        }
        self.received.set(self.received.get() + 1);
        if let Some(changed) = self.changed.get() {
            self.micros.borrow_mut().push(micros(changed.elapsed()));
        }
    }

    pub(crate) fn fail(&self, error: anyhow::Error) {
        self.failed.borrow_mut().get_or_insert(error);
    }

    /// Records an error after which the receiver retries.
    pub(crate) fn retry(&self, error: &anyhow::Error) {
        self.retried.replace(format!("{error:#}"));
    }

    /// Waits until `count` receivers have seen the latest change.
    ///
    /// Returns an error if a receiver fails or `limit` elapses.
    pub(crate) async fn wait_all(&self, count: usize, limit: Duration) -> Result<()> {
        let waited = BenchStopwatch::start();
        while self.received.get() < count {
            if let Some(error) = self.failed.take() {
                return Err(error);
            }
            if waited.elapsed() > limit {
                let received = self.received.get();
                let error = self.retried.borrow();
                bail!("{received} of {count} had it after {limit:?}; last error: {error:?}");
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let last = self.changed.get().map(|changed| micros(changed.elapsed()));
        self.last_micros.borrow_mut().extend(last);
        Ok(())
    }

    /// Discards the latencies recorded so far.
    pub(crate) fn reset(&self) {
        self.micros.take();
        self.last_micros.take();
    }

    /// Returns the p50 and p99 delivery latency, and the median time for a change to reach all receivers.
    pub(crate) fn metrics(&self) -> RowMetrics {
        let mut all = self.micros.take();
        let mut last = self.last_micros.take();
        RowMetrics::from([
            ("p50_us", percentile(&mut all, 0.5)),
            ("p99_us", percentile(&mut all, 0.99)),
            ("all_answered_ms", percentile(&mut last, 0.5) / 1e3),
        ])
    }
}

fn micros(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_receiver_counts_once_per_change() {
        let board = ChangeBoard::default();
        let limit = Duration::from_millis(5);
        let mut first = 0;
        let mut second = 0;
        for _ in 0..2 {
            board.begin();
            board.receive(&mut first);
            board.receive(&mut first);
            assert!(board.wait_all(2, limit).await.is_err());
            board.receive(&mut second);
            board.wait_all(2, limit).await.unwrap();
        }
        assert_eq!(board.micros.borrow().len(), 4);
    }
}

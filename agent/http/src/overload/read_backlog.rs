//! Decides when to defer new connections during a flood of reads (ADR 40).
//!
//! With thousands of reads in flight, each read takes so long that its client times out and reconnects. This module
//! tracks an adaptive limit on pending reads for each kind of read. The limit decreases whenever a client abandons a
//! read, and increases with successful responses. While the limit is exceeded, [`super::deferred_connection`] does not
//! read from new connections.
//!
//! Reads on connections that are already being served are never delayed or rejected.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::poll_immediate;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::metrics::http::GaugeGuard;

/// Lower bound of the limit on pending reads. Enough to keep a server busy while the other servers confirm its
/// leadership.
const LIMIT_MIN: usize = 512;
/// Upper bound of the limit on pending reads. The limit is not enforced until a client abandons a read; see
/// [`WaitingReads::is_flooded`].
const LIMIT_MAX: usize = 4_096;
/// Amount by which each abandoned read lowers the limit.
const ABANDONED_WEIGHT: usize = 4;
/// Number of successful responses that raise the limit by 1. The limit therefore stabilizes when one in 512 reads is
/// abandoned.
const RESPONSES_PER_STEP: usize = 128;
/// Deferred connections resume when fewer than this many reads are pending.
const ADMIT_BELOW: usize = LIMIT_MIN / 2;
/// If no read has succeeded for this long, the reads are assumed to be waiting for a leader rather than for CPU time,
/// and deferring connections would not help.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum time that a connection is deferred.
const DEFERRED_MAX: Duration = Duration::from_secs(3);

/// The read backlogs of an agent. Each kind of read has a separate backlog, so a flood of one kind does not delay
/// connections for other kinds.
pub(crate) struct ReadBacklogs {
    /// Backlogs indexed first by area (KV, catalog), then by consistency (needs a leader, allows stale data).
    kinds: [[ReadBacklog; 2]; 2],
}

impl ReadBacklogs {
    /// Creates empty backlogs. The `deferred` gauge counts the deferred connections.
    pub(crate) fn new(deferred: &Gauge) -> Self {
        let backlog = |_| ReadBacklog {
            reads: Mutex::default(),
            deferred: deferred.clone(),
        };
        Self {
            kinds: std::array::from_fn(|_| std::array::from_fn(backlog)),
        }
    }

    /// Returns the backlog for a request, or `None` if such a request is never deferred.
    pub(crate) fn of_request<B>(&self, request: &http::Request<B>) -> Option<&ReadBacklog> {
        let target = request.uri().path_and_query();
        self.of(target
            .filter(|_| request.method() == http::Method::GET)?
            .as_str())
    }

    /// Returns the backlog for a GET request with this path and query, or `None` if such a request is never deferred.
    pub(crate) fn of(&self, target: &str) -> Option<&ReadBacklog> {
        let (area, rest) = target.strip_prefix("/v1/")?.split_once('/')?;
        let [with_leader, without_leader] = match area {
            "kv" => &self.kinds[0],
            "catalog" | "health" => &self.kinds[1],
            _ => return None,
        };
        let mut backlog = with_leader;
        let query = rest.split_once('?').unwrap_or_default().1;
        for parameter in query.split('&') {
            match parameter.split('=').next() {
                // Blocking queries and cross-datacenter requests can take a long time even without load.
                Some("index" | "dc") => return None,
                Some("stale" | "cached") => backlog = without_leader,
                _ => {}
            }
        }
        Some(backlog)
    }

    pub(crate) fn is_any_flooded(&self) -> bool {
        self.kinds
            .as_flattened()
            .iter()
            .any(ReadBacklog::is_flooded)
    }
}

/// Tracks the pending reads of one kind.
#[derive(Debug)]
pub(crate) struct ReadBacklog {
    reads: Mutex<WaitingReads>,
    deferred: Gauge,
}

#[derive(Debug, Default)]
struct WaitingReads {
    waiting: usize,
    /// Distance of the current limit below [`LIMIT_MAX`], multiplied by [`RESPONSES_PER_STEP`].
    reduction: usize,
    /// Time of the last successful response while the limit was reduced.
    last_success_at: Option<Instant>,
    /// Deferred connections, keyed by ticket. Dropping a sender resumes that connection.
    deferred: BTreeMap<u64, oneshot::Sender<()>>,
    next_ticket: u64,
}

impl WaitingReads {
    fn is_flooded(&self) -> bool {
        self.reduction > 0
            && self.waiting > LIMIT_MAX - self.reduction / RESPONSES_PER_STEP
            && self
                .last_success_at
                .is_some_and(|at| at.elapsed() < STALLED_AFTER)
    }
}

impl ReadBacklog {
    /// Runs a read and counts it as pending until it completes. `is_success` determines whether the result is a
    /// successful response.
    pub(crate) async fn track<F: Future + Unpin>(
        &self,
        mut read: F,
        is_success: impl FnOnce(&F::Output) -> bool,
    ) -> F::Output {
        if let Some(result) = poll_immediate(&mut read).await {
            return result;
        }
        self.reads.lock().waiting += 1;
        let mut waiting = WaitingRead {
            backlog: self,
            is_successful: false,
        };
        // The read has already registered the waker. Return `Pending` here, because polling the read again immediately
        // would cancel out a `yield_now`.
        futures::pending!();
        let result = read.await;
        waiting.is_successful = is_success(&result);
        drop(waiting);
        result
    }

    /// Lowers the limit, because a client has disconnected during a read.
    pub(crate) fn count_abandoned(&self) {
        let mut reads = self.reads.lock();
        if reads.waiting >= ADMIT_BELOW {
            let reduction = reads.reduction + ABANDONED_WEIGHT * RESPONSES_PER_STEP;
            reads.reduction = reduction.min((LIMIT_MAX - LIMIT_MIN) * RESPONSES_PER_STEP);
        }
    }

    /// Returns `true` if more reads are pending than can be served before their clients time out.
    pub(crate) fn is_flooded(&self) -> bool {
        self.reads.lock().is_flooded()
    }

    /// Defers a new connection until few reads are pending, for at most [`DEFERRED_MAX`]. Returns `false` if
    /// `client_left` completes first.
    pub(crate) async fn defer(&self, client_left: impl Future<Output = ()>) -> bool {
        let (sender, admitted) = oneshot::channel();
        let ticket = {
            let mut reads = self.reads.lock();
            if reads.waiting < ADMIT_BELOW {
                return true;
            }
            let ticket = reads.next_ticket;
            reads.next_ticket += 1;
            reads.deferred.insert(ticket, sender);
            ticket
        };
        let _deferred = GaugeGuard::increment(&self.deferred);
        let is_connected = tokio::select! {
            biased;
            () = client_left => false,
            _ = timeout(DEFERRED_MAX, admitted) => true,
        };
        self.reads.lock().deferred.remove(&ticket);
        is_connected
    }
}

/// Guard that counts a read as pending until dropped.
struct WaitingRead<'a> {
    backlog: &'a ReadBacklog,
    is_successful: bool,
}

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        let mut reads = self.backlog.reads.lock();
        reads.waiting -= 1;
        if self.is_successful && reads.reduction > 0 {
            reads.reduction -= 1;
            reads.last_success_at = Some(Instant::now());
        }
        if reads.waiting == 0 {
            reads.reduction = 0;
            reads.deferred.clear();
        } else if reads.waiting < ADMIT_BELOW {
            // Resume the newest connection, because its client is the least likely to have timed out.
            reads.deferred.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;
    use futures::future::BoxFuture;

    use super::*;

    /// Number of abandoned reads needed to reduce the limit to its minimum.
    const ABANDONED_COUNT: usize = (LIMIT_MAX - LIMIT_MIN) / ABANDONED_WEIGHT;

    impl ReadBacklog {
        /// Puts the backlog into the flooded state until the returned reads are dropped.
        pub(crate) async fn flood(&self) -> Vec<BoxFuture<'_, ()>> {
            let reads = add_waiting(self, LIMIT_MIN + 10).await;
            (0..ABANDONED_COUNT).for_each(|_| self.count_abandoned());
            finish(self, 1, true).await;
            assert!(self.is_flooded());
            reads
        }
    }

    async fn add_waiting(backlog: &ReadBacklog, count: usize) -> Vec<BoxFuture<'_, ()>> {
        let mut reads = Vec::new();
        for _ in 0..count {
            let mut read = backlog.track(pending(), |()| true).boxed();
            assert_eq!(poll_immediate(&mut read).await, None);
            reads.push(read);
        }
        reads
    }

    /// Runs `count` reads that each yield once and then complete.
    async fn finish(backlog: &ReadBacklog, count: usize, is_success: bool) {
        for _ in 0..count {
            let mut read = backlog
                .track(tokio::task::yield_now().boxed(), |()| is_success)
                .boxed();
            assert_eq!(poll_immediate(&mut read).await, None, "a yield stays one");
            read.await;
        }
    }

    fn backlog() -> ReadBacklog {
        let [[backlog, _], _] = ReadBacklogs::new(&Gauge::default()).kinds;
        backlog
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_is_not_flooded_unless_reads_are_abandoned() {
        let backlog = backlog();
        drop(backlog.flood().await);
        // Abandoned reads are ignored while the backlog is empty, because overload cannot be the cause.
        (0..ABANDONED_COUNT).for_each(|_| backlog.count_abandoned());
        let _reads = add_waiting(&backlog, 2 * LIMIT_MAX).await;
        finish(&backlog, 1, true).await;
        assert!(!backlog.is_flooded());
    }

    #[tokio::test(start_paused = true)]
    async fn limit_recovers_with_successful_responses() {
        let backlog = backlog();
        let _reads = backlog.flood().await;
        finish(&backlog, 8 * RESPONSES_PER_STEP, true).await;
        assert!(backlog.is_flooded());
        finish(&backlog, 2 * RESPONSES_PER_STEP, true).await;
        assert!(!backlog.is_flooded());
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_is_not_flooded_while_reads_wait_for_leader() {
        let backlog = backlog();
        let _reads = backlog.flood().await;
        tokio::time::advance(STALLED_AFTER).await;
        finish(&backlog, 1, false).await;
        assert!(!backlog.is_flooded());
    }

    #[tokio::test(start_paused = true)]
    async fn deferred_connections_resume_when_backlog_drains_or_on_timeout() {
        let backlog = backlog();
        let mut reads = backlog.flood().await;
        let [mut older, mut newer] = [(); 2].map(|()| backlog.defer(pending()).boxed());
        assert_eq!(poll_immediate(&mut older).await, None);
        assert_eq!(poll_immediate(&mut newer).await, None);
        assert_eq!(backlog.deferred.get(), 2);

        reads.truncate(ADMIT_BELOW);
        assert_eq!(poll_immediate(&mut newer).await, None);
        reads.pop();
        assert_eq!(poll_immediate(&mut newer).await, Some(true));
        assert_eq!(poll_immediate(&mut older).await, None);
        tokio::time::advance(DEFERRED_MAX).await;
        assert_eq!(poll_immediate(&mut older).await, Some(true));
        assert!(backlog.reads.lock().deferred.is_empty());
    }
}

//! Decides when new connections of a flood of reads have to wait (ADR 40).
//!
//! With thousands of reads in progress, each takes so long that its client gives up and connects again. The limit on their
//! number falls with each client that gives up, and rises with the answers. Above it, [`super::deferred_connection`] leaves
//! new connections unread.
//!
//! Owns: the kinds of reads, the number of each that waits, and that limit.
//! Never: delays or refuses a read on a connection that is being served.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::poll_immediate;
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::metrics::http::GaugeGuard;

/// Lowest limit: enough reads to keep a server busy while the others confirm its leadership.
const LIMIT_MIN: usize = 512;
/// Limit while no client gives up: in effect none, see [`WaitingReads::is_flooded`].
const LIMIT_MAX: usize = 4_096;
/// What a client that gives up takes off the limit.
const ABANDONED_WEIGHT: usize = 4;
/// Number of answers that add 1 to the limit. So it settles where one in 512 reads is abandoned.
const ANSWERS_PER_STEP: usize = 128;
/// Number of waiting reads below which deferred connections go on.
const ADMIT_BELOW: usize = LIMIT_MIN / 2;
/// Time without an answer after which reads wait for a leader and not for the CPU. Deferring would not help them.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum time that a connection is deferred.
const DEFERRED_MAX: Duration = Duration::from_secs(3);

/// The backlogs of an agent. A flood of one kind of read does not delay the connections of another.
pub(crate) struct ReadBacklogs {
    /// Keys, then the catalog. Of each, the reads that need a leader, then those that do not.
    kinds: [[ReadBacklog; 2]; 2],
}

impl ReadBacklogs {
    /// `deferred`: counts the connections that wait.
    pub(crate) fn new(deferred: &Gauge) -> Self {
        let backlog = |_| ReadBacklog {
            reads: Mutex::default(),
            deferred: deferred.clone(),
        };
        Self {
            kinds: std::array::from_fn(|_| std::array::from_fn(backlog)),
        }
    }

    /// The backlog of a request. `None`: it is never deferred.
    pub(crate) fn of_request<B>(&self, request: &http::Request<B>) -> Option<&ReadBacklog> {
        let target = request.uri().path_and_query();
        self.of(target
            .filter(|_| request.method() == http::Method::GET)?
            .as_str())
    }

    /// The backlog of a GET request with this path and query. `None`: it is never deferred.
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
                // These may wait for long without any load: for a change, or for another datacenter.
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

/// Reads of one kind.
#[derive(Debug)]
pub(crate) struct ReadBacklog {
    reads: Mutex<WaitingReads>,
    deferred: Gauge,
}

#[derive(Debug, Default)]
struct WaitingReads {
    waiting: usize,
    /// How far the limit is below [`LIMIT_MAX`], times [`ANSWERS_PER_STEP`].
    reduction: usize,
    /// Time of the last answer while the limit was reduced.
    answered_at: Option<Instant>,
    /// Connections that are not read yet, by ticket. Dropping the sender lets one go on.
    deferred: BTreeMap<u64, oneshot::Sender<()>>,
    next_ticket: u64,
}

impl WaitingReads {
    fn is_flooded(&self) -> bool {
        self.reduction > 0
            && self.waiting > LIMIT_MAX - self.reduction / ANSWERS_PER_STEP
            && self
                .answered_at
                .is_some_and(|at| at.elapsed() < STALLED_AFTER)
    }
}

impl ReadBacklog {
    /// Runs a read, and counts it while it waits. `is_answer`: whether its result is one.
    pub(crate) async fn track<F: Future + Unpin>(
        &self,
        mut read: F,
        is_answer: impl FnOnce(&F::Output) -> bool,
    ) -> F::Output {
        if let Some(result) = poll_immediate(&mut read).await {
            return result;
        }
        self.reads.lock().waiting += 1;
        let mut waiting = WaitingRead {
            backlog: self,
            is_answered: false,
        };
        // The read has the waker. Polling it again at once would undo a yield.
        futures::pending!();
        let result = read.await;
        waiting.is_answered = is_answer(&result);
        drop(waiting);
        result
    }

    /// Lowers the limit, because a client has disconnected during a read.
    pub(crate) fn count_abandoned(&self) {
        let mut reads = self.reads.lock();
        if reads.waiting >= ADMIT_BELOW {
            let reduction = reads.reduction + ABANDONED_WEIGHT * ANSWERS_PER_STEP;
            reads.reduction = reduction.min((LIMIT_MAX - LIMIT_MIN) * ANSWERS_PER_STEP);
        }
    }

    /// Whether more reads wait than can be answered before their clients give up.
    pub(crate) fn is_flooded(&self) -> bool {
        self.reads.lock().is_flooded()
    }

    /// Lets a new connection wait until few reads do, or for [`DEFERRED_MAX`]. Returns false if `client_left` ends first.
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
        let is_there = tokio::select! {
            biased;
            () = client_left => false,
            _ = timeout(DEFERRED_MAX, admitted) => true,
        };
        self.reads.lock().deferred.remove(&ticket);
        is_there
    }
}

/// Counts a read as waiting until it is dropped.
struct WaitingRead<'a> {
    backlog: &'a ReadBacklog,
    is_answered: bool,
}

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        let mut reads = self.backlog.reads.lock();
        reads.waiting -= 1;
        if self.is_answered && reads.reduction > 0 {
            reads.reduction -= 1;
            reads.answered_at = Some(Instant::now());
        }
        if reads.waiting == 0 {
            reads.reduction = 0;
            reads.deferred.clear();
        } else if reads.waiting < ADMIT_BELOW {
            // The newest, whose client is the most likely to be there still.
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

    /// Number of clients that have to give up for the lowest limit.
    const GIVING_UP: usize = (LIMIT_MAX - LIMIT_MIN) / ABANDONED_WEIGHT;

    impl ReadBacklog {
        /// Causes a flood, which lasts until the returned reads are dropped.
        pub(crate) async fn flood(&self) -> Vec<BoxFuture<'_, ()>> {
            let reads = add_waiting(self, LIMIT_MIN + 10).await;
            (0..GIVING_UP).for_each(|_| self.count_abandoned());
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

    /// Runs reads that wait briefly.
    async fn finish(backlog: &ReadBacklog, count: usize, is_answer: bool) {
        for _ in 0..count {
            let mut read = backlog
                .track(tokio::task::yield_now().boxed(), |()| is_answer)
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
    async fn any_number_of_patient_clients_is_no_flood() {
        let backlog = backlog();
        drop(backlog.flood().await);
        // Without a backlog, clients give up for other reasons.
        (0..GIVING_UP).for_each(|_| backlog.count_abandoned());
        let _reads = add_waiting(&backlog, 2 * LIMIT_MAX).await;
        finish(&backlog, 1, true).await;
        assert!(!backlog.is_flooded());
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_rises_again_with_the_answers() {
        let backlog = backlog();
        let _reads = backlog.flood().await;
        finish(&backlog, 8 * ANSWERS_PER_STEP, true).await;
        assert!(backlog.is_flooded());
        finish(&backlog, 2 * ANSWERS_PER_STEP, true).await;
        assert!(!backlog.is_flooded());
    }

    #[tokio::test(start_paused = true)]
    async fn reads_that_wait_for_a_leader_are_no_flood() {
        let backlog = backlog();
        let _reads = backlog.flood().await;
        tokio::time::advance(STALLED_AFTER).await;
        finish(&backlog, 1, false).await;
        assert!(!backlog.is_flooded());
    }

    #[tokio::test(start_paused = true)]
    async fn deferred_connections_go_on_when_few_reads_wait_or_after_a_time() {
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

//! A follower's ReadIndex requests: one call to the leader for all reads that wait.
//!
//! Owns: which reads share a call. On the leader, `weft-raft` combines them with other reads once more.
//! Never: makes the call or retries it (`reads` does); relies on a leader lease: the clock of a paused virtual machine
//! may stop (etcd #20418).
//! Source: Raft dissertation §6.4.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::error::ReadFailure;

/// Freshness of a read's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderContactInfo {
    pub known_leader: bool,
    /// Time since the last contact with the leader. Zero on the leader itself; this server's uptime if there was no
    /// contact.
    pub last_contact: Duration,
}

/// Runs one ReadIndex exchange and returns the log index to wait for.
pub(crate) type RunReadIndex =
    Arc<dyn Fn() -> BoxFuture<'static, Result<u64, ReadFailure>> + Send + Sync>;

/// Batches ReadIndex requests: reads that arrive during a round share the next one.
///
/// A round serves only reads that were waiting before it began. A later read could get an index from before a write
/// that it must see.
pub(crate) struct ReadIndexRounds {
    last: Mutex<Option<ReadIndexRound>>,
    permits: Semaphore,
    run: RunReadIndex,
}

/// A round. The reads that wait for it also run it, because waking a task of its own would take longer than the rest.
#[derive(Clone)]
struct ReadIndexRound {
    has_begun: Arc<AtomicBool>,
    outcome: Shared<BoxFuture<'static, Result<u64, ReadFailure>>>,
}

/// Maximum number of reads that wait for a round; further ones are refused.
const WAITING_READS_MAX: usize = 16_384;

impl ReadIndexRounds {
    pub(crate) fn new(run: RunReadIndex) -> Self {
        Self {
            last: Mutex::new(None),
            permits: Semaphore::new(WAITING_READS_MAX),
            run,
        }
    }

    /// Waits for a round that begins after this call, for at most `limit`.
    ///
    /// Errors: [`ReadFailure::NoLeader`] if the leader has not answered by then.
    pub(crate) async fn index(&self, limit: Duration) -> Result<u64, ReadFailure> {
        let Ok(_permit) = self.permits.try_acquire() else {
            return Err(ReadFailure::Timeout(format!(
                "{WAITING_READS_MAX} reads already wait for the leader"
            )));
        };
        match tokio::time::timeout(limit, self.next_round()).await {
            Ok(answer) => answer,
            Err(_) => Err(ReadFailure::NoLeader),
        }
    }

    /// The outcome of the next round to begin.
    fn next_round(&self) -> Shared<BoxFuture<'static, Result<u64, ReadFailure>>> {
        let mut last = self.last.lock();
        if let Some(round) = &*last
            && !round.has_begun.load(Ordering::SeqCst)
        {
            return round.outcome.clone();
        }
        // One round at a time: the next one is for all reads that arrive meanwhile. A round that no read waits for any more
        // is dropped.
        let before = last.take().map(|round| round.outcome);
        let before = before.filter(|outcome| outcome.strong_count() > Some(1));
        let has_begun = Arc::new(AtomicBool::new(false));
        let begins = has_begun.clone();
        let run = self.run.clone();
        let round = async move {
            if let Some(before) = before {
                let _ = before.await;
            }
            begins.store(true, Ordering::SeqCst);
            run().await
        };
        let outcome = round.boxed().shared();
        *last = Some(ReadIndexRound {
            has_begun,
            outcome: outcome.clone(),
        });
        outcome
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[tokio::test]
    async fn a_read_does_not_wait_longer_than_it_may() {
        let rounds = ReadIndexRounds::new(Arc::new(|| Box::pin(std::future::pending())));
        let answer = rounds.index(Duration::from_millis(5)).await;
        assert_eq!(answer, Err(ReadFailure::NoLeader));
    }

    #[tokio::test]
    async fn a_round_without_readers_is_not_waited_for() {
        let calls = AtomicU64::new(0);
        let rounds = ReadIndexRounds::new(Arc::new(move || {
            match calls.fetch_add(1, Ordering::SeqCst) {
                0 => Box::pin(std::future::pending()),
                call => Box::pin(std::future::ready(Ok(call))),
            }
        }));
        let answer = rounds.index(Duration::from_millis(5)).await;
        assert_eq!(answer, Err(ReadFailure::NoLeader));
        assert_eq!(rounds.index(Duration::from_secs(60)).await, Ok(1));
    }

    #[tokio::test]
    async fn a_round_serves_only_reads_that_came_before_it() {
        let begun = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(tokio::sync::Semaphore::new(0));
        let run: RunReadIndex = {
            let begun = begun.clone();
            let gate = gate.clone();
            Arc::new(move || {
                let round = begun.fetch_add(1, Ordering::SeqCst) + 1;
                let gate = gate.clone();
                Box::pin(async move {
                    gate.acquire().await.expect("never closed").forget();
                    Ok(round)
                })
            })
        };
        let rounds = Arc::new(ReadIndexRounds::new(run));
        let ask = || {
            let rounds = rounds.clone();
            tokio::spawn(async move { rounds.index(Duration::from_secs(60)).await })
        };
        let first = ask();
        while begun.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let late: Vec<_> = (0..10).map(|_| ask()).collect();
        tokio::task::yield_now().await;
        gate.add_permits(2);
        assert_eq!(first.await.unwrap(), Ok(1));
        for reader in late {
            assert_eq!(
                reader.await.unwrap(),
                Ok(2),
                "a read that arrived during round 1 must not be served by it"
            );
        }
    }
}

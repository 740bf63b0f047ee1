//! Batches a follower's ReadIndex requests, so that all waiting reads share one call to the leader.
//!
//! The `reads` module makes and retries the call. On the leader, `weft-raft` batches it again with other reads. Leader
//! leases are not used here, because the clock of a paused virtual machine may stop (etcd #20418).
//!
//! See the Raft dissertation, §6.4.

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

/// Batches ReadIndex requests. Reads that arrive during a round share the next round.
///
/// A round serves only reads that were waiting before it began. A later read could otherwise receive an index that
/// predates a write it must observe.
pub(crate) struct ReadIndexRounds {
    last: Mutex<Option<ReadIndexRound>>,
    permits: Semaphore,
    run: RunReadIndex,
}

/// One ReadIndex round. The waiting reads poll it directly, because waking a dedicated task would cost more than the
/// round itself.
#[derive(Clone)]
struct ReadIndexRound {
    has_begun: Arc<AtomicBool>,
    outcome: Shared<BoxFuture<'static, Result<u64, ReadFailure>>>,
}

/// Maximum number of reads waiting for a round. Additional reads are rejected.
const WAITING_READS_MAX: usize = 16_384;

impl ReadIndexRounds {
    pub(crate) fn new(run: RunReadIndex) -> Self {
        Self {
            last: Mutex::new(None),
            permits: Semaphore::new(WAITING_READS_MAX),
            run,
        }
    }

    /// Waits up to `limit` for the read index from a round that begins after this call.
    ///
    /// Returns [`ReadFailure::NoLeader`] if the leader does not respond in time.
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

    /// Returns a future for the result of the next round that has not started yet.
    fn next_round(&self) -> Shared<BoxFuture<'static, Result<u64, ReadFailure>>> {
        let mut last = self.last.lock();
        if let Some(round) = &*last
            && !round.has_begun.load(Ordering::SeqCst)
        {
            return round.outcome.clone();
        }
        // Only one round runs at a time, so the new round waits for the previous round. The previous round is dropped
        // if no read is waiting for it.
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
    async fn read_times_out_when_leader_does_not_respond() {
        let rounds = ReadIndexRounds::new(Arc::new(|| Box::pin(std::future::pending())));
        let answer = rounds.index(Duration::from_millis(5)).await;
        assert_eq!(answer, Err(ReadFailure::NoLeader));
    }

    #[tokio::test]
    async fn abandoned_round_does_not_block_next_round() {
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
    async fn round_serves_only_reads_that_arrived_before_it_started() {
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
        let spawn_read = || {
            let rounds = rounds.clone();
            tokio::spawn(async move { rounds.index(Duration::from_secs(60)).await })
        };
        let first = spawn_read();
        while begun.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let late: Vec<_> = (0..10).map(|_| spawn_read()).collect();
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

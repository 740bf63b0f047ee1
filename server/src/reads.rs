//! Linearizable reads on any server (Raft dissertation §6.4, "ReadIndex").
//!
//! The leader confirms its leadership with a quorum and returns its commit index. This server waits until it has
//! applied that index, and the caller then reads from the local published state.
//!
//! If no leader is reachable, the read is retried until the hold timeout (`performance.rpc_hold_timeout`) expires, and
//! then fails with [`ReadFailure::NoLeader`]. Reads that arrive in the same batch can share one barrier.

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use weft_proto::v1;
use weft_raft::{RaftId, RaftRole, SavedVote};

use crate::error::{ReadFailure, read_failure};
use crate::metrics::LeaseReadOutcome;
use crate::read_index_rounds::{LeaderContactInfo, RunReadIndex};
use crate::server_core::ServerCore;

/// Minimum timeout for a step of a read, even if the overall deadline has passed.
pub(crate) const READ_STEP_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// Time to wait for the leader's reply before checking whether the leader has gone silent.
const LEADER_REPLY_GRACE: Duration = Duration::from_millis(100);
/// Minimum cluster version for lease reads. Older servers may vote immediately after a restart, and could elect another
/// leader while the lease is still valid.
const LEASE_READS_MIN_VERSION: u32 = 4;

tokio::task_local! {
    /// The shared read barrier of the current request. Cleared on first use.
    static SHARED_BARRIER: Cell<Option<SharedBarrier>>;
}

/// A read barrier shared by several requests. All of them must have arrived before the barrier starts.
#[derive(Clone)]
pub(crate) struct SharedBarrier(Arc<SharedBarrierState>);

struct SharedBarrierState {
    outcome: Shared<BoxFuture<'static, BarrierOutcome>>,
    has_begun: AtomicBool,
}

pub(crate) type BarrierOutcome = Result<LeaderContactInfo, ReadFailure>;

impl SharedBarrier {
    /// Creates a shared barrier for `server`. It starts when the first request needs it.
    pub(crate) fn of(server: Arc<ServerCore>) -> Self {
        Self::new(async move { server.barrier_alone().await })
    }

    pub(crate) fn new(outcome: impl Future<Output = BarrierOutcome> + Send + 'static) -> Self {
        Self(Arc::new(SharedBarrierState {
            outcome: outcome.boxed().shared(),
            has_begun: AtomicBool::new(false),
        }))
    }

    /// Runs `call` so that its first [`ServerCore::barrier`] uses this shared barrier. Later barriers run separately,
    /// because they must include newer writes.
    pub(crate) fn scope<F: Future>(&self, call: F) -> impl Future<Output = F::Output> + use<F> {
        SHARED_BARRIER.scope(Cell::new(Some(self.clone())), call)
    }

    /// Returns `true` if the barrier has started but not finished.
    pub(crate) fn is_pending(&self) -> bool {
        self.0.has_begun.load(Ordering::Relaxed) && self.0.outcome.peek().is_none()
    }

    /// Waits for the barrier to finish. Each request retrieves the result separately.
    pub(crate) async fn finished(&self) {
        let _ = self.outcome().await;
    }

    fn outcome(&self) -> Shared<BoxFuture<'static, BarrierOutcome>> {
        self.0.has_begun.store(true, Ordering::Relaxed);
        self.0.outcome.clone()
    }
}

impl ServerCore {
    /// Waits until this server's state includes every write that completed before this call (linearizable reads).
    pub(crate) async fn barrier(&self) -> BarrierOutcome {
        match SHARED_BARRIER.try_with(Cell::take) {
            Ok(Some(shared)) => shared.outcome().await,
            // Box the future, because it is large and most reads use a shared barrier instead.
            Ok(None) | Err(_) => Box::pin(self.barrier_alone()).await,
        }
    }

    pub(crate) async fn barrier_alone(&self) -> BarrierOutcome {
        let deadline = self.clock.monotonic() + self.hold_timeout();
        loop {
            let attempt = if self.raft.status().role == RaftRole::Leader {
                self.raft.read_index().await.map_err(read_failure)
            } else {
                let left = deadline.saturating_sub(self.clock.monotonic());
                self.read_index_rounds
                    .index(left.max(READ_STEP_TIMEOUT_MIN))
                    .await
            };
            match attempt {
                Ok(index) => {
                    let left = deadline
                        .saturating_sub(self.clock.monotonic())
                        .max(READ_STEP_TIMEOUT_MIN);
                    self.raft
                        .wait_applied(index, left)
                        .await
                        .map_err(|cause| ReadFailure::Timeout(cause.to_string()))?;
                    return Ok(self.meta());
                }
                Err(ReadFailure::Stopped(why)) => return Err(ReadFailure::Stopped(why)),
                Err(failure) if self.clock.monotonic() >= deadline => return Err(failure),
                Err(_) => self.wait_for_leader_change(deadline).await,
            }
        }
    }

    /// Starts a lease read and returns the leader's term. Returns `None` unless `performance.lease_reads` is enabled,
    /// the lease is valid and the published state is current.
    ///
    /// The result of the read is valid only if [`Self::end_lease_read`] then returns `true`.
    pub(crate) fn begin_lease_read(&self) -> Option<u64> {
        if !self.config.lease_reads
            || self.raft.status().role != RaftRole::Leader
            || self.state().cluster_version() < LEASE_READS_MIN_VERSION
        {
            return None;
        }
        let Some((term, index)) = self.raft.lease() else {
            self.metrics.lease_read(LeaseReadOutcome::Expired);
            return None;
        };
        (self.raft.applied() >= index).then_some(term)
    }

    /// Returns `true` if the lease of `term` is still valid. Call this after reading the state.
    pub(crate) fn end_lease_read(&self, term: u64) -> bool {
        let holds = self.raft.lease().is_some_and(|(now, _)| now == term);
        self.metrics.lease_read(if holds {
            LeaseReadOutcome::Answered
        } else {
            LeaseReadOutcome::Expired
        });
        holds
    }

    /// Returns the current freshness information for a stale read.
    #[must_use]
    pub(crate) fn meta(&self) -> LeaderContactInfo {
        let (known_leader, last_contact) = self.raft.leader_contact();
        let uptime = || self.clock.monotonic().saturating_sub(self.started);
        LeaderContactInfo {
            known_leader,
            last_contact: last_contact.unwrap_or_else(uptime),
        }
    }
}

/// Returns the id and saved vote of the follower that sent a request. Returns `None` if the follower has not voted or
/// runs an older version.
pub(crate) fn follower_vote(request: &v1::ReadIndexRequest) -> Option<(RaftId, SavedVote)> {
    let vote = SavedVote {
        term: request.vote_term,
        leader: request.vote_leader.parse().ok()?,
    };
    Some((request.raft_id.parse().ok()?, vote))
}

/// Returns the function that runs a follower's ReadIndex round, which sends one request to the leader for all waiting
/// reads.
pub(crate) fn read_index_from_leader(server: Weak<ServerCore>) -> RunReadIndex {
    Arc::new(move || {
        let server = server.upgrade();
        Box::pin(async move {
            let server = server.ok_or_else(stopped)?;
            // Try Raft's own query first, because an RPC costs several times as much. Fall back to the RPC if the
            // leader runs an older version or responds slowly.
            match server.raft.read_index_of_leader().await {
                Some(index) => Ok(index),
                None => call_leader(&server).await,
            }
        })
    })
}

/// Like [`read_index_from_leader`], but always uses the connection on which writes are forwarded.
pub(crate) fn confirmation_from_leader(server: Weak<ServerCore>) -> RunReadIndex {
    Arc::new(move || {
        let server = server.upgrade();
        Box::pin(async move { call_leader(&*server.ok_or_else(stopped)?).await })
    })
}

fn stopped() -> ReadFailure {
    ReadFailure::Stopped("the server is shutting down".into())
}

async fn call_leader(server: &ServerCore) -> Result<u64, ReadFailure> {
    let status = server.raft.status();
    let leader = status.leader.as_ref().ok_or(ReadFailure::NoLeader)?;
    let address = server.transport.address_of(leader);
    server.replace_suspect_channel(&address);
    let vote = server.raft.saved_vote();
    let request = v1::ReadIndexRequest {
        raft_id: status.id.to_string(),
        vote_term: vote.map_or(0, |vote| vote.term),
        vote_leader: vote.map_or_else(String::new, |vote| vote.leader.to_string()),
    };
    let silence = async {
        // Allow a grace period, because a newly elected leader has not sent anything yet and would appear silent.
        tokio::time::sleep(LEADER_REPLY_GRACE).await;
        server.raft.leader_silent().await
    };
    // All waiting reads depend on this round, so it must not wait for a deposed leader.
    let answer = tokio::select! {
        biased;
        answer = server.forwarder.read_index(&address, &request, silence) => answer,
        () = server.until_deposed(&address) => return Err(ReadFailure::NoLeader),
    };
    match answer {
        Ok(reply) if reply.leader => Ok(reply.log_index),
        Ok(reply) => {
            tracing::debug!(leader.addr = %address, error = %reply.error, "no read index");
            Err(ReadFailure::NoLeader)
        }
        Err(cause) => {
            tracing::debug!(leader.addr = %address, error = ?cause, "no read index");
            Err(ReadFailure::NoLeader)
        }
    }
}

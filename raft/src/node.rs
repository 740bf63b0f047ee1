//! One Raft node: its thread, its runtime, and the handle for the rest of the server.
//!
//! Owns: start and stop, proposals, waits.
//! Never: runs Raft work on the caller's runtime, apart from queueing and waiting.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardToLeader, InitializeError, RaftError};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::timeout;
use weft_proto::clock::Clock;

use crate::applier::ApplyProgress;
use crate::compaction;
use crate::config::RaftNodeConfig;
use crate::error::{BootstrapError, ProposeError, RaftStartError, ReadIndexError, WaitError};
use crate::heartbeats;
use crate::leadership::Leadership;
use crate::log::{LogStore, LogUsage};
use crate::metrics::{ProposalOutcome, RaftMetrics};
use crate::net::{
    AcceptorDependencies, FollowerVotes, LONG_SILENCE_HEARTBEATS, LeaderQuery, OpenraftHandle,
    PeerLinkFactory, PeerTransport, RaftAcceptor, RaftDialer, RaftStream,
};
use crate::peer::{Peer, RaftId};
use crate::proposal_batches::ProposalQueue;
use crate::proposal_permits::{ProposalPermits, ProposalPriority};
use crate::read_index::{self, LeaderReads, ReadIndexQueue, ReadRoundRunner};
use crate::runtime::{spawn, spawn_on};
use crate::snapshot::{SimulatedSnapshot, SnapshotStore};
use crate::startup;
use crate::state_machine::StateMachine;
use crate::state_machine_adapter::{MachineDependencies, StateMachineAdapter};
use crate::status::{RaftNodeStatus, SILENT_HEARTBEATS, StatusPublisher};
use crate::storage::LogAdapter;
use crate::types::{OpaqueBytes, Types};
use crate::votes::{SavedVote, VoteRecord};

/// Number of heartbeats without a reply of the quorum after which proposals in flight are reported as unknown.
const LOST_HEARTBEATS: u32 = 18;

/// A proposal that was committed and applied here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedProposal {
    pub index: u64,
    /// Reply of the state machine.
    pub reply: Bytes,
}

/// Handle of a running node, which runs until [`RaftNode::shutdown`]. Clones refer to the same node.
#[derive(Clone)]
pub struct RaftNode {
    pub(crate) inner: Arc<RaftNodeInner>,
}

pub(crate) struct RaftNodeInner {
    pub(crate) raft: OpenraftHandle,
    pub(crate) runtime: tokio::runtime::Handle,
    config: RaftNodeConfig,
    store: Arc<dyn LogStore>,
    progress: Arc<ApplyProgress>,
    acceptor: Arc<RaftAcceptor>,
    metrics: Arc<RaftMetrics>,
    clock: Arc<dyn Clock>,
    reads: ReadIndexQueue,
    leader_query: LeaderQuery,
    pub(crate) leadership: Arc<Leadership>,
    transport: Arc<PeerTransport>,
    status: watch::Receiver<Arc<RaftNodeStatus>>,
    permits: ProposalPermits,
    proposals: ProposalQueue,
    /// Number of membership changes in progress on this server.
    pub(crate) changing: AtomicUsize,
    stopping: AtomicBool,
    stop: Mutex<Option<RaftStopHandle>>,
}

struct RaftStopHandle {
    ask: oneshot::Sender<()>,
    done: oneshot::Receiver<()>,
}

impl RaftNode {
    /// Restores the newest snapshot, replays the committed log, and starts the node.
    ///
    /// Blocks meanwhile: 100,000 small keys take well under half a second. `snapshot_dir` is `None` for an in-memory
    /// node (`-dev`). The node has its own thread and runtime; the caller's futures need a tokio context with timers.
    ///
    /// Errors: [`RaftStartError`]; nothing on disk was changed.
    pub fn start(
        config: RaftNodeConfig,
        store: Arc<dyn LogStore>,
        snapshot_dir: Option<PathBuf>,
        machine: impl StateMachine,
        dialer: Arc<dyn RaftDialer>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, RaftStartError> {
        let snapshots = || SnapshotStore::open(snapshot_dir);
        RaftNodeStartup::prepare(config, store, snapshots, machine, dialer, clock)?.run()
    }

    /// As [`Self::start`], in a simulation: the caller is a task of a [`crate::simulation::SimulatedProcess`], and the
    /// node runs in that process instead of a thread.
    pub async fn start_simulated(
        config: RaftNodeConfig,
        store: Arc<dyn LogStore>,
        snapshot: SimulatedSnapshot,
        machine: impl StateMachine,
        dialer: Arc<dyn RaftDialer>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, RaftStartError> {
        let snapshots = || Ok(SnapshotStore::simulated(snapshot));
        let startup = RaftNodeStartup::prepare(config, store, snapshots, machine, dialer, clock)?;
        let (ask, requests) = oneshot::channel();
        let (finished, done) = oneshot::channel();
        let node = startup.build(RaftStopHandle { ask, done }).await?;
        let raft = node.inner.raft.clone();
        spawn(async move {
            requests.await.ok();
            raft.shutdown().await.ok();
            finished.send(()).ok();
        });
        Ok(node)
    }

    /// Forms a new cluster with `peers` as voters, which must include this server.
    ///
    /// Errors: [`BootstrapError::AlreadyInitialized`] if this server has a log or has voted.
    pub async fn bootstrap(&self, peers: Vec<Peer>) -> Result<(), BootstrapError> {
        let members: std::collections::BTreeMap<_, _> = peers
            .into_iter()
            .map(|peer| (peer.id, peer.into_node()))
            .collect();
        match self.inner.raft.initialize(members).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                Err(BootstrapError::AlreadyInitialized)
            }
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(BootstrapError::NotAMember)
            }
            Err(RaftError::Fatal(fatal)) => Err(BootstrapError::Stopped(fatal.to_string())),
        }
    }

    /// Whether this server belongs to a cluster, which is the case if it has a log or has voted.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        let state = self.inner.store.state();
        state.last.is_some() || state.purged.is_some() || state.vote.is_some()
    }

    /// Proposes `body` with ordinary priority, and waits until it is applied on this server.
    ///
    /// Errors: [`ProposeError`]; after [`ProposeError::Unknown`] the proposal may still take effect.
    pub async fn propose(&self, body: Bytes) -> Result<AppliedProposal, ProposeError> {
        self.propose_with(body, ProposalPriority::Ordinary).await
    }

    /// As [`Self::propose`]. `priority` matters only when too many proposals are in flight.
    pub async fn propose_with(
        &self,
        body: Bytes,
        priority: ProposalPriority,
    ) -> Result<AppliedProposal, ProposeError> {
        let inner = &self.inner;
        let start = inner.clock.monotonic();
        let result = inner.propose(body, priority).await;
        let took = inner.clock.monotonic().saturating_sub(start);
        inner.metrics.proposal(outcome(&result), took);
        result
    }

    /// Called on the leader when a client of a follower waits for a write: sends commit indexes immediately for the
    /// next 20 ms, instead of with the next entries.
    pub fn expedite_commits(&self) {
        self.inner.transport.expedite_commits();
    }

    /// Confirms with a quorum that this server leads, and returns the index up to which a linearizable read must wait.
    ///
    /// Concurrent reads share a confirmation round; a round serves only reads that arrived before it started. Wait for
    /// the index with [`Self::wait_applied`] on any server.
    ///
    /// Errors: [`ReadIndexError`]; all are safe to retry.
    pub async fn read_index(&self) -> Result<u64, ReadIndexError> {
        self.read_index_with(None).await
    }

    /// As [`Self::read_index`], for reads that wait on `follower`. `vote` is what [`Self::saved_vote`] returned there
    /// after these reads had arrived: among three servers, it makes a quorum with this server's own, and no request is
    /// needed.
    pub async fn read_index_for(
        &self,
        follower: RaftId,
        vote: SavedVote,
    ) -> Result<u64, ReadIndexError> {
        self.read_index_with(Some((follower, vote))).await
    }

    async fn read_index_with(
        &self,
        follower: Option<(RaftId, SavedVote)>,
    ) -> Result<u64, ReadIndexError> {
        let leadership = &self.inner.leadership;
        if let Some(index) = leadership.read_index_without_request(follower) {
            self.inner.metrics.read_round(1);
            return Ok(index);
        }
        // The round in progress when the read arrived, and its own.
        let limit = self.inner.config.read_timeout * 2;
        let index = self.inner.reads.index();
        let index = self
            .inner
            .while_quorum_responds(index, limit, SILENT_HEARTBEATS);
        // Without a quorum, the other servers have a new leader by now, or none; the caller can look for it.
        index.await.unwrap_or(Err(ReadIndexError::Timeout))
    }

    /// On a follower: asks the leader for the index that a linearizable read waits for, after this call. `None`: the
    /// leader is unknown, has an older version, or has not answered soon.
    pub async fn read_index_of_leader(&self) -> Option<u64> {
        let leader = self.status().leader.clone()?;
        let vote = self.saved_vote()?;
        self.inner.leader_query.read_index(leader, vote).await
    }

    /// The server for which this one has voted last.
    #[must_use]
    pub fn saved_vote(&self) -> Option<SavedVote> {
        self.inner.leadership.votes.saved()
    }

    /// For reads without a confirmation: the term of this leader while its lease holds, and the index for which the
    /// read waits. The read calls this again after it has read the state, and is valid only if the term is still the
    /// same.
    ///
    /// The lease relies on the monotonic clock, which stands still while a hypervisor has paused the machine.
    #[must_use]
    pub fn lease(&self) -> Option<(u64, u64)> {
        self.inner.leadership.lease()
    }

    /// Waits until entry `index` is applied here.
    ///
    /// Errors: [`WaitError::Timeout`] after `time_limit`.
    pub async fn wait_applied(&self, index: u64, time_limit: Duration) -> Result<(), WaitError> {
        let progress = &self.inner.progress;
        if progress.applied_next() > index {
            return Ok(());
        }
        let mut applied = progress.watch_applied_next();
        match timeout(time_limit, applied.wait_for(|next| *next > index)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(WaitError::Stopped("shut down".into())),
            Err(_) => Err(WaitError::Timeout {
                after: time_limit,
                applied: progress.applied_next().saturating_sub(1),
                wanted: index,
            }),
        }
    }

    /// Waits until everything in this server's log at its start is known to be committed and applied, so that no read
    /// returns older data than a read before the restart.
    ///
    /// Errors: [`WaitError::Timeout`]; without a leader this cannot be determined.
    pub async fn wait_recovered(&self, time_limit: Duration) -> Result<(), WaitError> {
        let raft = self.inner.raft.clone();
        let waiting = spawn_on(&self.inner.runtime, async move {
            raft.wait_for_recovery(Some(time_limit)).await
        });
        match waiting.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(openraft::metrics::WaitError::Timeout(..))) => {
                let status = self.status();
                Err(WaitError::Timeout {
                    after: time_limit,
                    applied: status.applied,
                    wanted: status.last_log,
                })
            }
            Ok(Err(other)) => Err(WaitError::Stopped(other.to_string())),
            Err(_) => Err(WaitError::Stopped("shut down".into())),
        }
    }

    /// The latest status, at most two heartbeats old. Cheap.
    #[must_use]
    pub fn status(&self) -> Arc<RaftNodeStatus> {
        self.inner.status.borrow().clone()
    }

    /// Subscribes to the status. A change of role, term, leader or membership wakes subscribers immediately, and a
    /// snapshot or purge soon. Other indexes and times of contact change without waking them.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<RaftNodeStatus>> {
        self.inner.status.clone()
    }

    /// The last applied index; 0 before the first.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.inner.progress.applied_next().saturating_sub(1)
    }

    /// Term of the last log entry; 0 if there has never been one.
    #[must_use]
    pub fn last_log_term(&self) -> u64 {
        let state = self.inner.store.state();
        state.last.or(state.purged).map_or(0, |last| last.term)
    }

    /// Time since the last contact with the leader: 0 on a leader that has a quorum, `None` if there was none.
    #[must_use]
    pub fn last_contact(&self) -> Option<Duration> {
        self.leader_contact().1
    }

    /// Whether a leader is known, and [`Self::last_contact`]. Every read calls this, so the status is not cloned.
    #[must_use]
    pub fn leader_contact(&self) -> (bool, Option<Duration>) {
        let status = self.inner.status.borrow();
        let is_known = status.leader.is_some();
        let last_contact = match status.is_leader() {
            true if is_known => Some(Duration::ZERO),
            // A leader that is cut off does not know what the others have changed since.
            true => Some(status.quorum_silence()),
            false => self.inner.acceptor.since_leader_contact(),
        };
        (is_known, last_contact)
    }

    /// Whether this follower has had no contact with its leader for this many heartbeats.
    #[must_use]
    pub fn is_leader_silent(&self, heartbeats: u32) -> bool {
        self.inner.leader_silence() >= self.inner.config.heartbeat_scaled() * heartbeats
    }

    /// Waits until this follower has had no contact with its leader for five heartbeats; returns the time since the last
    /// one.
    pub async fn leader_silent(&self) -> Duration {
        let limit = self.inner.config.heartbeat_scaled() * LONG_SILENCE_HEARTBEATS;
        loop {
            let silence = self.inner.leader_silence();
            let left = limit.saturating_sub(silence);
            if left.is_zero() {
                return silence;
            }
            tokio::time::sleep(left).await;
        }
    }

    /// Time since the start of the last silence of at least five heartbeats that ended with contact to a leader.
    /// Connections to the leader that are older may be dead, since its heartbeats may use another route now.
    #[must_use]
    pub fn since_leader_silence_began(&self) -> Option<Duration> {
        self.inner.acceptor.since_silence_began()
    }

    /// Builds a snapshot now and returns the index it covers.
    ///
    /// Errors: [`WaitError`] if it is not complete within ten minutes or Raft has stopped.
    pub async fn snapshot(&self) -> Result<u64, WaitError> {
        const TIME_LIMIT: Duration = Duration::from_mins(10);
        /// Raft ignores the request while it builds a snapshot, which may cover less.
        const REPEAT_AFTER: Duration = Duration::from_secs(1);
        let wanted = self.applied();
        let raft = self.inner.raft.clone();
        let building = spawn_on(&self.inner.runtime, async move {
            let covers = |metrics: &crate::status::OpenraftMetrics| {
                metrics.snapshot.is_some_and(|id| id.index >= wanted)
            };
            let mut waited = Duration::ZERO;
            while waited < TIME_LIMIT {
                raft.trigger()
                    .snapshot()
                    .await
                    .map_err(|fatal| WaitError::Stopped(fatal.to_string()))?;
                let progress = raft.wait(Some(REPEAT_AFTER));
                match progress.metrics(covers, "snapshot").await {
                    Ok(metrics) => return Ok(metrics.snapshot.map_or(0, |id| id.index)),
                    Err(openraft::metrics::WaitError::Timeout(..)) => waited += REPEAT_AFTER,
                    Err(other) => return Err(WaitError::Stopped(other.to_string())),
                }
            }
            Err(WaitError::Timeout {
                after: TIME_LIMIT,
                applied: wanted,
                wanted,
            })
        });
        building
            .await
            .unwrap_or_else(|_| Err(WaitError::Stopped("shut down".into())))
    }

    /// Runs `work` on the Raft runtime, so that load on the caller's runtime cannot delay it.
    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        spawn_on(&self.inner.runtime, work);
    }

    /// Serves an accepted Raft connection (after TLS and the type byte) on the Raft runtime.
    pub fn serve(&self, stream: Box<dyn RaftStream>) {
        let acceptor = self.inner.acceptor.clone();
        spawn_on(&self.inner.runtime, acceptor.serve(stream));
    }

    /// Sets the servers in this cluster's gossip pool. They may connect even if this server does not know yet that they
    /// are members.
    pub fn set_pool(&self, servers: std::collections::BTreeSet<crate::peer::RaftId>) {
        self.inner.acceptor.gate.set_pool(servers);
    }

    /// Size of the log on disk and in entries.
    #[must_use]
    pub fn log_usage(&self) -> LogUsage {
        self.inner.store.usage()
    }

    /// This node's metrics; register them once.
    #[must_use]
    pub fn metrics(&self) -> Arc<RaftMetrics> {
        self.inner.metrics.clone()
    }

    /// Stops the node. Proposals in flight end as unknown. Further calls return immediately.
    ///
    /// The log store, and with it the lock on its directory, is released with the last handle.
    pub async fn shutdown(&self) {
        self.inner.stopping.store(true, Ordering::Relaxed);
        let Some(stop) = self.inner.stop.lock().take() else {
            return;
        };
        // An error means that the thread has already ended.
        stop.ask.send(()).ok();
        stop.done.await.ok();
    }
}

impl RaftNodeInner {
    async fn propose(
        &self,
        body: Bytes,
        priority: ProposalPriority,
    ) -> Result<AppliedProposal, ProposeError> {
        let limit_bytes = self.config.proposal_max_bytes;
        if body.len() > limit_bytes {
            return Err(ProposeError::TooLarge {
                size_bytes: body.len(),
                limit_bytes,
            });
        }
        if let Some(why) = self.stopped() {
            return Err(ProposeError::Stopped(why));
        }
        let _permit = self.permits.take(body.len(), priority)?;
        self.wait_quorum_contact().await?;
        let write = self.proposals.write(OpaqueBytes(body));
        let limit = self.config.proposal_timeout;
        let written = self.while_quorum_responds(write, limit, LOST_HEARTBEATS);
        let written = written.await.map_err(|error| {
            ProposeError::Unknown(match error {
                QuorumWaitError::QuorumLost => {
                    "this leader lost its quorum; the other servers may have a new leader".into()
                }
                QuorumWaitError::TimedOut => {
                    format!("not applied within {limit:?} (raft proposal_timeout)")
                }
            })
        })?;
        match written {
            Some(Ok(written)) => Ok(AppliedProposal {
                index: written.log_id.index,
                reply: written.data.0,
            }),
            Some(Err(ClientWriteError::ForwardToLeader(forward))) => Err(ProposeError::NotLeader {
                leader: self.other_leader(forward),
            }),
            // For example, a new leader has replaced the entry in this server's log. Another server may still have it,
            // and commit it if it becomes the leader.
            Some(Err(error)) => Err(ProposeError::Unknown(error.to_string())),
            None => Err(ProposeError::Unknown(format!(
                "raft stopped during the proposal: {}",
                self.stopped().as_deref().unwrap_or("see the server's log")
            ))),
        }
    }

    /// Waits for an answer for at most `limit`, and no longer than this leader has contact with its quorum, give or take
    /// `heartbeats`. Both limits share one timer, because a leader has hundreds of proposals and reads in flight.
    async fn while_quorum_responds<T>(
        &self,
        answer: impl Future<Output = T>,
        limit: Duration,
        heartbeats: u32,
    ) -> Result<T, QuorumWaitError> {
        let heartbeat = self.config.heartbeat_scaled();
        let mut waited = Duration::ZERO;
        tokio::pin!(answer);
        while waited < limit {
            let silence = self.status.borrow().quorum_silence();
            let left = (heartbeat * heartbeats).saturating_sub(silence);
            if left.is_zero() && !waited.is_zero() {
                return Err(QuorumWaitError::QuorumLost);
            }
            // At least a heartbeat, so that the calls of a healthy leader complete before the first check.
            let pause = left.max(heartbeat).min(limit - waited);
            if let Ok(answer) = timeout(pause, &mut answer).await {
                return Ok(answer);
            }
            waited += pause;
        }
        Err(QuorumWaitError::TimedOut)
    }

    /// Waits for contact with a quorum. Entries that a leader writes without one can only end as unknown, so none are
    /// written before.
    async fn wait_quorum_contact(&self) -> Result<(), ProposeError> {
        let heartbeat = self.config.heartbeat_scaled();
        let answers = |status: &Arc<RaftNodeStatus>| status.is_quorum_responding(heartbeat);
        if answers(&self.status.borrow()) {
            return Ok(());
        }
        let mut status = self.status.clone();
        match timeout(heartbeat * SILENT_HEARTBEATS, status.wait_for(answers)).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(ProposeError::NotLeader { leader: None }),
        }
    }

    /// Time since the last contact with a leader; `Duration::MAX` if there was none.
    fn leader_silence(&self) -> Duration {
        let last_contact = self.acceptor.since_leader_contact();
        last_contact.unwrap_or(Duration::MAX)
    }

    /// The leader to forward to, unless it is this server: a leader without a quorum must not redirect clients to
    /// itself.
    pub(crate) fn other_leader(&self, forward: ForwardToLeader<Types>) -> Option<Peer> {
        read_index::leader_of(forward).filter(|peer| peer.id != self.config.id)
    }

    fn stopped(&self) -> Option<String> {
        if self.stopping.load(Ordering::Relaxed) {
            return Some("shut down".into());
        }
        self.status.borrow().fatal.clone()
    }
}

/// Why an answer was no longer waited for.
enum QuorumWaitError {
    QuorumLost,
    TimedOut,
}

fn outcome(result: &Result<AppliedProposal, ProposeError>) -> ProposalOutcome {
    match result {
        Ok(_) => ProposalOutcome::Applied,
        Err(ProposeError::NotLeader { .. }) => ProposalOutcome::NotLeader,
        Err(ProposeError::Unknown(_)) => ProposalOutcome::Unknown,
        Err(ProposeError::Overloaded { .. }) => ProposalOutcome::Overloaded,
        Err(ProposeError::TooLarge { .. }) => ProposalOutcome::TooLarge,
        Err(ProposeError::Stopped(_)) => ProposalOutcome::Stopped,
    }
}

fn cannot(what: &'static str) -> impl FnOnce(io::Error) -> RaftStartError {
    move |cause| RaftStartError::Io {
        what: what.to_owned(),
        cause,
    }
}

/// Components for the Raft thread.
struct RaftNodeStartup {
    /// The caller's runtime. Its reads are confirmed there, because a read that changes threads costs twice as much.
    reads_on: Option<tokio::runtime::Handle>,
    config: RaftNodeConfig,
    openraft_config: openraft::Config,
    store: Arc<dyn LogStore>,
    snapshots: Arc<SnapshotStore>,
    machine: StateMachineAdapter,
    progress: Arc<ApplyProgress>,
    metrics: Arc<RaftMetrics>,
    clock: Arc<dyn Clock>,
    transport: Arc<PeerTransport>,
}

impl RaftNodeStartup {
    /// Restores the newest snapshot, and replays the committed log.
    fn prepare(
        config: RaftNodeConfig,
        store: Arc<dyn LogStore>,
        open_snapshots: impl FnOnce() -> io::Result<SnapshotStore>,
        mut machine: impl StateMachine,
        dialer: Arc<dyn RaftDialer>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, RaftStartError> {
        let openraft_config = config.to_openraft()?;
        let snapshots = open_snapshots().map_err(cannot("open the snapshots"))?;
        let snapshots = Arc::new(snapshots);
        let recovered = startup::recover(store.as_ref(), &snapshots, &mut machine)?;
        let applied_next = recovered.applied.as_ref().map_or(0, |id| id.index + 1);
        let progress = Arc::new(ApplyProgress::new(
            applied_next,
            recovered.bytes_since_snapshot,
        ));
        let metrics = Arc::new(RaftMetrics::new());
        let shared = MachineDependencies {
            snapshots: snapshots.clone(),
            progress: progress.clone(),
            metrics: metrics.clone(),
            clock: clock.clone(),
        };
        let machine =
            StateMachineAdapter::start(machine, recovered.applied, recovered.membership, shared)
                .map_err(cannot("start the apply thread"))?;
        let transport = PeerTransport::new(&config, dialer);
        Ok(Self {
            reads_on: tokio::runtime::Handle::try_current().ok(),
            config,
            openraft_config,
            store,
            snapshots,
            machine,
            progress,
            metrics,
            clock,
            transport,
        })
    }

    fn run(self) -> Result<RaftNode, RaftStartError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(cannot("build the raft runtime"))?;
        let (started, node) = std::sync::mpsc::sync_channel(1);
        let (finished, done) = oneshot::channel();
        let thread = move || {
            let (ask, requests) = oneshot::channel();
            runtime.block_on(async move {
                let stop = RaftStopHandle { ask, done };
                let store = Arc::clone(&self.store);
                let node = self.build(stop).await;
                let raft = node.as_ref().ok().map(|node| node.inner.raft.clone());
                // `start` waits for this result.
                started.send(node).ok();
                let Some(raft) = raft else { return };
                // The sender was used or dropped: stop in both cases.
                requests.await.ok();
                store.stop_waiting();
                raft.shutdown().await.ok();
            });
            runtime.shutdown_timeout(Duration::from_secs(1));
            finished.send(()).ok();
        };
        std::thread::Builder::new()
            .name("weft-raft".into())
            .spawn(thread)
            .map_err(cannot("start the raft thread"))?;
        node.recv()
            .unwrap_or_else(|_| Err(RaftStartError::Raft("the raft thread panicked".into())))
    }

    async fn build(self, stop: RaftStopHandle) -> Result<RaftNode, RaftStartError> {
        let config = self.config;
        let store = self.store;
        let clock = self.clock;
        let transport = self.transport;
        let metrics = self.metrics;
        let progress = self.progress;
        let log = LogAdapter::new(
            store.clone(),
            config.payload_max_bytes,
            metrics.clone(),
            clock.clone(),
            transport.elections.clone(),
        );
        let factory = PeerLinkFactory(transport.clone());
        // Before openraft, which may vote at once.
        let votes = Arc::new(VoteRecord::new(&config, store.clone()));
        let openraft_config = Arc::new(self.openraft_config);
        let raft = OpenraftHandle::new(config.id, openraft_config, factory, log, self.machine)
            .await
            .map_err(|fatal| RaftStartError::Raft(fatal.to_string()))?;
        let leadership = Arc::new(Leadership {
            id: config.id,
            raft: raft.clone(),
            votes: votes.clone(),
            progress: progress.clone(),
            transport: transport.clone(),
        });
        let (reads, waiting) = ReadIndexQueue::new();
        let leader_reads = LeaderReads {
            leadership: Arc::downgrade(&leadership),
            queue: reads.clone(),
            metrics: metrics.clone(),
        };
        let dependencies = AcceptorDependencies {
            raft: raft.clone(),
            votes,
            read_index: leader_reads.into_source(),
            snapshots: self.snapshots.clone(),
            metrics: metrics.clone(),
            clock: clock.clone(),
            transport: transport.clone(),
        };
        let acceptor = Arc::new(RaftAcceptor::new(&config, dependencies));
        let (publish, status) = watch::channel(Arc::new(RaftNodeStatus {
            id: config.id,
            ..RaftNodeStatus::default()
        }));
        let publisher = StatusPublisher {
            raft: raft.clone(),
            to: publish,
            acceptor: acceptor.clone(),
            transport: transport.clone(),
            metrics: metrics.clone(),
            every: config.heartbeat_scaled(),
        };
        spawn(publisher.run());
        let rounds = ReadRoundRunner {
            raft: raft.clone(),
            leadership: Arc::downgrade(&leadership),
            followers: FollowerVotes::new(transport.clone(), &config),
            metrics: metrics.clone(),
            time_limit: config.read_timeout,
        };
        let reads_on = self
            .reads_on
            .unwrap_or_else(tokio::runtime::Handle::current);
        spawn_on(&reads_on, rounds.serve(waiting));
        let heartbeat = config.heartbeat_scaled() / if config.renews_read_lease { 2 } else { 1 };
        spawn(heartbeats::run(raft.clone(), status.clone(), heartbeat));
        spawn(compaction::compact_until_stopped(
            raft.clone(),
            config.clone(),
            store.clone(),
            self.snapshots,
            progress.clone(),
        ));
        elect_only_voter(&raft, &config).await;
        let (proposals, batcher) = ProposalQueue::new();
        spawn(batcher.run(raft.clone()));
        let permits = ProposalPermits::new(config.proposals_max);
        let leader_query = LeaderQuery::new(transport.clone(), &config);
        let inner = RaftNodeInner {
            raft,
            runtime: tokio::runtime::Handle::current(),
            config,
            store,
            progress,
            acceptor,
            metrics,
            clock,
            transport,
            reads,
            leader_query,
            leadership,
            status,
            permits,
            proposals,
            changing: AtomicUsize::new(0),
            stopping: AtomicBool::new(false),
            stop: Mutex::new(Some(stop)),
        };
        Ok(RaftNode {
            inner: Arc::new(inner),
        })
    }
}

/// Starts an election immediately if this server is the only voter: there is no other server to wait for.
async fn elect_only_voter(raft: &OpenraftHandle, config: &RaftNodeConfig) {
    let alone = raft
        .with_raft_state(|state| {
            let membership = state.membership_state.effective().membership().clone();
            membership.voter_ids().collect::<Vec<_>>()
        })
        .await
        .is_ok_and(|voters| voters == [config.id]);
    if alone {
        // An error means that Raft has stopped; the status has the reason.
        raft.trigger().elect(false).await.ok();
    }
}

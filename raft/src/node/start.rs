//! Starts a node: recovers its state, builds its components and spawns its thread and background tasks.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use weft_proto::clock::Clock;

use super::{RaftNode, RaftNodeInner, RaftStopHandle};
use crate::applier::ApplyProgress;
use crate::compaction;
use crate::config::RaftNodeConfig;
use crate::error::RaftStartError;
use crate::heartbeats;
use crate::leadership::Leadership;
use crate::log::LogStore;
use crate::metrics::RaftMetrics;
use crate::net::{
    AcceptorDependencies, FollowerVotes, LeaderQuery, OpenraftHandle, PeerLinkFactory,
    PeerTransport, RaftAcceptor, RaftDialer,
};
use crate::proposal_batches::ProposalQueue;
use crate::proposal_permits::ProposalPermits;
use crate::read_index::{LeaderReads, ReadIndexQueue, ReadRoundRunner};
use crate::runtime::{spawn, spawn_on};
use crate::snapshot::{SimulatedSnapshot, SnapshotStore};
use crate::startup;
use crate::state_machine::StateMachine;
use crate::state_machine_adapter::{MachineDependencies, StateMachineAdapter};
use crate::status::{RaftNodeStatus, StatusPublisher};
use crate::storage::LogAdapter;
use crate::votes::VoteRecord;

impl RaftNode {
    /// Restores the newest snapshot, replays the committed log, and starts the node.
    ///
    /// Blocks until recovery is complete, which takes well under half a second for 100,000 small keys. `snapshot_dir`
    /// is `None` for an in-memory node (`-dev`). The node runs on a dedicated thread and runtime, but its async methods
    /// must be called from a tokio runtime with timers enabled.
    ///
    /// On failure, returns a [`RaftStartError`] and leaves the data on disk unchanged.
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

    /// Like [`Self::start`], but for simulations. Must be called from a task of a
    /// [`crate::simulation::SimulatedProcess`]. The node runs in that process instead of on a thread.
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
        let (stop_tx, requests) = oneshot::channel();
        let (finished, done) = oneshot::channel();
        let node = startup.build(RaftStopHandle { stop_tx, done }).await?;
        let raft = node.inner.raft.clone();
        spawn(async move {
            requests.await.ok();
            raft.shutdown().await.ok();
            finished.send(()).ok();
        });
        Ok(node)
    }
}

fn start_error(what: &'static str) -> impl FnOnce(io::Error) -> RaftStartError {
    move |cause| RaftStartError::Io {
        what: what.to_owned(),
        cause,
    }
}

/// Components that are prepared on the caller's thread and then moved to the Raft thread.
struct RaftNodeStartup {
    /// The caller's runtime, on which leadership confirmations for reads are run. Switching to the Raft thread would
    /// double the cost of a read.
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
        let snapshots = open_snapshots().map_err(start_error("open the snapshots"))?;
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
                .map_err(start_error("start the apply thread"))?;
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
            .map_err(start_error("build the raft runtime"))?;
        let (started, node) = std::sync::mpsc::sync_channel(1);
        let (finished, done) = oneshot::channel();
        let thread = move || {
            let (stop_tx, requests) = oneshot::channel();
            runtime.block_on(async move {
                let stop = RaftStopHandle { stop_tx, done };
                let store = Arc::clone(&self.store);
                let node = self.build(stop).await;
                let raft = node.as_ref().ok().map(|node| node.inner.raft.clone());
                // Send the startup result to `start`, which is blocked waiting for it.
                started.send(node).ok();
                let Some(raft) = raft else { return };
                // Shut down when a stop is requested or the sender is dropped.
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
            .map_err(start_error("start the raft thread"))?;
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
        // Read the saved vote before starting openraft, which may vote immediately.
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

/// Starts an election immediately if this server is the only voter, instead of waiting for the election timeout.
async fn elect_only_voter(raft: &OpenraftHandle, config: &RaftNodeConfig) {
    let alone = raft
        .with_raft_state(|state| {
            let membership = state.membership_state.effective().membership().clone();
            membership.voter_ids().collect::<Vec<_>>()
        })
        .await
        .is_ok_and(|voters| voters == [config.id]);
    if alone {
        // An error means that Raft has stopped. The reason is reported through the status.
        raft.trigger().elect(false).await.ok();
    }
}

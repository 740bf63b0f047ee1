//! A simulated server, which connects the real Raft node and catalog to a simulated disk, clock and network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use tokio::time::{Instant, sleep};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_raft::log::disk::fault::FaultDisk;
use weft_raft::simulation::SimulatedProcess;
use weft_raft::{Peer, RaftId, RaftNode, RaftNodeConfig, SimulatedSnapshot};
use weft_server::simulation::{CatalogReplica, ReadIndexSender, ReplicaDuties, ReplicaReads};

use super::gossip::GossipPool;
use super::log::SimulatedLog;
use super::network::{SimulatedDialer, SimulatedNetwork};

/// Datacenter name. Must match `agent::config`.
const DATACENTER: &str = "dc1";
/// Wall-clock time at the start of each run, in milliseconds.
const WALL_START_MILLIS: u64 = 1_800_000_000_000;
/// Timeout for a follower's read index request.
const READ_INDEX_LIMIT: Duration = Duration::from_secs(1);

/// Snapshot threshold, and the number of log entries retained after a snapshot. Both are low, so that a server that was
/// down for a few seconds must catch up from a snapshot.
const SNAPSHOT_ENTRIES: u64 = 400;
const TRAILING_ENTRIES: u64 = 256;

const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

/// Server state that survives a process restart.
#[derive(Clone, Default)]
pub(super) struct ServerDisk {
    pub(super) log: FaultDisk,
    pub(super) snapshot: SimulatedSnapshot,
    /// Extra latency added to each sync, in milliseconds.
    pub(super) sync_delay: Arc<AtomicU64>,
    /// Skew of the machine's wall clock, in milliseconds.
    pub(super) clock_error: Arc<AtomicI64>,
}

/// A running server. Clones refer to the same process.
#[derive(Clone)]
pub(super) struct SimulatedServer {
    pub(super) process: SimulatedProcess,
    pub(super) raft: RaftNode,
    pub(super) catalog: CatalogReplica,
    pub(super) reads: Arc<ReplicaReads>,
}

/// Returns the Raft peer record of server `number`.
pub(super) fn peer(number: u64) -> Peer {
    let id = 0xa000 + u128::from(number);
    Peer {
        id: RaftId::from_slice(&id.to_be_bytes()).unwrap_or_default(),
        name: format!("server-{number}"),
        address: format!("10.0.0.{number}:8300"),
        public_key: Bytes::from_static(b"key"),
    }
}

/// Returns a server's number, parsed from its address.
pub(super) fn number_of(peer: &Peer) -> Option<u64> {
    let number = peer.address.strip_prefix("10.0.0.")?;
    number.strip_suffix(":8300")?.parse().ok()
}

/// Returns the gossip tags that identify server `number` to other machines.
pub(super) fn server_tags(number: u64) -> [(&'static str, String); 3] {
    [
        ("role", "consul".to_owned()),
        ("port", "8300".to_owned()),
        ("raft_id", peer(number).id.to_string()),
    ]
}

impl SimulatedServer {
    /// Starts server `number` in `process`, with the data on `disk`. `begun` is the start time of the simulation.
    ///
    /// Returns a description of the cause if startup fails.
    pub(super) async fn start(
        number: u64,
        process: SimulatedProcess,
        disk: ServerDisk,
        network: SimulatedNetwork,
        gossip: GossipPool,
        begun: Instant,
        seed: u64,
    ) -> Result<Self, String> {
        let clock: Arc<dyn Clock> = Arc::new(SimulatedClock {
            error: disk.clock_error.clone(),
            ..SimulatedClock::start(begun)
        });
        let server = process.clone();
        let starting = process.spawn(async move {
            let log = SimulatedLog::open(disk.log, clock.clone());
            let log = Arc::new(log.map_err(|cause| cause.to_string())?);
            server.spawn(log.clone().write_back(seed, disk.sync_delay));
            let mut config = RaftNodeConfig::new(peer(number).id, DATACENTER);
            config.snapshot_entries = SNAPSHOT_ENTRIES;
            config.snapshot_interval = Duration::ZERO;
            config.trailing_entries = TRAILING_ENTRIES;
            let (catalog, machine) = CatalogReplica::new(clock.clone());
            let dialer = Arc::new(SimulatedDialer::new(number, network.clone()));
            let snapshot = disk.snapshot;
            let raft = RaftNode::start_simulated(config, log, snapshot, machine, dialer, clock);
            let raft = raft.await.map_err(|cause| cause.to_string())?;
            let ask_leader = read_index_sender(number, network.clone());
            let reads = ReplicaReads::new(raft.clone(), server.clone(), ask_leader);
            let started = Self {
                process: server,
                raft,
                catalog,
                reads: Arc::new(reads),
            };
            started
                .process
                .spawn(watch_clock(number, started.clone(), network));
            let duty = perform_duties(number, started.clone(), gossip);
            started.process.spawn(duty);
            Ok::<_, String>(started)
        });
        let started = starting.await.unwrap_or_else(|end| Err(end.to_string()));
        started.map_err(|cause| format!("server {number} did not start: {cause}"))
    }
}

/// Returns a function that forwards a follower's read index requests to the leader, which handles them like a real
/// server.
fn read_index_sender(from: u64, network: SimulatedNetwork) -> ReadIndexSender {
    Arc::new(move |query| {
        let network = network.clone();
        async move {
            let to = number_of(&query.leader)?;
            let reply = network.call(from, to, READ_INDEX_LIMIT, move |leader| async move {
                leader.raft.expedite_commits();
                match query.vote {
                    Some(vote) => leader.raft.read_index_for(query.follower, vote).await,
                    None => leader.raft.read_index().await,
                }
            });
            reply.await.ok()?.ok()
        }
        .boxed()
    })
}

/// Runs the leader's duties while this server is the leader: syncs node liveness to the catalog and expires sessions.
async fn perform_duties(number: u64, server: SimulatedServer, gossip: GossipPool) {
    let mut duties = ReplicaDuties::new(server.catalog.clone());
    loop {
        sleep(ReplicaDuties::INTERVAL).await;
        let (members, removed) = gossip.members(number);
        duties
            .perform(&server.raft, &members, &removed, DATACENTER)
            .await;
    }
}

/// Periodically compares the voters' clocks, and transfers leadership away if this server's clock is skewed.
async fn watch_clock(number: u64, server: SimulatedServer, network: SimulatedNetwork) {
    loop {
        sleep(CLOCK_INTERVAL).await;
        let status = server.raft.status();
        let mut hellos = BTreeMap::new();
        for voter in status.other_members().filter(|member| member.voter) {
            let to = number_of(&voter.peer).unwrap_or_default();
            let hello = network.call(number, to, CLOCK_INTERVAL, |other| async move {
                other.catalog.hello()
            });
            hellos.extend(hello.await.map(|hello| (voter.peer.id, hello)));
        }
        if let Some(successor) = server.catalog.compare_clocks(&status, &hellos) {
            server.raft.transfer_leader(Some(successor)).await.ok();
        }
    }
}

/// The clocks of one machine.
pub(super) struct SimulatedClock {
    booted: Instant,
    error: Arc<AtomicI64>,
    begun: Instant,
}

impl SimulatedClock {
    /// Creates the clocks for a process that starts now. `begun` is the start time of the simulation.
    pub(super) fn start(begun: Instant) -> Self {
        let booted = Instant::now();
        Self {
            booted,
            begun,
            error: Arc::default(),
        }
    }
}

impl Clock for SimulatedClock {
    fn monotonic(&self) -> Duration {
        self.booted.elapsed()
    }

    fn wall(&self) -> UnixMillis {
        let passed = u64::try_from(self.begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        UnixMillis(
            WALL_START_MILLIS
                .saturating_add(passed)
                .saturating_add_signed(self.error.load(Ordering::Relaxed)),
        )
    }
}

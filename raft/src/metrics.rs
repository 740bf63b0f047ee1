//! The `weft_raft_*` metrics of a Raft node. They are exported through the agent's registry.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Result of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ProposalOutcome {
    Applied,
    NotLeader,
    Unknown,
    Overloaded,
    TooLarge,
    Stopped,
}

impl EncodeLabelValue for ProposalOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        let word = match self {
            Self::Applied => "applied",
            Self::NotLeader => "not_leader",
            Self::Unknown => "unknown",
            Self::Overloaded => "overloaded",
            Self::TooLarge => "too_large",
            Self::Stopped => "stopped",
        };
        word.encode(encoder)
    }
}

/// Type of a request from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum PeerRequestKind {
    Append,
    Heartbeat,
    Vote,
    PreVote,
    TransferLeader,
    Snapshot,
}

impl EncodeLabelValue for PeerRequestKind {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        let word = match self {
            Self::Append => "append",
            Self::Heartbeat => "heartbeat",
            Self::Vote => "vote",
            Self::PreVote => "pre_vote",
            Self::TransferLeader => "transfer_leader",
            Self::Snapshot => "snapshot",
        };
        word.encode(encoder)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    outcome: ProposalOutcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRole {
    role: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByRpc {
    rpc: PeerRequestKind,
}

/// Metrics of one Raft node. The node updates the values, and the caller registers them once with a registry.
#[derive(Debug)]
pub struct RaftMetrics {
    commit_duration: Histogram,
    apply_duration: Histogram,
    apply_batch: Histogram,
    append_batch: Histogram,
    log_writes: Family<ByRole, Histogram, fn() -> Histogram>,
    log_writes_leader: Histogram,
    log_writes_follower: Histogram,
    follower_contact: Histogram,
    proposals: Family<ByOutcome, Counter>,
    rpcs: Family<ByRpc, Counter>,
    rpc_append: Counter,
    rpc_heartbeat: Counter,
    applied: Counter,
    read_rounds: Counter,
    reads: Counter,
    elections: Counter,
    leader_changes: Counter,
    snapshots_built: Counter,
    snapshots_installed: Counter,
    snapshot_bytes: Gauge<u64, AtomicU64>,
    snapshot_duration: Histogram,
    connections: Counter,
    connections_refused: Counter,
    pub(crate) term: Gauge<u64, AtomicU64>,
    pub(crate) is_leader: Gauge,
}

impl RaftMetrics {
    pub(crate) fn new() -> Self {
        let sizes = || Histogram::new(exponential_buckets(1.0, 4.0, 7));
        let rpcs = Family::<ByRpc, Counter>::default();
        let by = |rpc| Counter::clone(&rpcs.get_or_create(&ByRpc { rpc }));
        let log_writes =
            Family::<ByRole, Histogram, fn() -> Histogram>::new_with_constructor(seconds);
        let log_writes_by = |role| log_writes.get_or_create_owned(&ByRole { role });
        let log_writes_leader = log_writes_by("leader");
        let log_writes_follower = log_writes_by("follower");
        let rpc_append = by(PeerRequestKind::Append);
        let rpc_heartbeat = by(PeerRequestKind::Heartbeat);
        Self {
            commit_duration: seconds(),
            apply_duration: seconds(),
            apply_batch: sizes(),
            append_batch: sizes(),
            log_writes,
            log_writes_leader,
            log_writes_follower,
            follower_contact: seconds(),
            proposals: Family::default(),
            rpc_append,
            rpc_heartbeat,
            rpcs,
            applied: Counter::default(),
            read_rounds: Counter::default(),
            reads: Counter::default(),
            elections: Counter::default(),
            leader_changes: Counter::default(),
            snapshots_built: Counter::default(),
            snapshots_installed: Counter::default(),
            snapshot_bytes: Gauge::default(),
            snapshot_duration: seconds(),
            connections: Counter::default(),
            connections_refused: Counter::default(),
            term: Gauge::default(),
            is_leader: Gauge::default(),
        }
    }

    /// Adds all metrics to `registry` with the prefix `weft_raft`.
    pub fn register(&self, registry: &mut Registry) {
        let raft = registry.sub_registry_with_prefix("weft_raft");
        raft.register(
            "commit_duration_seconds",
            "Time from a proposal to its reply",
            self.commit_duration.clone(),
        );
        raft.register(
            "apply_duration_seconds",
            "Time of one call to the state machine",
            self.apply_duration.clone(),
        );
        raft.register(
            "apply_batch_entries",
            "Entries applied per call to the state machine",
            self.apply_batch.clone(),
        );
        raft.register(
            "append_batch_entries",
            "Entries received per append request",
            self.append_batch.clone(),
        );
        raft.register(
            "log_write_duration_seconds",
            "Time until an append to the log is on disk, by role",
            self.log_writes.clone(),
        );
        raft.register(
            "follower_contact_seconds",
            "Leader: time since each voter last responded, sampled once per heartbeat",
            self.follower_contact.clone(),
        );
        raft.register("proposals", "Proposals by outcome", self.proposals.clone());
        raft.register("rpcs", "Requests received from peers", self.rpcs.clone());
        raft.register(
            "entries_applied",
            "Application entries applied",
            self.applied.clone(),
        );
        raft.register(
            "read_rounds",
            "Leadership confirmations for reads",
            self.read_rounds.clone(),
        );
        raft.register(
            "read_indexes",
            "Reads confirmed by these rounds",
            self.reads.clone(),
        );
        raft.register(
            "elections",
            "Elections in which this server was a candidate",
            self.elections.clone(),
        );
        raft.register(
            "leader_changes",
            "Changes of the known leader",
            self.leader_changes.clone(),
        );
        raft.register(
            "snapshots_built",
            "Snapshots written",
            self.snapshots_built.clone(),
        );
        raft.register(
            "snapshots_installed",
            "Snapshots received and restored",
            self.snapshots_installed.clone(),
        );
        raft.register(
            "snapshot_size_bytes",
            "Size of the last snapshot written",
            self.snapshot_bytes.clone(),
        );
        raft.register(
            "snapshot_duration_seconds",
            "Time to write a snapshot",
            self.snapshot_duration.clone(),
        );
        raft.register(
            "connections_accepted",
            "Connections accepted from peers",
            self.connections.clone(),
        );
        raft.register(
            "connections_refused",
            "Connections from peers refused",
            self.connections_refused.clone(),
        );
        raft.register("term", "Current term", self.term.clone());
        raft.register("is_leader", "1 on the leader", self.is_leader.clone());
    }

    pub(crate) fn applied(&self, entries: usize, took: Duration) {
        self.applied.inc_by(entries as u64);
        self.apply_batch.observe(count(entries));
        self.apply_duration.observe(took.as_secs_f64());
    }

    /// Returns the log write latency histogram for this server's current role.
    pub(crate) fn log_writes(&self) -> Histogram {
        let leads = self.is_leader.get() == 1;
        let writes = if leads {
            &self.log_writes_leader
        } else {
            &self.log_writes_follower
        };
        writes.clone()
    }

    /// Records the time since a voter last responded to this leader.
    pub(crate) fn follower_contact(&self, since: Duration) {
        self.follower_contact.observe(since.as_secs_f64());
    }

    pub(crate) fn appended(&self, entries: usize) {
        if entries == 0 {
            self.rpc_heartbeat.inc();
        } else {
            self.rpc_append.inc();
            self.append_batch.observe(count(entries));
        }
    }

    pub(crate) fn rpc(&self, rpc: PeerRequestKind) {
        self.rpcs.get_or_create(&ByRpc { rpc }).inc();
    }

    pub(crate) fn proposal(&self, outcome: ProposalOutcome, took: Duration) {
        self.proposals.get_or_create(&ByOutcome { outcome }).inc();
        if outcome == ProposalOutcome::Applied {
            self.commit_duration.observe(took.as_secs_f64());
        }
    }

    pub(crate) fn read_round(&self, reads: usize) {
        self.read_rounds.inc();
        self.reads.inc_by(reads as u64);
    }

    pub(crate) fn election(&self) {
        self.elections.inc();
    }

    pub(crate) fn leader_change(&self) {
        self.leader_changes.inc();
    }

    pub(crate) fn snapshot_built(&self, size_bytes: u64, took: Duration) {
        self.snapshots_built.inc();
        self.snapshot_bytes.set(size_bytes);
        self.snapshot_duration.observe(took.as_secs_f64());
    }

    pub(crate) fn snapshot_installed(&self) {
        self.snapshots_installed.inc();
    }

    pub(crate) fn connection(&self, accepted: bool) {
        if accepted {
            self.connections.inc();
        } else {
            self.connections_refused.inc();
        }
    }
}

fn seconds() -> Histogram {
    Histogram::new(exponential_buckets(0.000_1, 2.0, 18))
}

fn count(entries: usize) -> f64 {
    u32::try_from(entries).map_or(f64::MAX, f64::from)
}

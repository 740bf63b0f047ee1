//! Settings for Raft and autopilot, which apply only to servers.

use std::time::Duration;

/// Storage engine of the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftLogstoreBackend {
    /// weft's write-ahead log.
    Wal,
    /// The embedded database sled.
    Sled,
}

/// Raft timing and storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuntimeRaftConfig {
    /// Scales heartbeat and election timeouts: 1 (fastest, the default) to 10.
    pub multiplier: u32,
    /// Number of log entries since the last snapshot that triggers a new snapshot. Default: 16,384.
    pub snapshot_threshold: u64,
    /// Minimum time between two snapshots of a large state. Default: 30 s.
    pub snapshot_interval: Duration,
    /// Log entries kept after a snapshot, for followers that lag. Default: 10,240.
    pub trailing_logs: u64,
    pub backend: RaftLogstoreBackend,
    /// Size of one segment of the write-ahead log. Default: 64 MiB.
    pub segment_size_bytes: u64,
    /// How long a request waits while there is no leader. Default: 7 s.
    pub rpc_hold_timeout: Duration,
    /// Whether the leader serves default-consistency reads under its lease, without confirming leadership with a
    /// quorum. Default: false.
    pub lease_reads: bool,
}

/// Autopilot settings, which control how the leader removes failed servers and promotes new servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutopilotConfig {
    /// Whether failed servers are removed once a replacement has joined. Default: true.
    pub cleanup_dead_servers: bool,
    /// Time without contact after which a server is unhealthy. Multiplied by `performance.raft_multiplier`. Default: 1
    /// s.
    pub last_contact_threshold: Duration,
    /// Maximum number of log entries that a healthy server may lag behind the leader. Default: 250.
    pub max_trailing_logs: u64,
    /// Minimum number of voters to retain when removing failed servers. If zero, removal is limited only by the quorum.
    pub min_quorum: u32,
    /// How long a new server must be healthy before it becomes a voter. Default: 10 s.
    pub server_stabilization_time: Duration,
    /// Period after an upgrade during which the cluster can be rolled back to the previous version. Default: seven
    /// days.
    pub upgrade_finalize_after: Duration,
    /// Whether agents that belonged to a previous cluster retain their cached views until a snapshot is restored.
    /// Default: false.
    pub await_restore: bool,
}

//! Settings of the server role.
//!
//! These are plain values. The agent's configuration has already parsed and validated them and applied the defaults.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use weft_catalog::acl::AclDefaults;
use weft_identity::Secret;
use weft_proto::v1;

use crate::subscribe::SubscribeLimits;

/// Default of `failure_grace`. Gossip takes at least 2.1 s to detect a failure, so a member that was unreachable for 5
/// s still has time to announce its return.
pub const FAILURE_GRACE: Duration = Duration::from_millis(4_500);

/// Storage of the Raft log (`raft_logstore.backend`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftLogBackend {
    /// weft's segmented write-ahead log.
    Wal,
    /// sled, with an additional fdatasync per flush.
    Sled,
    /// In-memory log, used by `-dev`.
    Memory,
}

/// Determines how this server obtains its initial Raft membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapMode {
    /// Wait to be added to an existing cluster.
    Join,
    /// Form a new cluster with this server as the only member (`-bootstrap`, `-dev`).
    Alone,
    /// The first `n` servers that find each other form the cluster (`-bootstrap-expect`).
    Expect(usize),
}

/// Access control (`acl`).
#[derive(Clone)]
pub struct ServerAclConfig {
    /// Whether tokens are checked (`acl.enabled`).
    pub enabled: bool,
    /// Defaults that apply if no ACL rule matches.
    pub defaults: AclDefaults,
    /// Secret of a management token that each new leader creates if it does not exist
    /// (`acl.tokens.initial_management`).
    pub initial_management: Option<Secret<String>>,
    /// Tokens that the leader creates in a cluster without ACL data (`acl.initial_tokens`).
    pub initial_tokens: Vec<v1::AclToken>,
    /// Whether token secrets are stored (`acl.readable_secrets`). If `None`, they are stored only if the cluster is new
    /// or already stores them.
    pub readable_secrets: Option<bool>,
}

impl fmt::Debug for ServerAclConfig {
    /// Formats the settings, omitting the token secret hashes.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerAclConfig")
            .field("enabled", &self.enabled)
            .field("allow_by_default", &self.defaults.allow)
            .field("initial_management", &self.initial_management)
            .field("initial_tokens", &self.initial_tokens.len())
            .finish_non_exhaustive()
    }
}

/// Settings of the server role.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// Node name, unique in the datacenter.
    pub node_name: String,
    /// Node id as a UUID string.
    pub node_id: String,
    /// Datacenter name.
    pub datacenter: String,
    /// Name of the primary datacenter (`primary_datacenter`), or `None` if this datacenter is the primary.
    pub primary_datacenter: Option<String>,
    /// Directory of all durable data; `None` keeps everything in memory.
    pub data_dir: Option<PathBuf>,
    /// Listen address of the RPC port.
    pub rpc_bind: SocketAddr,
    /// RPC address advertised to other servers.
    pub rpc_advertise: SocketAddr,
    /// Listen addresses of the peering port (`ports.grpc_tls`), or empty if it is disabled. All servers use the same
    /// port.
    pub peering: Vec<SocketAddr>,
    pub backend: RaftLogBackend,
    /// Determines how the initial Raft membership is formed.
    pub bootstrap: BootstrapMode,
    /// Addresses to join (`-join`, `-retry-join`). [`BootstrapMode::Alone`] checks them for an existing cluster first.
    /// `None` until resolved, because cloud addresses are discovered after startup.
    pub join: Arc<ArcSwapOption<Vec<String>>>,
    /// Interval at which the leader compares the states of all servers, if anything changed.
    pub compare_states_interval: Duration,
    /// Scales heartbeat and election times; 1 is the fastest.
    pub raft_multiplier: u32,
    /// Log entries applied between two snapshots (`raft_snapshot_threshold`).
    pub snapshot_threshold: u64,
    /// Minimum time between two snapshots of a large state (`raft_snapshot_interval`).
    pub snapshot_interval: Duration,
    /// Log entries kept after a snapshot for slow followers (`raft_trailing_logs`).
    pub trailing_logs: u64,
    /// Maximum time a request waits for a leader (`performance.rpc_hold_timeout`).
    pub hold_timeout: Duration,
    /// Whether default reads may rely on the leader's lease (`performance.lease_reads`).
    pub lease_reads: bool,
    /// Time after which tombstones are removed.
    pub tombstone_ttl: Duration,
    /// Maximum number of connections to the RPC port per remote address (`limits.rpc_max_conns_per_client`).
    pub rpc_max_conns_per_client: usize,
    /// Timeout for the TLS handshake and the first byte (`limits.rpc_handshake_timeout`).
    pub rpc_handshake_timeout: Duration,
    /// Limits of the view streams to client agents (`views.server_…`).
    pub views: SubscribeLimits,
    /// Time before a caught-up learner becomes a voter (`autopilot.server_stabilization_time`).
    pub stabilization: Duration,
    /// Time without contact after which a learner is considered lagging (`autopilot.last_contact_threshold`).
    /// Multiplied by `raft_multiplier`, like the heartbeat interval.
    pub last_contact_threshold: Duration,
    /// Maximum lag of a learner before it may vote, in log entries (`autopilot.max_trailing_logs`).
    pub max_trailing_logs: u64,
    /// Minimum number of voters to retain when removing failed servers (`autopilot.min_quorum`).
    pub min_quorum: u32,
    /// Segment size of the write-ahead log in bytes (`raft_logstore.wal.segment_size_mb`).
    pub wal_segment_bytes: u64,
    /// Remove failed servers when the quorum allows it (`autopilot.cleanup_dead_servers`).
    pub cleanup_dead_servers: bool,
    /// Time for which gossip must report a member as failed before its node is marked as failed in the catalog.
    pub failure_grace: Duration,
    /// Delay between upgrading the last server and automatically finalizing the upgrade
    /// (`autopilot.upgrade_finalize_after`).
    pub upgrade_finalize_after: Duration,
    /// Whether agents of a previous cluster keep their cached views until a snapshot is restored
    /// (`autopilot.await_restore`).
    pub awaits_restore: bool,
    /// Access control.
    pub acl: ServerAclConfig,
    /// Whether the CA signs certificates for the ports of client agents (`auto_encrypt.allow_tls`).
    pub auto_encrypt: bool,
    /// Whether calls that match no intention are allowed (`default_intention_policy`). Sent to agentless sidecars.
    pub intentions_allow_by_default: bool,
    /// Seed of this server's random number generators.
    pub seed: u64,
}

/// Returns the configuration of an in-memory, single-server cluster on ephemeral ports.
#[cfg(test)]
pub(crate) fn for_tests() -> ServerConfig {
    ServerConfig {
        node_name: "s1".into(),
        node_id: "11111111-1111-4111-8111-111111111111".into(),
        datacenter: "dc1".into(),
        primary_datacenter: None,
        data_dir: None,
        rpc_bind: SocketAddr::from(([127, 0, 0, 1], 0)),
        rpc_advertise: SocketAddr::from(([127, 0, 0, 1], 0)),
        peering: Vec::new(),
        backend: RaftLogBackend::Memory,
        bootstrap: BootstrapMode::Alone,
        join: Arc::new(ArcSwapOption::from_pointee(Vec::<String>::new())),
        compare_states_interval: Duration::from_secs(60),
        raft_multiplier: 1,
        snapshot_threshold: 16_384,
        snapshot_interval: Duration::from_secs(30),
        trailing_logs: 10_240,
        hold_timeout: Duration::from_secs(7),
        lease_reads: false,
        tombstone_ttl: Duration::from_mins(15),
        rpc_max_conns_per_client: 100,
        rpc_handshake_timeout: Duration::from_secs(5),
        views: SubscribeLimits::default(),
        stabilization: Duration::from_secs(10),
        last_contact_threshold: Duration::from_millis(200),
        max_trailing_logs: 250,
        min_quorum: 0,
        wal_segment_bytes: 1 << 20,
        cleanup_dead_servers: true,
        failure_grace: FAILURE_GRACE,
        upgrade_finalize_after: Duration::from_hours(168),
        awaits_restore: false,
        auto_encrypt: false,
        intentions_allow_by_default: false,
        acl: ServerAclConfig {
            enabled: false,
            readable_secrets: None,
            defaults: AclDefaults {
                allow: true,
                key_list_policy: false,
            },
            initial_management: None,
            initial_tokens: Vec::new(),
        },
        seed: 1,
    }
}

/// Returns ACL settings with a default policy of deny and the given management token secret.
#[cfg(test)]
pub(crate) fn default_deny_for_tests(management: &str) -> ServerAclConfig {
    ServerAclConfig {
        readable_secrets: None,
        enabled: true,
        defaults: AclDefaults {
            allow: false,
            key_list_policy: false,
        },
        initial_management: Some(Secret::new(management.to_owned())),
        initial_tokens: Vec::new(),
    }
}

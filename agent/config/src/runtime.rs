//! Types for an agent's validated configuration, with defaults applied, addresses resolved and conflicts rejected.
//!
//! The rest of weft reads its settings from these types. The `build` module creates them.
//!
//! See Consul's "Agent configuration reference" and `docs/src/reference/configuration.md`.

mod access;

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use weft_identity::Secret;

use super::problem::AgentConfigProblem;
use crate::cloud_join::CloudJoinQuery;
use crate::definition::{CheckDefinition, ScriptCheckPolicy, ServiceDefinition, SidecarPorts};
use crate::watch::WatchDefinition;

pub use access::{
    AclConfig, AclDefaultPolicy, AclDownPolicy, AclTokensConfig, AuditConfig, AuditOnFull,
    AuditPath, AuditSinkConfig,
};

/// The complete configuration of an agent. Created only by [`super::load`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RuntimeConfig {
    /// Whether the agent runs in `-dev` mode, as a single server with in-memory state.
    pub dev: bool,
    /// Whether this agent runs the server role; if not, it is a client agent.
    pub server: bool,
    pub bootstrap: BootstrapSetting,
    /// Name of the agent's datacenter, in lower case.
    pub datacenter: String,
    /// Datacenter that owns ACLs and the CA. Default: `datacenter`.
    pub primary_datacenter: String,
    /// DNS domain, without the final dot.
    pub domain: String,
    /// Alternative DNS domain, without the trailing dot. `None` if set to an empty string. Default: `weft`.
    pub alt_domain: Option<String>,
    pub node: NodeConfig,
    /// Directory of the persistent state; `None` only with `dev`.
    pub data_dir: Option<PathBuf>,
    pub network: NetworkConfig,
    pub join: JoinConfig,
    /// Settings for joining the WAN pool, which contains the servers of all datacenters.
    pub join_wan: JoinConfig,
    pub enrolment: EnrolmentConfig,
    pub gossip: RuntimeGossipConfig,
    /// Settings for gossip between datacenters. Uses the same keys as `gossip`, with slower probes.
    pub gossip_wan: RuntimeGossipConfig,
    /// TLS file paths and verification settings. The `identity` crate loads the files.
    pub tls: TlsConfig,
    pub acl: AclConfig,
    /// Audit log settings, or `None` if the audit log is disabled.
    pub audit: Option<AuditConfig>,
    /// File with the key that seals secrets on disk. Default: the systemd credential `weft-sealing-key`, if there is one.
    pub sealing_key_file: Option<PathBuf>,
    /// JSON settings for the Vault server that encrypts the sealing key. The agent validates the fields.
    pub sealing_key_vault: Option<Secret<String>>,
    /// Key file that lets other servers decrypt the secrets in an archive. Used only on servers. If `None`, the
    /// `join_tokens` key is used.
    pub recovery_key_file: Option<PathBuf>,
    pub raft: RuntimeRaftConfig,
    /// Whether this server replicates data without ever becoming a voter (`read_replica`).
    pub read_replica: bool,
    pub autopilot: AutopilotConfig,
    pub dns: DnsConfig,
    pub http: RuntimeHttpConfig,
    pub limits: LimitsConfig,
    /// Limits of the cached catalog views that client agents keep.
    pub views: ViewsLimits,
    pub proxy: ProxyConfig,
    pub log: LogConfig,
    pub checks: ChecksConfig,
    /// Services defined in files, in order.
    pub services: Vec<ServiceDefinition>,
    /// Standalone checks defined in files, in order. Each belongs to the node or to a service referenced by ID.
    pub node_checks: Vec<CheckDefinition>,
    /// Watches defined in files, in order.
    pub watches: Vec<WatchDefinition>,
    /// The entries of `config_entries.bootstrap` as validated JSON, in order. Treated as secrets because some kinds
    /// contain private keys.
    pub first_entries: Vec<Secret<String>>,
    pub leave: LeaveConfig,
    /// Shortest TTL that a session may have. Default: 10 s.
    pub session_ttl_min: Duration,
    /// Whether services may connect when no intention matches. Default: `acl.default_policy` with ACLs, otherwise
    /// `allow`.
    pub default_intention_policy: weft_catalog::intention::DefaultPolicy,
    /// JSON settings for the mesh CA (`connect.ca_config`), with `connect.ca_provider` stored as `Provider`. Used only
    /// to create the first root certificate. Afterwards, the settings stored in the cluster apply.
    pub mesh_ca: Option<weft_identity::Secret<String>>,
    /// Whether this agent runs the proxies of its services (`connect.builtin_proxy`). A proxy's configuration can
    /// override this.
    pub builtin_proxy: bool,
    /// Timeout for blocking queries that do not specify a wait time. Default: 300 s.
    pub default_query_time: Duration,
    /// Longest timeout that a blocking query may set. Default: 600 s.
    pub max_query_time: Duration,
    /// Maximum staleness of catalog and health reads in the default consistency mode. If zero, these reads have the
    /// same consistency as other reads.
    pub discovery_max_stale: Duration,
    /// Whether KV keys with segments such as `..` are rejected. Disabled by `disable_kv_key_validation`.
    pub validate_kv_keys: bool,
    pub ui: UiConfig,
    /// How long a metric is exported after its last update. Zero disables the Prometheus format. Default: 60 s.
    pub prometheus_retention: Duration,
    pub telemetry: TelemetryConfig,
    /// Docker integration settings, or `None` if the agent does not watch containers.
    pub docker: Option<DockerConfig>,
    /// Kubernetes settings, or `None` if the agent does not run on a Kubernetes node.
    pub kubernetes: Option<KubernetesNodeConfig>,
    pub unix_sockets: UnixSocketsConfig,
    pub pid_file: Option<PathBuf>,
    /// Files and directories to watch for changes. Empty unless `auto_reload_config` is enabled.
    pub watched_paths: Vec<PathBuf>,
    /// Whether nodes and services of other datacenters are shown with their WAN addresses.
    pub translate_wan_addrs: bool,
    /// Whether this server takes part in peerings. Default: true.
    pub peering_enabled: bool,
    /// Allows unencrypted RPC and gossip on non-loopback addresses.
    pub allow_unencrypted: bool,
    /// Allows the HTTP API without TLS on non-loopback addresses.
    pub allow_open_http: bool,
    pub warnings: Vec<AgentConfigProblem>,
    /// The merged settings as written, under canonical key names. Used to detect changes on reload.
    pub(super) written_settings: WrittenSettings,
}

/// The merged settings as JSON. They contain secrets, so `Debug` does not print them.
#[derive(Clone, Default, PartialEq)]
pub(super) struct WrittenSettings(pub(super) serde_json::Value);

impl fmt::Debug for WrittenSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("settings (not shown)")
    }
}

/// Determines how a server bootstraps a new cluster. Has no effect once a Raft log exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapSetting {
    /// Wait until the leader of an existing cluster adds this server.
    Join,
    /// Form a cluster when this many servers (at least 2) have found each other.
    Expect(u32),
    /// Form a single-server cluster immediately (`bootstrap`, `bootstrap_expect = 1`, `-dev`).
    SingleServer,
}

/// Identity and metadata of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// Node name, unique within the datacenter. Default: the host name.
    pub name: String,
    /// Node ID as a lower-case UUID. If `None`, an ID is generated on first start and stored in the data directory.
    pub id: Option<String>,
    /// User-defined metadata, including the node's locality. Limited to 64 pairs, with keys of up to 128 bytes and
    /// values of up to 512 bytes.
    pub meta: BTreeMap<String, String>,
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddr {
    /// An IP address and port, used for TCP and, depending on the protocol, UDP.
    Ip(SocketAddr),
    Unix(PathBuf),
}

impl fmt::Display for ListenAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

/// Addresses that this agent listens on and advertises. An empty list disables the listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkConfig {
    /// Address that RPC and gossip listen on (`bind_addr`). May be unspecified (`0.0.0.0` or `::`).
    pub bind: IpAddr,
    /// Address advertised to other members; never unspecified.
    pub advertise: IpAddr,
    /// Address advertised to other datacenters.
    pub advertise_wan: IpAddr,
    /// Tagged addresses of the node: `lan`, `lan_ipv4`, `lan_ipv6`, `wan`, `wan_ipv4`, `wan_ipv6`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Listen address for server RPC and Raft. Used only by servers.
    pub rpc: SocketAddr,
    pub serf_lan: SocketAddr,
    /// Listen address for WAN gossip between the servers of all datacenters, or `None` if disabled. Used only by
    /// servers.
    pub serf_wan: Option<SocketAddr>,
    /// HTTP API without TLS.
    pub http: Vec<ListenAddr>,
    /// HTTP API with TLS.
    pub https: Vec<ListenAddr>,
    /// DNS over UDP and TCP.
    pub dns: Vec<SocketAddr>,
    /// Metrics for Prometheus, without TLS or a token.
    pub metrics: Vec<SocketAddr>,
    /// gRPC without TLS.
    pub grpc: Vec<ListenAddr>,
    /// gRPC with TLS, for Envoys.
    pub grpc_tls: Vec<ListenAddr>,
    /// Addresses on which a server accepts peering connections. Uses `ports.grpc_tls`, but may include addresses that
    /// do not accept Envoy connections. Empty if peering is disabled.
    pub peering: Vec<SocketAddr>,
    /// Port range for sidecar proxies that do not specify a port.
    pub sidecar_ports: SidecarPorts,
}

impl NetworkConfig {
    /// Returns all listeners on `ports.grpc_tls`.
    #[must_use]
    pub fn all_grpc_tls(&self) -> Vec<ListenAddr> {
        if self.peering.is_empty() {
            return self.grpc_tls.clone();
        }
        self.peering.iter().copied().map(ListenAddr::Ip).collect()
    }

    /// Returns the address at which other servers reach this server's RPC port.
    #[must_use]
    pub fn advertise_rpc(&self) -> SocketAddr {
        SocketAddr::new(self.advertise, self.rpc.port())
    }

    /// Returns the address at which other members reach this agent's gossip port.
    #[must_use]
    pub fn advertise_serf_lan(&self) -> SocketAddr {
        SocketAddr::new(self.advertise, self.serf_lan.port())
    }

    /// Returns the address at which servers in other datacenters reach this server's WAN gossip port.
    #[must_use]
    pub fn advertise_serf_wan(&self) -> Option<SocketAddr> {
        let port = self.serf_wan?.port();
        Some(SocketAddr::new(self.advertise_wan, port))
    }
}

/// Settings for discovering and joining a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// Addresses to contact until a join succeeds, each as `host`, `host:port` or `[v6]:port`.
    pub retry_join: Vec<String>,
    /// Cloud auto-join queries that discover additional addresses (`provider=…` in `retry_join`).
    pub clouds: Vec<CloudJoinQuery>,
    /// Interval between join attempts. Default: 30 s.
    pub retry_interval: Duration,
    /// Maximum number of join attempts, or `None` for no limit.
    pub retry_max: Option<u32>,
    /// Whether to rejoin the cluster after a restart if the agent had left it.
    pub rejoin_after_leave: bool,
}

/// Settings for enrolment, in which new agents obtain their certificates with a join token.
#[derive(Clone, PartialEq, Eq)]
pub struct EnrolmentConfig {
    /// The join token of this agent.
    pub token: Option<String>,
    /// File that contains the join token.
    pub token_file: Option<PathBuf>,
    /// Certificate and key with which this server signs agents' certificates.
    pub signer: Option<(PathBuf, PathBuf)>,
    /// Lifetime of the certificates that this server signs. Default: 720 h.
    pub certificate_ttl: Duration,
}

impl std::fmt::Debug for EnrolmentConfig {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("EnrolmentConfig")
            .field("token", &self.token.as_ref().map(|_| "hidden"))
            .field("token_file", &self.token_file)
            .field("signer", &self.signer)
            .field("certificate_ttl", &self.certificate_ttl)
            .finish()
    }
}

/// A gossip encryption key. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfiguredGossipKey(Vec<u8>);

impl ConfiguredGossipKey {
    pub(super) fn new(bytes: Vec<u8>) -> Self {
        Self(bytes)
    }

    /// Returns the key, which is 16, 24 or 32 bytes long.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Debug for ConfiguredGossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "GossipKey({} bytes)", self.0.len())
    }
}

/// Gossip timing and encryption.
#[derive(Clone, Debug, PartialEq)]
pub struct RuntimeGossipConfig {
    /// Gossip encryption key (`encrypt`), or `None` if gossip is unencrypted.
    pub key: Option<ConfiguredGossipKey>,
    /// Whether keys are stored in `serf/local.keyring`; false with `disable_keyring_file`.
    pub keyring_file: bool,
    /// Whether unencrypted packets are rejected. Default: true.
    pub verify_incoming: bool,
    /// Whether sent packets are encrypted. Default: true.
    pub verify_outgoing: bool,
    /// Number of members to send to in each gossip round. Default: 3.
    pub gossip_nodes: u32,
    /// Interval between gossip rounds. Default: 150 ms.
    pub gossip_interval: Duration,
    /// Interval between probes. Default: 700 ms.
    pub probe_interval: Duration,
    /// Timeout of a probe; at most `probe_interval`. Default: 300 ms.
    pub probe_timeout: Duration,
    /// Scales the time that a suspected member has to refute the suspicion. Default: 4.
    pub suspicion_mult: u32,
    /// Scales how often each membership update is retransmitted. Default: 4.
    pub retransmit_mult: u32,
    /// Time after which a failed member is removed. Default: 72 h; at least 8 h.
    pub reconnect_timeout: Duration,
    /// Whether network coordinates are measured; false with `disable_coordinates`.
    pub coordinates: bool,
    /// Networks from which gossip is accepted. If empty, all networks are accepted.
    pub allowed_networks: Vec<IpNet>,
}

/// TLS file paths and verification settings for one protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// PEM file with CA certificates.
    pub ca_file: Option<PathBuf>,
    /// Directory of PEM files with CA certificates.
    pub ca_path: Option<PathBuf>,
    /// PEM certificate chain.
    pub cert_file: Option<PathBuf>,
    /// PEM private key.
    pub key_file: Option<PathBuf>,
    pub min_version: TlsVersion,
    /// Names of the allowed cipher suites. If empty, the TLS library's defaults are used.
    pub cipher_suites: Vec<String>,
    /// Whether clients must present a valid certificate.
    pub verify_incoming: bool,
    /// Whether outgoing connections use TLS and verify the server's certificate.
    pub verify_outgoing: bool,
    /// Whether a server's certificate must be valid for `server.<dc>.<domain>`.
    pub verify_server_hostname: bool,
}

impl TlsOptions {
    /// Returns `true` if both a certificate and its key are configured.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() && self.key_file.is_some()
    }

    /// Returns `true` if CA certificates are configured.
    #[must_use]
    pub fn has_roots(&self) -> bool {
        self.ca_file.is_some() || self.ca_path.is_some()
    }
}

/// Minimum TLS version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsVersion {
    #[default]
    V12,
    V13,
}

/// The `tls` section. Contains the options for each protocol, with unset values inherited from `tls.defaults`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// TLS options for server RPC and Raft.
    pub internal_rpc: TlsOptions,
    pub https: TlsOptions,
    pub grpc: TlsOptions,
    pub auto_encrypt: AutoEncryptRole,
}

/// This agent's role in `auto_encrypt`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AutoEncryptRole {
    #[default]
    Off,
    /// The server authenticates client agents that have no certificate by their ACL token (`auto_encrypt.allow_tls`).
    Server,
    /// The client agent authenticates with its agent token instead of a certificate (`auto_encrypt.tls`).
    Client {
        /// Subject alternative names from `dns_san` and `ip_san`.
        names: Vec<String>,
        /// Paths of the certificate and key that the agent requests for its HTTPS and gRPC ports. `None` if no port
        /// needs the certificate.
        files: Option<(PathBuf, PathBuf)>,
    },
}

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

/// Order in which recursors are queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecursorStrategy {
    /// In the configured order.
    Sequential,
    Random,
}

/// Settings of DNS responses.
#[derive(Clone, Debug, PartialEq)]
pub struct DnsConfig {
    /// DNS servers for names outside weft's domains.
    pub recursors: Vec<SocketAddr>,
    pub recursor_strategy: RecursorStrategy,
    /// Timeout for one recursor. Default: 2 s.
    pub recursor_timeout: Duration,
    /// TTL of node records. Default: 0.
    pub node_ttl: Duration,
    /// TTL of service records, by service name, `prefix*` or `*`. Default: 0.
    pub service_ttl: BTreeMap<String, Duration>,
    /// Whether to omit instances with warning status. Critical instances are always omitted.
    pub only_passing: bool,
    /// Whether responses may use state that is up to `max_stale` old. If false, the limit is 5 s. Default: true.
    pub allow_stale: bool,
    /// Maximum age of the state used for responses when `allow_stale` is set. Default: 87,600 h.
    pub max_stale: Duration,
    /// Accepted for compatibility; without effect.
    pub use_cache: bool,
    /// Accepted for compatibility; without effect.
    pub cache_max_age: Duration,
    /// Maximum number of address records in a response. 0 means unlimited.
    pub a_record_limit: usize,
    /// Maximum number of records in a UDP response without EDNS. Default: 3.
    pub udp_answer_limit: usize,
    /// Whether truncated responses have the TC flag.
    pub enable_truncate: bool,
    pub disable_compression: bool,
    /// Whether node metadata is added as TXT records. Default: true.
    pub node_meta_txt: bool,
    pub soa: SoaConfig,
}

/// Timers of the zone's SOA record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SoaConfig {
    /// SOA expire time. Default: 86,400.
    pub expire_seconds: u32,
    /// How long resolvers cache negative responses. Default: 0.
    pub min_ttl_seconds: u32,
    /// SOA refresh interval. Default: 3,600.
    pub refresh_seconds: u32,
    /// SOA retry interval. Default: 600.
    pub retry_seconds: u32,
}

/// Settings of the HTTP API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuntimeHttpConfig {
    /// Path prefixes for which requests are rejected with status 403.
    pub block_endpoints: Vec<String>,
    /// Headers added to every response.
    pub response_headers: BTreeMap<String, String>,
    /// Networks from which writes are allowed, as address and prefix length. If empty, writes are allowed from any
    /// network.
    pub allow_write_from: Vec<IpNet>,
    /// Host names that browsers may use to reach the API on loopback, in lower case and without the trailing dot.
    pub allowed_hosts: Vec<String>,
    /// Whether `?cached` reads are served from the agent's cache. Default: true.
    pub use_cache: bool,
    /// Maximum size of a request's headers. Default: 65,536.
    pub max_header_bytes: usize,
    /// Timeout for receiving the headers. Default: 10 s.
    pub read_header_timeout: Duration,
    /// Longest time without progress on a request body, a response or a new connection. Default: 30 s.
    pub stall_timeout: Duration,
    /// Timeout for receiving a complete request, or `None` for no timeout.
    pub read_timeout: Option<Duration>,
    /// Timeout for sending a response. `None` disables the timeout, which allows long blocking queries.
    pub write_timeout: Option<Duration>,
    /// How long an idle connection is kept open. Default: 120 s.
    pub idle_timeout: Duration,
}

/// Rate limits in requests per second. `None` means unlimited.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimitSettings {
    pub mode: LimitMode,
    pub read: Option<f64>,
    pub write: Option<f64>,
}

/// Handling of requests that exceed a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitMode {
    /// Rate limiting is off, and requests are not counted.
    Disabled,
    /// Excess requests are counted and logged, but still served.
    Permissive,
    /// Excess requests are rejected with status 429.
    Enforcing,
}

/// Limits on connections, requests and sizes. Rates are per second, and `None` means unlimited.
#[derive(Clone, Debug, PartialEq)]
pub struct LimitsConfig {
    /// Maximum number of concurrent blocking queries. Default: 16,384.
    pub http_max_blocking_queries: usize,
    /// Maximum number of concurrent HTTP connections. Default: 8,192.
    pub http_max_conns: usize,
    /// Maximum number of concurrent HTTP connections per client address. 0 means unlimited. Default: 200.
    pub http_max_conns_per_client: usize,
    /// Maximum request body size for endpoints without a specific limit. Default: 1 MiB.
    pub http_max_request_body_bytes: usize,
    /// Maximum size of a KV value. Default: 524,288.
    pub kv_max_value_bytes: usize,
    /// Maximum size of a transaction request. Default: 524,288.
    pub txn_max_request_bytes: usize,
    /// Timeout for the TLS handshake on HTTPS connections. Default: 5 s.
    pub https_handshake_timeout: Duration,
    /// Timeout for the handshake on RPC connections. Default: 5 s.
    pub rpc_handshake_timeout: Duration,
    /// Timeout of an RPC call that is not a blocking query. Default: 15 s.
    pub rpc_client_timeout: Duration,
    /// Maximum number of concurrent RPC connections per client address. 0 means unlimited. Default: 100.
    pub rpc_max_conns_per_client: usize,
    /// Maximum number of concurrent blocking queries that a server accepts from one agent. Default: 4,096.
    pub rpc_max_blocking_queries_per_agent: usize,
    /// Maximum number of concurrent RPC calls that an agent forwards to the servers. Default: 16,384.
    pub rpc_max_calls: usize,
    /// Maximum rate of RPC calls that this agent sends.
    pub rpc_rate: Option<f64>,
    /// Burst allowed above `rpc_rate`. Default: 1,000.
    pub rpc_max_burst: u32,
    /// Rate limits that a server applies to all requests combined.
    pub request: RateLimitSettings,
    /// Rate limits that an agent applies per client address.
    pub source: RateLimitSettings,
}

/// Minimum level of logged events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MinimumLogLevel {
    /// Logs individual packets.
    Trace,
    /// Logs individual requests.
    Debug,
    /// Logs state changes, such as a new leader.
    Info,
    /// Logs degraded conditions that are expected to recover without intervention.
    Warn,
    /// Logs errors that require operator action.
    Error,
}

impl MinimumLogLevel {
    /// Returns the level's name in `tracing` filters.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

/// Log output and rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub level: MinimumLogLevel,
    /// Whether to write JSON lines instead of plain text.
    pub json: bool,
    /// Log file, written in addition to standard output. A path that ends in `/` is treated as a directory.
    pub file: Option<PathBuf>,
    /// File size at which the log is rotated. If `None`, the log is rotated only by time.
    pub rotate_bytes: Option<u64>,
    /// Interval at which the log is rotated. Default: 24 h.
    pub rotate_duration: Duration,
    /// Number of rotated files to keep, or `None` to keep all files.
    pub rotate_max_files: Option<u32>,
    /// Syslog facility code (RFC 5424) for additional logging to syslog, or `None` if syslog is disabled.
    pub syslog_facility: Option<u8>,
}

/// Settings that apply to all health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChecksConfig {
    /// Maximum delay before syncing a check to the servers when only its output has changed. Default: 5 min.
    pub update_interval: Duration,
    /// Whether check output is kept local instead of being sent to the servers.
    pub discard_output: bool,
    /// Maximum size of a check's output; the rest is dropped. Default: 4,096.
    pub output_max_bytes: usize,
    /// Policy for checks that run commands. Default: disabled.
    pub scripts: ScriptCheckPolicy,
    /// Whether checks may connect to link-local addresses. Default: false.
    pub link_local: bool,
    /// Whether checks over TLS use the agent's certificate and trust its CA. Default: false.
    pub agent_tls: bool,
}

/// Controls whether the agent leaves the cluster when it is stopped by a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaveConfig {
    /// Whether to leave the cluster on SIGTERM. Default: true on client agents.
    pub on_terminate: bool,
    /// Whether to stop without leaving the cluster on SIGINT. Default: true on servers.
    pub skip_on_interrupt: bool,
    /// How long a leaving server continues to serve requests. Default: 5 s.
    pub drain_time: Duration,
}

/// Settings for exporting metrics to statsd and similar sinks, and for naming the Consul-compatible metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TelemetryConfig {
    /// UDP receiver, `host:port`.
    pub statsd: Option<String>,
    /// TCP receiver, `host:port`.
    pub statsite: Option<String>,
    /// UDP receiver, `host:port`, or a Unix socket, `unix:///path`.
    pub dogstatsd: Option<String>,
    /// Tags added to every metric sent to `dogstatsd`.
    pub dogstatsd_tags: Vec<String>,
    /// Host name inserted into the names of exported gauges; `None` with `disable_hostname`.
    pub host: Option<String>,
    /// Name prefix of the Consul-compatible metrics. Default: `consul`.
    pub prefix: String,
    /// Name prefixes and whether matching metrics are exported.
    pub filter: Vec<(String, bool)>,
    /// Whether metrics without a matching prefix are exported. Default: true.
    pub filter_default: bool,
}

/// The web UI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UiConfig {
    /// Whether the web UI is served. Default: true only with `-dev`.
    pub enabled: bool,
    /// Directory served instead of the built-in pages.
    pub dir: Option<PathBuf>,
    /// URL path of the UI, with slashes at both ends. Default: `/ui/`.
    pub content_path: String,
    /// Dashboard URL templates, keyed by page type, such as `service`. `{{Service.Name}}` is replaced with the name of
    /// the displayed service.
    pub dashboard_url_templates: BTreeMap<String, String>,
}

/// Settings for running the built-in proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyConfig {
    /// Run the proxies as threads of the agent instead of in a separate process. They then stop with the agent.
    pub in_process: bool,
    /// User name or id of the separate process, if the agent runs as root.
    pub user: Option<String>,
    /// Control socket of an externally managed `weft proxy run -socket` process. If set, the agent does not start a
    /// proxy process.
    pub socket: Option<PathBuf>,
}

/// Settings for registering containers as services (`docker`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerConfig {
    /// Socket of the container engine. If `None`, falls back to `DOCKER_HOST` and then to Docker's default socket.
    pub socket: Option<PathBuf>,
    /// Socket of `weft capture`. If `None`, the default path is used.
    pub capture_socket: Option<PathBuf>,
    /// Whether each Compose project is a namespace.
    pub namespaces: bool,
    /// ACL token used to register containers and to write the configuration declared in their labels. If `None`, the
    /// token for services in configuration files is used.
    pub token: Option<Secret<String>>,
    /// ACME settings for the automatic gateway. If `None`, the operator must provide a gateway for container routes.
    pub acme: Option<DockerAcmeConfig>,
}

/// ACME settings for the certificates of container routes (`docker.acme_*`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerAcmeConfig {
    pub email: String,
    /// URL of the ACME directory. If empty, Let's Encrypt is used.
    pub directory: String,
    /// Path, on the servers, of the CA certificates used to verify the ACME directory. If empty, the system roots are
    /// used.
    pub ca_file: String,
}

/// Settings for managing the pods on this Kubernetes node (`kubernetes`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesNodeConfig {
    /// Name of the Kubernetes cluster.
    pub cluster: String,
    /// Token used to read the pods and to request their certificates.
    pub token: Secret<String>,
}

/// Owner and mode of Unix sockets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnixSocketsConfig {
    /// User name or id.
    pub user: Option<String>,
    /// Group name or id.
    pub group: Option<String>,
    pub mode: Option<u32>,
}

/// Limits of the cached catalog views on client agents, and of their streams on servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ViewsLimits {
    /// Maximum number of views. Default: 4,096.
    pub max: usize,
    /// Approximate memory limit of all views. Default: 64 MiB.
    pub max_bytes: usize,
    /// How long an unused view is kept. Default: 72 h.
    pub idle_ttl: Duration,
    /// How long an unused view of a nonexistent resource is kept. Default: 10 min.
    pub missing_idle_ttl: Duration,
    /// How long the first read of a view waits for the servers. Default: 3 s.
    pub first_wait: Duration,
    /// Limits of a server that streams views to agents.
    pub server: ServedViews,
}

/// Limits of a server that streams views to client agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServedViews {
    /// Maximum number of connected agents. Default: 8,192.
    pub agents: usize,
    /// Maximum number of views per agent. Default: 8,192.
    pub per_agent: usize,
    /// Maximum number of distinct views across all agents. Default: 65,536.
    pub views: usize,
    /// Sustained rate of new streams accepted per second. Default: 200.
    pub streams_per_second: u32,
    /// Maximum burst of new streams. Default: 400.
    pub streams_burst: u32,
}

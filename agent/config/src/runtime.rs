//! The validated configuration of an agent: defaults are applied, addresses resolved and conflicts excluded.
//!
//! Owns: the types from which the rest of weft reads its settings, with their defaults and units.
//! Never: parses (see `build`), or accesses the network or a file.
//! Source: Consul docs, "Agent configuration reference"; `docs/src/reference/configuration.md`.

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
    /// `-dev`: a single server that keeps its state in memory.
    pub dev: bool,
    /// Whether this agent runs the server role; if not, it is a client agent.
    pub server: bool,
    pub bootstrap: BootstrapSetting,
    /// In lower case.
    pub datacenter: String,
    /// Datacenter that owns ACLs and the CA. Default: `datacenter`.
    pub primary_datacenter: String,
    /// DNS domain, without the final dot.
    pub domain: String,
    /// Second DNS domain, without the final dot. Default: `weft`; `None` if set to an empty text.
    pub alt_domain: Option<String>,
    pub node: NodeConfig,
    /// Directory of the persistent state; `None` only with `dev`.
    pub data_dir: Option<PathBuf>,
    pub network: NetworkConfig,
    pub join: JoinConfig,
    /// How a server joins the pool of all datacenters' servers (WAN).
    pub join_wan: JoinConfig,
    pub enrolment: EnrolmentConfig,
    pub gossip: RuntimeGossipConfig,
    /// Gossip between datacenters: the keys of `gossip`, with slower probes.
    pub gossip_wan: RuntimeGossipConfig,
    /// TLS files and rules; crate `identity` loads the files.
    pub tls: TlsConfig,
    pub acl: AclConfig,
    /// `None`: there is no audit log.
    pub audit: Option<AuditConfig>,
    /// File with the key that seals secrets on disk. Default: the systemd credential `weft-sealing-key`, if there is one.
    pub sealing_key_file: Option<PathBuf>,
    /// JSON settings of the Vault that encrypts the sealing key. The agent validates its keys.
    pub sealing_key_vault: Option<Secret<String>>,
    /// On servers: the key with which other servers can open the secrets in an archive. `None`: that of `join_tokens`.
    pub recovery_key_file: Option<PathBuf>,
    pub raft: RuntimeRaftConfig,
    /// Whether this server replicates the data without ever getting a vote (`read_replica`).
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
    /// Checks defined in files, in order: of the node, or of a service that they name by id.
    pub node_checks: Vec<CheckDefinition>,
    /// Watches defined in files, in order.
    pub watches: Vec<WatchDefinition>,
    /// `config_entries.bootstrap`, in order, as valid JSON. Some kinds contain private keys.
    pub first_entries: Vec<Secret<String>>,
    pub leave: LeaveConfig,
    /// Shortest TTL that a session may have. Default: 10 s.
    pub session_ttl_min: Duration,
    /// Whether services may connect when no intention matches. Default: `acl.default_policy` with ACLs, otherwise
    /// `allow`.
    pub default_intention_policy: weft_catalog::intention::DefaultPolicy,
    /// JSON settings of the mesh's CA (`connect.ca_config`), with `connect.ca_provider` as `Provider`. Used to create
    /// its first root; afterwards the settings stored in the cluster apply.
    pub mesh_ca: Option<weft_identity::Secret<String>>,
    /// Whether this agent runs the proxies of its services, unless a proxy's own configuration decides
    /// (`connect.builtin_proxy`).
    pub builtin_proxy: bool,
    /// Timeout of a blocking query that sets none. Default: 300 s.
    pub default_query_time: Duration,
    /// Longest timeout that a blocking query may set. Default: 600 s.
    pub max_query_time: Duration,
    /// Maximum staleness of catalog and health reads in the default consistency mode. Zero: they are as consistent as
    /// other reads.
    pub discovery_max_stale: Duration,
    /// Whether KV keys with `..` and similar parts are refused; false with `disable_kv_key_validation`.
    pub validate_kv_keys: bool,
    pub ui: UiConfig,
    /// How long a metric is exported after its last update. Zero disables the Prometheus format. Default: 60 s.
    pub prometheus_retention: Duration,
    pub telemetry: TelemetryConfig,
    /// `None`: containers are not followed.
    pub docker: Option<DockerConfig>,
    /// `None`: this is no node of a Kubernetes cluster.
    pub kubernetes: Option<KubernetesNodeConfig>,
    pub unix_sockets: UnixSocketsConfig,
    pub pid_file: Option<PathBuf>,
    /// The files and directories to watch for changes (`auto_reload_config`); empty: none.
    pub watched_paths: Vec<PathBuf>,
    /// Whether nodes and services of other datacenters are shown with their WAN addresses.
    pub translate_wan_addrs: bool,
    /// Whether this server takes part in peerings. Default: true.
    pub peering_enabled: bool,
    /// Permits RPC and gossip in clear text beyond loopback.
    pub allow_unencrypted: bool,
    /// Permits an HTTP API without TLS beyond loopback.
    pub allow_open_http: bool,
    pub warnings: Vec<AgentConfigProblem>,
    /// The merged settings as written, under canonical names; a reload compares these.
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

/// How a new cluster is formed. Has no effect once there is a Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapSetting {
    /// Wait until the leader of an existing cluster adds this server.
    Join,
    /// Form a cluster when this many servers (at least 2) have found each other.
    Expect(u32),
    /// Form a cluster of one immediately (`bootstrap`, `bootstrap_expect = 1`, `-dev`).
    SingleServer,
}

/// Identity and metadata of this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// Unique in the datacenter. Default: the host name.
    pub name: String,
    /// A UUID in lower case. `None`: generated at the first start and kept in the data directory.
    pub id: Option<String>,
    /// User-defined metadata with the node's locality: at most 64 pairs, keys up to 128 and values up to 512 bytes.
    pub meta: BTreeMap<String, String>,
}

/// An address to listen on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddr {
    /// TCP, and also UDP for protocols that use it.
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
    /// `bind_addr`: where RPC and gossip listen; may be unspecified (`0.0.0.0`, `::`).
    pub bind: IpAddr,
    /// Address advertised to other members; never unspecified.
    pub advertise: IpAddr,
    /// Address advertised to other datacenters.
    pub advertise_wan: IpAddr,
    /// Tagged addresses of the node: `lan`, `lan_ipv4`, `lan_ipv6`, `wan`, `wan_ipv4`, `wan_ipv6`.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Server RPC and Raft; only servers listen on it.
    pub rpc: SocketAddr,
    pub serf_lan: SocketAddr,
    /// Gossip with the servers of all datacenters (WAN); only servers listen on it. `None`: disabled.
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
    /// Peering port of a server: `ports.grpc_tls`, also on addresses where no Envoy may connect. Empty: off.
    pub peering: Vec<SocketAddr>,
    /// Ports assigned to sidecar proxies that do not set their own.
    pub sidecar_ports: SidecarPorts,
}

impl NetworkConfig {
    /// All listeners of `ports.grpc_tls`.
    #[must_use]
    pub fn all_grpc_tls(&self) -> Vec<ListenAddr> {
        if self.peering.is_empty() {
            return self.grpc_tls.clone();
        }
        self.peering.iter().copied().map(ListenAddr::Ip).collect()
    }

    /// Address at which other servers reach this server's RPC port.
    #[must_use]
    pub fn advertise_rpc(&self) -> SocketAddr {
        SocketAddr::new(self.advertise, self.rpc.port())
    }

    /// Address at which other members reach this agent's gossip port.
    #[must_use]
    pub fn advertise_serf_lan(&self) -> SocketAddr {
        SocketAddr::new(self.advertise, self.serf_lan.port())
    }

    /// Address at which servers of other datacenters reach this server's WAN gossip port.
    #[must_use]
    pub fn advertise_serf_wan(&self) -> Option<SocketAddr> {
        let port = self.serf_wan?.port();
        Some(SocketAddr::new(self.advertise_wan, port))
    }
}

/// How an agent finds and joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinConfig {
    /// Members to contact until one answers, each as `host`, `host:port` or `[v6]:port`.
    pub retry_join: Vec<String>,
    /// Clouds that know further members to contact (`provider=…` in `retry_join`).
    pub clouds: Vec<CloudJoinQuery>,
    /// Pause between attempts. Default: 30 s.
    pub retry_interval: Duration,
    /// Attempts before the agent gives up; `None`: unlimited.
    pub retry_max: Option<u32>,
    /// Whether to rejoin the cluster after a restart if the agent had left it.
    pub rejoin_after_leave: bool,
}

/// Enrolment: new agents obtain their certificates with a join token.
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

    /// The key: 16, 24 or 32 bytes.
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
    /// `encrypt`; `None`: gossip is in clear text.
    pub key: Option<ConfiguredGossipKey>,
    /// Whether keys are stored in `serf/local.keyring`; false with `disable_keyring_file`.
    pub keyring_file: bool,
    /// Whether unencrypted packets are refused. Default: true.
    pub verify_incoming: bool,
    /// Whether sent packets are encrypted. Default: true.
    pub verify_outgoing: bool,
    /// Members that receive each gossip round. Default: 3.
    pub gossip_nodes: u32,
    /// Pause between gossip rounds. Default: 150 ms.
    pub gossip_interval: Duration,
    /// Pause between probes. Default: 700 ms.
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
    /// Networks from which gossip is accepted; empty: all.
    pub allowed_networks: Vec<IpNet>,
}

/// TLS files and rules of one protocol.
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
    /// Cipher suites by name; empty: the TLS library's defaults.
    pub cipher_suites: Vec<String>,
    /// Whether clients must present a valid certificate.
    pub verify_incoming: bool,
    /// Whether outgoing connections use TLS and verify the server's certificate.
    pub verify_outgoing: bool,
    /// Whether a server's certificate must be valid for `server.<dc>.<domain>`.
    pub verify_server_hostname: bool,
}

impl TlsOptions {
    /// Whether both a certificate and its key are configured.
    #[must_use]
    pub fn has_certificate(&self) -> bool {
        self.cert_file.is_some() && self.key_file.is_some()
    }

    /// Whether CA certificates are configured.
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

/// `tls`: for each protocol its own options, completed from `tls.defaults`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsConfig {
    /// Server RPC and Raft.
    pub internal_rpc: TlsOptions,
    pub https: TlsOptions,
    pub grpc: TlsOptions,
    pub auto_encrypt: AutoEncryptRole,
}

/// What `auto_encrypt` means for this agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AutoEncryptRole {
    #[default]
    Off,
    /// `allow_tls`: client agents without a certificate are admitted by their ACL token.
    Server,
    /// `tls`: the agent token stands in for a certificate.
    Client {
        /// `dns_san` and `ip_san`.
        names: Vec<String>,
        /// Files of the certificate and its key that the agent requests for its HTTPS and gRPC ports; `None`: no port needs one.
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
    /// Log entries since the last snapshot that trigger a new one. Default: 16,384.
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
    /// Whether the leader answers default reads by its lease, without a confirmation by others. Default: false.
    pub lease_reads: bool,
}

/// How the leader replaces failed servers and admits new ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AutopilotConfig {
    /// Whether failed servers are removed once a replacement has joined. Default: true.
    pub cleanup_dead_servers: bool,
    /// Time without contact after which a server is unhealthy, times `performance.raft_multiplier`. Default: 1 s.
    pub last_contact_threshold: Duration,
    /// Log entries that a healthy server may lag behind. Default: 250.
    pub max_trailing_logs: u64,
    /// Failed servers are not removed below this number of voters. Zero: only quorum limits it.
    pub min_quorum: u32,
    /// How long a new server must be healthy before it becomes a voter. Default: 10 s.
    pub server_stabilization_time: Duration,
    /// How long an upgraded cluster can return to the earlier version. Default: seven days.
    pub upgrade_finalize_after: Duration,
    /// Whether agents of an earlier cluster keep their views until a snapshot is restored. Default: false.
    pub await_restore: bool,
}

/// Order in which recursors are queried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecursorStrategy {
    /// As configured.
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
    /// Whether instances with a warning are left out, as critical ones always are.
    pub only_passing: bool,
    /// Whether responses may use state that is up to `max_stale` old; if false, at most 5 s old. Default: true.
    pub allow_stale: bool,
    /// Default: 87,600 h.
    pub max_stale: Duration,
    /// Accepted for compatibility; without effect.
    pub use_cache: bool,
    /// Accepted for compatibility; without effect.
    pub cache_max_age: Duration,
    /// Maximum number of address records in a response; 0: unlimited.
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
    /// Default: 86,400.
    pub expire_seconds: u32,
    /// How long resolvers cache negative responses. Default: 0.
    pub min_ttl_seconds: u32,
    /// Default: 3,600.
    pub refresh_seconds: u32,
    /// Default: 600.
    pub retry_seconds: u32,
}

/// Settings of the HTTP API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuntimeHttpConfig {
    /// Path prefixes that are answered with 403.
    pub block_endpoints: Vec<String>,
    /// Headers added to every response.
    pub response_headers: BTreeMap<String, String>,
    /// Networks from which writes are allowed, as address and prefix length; empty: all.
    pub allow_write_from: Vec<IpNet>,
    /// Names under which browsers may reach the API on loopback, in lower case and without the final dot.
    pub allowed_hosts: Vec<String>,
    /// Whether `?cached` reads are answered from the agent's cache. Default: true.
    pub use_cache: bool,
    /// Maximum size of a request's headers. Default: 65,536.
    pub max_header_bytes: usize,
    /// Timeout for receiving the headers. Default: 10 s.
    pub read_header_timeout: Duration,
    /// Longest time without progress on a request body, a response or a new connection. Default: 30 s.
    pub stall_timeout: Duration,
    /// Timeout for receiving a whole request; `None`: unlimited.
    pub read_timeout: Option<Duration>,
    /// Timeout for sending a response; `None`: unlimited, for blocking queries.
    pub write_timeout: Option<Duration>,
    /// How long an idle connection is kept open. Default: 120 s.
    pub idle_timeout: Duration,
}

/// Request rate limits, in requests per second; `None`: unlimited.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimitSettings {
    pub mode: LimitMode,
    pub read: Option<f64>,
    pub write: Option<f64>,
}

/// What happens to requests above a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitMode {
    /// Nothing: requests are not counted.
    Disabled,
    /// They are counted and logged.
    Permissive,
    /// They are refused with status 429.
    Enforcing,
}

/// Limits on connections, requests and sizes. Rates are per second; `None`: unlimited.
#[derive(Clone, Debug, PartialEq)]
pub struct LimitsConfig {
    /// Concurrent blocking queries. Default: 16,384.
    pub http_max_blocking_queries: usize,
    /// Concurrent HTTP connections. Default: 8,192.
    pub http_max_conns: usize,
    /// Concurrent HTTP connections per client address; 0: unlimited. Default: 200.
    pub http_max_conns_per_client: usize,
    /// Maximum body size of requests that have no limit of their own. Default: 1 MiB.
    pub http_max_request_body_bytes: usize,
    /// Default: 524,288.
    pub kv_max_value_bytes: usize,
    /// Default: 524,288.
    pub txn_max_request_bytes: usize,
    /// Default: 5 s.
    pub https_handshake_timeout: Duration,
    /// Default: 5 s.
    pub rpc_handshake_timeout: Duration,
    /// Timeout of an RPC call that is not a blocking query. Default: 15 s.
    pub rpc_client_timeout: Duration,
    /// Concurrent RPC connections per client address; 0: unlimited. Default: 100.
    pub rpc_max_conns_per_client: usize,
    /// Concurrent blocking queries that a server accepts from one agent. Default: 4,096.
    pub rpc_max_blocking_queries_per_agent: usize,
    /// Concurrent calls that an agent forwards to the servers. Default: 16,384.
    pub rpc_max_calls: usize,
    /// Rate of RPC calls that this agent sends.
    pub rpc_rate: Option<f64>,
    /// Burst allowed above `rpc_rate`. Default: 1,000.
    pub rpc_max_burst: u32,
    /// Limits of a server for all requests together.
    pub request: RateLimitSettings,
    /// Limits of an agent for each client address.
    pub source: RateLimitSettings,
}

/// Minimum level of logged events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MinimumLogLevel {
    /// Individual packets.
    Trace,
    /// Individual requests.
    Debug,
    /// Changes of state, such as a new leader.
    Info,
    /// Degraded, but expected to recover without intervention.
    Warn,
    /// An operator must act.
    Error,
}

impl MinimumLogLevel {
    /// The level's name in `tracing` filters.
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
    /// JSON lines instead of text.
    pub json: bool,
    /// A file, or a directory if it ends in `/`; written in addition to standard output.
    pub file: Option<PathBuf>,
    /// File size at which the log is rotated; `None`: rotated by time only.
    pub rotate_bytes: Option<u64>,
    /// Default: 24 h.
    pub rotate_duration: Duration,
    /// Rotated files to keep; `None`: all.
    pub rotate_max_files: Option<u32>,
    /// Number of the syslog facility (RFC 5424) to log to as well; `None`: no syslog.
    pub syslog_facility: Option<u8>,
}

/// Settings that apply to all health checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChecksConfig {
    /// How long a change in output alone may be held back before it is sent to the servers. Default: 5 min.
    pub update_interval: Duration,
    /// Whether check output stays on this agent.
    pub discard_output: bool,
    /// Maximum size of a check's output; the rest is dropped. Default: 4,096.
    pub output_max_bytes: usize,
    /// Which checks may run commands. Default: none.
    pub scripts: ScriptCheckPolicy,
    /// Whether checks may connect to link-local addresses. Default: false.
    pub link_local: bool,
    /// Whether checks over TLS use the agent's certificate and trust its CA. Default: false.
    pub agent_tls: bool,
}

/// Whether the agent leaves the cluster when a signal stops it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaveConfig {
    /// SIGTERM: leave before stopping. Default: true on client agents.
    pub on_terminate: bool,
    /// SIGINT: stop without leaving. Default: true on servers.
    pub skip_on_interrupt: bool,
    /// How long a leaving server continues to serve requests. Default: 5 s.
    pub drain_time: Duration,
}

/// Export of metrics to statsd and similar receivers, and the naming of Consul's metrics.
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
    /// First part of the names of Consul's metrics. Default: `consul`.
    pub prefix: String,
    /// Name prefixes and whether matching metrics are exported.
    pub filter: Vec<(String, bool)>,
    /// Whether metrics without a matching prefix are exported. Default: true.
    pub filter_default: bool,
}

/// The web UI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UiConfig {
    /// Default: true with `-dev`.
    pub enabled: bool,
    /// Directory served instead of the built-in pages.
    pub dir: Option<PathBuf>,
    /// URL path of the UI, with slashes at both ends. Default: `/ui/`.
    pub content_path: String,
    /// Links to dashboards by the kind of page, such as `service`. `{{Service.Name}}` stands for the shown service.
    pub dashboard_url_templates: BTreeMap<String, String>,
}

/// How the built-in proxies run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProxyConfig {
    /// Run the proxies as threads of the agent instead of in a separate process. They then stop with the agent.
    pub in_process: bool,
    /// User name or id of the separate process, if the agent runs as root.
    pub user: Option<String>,
    /// Control socket of a `weft proxy run -socket` that runs on its own. The agent then starts no process.
    pub socket: Option<PathBuf>,
}

/// How containers become services (`docker`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerConfig {
    /// Socket of the engine; `None`: that of `DOCKER_HOST`, or Docker's default.
    pub socket: Option<PathBuf>,
    /// Socket of `weft capture`; `None`: its default.
    pub capture_socket: Option<PathBuf>,
    /// Whether each Compose project is a namespace.
    pub namespaces: bool,
    /// Registers containers, and writes what their labels declare; `None`: the token for services from files.
    pub token: Option<Secret<String>>,
    /// `None`: routes need a gateway of the operator.
    pub acme: Option<DockerAcmeConfig>,
}

/// Where the certificates for the routes of containers come from (`docker.acme_*`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DockerAcmeConfig {
    pub email: String,
    /// Empty: Let's Encrypt.
    pub directory: String,
    /// Path on the servers of the certificates that verify the directory; empty: those of the system.
    pub ca_file: String,
}

/// The pods of this node (`kubernetes`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesNodeConfig {
    /// Name of the Kubernetes cluster.
    pub cluster: String,
    /// Reads the pods, and gets their certificates.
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
    /// How long an unused view of something that does not exist is kept. Default: 10 min.
    pub missing_idle_ttl: Duration,
    /// How long the first read of a view waits for the servers. Default: 3 s.
    pub first_wait: Duration,
    /// Limits of a server that streams views to agents.
    pub server: ServedViews,
}

/// Limits of a server that streams views to client agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServedViews {
    /// Connected agents. Default: 8,192.
    pub agents: usize,
    /// Views per agent. Default: 8,192.
    pub per_agent: usize,
    /// Distinct views of all agents together. Default: 65,536.
    pub views: usize,
    /// New streams accepted per second, on average. Default: 200.
    pub streams_per_second: u32,
    /// New streams accepted at once. Default: 400.
    pub streams_burst: u32,
}

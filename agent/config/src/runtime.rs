//! Types for an agent's validated configuration, with defaults applied, addresses resolved and conflicts rejected.
//!
//! The rest of weft reads its settings from these types. The `build` module creates them.
//!
//! See Consul's "Agent configuration reference" and `docs/src/reference/configuration.md`.

mod access;
mod network;
mod raft;
mod serving;
mod tls;
mod workloads;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use weft_identity::Secret;

use super::problem::AgentConfigProblem;
use crate::definition::{CheckDefinition, ScriptCheckPolicy, ServiceDefinition};
use crate::watch::WatchDefinition;

pub use access::{
    AclConfig, AclDefaultPolicy, AclDownPolicy, AclTokensConfig, AuditConfig, AuditOnFull,
    AuditPath, AuditSinkConfig,
};
pub use network::{
    ConfiguredGossipKey, EnrolmentConfig, JoinConfig, ListenAddr, NetworkConfig,
    RuntimeGossipConfig,
};
pub use raft::{AutopilotConfig, RaftLogstoreBackend, RuntimeRaftConfig};
pub use serving::{
    DnsConfig, LimitMode, LimitsConfig, RateLimitSettings, RecursorStrategy, RuntimeHttpConfig,
    SoaConfig,
};
pub use tls::{AutoEncryptRole, TlsConfig, TlsOptions, TlsVersion};
pub use workloads::{DockerAcmeConfig, DockerConfig, KubernetesNodeConfig, ProxyConfig};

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

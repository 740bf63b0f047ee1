//! Settings and dependencies of the HTTP API.
//!
//! Defines [`HttpApiConfig`], [`AgentInfo`] and [`HttpDependencies`]. The binary populates them. This module does not
//! read configuration files or flags.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::header::{HeaderName, HeaderValue};
use ipnet::IpNet;
use weft_acl::AccessControl;
use weft_base::platform;
use weft_catalog::intention::DefaultPolicy;
use weft_client::datacenters::RemoteDatacenters;
use weft_client::views::CatalogViews;
use weft_cluster::{
    AuditSink, Backend, ClusterObserver, ClusterOperator, PeeringOperator, PoolMembership,
    RequestRelay,
};
use weft_local::LocalState;
use weft_local::events::UserEvents;
use weft_login::LoginVerifier;
use weft_mesh::NodeMesh;
use weft_mesh::leaf_certificates::LeafCertificates;
use weft_proto::clock::Clock;

use crate::metrics::consul_metrics::ConsulMetricNaming;
use crate::overload::rates::HttpRateLimits;

/// Returns the current TLS configuration. Called for each handshake, so that certificates can be rotated.
pub type TlsSource = Arc<dyn Fn() -> Arc<rustls::ServerConfig> + Send + Sync>;

/// An address or socket to listen on.
#[derive(Clone)]
pub enum ListenAddress {
    /// HTTP without TLS.
    Tcp(SocketAddr),
    /// HTTPS, with HTTP/2 if the client offers it.
    Tls(SocketAddr, TlsSource),
    /// A listening TCP socket that was passed to this process (systemd socket activation).
    InheritedTcp {
        socket: Arc<std::net::TcpListener>,
        /// TLS configuration. If `None`, the socket serves plain HTTP.
        tls: Option<TlsSource>,
    },
    /// A listening unix socket that was passed to this process (systemd socket activation).
    InheritedUnix(Arc<platform::UnixListener>),
    /// A unix socket to create. A stale socket file is replaced.
    Unix {
        path: PathBuf,
        /// Permission bits (`unix_sockets.mode`).
        mode: Option<u32>,
    },
}

impl std::fmt::Debug for ListenAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "http://{address}"),
            Self::Tls(address, _) => write!(f, "https://{address}"),
            Self::InheritedTcp { socket, tls } => match (socket.local_addr(), tls) {
                (Ok(address), None) => write!(f, "http://{address}"),
                (Ok(address), Some(_)) => write!(f, "https://{address}"),
                (Err(_), _) => f.write_str("a TCP socket from systemd"),
            },
            Self::InheritedUnix(_) => f.write_str("a unix socket from systemd"),
            Self::Unix { path, .. } => write!(f, "unix://{}", path.display()),
        }
    }
}

/// Limits of the HTTP API. When a limit is exceeded, the error names the setting that is documented on the field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// Maximum number of connections per client address (`limits.http_max_conns_per_client`).
    pub max_conns_per_client: usize,
    /// Maximum total number of connections (`limits.http_max_conns`).
    pub max_conns: usize,
    /// Maximum number of waiting blocking queries (`limits.http_max_blocking_queries`).
    pub max_blocking_queries: usize,
    /// Maximum number of waiting blocking queries forwarded by a single agent
    /// (`limits.rpc_max_blocking_queries_per_agent`).
    pub max_blocking_queries_per_agent: usize,
    /// Timeout for reading the request head, measured from the first byte of the request
    /// (`http_config.read_header_timeout`).
    pub header_timeout: Duration,
    /// Maximum time without I/O progress on a new connection, while receiving a body, or while sending a response
    /// (`http_config.stall_timeout`).
    pub stall_timeout: Duration,
    /// Timeout for the TLS handshake (`limits.https_handshake_timeout`).
    pub handshake_timeout: Duration,
    /// Maximum combined size of the request line and headers (`http_config.max_header_bytes`).
    pub max_header_bytes: usize,
    /// Maximum size of a KV value in bytes (`limits.kv_max_value_size`).
    pub kv_max_value_bytes: u64,
    /// Maximum size of a transaction request in bytes (`limits.txn_max_req_len`).
    pub txn_max_bytes: u64,
    /// Maximum size of any other request body in bytes (`limits.http_max_request_body_size`).
    pub max_body_bytes: u64,
    /// Capacity of the response body cache in bytes.
    pub body_cache_bytes: usize,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            max_conns_per_client: 200,
            max_conns: 8_192,
            max_blocking_queries: 16_384,
            max_blocking_queries_per_agent: 4_096,
            header_timeout: Duration::from_secs(10),
            stall_timeout: Duration::from_secs(30),
            handshake_timeout: Duration::from_secs(5),
            max_header_bytes: 64 * 1024,
            kv_max_value_bytes: 512 * 1024,
            txn_max_bytes: 512 * 1024,
            max_body_bytes: 1024 * 1024,
            body_cache_bytes: 16 * 1024 * 1024,
        }
    }
}

/// Settings of the API.
#[derive(Clone, Debug)]
pub struct HttpApiConfig {
    pub addresses: Vec<ListenAddress>,
    /// Indents all JSON responses, as with `-dev`.
    pub always_pretty: bool,
    /// Whether nodes and services of other datacenters are shown with their WAN addresses.
    pub translate_wan_addrs: bool,
    /// Headers that are added to every response (`http_config.response_headers`).
    pub response_headers: Vec<(HeaderName, HeaderValue)>,
    /// Path prefixes for which requests are rejected (`http_config.block_endpoints`).
    pub block_endpoints: Vec<String>,
    /// Networks from which write requests are accepted (`http_config.allow_write_http_from`). An empty list allows all
    /// networks. Writes over Unix sockets are always accepted.
    pub allow_write_from: Vec<IpNet>,
    /// Host names under which a reverse proxy exposes this API (`http_config.allowed_hosts`). They are accepted in the
    /// `Host` header and as browser origins.
    pub allowed_hosts: Vec<String>,
    /// Wait time for blocking queries that do not specify `wait` (`default_query_time`).
    pub default_query_time: Duration,
    /// Maximum wait time for a blocking query (`max_query_time`).
    pub max_query_time: Duration,
    /// Maximum staleness of catalog and health reads in the default consistency mode (`discovery_max_stale`). Zero
    /// disables stale reads in that mode.
    pub discovery_max_stale: Duration,
    /// Whether `?cached` requests are served from this agent's local state (`http_config.use_cache`).
    pub use_cache: bool,
    /// Whether metrics are available in Prometheus format. False if `telemetry.prometheus_retention_time` is 0.
    pub prometheus: bool,
    /// Whether KV keys are validated. False if `disable_kv_key_validation` is set.
    pub validate_kv_keys: bool,
    /// Minimum session TTL (`session_ttl_min`).
    pub session_ttl_min: Duration,
    /// Path of the reset file in the data directory, which allows bootstrapping the ACL system again. `None` on client
    /// agents.
    pub acl_reset_file: Option<PathBuf>,
    /// Paths of the certificate and key that a server presents to Consul during a migration.
    pub certificate_files: Option<(PathBuf, PathBuf)>,
    /// Whether local programs may register services without a token (`acl.local_registration`).
    pub local_registration: bool,
    /// Policy that applies when no intention matches (`default_intention_policy`).
    pub default_intention_policy: DefaultPolicy,
    /// Web UI settings, or `None` if the UI is disabled.
    pub ui: Option<UiSettings>,
    pub limits: HttpLimits,
    pub rates: HttpRateLimits,
    /// Sinks to which metrics are pushed.
    pub push: PushConfig,
    /// Prefix and filter for the Consul-compatible metrics.
    pub naming: ConsulMetricNaming,
    /// Seed of the random number generator (jitter, order of query results, event ids).
    pub seed: u64,
}

impl Default for HttpApiConfig {
    fn default() -> Self {
        Self {
            addresses: Vec::new(),
            always_pretty: false,
            translate_wan_addrs: false,
            response_headers: Vec::new(),
            block_endpoints: Vec::new(),
            allow_write_from: Vec::new(),
            allowed_hosts: Vec::new(),
            default_query_time: Duration::from_secs(300),
            max_query_time: Duration::from_secs(600),
            discovery_max_stale: Duration::ZERO,
            use_cache: true,
            prometheus: true,
            validate_kv_keys: true,
            session_ttl_min: Duration::from_secs(10),
            acl_reset_file: None,
            certificate_files: None,
            local_registration: false,
            default_intention_policy: DefaultPolicy::Allow,
            ui: None,
            limits: HttpLimits::default(),
            rates: HttpRateLimits::default(),
            push: PushConfig::default(),
            naming: ConsulMetricNaming::default(),
            seed: 0,
        }
    }
}

/// Settings of the web UI (`ui_config`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UiSettings {
    /// URL path at which the UI is served, with a leading and a trailing slash.
    pub content_path: String,
    /// Directory from which UI files are served instead of the embedded files.
    pub dir: Option<PathBuf>,
    /// Dashboard URL templates, keyed by page type (e.g. `service`). `{{Service.Name}}` is replaced with the name of
    /// the displayed service.
    pub dashboard_url_templates: BTreeMap<String, String>,
}

/// Sinks to which metrics are pushed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushConfig {
    /// UDP address of the StatsD sink, as `host:port` (`telemetry.statsd_address`).
    pub statsd: Option<String>,
    /// TCP address of the statsite sink, as `host:port` (`telemetry.statsite_address`).
    pub statsite: Option<String>,
    /// Address of the DogStatsD sink, as a UDP `host:port` or `unix:///path` (`telemetry.dogstatsd_addr`).
    pub dogstatsd: Option<String>,
    /// Tags that are added to every DogStatsD metric (`telemetry.dogstatsd_tags`).
    pub dogstatsd_tags: Vec<String>,
    /// Host name that is inserted into gauge names. `None` if `telemetry.disable_hostname` is set.
    pub host: Option<String>,
}

/// Information about this agent, as reported by `/v1/agent/self` and `/v1/agent/version`.
#[derive(Clone, Debug, Default)]
pub struct AgentInfo {
    pub datacenter: String,
    /// The configured DNS domain, including the trailing dot.
    pub domain: String,
    pub primary_datacenter: String,
    pub node_name: String,
    /// The node's UUID.
    pub node_id: String,
    /// Whether this agent runs the server role.
    pub server: bool,
    /// Consul version that this agent is compatible with. Clients use it for version checks.
    pub version: String,
    pub revision: String,
    /// Build timestamp in RFC 3339 format.
    pub build_date: String,
    /// Plaintext gRPC port, or -1 if disabled.
    pub grpc_port: i32,
    /// TLS gRPC port, or -1 if disabled.
    pub grpc_tls_port: i32,
    /// The effective configuration with secrets masked, returned as `DebugConfig` by `/v1/agent/self`.
    pub debug_config: serde_json::Value,
    /// The agent's paths and ports. A service registration that uses them requires `agent:write`.
    pub places: AgentPlaces,
}

impl AgentInfo {
    /// Returns the domains for which the agent answers DNS queries.
    pub(super) fn dns_domains(&self) -> Vec<String> {
        let second = self.debug_config["DNSAltDomain"].as_str();
        let domains = [Some(self.domain.as_str()), second].into_iter().flatten();
        let domains = domains.filter(|domain| !domain.is_empty());
        domains.map(str::to_owned).collect()
    }
}

/// Dependencies of the API.
#[derive(Clone)]
pub struct HttpDependencies {
    /// Reads and writes the replicated state.
    pub backend: Arc<dyn Backend>,
    /// Forwards requests from a client agent to servers; `None` on a server.
    pub relay: Option<Arc<dyn RequestRelay>>,
    /// Forwards writes that must be handled by the primary datacenter. `None` in the primary datacenter and on client
    /// agents.
    pub primary: Option<Arc<dyn RequestRelay>>,
    /// Cached views of the catalog, on client agents.
    pub views: Option<CatalogViews>,
    /// Leaf certificates of this agent's services.
    pub leaves: LeafCertificates,
    pub mesh: NodeMesh,
    /// Raft membership and snapshots.
    pub operator: Arc<dyn ClusterOperator>,
    /// Access to the observations reported by all agents. `None` on client agents, which forward these requests to a
    /// server.
    pub observer: Option<Arc<dyn ClusterObserver>>,
    /// Manages peerings with other clusters. `None` on client agents, which forward these requests to a server.
    pub peerings: Option<Arc<dyn PeeringOperator>>,
    /// The LAN gossip pool.
    pub membership: Arc<dyn PoolMembership>,
    /// The WAN gossip pool, which contains the servers of all datacenters. `None` on client agents, or if WAN gossip is
    /// disabled.
    pub wan: Option<Arc<dyn PoolMembership>>,
    /// Access to remote datacenters, or `None` in a single-datacenter deployment.
    pub datacenters: Option<RemoteDatacenters>,
    /// Services and checks that are registered with this agent.
    pub local: Arc<LocalState>,
    /// User events that this agent has received.
    pub events: UserEvents,
    /// Process-level operations (reload, leave and log streaming), implemented by the binary.
    pub control: Arc<dyn ProcessControl>,
    /// Resolves the token of each request.
    pub access: AccessControl,
    /// Audit log for writes and denied requests, if enabled.
    pub audit: Option<Arc<dyn AuditSink>>,
    /// Verifies logins with auth methods.
    pub login: LoginVerifier,
    pub clock: Arc<dyn Clock>,
    /// Metrics registry shared by all components of the agent.
    pub registry: Arc<parking_lot::Mutex<prometheus_client::registry::Registry>>,
    pub info: Arc<AgentInfo>,
}

/// Operations that affect the whole agent process.
#[async_trait::async_trait]
pub trait ProcessControl: Send + Sync + 'static {
    /// Reloads the configuration.
    ///
    /// On failure, returns an error message and keeps the previous configuration.
    async fn reload(&self) -> Result<(), String>;
    /// Leaves the cluster. The process exits after this has returned.
    async fn leave(&self) -> Result<(), String>;
    /// Returns a description of each duplicate key in the most recently loaded configuration.
    fn duplicate_config_keys(&self) -> Vec<String>;
    /// Streams new log lines at `level` and above until the receiver is dropped. If the reader is too slow, lines are
    /// dropped and the reader receives the number of dropped lines.
    ///
    /// Returns an error if too many streams are open.
    fn monitor(&self, level: LogStreamLevel, json: bool) -> Result<LogLines, String>;
}

/// Runs the `weft check` diagnostics on this agent. Methods return `None` if the checks do not finish in time.
#[async_trait::async_trait]
pub trait AgentDiagnostics: Send + Sync + 'static {
    /// Returns the response body for `/v1/agent/history`, omitting services and instances for which `is_visible`
    /// returns `false`.
    fn history(&self, is_visible: &dyn Fn(&str) -> bool) -> serde_json::Value;
    /// Returns the findings for this machine and updates the findings metric. On the leader, the result also includes
    /// cluster-wide findings.
    async fn passive_findings(&self) -> Option<Arc<[weft_proto::v1::ObservedFinding]>>;
    /// Returns the findings for the cluster and the whole mesh. Only available on servers.
    async fn cluster_findings(&self) -> Option<Arc<[weft_proto::v1::ObservedFinding]>>;
}

/// Returns the response of `/v1/agent/containers`.
pub(crate) type ContainerReport = Box<dyn Fn() -> serde_json::Value + Send + Sync>;

/// Stream of log lines.
pub type LogLines = tokio::sync::mpsc::Receiver<Result<bytes::Bytes, std::io::Error>>;

/// Minimum level of a log stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStreamLevel {
    Trace,
    Debug,
    Info,
    Warn,
    Error,
}
/// Paths and ports that are used by the agent itself.
#[derive(Clone, Debug, Default)]
pub struct AgentPlaces {
    /// The agent's data directory and Unix socket paths.
    pub paths: Vec<std::path::PathBuf>,
    pub ports: std::collections::BTreeSet<u16>,
}

//! Settings and dependencies of the HTTP API.
//!
//! Owns: [`HttpApiConfig`] with its limits, [`AgentInfo`] and [`HttpDependencies`].
//! Never: reads a file or a flag; the binary fills these in.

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
        /// HTTPS if set, else HTTP.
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

/// Limits of the API. An error at a limit names the setting given here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// `limits.http_max_conns_per_client`: connections of one client address.
    pub max_conns_per_client: usize,
    /// `limits.http_max_conns`: connections of all clients.
    pub max_conns: usize,
    /// `limits.http_max_blocking_queries`: waiting blocking queries.
    pub max_blocking_queries: usize,
    /// `limits.rpc_max_blocking_queries_per_agent`: waiting blocking queries that one agent has forwarded.
    pub max_blocking_queries_per_agent: usize,
    /// `http_config.read_header_timeout`: from the first byte of a request to the end of its head.
    pub header_timeout: Duration,
    /// `http_config.stall_timeout`: maximum time without progress: on a new connection, while a body is received, and
    /// while a response is sent.
    pub stall_timeout: Duration,
    /// `limits.https_handshake_timeout`: time for a TLS handshake.
    pub handshake_timeout: Duration,
    /// `http_config.max_header_bytes`: request line and headers of one request.
    pub max_header_bytes: usize,
    /// `limits.kv_max_value_size`, bytes.
    pub kv_max_value_bytes: u64,
    /// `limits.txn_max_req_len`, bytes.
    pub txn_max_bytes: u64,
    /// `limits.http_max_request_body_size`, bytes: every other body.
    pub max_body_bytes: u64,
    /// Size of the cache of rendered bodies.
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
    /// `http_config.response_headers`, added to every response.
    pub response_headers: Vec<(HeaderName, HeaderValue)>,
    /// `http_config.block_endpoints`: path prefixes that are refused.
    pub block_endpoints: Vec<String>,
    /// `http_config.allow_write_http_from`: networks whose clients may write; empty: all. Clients of unix sockets
    /// always may.
    pub allow_write_from: Vec<IpNet>,
    /// `http_config.allowed_hosts`: names under which a reverse proxy publishes this API. Requests may have them in
    /// `Host`, and web pages from there may use the API.
    pub allowed_hosts: Vec<String>,
    /// `default_query_time`: wait of a blocking query that sets none.
    pub default_query_time: Duration,
    /// `max_query_time`: longest wait of a blocking query.
    pub max_query_time: Duration,
    /// `discovery_max_stale`: maximum staleness of catalog and health reads in the default mode; zero: they are never
    /// stale.
    pub discovery_max_stale: Duration,
    /// `http_config.use_cache`: answers `?cached` from this agent's own state.
    pub use_cache: bool,
    /// Serves metrics in Prometheus' format; false if `telemetry.prometheus_retention_time` is 0.
    pub prometheus: bool,
    /// False with `disable_kv_key_validation`.
    pub validate_kv_keys: bool,
    /// `session_ttl_min`.
    pub session_ttl_min: Duration,
    /// File in the data directory that allows another bootstrap of the ACL system; `None` on client agents.
    pub acl_reset_file: Option<PathBuf>,
    /// Certificate and key that a server shows to Consul during a migration.
    pub certificate_files: Option<(PathBuf, PathBuf)>,
    /// `acl.local_registration`.
    pub local_registration: bool,
    /// `default_intention_policy`: applies where no intention matches.
    pub default_intention_policy: DefaultPolicy,
    /// The web UI; `None`: it is disabled.
    pub ui: Option<UiSettings>,
    pub limits: HttpLimits,
    pub rates: HttpRateLimits,
    /// Receivers to which metrics are pushed.
    pub push: PushConfig,
    /// Prefix and filter of the metrics with Consul's names.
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
    /// URL path of its pages, with slashes at both ends.
    pub content_path: String,
    /// Directory with pages that are served instead of the built-in ones.
    pub dir: Option<PathBuf>,
    /// Links to dashboards by the kind of page, such as `service`. `{{Service.Name}}` stands for the shown service.
    pub dashboard_url_templates: BTreeMap<String, String>,
}

/// Receivers to which metrics are pushed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PushConfig {
    /// `telemetry.statsd_address`, `host:port` of UDP.
    pub statsd: Option<String>,
    /// `telemetry.statsite_address`, `host:port` of TCP.
    pub statsite: Option<String>,
    /// `telemetry.dogstatsd_addr`, `host:port` of UDP or `unix:///path`.
    pub dogstatsd: Option<String>,
    /// `telemetry.dogstatsd_tags`, added to every line.
    pub dogstatsd_tags: Vec<String>,
    /// Host name that is inserted into the names of gauges; `None` with `telemetry.disable_hostname`.
    pub host: Option<String>,
}

/// Facts about this agent that `/v1/agent/self` and `/v1/agent/version` show.
#[derive(Clone, Debug, Default)]
pub struct AgentInfo {
    pub datacenter: String,
    /// `domain` with its trailing dot.
    pub domain: String,
    pub primary_datacenter: String,
    pub node_name: String,
    /// A UUID.
    pub node_id: String,
    /// Whether this agent runs the server role.
    pub server: bool,
    /// Version of Consul with which this agent is compatible; clients compare it.
    pub version: String,
    pub revision: String,
    /// RFC 3339.
    pub build_date: String,
    /// gRPC port without TLS; -1 if it is off.
    pub grpc_port: i32,
    /// gRPC port with TLS; -1 if it is off.
    pub grpc_tls_port: i32,
    /// `DebugConfig` of `/v1/agent/self`: the effective configuration with secrets masked.
    pub debug_config: serde_json::Value,
    /// What a registration may only use with the right to write this agent.
    pub places: AgentPlaces,
}

impl AgentInfo {
    /// The domains for which the agent answers DNS queries.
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
    /// Forwards changes that belong to the primary datacenter; `None` there, and on client agents.
    pub primary: Option<Arc<dyn RequestRelay>>,
    /// Cached views of the catalog, on client agents.
    pub views: Option<CatalogViews>,
    /// Leaf certificates of this agent's services.
    pub leaves: LeafCertificates,
    pub mesh: NodeMesh,
    /// Raft membership and snapshots.
    pub operator: Arc<dyn ClusterOperator>,
    /// Observations of all agents; `None` on client agents, which forward such requests to a server.
    pub observer: Option<Arc<dyn ClusterObserver>>,
    /// Connections to other clusters; `None` on client agents, which forward such requests to a server.
    pub peerings: Option<Arc<dyn PeeringOperator>>,
    /// The LAN gossip pool.
    pub membership: Arc<dyn PoolMembership>,
    /// The gossip pool of all datacenters' servers; `None` on client agents, or if it is switched off.
    pub wan: Option<Arc<dyn PoolMembership>>,
    /// The other datacenters; `None`: there is only this one.
    pub datacenters: Option<RemoteDatacenters>,
    /// This agent's own services and checks.
    pub local: Arc<LocalState>,
    /// User events that this agent has received.
    pub events: UserEvents,
    /// Reload, leave and log streaming, which the binary implements.
    pub control: Arc<dyn ProcessControl>,
    /// Resolves the token of each request.
    pub access: AccessControl,
    /// Records changes and refusals, if there is an audit log.
    pub audit: Option<Arc<dyn AuditSink>>,
    /// Verifies logins with auth methods.
    pub login: LoginVerifier,
    pub clock: Arc<dyn Clock>,
    /// Metrics of all parts of the agent.
    pub registry: Arc<parking_lot::Mutex<prometheus_client::registry::Registry>>,
    pub info: Arc<AgentInfo>,
}

/// Actions that concern the process as a whole.
#[async_trait::async_trait]
pub trait ProcessControl: Send + Sync + 'static {
    /// Reads the configuration again.
    ///
    /// Errors: the reason; the old configuration stays in effect.
    async fn reload(&self) -> Result<(), String>;
    /// Leaves the cluster. The process exits after this has returned.
    async fn leave(&self) -> Result<(), String>;
    /// Describes each duplicate key in the configuration that was loaded last.
    fn duplicate_config_keys(&self) -> Vec<String>;
    /// Streams the log from now on, at this level and above, until the receiver is dropped. A slow reader misses lines
    /// and receives their number.
    ///
    /// Errors: too many streams are open.
    fn monitor(&self, level: LogStreamLevel, json: bool) -> Result<LogLines, String>;
}

/// The checks of `weft check`, run by this agent. A result is `None` while the checks take too long.
#[async_trait::async_trait]
pub trait AgentDiagnostics: Send + Sync + 'static {
    /// The response of `/v1/agent/history`, without the services and instances that `is_visible` rejects.
    fn history(&self, is_visible: &dyn Fn(&str) -> bool) -> serde_json::Value;
    /// The findings of this machine, and on the leader those of the cluster. It also brings their metric up to date.
    async fn passive_findings(&self) -> Option<Arc<[weft_proto::v1::ObservedFinding]>>;
    /// The findings of the cluster and the whole mesh. Only servers can get them.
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
/// The paths and ports of this agent itself.
#[derive(Clone, Debug, Default)]
pub struct AgentPlaces {
    /// Its data directory and its Unix sockets.
    pub paths: Vec<std::path::PathBuf>,
    pub ports: std::collections::BTreeSet<u16>,
}

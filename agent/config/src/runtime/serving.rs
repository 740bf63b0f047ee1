//! Settings for the DNS and HTTP servers, and the limits on requests and connections.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;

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

//! Health check definitions: the fields and defaults of every check type.
//!
//! User input is parsed by [`super::check_parse`].
//!
//! See Consul's "Health check configuration reference".

use std::collections::BTreeMap;
use std::time::Duration;

use super::http_expectation::HttpExpectation;
use super::status::CheckStatus;
use super::threshold::CheckThresholds;

/// Shortest interval between two runs of a check, as in Consul.
pub const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Default timeout of checks that send a request over the network.
pub const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Default timeout of commands, on this host or in a container.
pub const SCRIPT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Default of `check_output_max_size`, in bytes.
pub const OUTPUT_MAX_DEFAULT: usize = 4_096;
/// Largest accepted `output_max_size`, in bytes. The limit exists because output is written to the replicated log.
pub const OUTPUT_MAX_LIMIT: usize = 262_144;
/// Minimum for `deregister_critical_service_after`, as in Consul. Shorter values are raised to this minimum.
pub const DEREGISTER_AFTER_MIN: Duration = Duration::from_secs(60);

/// A registered health check that belongs to a service or to the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckDefinition {
    /// Check ID (`CheckID`), unique on this node.
    pub id: String,
    pub name: String,
    /// Free text for operators.
    pub notes: String,
    /// ID of the local service that this check belongs to. Empty for a node-level check.
    pub service_id: String,
    /// ACL token for the registration. If empty, falls back to the service's token and then to the agent's token.
    pub token: String,
    /// Status until the first result. `None` means critical.
    pub status: Option<CheckStatus>,
    pub kind: CheckKind,
    pub thresholds: CheckThresholds,
    /// Maximum bytes of output to keep, if lower than the agent's `check_output_max_size`.
    pub output_max_size: Option<usize>,
    /// The service is deregistered once this check has been critical for this long. At least one minute.
    pub deregister_critical_service_after: Option<Duration>,
}

/// The type of a check, with its parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// The application reports its own status, at least once per `ttl`.
    Ttl {
        /// Time without a report after which the check becomes critical.
        ttl: Duration,
    },
    /// A command on this host. Exit code 0 is passing, 1 is warning, any other is critical.
    Script(ScriptCheck),
    /// An HTTP request. By default, a 2xx response is passing, 429 is warning, any other is critical.
    Http(HttpCheck),
    /// A TCP connection attempt. The check passes if any resolved address accepts the connection.
    Tcp(TcpCheck),
    /// A UDP datagram. A response or a timeout is passing; an ICMP error (port unreachable) is critical.
    Udp(UdpCheck),
    /// The gRPC health checking protocol. `SERVING` is passing.
    Grpc(GrpcCheck),
    /// An HTTP/2 PING on a new connection.
    H2Ping(H2PingCheck),
    /// A command inside a Docker container. Exit codes mean the same as for [`CheckKind::Script`].
    Docker(DockerCheck),
    /// The state of a systemd unit on this host. `active` is passing.
    OsService(OsServiceCheck),
    /// Mirrors the worst status among the checks of another service or node.
    Alias(AliasCheck),
    /// Maintenance mode, set by an operator to take the node or service out of rotation. No probe is run.
    Maintenance,
}

impl CheckKind {
    /// Returns the value of Consul's `Type` field, or `maintenance` for [`CheckKind::Maintenance`].
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Ttl { .. } => "ttl",
            Self::Script(_) => "script",
            Self::Http(_) => "http",
            Self::Tcp(_) => "tcp",
            Self::Udp(_) => "udp",
            Self::Grpc(_) => "grpc",
            Self::H2Ping(_) => "h2ping",
            Self::Docker(_) => "docker",
            Self::OsService(_) => "os_service",
            Self::Alias(_) => "alias",
            Self::Maintenance => "maintenance",
        }
    }

    /// Returns the interval and timeout, or `None` for checks that are not polled.
    #[must_use]
    pub fn schedule(&self) -> Option<CheckSchedule> {
        match self {
            Self::Script(check) => Some(check.schedule),
            Self::Http(check) => Some(check.schedule),
            Self::Tcp(check) => Some(check.schedule),
            Self::Udp(check) => Some(check.schedule),
            Self::Grpc(check) => Some(check.schedule),
            Self::H2Ping(check) => Some(check.schedule),
            Self::Docker(check) => Some(check.schedule),
            Self::OsService(check) => Some(check.schedule),
            Self::Ttl { .. } | Self::Alias(_) | Self::Maintenance => None,
        }
    }

    /// Returns the time between runs, or zero for checks that are not polled.
    #[must_use]
    pub fn interval(&self) -> Duration {
        self.schedule().unwrap_or_default().interval
    }

    /// Returns the configured timeout, or zero if no timeout is configured.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.schedule().unwrap_or_default().timeout
    }

    /// Returns the effective timeout for one run: the configured timeout, falling back to the default for the check
    /// type.
    #[must_use]
    pub fn time_limit(&self) -> Duration {
        let written = self.timeout();
        match self {
            _ if !written.is_zero() => written,
            Self::Script(_) | Self::Docker(_) => SCRIPT_TIMEOUT_DEFAULT,
            _ => TIMEOUT_DEFAULT,
        }
    }

    /// Returns `true` if the check executes a user-defined command on the host or in a container. Such checks are
    /// rejected unless `enable_script_checks` or `enable_local_script_checks` allows them.
    #[must_use]
    pub fn runs_commands(&self) -> bool {
        matches!(self, Self::Script(_) | Self::Docker(_))
    }

    /// Returns `true` if each run starts a process on this host.
    pub fn starts_process(&self) -> bool {
        matches!(self, Self::Script(_) | Self::OsService(_))
    }
}

/// Interval and timeout of a polled check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckSchedule {
    /// Time between runs, at least [`INTERVAL_MIN`].
    pub interval: Duration,
    /// The configured timeout. Zero selects the default for the check type.
    pub timeout: Duration,
}

/// TLS verification settings for the target of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetTls {
    /// Server name for SNI and for verification. If empty, the host from the target's address is used.
    pub server_name: String,
    /// Accept any certificate (`tls_skip_verify`).
    pub skip_verify: bool,
}

impl TargetTls {
    /// Returns the server name to verify, falling back to `host` from the target's address.
    pub fn name<'a>(&'a self, host: &'a str) -> &'a str {
        if self.server_name.is_empty() {
            host
        } else {
            &self.server_name
        }
    }
}

/// Parameters of a script check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptCheck {
    /// Program and arguments; never empty. Not interpreted by a shell.
    pub args: Vec<String>,
    /// Interval and timeout. The timeout defaults to [`SCRIPT_TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
}

/// Parameters of an http check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCheck {
    /// Absolute `http://` or `https://` URL.
    pub url: String,
    /// Request method; empty means GET.
    pub method: String,
    pub header: BTreeMap<String, Vec<String>>,
    pub body: String,
    /// The timeout defaults to [`TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
    /// TLS settings for `https://` URLs.
    pub tls: TargetTls,
    /// If true, redirects are not followed and the redirect response determines the status.
    pub disable_redirects: bool,
    pub expectation: HttpExpectation,
}

/// Parameters of a tcp check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TcpCheck {
    /// `host:port`.
    pub address: String,
    /// The timeout defaults to [`TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
    /// Also require a successful TLS handshake.
    pub use_tls: bool,
    /// TLS settings, used if `use_tls` is set.
    pub tls: TargetTls,
}

/// Parameters of a udp check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UdpCheck {
    /// `host:port`.
    pub address: String,
    /// The timeout defaults to [`TIMEOUT_DEFAULT`]. The check passes if no response arrives within the timeout.
    pub schedule: CheckSchedule,
}

/// Parameters of a grpc check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcCheck {
    /// `host:port` or `host:port/service`, as written in the definition.
    pub target: String,
    /// The timeout defaults to [`TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
    pub use_tls: bool,
    /// TLS settings, used if `use_tls` is set.
    pub tls: TargetTls,
}

/// Parameters of an h2ping check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct H2PingCheck {
    /// `host:port`.
    pub address: String,
    /// The timeout defaults to [`TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
    /// Whether to connect over TLS. Defaults to true, as in Consul.
    pub use_tls: bool,
    /// TLS settings, used if `use_tls` is set.
    pub tls: TargetTls,
}

/// Parameters of a docker check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DockerCheck {
    /// Name or id of the container.
    pub container: String,
    /// Program and arguments; never empty. Not interpreted by a shell.
    pub args: Vec<String>,
    /// Stored but not used. Consul used it only for scripts written as one string, which it no longer supports.
    pub shell: String,
    /// The timeout defaults to [`SCRIPT_TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
}

/// Parameters of an os_service check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OsServiceCheck {
    /// Name of the systemd unit, with or without `.service`.
    pub unit: String,
    /// The timeout defaults to [`TIMEOUT_DEFAULT`].
    pub schedule: CheckSchedule,
}

/// The service or node that an alias check mirrors the health of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AliasCheck {
    /// Node name. If empty, the target is on this node, and its checks are read from the agent's local state.
    pub node: String,
    /// Id of a service on that node. If empty, only the checks of the node itself are mirrored.
    pub service_id: String,
}

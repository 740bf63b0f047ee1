//! The running configuration of the proxies. A configuration is immutable and is replaced as a whole.
//!
//! It contains ready-to-use TLS settings, and shares unchanged parts with the previous configuration through `Arc`s.
//! This module does not read the catalog, certificate files or the clock.

mod external;
mod gateway;
mod passthrough;
mod ports;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use weft_capture::NetworkNamespace;
use weft_catalog::config_entry::ParsedConfigEntry;
use weft_catalog::intention::requests::RequestRules;
use weft_catalog::intention::token::RequestVerdict;
use weft_catalog::intention::{
    self, CallingService, DefaultPolicy, IntentionDecision, IntentionEntries,
};
use weft_catalog::mesh::server_name::MeshServerName;
use weft_catalog::request_conditions::RequestAttributes;

use crate::balance::{Endpoint, EndpointBalancer};
pub use crate::concurrency::{ConcurrencyLimit, ConcurrencyPermit};
use crate::control::{self, nanos, socket};
use crate::early_connections::EarlyConnections;
use crate::egress::{EgressPolicy, OpenOutsideCalls, is_virtual};
use crate::filter::authorize::RequestAuthorizer;
use crate::filter::rate::RequestRateLimit;
use crate::http::path::EscapedSlashes;
use crate::http::path::PathNormalization;
use crate::http::route::{RequestHashPolicy, RequestRoute};
use crate::jwt::RequestTokenVerifier;
use crate::numbered_port::CALLED_PORT;
use crate::observe::access_log::AccessLog;
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::access_log::logged_value::LoggedAddress;
use crate::observe::request_tap::ActiveTap;
use crate::observe::telemetry::ServicePair;
use crate::observe::trace::RequestTracer;
use crate::plan::{ContainerPlan, ExposedPathPlan, FormerAddress, PodPlan};
use crate::tls::ServiceIdentity;

pub use self::external::{ExternalService, ExternalTls};
pub use self::gateway::{GatewayListener, GatewayListeners, GatewayPort, HostMismatch};
pub use self::passthrough::{PassthroughGateway, PassthroughRoute};

/// Configuration of all proxies on a node.
#[derive(Clone, Debug, Default)]
pub struct RunningConfig {
    /// Highest catalog index of any data in this configuration.
    pub index: u64,
    /// One entry for each proxy registered on this node.
    pub services: Vec<Arc<MeshService>>,
    /// The mesh gateways registered on this node.
    pub passthroughs: Vec<Arc<PassthroughGateway>>,
    /// Active taps, which select requests to record.
    pub taps: Arc<[ActiveTap]>,
    /// Policy for traffic to hosts outside the mesh, or `None` if no policy has been received.
    pub egress: Option<Arc<EgressPolicy>>,
}

impl RunningConfig {
    /// Returns the service with the proxy registration ID `id`.
    #[must_use]
    pub fn service(&self, id: &str) -> Option<&Arc<MeshService>> {
        self.services.iter().find(|service| *service.id == *id)
    }

    /// Returns the service running in the mesh container with the given IP address.
    pub(crate) fn container_at(&self, address: IpAddr) -> Option<&Arc<MeshService>> {
        self.services.iter().find(|service| {
            service
                .container()
                .is_some_and(|container| container.plan.addresses.contains(&address))
        })
    }

    /// Returns the proxies of all service names of the pod in the given network namespace.
    pub(crate) fn names_of_pod<'a>(
        &'a self,
        namespace: &'a Path,
    ) -> impl Iterator<Item = &'a Arc<MeshService>> {
        self.services.iter().filter(move |service| {
            service
                .container()
                .is_some_and(|pod| pod.plan.namespace == namespace)
        })
    }

    /// Returns the first service that runs in the same pod as `own` and matches `predicate`.
    pub(crate) fn service_in_pod(
        &self,
        own: &MeshService,
        predicate: impl Fn(&MeshService) -> bool,
    ) -> Option<Arc<MeshService>> {
        let namespace = &own.container()?.plan.namespace;
        self.names_of_pod(namespace)
            .find(|service| predicate(service))
            .cloned()
    }

    pub(crate) fn containers(&self) -> impl Iterator<Item = &ContainerPlan> {
        self.services
            .iter()
            .filter_map(|service| Some(&service.container()?.plan))
    }

    pub(crate) fn former_address(&self, address: IpAddr) -> Option<&FormerAddress> {
        self.containers()
            .flat_map(|plan| &plan.former_addresses)
            .find(|former| former.address == address)
    }

    /// Returns the mesh gateway with the registration ID `id`.
    #[must_use]
    pub fn passthrough(&self, id: &str) -> Option<&Arc<PassthroughGateway>> {
        self.passthroughs.iter().find(|gateway| *gateway.id == *id)
    }
}

/// A local service with its proxy.
#[derive(Clone, Debug)]
pub struct MeshService {
    /// Registration ID of the proxy.
    pub id: Arc<str>,
    /// Name of the service, not of its proxy.
    pub name: Arc<str>,
    pub identity: Arc<ServiceIdentity>,
    /// Listener for inbound traffic, or `None` if the service is only a client.
    pub inbound: Option<Arc<InboundListener>>,
    /// Upstreams of the service.
    ///
    /// An upstream bound to port 0 has no listener and represents all ports of a virtual address. Its traffic arrives
    /// at `captured` or at one of the `gateway_ports`.
    pub outbounds: Vec<Arc<OutboundListener>>,
    /// Listener for captured connections, or `None` if transparent capture is disabled.
    pub captured: Option<CaptureListener>,
    /// Ports on which a gateway accepts connections from outside the mesh. Empty for other services.
    pub gateway_ports: Vec<Arc<GatewayPort>>,
    /// Rate limits for all requests of a gateway. The first matching limit applies.
    pub gateway_rates: Vec<RequestRateLimit>,
    pub exposed: Vec<ExposedPathPlan>,
    /// Access log, or `None` if access logging is disabled.
    pub log: Option<Arc<AccessLog>>,
    /// Request tracer, or `None` if tracing is disabled.
    pub tracer: Option<Arc<RequestTracer>>,
    /// Maximum duration of a network outage that tunneled connections survive. Zero selects the default.
    pub outage_timeout: Duration,
}

impl MeshService {
    pub(crate) fn container(&self) -> Option<&Arc<CapturedContainer>> {
        self.captured.as_ref()?.container.as_ref()
    }

    pub(crate) fn pod(&self) -> Option<&PodPlan> {
        self.container()?.plan.pod.as_ref()
    }

    /// Returns the virtual address that this service uses to reach the upstream with the key `service`.
    pub(crate) fn called_address(&self, service: &str) -> Option<Ipv4Addr> {
        let mut called = self
            .outbounds
            .iter()
            .filter(|one| one.destination.eq_ignore_ascii_case(service));
        called.find_map(|outbound| match outbound.bind {
            TcpOrUnixAddress::Tcp(SocketAddr::V4(at)) if is_virtual((*at.ip()).into()) => {
                Some(*at.ip())
            }
            _ => None,
        })
    }

    /// Connects to another proxy. For a pod, the connection originates from the pod's address, so that network policies
    /// apply as they would without the mesh.
    pub(crate) async fn connect_to_proxy(
        &self,
        to: SocketAddr,
    ) -> io::Result<tokio::net::TcpStream> {
        match self.pod() {
            // Connections within a pod are not redirected.
            Some(pod) if pod.has_address(to.ip()) => {
                self.connect(SocketAddr::new(to.ip(), ContainerPlan::CALLERS.port()))
                    .await
            }
            Some(_) => self.connect(to).await,
            None => tokio::net::TcpStream::connect(to).await,
        }
    }

    /// Connects to `to` from the application's network namespace.
    pub(crate) async fn connect(&self, to: SocketAddr) -> io::Result<tokio::net::TcpStream> {
        match self.container() {
            // Box this future so that it does not increase the task size of services without a container.
            Some(container) => Box::pin(container.namespace.connect(to)).await,
            None => tokio::net::TcpStream::connect(to).await,
        }
    }

    /// Returns the load balancers of all upstreams, plus the load balancer of the external service, if any.
    pub fn balancers(&self) -> impl Iterator<Item = &EndpointBalancer> {
        let targets = self.outbounds.iter().flat_map(|one| one.targets());
        let external = self.inbound.iter().filter_map(|one| one.external.as_ref());
        let upstreams = targets.map(|target| &target.balancer);
        upstreams.chain(external.map(|external| &external.balancer))
    }
}

/// Listener to which the operating system redirects outgoing connections (transparent proxy).
#[derive(Clone, Debug)]
pub struct CaptureListener {
    pub bind: SocketAddr,
    /// Queue for destination addresses that match no upstream. The agent looks these addresses up in the catalog.
    pub address_requests: Arc<LineQueue>,
    /// Open connections to hosts outside the mesh, shared by all proxies on the node.
    pub outside_calls: Arc<OpenOutsideCalls>,
    pub container: Option<Arc<CapturedContainer>>,
}

/// The container that a service runs in.
#[derive(Debug)]
pub struct CapturedContainer {
    pub plan: ContainerPlan,
    pub namespace: Arc<NetworkNamespace>,
    pub early_connections: Arc<EarlyConnections>,
}

/// Policy for connections without a client certificate that the OS redirects to the proxy from the application's port.
/// Corresponds to Consul's `MutualTLSMode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// Transparent capture is disabled.
    #[default]
    NotCaptured,
    Reject,
    /// Plaintext connections are accepted and counted (permissive mode).
    Accept,
}

/// A service's inbound listener and the rules that apply to inbound traffic.
#[derive(Debug)]
pub struct InboundListener {
    /// Public address of the proxy.
    pub bind: SocketAddr,
    /// Address on which the application listens.
    pub application: TcpOrUnixAddress,
    /// Named ports of the application.
    pub ports: BTreeMap<String, TcpOrUnixAddress>,
    /// Timeout for connecting to the application.
    pub connect_timeout: Duration,
    /// Timeout for the caller's TLS handshake.
    pub handshake_timeout: Duration,
    /// Time after which idle connections are closed. Zero disables the timeout.
    pub idle_timeout: Duration,
    /// Limit on concurrent connections.
    pub gate: ConcurrencyLimit,
    pub intentions: DestinationIntentions,
    /// The intentions, compiled for authorizing individual requests.
    pub rules: RequestRules,
    /// HTTP settings, if the service uses an HTTP protocol. If `None`, connections are forwarded as TCP.
    pub http: Option<HttpSettings>,
    /// Request rate limits. The first limit that matches a request applies.
    pub rates: Vec<RequestRateLimit>,
    /// Policy for connections without a client certificate.
    pub plaintext: PlaintextPolicy,
    /// Verifies the tokens that the intentions require.
    pub tokens: RequestTokenVerifier,
    /// Set if the service is linked to a terminating gateway on this node. Traffic is then forwarded to this external
    /// service instead of `application`.
    pub external: Option<ExternalService>,
    /// Names of the peered clusters to which the service is exported.
    pub peers: Vec<Arc<str>>,
    /// External authorization services that must approve each request or connection. Checked after the intentions.
    pub authorizers: Vec<RequestAuthorizer>,
}

impl InboundListener {
    /// Returns `true` if `number` is the application's default port.
    pub(crate) fn is_default_port(&self, number: u16) -> bool {
        matches!(self.application, TcpOrUnixAddress::Tcp(own) if own.port() == number)
    }

    /// Returns `true` if the service is exported to `peer`. Intentions still determine which of the peer's services are
    /// allowed.
    #[must_use]
    pub fn is_exported_to(&self, peer: &str) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|known| known.eq_ignore_ascii_case(peer))
    }

    /// Returns `true` if `caller` is allowed to connect.
    ///
    /// For HTTP services, this is the case if at least one request from `caller` could be allowed. In audit mode,
    /// callers denied by intentions may also connect.
    #[must_use]
    pub fn may_connect(&self, caller: CallingService<'_>) -> bool {
        (caller.peer.is_empty() || self.is_exported_to(caller.peer))
            && self.intentions_admit(caller)
    }

    /// Like [`Self::may_connect`], but does not check whether the service is exported to the caller's cluster.
    #[must_use]
    pub fn intentions_admit(&self, caller: CallingService<'_>) -> bool {
        if self.http.is_some()
            && self.intentions.index.is_some()
            && self.rules.may_allow(caller, self.intentions.default)
        {
            return true;
        }
        let decision = self.intentions.decide(caller);
        let is_allowed = self.http.is_none() && decision.allowed;
        is_allowed || self.intentions.is_audited(&decision)
    }

    /// Decides whether `caller` may send `request`, and returns the decision along with the required tokens.
    #[must_use]
    pub fn decide_request(
        &self,
        caller: CallingService<'_>,
        request: &RequestAttributes<'_>,
    ) -> RequestVerdict<'_> {
        match self.intentions.index {
            Some(floor) => {
                let default = self.intentions.default;
                self.rules.evaluate(caller, request, default, floor)
            }
            None => RequestVerdict {
                decision: DestinationIntentions::UNKNOWN,
                tokens: Vec::new(),
            },
        }
    }
}

/// HTTP settings of a listener or an upstream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HttpSettings {
    /// Path normalization.
    pub paths: PathNormalization,
    /// Policy for header names that contain `_`, which many applications treat like `-`.
    pub underscores: UnderscoreHeaders,
    /// Whether the client's certificate is withheld from the application (no `x-forwarded-client-cert`).
    pub hides_caller: bool,
    /// Timeout for the start of a response. Zero disables the timeout.
    pub timeout: Duration,
    /// True if `timeout` was not configured explicitly. A default timeout is overridden by a route's timeout and does
    /// not apply to gRPC.
    pub is_timeout_default: bool,
    /// True if the destination application expects HTTP/2 (protocol `http2` or `grpc`). Callers may use HTTP/1 or
    /// HTTP/2.
    pub uses_http2: bool,
    /// Maximum size of a request head in bytes, excluding headers added by proxies. Zero selects the default of 60 KiB.
    pub head_bytes_max: u32,
    /// Maximum number of concurrent streams on a client's HTTP/2 connection. Zero selects the default of 1,024.
    pub streams_max: u32,
    /// Maximum idle time after which an HTTP/1 connection to the application is still reused. Zero disables reuse. For
    /// the default (`None`), see [`keep_alive`](crate::http::keep_alive).
    pub keep_alive_timeout: Option<Duration>,
}

/// Consul's `HeadersWithUnderscoresAction`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UnderscoreHeaders {
    #[default]
    Allow,
    /// Rejects the request.
    Reject,
    /// Removes the header.
    Drop,
}

/// An address to connect to or to listen on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TcpOrUnixAddress {
    Tcp(SocketAddr),
    /// Path of a Unix socket, and the file mode to use when creating the socket.
    Unix(PathBuf, Option<u32>),
}

impl fmt::Display for TcpOrUnixAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path, _) => write!(f, "unix://{}", path.display()),
        }
    }
}

impl LoggedAddress for TcpOrUnixAddress {
    fn write_to(&self, line: &mut Vec<u8>) {
        match self {
            Self::Tcp(address) => address.write_to(line),
            // Writing to a `Vec` cannot fail.
            Self::Unix(..) => drop(write!(line, "{self}")),
        }
    }

    fn is_ip(&self) -> bool {
        matches!(self, Self::Tcp(_))
    }
}

/// Reason ID used when the proxy denies all callers because it has not received the intentions yet.
pub const NO_INTENTIONS: &str = "intention.unknown";
/// Reason ID used when an intention denies a connection or request, but audit mode allows it through.
pub const AUDITED: &str = "intention.audited";

/// Intentions for one destination service.
#[derive(Clone, Debug, PartialEq)]
pub struct DestinationIntentions {
    /// Intention entries for the service, for its namespace, and for all namespaces, in that order.
    pub entries: [Option<Arc<ParsedConfigEntry>>; 3],
    /// Policy that applies if no intention matches.
    pub default: DefaultPolicy,
    /// Catalog index of the intentions. `None` until the intentions are loaded, during which time every caller is
    /// denied.
    pub index: Option<u64>,
    /// If true, denials are recorded but not enforced (mesh-wide audit mode). A single entry can enable audit mode for
    /// its own denials by setting `weft-mode` to `audit` in its `Meta`.
    pub audits_all: bool,
}

impl DestinationIntentions {
    /// Decision that denies every caller until the intentions have been loaded.
    const UNKNOWN: IntentionDecision = IntentionDecision {
        allowed: false,
        reason: NO_INTENTIONS,
        matched: None,
        index: 0,
    };

    /// Returns references to the entries.
    #[must_use]
    pub fn entries(&self) -> IntentionEntries<'_> {
        self.entries.each_ref().map(Option::as_deref)
    }

    /// Decides whether `caller` may connect.
    #[must_use]
    pub fn decide(&self, caller: CallingService<'_>) -> IntentionDecision {
        let Some(floor) = self.index else {
            return Self::UNKNOWN;
        };
        intention::decide(self.entries(), caller, self.default, floor)
    }

    /// Returns `true` if `decision` is a denial that audit mode records without enforcing. Denials are always enforced
    /// if the caller has no verified identity or the intentions are not loaded yet.
    #[must_use]
    pub fn is_audited(&self, decision: &IntentionDecision) -> bool {
        let is_of_intentions = !matches!(decision.reason, NO_INTENTIONS | "intention.caller");
        if decision.allowed || self.index.is_none() || !is_of_intentions {
            return false;
        }
        let entry = decision.matched.as_ref();
        let entry = entry.and_then(|matched| {
            let mut entries = self.entries().into_iter().flatten();
            entries.find(|entry| entry.name == matched.destination)
        });
        self.audits_all || entry.is_some_and(intention::is_in_audit_mode)
    }
}

/// An upstream: a service that a local application calls.
#[derive(Debug)]
pub struct OutboundListener {
    /// Name of the upstream, unique within the local service.
    pub name: Arc<str>,
    /// Name of the destination service, as used in metrics.
    pub destination: Arc<str>,
    /// Address at which the local application reaches the upstream.
    pub bind: TcpOrUnixAddress,
    /// Groups of targets. TCP connections always use the first branch. HTTP requests use the first branch unless a
    /// route selects a different branch.
    pub branches: Vec<UpstreamBranch>,
    /// HTTP routes. The first route that matches a request applies. If there are no routes, all requests use the first
    /// branch.
    pub routes: Vec<RequestRoute>,
    /// Metric labels for each branch of a gateway upstream, because each branch may be a different service. If empty,
    /// `destination` is used for all branches.
    pub branch_pairs: Vec<ServicePair>,
    /// Time after which idle connections are closed. Zero disables the timeout.
    pub idle_timeout: Duration,
    /// Limit on concurrent connections (TCP) or concurrent requests (HTTP).
    pub gate: ConcurrencyLimit,
    /// Limit on requests waiting for a connection.
    pub pending: ConcurrencyLimit,
    /// Limit on concurrent retries.
    pub retrying: ConcurrencyLimit,
    /// HTTP settings, or `None` if the service does not use HTTP.
    pub http: Option<HttpSettings>,
}

/// Default time after which idle connections are closed, as in Envoy for TCP.
pub const IDLE_TIMEOUT: Duration = Duration::from_hours(1);

impl OutboundListener {
    /// Returns the idle timeout to use when the destination proxy enforces its own idle timeout. Returns zero (no
    /// timeout) if the default is in effect, because a default must not shorten the destination's setting.
    pub(crate) fn stated_idle_timeout(&self) -> Duration {
        if self.idle_timeout == IDLE_TIMEOUT {
            Duration::ZERO
        } else {
            self.idle_timeout
        }
    }

    /// Creates an upstream with `targets` in failover order, a connect timeout of 5 s, and no other limits.
    #[must_use]
    pub fn new(name: &str, bind: TcpOrUnixAddress, targets: Vec<UpstreamTarget>) -> Self {
        let branch = UpstreamBranch {
            targets,
            connect_timeout: Duration::from_secs(5),
            ..UpstreamBranch::default()
        };
        let name: Arc<str> = name.into();
        Self {
            destination: name.clone(),
            name,
            bind,
            branches: vec![branch],
            routes: Vec::new(),
            branch_pairs: Vec::new(),
            idle_timeout: Duration::ZERO,
            gate: ConcurrencyLimit::new(u32::MAX),
            pending: ConcurrencyLimit::new(u32::MAX),
            retrying: ConcurrencyLimit::new(0),
            http: None,
        }
    }

    /// Returns `true` if traffic is sent to the container port that the application originally connected to, rather
    /// than to the service's registered port.
    pub(crate) fn keeps_called_port(&self) -> bool {
        self.targets()
            .any(|target| target.port.as_deref() == Some(CALLED_PORT))
    }

    /// Returns the targets of all branches.
    pub fn targets(&self) -> impl Iterator<Item = &UpstreamTarget> {
        self.branches.iter().flat_map(|branch| &branch.targets)
    }
}

/// Targets of a service in failover order.
#[derive(Debug, Default)]
pub struct UpstreamBranch {
    /// Targets in order of preference. A target is used only if no earlier target has an available endpoint.
    pub targets: Vec<UpstreamTarget>,
    /// Timeout for connecting to one endpoint, TLS handshake included.
    pub connect_timeout: Duration,
    /// Parts of a request that are hashed to choose an endpoint.
    pub hash: Vec<RequestHashPolicy>,
    /// Per-service limit on concurrent requests within a gateway's upstream. If `None`, only the upstream's limit
    /// applies.
    pub gate: Option<ConcurrencyLimit>,
    /// Per-service limit on requests waiting for a connection. If `None`, only the upstream's limit applies.
    pub pending: Option<ConcurrencyLimit>,
}

impl UpstreamBranch {
    /// Returns `true` if `target` is a failover target rather than the branch's primary target.
    #[must_use]
    pub fn is_failover(&self, target: &UpstreamTarget) -> bool {
        self.targets
            .first()
            .is_some_and(|first| !std::ptr::eq(first, target))
    }

    /// Returns `true` if the service is only reachable through terminating gateways.
    #[must_use]
    pub fn is_outside_mesh(&self) -> bool {
        let targets = &self.targets;
        !targets.is_empty() && targets.iter().all(|target| target.is_outside_mesh)
    }

    /// Returns a human-readable explanation of why the service `name` has no endpoints. Intended for use when all
    /// targets are empty.
    #[must_use]
    pub fn no_endpoint_detail(&self, name: &str) -> String {
        if self.is_outside_mesh() {
            return format!("no terminating gateway for {name} is available");
        }
        let targets = self.targets.iter().map(|target| match target.subset() {
            Some(_) => format!("{} matches no healthy instance", target.label()),
            None => format!("{} has no healthy instance", target.label()),
        });
        let targets: Vec<String> = targets.collect();
        if targets.is_empty() {
            format!("no instance of {name} is known")
        } else {
            targets.join(", and ")
        }
    }
}

/// A set of endpoints of one service.
#[derive(Clone, Debug)]
pub struct UpstreamTarget {
    pub service: Arc<str>,
    /// Named port to connect to, or `None` for the default port.
    pub port: Option<Arc<str>>,
    /// SNI of the TLS handshake, see [`TargetPlan`](crate::plan::TargetPlan).
    pub server_name: ServerName<'static>,
    /// Client TLS config, containing the local service's certificate and the SPIFFE IDs accepted from endpoints.
    pub client: Arc<ClientConfig>,
    pub balancer: EndpointBalancer,
    /// Whether the endpoints are terminating gateways.
    pub is_outside_mesh: bool,
    /// The peered cluster that hosts the service, or `None` for the local cluster.
    pub peer: Option<Arc<str>>,
}

impl UpstreamTarget {
    /// Returns the SNI for `endpoint`. For an endpoint behind a mesh gateway, the SNI also identifies the instance.
    #[must_use]
    pub fn server_name_of(&self, endpoint: &Endpoint) -> ServerName<'static> {
        let (Some(hop), ServerName::DnsName(name)) = (&endpoint.behind, &self.server_name) else {
            return self.server_name.clone();
        };
        let name: &str = name.as_ref();
        let name = format!("{}.instance.{name}", hop.instance);
        // If the name is too long, omit the instance label and let the gateway choose an instance.
        ServerName::try_from(name).unwrap_or_else(|_| self.server_name.clone())
    }

    /// Returns the service subset that this target selects, or `None` if the target includes all instances.
    #[must_use]
    pub fn subset(&self) -> Option<&str> {
        let ServerName::DnsName(name) = &self.server_name else {
            return None;
        };
        let (subset, service) = MeshServerName::parse(name.as_ref())?.subset_and_key()?;
        (*service == *self.service).then_some(subset)
    }

    /// Returns a human-readable name for the target, such as `db` or `subset v2 of db`.
    #[must_use]
    pub fn label(&self) -> String {
        match (self.subset(), &self.peer) {
            (Some(subset), _) => format!("subset {subset} of {}", self.service),
            (None, Some(peer)) => format!("{} of peer {peer}", self.service),
            (None, None) => self.service.to_string(),
        }
    }
}

impl From<HttpSettings> for control::HttpMessage {
    fn from(http: HttpSettings) -> Self {
        Self {
            timeout_nanos: nanos(http.timeout),
            is_timeout_default: http.is_timeout_default,
            escaped_slashes: match http.paths.escaped_slashes {
                EscapedSlashes::Keep => 0,
                EscapedSlashes::Reject => 1,
                EscapedSlashes::Unescape => 2,
            },
            merge_slashes: http.paths.merge_slashes,
            paths_as_sent: http.paths.as_sent,
            underscores: match http.underscores {
                UnderscoreHeaders::Allow => 0,
                UnderscoreHeaders::Reject => 1,
                UnderscoreHeaders::Drop => 2,
            },
            hides_caller: http.hides_caller,
            uses_http2: http.uses_http2,
            head_bytes_max: http.head_bytes_max,
            streams_max: http.streams_max,
            keep_alive_timeout_nanos: http.keep_alive_timeout.map(nanos),
        }
    }
}

impl From<control::HttpMessage> for HttpSettings {
    fn from(message: control::HttpMessage) -> Self {
        Self {
            timeout: Duration::from_nanos(message.timeout_nanos),
            is_timeout_default: message.is_timeout_default,
            paths: PathNormalization {
                escaped_slashes: match message.escaped_slashes {
                    0 => EscapedSlashes::Keep,
                    2 => EscapedSlashes::Unescape,
                    // Map unknown values from newer versions to the strictest option.
                    _ => EscapedSlashes::Reject,
                },
                merge_slashes: message.merge_slashes,
                as_sent: message.paths_as_sent,
            },
            underscores: match message.underscores {
                0 => UnderscoreHeaders::Allow,
                2 => UnderscoreHeaders::Drop,
                _ => UnderscoreHeaders::Reject,
            },
            hides_caller: message.hides_caller,
            uses_http2: message.uses_http2,
            head_bytes_max: message.head_bytes_max,
            streams_max: message.streams_max,
            keep_alive_timeout: message.keep_alive_timeout_nanos.map(Duration::from_nanos),
        }
    }
}

impl From<&TcpOrUnixAddress> for control::AddressMessage {
    fn from(address: &TcpOrUnixAddress) -> Self {
        match address {
            TcpOrUnixAddress::Tcp(address) => Self {
                tcp: address.to_string(),
                ..Self::default()
            },
            TcpOrUnixAddress::Unix(path, mode) => Self {
                path: path.to_string_lossy().into_owned(),
                mode: *mode,
                ..Self::default()
            },
        }
    }
}

pub(crate) fn address(message: Option<control::AddressMessage>) -> io::Result<TcpOrUnixAddress> {
    let message = message.unwrap_or_default();
    if message.path.is_empty() {
        return socket(&message.tcp).map(TcpOrUnixAddress::Tcp);
    }
    Ok(TcpOrUnixAddress::Unix(message.path.into(), message.mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(name: &str, sources: &str, mode: &str) -> Option<Arc<ParsedConfigEntry>> {
        let json = format!(
            r#"{{"Kind":"service-intentions","Name":"{name}","Sources":{sources},"Meta":{{"weft-mode":"{mode}"}}}}"#
        );
        let entry = ParsedConfigEntry::parse(&serde_json::from_str(&json).unwrap());
        Some(Arc::new(entry.unwrap()))
    }

    const DENY_WEB: &str = r#"[{"Name":"web","Action":"deny"}]"#;
    const DENY_ALL: &str = r#"[{"Name":"*","Action":"deny"}]"#;

    #[test]
    fn audit_mode_applies_only_to_denials_from_audited_intentions() {
        let intentions = |own: &str, any: &str, audits_all, index| DestinationIntentions {
            entries: [entry("db", DENY_WEB, own), entry("*", DENY_ALL, any), None],
            default: DefaultPolicy::Deny,
            index,
            audits_all,
        };
        let known = Some(7);
        for (intentions, web, api) in [
            (intentions("audit", "", false, known), true, false),
            (intentions("", "audit", false, known), false, true),
            (intentions("enforce", "Audit", false, known), false, false),
            (intentions("", "", true, known), true, true),
            (intentions("audit", "audit", true, None), false, false),
        ] {
            let is_audited =
                |name: &str| intentions.is_audited(&intentions.decide(CallingService::local(name)));
            assert_eq!((is_audited("web"), is_audited("api")), (web, api));
            assert_eq!(is_audited("shop/web"), api);
        }
        let all = intentions("audit", "audit", true, known);
        let decision = |allowed, reason| IntentionDecision {
            allowed,
            reason,
            matched: None,
            index: 7,
        };
        assert!(all.is_audited(&decision(false, "intention.default_deny")));
        assert!(!all.is_audited(&decision(false, "intention.caller")));
        assert!(!all.is_audited(&decision(true, "intention.default_allow")));
    }
}

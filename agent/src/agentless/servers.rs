//! Connects a sidecar to the servers: resolves their names, dials them with the current token, and sends requests.
//!
//! `ServerClient` selects the server and retries requests.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use weft_client::{
    CallPayload, ClientConfig, DialResult, ResponseTimeout, ServerAddress, ServerClient,
    ServerDialer, ServerStream,
};
use weft_identity::tls::TlsError;
use weft_proto::clock::Clock;
use weft_proto::v1;
use weft_server::ServerTransport;

use super::settings::{ServerHost, SidecarSettings};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a request is retried. It is shorter than an agent's, because the callers retry too.
const HOLD_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a response. A login may wait for an identity provider.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);
const CALLS_MAX: usize = 32;
/// Maximum number of addresses that are used for one host name.
const ADDRESSES_MAX: usize = 32;
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The reason that a sidecar did not obtain a token or a lease.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RequestFailure {
    /// The credential or the request was rejected. A retry fails until an operator changes something.
    #[error("{0}")]
    Refused(String),
    /// There was no answer. A retry is safe.
    #[error("{0}")]
    Unavailable(String),
}

/// A sidecar's connection to the servers. Cheap to clone.
#[derive(Clone)]
pub(super) struct ServerLink {
    pub(super) client: ServerClient,
    hosts: Arc<[ServerHost]>,
    state: Arc<Mutex<LinkState>>,
}

#[derive(Default)]
struct LinkState {
    token: Arc<str>,
    /// The latest addresses of each host, by the host's position in the settings.
    addresses: BTreeMap<usize, Vec<SocketAddr>>,
    /// Node name of the server that last answered at each address.
    names: BTreeMap<SocketAddr, String>,
    /// Error of the last connection attempt that reached a server, if that attempt was rejected.
    refusal: Option<String>,
}

impl ServerLink {
    /// Creates a link without addresses; see [`Self::resolve`]. `secret` proves that this sidecar owns the node.
    pub(super) fn new(
        settings: &SidecarSettings,
        node_name: &str,
        secret: String,
        seed: u64,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, TlsError> {
        let tls = settings.tls.clone();
        let tls =
            tls.map(|tls| crate::tls::without_certificate(tls, HANDSHAKE_TIMEOUT, clock.clone()));
        let state = Arc::<Mutex<LinkState>>::default();
        let dialer = SidecarDialer {
            transport: ServerTransport::new(tls.transpose()?, HANDSHAKE_TIMEOUT),
            greeting: v1::AgentGreeting {
                datacenter: settings.datacenter.clone(),
                node_name: node_name.to_owned(),
                node_id: secret,
                ..v1::AgentGreeting::default()
            },
            state: state.clone(),
        };
        let config = ClientConfig {
            hold_timeout: HOLD_TIMEOUT,
            answer_limit: RESPONSE_TIMEOUT,
            max_calls: CALLS_MAX,
            seed,
        };
        let client = ServerClient::new(config, Arc::new(dialer), clock);
        let current = state.clone();
        client.set_agent_token(Arc::new(move || current.lock().token.clone()));
        Ok(Self {
            client,
            hosts: settings.servers.as_slice().into(),
            state,
        })
    }

    /// Makes subsequent requests use `token`. They need a new connection, because the greeting contains the token.
    pub(super) fn set_token(&self, token: &str) {
        self.state.lock().token = token.into();
        self.client.reconnect();
    }

    /// Resolves the servers' names and returns one of the addresses. A name that cannot be resolved keeps its previous
    /// addresses.
    pub(super) async fn resolve(&self) -> Result<SocketAddr, RequestFailure> {
        let mut failure = "WEFT_SIDECAR_SERVERS has no address".to_owned();
        for (position, ServerHost { host, port }) in self.hosts.iter().enumerate() {
            match tokio::net::lookup_host((host.as_str(), *port)).await {
                Ok(found) => {
                    let found = found.take(ADDRESSES_MAX).collect();
                    self.state.lock().addresses.insert(position, found);
                }
                Err(cause) => {
                    failure = format!("cannot resolve {host} (WEFT_SIDECAR_SERVERS): {cause}")
                }
            }
        }
        let mut state = self.state.lock();
        let addresses: Vec<_> = state.addresses.values().flatten().copied().collect();
        state.names.retain(|address, _| addresses.contains(address));
        drop(state);
        let servers = addresses.iter().map(|address| ServerAddress {
            address: address.to_string(),
            name: address.to_string(),
        });
        self.client.set_servers(Vec::from_iter(servers));
        let first = addresses.first().copied();
        first.ok_or(RequestFailure::Unavailable(failure))
    }

    /// Resolves the servers' names periodically, so that replaced servers are found. Returns if there are no names.
    pub(super) async fn follow_names(self) {
        let is_name = |server: &ServerHost| server.host.parse::<IpAddr>().is_err();
        while self.hosts.iter().any(is_name) {
            tokio::time::sleep(RESOLVE_INTERVAL).await;
            if let Err(error) = self.resolve().await {
                tracing::debug!(%error, "the servers have no address");
            }
        }
    }

    /// Returns the name under which the client lists the server with this node name.
    pub(super) fn listed_name(&self, node_name: &str) -> Option<String> {
        let state = self.state.lock();
        let (address, _) = state.names.iter().find(|(_, name)| *name == node_name)?;
        Some(address.to_string())
    }

    /// Sends a request that is safe to repeat, and returns the body of a successful response.
    pub(super) async fn request(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: Bytes,
    ) -> Result<Bytes, RequestFailure> {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(token) = token {
            request = request.header("x-consul-token", token);
        }
        let request = request.body(());
        let request = request.map_err(|cause| RequestFailure::Refused(cause.to_string()))?;
        let (head, ()) = request.into_parts();
        let payload = CallPayload::Whole(body);
        let answer = self
            .client
            .call(head, payload, true, ResponseTimeout::Ordinary);
        let answer = answer
            .await
            .map_err(|cause| match &self.state.lock().refusal {
                Some(refusal) => RequestFailure::Refused(refusal.clone()),
                None => RequestFailure::Unavailable(cause.to_string()),
            })?;
        let (head, body) = answer.response.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|cause| RequestFailure::Unavailable(cause.to_string()))?;
        let body = body.to_bytes();
        if head.status.is_success() {
            return Ok(body);
        }
        let reason = head.headers.get("x-weft-reason");
        let reason = reason.and_then(|reason| reason.to_str().ok());
        let text = String::from_utf8_lossy(&body);
        let text = format!(
            "{} ({})",
            text.trim(),
            reason.unwrap_or(head.status.as_str())
        );
        if head.status.is_client_error() && head.status != StatusCode::TOO_MANY_REQUESTS {
            Err(RequestFailure::Refused(text))
        } else {
            Err(RequestFailure::Unavailable(text))
        }
    }
}

/// Returns the local address of the route to `server`. No packet is sent.
pub(super) fn local_address(server: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((any_address(server.ip()), 0))?;
    socket.connect(server)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns the unspecified address of the same family as `address`.
pub(super) const fn any_address(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

struct SidecarDialer {
    transport: ServerTransport,
    greeting: v1::AgentGreeting,
    state: Arc<Mutex<LinkState>>,
}

impl ServerDialer for SidecarDialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult> {
        let transport = self.transport.clone();
        let address = address.to_owned();
        let state = self.state.clone();
        let greeting = v1::AgentGreeting {
            token: state.lock().token.to_string(),
            ..self.greeting.clone()
        };
        async move {
            let dialed = transport.dial_sidecar(&address, &greeting).await;
            let mut state = state.lock();
            let (stream, welcome) = dialed.inspect_err(|cause| {
                if let Some(hint) = refusal_hint(cause) {
                    state.refusal = Some(format!("{address}: {cause}{hint}"));
                }
            })?;
            state.refusal = None;
            state
                .names
                .extend(address.parse().map(|at| (at, welcome.node_name)));
            Ok(Box::new(stream) as Box<dyn ServerStream>)
        }
        .boxed()
    }
}

/// Returns the suffix for the error message if one side rejected the other, and `None` after a network failure.
fn refusal_hint(error: &io::Error) -> Option<&'static str> {
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
    match (error.kind(), tls) {
        (_, Some(TlsError::Handshake { cause, .. }))
            if cause.kind() == io::ErrorKind::InvalidData =>
        {
            Some(
                "; check WEFT_SIDECAR_CA_CERT or WEFT_SIDECAR_CA_FILE, and WEFT_SIDECAR_DATACENTER",
            )
        }
        (io::ErrorKind::InvalidData, _) => Some(
            "; a sidecar needs the server port of servers with auto_encrypt { allow_tls = true }",
        ),
        (io::ErrorKind::PermissionDenied, _) => Some(""),
        _ => None,
    }
}

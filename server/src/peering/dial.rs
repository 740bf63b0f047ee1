//! Opens a gRPC connection to a server of a peered cluster.
//!
//! Errors identify the failed step and suggest a remedy. The caller handles retries and failover to other addresses.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use weft_catalog::{CatalogState, ReadTrace};
use weft_identity::ca::TrustDomain;
use weft_identity::peering::{PeeringPortName, PeeringTlsError, connect};
use weft_proto::v1;
use weft_proto::v1::peers_client::PeersClient;

use super::{ServerPeerings, is_through_gateways};
use crate::transport::ServerPortConnection;

/// Timeout for each step of opening a connection.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const PING_AFTER: Duration = Duration::from_secs(10);
const MESH_GATEWAY: &str = "mesh-gateway";

/// gRPC client of a peer's server.
pub(super) type PeerClient = PeersClient<Channel>;

/// The servers of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerServers {
    pub(super) name: PeeringPortName,
    /// CA certificates of the peer's mesh, in PEM format.
    pub(super) roots: Vec<String>,
    /// Server addresses as `host:port`.
    pub(super) addresses: Vec<String>,
}

impl PeerServers {
    /// Returns the peer's servers for a peering that this cluster dials, or `None` if the record is incomplete.
    pub(super) fn of(peering: &v1::Peering) -> Option<Self> {
        Some(Self {
            name: PeeringPortName {
                datacenter: peering.peer_datacenter.clone(),
                trust_domain: TrustDomain::parse(&peering.trust_domain).ok()?,
            },
            roots: peering.server_roots.clone(),
            addresses: peering.server_addresses.clone(),
        })
    }
}

/// The steps of opening a connection, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DialStep {
    Gateway,
    Dns,
    Tcp,
    Tls,
}

impl fmt::Display for DialStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gateway => "mesh gateway",
            Self::Dns => "DNS",
            Self::Tcp => "TCP",
            Self::Tls => "TLS",
        })
    }
}

/// Error returned when a connection to a peer cannot be opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{step}: {detail}")]
pub(super) struct DialError {
    pub(super) step: DialStep,
    pub(super) detail: String,
    /// Suggested fix for the operator.
    pub(super) remedy: &'static str,
}

impl DialError {
    fn new(step: DialStep, detail: impl fmt::Display, remedy: &'static str) -> Self {
        Self {
            step,
            detail: detail.to_string(),
            remedy,
        }
    }
}

impl ServerPeerings {
    /// Connects to the peer's server at `address`, or through a local mesh gateway if peering through gateways is
    /// enabled.
    pub(super) async fn dial(
        &self,
        servers: &PeerServers,
        address: &str,
    ) -> Result<PeerClient, DialError> {
        let state = self.core.state();
        let tcp = if is_through_gateways(&state) {
            let gateways = local_gateways(&state);
            drop(state);
            connect_gateway(&gateways).await?
        } else {
            drop(state);
            connect_server(address).await?
        };
        let handshake = connect(tcp, &servers.name, &servers.roots);
        let stream = match tokio::time::timeout(STEP_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => Box::new(stream) as ServerPortConnection,
            Ok(Err(why)) => return Err(DialError::new(DialStep::Tls, &why, tls_remedy(&why))),
            Err(_) => {
                let text = "no response to the handshake";
                let remedy = "check that this is the peering port (ports.grpc_tls) of a server";
                return Err(DialError::new(DialStep::Tls, text, remedy));
            }
        };
        let client = client_over(stream).await;
        client.map_err(|why| {
            let cause = std::error::Error::source(&why).map(ToString::to_string);
            let why = cause.unwrap_or_else(|| why.to_string());
            let remedy = "check that the other cluster's servers run weft";
            DialError::new(DialStep::Tls, why, remedy)
        })
    }
}

/// Creates a gRPC client on an existing connection. The client never reconnects.
async fn client_over(stream: ServerPortConnection) -> Result<PeerClient, tonic::transport::Error> {
    let stream = Arc::new(Mutex::new(Some(stream)));
    // The URI is only a placeholder.
    let endpoint = Endpoint::from_static("http://weft.invalid")
        .http2_keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_AFTER)
        .keep_alive_while_idle(true);
    let connector = tower::service_fn(move |_uri: http::Uri| {
        let stream = stream.lock().take();
        async move {
            let stream = stream.ok_or(io::ErrorKind::NotConnected)?;
            Ok::<_, io::Error>(TokioIo::new(stream))
        }
    });
    let channel = endpoint.connect_with_connector(connector).await?;
    Ok(PeersClient::new(channel))
}

async fn connect_server(address: &str) -> Result<TcpStream, DialError> {
    let found = tokio::time::timeout(STEP_TIMEOUT, tokio::net::lookup_host(address));
    let remedy = "make this server resolve the name, or generate a token in the other cluster with -server-external-addresses";
    let found: Vec<SocketAddr> = match found.await {
        Ok(Ok(found)) => found.collect(),
        Ok(Err(why)) => return Err(DialError::new(DialStep::Dns, why, remedy)),
        Err(_) => return Err(DialError::new(DialStep::Dns, "no answer", remedy)),
    };
    let mut last = DialError::new(DialStep::Dns, "the name has no address", remedy);
    for address in found {
        match connect_tcp(address).await {
            Ok(tcp) => return Ok(tcp),
            Err(why) => {
                let remedy = "open the peering port (ports.grpc_tls) of the other cluster's servers for this server in all firewalls";
                last = DialError::new(DialStep::Tcp, format!("{address}: {why}"), remedy);
            }
        }
    }
    Err(last)
}

/// Connects to the first reachable mesh gateway.
async fn connect_gateway(gateways: &[String]) -> Result<TcpStream, DialError> {
    let remedy = "start a mesh gateway in this cluster, or set Peering.PeerThroughMeshGateways to false in the config entry mesh";
    let mut last = DialError::new(
        DialStep::Gateway,
        "this cluster has no healthy mesh gateway",
        remedy,
    );
    for gateway in gateways {
        match connect_server(gateway).await {
            Ok(tcp) => return Ok(tcp),
            Err(why) => {
                let detail = format!("{gateway}: {}", why.detail);
                last = DialError::new(DialStep::Gateway, detail, remedy);
            }
        }
    }
    Err(last)
}

async fn connect_tcp(address: SocketAddr) -> io::Result<TcpStream> {
    let connecting = TcpStream::connect(address);
    let tcp = tokio::time::timeout(STEP_TIMEOUT, connecting).await??;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

const fn tls_remedy(why: &PeeringTlsError) -> &'static str {
    match why {
        PeeringTlsError::Validity => {
            "compare the clocks of this server and of the peer's server, and correct the wrong clock"
        }
        PeeringTlsError::Issuer | PeeringTlsError::Name => {
            "check that the address belongs to the cluster that generated the token; if its CA was replaced while it was disconnected, establish the peering again with a new token"
        }
        PeeringTlsError::Settings(_) => "establish the peering again with a new token",
        PeeringTlsError::Handshake(_) => {
            "check that the address is the peering port (ports.grpc_tls) of a server, and that nothing in between terminates TLS"
        }
    }
}

/// Returns the `host:port` addresses of this cluster's mesh gateways, excluding gateways with a critical check.
fn local_gateways(state: &CatalogState) -> Vec<String> {
    let trace = ReadTrace::off();
    let reader = state.read(&trace);
    let instances = reader.all_instances().rows;
    let gateways = instances
        .iter()
        .filter(|one| one.service.kind == MESH_GATEWAY);
    let healthy = gateways.filter(|one| {
        let health = reader.instance_health(&one.node.name, &one.service.id).rows;
        health.is_some_and(|health| {
            let mut checks = health.checks.iter();
            checks.all(|check| check.status != "critical")
        })
    });
    let addresses = healthy.map(|one| {
        let address = match one.service.address.as_str() {
            "" => &one.node.address,
            _ => &one.service.address,
        };
        match address.parse::<std::net::Ipv6Addr>() {
            Ok(address) => format!("[{address}]:{}", one.service.port),
            Err(_) => format!("{address}:{}", one.service.port),
        }
    });
    addresses.collect()
}

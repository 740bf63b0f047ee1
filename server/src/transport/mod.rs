//! The server port, which multiplexes several protocols on one listener using a protocol byte and optional TLS.
//!
//! This module dials servers, accepts connections from servers and client agents ([`accept`]), and tracks the current
//! address of each Raft id. Addresses come from gossip and identities from certificates.

mod accept;
mod admission;
mod connection_limit;
mod datacenters;
mod detour;
mod greeting;
mod movable_socket;

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use weft_base::platform::KeepaliveProbes;
use weft_proto::v1;
use weft_raft::{Peer, RaftDialer, RaftId, RaftStream};

pub use admission::{AGENT_TOKEN_REASON, AgentCredential, REVOKED_REASON, WRONG_NODE_REASON};
pub(crate) use admission::{AgentAdmission, AgentKind};
pub(crate) use connection_limit::{
    AddressPermit, ConnectionsByAddress, MaxConns, PermittedConnection,
};
pub use datacenters::DatacenterServers;
use datacenters::RemoteServers;
use detour::{ActiveDetours, ServerRoute};
pub use movable_socket::MovableSocket;
use weft_base::platform;

/// Protocol byte for Raft connections. The protocol byte is the first byte after the TLS handshake.
const RAFT: u8 = 0x01;
const RPC: u8 = 0x02;
/// Protocol byte for client agents, followed by a greeting ([`greeting`]) and then HTTP/2.
const AGENT: u8 = 0x03;
/// Protocol byte for an agent that requests or renews its certificate. It is sent before TLS, because the other
/// protocols require a client certificate.
const ENROL: u8 = 0x04;
/// Protocol byte for a connection that this server relays to another server ([`detour`]).
const DETOUR: u8 = 0x05;
/// Like [`DETOUR`], but for an [`RPC`] connection. Older versions reject it.
const RPC_DETOUR: u8 = 0x06;
/// Protocol byte for agentless sidecars, followed by a greeting and then HTTP/2, like [`AGENT`].
const SIDECAR: u8 = 0x07;
/// First byte of a TLS handshake record (RFC 8446 §5.1). Used to distinguish TLS clients from plaintext clients.
const TLS_HANDSHAKE: u8 = 0x16;

/// A connection of any protocol, after the TLS handshake and the protocol byte.
pub type ServerPortConnection = Box<dyn RaftStream>;

/// TLS implementation for the server port, which the binary supplies from the `identity` crate.
pub trait RpcTls: Send + Sync + 'static {
    /// Wraps an accepted connection. Refuses a client that does not authenticate as configured.
    fn accept(&self, tcp: MovableSocket) -> BoxFuture<'static, io::Result<AcceptedTls>>;
    /// Wraps an outgoing connection.
    fn connect(&self, tcp: TcpStream) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>>;
    /// Wraps an outgoing connection to a server of another datacenter.
    fn connect_to_datacenter(
        &self,
        tcp: TcpStream,
        datacenter: &str,
    ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>>;
    /// Wraps a connection that is relayed through another server to the server at `address` (`host:port`).
    fn connect_over(
        &self,
        stream: Box<dyn RaftStream>,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>>;
    /// Returns `true` if incoming connections must use TLS (`verify_incoming`).
    fn required(&self) -> bool;
    /// Returns `true` if outgoing connections use TLS (`verify_outgoing`).
    fn outgoing(&self) -> bool;
}

/// An accepted connection after its TLS handshake.
pub struct AcceptedTls {
    /// The decrypted connection.
    pub stream: Box<dyn RaftStream>,
    /// Set if the client's certificate is not a server certificate, in which case the client may only use the agent
    /// protocols.
    pub not_a_server: Option<io::Error>,
    /// The datacenters for which the client has a server certificate. `None` if client certificates are not required,
    /// in which case the greeting is trusted.
    pub server_of: Option<Vec<String>>,
    pub credential: AgentCredential,
}

/// Connects to other servers at their current addresses.
#[derive(Clone)]
pub struct ServerTransport {
    tls: Option<Arc<dyn RpcTls>>,
    directory: Arc<ArcSwap<BTreeMap<RaftId, String>>>,
    detours: Arc<ActiveDetours>,
    remote: Arc<RemoteServers>,
    timeout: Duration,
}

impl ServerTransport {
    /// Creates a transport. Without `tls`, connections are unencrypted, which the configuration allows only on
    /// loopback.
    #[must_use]
    pub fn new(tls: Option<Arc<dyn RpcTls>>, timeout: Duration) -> Self {
        Self {
            tls,
            directory: Arc::default(),
            detours: Arc::default(),
            remote: Arc::default(),
            timeout,
        }
    }

    /// Replaces the server addresses known from gossip.
    pub(crate) fn set_directory(&self, directory: BTreeMap<RaftId, String>) {
        if **self.directory.load() != directory {
            self.directory.store(Arc::new(directory));
        }
    }

    /// Returns `true` if gossip lists a server at `ip`.
    pub(crate) fn has_server_at(&self, ip: IpAddr) -> bool {
        self.directory.load().values().any(|at| is_at(at, ip))
    }

    /// Returns the address of `peer` from gossip, falling back to its address in the Raft membership.
    pub(crate) fn address_of(&self, peer: &Peer) -> String {
        self.directory
            .load()
            .get(&peer.id)
            .cloned()
            .unwrap_or_else(|| peer.address.clone())
    }

    /// Opens an RPC connection.
    pub(crate) async fn dial_rpc(&self, address: &str) -> io::Result<ServerPortConnection> {
        self.dial_protocol(address, RPC).await
    }

    /// Opens a connection for requesting a certificate. The caller must still perform the TLS handshake.
    ///
    /// Fails if the connection cannot be opened within `limit`.
    pub async fn dial_enrolment(address: &str, limit: Duration) -> io::Result<TcpStream> {
        let dialing = async {
            let mut tcp = connect(address).await?;
            tcp.write_all(&[ENROL]).await?;
            Ok(tcp)
        };
        dial_with_timeout(limit, address, dialing).await
    }

    /// Opens a client agent's connection and completes the greeting, so that it is ready for HTTP/2.
    ///
    /// Fails with `PermissionDenied` and the server's reason if the server rejects the agent, or with the underlying
    /// I/O or TLS error.
    pub async fn dial_agent(
        &self,
        address: &str,
        greeting: &v1::AgentGreeting,
    ) -> io::Result<(ServerPortConnection, v1::AgentWelcome)> {
        self.dial_and_greet(address, AGENT, greeting).await
    }

    /// Like [`Self::dial_agent`], but for an agentless sidecar. `greeting.node_id` contains the secret from which the
    /// server derives the node ID.
    pub async fn dial_sidecar(
        &self,
        address: &str,
        greeting: &v1::AgentGreeting,
    ) -> io::Result<(ServerPortConnection, v1::AgentWelcome)> {
        self.dial_and_greet(address, SIDECAR, greeting).await
    }

    async fn dial_and_greet(
        &self,
        address: &str,
        kind: u8,
        greeting: &v1::AgentGreeting,
    ) -> io::Result<(ServerPortConnection, v1::AgentWelcome)> {
        let dialing = async {
            let tcp = connect(address).await?;
            detect_dead_peer_soon(&tcp, TCP_USER_TIMEOUT)?;
            greet(self.with_tls(tcp).await?, kind, greeting).await
        };
        dial_with_timeout(self.timeout, address, dialing).await
    }

    /// Like [`Self::dial_agent`], but connects to a server in the remote datacenter `greeting.datacenter`. Returns the
    /// same errors.
    pub async fn dial_datacenter(
        &self,
        address: &str,
        greeting: &v1::AgentGreeting,
    ) -> io::Result<(ServerPortConnection, v1::AgentWelcome)> {
        let dialing = async {
            let tcp = connect(address).await?;
            detect_dead_peer_soon(&tcp, REMOTE_TCP_USER_TIMEOUT)?;
            let stream: ServerPortConnection = match &self.tls {
                Some(tls) if tls.outgoing() => {
                    tls.connect_to_datacenter(tcp, &greeting.datacenter).await?
                }
                _ => Box::new(tcp),
            };
            greet(stream, AGENT, greeting).await
        };
        dial_with_timeout(self.timeout, address, dialing).await
    }

    async fn dial_protocol(&self, address: &str, kind: u8) -> io::Result<ServerPortConnection> {
        let dialing = async {
            let mut stream = match self.fastest_route(address, kind == RPC).await? {
                ServerRoute::Direct(tcp) => {
                    // Raft connections skip this timeout. Raft detects dead connections itself, and a follower that is
                    // writing a snapshot may stop reading for a long time.
                    if kind == RPC {
                        detect_dead_peer_soon(&tcp, SERVER_TCP_USER_TIMEOUT)?;
                    }
                    self.with_tls(tcp).await?
                }
                ServerRoute::Detour(stream) => match &self.tls {
                    Some(tls) if tls.outgoing() => tls.connect_over(stream, address).await?,
                    _ => stream,
                },
            };
            stream.write_all(&[kind]).await?;
            stream.flush().await?;
            Ok(stream)
        };
        dial_with_timeout(self.timeout, address, dialing).await
    }

    /// Adds TLS if outgoing connections use it.
    async fn with_tls(&self, tcp: TcpStream) -> io::Result<ServerPortConnection> {
        match &self.tls {
            Some(tls) if tls.outgoing() => tls.connect(tcp).await,
            _ => Ok(Box::new(tcp)),
        }
    }
}

/// Sends the protocol byte and the greeting, and returns the server's welcome.
async fn greet(
    mut stream: ServerPortConnection,
    kind: u8,
    greeting: &v1::AgentGreeting,
) -> io::Result<(ServerPortConnection, v1::AgentWelcome)> {
    stream.write_all(&[kind]).await?;
    stream.flush().await?;
    let welcome = greeting::send_greeting(&mut stream, greeting).await?;
    Ok((stream, welcome))
}

/// Returns `true` if the host of `address` (`host:port`) is `ip`.
pub(crate) fn is_at(address: &str, ip: IpAddr) -> bool {
    let at = address.parse::<SocketAddr>();
    at.is_ok_and(|at| at.ip().to_canonical() == ip.to_canonical())
}

async fn dial_with_timeout<T>(
    limit: Duration,
    address: &str,
    dialing: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    tokio::time::timeout(limit, dialing)
        .await
        .unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("connecting to {address} took longer than {limit:?}"),
            ))
        })
}

impl RaftDialer for ServerTransport {
    fn dial(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
        let transport = self.clone();
        let address = self.address_of(peer);
        Box::pin(async move { transport.dial_protocol(&address, RAFT).await })
    }
}

/// TCP keepalive settings for idle connections. Either side detects a dead peer within a minute.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_PROBES: u32 = 3;

/// Maximum time without a TCP acknowledgement. The peer's kernel sends acknowledgements even if the server process is
/// busy.
const TCP_USER_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum time without a TCP acknowledgement between servers, where latency is low.
const SERVER_TCP_USER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time without a TCP acknowledgement between datacenters, where retransmissions take longer.
const REMOTE_TCP_USER_TIMEOUT: Duration = Duration::from_secs(6);

/// Closes the connection soon after the other machine becomes unreachable, so that callers can retry elsewhere.
fn detect_dead_peer_soon(tcp: &TcpStream, limit: Duration) -> io::Result<()> {
    platform::set_acknowledgement_timeout(tcp, limit)?;
    let second = Duration::from_secs(1);
    SockRef::from(tcp)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(second).with_interval(second))
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let tcp = TcpStream::connect(address).await?;
    prepare(&tcp)?;
    Ok(tcp)
}

fn prepare(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let probes = KeepaliveProbes {
        idle: KEEPALIVE_IDLE,
        interval: KEEPALIVE_INTERVAL,
        retries: KEEPALIVE_PROBES,
    };
    platform::set_keepalive(&SockRef::from(tcp), probes)
}

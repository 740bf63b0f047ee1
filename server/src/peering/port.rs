//! The peering port, which accepts connections from the servers of peered clusters using a certificate from the mesh
//! CA.
//!
//! As in Consul, Envoy proxies that fetch their configuration over TLS use the same port (`ports.grpc_tls`), with a
//! different TLS server name.
//!
//! The listeners open when the first peering is created, and the certificate is renewed automatically.
//! [`super::service`] authenticates peers by their secret.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls_pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use weft_base::platform;
use weft_catalog::{CatalogState, ReadTrace, TableTopic, TopicSet, WatchTopic};
use weft_identity::ca::create_request;
use weft_identity::peering::{PeeringPortName, ServerTls, StartedHandshake, server_config};
use weft_proto::v1;
use weft_proto::v1::ca_reply::Result as Reply;
use weft_proto::v1::ca_request::Op;
use weft_proto::v1::peers_server::PeersServer;

use super::ServerPeerings;
use super::records::all_peerings;
use super::service::PeerRpcService;
use crate::transport::{
    AddressPermit, ConnectionsByAddress, PermittedConnection, ServerPortConnection,
};

/// Maximum number of open peer and Envoy connections. Additional connections are closed.
const CONNECTIONS_MAX: usize = 1_024;
/// Maximum number of connections per remote address, so that a single machine cannot lock out the peers.
const ADDRESS_CONNECTIONS_MAX: usize = CONNECTIONS_MAX / 4;
/// Minimum time between two log messages about refused connections.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);
const BACKLOG: usize = 64;
/// Maximum time that token generation waits for the port to open.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of concurrent RPCs per connection. A peer needs two.
const CALLS_MAX: usize = 16;
/// Delay before retrying to bind the port or to request a certificate.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Pause after a failed accept (too many open files), to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const PING_AFTER: Duration = Duration::from_secs(10);
/// Maximum time between two checks of the certificate.
const CERTIFICATE_CHECK_INTERVAL: Duration = Duration::from_mins(1);

/// Handler for Envoy connections on the peering port.
pub struct EnvoyConnections {
    /// Provides the TLS configuration for each handshake.
    pub tls: Arc<dyn Fn() -> ServerTls + Send + Sync>,
    /// Addresses on which Envoy connections are accepted. The port may listen on additional addresses for peers.
    pub addresses: Vec<SocketAddr>,
    /// Receives each connection with the certificate that its client has presented.
    pub accepted: mpsc::Sender<(ServerPortConnection, Option<CertificateDer<'static>>)>,
    pub on_failed_handshake: EnvoyHandshakeObserver,
}

/// A callback that receives the client address and the error of each failed TLS handshake.
type EnvoyHandshakeObserver = Arc<dyn Fn(SocketAddr, &io::Error) + Send + Sync>;

impl EnvoyConnections {
    fn is_served_at(&self, address: SocketAddr) -> bool {
        let mut addresses = self.addresses.iter();
        addresses.any(|one| one.ip().is_unspecified() || one.ip() == address.ip().to_canonical())
    }
}

/// Shared state of the peering port: its certificate and the handler for Envoy connections.
pub(super) struct PeeringPort {
    certificate: watch::Sender<Option<ServerTls>>,
    envoys: watch::Sender<Option<Arc<EnvoyConnections>>>,
    is_open: watch::Sender<bool>,
}

impl Default for PeeringPort {
    fn default() -> Self {
        Self {
            certificate: watch::channel(None).0,
            envoys: watch::channel(None).0,
            is_open: watch::channel(false).0,
        }
    }
}

impl PeeringPort {
    pub(super) fn attach_envoys(&self, envoys: EnvoyConnections) {
        self.envoys.send_replace(Some(Arc::new(envoys)));
    }

    /// Waits until peers can connect. Times out quickly, because another program may be using the port.
    pub(super) async fn until_open(&self) {
        let mut is_open = self.is_open.subscribe();
        let opened = is_open.wait_for(|is_open| *is_open);
        let _ = tokio::time::timeout(OPEN_TIMEOUT, opened).await;
    }

    /// Returns `true` if the port has a certificate for peer connections.
    pub(super) fn has_certificate(&self) -> bool {
        self.certificate.borrow().is_some()
    }

    /// Returns the Envoy handler if Envoy connections are allowed on this address.
    fn envoys_at(&self, address: SocketAddr) -> Option<Arc<EnvoyConnections>> {
        let envoys = self.envoys.borrow().clone();
        envoys.filter(|envoys| envoys.is_served_at(address))
    }
}

/// Resolves once peers or Envoy proxies may connect to `address`. Most clusters have neither, so the port is left free
/// for other programs until then.
async fn until_used(peerings: &ServerPeerings, address: SocketAddr) {
    let mut topics = TopicSet::default();
    topics.add(WatchTopic::Table(TableTopic::Peerings));
    let mut envoys = peerings.port.envoys.subscribe();
    loop {
        let changed = peerings.core.published.hub().watch(&topics);
        let has_envoys = envoys
            .borrow_and_update()
            .as_ref()
            .is_some_and(|envoys| address.ip().is_unspecified() || envoys.is_served_at(address));
        if has_envoys || accepts_peers(&peerings.core.state()) {
            return;
        }
        tokio::select! {
            () = changed => {}
            _ = envoys.changed() => {}
        }
    }
}

/// Returns `true` if this cluster is the accepting side of any peering.
fn accepts_peers(state: &CatalogState) -> bool {
    all_peerings(state).iter().any(|peering| !peering.dials)
}

/// Accepts connections until the server stops.
pub(super) async fn serve(peerings: &Arc<ServerPeerings>) {
    let (accepted, connections) = mpsc::channel(BACKLOG);
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    for address in peerings.core.config.peering.clone() {
        let peerings = peerings.clone();
        let permits = permits.clone();
        let accepted = accepted.clone();
        tokio::spawn(listen_until_stopped(peerings, address, permits, accepted));
    }
    let mut stopped = peerings.core.stop.subscribe();
    let stop = async move { drop(stopped.wait_for(|stopped| *stopped).await) };
    let served = tonic::transport::Server::builder()
        .concurrency_limit_per_connection(CALLS_MAX)
        .http2_keepalive_interval(Some(PING_AFTER))
        .http2_keepalive_timeout(Some(PING_AFTER))
        .add_service(PeersServer::new(PeerRpcService(peerings.clone())))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop);
    if let Err(cause) = served.await {
        tracing::error!(error = %cause, "the service for peered clusters ended");
    }
    // Keep the sender alive until now, because the gRPC service would exit early if all senders were dropped.
    drop(accepted);
}

type AcceptedPeers = mpsc::Sender<io::Result<PermittedConnection>>;

/// Accepts connections on one address until the server stops.
async fn listen_until_stopped(
    peerings: Arc<ServerPeerings>,
    address: SocketAddr,
    permits: Arc<Semaphore>,
    accepted: AcceptedPeers,
) {
    let mut stop = peerings.core.stop.subscribe();
    tokio::select! {
        biased;
        _ = stop.wait_for(|stopped| *stopped) => {}
        () = accept_all(&peerings, address, &permits, &accepted) => {}
    }
}

async fn accept_all(
    peerings: &Arc<ServerPeerings>,
    address: SocketAddr,
    permits: &Arc<Semaphore>,
    accepted: &AcceptedPeers,
) {
    until_used(peerings, address).await;
    let listener = listen(address).await;
    peerings.port.is_open.send_replace(true);
    let counts = ConnectionsByAddress::default();
    let mut refused_at: Option<Duration> = None;
    tracing::info!(peering.addr = %address, "accepting peered clusters");
    loop {
        let (tcp, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(cause) => {
                tracing::warn!(error = %cause, "cannot accept on the peering port");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let address_permit = AddressPermit::take(&counts, from.ip(), ADDRESS_CONNECTIONS_MAX);
        let port_permit = permits.clone().try_acquire_owned().ok();
        let Some((port_permit, address_permit)) = port_permit.zip(address_permit) else {
            let now = peerings.core.clock.monotonic();
            if refused_at.is_none_or(|last| now.saturating_sub(last) >= REFUSAL_LOG_INTERVAL) {
                refused_at = Some(now);
                tracing::warn!(peer.addr = %from, max = CONNECTIONS_MAX, max_per_address = ADDRESS_CONNECTIONS_MAX, "too many connections to the peering port");
            }
            continue;
        };
        let peerings = peerings.clone();
        let accepted = accepted.clone();
        tokio::spawn(async move {
            let limit = peerings.core.config.rpc_handshake_timeout;
            let opening = open(&peerings, tcp, port_permit, address_permit, &accepted);
            let opened = tokio::time::timeout(limit, opening).await;
            let opened = opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            if let Err(cause) = opened {
                tracing::debug!(peer.addr = %from, error = %cause, "connection to the peering port refused");
            }
        });
    }
}

/// Binds the port, retrying until it is free. The rest of the server keeps working in the meantime.
async fn listen(address: SocketAddr) -> TcpListener {
    let mut is_logged = false;
    loop {
        match platform::listen_tcp(address) {
            Ok(listener) => return listener,
            Err(cause) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::error!(peering.addr = %address, error = %cause, "cannot listen on the peering port, so peered clusters cannot connect here; stop the program that uses it, or set ports.grpc_tls on all servers");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Performs the TLS handshake and hands the connection to the peer service or the Envoy handler.
async fn open(
    peerings: &ServerPeerings,
    tcp: TcpStream,
    port_permit: OwnedSemaphorePermit,
    address_permit: AddressPermit,
    accepted: &AcceptedPeers,
) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let local = tcp.local_addr()?;
    let from = tcp.peer_addr()?;
    let handshake = StartedHandshake::read(tcp).await?;
    let port = &peerings.port;
    if PeeringPortName::parse(handshake.server_name()).is_some() {
        // Wait for the certificate. It is requested when the first peering is created, and the peer may connect before
        // it is issued.
        let mut certificate = port.certificate.subscribe();
        let known = certificate.wait_for(Option::is_some).await;
        let tls = known.ok().and_then(|known| known.clone());
        let tls = tls.ok_or(io::ErrorKind::NotConnected)?;
        let connection = PermittedConnection::new(
            Box::new(handshake.finish(tls).await?),
            from,
            address_permit,
            Some(port_permit),
        );
        // Sending fails only if the server is shutting down.
        let _ = accepted.send(Ok(connection)).await;
        return Ok(());
    }
    let Some(envoys) = port.envoys_at(local) else {
        let name = handshake.server_name();
        let text = format!("nothing is served here for the server name {name:?}");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    };
    let finished = handshake.finish((envoys.tls)()).await;
    let stream = finished.inspect_err(|error| (envoys.on_failed_handshake)(from, error))?;
    let chain = stream.get_ref().1.peer_certificates();
    let certificate = chain.and_then(<[_]>::first).cloned();
    let connection =
        PermittedConnection::new(Box::new(stream), from, address_permit, Some(port_permit));
    let _ = envoys
        .accepted
        .send((Box::new(connection), certificate))
        .await;
    Ok(())
}

/// Obtains and renews the port's certificate while this cluster accepts peers.
pub(super) async fn renew_certificate(peerings: &ServerPeerings) {
    let core = &peerings.core;
    let mut topics = TopicSet::default();
    topics.add(WatchTopic::Table(TableTopic::Peerings));
    topics.add(WatchTopic::Table(TableTopic::MeshCa));
    let mut stop = core.stop.subscribe();
    let mut current: Option<PortCertificate> = None;
    loop {
        let changed = core.published.hub().watch(&topics);
        let mut pause = CERTIFICATE_CHECK_INTERVAL;
        if needs_certificate(peerings, current.as_ref()) {
            match request_certificate(peerings).await {
                Ok((tls, certificate)) => {
                    peerings.port.certificate.send_replace(Some(tls));
                    current = Some(certificate);
                }
                Err(why) => {
                    tracing::warn!(error = %why, "no certificate for the peering port yet");
                    pause = RETRY_PAUSE;
                }
            }
        }
        tokio::select! {
            biased;
            _ = stop.wait_for(|stopped| *stopped) => return,
            () = changed => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// The certificate in use.
struct PortCertificate {
    root_id: String,
    /// Renewal time in Unix seconds, at half of the certificate's lifetime.
    renew_at: u64,
}

/// Returns `true` if this cluster accepts peers and the certificate is missing, due for renewal or not from the active
/// root.
fn needs_certificate(peerings: &ServerPeerings, current: Option<&PortCertificate>) -> bool {
    let state = peerings.core.state();
    let trace = ReadTrace::off();
    let ca = state.read(&trace).mesh_ca().rows;
    let mut roots = ca.into_iter().flat_map(|ca| &ca.roots);
    let Some(root) = roots.find(|root| root.active) else {
        return false;
    };
    let has_peers = accepts_peers(&state);
    let now = peerings.core.clock.wall().get() / 1_000;
    let is_current = |one: &PortCertificate| one.root_id == root.id && now < one.renew_at;
    has_peers && !peerings.core.config.peering.is_empty() && !current.is_some_and(is_current)
}

async fn request_certificate(
    peerings: &ServerPeerings,
) -> Result<(ServerTls, PortCertificate), String> {
    // The URI is a placeholder, because the CA chooses the certificate's names.
    let request = create_request("spiffe://peering").map_err(|why| why.to_string())?;
    let sign = v1::CaSignPeeringPort {
        csr: request.request.into(),
        caller: peerings.core.config.node_name.clone(),
    };
    let leaf = match peerings.ca.request(Op::SignPeeringPort(sign)).await.result {
        Some(Reply::Leaf(leaf)) => leaf,
        Some(Reply::Refusal(refusal)) => return Err(refusal.message),
        _ => return Err("the leader has an older version, which cannot sign it".to_owned()),
    };
    let tls = server_config(&leaf.chain, &request.key).map_err(|why| why.to_string())?;
    let certificate = PortCertificate {
        root_id: leaf.root_id,
        renew_at: u64::try_from(i64::midpoint(leaf.not_before, leaf.not_after)).unwrap_or_default(),
    };
    Ok((tls, certificate))
}

//! Listeners for the gRPC ports.
//!
//! [`XdsServer`] accepts connections, terminates TLS and enforces the connection limit. Requests are handled in
//! [`super::service`].

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use envoy_types::pb::envoy::service::discovery::v3::aggregated_discovery_service_server::AggregatedDiscoveryServiceServer;
use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use weft_base::platform;
use weft_base::platform::async_unix::UnixListener;
use weft_proto::v1::sidecars_server::SidecarsServer;

use super::connection::{ByteStream, CertificateCheck, GrpcConnection};
use super::metrics::XdsMetrics;
use super::service::{EnvoyControlPlane, XdsDependencies};
use super::sidecars::REPORT_BYTES_MAX;

/// Maximum number of open connections across all ports. Additional connections are closed.
const CONNECTIONS_MAX: usize = 1_024;
/// Maximum number of accepted connections queued for the gRPC server.
const CONNECTIONS_WAITING_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval and timeout of keepalive pings on idle connections. Ensures that an unreachable Envoy loses the claim on
/// its proxy.
const PING_AFTER: Duration = Duration::from_secs(20);
/// Pause after a failed accept (too many open files), to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Provides the TLS configuration for each handshake.
pub type GrpcTlsSource = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// A callback that receives the client address and the error of each failed TLS handshake.
pub type HandshakeObserver = Arc<dyn Fn(SocketAddr, &io::Error) + Send + Sync>;

/// An address on which the gRPC server listens.
#[derive(Clone)]
pub enum GrpcAddress {
    Tcp(SocketAddr),
    Tls(SocketAddr, GrpcTlsSource),
    /// A Unix socket path and its optional file mode.
    Unix(PathBuf, Option<u32>),
}

/// Error returned when the xDS server cannot listen on an address.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} for Envoy: {cause}; choose another port with ports.grpc or ports.grpc_tls, or -1 for none"
)]
pub struct XdsStartError {
    address: String,
    cause: io::Error,
}

/// The server that configures the Envoys of this node.
pub struct XdsServer {
    listeners: Vec<GrpcListener>,
    /// Connections accepted by another listener.
    accepted_elsewhere: Option<AcceptedStreams>,
    on_failed_handshake: HandshakeObserver,
    metrics: XdsMetrics,
}

/// Streams that have completed the TLS handshake, each with its client certificate, if any.
type AcceptedStreams =
    Pin<Box<dyn Stream<Item = (Box<dyn ByteStream>, Option<CertificateDer<'static>>)> + Send>>;

enum GrpcListener {
    Tcp(TcpListener, Option<GrpcTlsSource>),
    Unix(UnixListener),
}

impl XdsServer {
    /// Listens on all addresses.
    ///
    /// # Errors
    /// Returns [`XdsStartError`] if an address is in use or unavailable.
    pub async fn bind(
        addresses: &[GrpcAddress],
        on_failed_handshake: HandshakeObserver,
    ) -> Result<Self, XdsStartError> {
        let mut listeners = Vec::new();
        for address in addresses {
            let listener = GrpcListener::bind(address).await;
            listeners.push(listener.map_err(|cause| XdsStartError {
                address: address.to_string(),
                cause,
            })?);
        }
        Ok(Self {
            listeners,
            accepted_elsewhere: None,
            on_failed_handshake,
            metrics: XdsMetrics::default(),
        })
    }

    /// Additionally serves connections that another listener has accepted. Each connection must have completed its TLS
    /// handshake, and is paired with its client certificate, if any.
    pub fn accept_from<S>(
        &mut self,
        connections: mpsc::Receiver<(S, Option<CertificateDer<'static>>)>,
    ) where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let boxed = ReceiverStream::new(connections)
            .map(|(stream, certificate)| (Box::new(stream) as Box<dyn ByteStream>, certificate));
        self.accepted_elsewhere = Some(Box::pin(boxed));
    }

    /// Registers the metrics. Must be called only once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    /// Serves connections until `stop` is cancelled.
    pub fn run(
        self,
        deps: XdsDependencies,
        check_certificate: CertificateCheck,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (accepted, connections) = mpsc::channel(CONNECTIONS_WAITING_MAX);
            let admission = GrpcAdmission {
                permits: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
                accepted,
                check_certificate,
                on_failed_handshake: self.on_failed_handshake,
            };
            for listener in self.listeners {
                let acceptor = GrpcAcceptor {
                    listener,
                    admission: admission.clone(),
                };
                tokio::spawn(acceptor.accept_all(stop.clone()));
            }
            if let Some(connections) = self.accepted_elsewhere {
                tokio::spawn(admission.admit_all(connections));
            } else {
                drop(admission);
            }
            let service = EnvoyControlPlane {
                deps,
                metrics: self.metrics,
                stop: stop.clone(),
            };
            let served = Server::builder()
                .http2_keepalive_interval(Some(PING_AFTER))
                .http2_keepalive_timeout(Some(PING_AFTER))
                .add_service(
                    SidecarsServer::new(service.clone())
                        .max_decoding_message_size(REPORT_BYTES_MAX),
                )
                .add_service(AggregatedDiscoveryServiceServer::new(service))
                .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop.cancelled());
            if let Err(cause) = served.await {
                tracing::error!(error = %cause, "the service for Envoys ended");
            }
        })
    }
}

impl std::fmt::Display for GrpcAddress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tcp(address) | Self::Tls(address, _) => address.fmt(f),
            Self::Unix(path, _) => write!(f, "unix://{}", path.display()),
        }
    }
}

impl GrpcListener {
    async fn bind(address: &GrpcAddress) -> io::Result<Self> {
        Ok(match address {
            GrpcAddress::Tcp(address) => Self::Tcp(platform::listen_tcp(*address)?, None),
            GrpcAddress::Tls(address, tls) => {
                Self::Tcp(platform::listen_tcp(*address)?, Some(tls.clone()))
            }
            GrpcAddress::Unix(path, mode) => {
                let listener = platform::bind_unix_listener(path, *mode).await?;
                Self::Unix(listener)
            }
        })
    }
}

/// Accepts the connections of one listener.
struct GrpcAcceptor {
    listener: GrpcListener,
    admission: GrpcAdmission,
}

impl GrpcAcceptor {
    async fn accept_all(self, stop: CancellationToken) {
        loop {
            let accepted = tokio::select! {
                biased;
                () = stop.cancelled() => return,
                accepted = self.accept() => accepted,
            };
            if let Err(error) = accepted {
                tracing::warn!(error = %error, "cannot accept a connection from an Envoy");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    async fn accept(&self) -> io::Result<()> {
        let admission = &self.admission;
        match &self.listener {
            GrpcListener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                if let Some(permit) = admission.permit() {
                    admission.admit(Box::new(stream), None, permit).await;
                }
            }
            GrpcListener::Tcp(listener, tls) => {
                let (stream, peer) = listener.accept().await?;
                // `set_nodelay` fails only if the connection is already closed, which the next read reports.
                let _ = stream.set_nodelay(true);
                let Some(permit) = admission.permit() else {
                    return Ok(());
                };
                match tls {
                    Some(tls) => {
                        tokio::spawn(admission.clone().admit_tls(stream, peer, tls(), permit));
                    }
                    None => admission.admit(Box::new(stream), None, permit).await,
                }
            }
        }
        Ok(())
    }
}

/// Passes the connections of all listeners to the gRPC server.
#[derive(Clone)]
struct GrpcAdmission {
    permits: Arc<Semaphore>,
    accepted: mpsc::Sender<io::Result<GrpcConnection>>,
    check_certificate: CertificateCheck,
    on_failed_handshake: HandshakeObserver,
}

impl GrpcAdmission {
    fn permit(&self) -> Option<OwnedSemaphorePermit> {
        let permit = self.permits.clone().try_acquire_owned().ok();
        if permit.is_none() {
            tracing::warn!(max = CONNECTIONS_MAX, "too many connections from Envoys");
        }
        permit
    }

    async fn admit_all(self, mut connections: AcceptedStreams) {
        while let Some((stream, certificate)) = connections.next().await {
            if let Some(permit) = self.permit() {
                // Spawn a task, because the certificate check may wait for another datacenter.
                let admission = self.clone();
                tokio::spawn(async move { admission.admit(stream, certificate, permit).await });
            }
        }
    }

    async fn admit_tls(
        self,
        stream: TcpStream,
        peer: SocketAddr,
        tls: Arc<ServerConfig>,
        permit: OwnedSemaphorePermit,
    ) {
        let handshake = TlsAcceptor::from(tls).accept(stream);
        match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
            Ok(Ok(stream)) => {
                let chain = stream.get_ref().1.peer_certificates();
                let certificate = chain.and_then(<[_]>::first).cloned();
                self.admit(Box::new(stream), certificate, permit).await;
            }
            Ok(Err(error)) => {
                tracing::debug!(peer.addr = %peer, error = %error, "TLS handshake failed");
                (self.on_failed_handshake)(peer, &error);
            }
            Err(_) => tracing::debug!(peer.addr = %peer, "TLS handshake took too long"),
        }
    }

    async fn admit(
        &self,
        stream: Box<dyn ByteStream>,
        certificate: Option<CertificateDer<'static>>,
        permit: OwnedSemaphorePermit,
    ) {
        let connection = GrpcConnection::new(stream, permit);
        if let Some(connection) = connection.admit(certificate, &self.check_certificate).await {
            // An error means that the server has stopped.
            let _ = self.accepted.send(Ok(connection)).await;
        }
    }
}

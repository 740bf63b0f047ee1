//! Listeners of the gRPC ports.
//!
//! Owns: [`XdsServer`]: accepting connections, their TLS, and the limit on their number.
//! Never: reads a request; [`super::service`] does.

use std::fs::Permissions;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use envoy_types::pb::envoy::service::discovery::v3::aggregated_discovery_service_server::AggregatedDiscoveryServiceServer;
use futures::future::BoxFuture;
use prometheus_client::registry::Registry;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use weft_proto::v1::sidecars_server::SidecarsServer;

use super::metrics::XdsMetrics;
use super::service::{EnvoyControlPlane, XdsDependencies};
use super::sidecars::REPORT_BYTES_MAX;

/// Open connections on all ports. Further ones are closed.
const CONNECTIONS_MAX: usize = 1_024;
/// Connections that wait for their first request.
const CONNECTIONS_WAITING_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of pings on an idle connection, and the timeout of their responses. A lost Envoy must not keep its proxy.
const PING_AFTER: Duration = Duration::from_secs(20);
/// Pause after a failed accept (too many open files), to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Provides the TLS configuration for each handshake.
pub type GrpcTlsSource = Arc<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;

/// A callback that receives the client address and the error of each failed TLS handshake.
pub type HandshakeObserver = Arc<dyn Fn(SocketAddr, &io::Error) + Send + Sync>;

/// Where to listen.
#[derive(Clone)]
pub enum GrpcAddress {
    Tcp(SocketAddr),
    Tls(SocketAddr, GrpcTlsSource),
    /// Path and file mode.
    Unix(PathBuf, Option<u32>),
}

/// Why the server could not be started.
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
    /// Connections that another listener has accepted.
    accepted_elsewhere: Option<AcceptedStreams>,
    on_failed_handshake: HandshakeObserver,
    metrics: XdsMetrics,
}

type AcceptedStreams = Pin<Box<dyn Stream<Item = Box<dyn ByteStream>> + Send>>;

enum GrpcListener {
    Tcp(TcpListener, Option<GrpcTlsSource>),
    Unix(UnixListener),
}

impl XdsServer {
    /// Listens on all addresses.
    ///
    /// # Errors
    /// [`XdsStartError`]: an address is in use or not available.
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

    /// Also serves connections that another listener has accepted, after their TLS handshake.
    pub fn accept_from<S>(&mut self, connections: mpsc::Receiver<S>)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let connections = ReceiverStream::new(connections);
        let boxed = connections.map(|stream| Box::new(stream) as Box<dyn ByteStream>);
        self.accepted_elsewhere = Some(Box::pin(boxed));
    }

    /// Registers the metrics. Call it once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    /// Serves until `stop`.
    pub fn run(self, deps: XdsDependencies, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (accepted, connections) = mpsc::channel(CONNECTIONS_WAITING_MAX);
            let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
            for listener in self.listeners {
                let acceptor = GrpcAcceptor {
                    listener,
                    permits: permits.clone(),
                    accepted: accepted.clone(),
                    on_failed_handshake: self.on_failed_handshake.clone(),
                };
                tokio::spawn(acceptor.accept_all(stop.clone()));
            }
            if let Some(mut connections) = self.accepted_elsewhere {
                tokio::spawn(async move {
                    while let Some(stream) = connections.next().await {
                        if let Some(permit) = take_permit(&permits) {
                            // An error means that the server has stopped.
                            let _ = accepted.send(connection(stream, permit)).await;
                        }
                    }
                });
            } else {
                drop(accepted);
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
            GrpcAddress::Tcp(address) => Self::Tcp(TcpListener::bind(address).await?, None),
            GrpcAddress::Tls(address, tls) => {
                Self::Tcp(TcpListener::bind(address).await?, Some(tls.clone()))
            }
            GrpcAddress::Unix(path, mode) => {
                let listener = bind_unix(path).await?;
                if let Some(mode) = mode {
                    std::fs::set_permissions(path, Permissions::from_mode(*mode))?;
                }
                Self::Unix(listener)
            }
        })
    }
}

/// Replaces a socket file that an earlier agent has left, but not one that accepts connections.
async fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            let connected = tokio::net::UnixStream::connect(path).await;
            let is_socket = std::fs::symlink_metadata(path)?.file_type().is_socket();
            if !is_socket
                || !connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
            {
                return Err(error);
            }
            std::fs::remove_file(path)?;
            UnixListener::bind(path)
        }
        other => other,
    }
}

/// Accepts the connections of one listener.
struct GrpcAcceptor {
    listener: GrpcListener,
    permits: Arc<Semaphore>,
    accepted: mpsc::Sender<io::Result<GrpcConnection>>,
    on_failed_handshake: HandshakeObserver,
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
        match &self.listener {
            GrpcListener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                if let Some(permit) = self.permit() {
                    // An error means that the server has stopped.
                    let _ = self.accepted.send(connection(stream, permit)).await;
                }
            }
            GrpcListener::Tcp(listener, tls) => {
                let (stream, peer) = listener.accept().await?;
                // If it fails, the connection is already closed, and the next read reports that.
                let _ = stream.set_nodelay(true);
                let Some(permit) = self.permit() else {
                    return Ok(());
                };
                match tls {
                    Some(tls) => {
                        let accepted = self.accepted.clone();
                        let observer = self.on_failed_handshake.clone();
                        tokio::spawn(accept_tls(
                            (stream, peer),
                            tls(),
                            permit,
                            accepted,
                            observer,
                        ));
                    }
                    None => {
                        let _ = self.accepted.send(connection(stream, permit)).await;
                    }
                }
            }
        }
        Ok(())
    }

    fn permit(&self) -> Option<OwnedSemaphorePermit> {
        take_permit(&self.permits)
    }
}

fn take_permit(permits: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    let permit = permits.clone().try_acquire_owned().ok();
    if permit.is_none() {
        tracing::warn!(max = CONNECTIONS_MAX, "too many connections from Envoys");
    }
    permit
}

async fn accept_tls(
    (stream, peer): (TcpStream, SocketAddr),
    tls: Arc<ServerConfig>,
    permit: OwnedSemaphorePermit,
    accepted: mpsc::Sender<io::Result<GrpcConnection>>,
    on_failure: HandshakeObserver,
) {
    let handshake = TlsAcceptor::from(tls).accept(stream);
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => {
            let _ = accepted.send(connection(stream, permit)).await;
        }
        Ok(Err(error)) => {
            tracing::debug!(peer.addr = %peer, error = %error, "TLS handshake failed");
            on_failure(peer, &error);
        }
        Err(_) => tracing::debug!(peer.addr = %peer, "TLS handshake took too long"),
    }
}

/// A connection of any kind.
trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// An accepted connection, which counts until it is closed.
struct GrpcConnection {
    stream: Box<dyn ByteStream>,
    _permit: OwnedSemaphorePermit,
}

/// The service expects a result for each connection.
fn connection(
    stream: impl ByteStream + 'static,
    permit: OwnedSemaphorePermit,
) -> io::Result<GrpcConnection> {
    Ok(GrpcConnection {
        stream: Box::new(stream),
        _permit: permit,
    })
}

impl Connected for GrpcConnection {
    type ConnectInfo = ();

    fn connect_info(&self) -> Self::ConnectInfo {}
}

impl AsyncRead for GrpcConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for GrpcConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

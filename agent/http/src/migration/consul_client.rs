//! HTTP client that a weft server uses to call the Consul servers.
//!
//! Selects a server for each request and keeps the number of connections below Consul's per-address limit. A request
//! that may already have been executed is retried only if it is a read.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use weft_cluster::{RelayError, RelayedBody};
use weft_identity::tls::InsecureVerifier;
use weft_outbound::{ClientIdentity, CredentialSource, OutboundStream};
use weft_proto::v1;

/// Header that marks a request as intended for Consul. If the address now belongs to a weft agent, that agent rejects
/// the request instead of forwarding it again.
pub(crate) const FOR_CONSUL: HeaderName = HeaderName::from_static("x-weft-for-consul");
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for a free connection.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// An open connection, with the index of its server in the address list.
struct ConsulConnection {
    server: usize,
    sender: SendRequest<Full<Bytes>>,
}

pub(crate) struct ConsulClient {
    pub(super) servers: v1::ConsulServers,
    /// Paths of this server's certificate and key. The files are read for each new connection, because the certificate
    /// may be renewed.
    identity: Option<(PathBuf, PathBuf)>,
    /// Index of the server to try first.
    preferred: AtomicUsize,
    /// Idle connections. The pool never exceeds the number of permits, because a new connection is opened only if no
    /// idle connection exists.
    idle: Mutex<Vec<ConsulConnection>>,
    requests: Arc<Semaphore>,
    blocking_queries: Arc<Semaphore>,
}

impl ConsulClient {
    pub(crate) fn new(
        servers: v1::ConsulServers,
        identity: Option<(PathBuf, PathBuf)>,
    ) -> Arc<Self> {
        // Reserve a quarter of the connection limit for the bridge, which may connect from the same address.
        let quarter = (servers.connections_max as usize / 4).max(1);
        Arc::new(Self {
            servers,
            identity,
            preferred: AtomicUsize::new(0),
            idle: Mutex::default(),
            requests: Arc::new(Semaphore::new(quarter)),
            blocking_queries: Arc::new(Semaphore::new(2 * quarter)),
        })
    }

    /// Acquires a permit to use a connection for a blocking query. Returns `None` if no permit is available.
    pub(super) fn blocking_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.blocking_queries).try_acquire_owned().ok()
    }

    /// Sends a request to the first server that accepts it. `limit` is the timeout for receiving the response headers.
    pub(crate) async fn send(
        self: &Arc<Self>,
        request: &Request<Bytes>,
        blocking: Option<OwnedSemaphorePermit>,
        limit: Duration,
    ) -> Result<Response<RelayedBody>, RelayError> {
        let permit = match blocking {
            Some(permit) => permit,
            None => {
                let free = timeout(QUEUE_TIMEOUT, Arc::clone(&self.requests).acquire_owned()).await;
                free.ok().and_then(Result::ok).ok_or_else(|| {
                    RelayError::NotSent("all connections to it are busy".to_owned())
                })?
            }
        };
        let count = self.servers.addresses.len();
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();
        for server in (0..count).map(|step| (first + step) % count) {
            let result = timeout(limit, self.exchange(server, request)).await;
            let failure = match result {
                Ok(Ok((response, connection))) => {
                    self.preferred.store(server, Ordering::Relaxed);
                    tokio::spawn(Arc::clone(self).keep(connection, permit));
                    return Ok(response);
                }
                Ok(Err(failure)) => failure,
                Err(_) => RelayError::Unknown(format!("no response within {limit:?}")),
            };
            self.preferred
                .store((server + 1) % count, Ordering::Relaxed);
            self.idle.lock().retain(|idle| idle.server != server);
            let text = format!("{}: {failure}", self.servers.addresses[server]);
            if matches!(failure, RelayError::Unknown(_)) && request.method() != Method::GET {
                return Err(RelayError::Unknown(text));
            }
            failures.push(text);
        }
        Err(RelayError::NotSent(failures.join("; ")))
    }

    async fn exchange(
        &self,
        server: usize,
        request: &Request<Bytes>,
    ) -> Result<(Response<RelayedBody>, ConsulConnection), RelayError> {
        let address = &self.servers.addresses[server];
        let mut sender = match self.take_idle(server) {
            Some(idle) => idle.sender,
            None => {
                let opened = timeout(CONNECT_TIMEOUT, self.connect(address)).await;
                opened
                    .unwrap_or_else(|_| Err(format!("no connection within {CONNECT_TIMEOUT:?}")))
                    .map_err(RelayError::NotSent)?
            }
        };
        let mut request = request.clone().map(Full::new);
        let host =
            HeaderValue::from_str(address).map_err(|why| RelayError::NotSent(why.to_string()))?;
        request.headers_mut().insert(HOST, host);
        request
            .headers_mut()
            .insert(FOR_CONSUL, HeaderValue::from_static("true"));
        let response =
            sender
                .try_send_request(request)
                .await
                .map_err(|mut why| match why.take_message() {
                    Some(_) => RelayError::NotSent(why.into_error().to_string()),
                    None => RelayError::Unknown(why.into_error().to_string()),
                })?;
        if response.status() == StatusCode::MISDIRECTED_REQUEST {
            return Err(RelayError::NotSent("it is a weft agent".to_owned()));
        }
        let response = response.map(|body| body.map_err(std::io::Error::other).boxed_unsync());
        Ok((response, ConsulConnection { server, sender }))
    }

    fn take_idle(&self, server: usize) -> Option<ConsulConnection> {
        let mut idle = self.idle.lock();
        std::iter::from_fn(|| idle.pop())
            .find(|idle| idle.server == server && idle.sender.is_ready())
    }

    /// Returns the connection to the idle pool once the response has been read.
    async fn keep(self: Arc<Self>, mut connection: ConsulConnection, permit: OwnedSemaphorePermit) {
        if connection.sender.ready().await.is_ok() {
            self.idle.lock().push(connection);
        }
        drop(permit);
    }

    async fn connect(&self, address: &str) -> Result<SendRequest<Full<Bytes>>, String> {
        let forbids = |to: std::net::SocketAddr| {
            CredentialSource::at(to.ip())
                .map(|_| "link-local addresses and metadata services are not called".to_owned())
        };
        let stream = weft_outbound::connect(address, forbids)
            .await
            .map_err(|why| why.to_string())?;
        stream.set_nodelay(true).map_err(|why| why.to_string())?;
        let stream: Box<dyn OutboundStream> = if self.servers.uses_tls {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let name = match self.servers.tls_server_name.as_str() {
                "" => host.trim_matches(['[', ']']),
                name => name,
            };
            let name = ServerName::try_from(name.to_owned()).map_err(|why| why.to_string())?;
            Box::new(
                self.tls()?
                    .connect(name, stream)
                    .await
                    .map_err(|why| format!("TLS handshake failed: {why}"))?,
            )
        } else {
            Box::new(stream)
        };
        let (sender, connection) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(|why| why.to_string())?;
        // The task's result can be ignored, because connection errors are also reported through `sender`.
        tokio::spawn(connection);
        Ok(sender)
    }

    fn tls(&self) -> Result<TlsConnector, String> {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(
            self.servers
                .ca_certificates
                .iter()
                .map(|der| CertificateDer::from(&der[..])),
        );
        let mut config = weft_outbound::tls_config(roots, self.client_identity())
            .map_err(|why| why.to_string())?;
        if self.servers.ca_certificates.is_empty() {
            let any = InsecureVerifier::new(config.crypto_provider());
            Arc::make_mut(&mut config)
                .dangerous()
                .set_certificate_verifier(Arc::new(any));
        }
        Ok(TlsConnector::from(config))
    }

    /// Loads the client certificate and key. Returns `None` if the files are not configured or cannot be read. Consul
    /// needs a client certificate only with `verify_incoming`, and then rejects the handshake itself.
    fn client_identity(&self) -> Option<ClientIdentity> {
        let (certificate, key) = self.identity.as_ref()?;
        let chain = CertificateDer::pem_file_iter(certificate)
            .ok()?
            .collect::<Result<_, _>>()
            .ok()?;
        Some((chain, PrivateKeyDer::from_pem_file(key).ok()?))
    }
}

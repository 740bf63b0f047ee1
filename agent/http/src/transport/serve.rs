//! Defines [`HttpServer`], which accepts connections on TCP, TLS and Unix sockets, limits their number, and shuts down
//! gracefully.
//!
//! Requests are parsed by hyper and handled by [`crate::router`].

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use weft_base::platform::DisconnectWatch;
use weft_catalog::revocation::MachineCertificate;

use super::head_timeout::{ClientTimeouts, RequestProgress, TimeoutStream};
use super::listener::HttpListener;
use crate::api::HttpApi;
use crate::config::{HttpApiConfig, HttpDependencies};
use crate::metrics::http::GaugeGuard;
use crate::overload::deferred_connection;
use crate::overload::deferred_connection::{RequestQueue, UNDEFERRED_PER_CLIENT};
use crate::router::{ApiRouter, ConnectionSource};
use crate::table;

/// Smallest buffer that hyper accepts.
const BUFFER_MIN_BYTES: usize = 8 * 1024;
/// Buffer size of an in-process connection, per direction.
const IN_PROCESS_BYTES: usize = 64 * 1024;
/// Grace period for connections to finish their requests when the server stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Grace period for a connection that was accepted just before shutdown to send its first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Ping interval on idle HTTP/2 connections. Also used as the timeout for the ping response.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Pause after a failed accept (too many open files), to avoid a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Consul's error message for too many connections from one client.
const TOO_MANY: &str =
    "Your IP is issuing too many concurrent connections, please rate limit your calls";

/// Error returned when the API fails to start.
#[derive(Debug, thiserror::Error)]
pub enum HttpStartError {
    #[error(
        "cannot listen on {address}: {cause}; is another agent running, or is ports.http taken? Choose another with -http-port or addresses.http"
    )]
    Bind {
        address: String,
        cause: std::io::Error,
    },
}

/// The running API.
#[derive(Debug)]
pub struct HttpServer {
    bound: Vec<SocketAddr>,
    tasks: TaskTracker,
    in_process: InProcessApi,
}

/// Handle for in-process access to the API, independent of the listeners.
#[derive(Clone)]
pub struct InProcessApi(Arc<ConnectionAcceptor>);

impl InProcessApi {
    /// Opens an in-process HTTP/1.1 connection, which is treated like a Unix socket connection.
    ///
    /// Returns an error message if the connection limit is reached.
    pub fn connect(&self) -> Result<tokio::io::DuplexStream, String> {
        let permit = self.0.acquire_permit(ConnectionSource::default())?;
        let (ours, theirs) = tokio::io::duplex(IN_PROCESS_BYTES);
        self.0.serve(permit, theirs, false);
        Ok(ours)
    }

    /// Attaches the diagnostics from which the API reports findings, for as long as the weak reference is alive. Must
    /// be called only once.
    pub fn attach_diagnostics(
        &self,
        diagnostics: std::sync::Weak<dyn crate::config::AgentDiagnostics>,
    ) {
        self.0.api.diagnostics.get_or_init(|| diagnostics);
    }

    /// Attaches a callback that reports the containers that the agent watches.
    pub fn attach_containers(&self, report: Box<dyn Fn() -> serde_json::Value + Send + Sync>) {
        self.0.api.containers.get_or_init(|| report);
    }

    /// Applies the revocation check of the HTTPS port to a client certificate that another port has verified. Returns
    /// `None` if the machine is already revoked. If not, returns a future that resolves when the machine is revoked.
    pub async fn admit_certificate(
        &self,
        certificate: &CertificateDer<'_>,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        let api = Arc::clone(&self.0.api);
        let machine = api.machine_certificate(certificate);
        if let Some(machine) = &machine
            && api.is_revoked(machine).await
        {
            log_revoked_client(machine, None);
            return None;
        }
        Some(async move {
            let Some(machine) = machine else {
                return std::future::pending().await;
            };
            api.until_revoked(&machine).await;
            log_revoked_client(&machine, None);
        })
    }

    /// Returns the metrics in the Prometheus text format, without checking an ACL token.
    pub async fn scrape_metrics(&self) -> hyper::Response<String> {
        crate::endpoints::agent::telemetry::scrape(&self.0.api).await
    }

    /// Replaces the limits and rates, for new connections and requests.
    pub fn set_limits(&self, limits: crate::HttpLimits, rates: crate::HttpRateLimits) {
        self.0.api.set_limits(limits, rates);
    }

    /// Replaces the name prefix and filter of the Consul-compatible metrics.
    pub fn set_naming(&self, naming: crate::ConsulMetricNaming) {
        self.0.api.set_naming(naming);
    }

    /// Handles a request that another agent forwards for one of its clients.
    pub async fn answer(
        &self,
        request: hyper::Request<weft_cluster::RelayBody>,
    ) -> hyper::Response<axum::body::Body> {
        let Ok(response) = self.0.router.answer_forwarded(request).await;
        response
    }
}

impl std::fmt::Debug for InProcessApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InProcess")
    }
}

impl HttpServer {
    /// Listens on all addresses in `config` and serves until `shutdown` is cancelled.
    ///
    /// Returns [`HttpStartError::Bind`] and closes all listeners if any address cannot be bound.
    pub async fn start(
        config: HttpApiConfig,
        deps: HttpDependencies,
        shutdown: CancellationToken,
    ) -> Result<Self, HttpStartError> {
        let mut listeners = Vec::new();
        for address in &config.addresses {
            let listener = HttpListener::bind(address).await;
            let cause_at = |cause| HttpStartError::Bind {
                address: format!("{address:?}"),
                cause,
            };
            listeners.push(listener.map_err(cause_at)?);
        }
        let bound = listeners.iter().filter_map(HttpListener::address).collect();
        let api = HttpApi::new(config, deps, table::routes(), shutdown);
        let tasks = TaskTracker::new();
        let acceptor = Arc::new(ConnectionAcceptor {
            router: ApiRouter::new(Arc::clone(&api)),
            api,
            tasks: tasks.clone(),
            clients: Mutex::default(),
        });
        for listener in listeners {
            acceptor.start(listener);
        }
        tasks.spawn(crate::metrics::push::run(Arc::clone(&acceptor.api)));
        tasks.close();
        let in_process = InProcessApi(acceptor);
        Ok(Self {
            bound,
            tasks,
            in_process,
        })
    }

    /// Returns a handle for in-process access to the API.
    #[must_use]
    pub fn in_process(&self) -> InProcessApi {
        self.in_process.clone()
    }

    /// Returns the bound TCP addresses, with the actual ports, in configuration order.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.bound
    }

    /// Waits until all listeners and connections have closed after shutdown.
    pub async fn stopped(self) {
        self.tasks.wait().await;
    }
}

/// Accepts connections and enforces the limits on their number.
struct ConnectionAcceptor {
    api: Arc<HttpApi>,
    router: ApiRouter,
    tasks: TaskTracker,
    clients: Mutex<ConnectionCounts>,
}

#[derive(Default)]
struct ConnectionCounts {
    total: usize,
    by_address: HashMap<IpAddr, ClientConnections>,
}

/// Connection counts for one client address.
#[derive(Default)]
struct ClientConnections {
    open: usize,
    /// Number of open connections that are currently deferred.
    deferred: usize,
}

impl ClientConnections {
    /// Marks the newest connection as deferred and returns `true` if the client has more than `UNDEFERRED_PER_CLIENT`
    /// active connections.
    fn try_defer(&mut self) -> bool {
        let has_many = self.open - self.deferred > UNDEFERRED_PER_CLIENT;
        self.deferred += usize::from(has_many);
        has_many
    }
}

/// Permit for an open connection; released when dropped.
struct ConnectionPermit {
    acceptor: Arc<ConnectionAcceptor>,
    source: ConnectionSource,
    _open: GaugeGuard,
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut clients = self.acceptor.clients.lock();
        clients.total -= 1;
        if let Some(client) = self.source.client
            && let Some(count) = clients.by_address.get_mut(&client)
        {
            count.open -= 1;
            if count.open == 0 {
                clients.by_address.remove(&client);
            }
        }
    }
}

impl ConnectionAcceptor {
    /// Spawns the accept loop for `listener`. This function is not async, so that the server code is compiled with this
    /// crate's optimization level instead of the caller's.
    fn start(self: &Arc<Self>, listener: HttpListener) {
        self.tasks.spawn(Arc::clone(self).accept_all(listener));
    }

    async fn accept_all(self: Arc<Self>, listener: HttpListener) {
        let stopping = self.api.stopping.clone();
        let address = listener.address();
        let is_loopback = address.is_some_and(|address| address.ip().is_loopback());
        loop {
            let accepted = tokio::select! {
                biased;
                () = stopping.cancelled() => return,
                accepted = self.accept(&listener, is_loopback) => accepted,
            };
            if let Err(error) = accepted {
                tracing::warn!(error = %error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }

    /// Accepts a connection. `is_loopback` is true if the listener is bound to a loopback address.
    async fn accept(
        self: &Arc<Self>,
        listener: &HttpListener,
        is_loopback: bool,
    ) -> std::io::Result<()> {
        match listener {
            HttpListener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                match self.acquire_permit(ConnectionSource::default()) {
                    Ok(permit) => self.serve(permit, stream, false),
                    Err(refusal) => self.refuse(stream, refusal),
                }
            }
            HttpListener::Tcp(listener, tls) => {
                let (stream, peer) = listener.accept().await?;
                let source = ConnectionSource {
                    client: Some(peer.ip()),
                    is_loopback,
                };
                match (self.acquire_permit(source), tls) {
                    (Ok(permit), None) if self.try_defer(peer.ip()) => {
                        self.serve_deferred(
                            permit,
                            stream,
                            peer.ip(),
                            Arc::clone(&listener.disconnects),
                        );
                    }
                    (Ok(permit), None) => self.serve(permit, TcpStream::from_std(stream)?, false),
                    (Ok(permit), Some(tls)) => {
                        self.serve_tls(permit, TcpStream::from_std(stream)?, peer, tls());
                    }
                    (Err(refusal), None) => self.refuse(TcpStream::from_std(stream)?, refusal),
                    // Close the connection without a response, because a TLS client could not read a plaintext error.
                    (Err(_), Some(_)) => {}
                }
            }
        }
        Ok(())
    }

    /// Acquires a permit for a connection. If a limit is reached, returns the error message for the client.
    fn acquire_permit(
        self: &Arc<Self>,
        source: ConnectionSource,
    ) -> Result<ConnectionPermit, String> {
        let limits = self.api.limits();
        let client = source.client;
        let mut clients = self.clients.lock();
        if clients.total >= limits.max_conns {
            self.api.metrics.count_refused("limits.http_max_conns");
            self.api
                .log_limit_reached("limits.http_max_conns", client, true);
            return Err(format!(
                "too many connections, limit {}: raise limits.http_max_conns",
                limits.max_conns
            ));
        }
        if let Some(client) = client {
            let count = clients.by_address.entry(client).or_default();
            if count.open >= limits.max_conns_per_client {
                self.api
                    .metrics
                    .count_refused("limits.http_max_conns_per_client");
                (self.api).log_limit_reached(
                    "limits.http_max_conns_per_client",
                    Some(client),
                    true,
                );
                let max = limits.max_conns_per_client;
                return Err(format!(
                    "{TOO_MANY} (limits.http_max_conns_per_client = {max})"
                ));
            }
            count.open += 1;
        }
        clients.total += 1;
        Ok(ConnectionPermit {
            acceptor: Arc::clone(self),
            source,
            _open: GaugeGuard::increment(&self.api.metrics.connections),
        })
    }

    fn refuse(&self, mut stream: impl AsyncWrite + Unpin + Send + 'static, text: String) {
        tracing::debug!(reason = %text, "connection refused");
        self.tasks.spawn(async move {
            let answer = format!(
                "HTTP/1.1 429 Too Many Requests\r\nContent-Type: text/plain\r\nRetry-After: \
                 1\r\nX-Weft-Reason: http.connections\r\nConnection: close\r\nContent-Length: \
                 {}\r\n\r\n{text}",
                text.len()
            );
            // An error means that the client has disconnected already.
            let _ = tokio::time::timeout(Duration::from_secs(1), async {
                stream.write_all(answer.as_bytes()).await?;
                stream.shutdown().await
            })
            .await;
        });
    }

    /// Counts a client's new connection as deferred if it may be part of a flood.
    fn try_defer(&self, client: IpAddr) -> bool {
        let writes = &self.api.writes;
        (writes.keys.is_flooded() || writes.catalog.is_flooded() || self.api.reads.is_any_flooded())
            && (self.clients.lock().by_address.get_mut(&client))
                .is_some_and(ClientConnections::try_defer)
    }

    fn serve_deferred(
        self: &Arc<Self>,
        permit: ConnectionPermit,
        stream: std::net::TcpStream,
        client: IpAddr,
        disconnects: Arc<DisconnectWatch>,
    ) {
        let acceptor = Arc::clone(self);
        self.tasks.spawn(async move {
            let api = &acceptor.api;
            let must_wait = |queue: RequestQueue<'_>| {
                let is_flooded = queue.is_flooded();
                if is_flooded {
                    api.log_deferred(client, queue);
                }
                is_flooded
            };
            let admitted = deferred_connection::admit(
                stream,
                &disconnects,
                &api.writes,
                &api.reads,
                must_wait,
            )
            .await;
            if let Some(count) = acceptor.clients.lock().by_address.get_mut(&client) {
                count.deferred -= 1;
            }
            match admitted.map(TcpStream::from_std) {
                Some(Ok(stream)) => acceptor.serve(permit, stream, false),
                Some(Err(error)) => tracing::warn!(error = %error, "cannot accept a connection"),
                None => {}
            }
        });
    }

    fn serve_tls(
        self: &Arc<Self>,
        permit: ConnectionPermit,
        stream: TcpStream,
        peer: SocketAddr,
        tls: Arc<rustls::ServerConfig>,
    ) {
        let acceptor = Arc::clone(self);
        self.tasks.spawn(async move {
            let handshake = tokio_rustls::TlsAcceptor::from(tls).accept(stream);
            match tokio::time::timeout(acceptor.api.limits().handshake_timeout, handshake).await {
                Ok(Ok(stream)) => {
                    let h2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
                    let chain = stream.get_ref().1.peer_certificates();
                    match chain.and_then(|chain| acceptor.api.machine_certificate(chain.first()?)) {
                        Some(certificate) => {
                            serve_machine(permit, Box::new(stream), h2, &certificate).await
                        }
                        None => acceptor.serve(permit, stream, h2),
                    }
                }
                Ok(Err(error)) => {
                    tracing::debug!(peer.addr = %peer, error = %error, "TLS handshake failed")
                }
                Err(_) => tracing::debug!(peer.addr = %peer, "TLS handshake took too long"),
            }
        });
    }

    fn serve(
        self: &Arc<Self>,
        permit: ConnectionPermit,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        h2: bool,
    ) {
        if h2 {
            self.tasks.spawn(serve_h2(permit, Box::new(stream)));
        } else {
            self.tasks.spawn(serve_h1(permit, stream));
        }
    }
}

/// Serves a client that presented a machine certificate, and closes the connection if that machine is revoked.
async fn serve_machine(
    permit: ConnectionPermit,
    stream: Box<tokio_rustls::server::TlsStream<TcpStream>>,
    h2: bool,
    certificate: &MachineCertificate,
) {
    let api = Arc::clone(&permit.acceptor.api);
    let client = permit.source.client;
    if !api.is_revoked(certificate).await {
        let served = async {
            if h2 {
                serve_h2(permit, stream).await;
            } else {
                serve_h1(permit, *stream).await;
            }
        };
        tokio::select! {
            biased;
            () = api.until_revoked(certificate) => {}
            () = served => return,
        }
    }
    log_revoked_client(certificate, client);
}

fn log_revoked_client(certificate: &MachineCertificate, client: Option<IpAddr>) {
    tracing::warn!(reason = "rpc.revoked", node.name = %certificate.node, peer.addr = client.map(tracing::field::display), "closed a connection with the certificate of a revoked machine");
}

/// Returns the request head size limit for hyper. The value is twice the configured limit, so that [`HttpApi`] can
/// reject most oversized heads with a reason id.
fn max_head_bytes(api: &HttpApi) -> usize {
    (2 * api.limits().max_header_bytes).max(BUFFER_MIN_BYTES)
}

fn client_timeouts(api: &HttpApi) -> ClientTimeouts {
    ClientTimeouts {
        head: api.limits().header_timeout,
        stall: api.limits().stall_timeout,
    }
}

async fn serve_h1(
    permit: ConnectionPermit,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) {
    let api = &permit.acceptor.api;
    let router = permit.acceptor.router.for_connection(permit.source);
    // Use a child token, because the token is polled on every request and threads would contend for the lock of a
    // shared token.
    let stopping = api.stopping.child_token();
    let head_max = max_head_bytes(api);
    let answering = RequestProgress::default();
    let first = Arc::new(Notify::new());
    let received = Arc::clone(&first);
    let stream = TimeoutStream::new(stream, answering.clone(), client_timeouts(api));
    let progress = answering.clone();
    let last_backlog = &Mutex::new(None);
    let service = service_fn(move |request| {
        let guard = answering.begin();
        received.notify_one();
        let backlog = api.reads.of_request(&request);
        *last_backlog.lock() = backlog;
        let response = router.answer(request);
        async move {
            let response = pin!(async {
                if guard.has_to_yield() {
                    tokio::task::yield_now().await;
                }
                response.await
            });
            match backlog {
                Some(backlog) => backlog.track(response, is_successful_response).await,
                None => response.await,
            }
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .max_buf_size(head_max)
        .max_header_size(head_max)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let draining = async {
        stopping.cancelled().await;
        // Wait briefly for the first request, which may already be in transit. On shutdown, hyper immediately closes a
        // connection that has not received a request.
        let _ = tokio::time::timeout(FIRST_REQUEST_TIMEOUT, first.notified()).await;
    };
    let result = tokio::select! {
        biased;
        result = progress.scope(connection.as_mut()) => result,
        () = draining => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(DRAIN_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    if let (Err(_), Some(backlog)) = (&result, *last_backlog.lock()) {
        backlog.count_abandoned();
    }
    log_end(result);
}

/// Returns `true` if the request produced a response other than a server error.
fn is_successful_response<B, E>(result: &Result<http::Response<B>, E>) -> bool {
    result
        .as_ref()
        .is_ok_and(|response| !response.status().is_server_error())
}

/// Creates the HTTP/2 connection builder. `head_max` is the maximum size of a request's headers in bytes.
fn h2_builder(head_max: usize) -> http2::Builder<TokioExecutor> {
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL)
        .max_header_list_size(u32::try_from(head_max).unwrap_or(u32::MAX));
    builder
}

/// Serves an HTTP/2 connection. The stream is boxed, so that the HTTP/2 code is compiled only once for all listener
/// types.
async fn serve_h2(permit: ConnectionPermit, stream: Box<dyn weft_client::ServerStream>) {
    let api = &permit.acceptor.api;
    let router = permit.acceptor.router.for_connection(permit.source);
    let stopping = api.stopping.clone();
    let head_max = max_head_bytes(api);
    let stream = TimeoutStream::preface(stream, client_timeouts(api));
    let service = service_fn(move |request| router.answer(request));
    let connection = h2_builder(head_max).serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stopping.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::time::timeout(DRAIN_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
    };
    log_end(result);
    drop(permit);
}

fn log_end(result: hyper::Result<()>) {
    if let Err(error) = result {
        tracing::debug!(error = %error, "connection ended early");
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    /// Type of a PING frame (RFC 9113 §6.7).
    const PING: u8 = 6;

    #[tokio::test(start_paused = true)]
    async fn http2_client_is_disconnected_on_ping_timeout() {
        let (ours, mut theirs) = tokio::io::duplex(4_096);
        let service = service_fn(|_: http::Request<hyper::body::Incoming>| async {
            Ok::<_, std::convert::Infallible>(http::Response::new(String::new()))
        });
        let connection = h2_builder(16 * 1024).serve_connection(TokioIo::new(ours), service);
        theirs
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
            .await
            .unwrap();
        let ended = tokio::time::timeout(PING_INTERVAL * 3, connection).await;
        assert!(ended.expect("it is still open").is_err());
        let mut frames = Vec::new();
        theirs.read_to_end(&mut frames).await.unwrap();
        let mut kinds = Vec::new();
        let mut rest = frames.as_slice();
        while let [a, b, c, kind, ..] = *rest {
            kinds.push(kind);
            rest = &rest[9 + u32::from_be_bytes([0, a, b, c]) as usize..];
        }
        assert!(kinds.contains(&PING), "{kinds:?}");
    }
}

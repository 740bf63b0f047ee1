//! A shard's pools of reusable outbound connections.

mod backend;
mod configured;
mod idle;
mod idle_period;
pub(super) mod pinned;
pub(super) mod tunnels;

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use self::configured::ConfiguredEndpoints;
use self::idle::{Http2Pool, IdleConnections, close_spare, find_open};
use self::idle_period::IdlePeriod;
use self::pinned::{ConnectionPin, PinRegistry};
use self::tunnels::{TunnelKey, TunnelPool};
use super::context::ShardContext;
use super::http::HttpTransport;
use super::{NO_PORT, RefusalCause};
use crate::balance::Endpoint;
use crate::config::{MeshService, TcpOrUnixAddress, UpstreamTarget};
use crate::http::exchange::{ExchangeOutcome, HttpConnection};
use crate::http::http2::Http2Connection;
use crate::tls::handshake::{self, AuthenticatedStream};
use crate::tls::{BackendTlsStream, DirectTlsStream};
use crate::tunnel::{Tunnel, TunnelSide};
use crate::wire::{ResetReason, TunnelVersion};

/// Maximum size of the set of applications known to respond with HTTP.
const HTTP_APPLICATIONS_MAX: usize = 1_024;

/// An application that closes a connection within this time is assumed not to have processed the request.
const IMMEDIATE_CLOSE_WINDOW: Duration = Duration::from_secs(1);

/// Reason id: timed out while waiting for another task's handshake.
pub(super) const WAITED: &str = "proxy.connect_waited";

/// A connection to an endpoint.
pub(super) enum UpstreamConnection {
    Tunnel(Tunnel),
    Direct(Box<DirectTlsStream<TcpStream>>),
    SameNode(Arc<MeshService>),
    /// A plaintext connection to a pod port that has no proxy.
    Plaintext(TcpStream),
    /// A gateway's TLS connection to the application of a backend.
    BackendTls(Box<BackendTlsStream>),
}

/// Identifies the HTTP connections that a request may use.
#[derive(Clone, Copy)]
pub(super) enum PoolKey<'a> {
    /// Plaintext connections to an application.
    Application(&'a TcpOrUnixAddress),
    Pod(PodConnectionKey),
    /// TLS connections to another proxy or to an external instance.
    Upstream(&'a TunnelKey),
}

/// Pool key for connections to a pod's application. Includes the caller's address, because the application sees it as
/// the connection's source.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct PodConnectionKey {
    caller: IpAddr,
    application: SocketAddr,
}

impl<'a> PoolKey<'a> {
    /// Returns the pool key for an application. `source` is the caller address to present to the application, if any.
    pub(super) const fn of_application(
        address: &'a TcpOrUnixAddress,
        source: Option<IpAddr>,
    ) -> Self {
        match (address, source) {
            (&TcpOrUnixAddress::Tcp(application), Some(caller)) => Self::Pod(PodConnectionKey {
                caller,
                application,
            }),
            _ => Self::Application(address),
        }
    }
}

/// A connection for one request.
pub(super) struct PooledConnection {
    pub(super) connection: HttpConnection<HttpTransport>,
    /// True if the connection was idle in a pool, so the peer may have just closed it.
    pub(super) was_idle: bool,
    /// The current idle period, or `None` if the connection has never been pooled.
    idle_period: Option<IdlePeriod>,
    /// Set if the connection has carried a login. If `None`, any client may reuse the connection.
    pub(super) pin: Option<Box<ConnectionPin>>,
}

impl From<HttpTransport> for PooledConnection {
    fn from(transport: HttpTransport) -> Self {
        Self {
            connection: HttpConnection::new(transport),
            was_idle: false,
            idle_period: None,
            pin: None,
        }
    }
}

/// Pools of tunnels to other proxies, and of HTTP connections to proxies and applications.
pub(super) struct ConnectionPools {
    context: Rc<ShardContext>,
    tunnels: RefCell<TunnelPool>,
    /// The endpoints in the current configuration. Pooled connections to any other endpoint are closed.
    configured: RefCell<ConfiguredEndpoints>,
    application_http1: RefCell<IdleConnections<TcpOrUnixAddress>>,
    application_http2: Http2Pool<TcpOrUnixAddress>,
    pod_http1: RefCell<IdleConnections<PodConnectionKey>>,
    pod_http2: Http2Pool<PodConnectionKey>,
    upstream_http1: RefCell<IdleConnections<TunnelKey>>,
    upstream_http2: Http2Pool<TunnelKey>,
    /// Applications that have responded to an HTTP/1 request.
    http_applications: RefCell<HashSet<TcpOrUnixAddress>>,
    pub(super) pins: PinRegistry,
}

impl ConnectionPools {
    pub(super) fn new(context: Rc<ShardContext>) -> Self {
        Self {
            context,
            tunnels: RefCell::default(),
            configured: RefCell::default(),
            application_http1: RefCell::default(),
            application_http2: RefCell::default(),
            pod_http1: RefCell::default(),
            pod_http2: RefCell::default(),
            upstream_http1: RefCell::default(),
            upstream_http2: RefCell::default(),
            http_applications: RefCell::default(),
            pins: PinRegistry::default(),
        }
    }

    /// Returns an idle HTTP/1 connection, or else an HTTP/2 connection with capacity for a request. Idle connections
    /// are skipped if `needs_new` is set.
    pub(super) async fn take(
        &self,
        key: PoolKey<'_>,
        needs_new: bool,
        uses_http2: bool,
    ) -> Option<PooledConnection> {
        let idle = match key {
            _ if needs_new => None,
            PoolKey::Application(key) => IdleConnections::take(&self.application_http1, key).await,
            PoolKey::Pod(key) => IdleConnections::take(&self.pod_http1, &key).await,
            PoolKey::Upstream(key) => IdleConnections::take(&self.upstream_http1, key).await,
        };
        if let Some((connection, period)) = idle {
            return Some(PooledConnection {
                connection,
                was_idle: true,
                idle_period: Some(period),
                pin: None,
            });
        }
        let open = match key {
            _ if !uses_http2 => None,
            PoolKey::Application(key) => find_open(&self.application_http2, key).await,
            PoolKey::Pod(key) => find_open(&self.pod_http2, &key).await,
            PoolKey::Upstream(key) => find_open(&self.upstream_http2, key).await,
        };
        open.map(|open| HttpTransport::Http2(open.connection()).into())
    }

    /// Returns `true` if the application might close its idle HTTP/1 connections while a request is being written.
    pub(super) fn may_close_idle(&self, key: PoolKey<'_>) -> bool {
        let period = match key {
            PoolKey::Application(key) => self.application_http1.borrow().newest_period(key),
            PoolKey::Pod(key) => self.pod_http1.borrow().newest_period(&key),
            PoolKey::Upstream(_) => None,
        };
        period.is_some_and(|period| period.may_end_unannounced(Instant::now()))
    }

    /// Like [`Self::keep`], but starts a new idle period after a completed response. `configured` is the service's
    /// `local_keep_alive_timeout_ms`.
    pub(super) fn keep_after_response(
        &self,
        key: PoolKey<'_>,
        mut used: PooledConnection,
        done: &ExchangeOutcome,
        configured: Option<Duration>,
    ) {
        let now = Instant::now();
        let period = IdlePeriod::after_response(key, &used, done, configured, now);
        if !period.has_expired(now) {
            used.idle_period = Some(period);
            self.keep(key, used);
        }
    }

    /// Stores a connection for reuse. A pinned connection is returned to its client instead of the shared pool.
    pub(super) fn keep(&self, key: PoolKey<'_>, used: PooledConnection) {
        let PooledConnection {
            connection,
            idle_period,
            pin,
            ..
        } = used;
        let period = idle_period.unwrap_or_else(|| IdlePeriod::of_unused(Instant::now()));
        if let Some(pin) = pin {
            return pin.keep(connection, period);
        }
        match key {
            PoolKey::Application(key) => self
                .application_http1
                .borrow_mut()
                .put(key, connection, period),
            PoolKey::Pod(key) => self.pod_http1.borrow_mut().put(&key, connection, period),
            PoolKey::Upstream(key) => self
                .upstream_http1
                .borrow_mut()
                .put(key, connection, period),
        }
    }

    /// Adds a new HTTP/2 connection to the pool, and returns a handle for the first request.
    pub(super) fn share_http2(&self, key: PoolKey<'_>, open: Http2Connection) -> PooledConnection {
        let transport = HttpTransport::Http2(open.connection());
        match key {
            PoolKey::Application(key) => self
                .application_http2
                .borrow_mut()
                .entry(key.clone())
                .or_default()
                .push(open),
            PoolKey::Pod(key) => self
                .pod_http2
                .borrow_mut()
                .entry(key)
                .or_default()
                .push(open),
            PoolKey::Upstream(key) => self
                .upstream_http2
                .borrow_mut()
                .entry(key.clone())
                .or_default()
                .push(open),
        }
        transport.into()
    }

    /// Drains tunnels to endpoints that were removed from the configuration.
    pub(super) fn follow_config(&self) {
        *self.configured.borrow_mut() = ConfiguredEndpoints::of(&self.context.config());
        self.sweep_tunnels();
    }

    /// Closes connections that have been idle for too long, and connections to removed endpoints.
    pub(super) fn check_timeouts(&self) {
        for tunnel in self.sweep_tunnels() {
            tunnel.check_timeouts(0);
        }
        self.pins.sweep();
        let now = Instant::now();
        let configured = self.configured.borrow();
        self.application_http1.borrow_mut().sweep(now, |_| true);
        self.upstream_http1
            .borrow_mut()
            .sweep(now, |key| configured.contains(key));
        self.upstream_http2
            .borrow_mut()
            .retain(|key, _| configured.contains(key));
        self.pod_http1.borrow_mut().sweep(now, |_| true);
        // Pod callers are often short-lived, so do not keep unused connections for them.
        self.pod_http2
            .borrow_mut()
            .retain(|_, open| !open.iter().all(Http2Connection::is_unused));
        close_spare(&self.pod_http2);
        close_spare(&self.application_http2);
        close_spare(&self.upstream_http2);
    }

    fn sweep_tunnels(&self) -> Vec<Tunnel> {
        let configured = self.configured.borrow();
        self.tunnels
            .borrow_mut()
            .sweep(|key| configured.outage_timeout(key))
    }

    /// Drains all tunnels, so that each closes after its last stream.
    pub(super) fn drain(&self) {
        for tunnel in self.tunnels.borrow().tunnels() {
            tunnel.drain(ResetReason::Drained);
        }
    }

    /// Returns `true` if the endpoint is known not to support tunnels.
    pub(super) fn lacks_tunnels(&self, target: &UpstreamTarget, endpoint: &Endpoint) -> bool {
        self.tunnels
            .borrow()
            .is_plain(&TunnelKey::new(target, endpoint))
    }

    /// Returns an existing tunnel to the endpoint, or opens a new connection with the timeout `limit`.
    pub(super) async fn connect_endpoint(
        &self,
        service: &MeshService,
        target: &UpstreamTarget,
        endpoint: &Endpoint,
        limit: Duration,
    ) -> Result<UpstreamConnection, RefusalCause> {
        if let Some(here) = self.context.service_here(endpoint) {
            return Ok(UpstreamConnection::SameNode(here));
        }
        if let Some((client, name)) = target.backend.as_ref().and_then(|one| one.tls.as_ref()) {
            let connecting = Box::pin(backend::connect(service, target, endpoint, client, name));
            let late = |_| Err(RefusalCause::new("proxy.connect_timeout"));
            let connected = timeout(limit, connecting).await.unwrap_or_else(late);
            return connected.map(UpstreamConnection::BackendTls);
        }
        if endpoint.is_plaintext {
            return connect_plaintext(service, endpoint.address, limit).await;
        }
        let key = TunnelKey::new(target, endpoint);
        if let Some(tunnel) = self.tunnels.borrow().get(&key) {
            return Ok(UpstreamConnection::Tunnel(tunnel));
        }
        let turn = self.tunnels.borrow_mut().handshake_semaphore(&key);
        let dials = Cell::new(false);
        let is_reached = Cell::new(false);
        let dialing = async {
            let permit = match turn {
                // The semaphore is never closed.
                Some(turn) => turn.acquire_owned().await.ok(),
                None => None,
            };
            // The previous holder of the permit may have opened a tunnel.
            if permit.is_some()
                && let Some(tunnel) = self.tunnels.borrow().get(&key)
            {
                return Ok(UpstreamConnection::Tunnel(tunnel));
            }
            dials.set(true);
            let begun = self.context.clock.monotonic();
            if let Some(hop) = &endpoint.behind {
                hop.begin_connection(begun);
            }
            let connection = handshake(service, target, endpoint, &is_reached).await?;
            let now = self.context.clock.monotonic();
            endpoint
                .state
                .record_connection(now.saturating_sub(begun), now);
            let knows_ports = matches!(connection, AuthenticatedStream::Tunnel(_, version) if version >= TunnelVersion::Ports);
            if target.port.is_some() && !knows_ports {
                // The peer would connect the stream to the default port.
                let detail = "the instance's proxy does not support named ports: upgrade it, or call the default port";
                return Err(RefusalCause::with(NO_PORT, &detail));
            }
            let (records, version) = match connection {
                AuthenticatedStream::Tunnel(records, version) => (*records, version),
                AuthenticatedStream::Plain(stream) => {
                    self.tunnels.borrow_mut().store_result(&key, None, permit);
                    return Ok(UpstreamConnection::Direct(stream));
                }
            };
            let (tunnel, driver) =
                Tunnel::new(records, TunnelSide::Opener, self.context.tick.clone());
            tunnel.set_version(version);
            if let Some(port) = &target.port {
                tunnel.call_port(port.clone());
            }
            tokio::task::spawn_local(driver.with_socket(|records| records.io()));
            tracing::debug!(
                service.name = %service.name,
                service.target = %target.service,
                peer.addr = %endpoint.address,
                "tunnel opened"
            );
            self.tunnels
                .borrow_mut()
                .store_result(&key, Some(tunnel.clone()), permit);
            Ok(UpstreamConnection::Tunnel(tunnel))
        };
        let dialed = timeout(limit, dialing).await;
        if let Some(hop) = endpoint.behind.as_ref().filter(|_| dials.get()) {
            let now = self.context.clock.monotonic();
            match (&dialed, is_reached.get()) {
                (Ok(Ok(_)), _) => hop.record_reached(),
                (_, true) => hop.record_unanswered(now),
                (_, false) => hop.record_unreachable(now),
            }
        }
        dialed.unwrap_or_else(|_| {
            Err(RefusalCause::new(if dials.get() {
                "proxy.connect_timeout"
            } else {
                WAITED
            }))
        })
    }

    /// Records that an application has responded to an HTTP/1 request.
    pub(super) fn record_http_response(&self, application: &TcpOrUnixAddress) {
        let mut http_applications = self.http_applications.borrow_mut();
        if !http_applications.contains(application) {
            if http_applications.len() >= HTTP_APPLICATIONS_MAX {
                http_applications.clear();
            }
            http_applications.insert(application.clone());
        }
    }

    /// Returns `true` if a close without a response could be due to a protocol mismatch. `since` is the time at which
    /// the request was sent, and is only set for new connections.
    pub(super) fn may_be_protocol_mismatch(
        &self,
        application: &TcpOrUnixAddress,
        since: Option<Duration>,
    ) -> bool {
        let took = since.map(|since| self.context.clock.monotonic().saturating_sub(since));
        took.is_some_and(|took| took < IMMEDIATE_CLOSE_WINDOW)
            && !self.http_applications.borrow().contains(application)
    }
}

async fn connect_plaintext(
    service: &MeshService,
    to: SocketAddr,
    limit: Duration,
) -> Result<UpstreamConnection, RefusalCause> {
    match timeout(limit, service.connect(to)).await {
        Ok(Ok(stream)) => Ok(UpstreamConnection::Plaintext(stream)),
        Ok(Err(error)) => Err(super::egress::outside_failure(to, &error)),
        Err(_) => Err(RefusalCause::new("proxy.connect_timeout")),
    }
}

/// Connects to an endpoint and performs the TLS handshake. Sets `is_reached` once the TCP connection is established.
async fn handshake(
    service: &MeshService,
    target: &UpstreamTarget,
    endpoint: &Endpoint,
    is_reached: &Cell<bool>,
) -> Result<AuthenticatedStream<TcpStream>, RefusalCause> {
    let address = endpoint.address;
    let stream = service.connect_to_proxy(address).await;
    let stream = stream.map_err(|error| {
        RefusalCause::unreachable("proxy.connect", &TcpOrUnixAddress::Tcp(address), &error)
    })?;
    is_reached.set(true);
    let _ = stream.set_nodelay(true);
    let name = target.server_name_of(endpoint);
    let connecting = handshake::connect(target.client.clone(), name, stream);
    connecting
        .await
        .map_err(|error| RefusalCause::of_tls(&error))
}

//! A shard: one worker thread with its own listeners, tunnels, metrics and random number generator.
//!
//! A new configuration applies to open connections, too. If the intentions now deny a caller, or its certificate was
//! revoked, its connections are reset at once. With HTTP a connection stays open while any request of the caller could
//! be allowed, since each request is authorized. A connection whose service or upstream was removed may continue for
//! the drain period (`drain`).
//!
//! Owns: the listening sockets, open connections, and their end when the configuration changes.
//! Never: shares state with other shards, except the configuration and the load of endpoints in it. Each connection is
//! a task of its own; a panic in it ends only that connection.

mod acme_check;
mod captured;
mod drain;
mod egress;
mod external;
mod gateway;
mod http;
mod inbound;
mod listen;
mod observability;
mod outbound;
mod passthrough;
mod pool;
mod ports;
mod records;
mod terminating;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::fmt::Display;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rustls_pki_types::CertificateDer;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use weft_catalog::intention::{CallingService, IntentionDecision};
use weft_identity::ca::{MeshVerifier, PeerRole as PeerSide, RefusalReason, SpiffeId};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use self::drain::{DRAIN_SECONDS, DrainPeriod, OutgoingConnection};
pub use self::listen::ListenerFailure;
use self::listen::ShardListeners;
use self::pool::{SharedTunnelPool, TunnelKey, TunnelPool};
pub(crate) use self::ports::SharedPorts;
use crate::balance::{Endpoint, RoundRobinCursor};
use crate::config::{
    ConcurrencyLimit, MeshService, NO_INTENTIONS, RunningConfig, TcpOrUnixAddress,
};
use crate::jwt::VerifiedTokenCache;
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::telemetry::{ProxyMetrics, ServicePair};
use crate::observe::writer::ObservationWriter;
use crate::relay::RelayHandle;
use crate::task::spawn_runtime;
use crate::tls::ProxyTls;
use crate::tunnel::{ShardClock, Tunnel};
use crate::wire::ResetReason;

/// Interval at which idle connections and closed tunnels are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Maximum number of refusals logged per second; all are counted.
const REFUSALS_LOGGED_PER_SECOND: u32 = 20;
/// Maximum number of concurrent TLS handshakes of a shard.
const HANDSHAKES_MAX: u32 = 1_024;
/// Maximum number of tunnels from one calling service to one service of a shard.
const TUNNELS_OF_A_CALLER_MAX: usize = 256;
/// Reason id: the called application has no port of that name, or its proxy does not support named ports.
const NO_PORT: &str = "proxy.no_port";
/// Maximum number of requests of a shard that wait for new keys to verify their tokens.
const WAITING_FOR_KEYS_MAX: u32 = 256;
/// Maximum number of queued orders for a shard.
const ORDERS_MAX: usize = 64;

/// Why a connection was refused or could not be established.
#[derive(Debug)]
struct RefusalCause {
    reason: &'static str,
    detail: String,
    /// The intentions' decision, if that is the cause.
    decision: Option<Box<IntentionDecision>>,
}

impl RefusalCause {
    const fn new(reason: &'static str) -> Self {
        Self {
            reason,
            detail: String::new(),
            decision: None,
        }
    }

    fn with(reason: &'static str, detail: &impl Display) -> Self {
        Self {
            reason,
            detail: detail.to_string(),
            decision: None,
        }
    }

    /// The intentions deny a connection.
    fn denied(decision: IntentionDecision) -> Self {
        Self {
            reason: decision.reason,
            detail: records::denial(&decision),
            decision: Some(Box::new(decision)),
        }
    }

    /// Nothing accepts connections at `address`. People often run an application in a container and expect this proxy
    /// to reach it by a loopback address.
    fn unreachable(reason: &'static str, address: &TcpOrUnixAddress, why: &dyn Display) -> Self {
        let detail = match address {
            TcpOrUnixAddress::Tcp(at) if at.ip().is_loopback() => format!(
                "{address}: {why} (in a container, {} is the container itself, not this machine)",
                at.ip()
            ),
            _ => format!("{address}: {why}"),
        };
        Self::with(reason, &detail)
    }

    /// The service has no port named `name`.
    fn no_port(name: Option<&str>) -> Self {
        let detail = format!(
            "the service has no port named {:?}",
            name.unwrap_or_default()
        );
        Self::with(NO_PORT, &detail)
    }

    /// Reason that is sent to the peer.
    fn reset_reason(&self) -> ResetReason {
        match self.reason {
            "proxy.limit" => ResetReason::Limit,
            "proxy.no_application" | external::TLS_FAILED => ResetReason::NoApplication,
            NO_PORT => ResetReason::NoPort,
            NO_INTENTIONS => ResetReason::NoIntentions,
            "proxy.identity" => ResetReason::Identity,
            _ => ResetReason::Denied,
        }
    }
}

/// Messages to a shard.
enum ShardCommand {
    /// Applies a configuration. The answer lists the listeners that could not be opened.
    Apply(Arc<RunningConfig>, oneshot::Sender<Vec<ListenerFailure>>),
    /// Returns the shard's metrics.
    Count(oneshot::Sender<ProxyMetrics>),
    /// Stops listening, and ends with the last open connection, at the latest after this time. Requests in progress
    /// have [`DRAIN_SECONDS`](drain::DRAIN_SECONDS) in any case.
    Drain(Duration),
    /// Returns handles of the listening sockets.
    Lend(oneshot::Sender<Vec<PassedListener>>),
    /// Like `Drain` without a time limit: another process accepts connections on the same sockets.
    Retire,
}

/// A listening socket that is passed to another process.
#[derive(Debug)]
pub struct PassedListener {
    /// Address on which the socket listens.
    pub address: TcpOrUnixAddress,
    pub socket: OwnedFd,
}

/// Handle of a running shard.
pub struct ShardHandle {
    orders: mpsc::Sender<ShardCommand>,
    thread: std::thread::JoinHandle<()>,
    /// Last known metrics; final once the thread has ended.
    last: Arc<Mutex<ProxyMetrics>>,
}

/// An incoming connection that a configuration change may end.
enum IncomingHandle {
    Tunnel(Tunnel),
    Relay(Weak<RelayHandle>),
    /// An HTTP connection; the task that reads its requests enforces the idle timeout.
    Requests(Weak<RelayHandle>),
}

impl IncomingHandle {
    /// Ends the connection at the end of the drain period.
    fn expire(&self) {
        match self {
            Self::Tunnel(tunnel) => tunnel.expire(),
            Self::Relay(life) | Self::Requests(life) => {
                if let Some(life) = life.upgrade() {
                    life.stop(ResetReason::Drained);
                }
            }
        }
    }
}

/// An open connection to a service of this node.
struct IncomingConnection {
    /// Id of the proxy's registration.
    service: Arc<str>,
    caller: Rc<AuthenticatedCaller>,
    what: IncomingHandle,
    /// How long the called service has been missing from the configuration.
    absence: DrainPeriod,
}

/// An authenticated caller.
struct AuthenticatedCaller {
    id: SpiffeId,
    /// The peered cluster that it belongs to; `None`: the local one.
    peer: Option<Arc<str>>,
    /// Certificate chain; empty for a service of this node, whose key the proxy holds itself.
    chain: Vec<CertificateDer<'static>>,
    proven: UnixMillis,
    /// End of the certificate's validity, in seconds of Unix time. After it, further streams and HTTP requests on an
    /// open connection are refused.
    not_after: i64,
    /// Value of `x-forwarded-client-cert` for the application, with HTTP.
    forwarded: Option<String>,
    /// Address of the caller's proxy; `None`: the caller is a service of this node.
    address: Option<SocketAddr>,
}

impl AuthenticatedCaller {
    const fn here(id: SpiffeId) -> Self {
        Self {
            id,
            peer: None,
            chain: Vec::new(),
            proven: UnixMillis(0),
            not_after: i64::MAX,
            forwarded: None,
            address: None,
        }
    }

    /// The caller as intentions name it. Agents and gateways have no name, and an empty one is denied.
    fn service(&self) -> CallingService<'_> {
        CallingService {
            service: self.id.service_name().unwrap_or_default(),
            peer: self.peer.as_deref().unwrap_or_default(),
        }
    }
}

/// State that all tasks of the thread share.
struct ProxyShard {
    /// For tasks that continue after the connection that has started them.
    itself: Weak<Self>,
    clock: Arc<dyn Clock>,
    verifier: MeshVerifier,
    config: RefCell<Arc<RunningConfig>>,
    pool: SharedTunnelPool,
    tick: ShardClock,
    rng: RefCell<SmallRng>,
    cursors: RefCell<HashMap<Arc<str>, RoundRobinCursor>>,
    telemetry: RefCell<ProxyMetrics>,
    /// Keys of all endpoints in the current configuration; tunnels with other keys are closed.
    current: RefCell<HashSet<TunnelKey>>,
    handshakes: Cell<u32>,
    /// Open connections to services of this node, which a new configuration may end.
    watched: RefCell<Vec<IncomingConnection>>,
    /// Open connections of local applications to their upstreams.
    calls: RefCell<Vec<OutgoingConnection>>,
    refusals_logged: Cell<(u32, u32)>,
    observed: ObservationWriter,
    /// Open connections without a client certificate (permissive mode), by service.
    plaintext_connections: RefCell<Vec<(Arc<str>, Weak<RelayHandle>)>>,
    /// Number of captured connections that wait for an upstream.
    captured: Cell<u32>,
    /// Number of connections to mesh gateways that wait for a route. Anyone can open these, so they have a limit of their
    /// own.
    unrouted: Cell<u32>,
    /// Tokens of requests that were verified.
    tokens: RefCell<VerifiedTokenCache>,
    /// Limit of requests that wait for the keys of their tokens.
    waiting_for_keys: ConcurrencyLimit,
    /// Notified when the configuration changes.
    config_changed: Notify,
    /// Cancelled when the shard drains: clients should close their connections.
    leaving: CancellationToken,
    /// Cloned by the task of each connection; the count shows when all have ended.
    connections: Rc<()>,
    /// Cloned while a request is processed.
    requests_in_progress: Rc<()>,
    /// Limit of requests that are copied to another service.
    copies: ConcurrencyLimit,
    /// Idle connections to applications and to other proxies, for further requests.
    local_h1_pool: RefCell<http::IdleConnections<TcpOrUnixAddress>>,
    local_h2_pool: http::Http2Pool<TcpOrUnixAddress>,
    /// Applications that have answered an HTTP/1 request.
    answering: RefCell<HashSet<TcpOrUnixAddress>>,
    upstream_h1_pool: RefCell<http::IdleConnections<TunnelKey>>,
    upstream_h2_pool: http::Http2Pool<TunnelKey>,
}

impl ShardHandle {
    /// Starts shard `number` of a proxy. Only shard 0 listens on Unix sockets.
    ///
    /// # Errors
    /// The system provides no thread or no event queue.
    pub fn start(
        number: usize,
        tls: &ProxyTls,
        clock: Arc<dyn Clock>,
        seed: u64,
    ) -> std::io::Result<Self> {
        Self::start_with(
            number,
            tls,
            clock,
            seed,
            (SharedPorts::default(), Vec::new()),
            None,
        )
    }

    /// Like [`ShardHandle::start`], with `ports` that all shards of the process share. Sockets in `given` are used
    /// instead of new ones for the same address. Records of failures are sent to `outbox`; `None`: there are none.
    ///
    /// # Errors
    /// The system provides no thread or no event queue.
    pub(crate) fn start_with(
        number: usize,
        tls: &ProxyTls,
        clock: Arc<dyn Clock>,
        seed: u64,
        (ports, given): (SharedPorts, Vec<PassedListener>),
        outbox: Option<Arc<LineQueue>>,
    ) -> std::io::Result<Self> {
        let (orders, inbox) = mpsc::channel(ORDERS_MAX);
        let verifier = tls.callers();
        let last = Arc::new(Mutex::default());
        let its_last = last.clone();
        let thread = spawn_runtime(format!("proxy-{number}"), move |runtime| {
            let shard = Rc::new_cyclic(|itself| ProxyShard {
                itself: itself.clone(),
                clock,
                verifier,
                config: RefCell::default(),
                pool: Rc::new(RefCell::new(TunnelPool::default())),
                tick: Rc::new(Cell::new(0)),
                rng: RefCell::new(SmallRng::seed_from_u64(seed ^ number as u64)),
                cursors: RefCell::default(),
                telemetry: RefCell::default(),
                current: RefCell::default(),
                handshakes: Cell::default(),
                watched: RefCell::default(),
                calls: RefCell::default(),
                refusals_logged: Cell::default(),
                observed: ObservationWriter::new(outbox),
                plaintext_connections: RefCell::default(),
                captured: Cell::default(),
                unrouted: Cell::default(),
                tokens: RefCell::default(),
                waiting_for_keys: ConcurrencyLimit::new(WAITING_FOR_KEYS_MAX),
                config_changed: Notify::new(),
                leaving: CancellationToken::new(),
                connections: Rc::default(),
                requests_in_progress: Rc::default(),
                copies: ConcurrencyLimit::new(http::COPIES_MAX),
                local_h1_pool: RefCell::default(),
                local_h2_pool: RefCell::default(),
                answering: RefCell::default(),
                upstream_h1_pool: RefCell::default(),
                upstream_h2_pool: RefCell::default(),
            });
            let running = shard.clone().run(number == 0, (ports, given), inbox);
            runtime.block_on(running);
            // This ends the remaining connections, which are counted then.
            drop(runtime);
            *its_last.lock() = shard.telemetry.take();
        })?;
        Ok(Self {
            orders,
            thread,
            last,
        })
    }

    /// Applies `config`. Returns the listeners that could not be opened; everything else takes effect.
    pub async fn apply(&self, config: Arc<RunningConfig>) -> Vec<ListenerFailure> {
        let (answer, answered) = oneshot::channel();
        let gone = || {
            vec![ListenerFailure {
                proxy: "".into(),
                detail: "the shard has ended".to_owned(),
            }]
        };
        if self
            .orders
            .send(ShardCommand::Apply(config, answer))
            .await
            .is_err()
        {
            return gone();
        }
        answered.await.unwrap_or_else(|_| gone())
    }

    /// The shard's metrics.
    pub async fn counted(&self) -> ProxyMetrics {
        let (answer, answered) = oneshot::channel();
        // An overloaded shard is queried the next time; the last known metrics are returned.
        let _ = self.orders.try_send(ShardCommand::Count(answer));
        match answered.await {
            Ok(counted) => {
                self.last.lock().clone_from(&counted);
                counted
            }
            Err(_) => self.last.lock().clone(),
        }
    }

    /// Stops listening, and ends with the last open connection, or after `within`. Requests in progress have 30 s in
    /// any case.
    pub async fn drain(&self, within: Duration) {
        // Fails only if the shard has ended already.
        let _ = self.orders.send(ShardCommand::Drain(within)).await;
    }

    /// Handles of the listening sockets, for a process that takes over.
    pub async fn duplicate_listeners(&self) -> Vec<PassedListener> {
        let (answer, answered) = oneshot::channel();
        // Fails only if the shard has ended already; it has no sockets then.
        let _ = self.orders.send(ShardCommand::Lend(answer)).await;
        answered.await.unwrap_or_default()
    }

    /// Stops accepting connections after [`ShardHandle::duplicate_listeners`], and ends with the last open connection.
    pub async fn retire(&self) {
        // Fails only if the shard has ended already.
        let _ = self.orders.send(ShardCommand::Retire).await;
    }

    /// Whether the thread has ended.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the end of the thread after [`ShardHandle::drain`]; ends it immediately without that.
    pub fn join(self) {
        drop(self.orders);
        // A panic of the thread was logged already.
        let _ = self.thread.join();
    }
}

impl ProxyShard {
    async fn run(
        self: Rc<Self>,
        listens_at_paths: bool,
        (ports, given): (SharedPorts, Vec<PassedListener>),
        mut inbox: mpsc::Receiver<ShardCommand>,
    ) {
        let began = self.clock.monotonic();
        let mut listeners = ShardListeners::new(self.clone(), listens_at_paths, ports, given);
        let mut looking = tokio::time::interval(LOOK_EVERY);
        looking.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        // End of the drain period, for connections and for requests in progress.
        let mut until: Option<(Duration, Duration)> = None;
        // When idle HTTP connections are ended, which clients may still have used until then.
        let mut idle_until = None;
        loop {
            tokio::select! {
                biased;
                order = inbox.recv(), if !inbox.is_closed() || !inbox.is_empty() || until.is_none() => match order {
                    // The listeners are closed, but open connections have to follow the configuration.
                    Some(ShardCommand::Apply(config, answer)) if until.is_some() => {
                        self.apply_config(config);
                        let _ = answer.send(Vec::new());
                    }
                    Some(ShardCommand::Apply(config, answer)) => {
                        let failures = listeners.follow(&config);
                        self.apply_config(config);
                        // Sockets are closed with their tasks; after this the caller can use the ports.
                        tokio::task::yield_now().await;
                        let _ = answer.send(failures);
                    }
                    Some(ShardCommand::Count(answer)) => {
                        let _ = answer.send(self.telemetry.borrow().clone());
                    }
                    Some(ShardCommand::Drain(within)) => {
                        listeners.close();
                        self.drain();
                        let now = self.clock.monotonic();
                        let for_answers = Duration::from_secs(u64::from(DRAIN_SECONDS));
                        until = Some((now + within, now + within.max(for_answers)));
                        idle_until = Some(now + LOOK_EVERY);
                    }
                    Some(ShardCommand::Lend(answer)) => {
                        let _ = answer.send(listeners.lend());
                    }
                    Some(ShardCommand::Retire) => {
                        listeners.leave();
                        self.drain();
                        until = Some((Duration::MAX, Duration::MAX));
                    }
                    // The handle was dropped; open connections may still end regularly.
                    None if until.is_some() => {}
                    None => return,
                },
                _ = looking.tick() => {
                    let now = self.clock.monotonic();
                    let seconds = now.saturating_sub(began).as_secs();
                    self.tick.set(u32::try_from(seconds).unwrap_or(u32::MAX));
                    listeners.retry(&self.config.borrow());
                    self.look();
                    if idle_until.is_some_and(|end| now >= end) {
                        self.end_idle_requests();
                    }
                    let is_over = until.is_some_and(|(until, last)| {
                        let is_answering = Rc::strong_count(&self.requests_in_progress) > 1;
                        self.is_quiet() || now >= if is_answering { last } else { until }
                    });
                    if is_over {
                        return;
                    }
                }
            }
        }
    }

    /// Applies a configuration to open connections, and ends those that it does not allow.
    fn apply_config(&self, config: Arc<RunningConfig>) {
        if Arc::ptr_eq(&self.config.borrow(), &config) {
            // The same configuration is applied again to retry failed listeners.
            return;
        }
        *self.current.borrow_mut() = current(&config);
        *self.config.borrow_mut() = config;
        self.config_changed.notify_waiters();
        self.update_drain_periods();
        self.end_denied_plaintext();
        self.sweep();
        for entry in self.watched.borrow().iter() {
            self.enforce(entry);
        }
    }

    /// Ends the connection if the current configuration does not allow it, for example because an intention has
    /// changed.
    fn enforce(&self, entry: &IncomingConnection) {
        let config = self.config.borrow();
        let service = config.service(&entry.service);
        let service = service.filter(|service| service.inbound.is_some());
        entry.absence.note(service.is_some(), self.tick.get());
        let Some(service) = service else {
            // Connections to a removed service may continue for the drain period.
            if let IncomingHandle::Tunnel(tunnel) = &entry.what {
                tunnel.drain(ResetReason::Drained);
            }
            return;
        };
        match (self.denial_reason(service, &entry.caller), &entry.what) {
            (None, _) => {}
            (Some(ResetReason::Identity), IncomingHandle::Tunnel(tunnel)) => {
                tunnel.end(ResetReason::Identity)
            }
            (Some(reason), IncomingHandle::Tunnel(tunnel)) => tunnel.reset_streams(reason),
            (Some(reason), IncomingHandle::Relay(life) | IncomingHandle::Requests(life)) => {
                if let Some(life) = life.upgrade() {
                    life.stop(reason);
                }
            }
        }
    }

    fn denial_reason(
        &self,
        service: &MeshService,
        caller: &AuthenticatedCaller,
    ) -> Option<ResetReason> {
        if self.is_cut_off(caller) {
            return Some(ResetReason::Identity);
        }
        let inbound = service.inbound.as_ref()?;
        let mut peer = caller.peer.iter();
        if peer.any(|peer| !inbound.is_exported_to(peer)) {
            // The whole tunnel has to end: only handshakes check exports, and new streams would be accepted.
            return Some(ResetReason::Identity);
        }
        (!inbound.may_connect(caller.service())).then_some(ResetReason::Denied)
    }

    /// Whether the caller's certificate was revoked after the handshake, or its trust domain no longer belongs to its peer,
    /// whose name another cluster may have by now. A retired root or an expired certificate ends no open connection: the
    /// former prevents new handshakes, the latter also new streams and HTTP requests (see
    /// [`AuthenticatedCaller::not_after`]).
    fn is_cut_off(&self, caller: &AuthenticatedCaller) -> bool {
        if caller.chain.is_empty() {
            return false;
        }
        let proof = self
            .verifier
            .verify_peer(&caller.chain, PeerSide::Client, caller.proven);
        match proof {
            Ok(verified) => verified.peer != caller.peer,
            Err(refusal) if refusal.reason == RefusalReason::ForeignDomain => caller.peer.is_some(),
            Err(refusal) => refusal.reason == RefusalReason::Revoked,
        }
    }

    fn sweep(&self) -> Vec<Tunnel> {
        let current = self.current.borrow();
        self.pool.borrow_mut().sweep(|key| current.contains(key))
    }

    /// Checks timeouts, and removes connections and tunnels that have ended.
    fn look(&self) {
        let config = self.config.borrow().clone();
        self.check_outgoing_timeouts();
        for tunnel in self.sweep() {
            tunnel.check_timeouts(0);
        }
        self.watched.borrow_mut().retain(|entry| {
            let inbound = config
                .service(&entry.service)
                .and_then(|s| s.inbound.as_ref());
            let idle_max = inbound.map_or(Duration::ZERO, |inbound| inbound.idle_timeout);
            if entry.absence.has_lasted(self.tick.get()) {
                entry.what.expire();
            }
            match &entry.what {
                IncomingHandle::Tunnel(tunnel) => {
                    tunnel.check_timeouts(seconds(idle_max));
                    tunnel.ended().is_none()
                }
                IncomingHandle::Requests(life) => life.strong_count() > 0,
                IncomingHandle::Relay(life) => life.upgrade().is_some_and(|life| {
                    end_if_idle(&life, idle_max);
                    true
                }),
            }
        });
        let now = self.tick.get();
        let mut applications = self.local_h1_pool.borrow_mut();
        applications.sweep(now, http::APPLICATION_IDLE_SECONDS, |_| true);
        let current = self.current.borrow();
        let mut ways = self.upstream_h1_pool.borrow_mut();
        ways.sweep(now, http::UPSTREAM_IDLE_SECONDS, |key| {
            current.contains(key)
        });
        self.upstream_h2_pool
            .borrow_mut()
            .retain(|key, _| current.contains(key));
    }

    fn drain(&self) {
        self.leaving.cancel();
        for tunnel in self.pool.borrow().tunnels() {
            tunnel.drain(ResetReason::Drained);
        }
        for entry in self.watched.borrow().iter() {
            if let IncomingHandle::Tunnel(tunnel) = &entry.what {
                tunnel.drain(ResetReason::Drained);
            }
        }
    }

    /// Whether no connection is open. Tunnels opened by this side need no check: they are idle without connections.
    fn is_quiet(&self) -> bool {
        Rc::strong_count(&self.connections) == 1
    }

    /// Registers a connection that configuration changes may end. A change during the handshake takes effect
    /// immediately.
    fn watch(&self, service: &MeshService, caller: &Rc<AuthenticatedCaller>, what: IncomingHandle) {
        let entry = IncomingConnection {
            service: service.id.clone(),
            caller: caller.clone(),
            what,
            absence: DrainPeriod::default(),
        };
        self.enforce(&entry);
        self.watched.borrow_mut().push(entry);
    }

    /// Number of open tunnels from the caller to the service.
    fn tunnels_of(&self, service: &MeshService, caller: &AuthenticatedCaller) -> usize {
        let watched = self.watched.borrow();
        let of = |entry: &&IncomingConnection| {
            matches!(entry.what, IncomingHandle::Tunnel(_))
                && entry.service == service.id
                && entry.caller.id == caller.id
        };
        watched.iter().filter(of).count()
    }

    /// The service of this node at an endpoint; `None`: it is on another node.
    fn service_here(&self, endpoint: &Endpoint) -> Option<Arc<MeshService>> {
        let id = endpoint.local_proxy_id.as_deref()?;
        self.config.borrow().service(id).cloned()
    }

    fn log_refusal(&self, pair: &ServicePair, cause: &RefusalCause) {
        if self.may_log_refusal() {
            tracing::warn!(service.source = %pair.source, service.destination = %pair.destination, reason = cause.reason, detail = %cause.detail, "connection refused");
        }
    }

    fn log_failed_handshake(&self, service: &str, cause: &RefusalCause) {
        if self.may_log_refusal() {
            tracing::warn!(service.destination = %service, reason = cause.reason, detail = %cause.detail, "caller turned away");
        }
    }

    fn may_log_refusal(&self) -> bool {
        let now = self.tick.get();
        let (second, logged) = self.refusals_logged.get();
        let logged = if second == now { logged } else { 0 };
        self.refusals_logged.set((now, logged + 1));
        logged < REFUSALS_LOGGED_PER_SECOND
    }
}

/// Pool keys of all endpoints in the configuration.
#[expect(clippy::mutable_key_type, reason = "a key is compared by address")]
fn current(config: &RunningConfig) -> HashSet<TunnelKey> {
    let outbounds = config.services.iter().flat_map(|s| &s.outbounds);
    let targets = outbounds.flat_map(|outbound| outbound.targets());
    let keys = targets.flat_map(|target| {
        let endpoints = target.balancer.endpoints().iter();
        endpoints.map(|endpoint| TunnelKey::new(target, endpoint))
    });
    let inbound = config.services.iter().filter_map(|s| s.inbound.as_ref());
    let external = inbound.filter_map(|inbound| inbound.external.as_ref());
    let outside_mesh = external.flat_map(|external| {
        let instances = external.balancer.endpoints().iter();
        instances.filter_map(|instance| external::tls_key(external, instance.address))
    });
    keys.chain(outside_mesh).collect()
}

fn end_if_idle(life: &RelayHandle, idle_max: Duration) {
    if !idle_max.is_zero() && life.idle_seconds() >= seconds(idle_max) {
        life.stop(ResetReason::Idle);
    }
}

/// Rounds up, because 0 means no timeout.
fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX)
}

//! A shard: one worker thread with its own listeners, connections, metrics and random number generator.
//!
//! `ProxyShard` drives connections and requests, and its components encapsulate the state. Each connection runs in a
//! separate task, so a panic closes only that connection.
//!
//! Shards share only the configuration and the endpoint load counters in it.

mod acme_check;
mod captured;
mod client_failure;
mod connector;
mod container_call;
mod container_listeners;
mod container_names;
mod context;
mod datagrams;
mod destinations;
mod egress;
mod gateway;
mod handshakes;
mod held_calls;
mod http;
mod inbound;
mod listen;
mod listener_query;
mod open_connections;
mod outbound;
mod passthrough;
mod picker;
mod pod_callers;
mod pod_ports;
mod pools;
mod ports;
pub(crate) mod probe;
mod recorder;
mod relays;
mod terminating;
#[cfg(test)]
mod tests;
mod tunnel_limit;

use std::fmt::Display;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use tokio::sync::{mpsc, oneshot};
use weft_base::platform::OwnedFd;
use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::intention::{CallingService, IntentionDecision};
use weft_identity::ca::SpiffeId;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use self::connector::EndpointConnector;
use self::context::ShardContext;
use self::destinations::DestinationResolver;
use self::handshakes::CallerHandshakes;
use self::http::{RequestMirrors, RequestTokens};
pub use self::listen::ListenerFailure;
use self::listen::ShardListeners;
use self::open_connections::{DRAIN_SECONDS, IncomingHandle, OpenConnections};
use self::pools::pinned::DownstreamKind;
pub(crate) use self::ports::SharedPorts;
use self::recorder::ShardRecorder;
use self::relays::TrackedRelays;
use crate::config::MeshService;
use crate::config::{ConcurrencyLimit, NO_INTENTIONS, RunningConfig, TcpOrUnixAddress};
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::telemetry::ProxyMetrics;
use crate::task::spawn_runtime;
use crate::tls::ProxyTls;
use crate::wire::ResetReason;

/// Interval between checks for idle connections and closed tunnels.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Reason id: the called application has no port of that name, or its proxy does not support named ports.
const NO_PORT: &str = "proxy.no_port";
/// Maximum number of queued commands for a shard.
const COMMANDS_MAX: usize = 64;

/// Reason why a connection was refused or could not be established.
#[derive(Debug)]
struct RefusalCause {
    reason: &'static str,
    detail: String,
    /// The intention decision, if an intention denied the connection.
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

    /// Builds the cause for a connection denied by the intentions.
    fn denied(decision: IntentionDecision) -> Self {
        Self {
            reason: decision.reason,
            detail: recorder::records::denial(&decision),
            decision: Some(Box::new(decision)),
        }
    }

    /// Builds the cause for a failure to connect to `address`. Adds a hint for loopback addresses, because users often
    /// expect them to reach an application in a container.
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

    /// Builds the cause for a call to a named port that does not exist.
    fn no_port(name: Option<&str>) -> Self {
        let detail = format!(
            "the service has no port named {:?}",
            name.unwrap_or_default()
        );
        Self::with(NO_PORT, &detail)
    }

    /// Returns the reset reason to send to the peer.
    fn reset_reason(&self) -> ResetReason {
        match self.reason {
            "proxy.limit" => ResetReason::Limit,
            "proxy.no_application" | crate::tls::TLS_FAILED => ResetReason::NoApplication,
            NO_PORT => ResetReason::NoPort,
            NO_INTENTIONS => ResetReason::NoIntentions,
            "proxy.identity" => ResetReason::Identity,
            _ => ResetReason::Denied,
        }
    }
}

/// Messages to a shard.
enum ShardCommand {
    /// Applies a configuration. The reply lists the listeners that could not be opened.
    Apply(Arc<RunningConfig>, oneshot::Sender<Vec<ListenerFailure>>),
    /// Returns the shard's metrics.
    Count(oneshot::Sender<ProxyMetrics>),
    /// Stops listening, and exits when the last connection closes or this timeout expires. In-flight requests are
    /// always given at least [`DRAIN_SECONDS`](open_connections::DRAIN_SECONDS).
    Drain(Duration),
    /// Returns duplicated file descriptors for the listening sockets.
    DuplicateListeners(oneshot::Sender<Vec<PassedListener>>),
    /// Like `Drain`, but without a timeout. Used when another process has taken over the sockets.
    Retire,
}

/// A listening socket that is passed to another process.
#[derive(Debug)]
pub struct PassedListener {
    /// Address on which the socket listens.
    pub address: TcpOrUnixAddress,
    /// Network namespace of a container, or `None` for the process's own namespace.
    pub namespace: Option<std::path::PathBuf>,
    pub socket: OwnedFd,
}

/// Handle of a running shard.
pub struct ShardHandle {
    commands: mpsc::Sender<ShardCommand>,
    thread: std::thread::JoinHandle<()>,
    /// Last known metrics. These are final once the thread has exited.
    last: Arc<Mutex<ProxyMetrics>>,
}

/// An authenticated caller.
struct AuthenticatedCaller {
    id: SpiffeId,
    /// Peered cluster that the caller belongs to, or `None` for the local cluster.
    peer: Option<Arc<str>>,
    /// The caller's certificate chain. Empty if the caller is a service on this node, which needs no handshake.
    chain: Vec<CertificateDer<'static>>,
    verified_at: UnixMillis,
    /// Expiry time of the certificate, in Unix seconds. After this time, new streams and HTTP requests on an open
    /// connection are rejected.
    not_after: i64,
    /// Value of the `x-forwarded-client-cert` header, if the service uses HTTP.
    forwarded: Option<String>,
    /// Address of the caller's proxy, or `None` if the caller is a service on this node.
    address: Option<SocketAddr>,
    /// True if a mesh gateway authenticated the caller and checked that the destination service is exported.
    is_routed: bool,
    /// How the caller addressed a pod, or `None` if the destination is not a pod.
    at_pod: Option<pod_ports::PodCall>,
    /// True if the caller's proxy dedicates a connection to one client once it has carried a login.
    pins_logins: bool,
}

impl AuthenticatedCaller {
    const fn here(id: SpiffeId) -> Self {
        Self {
            id,
            peer: None,
            chain: Vec::new(),
            verified_at: UnixMillis(0),
            not_after: i64::MAX,
            forwarded: None,
            address: None,
            is_routed: false,
            at_pod: None,
            pins_logins: true,
        }
    }

    /// Returns whether the caller's HTTP/1 connections are exclusive to one client or may be shared.
    const fn downstream_kind(&self) -> DownstreamKind {
        if self.pins_logins {
            DownstreamKind::Exclusive
        } else {
            DownstreamKind::SharedByProxy
        }
    }

    /// Returns `true` if the caller is a mesh gateway in the same datacenter as `service`. Such a gateway may send
    /// requests on behalf of a peer's service.
    fn is_routing_gateway(&self, service: &MeshService) -> bool {
        self.peer.is_none()
            && self.id.service_name() == Some(ROUTING_GATEWAY)
            && matches!((&self.id, &service.identity.spiffe),
                (SpiffeId::Service { datacenter, .. }, SpiffeId::Service { datacenter: own, .. }) if datacenter == own)
    }

    /// Returns the caller's identity for matching intentions. Agents and gateways have an empty service name, which is
    /// always denied.
    fn service(&self) -> CallingService<'_> {
        CallingService {
            service: self.id.service_name().unwrap_or_default(),
            peer: self.peer.as_deref().unwrap_or_default(),
        }
    }
}

/// State that all tasks of the thread share.
struct ProxyShard {
    /// Weak self-reference, for spawning tasks that outlive the connection that started them.
    itself: Weak<Self>,
    context: Rc<ShardContext>,
    handshakes: CallerHandshakes,
    connections: Rc<OpenConnections>,
    destinations: DestinationResolver,
    connector: EndpointConnector,
    relays: TrackedRelays,
    tokens: RequestTokens,
    mirrors: RequestMirrors,
    recorder: Rc<ShardRecorder>,
    /// Limits the number of concurrent requests to authorization services.
    authorization_checks: ConcurrencyLimit,
}

impl ShardHandle {
    /// Starts shard `number` of a proxy. Only shard 0 listens on Unix sockets.
    ///
    /// # Errors
    /// Returns an error if the thread or its runtime cannot be created.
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
            SharedPorts::default(),
            Vec::new(),
            None,
        )
    }

    /// Like [`ShardHandle::start`], with `ports` shared by all shards of the process. Sockets in `inherited` are reused
    /// instead of binding the same address again. Failure records are sent to `outbox`, if provided.
    ///
    /// # Errors
    /// Returns an error if the thread or its runtime cannot be created.
    pub(crate) fn start_with(
        number: usize,
        tls: &ProxyTls,
        clock: Arc<dyn Clock>,
        seed: u64,
        ports: SharedPorts,
        inherited: Vec<PassedListener>,
        outbox: Option<Arc<LineQueue>>,
    ) -> std::io::Result<Self> {
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        let handshake_verifier = tls.callers();
        let revocation_verifier = tls.callers();
        let last = Arc::new(Mutex::default());
        let thread_metrics = last.clone();
        let thread = spawn_runtime(format!("proxy-{number}"), move |runtime| {
            let context = Rc::new(ShardContext::new(clock, seed ^ number as u64));
            let connections = Rc::new(OpenConnections::new(context.clone(), revocation_verifier));
            let recorder = Rc::new(ShardRecorder::new(context.clone(), outbox.clone()));
            let shard = Rc::new_cyclic(|itself| ProxyShard {
                itself: itself.clone(),
                handshakes: CallerHandshakes::new(context.clone(), handshake_verifier),
                destinations: DestinationResolver::new(context.clone()),
                connector: EndpointConnector::new(context.clone()),
                relays: TrackedRelays::new(context.clone(), connections.clone(), recorder.clone()),
                tokens: RequestTokens::new(context.clone(), outbox),
                mirrors: RequestMirrors::new(context.clone(), recorder.clone()),
                authorization_checks: ConcurrencyLimit::new(http::AUTHORIZATION_CHECKS_MAX),
                connections,
                recorder,
                context,
            });
            let running = shard.clone().run(number == 0, ports, inherited, inbox);
            runtime.block_on(running);
            // Drop the runtime first, so that the remaining connections are closed and included in the final metrics.
            drop(runtime);
            *thread_metrics.lock() = shard.metrics();
        })?;
        Ok(Self {
            commands,
            thread,
            last,
        })
    }

    /// Applies `config`, and returns the listeners that could not be opened. The rest of the configuration takes effect
    /// regardless.
    pub async fn apply(&self, config: Arc<RunningConfig>) -> Vec<ListenerFailure> {
        let (reply, replied) = oneshot::channel();
        let shard_exited = || {
            vec![ListenerFailure {
                proxy: "".into(),
                detail: "the shard has ended".to_owned(),
            }]
        };
        if self
            .commands
            .send(ShardCommand::Apply(config, reply))
            .await
            .is_err()
        {
            return shard_exited();
        }
        replied.await.unwrap_or_else(|_| shard_exited())
    }

    /// Returns the shard's metrics.
    pub async fn metrics(&self) -> ProxyMetrics {
        let (reply, replied) = oneshot::channel();
        // If the command queue is full, skip this query and return the last known metrics.
        let _ = self.commands.try_send(ShardCommand::Count(reply));
        match replied.await {
            Ok(counted) => {
                self.last.lock().clone_from(&counted);
                counted
            }
            Err(_) => self.last.lock().clone(),
        }
    }

    /// Stops listening. The shard exits when its last connection closes or `within` elapses. In-flight requests are
    /// always given at least 30 s.
    pub async fn drain(&self, within: Duration) {
        // This only fails if the shard has already exited.
        let _ = self.commands.send(ShardCommand::Drain(within)).await;
    }

    /// Returns duplicates of the listening sockets for a successor process.
    pub async fn duplicate_listeners(&self) -> Vec<PassedListener> {
        let (reply, replied) = oneshot::channel();
        // This only fails if the shard has already exited, in which case it has no sockets.
        let _ = self
            .commands
            .send(ShardCommand::DuplicateListeners(reply))
            .await;
        replied.await.unwrap_or_default()
    }

    /// Stops accepting connections after [`ShardHandle::duplicate_listeners`]. The shard exits when its last connection
    /// closes.
    pub async fn retire(&self) {
        // This only fails if the shard has already exited.
        let _ = self.commands.send(ShardCommand::Retire).await;
    }

    /// Returns `true` if the shard's thread has exited.
    #[must_use]
    pub fn has_exited(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits for the thread to exit. If [`ShardHandle::drain`] was not called first, the thread is stopped immediately.
    pub fn join(self) {
        drop(self.commands);
        // Ignore the result, because a panic in the thread has already been logged.
        let _ = self.thread.join();
    }
}

impl ProxyShard {
    async fn run(
        self: Rc<Self>,
        listens_at_paths: bool,
        ports: SharedPorts,
        inherited: Vec<PassedListener>,
        mut inbox: mpsc::Receiver<ShardCommand>,
    ) {
        let began = self.context.clock.monotonic();
        let mut listeners = ShardListeners::new(self.clone(), listens_at_paths, ports, inherited);
        let mut timeout_check = tokio::time::interval(TIMEOUT_CHECK_INTERVAL);
        timeout_check.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        // Drain deadlines for open connections and for in-flight requests, respectively.
        let mut until: Option<(Duration, Duration)> = None;
        // Time at which idle HTTP connections are closed during a drain. Clients can still use them until then.
        let mut idle_until = None;
        loop {
            tokio::select! {
                biased;
                order = inbox.recv(), if !inbox.is_closed() || !inbox.is_empty() || until.is_none() => match order {
                    // While draining, do not reopen the listeners, but still apply the configuration to open
                    // connections.
                    Some(ShardCommand::Apply(config, reply)) if until.is_some() => {
                        self.apply_config(config);
                        let _ = reply.send(Vec::new());
                    }
                    Some(ShardCommand::Apply(config, reply)) => {
                        let failures = listeners.follow(&config);
                        self.apply_config(config);
                        // Yield so that the aborted listener tasks close their sockets before the caller reuses the
                        // ports.
                        tokio::task::yield_now().await;
                        let _ = reply.send(failures);
                    }
                    Some(ShardCommand::Count(reply)) => {
                        let _ = reply.send(self.metrics());
                    }
                    Some(ShardCommand::Drain(within)) => {
                        listeners.close();
                        self.connector.pools.drain();
                        self.connections.drain();
                        let now = self.context.clock.monotonic();
                        let request_drain = Duration::from_secs(u64::from(DRAIN_SECONDS));
                        until = Some((now + within, now + within.max(request_drain)));
                        idle_until = Some(now + TIMEOUT_CHECK_INTERVAL);
                    }
                    Some(ShardCommand::DuplicateListeners(reply)) => {
                        let _ = reply.send(listeners.duplicate_sockets());
                    }
                    Some(ShardCommand::Retire) => {
                        listeners.leave();
                        self.connector.pools.drain();
                        self.connections.drain();
                        until = Some((Duration::MAX, Duration::MAX));
                    }
                    // The handle was dropped during a drain, so let the open connections finish.
                    None if until.is_some() => {}
                    None => return,
                },
                _ = timeout_check.tick() => {
                    let now = self.context.clock.monotonic();
                    let seconds = now.saturating_sub(began).as_secs();
                    self.context.tick.set(u32::try_from(seconds).unwrap_or(u32::MAX));
                    listeners.retry(&self.context.config());
                    self.connections.check_timeouts();
                    self.connector.pools.check_timeouts();
                    self.recorder.collect_bytes();
                    if idle_until.is_some_and(|end| now >= end) {
                        self.connections.end_idle_requests();
                    }
                    let is_drained = until.is_some_and(|(until, last)| {
                        let has_requests = self.connections.has_requests();
                        self.connections.is_quiet() || now >= if has_requests { last } else { until }
                    });
                    if is_drained {
                        return;
                    }
                }
            }
        }
    }

    fn metrics(&self) -> ProxyMetrics {
        self.recorder.collect_bytes();
        let mut metrics = self.recorder.metrics();
        metrics.forget_successes_after(self.context.clock.wall().get());
        metrics.ejections = self.connector.picker.ejections();
        metrics.clone()
    }

    /// Applies a configuration, and closes open connections that it no longer allows.
    fn apply_config(&self, config: Arc<RunningConfig>) {
        // Skip an unchanged configuration, which is reapplied only to retry failed listeners.
        if !Arc::ptr_eq(&self.context.config(), &config) {
            self.context.set_config(config);
            self.connector.pools.follow_config();
            self.connections.follow_config();
        }
    }
}

/// Converts a timeout to seconds. Rounds up, because 0 disables the timeout.
fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX)
}

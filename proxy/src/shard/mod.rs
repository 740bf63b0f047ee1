//! A shard: one worker thread with its own listeners, connections, metrics and random number generator.
//!
//! `ProxyShard` leads connections and requests through their steps. The state is in its parts, which keep it to themselves.
//! Each connection is a task of its own; a panic in it ends only that connection.
//!
//! Never: shares state with other shards, except the configuration and the load of endpoints in it.

mod acme_check;
mod captured;
mod client_failure;
mod container_call;
mod container_listeners;
mod container_names;
mod context;
mod egress;
mod external;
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

use self::captured::PendingLookups;
use self::context::ShardContext;
use self::handshakes::CallerHandshakes;
use self::http::RequestTokens;
pub use self::listen::ListenerFailure;
use self::listen::ShardListeners;
use self::open_connections::{DRAIN_SECONDS, IncomingHandle, OpenConnections};
use self::picker::EndpointPicker;
use self::pools::ConnectionPools;
use self::pools::pinned::DownstreamKind;
pub(crate) use self::ports::SharedPorts;
use self::recorder::ShardRecorder;
use crate::config::MeshService;
use crate::config::{ConcurrencyLimit, NO_INTENTIONS, RunningConfig, TcpOrUnixAddress};
use crate::observe::access_log::line_queue::LineQueue;
use crate::observe::telemetry::ProxyMetrics;
use crate::task::spawn_runtime;
use crate::tls::ProxyTls;
use crate::wire::ResetReason;

/// Interval at which idle connections and closed tunnels are looked for.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Reason id: the called application has no port of that name, or its proxy does not support named ports.
const NO_PORT: &str = "proxy.no_port";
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
            detail: recorder::records::denial(&decision),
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
    /// have [`DRAIN_SECONDS`](open_connections::DRAIN_SECONDS) in any case.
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
    /// Network namespace of a container; `None`: that of the process.
    pub namespace: Option<std::path::PathBuf>,
    pub socket: OwnedFd,
}

/// Handle of a running shard.
pub struct ShardHandle {
    orders: mpsc::Sender<ShardCommand>,
    thread: std::thread::JoinHandle<()>,
    /// Last known metrics; final once the thread has ended.
    last: Arc<Mutex<ProxyMetrics>>,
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
    /// Whether a mesh gateway has authenticated it, and has checked that it called an exported service.
    is_routed: bool,
    /// `None`: it does not call a pod.
    at_pod: Option<pod_ports::PodCall>,
    /// Whether its proxy keeps a connection that has carried a login to one client.
    pins_logins: bool,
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
            is_routed: false,
            at_pod: None,
            pins_logins: true,
        }
    }

    /// Whether the caller's HTTP/1 connections can be shared between clients.
    const fn downstream_kind(&self) -> DownstreamKind {
        if self.pins_logins {
            DownstreamKind::Exclusive
        } else {
            DownstreamKind::SharedByProxy
        }
    }

    /// Whether it is a mesh gateway in the datacenter of `service`, which may name a peer's service as the caller.
    fn is_routing_gateway(&self, service: &MeshService) -> bool {
        self.peer.is_none()
            && self.id.service_name() == Some(ROUTING_GATEWAY)
            && matches!((&self.id, &service.identity.spiffe),
                (SpiffeId::Service { datacenter, .. }, SpiffeId::Service { datacenter: own, .. }) if datacenter == own)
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
    context: Rc<ShardContext>,
    handshakes: CallerHandshakes,
    connections: OpenConnections,
    picker: EndpointPicker,
    pools: ConnectionPools,
    tokens: RequestTokens,
    recorder: ShardRecorder,
    /// Captured connections that wait for an upstream.
    captured: PendingLookups,
    /// Connections to mesh gateways that wait for a route. Anyone can open these, so they have a limit of their own.
    unrouted: PendingLookups,
    /// Limit of requests that are copied to another service.
    copies: ConcurrencyLimit,
    /// Limit of questions to authorization services.
    questions: ConcurrencyLimit,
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
        let verifiers = (tls.callers(), tls.callers());
        let last = Arc::new(Mutex::default());
        let its_last = last.clone();
        let thread = spawn_runtime(format!("proxy-{number}"), move |runtime| {
            let context = Rc::new(ShardContext::new(clock, seed ^ number as u64));
            let shard = Rc::new_cyclic(|itself| ProxyShard {
                itself: itself.clone(),
                handshakes: CallerHandshakes::new(context.clone(), verifiers.0),
                connections: OpenConnections::new(context.clone(), verifiers.1),
                picker: EndpointPicker::new(context.clone()),
                pools: ConnectionPools::new(context.clone()),
                tokens: RequestTokens::new(context.clone(), outbox.clone()),
                recorder: ShardRecorder::new(context.clone(), outbox),
                captured: PendingLookups::default(),
                unrouted: PendingLookups::default(),
                copies: ConcurrencyLimit::new(http::COPIES_MAX),
                questions: ConcurrencyLimit::new(http::QUESTIONS_MAX),
                context,
            });
            let running = shard.clone().run(number == 0, ports, given, inbox);
            runtime.block_on(running);
            // This ends the remaining connections, which are counted then.
            drop(runtime);
            *its_last.lock() = shard.counted();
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
        ports: SharedPorts,
        given: Vec<PassedListener>,
        mut inbox: mpsc::Receiver<ShardCommand>,
    ) {
        let began = self.context.clock.monotonic();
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
                           let _ = answer.send(self.counted());
                       }
                       Some(ShardCommand::Drain(within)) => {
                           listeners.close();
                           self.pools.drain();
                           self.connections.drain();
                           let now = self.context.clock.monotonic();
                           let for_answers = Duration::from_secs(u64::from(DRAIN_SECONDS));
                           until = Some((now + within, now + within.max(for_answers)));
                           idle_until = Some(now + LOOK_EVERY);
                       }
                       Some(ShardCommand::Lend(answer)) => {
                           let _ = answer.send(listeners.lend());
                       }
                       Some(ShardCommand::Retire) => {
                           listeners.leave();
                           self.pools.drain();
                           self.connections.drain();
                           until = Some((Duration::MAX, Duration::MAX));
                       }
                       // The handle was dropped; open connections may still end regularly.
                       None if until.is_some() => {}
                       None => return,
                   },
                   _ = looking.tick() => {
                       let now = self.context.clock.monotonic();
                       let seconds = now.saturating_sub(began).as_secs();
                       self.context.tick.set(u32::try_from(seconds).unwrap_or(u32::MAX));
                       listeners.retry(&self.context.config());
                       self.connections.check_timeouts();
                       self.pools.check_timeouts();
            self.recorder.collect_bytes();
                       if idle_until.is_some_and(|end| now >= end) {
                           self.connections.end_idle_requests();
                       }
                       let is_over = until.is_some_and(|(until, last)| {
                           let is_answering = self.connections.has_requests();
                           self.connections.is_quiet() || now >= if is_answering { last } else { until }
                       });
                       if is_over {
                           return;
                       }
                   }
               }
        }
    }

    fn counted(&self) -> ProxyMetrics {
        self.recorder.collect_bytes();
        let mut metrics = self.recorder.metrics();
        metrics.forget_successes_after(self.context.clock.wall().get());
        metrics.ejections = self.picker.ejections();
        metrics.clone()
    }

    /// Applies a configuration to open connections, and ends those that it does not allow.
    fn apply_config(&self, config: Arc<RunningConfig>) {
        // The same configuration is applied again to retry failed listeners.
        if !Arc::ptr_eq(&self.context.config(), &config) {
            self.context.set_config(config);
            self.pools.follow_config();
            self.connections.follow_config();
        }
    }
}

/// Rounds up, because 0 means no timeout.
fn seconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis().div_ceil(1_000)).unwrap_or(u32::MAX)
}

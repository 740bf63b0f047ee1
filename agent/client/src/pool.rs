//! A pool of shared connections to the servers, opened on demand.
//!
//! The pool holds at most one connection per server for new calls, and logs connection failures. It does not send
//! requests.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::{ReportedServers, ServerAddress, ServerDialer};
use crate::connection::ServerConnection;
use crate::metrics::ClientMetrics;
use crate::servers::ServerOrder;

/// How long to cache the error after a server rejects a connection. A wrong certificate or datacenter is unlikely to be
/// transient, and each attempt costs the server a handshake.
const REFUSED_FOR: Duration = Duration::from_secs(2);

/// A connection that is open or being opened.
type ConnectionSlot = Shared<BoxFuture<'static, Result<Arc<ServerConnection>, Arc<str>>>>;

pub(crate) struct ServerPool {
    pub(crate) reported: watch::Sender<ReportedServers>,
    /// The servers eligible for calls: live servers, and failed servers that respond to probes.
    pub(crate) servers: Mutex<ServerOrder>,
    slots: Mutex<BTreeMap<String, ConnectionSlot>>,
    /// The last connection error logged for each server, used to suppress duplicate log messages.
    logged_errors: Mutex<BTreeMap<String, Arc<str>>>,
    /// Servers that recently rejected a connection, with the error message.
    refused: Mutex<BTreeMap<String, Arc<str>>>,
    dial: Arc<dyn ServerDialer>,
    metrics: Arc<ClientMetrics>,
}

impl ServerPool {
    pub(crate) fn new(dial: Arc<dyn ServerDialer>, metrics: Arc<ClientMetrics>, seed: u64) -> Self {
        Self {
            reported: watch::Sender::default(),
            servers: Mutex::new(ServerOrder::new(seed)),
            slots: Mutex::default(),
            logged_errors: Mutex::default(),
            refused: Mutex::default(),
            dial,
            metrics,
        }
    }

    /// Updates the server list from gossip. A server that has just failed remains in the list, after the live servers,
    /// until it is probed.
    pub(crate) fn set_servers(&self, now: ReportedServers) {
        let mut servers = self.servers.lock();
        if *self.reported.borrow() == now {
            return;
        }
        let kept = now
            .failed
            .iter()
            .filter(|one| servers.order().contains(one));
        let usable: Vec<_> = now.alive.iter().chain(kept).cloned().collect();
        self.set_usable(&mut servers, &usable);
        servers.prefer(&now.alive);
        let is_known = |address: &String| {
            let mut all = now.alive.iter().chain(&now.failed);
            all.any(|one| one.address == *address)
        };
        self.logged_errors
            .lock()
            .retain(|address, _| is_known(address));
        self.slots.lock().retain(|address, _| is_known(address));
        self.reported.send_replace(now);
    }

    /// Records the result of probing a server, unless gossip no longer reports the server as failed.
    pub(crate) fn set_failed_server_usable(&self, server: &ServerAddress, is_usable: bool) {
        let mut servers = self.servers.lock();
        let is_failed = self.reported.borrow().failed.contains(server);
        if !is_failed || servers.order().contains(server) == is_usable {
            return;
        }
        let mut usable = servers.order().to_vec();
        if is_usable {
            tracing::info!(server.addr = %server.address, node.name = %server.name, "using a server that responds, although gossip lists it as failed");
            usable.push(server.clone());
        } else {
            usable.retain(|one| one != server);
        }
        self.set_usable(&mut servers, &usable);
        servers.move_to_end(&server.address);
    }

    /// Replaces the list of usable servers. In-flight calls to removed servers fail over if they are safe to retry.
    fn set_usable(&self, servers: &mut ServerOrder, usable: &[ServerAddress]) {
        let gone = servers.set(usable);
        self.metrics
            .servers
            .set(i64::try_from(usable.len()).unwrap_or(i64::MAX));
        for server in gone {
            tracing::info!(server.addr = %server.address, node.name = %server.name, "server left the cluster or failed");
            self.mark_lost(&server.address);
        }
    }

    /// Marks the server as unreachable, so that retryable calls fail over immediately.
    fn mark_lost(&self, address: &str) {
        let slot = self.slots.lock().remove(address);
        if let Some(Ok(connection)) = slot.and_then(|slot| slot.peek().cloned()) {
            connection.lost.cancel();
        }
        self.count();
    }

    /// Removes the connection to `address` from the pool. In-flight calls continue.
    pub(crate) fn release(&self, address: &str) {
        self.slots.lock().remove(address);
        self.count();
    }

    /// Returns the addresses of servers with an open or pending connection.
    pub(crate) fn connected(&self) -> Vec<String> {
        self.slots.lock().keys().cloned().collect()
    }

    /// Returns the connection to `address`, opening it if necessary. Concurrent callers share one connection attempt.
    pub(crate) async fn connection(
        self: &Arc<Self>,
        address: &str,
    ) -> Result<Arc<ServerConnection>, Arc<str>> {
        if let Some(why) = self.refused.lock().get(address) {
            return Err(Arc::clone(why));
        }
        let slot = {
            let mut slots = self.slots.lock();
            match slots.get(address) {
                Some(slot) if is_open_or_pending(slot) => slot.clone(),
                _ => {
                    let slot = self.begin(address.to_owned());
                    slots.insert(address.to_owned(), slot.clone());
                    slot
                }
            }
        };
        slot.await
    }

    /// Returns the connection to `address` if it is already open.
    pub(crate) fn open_connection(&self, address: &str) -> Option<Arc<ServerConnection>> {
        let slots = self.slots.lock();
        let made = slots.get(address)?.peek()?;
        made.as_ref().ok().filter(|one| !one.is_lost()).cloned()
    }

    fn begin(self: &Arc<Self>, address: String) -> ConnectionSlot {
        let pool = Arc::clone(self);
        // Spawn a task, so that other callers still receive the connection if the first caller is cancelled.
        let made = tokio::spawn(async move {
            let stream = pool.dial.dial(&address).await;
            let made = match stream {
                Ok(stream) => ServerConnection::begin(stream).await.map(Arc::new),
                Err(cause) => Err(cause),
            };
            let made = made.map_err(|cause| pool.record_dial_failure(&address, &cause));
            if made.is_ok() {
                pool.logged_errors.lock().remove(&address);
                tracing::info!(server.addr = %address, "connected to a server");
            }
            pool.count();
            made
        });
        let ended = |_| Arc::from("the agent is stopping");
        made.map(move |made| made.map_err(ended).flatten())
            .boxed()
            .shared()
    }

    fn record_dial_failure(self: &Arc<Self>, address: &str, cause: &io::Error) -> Arc<str> {
        let reason = reason(cause);
        self.metrics.dial_failed(reason);
        let text: Arc<str> = format!("{address}: {cause}").into();
        if matches!(reason, "tls" | "declined") {
            self.remember_refusal(address, &text);
        }
        let known = self
            .logged_errors
            .lock()
            .insert(address.to_owned(), text.clone());
        if known.as_ref() == Some(&text) {
            tracing::debug!(server.addr = %address, reason, error = %cause, "still cannot connect to a server");
        } else {
            tracing::warn!(server.addr = %address, reason, error = %cause, "cannot connect to a server");
        }
        text
    }

    fn remember_refusal(self: &Arc<Self>, address: &str, why: &Arc<str>) {
        let pool = Arc::clone(self);
        let address = address.to_owned();
        pool.refused.lock().insert(address.clone(), Arc::clone(why));
        tokio::spawn(async move {
            tokio::time::sleep(REFUSED_FOR).await;
            pool.refused.lock().remove(&address);
        });
    }

    /// Logs that the server accepted a call but did not respond in time. Repeats of the same error are suppressed until
    /// a new connection is opened.
    pub(crate) fn log_no_answer(&self, address: &str, why: &str) {
        let known = self
            .logged_errors
            .lock()
            .insert(address.to_owned(), why.into());
        if known.as_deref() != Some(why) {
            tracing::warn!(server.addr = %address, reason = "rpc.no_answer", error = %why, "a server does not respond; trying the other servers first");
        }
    }

    fn count(&self) {
        let slots = self.slots.lock();
        let open = slots.values().filter(|slot| is_open(slot)).count();
        self.metrics
            .connections
            .set(i64::try_from(open).unwrap_or(i64::MAX));
    }
}

/// Returns `true` if the connection is open or still being opened.
fn is_open_or_pending(slot: &ConnectionSlot) -> bool {
    slot.peek().is_none_or(is_usable)
}

fn is_open(slot: &ConnectionSlot) -> bool {
    slot.peek().is_some_and(is_usable)
}

fn is_usable(made: &Result<Arc<ServerConnection>, Arc<str>>) -> bool {
    made.as_ref().is_ok_and(|connection| !connection.is_lost())
}

/// Returns the value for the `reason` metric label.
fn reason(cause: &io::Error) -> &'static str {
    match cause.kind() {
        io::ErrorKind::ConnectionRefused
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable => "unreachable",
        io::ErrorKind::TimedOut => "timeout",
        io::ErrorKind::PermissionDenied => "declined",
        io::ErrorKind::ConnectionAborted | io::ErrorKind::UnexpectedEof => "hung_up",
        io::ErrorKind::Other | io::ErrorKind::InvalidData => "tls",
        _ => "io",
    }
}

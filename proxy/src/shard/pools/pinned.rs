//! Pins upstream connections that have carried a login to a single downstream connection (ADR 62).
//!
//! A connection with a [`ConnectionPin`] never enters a shared pool. It is either returned to its downstream connection
//! or closed. Closing is always safe, because the application then challenges the client to log in again.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::HashMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Waker};

use tokio::time::Instant;

use super::PooledConnection;
use super::idle_period::IdlePeriod;
use super::tunnels::TunnelKey;
use crate::balance::Endpoint;
use crate::config::{
    ConcurrencyLimit, ConcurrencyPermit, InboundListener, MeshService, TcpOrUnixAddress,
    UpstreamBranch, UpstreamTarget,
};
use crate::http::exchange::HttpConnection;
use crate::shard::http::HttpTransport;

/// Maximum number of connections pinned to one downstream connection. At the limit, the least recently used connection
/// is evicted.
const PER_DOWNSTREAM_MAX: usize = 8;
/// Maximum number of a shard's pinned connections from one proxy to one service.
const PER_SERVICE_MAX: u32 = 4_096;

/// The idle pinned connections of one downstream connection, ordered from least to most recently used.
type PinList = RefCell<Vec<PinnedConnection>>;

/// Whether a login can be pinned to a downstream connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum DownstreamKind {
    /// An HTTP/1 connection that serves a single client, at least after the first login. It comes directly from the
    /// client or from a proxy that supports pinning.
    Exclusive,
    /// A connection from a proxy that may share it between clients.
    SharedByProxy,
    /// A single stream of an HTTP/2 connection.
    Http2 {
        /// True if the client negotiated HTTP/2 and can therefore fall back to HTTP/1.1.
        can_fall_back: bool,
    },
}

/// Destination of a pinned connection.
#[derive(Debug)]
pub(in crate::shard) struct PinKey {
    /// The endpoint that this proxy selected for the caller. `None` on the inbound side, where the remote proxy
    /// selected the endpoint.
    pub(in crate::shard) endpoint: Option<TunnelKey>,
    /// Address of the application, or `None` if the connection is to the endpoint's proxy.
    pub(in crate::shard) application: Option<TcpOrUnixAddress>,
    /// The TLS settings for an instance outside the mesh.
    pub(in crate::shard) tls: Option<TunnelKey>,
}

/// Marks a connection that must not be shared.
pub(in crate::shard) struct ConnectionPin {
    pub(in crate::shard) key: PinKey,
    /// The downstream connection's list of pinned connections. Dangling if the connection is for a single request.
    owner: Weak<PinList>,
    _permit: ConcurrencyPermit,
}

struct PinnedConnection {
    pin: Box<ConnectionPin>,
    connection: HttpConnection<HttpTransport>,
    idle_period: IdlePeriod,
}

/// The connections that are pinned to one downstream connection. They are closed when this is dropped.
pub(in crate::shard) struct PinnedConnections {
    pub(in crate::shard) downstream: DownstreamKind,
    /// Idle pinned connections. Allocated lazily on the first login.
    idle: OnceCell<Rc<PinList>>,
    client: Cell<Option<IpAddr>>,
}

/// Counts a shard's pinned connections, and closes pinned connections that are no longer usable.
#[derive(Default)]
pub(in crate::shard) struct PinRegistry {
    owners: RefCell<Vec<Weak<PinList>>>,
    counts: RefCell<HashMap<PinQuotaKey, ConcurrencyLimit>>,
}

/// The id of a proxy, and the name of the service that it connects to.
type PinQuotaKey = (Arc<str>, Arc<str>);

/// The limit that a pinned connection counts against.
#[derive(Clone, Copy)]
pub(in crate::shard) struct PinQuota<'a> {
    pub(in crate::shard) proxy: &'a str,
    pub(in crate::shard) destination: &'a str,
    /// The configured limit of connections to the destination.
    pub(in crate::shard) max: u32,
}

impl<'a> PinQuota<'a> {
    /// Returns the quota for connections to the application of `service`.
    pub(in crate::shard) fn of_inbound(
        service: &'a MeshService,
        inbound: &InboundListener,
    ) -> Self {
        Self {
            proxy: &service.id,
            destination: &service.name,
            max: inbound.gate.max,
        }
    }
}

impl PinnedConnections {
    pub(in crate::shard) const fn new(downstream: DownstreamKind) -> Self {
        Self {
            downstream,
            idle: OnceCell::new(),
            client: Cell::new(None),
        }
    }

    /// Records the client address, and closes all pinned connections if it has changed. A load balancer in front of a
    /// gateway may use one connection for several clients.
    pub(in crate::shard) fn set_client(&self, address: IpAddr) {
        if self.client.replace(Some(address)) != Some(address)
            && let Some(idle) = self.idle.get()
        {
            idle.borrow_mut().clear();
        }
    }

    /// Returns the first `Some` result of `find`, searching from the most recently used connection.
    pub(in crate::shard) fn find<T>(&self, find: impl Fn(&PinKey) -> Option<T>) -> Option<T> {
        let idle = self.idle.get()?.borrow();
        idle.iter().rev().find_map(|one| find(&one.pin.key))
    }

    /// Returns `true` if a connection to `endpoint` is pinned.
    pub(in crate::shard) fn has_endpoint(&self, endpoint: &TunnelKey) -> bool {
        self.find(|key| (key.endpoint.as_ref() == Some(endpoint)).then_some(()))
            .is_some()
    }

    /// Takes the most recently used connection that matches `is_wanted`, if it is still open.
    pub(in crate::shard) fn take(
        &self,
        is_wanted: impl Fn(&PinKey) -> bool,
    ) -> Option<PooledConnection> {
        let mut idle = self.idle.get()?.borrow_mut();
        let at = idle.iter().rposition(|one| is_wanted(&one.pin.key))?;
        let mut found = idle.remove(at);
        found.is_open().then_some(PooledConnection {
            connection: found.connection,
            was_idle: true,
            idle_period: Some(found.idle_period),
            pin: Some(found.pin),
        })
    }
}

impl PinKey {
    /// Returns the endpoint in `branch` that this connection is connected to. The endpoint may be ejected or belong to
    /// a failover target.
    pub(in crate::shard) fn endpoint_in<'a>(
        &self,
        branch: &'a UpstreamBranch,
    ) -> Option<(&'a UpstreamTarget, &'a Endpoint)> {
        let key = self.endpoint.as_ref()?;
        branch.targets.iter().find_map(|target| {
            let endpoint = target.balancer.find(&key.endpoint)?;
            (TunnelKey::new(target, endpoint) == *key).then_some((target, endpoint))
        })
    }
}

impl ConnectionPin {
    /// Returns the connection to its downstream's pinned list, or closes it if the downstream no longer exists.
    pub(super) fn keep(
        self: Box<Self>,
        connection: HttpConnection<HttpTransport>,
        idle_period: IdlePeriod,
    ) {
        let Some(owner) = self.owner.upgrade() else {
            return;
        };
        let mut idle = owner.borrow_mut();
        if idle.len() >= PER_DOWNSTREAM_MAX {
            idle.remove(0);
        }
        idle.push(PinnedConnection {
            pin: self,
            connection,
            idle_period,
        });
    }
}

impl PinnedConnection {
    /// Returns `false` if the connection has unexpected data, has been or is about to be closed by the peer, or belongs
    /// to a closing tunnel.
    fn is_open(&mut self) -> bool {
        let connection = &mut self.connection;
        let cx = &mut Context::from_waker(Waker::noop());
        connection.input.is_empty()
            && connection.poll_more(cx).is_pending()
            && connection.io.is_reusable()
            && !self.idle_period.has_ended(&connection.io, Instant::now())
    }
}

impl PinRegistry {
    /// Creates a pin for a connection. Returns `None` if the quota is exhausted. Without an `owner`, the connection is
    /// closed after one request.
    pub(in crate::shard) fn pin(
        &self,
        owner: Option<&PinnedConnections>,
        key: PinKey,
        quota: PinQuota<'_>,
    ) -> Option<Box<ConnectionPin>> {
        let permit = self
            .counts
            .borrow_mut()
            .entry((quota.proxy.into(), quota.destination.into()))
            .or_insert_with(|| ConcurrencyLimit::new(PER_SERVICE_MAX))
            .try_acquire_below(quota.max.min(PER_SERVICE_MAX))?;
        let register = || {
            let idle = Rc::default();
            self.owners.borrow_mut().push(Rc::downgrade(&idle));
            idle
        };
        let owner = owner.map(|owner| Rc::downgrade(owner.idle.get_or_init(register)));
        Some(Box::new(ConnectionPin {
            key,
            owner: owner.unwrap_or_default(),
            _permit: permit,
        }))
    }

    /// Closes idle pinned connections that are no longer usable, so that they do not prevent a tunnel from draining.
    pub(super) fn sweep(&self) {
        self.owners.borrow_mut().retain(|owner| {
            let Some(idle) = owner.upgrade() else {
                return false;
            };
            idle.borrow_mut().retain_mut(PinnedConnection::is_open);
            true
        });
        self.counts
            .borrow_mut()
            .retain(|_, count| count.in_use() > 0);
    }
}

//! Limits the number of connections per remote address on the server port.
//!
//! Each connection holds a permit until it closes. The limit only affects new connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use weft_cluster::{CapacityLimit, LimitUsage};
use weft_proto::clock::Clock;

use super::ServerPortConnection;

/// The per-address connection limit (`limits.rpc_max_conns_per_client`) and a counter of refused connections.
pub(crate) struct MaxConns {
    max: AtomicUsize,
    /// Open connections by address. Excludes servers of other datacenters, which have a higher limit.
    pub(super) open: ConnectionsByAddress,
    refused: Counter,
    last_logged: Mutex<Option<Duration>>,
    pub(super) clock: Arc<dyn Clock>,
}

impl MaxConns {
    /// Minimum time between two log messages about refusals: a flood must not fill the disk with log lines.
    const LOG_INTERVAL: Duration = Duration::from_secs(1);

    pub(crate) fn new(max: usize, clock: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            max: max.into(),
            open: ConnectionsByAddress::default(),
            refused: Counter::default(),
            last_logged: Mutex::new(None),
            clock,
        })
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_server_connections_refused",
            "Connections refused at limits.rpc_max_conns_per_client",
            self.refused.clone(),
        );
    }

    /// Returns the limit usage of the address with the most connections.
    pub(crate) fn usage(&self) -> LimitUsage {
        let most = self.open.lock().values().copied().max();
        CapacityLimit::AddressConnections.usage(most.unwrap_or_default(), self.get())
    }

    pub(crate) fn set(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    pub(super) fn refused(&self, from: SocketAddr, limit: usize) {
        self.refused.inc();
        let now = self.clock.monotonic();
        let mut last = self.last_logged.lock();
        if last.is_none_or(|last| now.saturating_sub(last) >= Self::LOG_INTERVAL) {
            *last = Some(now);
            let refused = self.refused.get();
            tracing::warn!(peer.addr = %from, limit, refused, "connection refused: limits.rpc_max_conns_per_client reached");
        }
    }
}

/// Open connections by address.
pub(crate) type ConnectionsByAddress = Arc<Mutex<BTreeMap<IpAddr, usize>>>;

/// Permit for one connection from an address, released on drop.
pub(crate) struct AddressPermit {
    counts: ConnectionsByAddress,
    ip: IpAddr,
}

impl AddressPermit {
    pub(crate) fn take(counts: &ConnectionsByAddress, ip: IpAddr, max: usize) -> Option<Self> {
        let mut map = counts.lock();
        let count = map.entry(ip).or_insert(0);
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(Self {
            counts: counts.clone(),
            ip,
        })
    }
}

impl Drop for AddressPermit {
    fn drop(&mut self) {
        let mut map = self.counts.lock();
        if let Some(count) = map.get_mut(&self.ip) {
            *count -= 1;
            if *count == 0 {
                map.remove(&self.ip);
            }
        }
    }
}

/// A connection with its peer address and its permit.
pub(crate) struct PermittedConnection {
    pub(super) stream: ServerPortConnection,
    pub(super) from: SocketAddr,
    _address_permit: AddressPermit,
    _port_permit: Option<tokio::sync::OwnedSemaphorePermit>,
}

impl tokio::io::AsyncRead for PermittedConnection {
    fn poll_read(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl tokio::io::AsyncWrite for PermittedConnection {
    fn poll_write(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        buf: &[u8],
    ) -> std::task::Poll<io::Result<usize>> {
        std::pin::Pin::new(&mut self.stream).poll_write(cx, buf)
    }
    fn poll_flush(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.stream).poll_flush(cx)
    }
    fn poll_shutdown(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        std::pin::Pin::new(&mut self.stream).poll_shutdown(cx)
    }
    fn poll_write_vectored(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> std::task::Poll<io::Result<usize>> {
        std::pin::Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl PermittedConnection {
    /// Wraps a connection. `port_permit` is set for ports that also limit the total number of connections.
    pub(crate) fn new(
        stream: ServerPortConnection,
        from: SocketAddr,
        address_permit: AddressPermit,
        port_permit: Option<tokio::sync::OwnedSemaphorePermit>,
    ) -> Self {
        Self {
            stream,
            from,
            _address_permit: address_permit,
            _port_permit: port_permit,
        }
    }

    /// Returns the client's address.
    pub(crate) fn from(&self) -> SocketAddr {
        self.from
    }
}

impl tonic::transport::server::Connected for PermittedConnection {
    type ConnectInfo = SocketAddr;
    fn connect_info(&self) -> SocketAddr {
        self.from
    }
}

//! Connections for requests to the application of a service, or to an instance outside the mesh.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::time::timeout;

use super::HttpTransport;
use crate::balance::ActiveConnection;
use crate::config::{ExternalService, InboundListener, MeshService, TcpOrUnixAddress};
use crate::http::http2::Http2Connection;
use crate::shard::external::tls_key;
use crate::shard::inbound::dial;
use crate::shard::pools::tunnels::TunnelKey;
use crate::shard::pools::{PoolKey, PooledConnection};
use crate::shard::{ProxyShard, RefusalCause};

/// The instance outside the mesh that a request goes to.
pub(super) struct CalledInstance {
    pub(super) address: TcpOrUnixAddress,
    /// Host for the request; `None`: that of the caller.
    pub(super) host: Option<Arc<str>>,
    /// `None`: it is called without TLS.
    key: Option<TunnelKey>,
    _active: ActiveConnection,
}

impl CalledInstance {
    fn new(external: &ExternalService, at: SocketAddr, active: ActiveConnection) -> Self {
        Self {
            address: TcpOrUnixAddress::Tcp(at),
            host: external.host(at),
            key: tls_key(external, at),
            _active: active,
        }
    }

    /// With TLS, only requests to the same service share a connection, because the gateway has proven its identity there.
    pub(super) fn pool_key(&self) -> PoolKey<'_> {
        self.key
            .as_ref()
            .map_or(PoolKey::Application(&self.address), PoolKey::Upstream)
    }
}

impl ProxyShard {
    /// A connection to the application at `address`, or for a service outside the mesh to one of its instances.
    pub(super) async fn connect_application(
        &self,
        service: &MeshService,
        inbound: &InboundListener,
        address: &TcpOrUnixAddress,
        needs_new: bool,
    ) -> Result<(PooledConnection, Option<CalledInstance>), RefusalCause> {
        let (limit, uses_http2) = (
            inbound.connect_timeout,
            inbound.http.is_some_and(|http| http.uses_http2),
        );
        let (socket, instance) = if let Some(external) = &inbound.external {
            let called = (&service.name, external);
            let first = self.picker.pick_instance(called, &[]);
            if let Some(first) = &first {
                let instance = CalledInstance::new(external, first.address, first.state.begin());
                if let Some(open) = self
                    .pools
                    .take(instance.pool_key(), needs_new, uses_http2)
                    .await
                {
                    return Ok((open, Some(instance)));
                }
            }
            // Boxed like all handshakes, which are rare: otherwise the task of each request would have room for one.
            let connected = Box::pin(self.dial_external(called, first, limit)).await?;
            (
                connected.socket,
                Some(CalledInstance::new(
                    external,
                    connected.instance,
                    connected.active,
                )),
            )
        } else {
            if let Some(open) = self
                .pools
                .take(PoolKey::Application(address), needs_new, uses_http2)
                .await
            {
                return Ok((open, None));
            }
            (dial(address, limit).await?, None)
        };
        if !uses_http2 {
            return Ok((HttpTransport::Local(socket).into(), instance));
        }
        let address = instance
            .as_ref()
            .map_or(address, |instance| &instance.address);
        let failed =
            |why: &dyn Display| RefusalCause::unreachable("proxy.no_application", address, why);
        let handshake = timeout(limit, Box::pin(Http2Connection::new(socket))).await;
        let open = handshake
            .map_err(|_| failed(&"no HTTP/2 handshake in time"))?
            .map_err(|cause| failed(&cause))?;
        let key = instance
            .as_ref()
            .map_or(PoolKey::Application(address), CalledInstance::pool_key);
        Ok((self.pools.share_http2(key, open), instance))
    }
}

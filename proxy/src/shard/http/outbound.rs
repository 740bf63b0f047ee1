//! Handles HTTP connections from local applications to their upstreams.
//!
//! Reads requests and decides after each response whether the connection can be reused. Routing and retries are done by
//! [`super::request_retries`].

use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use super::super::AuthenticatedCaller;
use super::super::ProxyShard;
use super::inbound::note_refusal;
use super::request_routing::CalledUpstream;
use super::{ConnectionReuse, ErrorResponse, ParsedRequest, finish, is_http2, refuse};
use crate::app_socket::AppSocket;
use crate::config::{HttpSettings, MeshService, OutboundListener, RunningConfig};
use crate::http::client_cert::ClientCertificate;
use crate::http::exchange::HttpConnection;
use crate::http::http2;
use crate::http::http2::PeerDistance;
use crate::observe::telemetry::ServicePair;
use crate::relay::{RelayHandle, RelayStream};
use crate::shard::container_call::ContainerCall;
use crate::shard::open_connections::OutgoingHandle;
use crate::shard::outbound::outbound_pair;
use crate::shard::pools::pinned::{DownstreamKind, PinnedConnections};
use crate::task::spawn_boxed;

/// Information about the client of a downstream connection.
#[derive(Clone)]
pub(super) struct DownstreamClient {
    /// Labels for metrics. For clients of a gateway, [`OutboundListener::branch_pairs`] takes precedence.
    pub(super) pair: ServicePair,
    /// Address of the client, or `None` for Unix sockets.
    pub(super) address: Option<SocketAddr>,
    /// HTTP version for the access log.
    pub(super) protocol: &'static str,
    /// The gateway's port, if the client is outside the mesh.
    pub(super) gateway: Option<SocketAddr>,
    /// The certificate of a client outside the mesh.
    pub(super) certificate: Option<Rc<ClientCertificate>>,
    /// The calling service in a peered cluster, if a mesh gateway is routing its requests.
    pub(super) peer_caller: Option<Rc<AuthenticatedCaller>>,
    pub(super) container_call: Option<Rc<ContainerCall>>,
}

impl DownstreamClient {
    /// Creates a client on this machine with no address.
    pub(super) fn local(service: &MeshService, outbound: &OutboundListener) -> Self {
        Self {
            pair: outbound_pair(service, outbound.destination.clone()),
            address: None,
            protocol: "HTTP/1.1",
            gateway: None,
            certificate: None,
            peer_caller: None,
            container_call: None,
        }
    }
}

impl ProxyShard {
    /// Forwards the HTTP/1 or HTTP/2 requests of one connection.
    pub(in super::super) async fn call_requests(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        outbound: Arc<OutboundListener>,
        http: HttpSettings,
        mut local: AppSocket,
        peer_caller: Option<Rc<AuthenticatedCaller>>,
        container_call: Option<Rc<ContainerCall>>,
    ) {
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        let requests = OutgoingHandle::Requests(Rc::downgrade(&relay_handle));
        self.connections
            .watch_call(&service, Some(&outbound), requests);
        {
            // Pin the future first, because `select!` would otherwise copy this large future.
            let calling = pin!(self.call_http1_or_http2(
                service,
                outbound,
                http,
                &mut local,
                peer_caller,
                container_call
            ));
            tokio::select! {
                biased;
                () = calling => return,
                // The upstream was removed, or the process is shutting down.
                () = relay_handle.stopped() => {}
            }
        }
        if relay_handle.is_cut_off() {
            local.abort();
        }
    }

    async fn call_http1_or_http2(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        outbound: Arc<OutboundListener>,
        http: HttpSettings,
        local: &mut AppSocket,
        peer_caller: Option<Rc<AuthenticatedCaller>>,
        container_call: Option<Rc<ContainerCall>>,
    ) {
        let mut client = DownstreamClient {
            address: local.peer(),
            peer_caller,
            container_call,
            ..DownstreamClient::local(&service, &outbound)
        };
        let mut downstream = HttpConnection::new(local);
        if !is_http2(&mut downstream, outbound.idle_timeout).await {
            let calling = self.call_sequentially(service, outbound, http, &client, downstream);
            return calling.await;
        }
        client.protocol = "HTTP/2";
        let distance = match client.peer_caller {
            Some(_) => PeerDistance::Unknown,
            None => PeerDistance::ThisMachine,
        };
        let client = Rc::new(client);
        let open = |between| {
            let shard = self.clone();
            let service = service.clone();
            let outbound = outbound.clone();
            let client = client.clone();
            spawn_boxed(async move {
                let downstream = HttpConnection::new(between);
                let calling = shard.call_sequentially(service, outbound, http, &client, downstream);
                calling.await;
            });
        };
        let id = &service.id;
        let name = &outbound.name;
        let departure = self
            .connections
            .drain_requested(|config| upstream(config, id, name).is_some());
        http2::serve(downstream, http, distance, open, departure).await;
    }

    async fn call_sequentially<A: RelayStream>(
        &self,
        service: Arc<MeshService>,
        outbound: Arc<OutboundListener>,
        http: HttpSettings,
        client: &DownstreamClient,
        mut downstream: HttpConnection<A>,
    ) {
        let mut request = ParsedRequest::default();
        let kind = client.peer_caller.as_deref().map_or(
            DownstreamKind::Exclusive,
            AuthenticatedCaller::downstream_kind,
        );
        let pins = PinnedConnections::of(&mut downstream, kind);
        loop {
            let read = request
                .read(&mut downstream, http, outbound.idle_timeout)
                .await;
            let length = request.bytes.len();
            let read = match read {
                Ok(true) => request.head.has_room(length).map(|()| true),
                other => other,
            };
            match read {
                Ok(true) => {}
                Ok(false) => break,
                Err(refusal) => {
                    let refused = ErrorResponse::unreadable(refusal, &client.pair);
                    note_refusal(&self.recorder, &service, &client.pair, &refused);
                    refuse(&mut downstream, &refused, None).await;
                    break;
                }
            }
            // Reload the configuration, because it may have changed since the connection was opened.
            let now = upstream(&self.context.config(), &service.id, &outbound.name);
            let wall =
                || i64::try_from(self.context.clock.wall().get() / 1_000).unwrap_or(i64::MAX);
            if let Some(caller) = &client.peer_caller
                && (now.is_none()
                    || wall() > caller.not_after
                    || self.connections.is_cut_off(caller))
            {
                let detail = "the service is not exported with routes any more, or the caller's certificate is not valid any more";
                let refused = ErrorResponse::new(403, "proxy.identity", detail);
                note_refusal(&self.recorder, &service, &client.pair, &refused);
                refuse(&mut downstream, &refused, None).await;
                break;
            }
            // Disable keep-alive if the upstream was removed or another process is taking over, so that the client
            // reconnects.
            request.head.keeps_alive &= now.is_some() && !self.connections.is_draining();
            let (service, outbound) = now.unwrap_or_else(|| (service.clone(), outbound.clone()));
            let destination = CalledUpstream {
                service: &service,
                outbound: &outbound,
                http,
            };
            let calling = self.call_request(destination, client, &pins, &mut downstream, &request);
            match calling.await {
                ConnectionReuse::Next if request.head.keeps_alive => {}
                ConnectionReuse::Next | ConnectionReuse::End => break,
                ConnectionReuse::Abort => return downstream.abort(),
            }
        }
        finish(&mut downstream).await;
    }
}

/// Looks up the upstream `name` of service `id` in the current configuration.
fn upstream(
    config: &RunningConfig,
    id: &str,
    name: &str,
) -> Option<(Arc<MeshService>, Arc<OutboundListener>)> {
    let service = config.service(id)?;
    let outbound = service.outbounds.iter().find(|now| *now.name == *name)?;
    Some((service.clone(), outbound.clone()))
}

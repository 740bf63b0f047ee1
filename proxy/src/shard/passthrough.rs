//! Handles connections to a mesh gateway.
//!
//! The gateway selects an endpoint by server name (SNI) and then copies bytes. It terminates TLS only for an exported
//! service with routes, and then forwards the caller's identity (ADR 49). Callers are authorized by the destination
//! proxy.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::config::{PassthroughGateway, PassthroughRoute};
use crate::plan::passthrough::split_instance;
use crate::tls::OutsideTlsStream;
use crate::tls::handshake;
use crate::tls::handshake::AuthenticatedStream;

/// Timeout for receiving the caller's ClientHello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);

impl ProxyShard {
    /// Serves one connection to a mesh gateway until it closes.
    pub(super) async fn pass_through(
        self: &Rc<Self>,
        gateway: Arc<PassthroughGateway>,
        mut stream: TcpStream,
    ) {
        let Some(_permit) = gateway.connections.try_acquire() else {
            return self
                .recorder
                .reject_gateway_client(&gateway.name, &RefusalCause::new("proxy.limit"));
        };
        let Some(waiting) = gateway.hellos.try_acquire() else {
            return self
                .recorder
                .reject_gateway_client(&gateway.name, &RefusalCause::new("proxy.handshakes"));
        };
        let mut received = BytesMut::new();
        let reading = async {
            let hello = handshake::inspect_client_hello(&mut stream, &mut received, |hello| {
                let name = hello.server_name().unwrap_or_default();
                name.to_ascii_lowercase()
            });
            let hello = hello.await;
            hello.map_err(|error| RefusalCause::of_client_hello(&error))
        };
        let read = timeout(HELLO_TIMEOUT, reading).await;
        drop(waiting);
        let late = |_| Err(RefusalCause::new("tls.handshake_timeout"));
        let server_name = match read.unwrap_or_else(late) {
            Ok(name) => name,
            Err(cause) => return self.recorder.reject_gateway_client(&gateway.name, &cause),
        };
        let (instance, name) = split_instance(&server_name);
        match self.destinations.passthrough_route(&gateway, name).await {
            Ok(route) if instance.is_none() && route.plan.routed.is_some() => {
                if let Err(cause) = route_requests(self, &gateway, &route, stream, received).await {
                    self.recorder.reject_gateway_client(&gateway.name, &cause);
                }
            }
            Ok(route) => {
                let first = instance.and_then(|label| route.instance(label)).cloned();
                let caller = AppSocket::from(stream).replay(received);
                self.relays
                    .forward_passthrough(&self.connector, &gateway, &route, first, caller)
                    .await;
            }
            Err(cause) => self.recorder.reject_gateway_client(&gateway.name, &cause),
        }
    }
}

/// Serves a peer's connection to an exported service with routes. `received` contains the ClientHello.
async fn route_requests(
    shard: &Rc<ProxyShard>,
    gateway: &PassthroughGateway,
    route: &PassthroughRoute,
    mut stream: TcpStream,
    mut received: BytesMut,
) -> Result<(), RefusalCause> {
    let service = shard.context.config().service(&gateway.id).cloned();
    let found = service
        .zip(route.plan.routed.as_ref())
        .and_then(|(service, routed)| {
            let outbound = service
                .outbounds
                .iter()
                .find(|one| one.name == routed.upstream)?
                .clone();
            Some((outbound.http?, outbound, service, &routed.peer))
        });
    let Some((http, outbound, service, peer)) = found else {
        let detail = format!(
            "the gateway has no certificate or no routes for {} yet",
            route.destination
        );
        return Err(RefusalCause::with("gateway.routes", &detail));
    };
    let _ = stream.set_nodelay(true);
    let is_admitted = |name: Option<&str>| name.is_some_and(|name| name.eq_ignore_ascii_case(peer));
    let handshake = async {
        let offers = handshake::offers_pinning_http;
        let pins = handshake::inspect_client_hello(&mut stream, &mut received, offers).await;
        let config = if pins.map_err(|error| RefusalCause::of_client_hello(&error))? {
            service.identity.pinning_http_server()
        } else {
            service.identity.plain_server.clone()
        };
        shard
            .handshakes
            .handshake_with(&service, stream, received, config, &is_admitted)
            .await
    };
    let (caller, stream) = shard.handshakes.in_time(HELLO_TIMEOUT, handshake).await?;
    let AuthenticatedStream::Plain(stream) = stream else {
        return Err(RefusalCause::new("tls.handshake"));
    };
    let socket = OutsideTlsStream::Rustls(stream).into();
    shard
        .call_requests(service, outbound, http, socket, Some(Rc::new(caller)), None)
        .await;
    Ok(())
}

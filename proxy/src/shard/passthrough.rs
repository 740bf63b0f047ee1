//! Handles connections to a mesh gateway.
//!
//! The gateway selects an endpoint by server name (SNI) and then copies bytes. It terminates TLS only for an exported
//! service with routes, and then forwards the caller's identity (ADR 49). Callers are authorized by the destination
//! proxy.

use std::io::Write as _;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::external::ExternalConnection;
use super::open_connections::OutgoingHandle;
use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::balance::Endpoint;
use crate::config::{PassthroughGateway, PassthroughRoute};
use crate::observe::access_log::line_queue::LineDestination;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::plan::passthrough::split_instance;
use crate::relay::{ConnectionRelay, RelayHandle};
use crate::tls::OutsideTlsStream;
use crate::tls::handshake;
use crate::tls::handshake::AuthenticatedStream;
use crate::wire::ResetReason;

/// Timeout for receiving the caller's ClientHello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting to one endpoint. It leaves time to try another endpoint within the caller's 5 s timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Idle connections are closed after this time.
const IDLE_TIMEOUT: Duration = Duration::from_hours(1);
/// Reason id: the server name is missing, or does not match a service that is reachable through the gateway.
const UNKNOWN_NAME: &str = "gateway.unknown_name";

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
        match self.passthrough_route(&gateway, name).await {
            Ok(route) if instance.is_none() && route.plan.routed.is_some() => {
                if let Err(cause) = route_requests(self, &gateway, &route, stream, received).await {
                    self.recorder.reject_gateway_client(&gateway.name, &cause);
                }
            }
            Ok(route) => {
                let first = instance.and_then(|label| route.instance(label)).cloned();
                let caller = AppSocket::from(stream).replay(received);
                self.forward_passthrough(&gateway, &route, first, caller)
                    .await;
            }
            Err(cause) => self.recorder.reject_gateway_client(&gateway.name, &cause),
        }
    }

    /// Returns the route for a server name, requesting it from the agent if it is not configured yet.
    async fn passthrough_route(
        &self,
        gateway: &PassthroughGateway,
        name: &str,
    ) -> Result<Arc<PassthroughRoute>, RefusalCause> {
        let unknown = || {
            let detail = format!("the server name {name:?} matches no healthy instance");
            RefusalCause::with(UNKNOWN_NAME, &detail)
        };
        if !gateway.is_known_domain(name) {
            return Err(unknown());
        }
        let find = || {
            let config = self.context.config();
            config.passthrough(&gateway.id)?.route(name).cloned()
        };
        let report_use = || {
            let sink = LineDestination::RequestedAddresses {
                service: gateway.id.to_string(),
            };
            gateway.name_requests.push(&sink, |line| {
                // Writing to a vector cannot fail.
                let _ = writeln!(line, "{name}");
            });
        };
        let found = self
            .unrouted
            .find_or_request(&self.context, find, report_use)
            .await?;
        let route = found.ok_or_else(unknown)?;
        if route.take_report_due(self.context.clock.monotonic()) {
            report_use();
        }
        if route.targets.balancer.endpoints().is_empty() && route.plan.routed.is_none() {
            Err(unknown())
        } else {
            Ok(route)
        }
    }

    /// Copies bytes between a caller and an endpoint of `route`. Tries the endpoint `first` before the other endpoints.
    async fn forward_passthrough(
        &self,
        gateway: &PassthroughGateway,
        route: &PassthroughRoute,
        first: Option<Endpoint>,
        caller: AppSocket,
    ) {
        let pair = ServicePair {
            direction: TrafficDirection::Outbound,
            source: gateway.name.clone(),
            destination: route.destination.clone(),
            instance: gateway.id.clone(),
        };
        let began = self.context.clock.monotonic();
        let targets = (&route.destination, &route.targets);
        let limit = gateway
            .plan
            .connect_timeout
            .map_or(CONNECT_TIMEOUT, |limit| limit.min(CONNECT_TIMEOUT));
        let connected = self.dial_external(targets, first, limit).await;
        let ExternalConnection {
            socket,
            instance,
            active: _active,
        } = match connected {
            Ok(connected) => connected,
            Err(cause) => {
                caller.abort_on_close();
                self.recorder.metrics().refused(&pair, cause.reason);
                tracing::debug!(service.source = %pair.source, service.destination = %pair.destination, reason = cause.reason, detail = %cause.detail, "connection refused");
                return;
            }
        };
        let counter = self.recorder.opened(&pair);
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        let relay = OutgoingHandle::Relay(Rc::downgrade(&relay_handle), IDLE_TIMEOUT);
        self.connections.watch_mesh_gateway(&gateway.id, relay);
        let outcome = ConnectionRelay::new(caller, socket, relay_handle, counter).await;
        let took = self.context.clock.monotonic().saturating_sub(began);
        let mut telemetry = self.recorder.metrics();
        telemetry.closed(&pair, &outcome, took);
        let reason = outcome.reset.map_or("", ResetReason::id);
        tracing::debug!(service.source = %pair.source, service.destination = %pair.destination, peer.addr = %instance, duration_seconds = took.as_secs_f64(), reason, "connection closed");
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

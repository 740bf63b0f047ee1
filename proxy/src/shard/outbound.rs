//! Handles connections from local applications to their upstreams.
//!
//! Connects to an endpoint, and fails over to another endpoint as long as no application has received any bytes.
//! Upstreams with an HTTP protocol are handled by `http::outbound`.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use weft_identity::ca::MeshVerifier;

use super::container_call::{ContainerCall, port_at};
use super::open_connections::OutgoingHandle;
use super::pools::{UpstreamConnection, WAITED};
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::balance::{Endpoint, EndpointKey};
use crate::byte_counter::ByteCounter;
use crate::config::{MeshService, OutboundListener, UpstreamBranch};
use crate::numbered_port::NumberedPort;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::relay::{ConnectionRelay, RelayHandle};
use crate::tunnel::ConnectionOutcome;
use crate::wire::ResetReason;

/// Maximum number of endpoints tried for one connection.
pub(super) const TRIES: usize = 3;
/// Reason id: the service is outside the mesh, and none of its terminating gateways can be reached.
pub(super) const NO_GATEWAY: &str = "egress.no_gateway";

impl ProxyShard {
    /// Forwards a connection of `service` to an endpoint of `outbound`.
    pub(super) async fn call(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        outbound: Arc<OutboundListener>,
        local: AppSocket,
        call: Option<Rc<ContainerCall>>,
    ) {
        if let Some(http) = outbound.http {
            return self
                .call_requests(service, outbound, http, local, None, call)
                .await;
        }
        let pair = outbound_pair(&service, outbound.destination.clone());
        let caller = local.peer();
        let ends = ConnectionAddresses {
            remote: caller.as_ref().map(|address| address as _),
            local: Some(&outbound.bind),
            upstream: None,
        };
        let to = (&service, &*outbound);
        self.forward_connection(to, &pair, ends, local, call.as_deref())
            .await;
    }

    /// Forwards a connection to a local container's port that is not covered by any config entry.
    pub(super) async fn call_container(
        &self,
        service: &Arc<MeshService>,
        called: &Arc<MeshService>,
        to: SocketAddr,
        local: AppSocket,
    ) {
        let pair = outbound_pair(service, called.name.clone());
        let began = self.context.clock.monotonic();
        let caller = local.peer();
        let port = NumberedPort::from(to).name();
        let counter = self.recorder.opened(&pair);
        let (outcome, refused) = self
            .call_local_service(service, None, Some(&port), called, local, counter)
            .await;
        if let Some(local) = refused {
            local.abort_on_close();
        }
        let ends = ConnectionAddresses {
            remote: caller.as_ref().map(|address| address as _),
            local: None,
            upstream: Some(&to),
        };
        self.recorder.closed(service, &pair, &outcome, began, ends);
    }

    /// Forwards a TCP connection to an endpoint of `outbound`, and records the result. `ends` contains the client's
    /// address and the local listener address.
    pub(super) async fn forward_connection(
        &self,
        (service, outbound): (&Arc<MeshService>, &OutboundListener),
        pair: &ServicePair,
        ends: ConnectionAddresses<'_>,
        mut local: AppSocket,
        call: Option<&ContainerCall>,
    ) {
        let began = self.context.clock.monotonic();
        let refuse = |local: AppSocket, cause: &RefusalCause| {
            local.abort_on_close();
            self.recorder.refused(service, pair, cause, ends);
        };
        let Some(_permit) = outbound.gate.try_acquire() else {
            return refuse(local, &RefusalCause::new("proxy.limit"));
        };
        let mut tried = Vec::new();
        // The last endpoint that refused the connection, and the outcome.
        let mut refusal: Option<(ConnectionOutcome, Endpoint)> = None;
        let (outcome, endpoint) = loop {
            let reached = self
                .connect_to_endpoint(service, outbound, call, pair, &mut tried)
                .await;
            let (connection, port, endpoint) = match (reached, refusal.take()) {
                (Ok(found), None) => {
                    self.recorder.metrics().opened(pair);
                    found
                }
                (Ok(found), Some(_)) => found,
                (Err(cause), None) => return refuse(local, &cause),
                (Err(_), Some(refusal)) => {
                    local.abort_on_close();
                    break refusal;
                }
            };
            let _active = endpoint.state.begin();
            let connection = (connection, port);
            let (outcome, refused) = self
                .relay_to_endpoint(
                    service,
                    outbound,
                    connection,
                    local,
                    self.recorder.byte_counter(pair),
                )
                .await;
            match outcome.reset {
                // A closed port other than the service's port does not indicate that the instance is unhealthy.
                Some(ResetReason::NoApplication) if outbound.keeps_called_port() => {}
                Some(reason @ (ResetReason::NoApplication | ResetReason::NoPort)) => {
                    self.picker.record_reset(outbound, &endpoint.state, reason);
                }
                None => endpoint.state.record_success(),
                Some(_) => {}
            }
            let Some(unserved) = refused else {
                break (outcome, endpoint);
            };
            // No application has received a byte, so another instance can serve the connection.
            local = unserved;
            refusal = Some((outcome, endpoint));
        };
        let ends = ConnectionAddresses {
            upstream: Some(&endpoint.address),
            ..ends
        };
        self.recorder.closed(service, pair, &outcome, began, ends);
    }

    /// Forwards a connection to one endpoint until it closes. Returns the `local` socket for a retry if the endpoint
    /// refused the connection before its application received any data.
    async fn relay_to_endpoint(
        &self,
        service: &Arc<MeshService>,
        outbound: &OutboundListener,
        (connection, port): (UpstreamConnection, Option<Arc<str>>),
        local: AppSocket,
        counter: ByteCounter,
    ) -> (ConnectionOutcome, Option<AppSocket>) {
        match connection {
            UpstreamConnection::Tunnel(tunnel) => match tunnel
                .with_port(port, || tunnel.open(local))
            {
                Ok(stream) => {
                    let mut stream = stream.counted_by(counter);
                    let carried =
                        OutgoingHandle::Stream(tunnel, stream.id(), outbound.stated_idle_timeout());
                    self.connections
                        .watch_call(service, Some(outbound), carried);
                    let outcome = (&mut stream).await;
                    (outcome, stream.take_refused())
                }
                // In rare cases, the tunnel reaches its stream limit after it was selected.
                Err(local) => {
                    let outcome = ConnectionOutcome {
                        reset: Some(ResetReason::Limit),
                        ..ConnectionOutcome::default()
                    };
                    (outcome, Some(local))
                }
            },
            UpstreamConnection::Direct(stream) => {
                let relay_handle = RelayHandle::new(self.context.tick.clone());
                let relay =
                    OutgoingHandle::Relay(Rc::downgrade(&relay_handle), outbound.idle_timeout);
                self.connections.watch_call(service, Some(outbound), relay);
                (
                    ConnectionRelay::new(local, *stream, relay_handle, counter).await,
                    None,
                )
            }
            UpstreamConnection::Plaintext(stream) => {
                let relay_handle = RelayHandle::new(self.context.tick.clone());
                let relay = OutgoingHandle::Relay(
                    Rc::downgrade(&relay_handle),
                    outbound.stated_idle_timeout(),
                );
                self.connections.watch_call(service, Some(outbound), relay);
                let relaying =
                    ConnectionRelay::new(local, AppSocket::from(stream), relay_handle, counter);
                (relaying.await, None)
            }
            UpstreamConnection::SameNode(target) => {
                self.call_local_service(
                    service,
                    Some(outbound),
                    port.as_deref(),
                    &target,
                    local,
                    counter,
                )
                .await
            }
        }
    }

    /// Connects to an endpoint that is not in `tried`. Also returns the named port to use there.
    async fn connect_to_endpoint(
        &self,
        service: &MeshService,
        outbound: &OutboundListener,
        call: Option<&ContainerCall>,
        pair: &ServicePair,
        tried: &mut Vec<EndpointKey>,
    ) -> Result<(UpstreamConnection, Option<Arc<str>>, Endpoint), RefusalCause> {
        let mut last = None;
        let branch = outbound
            .branches
            .first()
            .ok_or(RefusalCause::new("proxy.no_endpoint"))?;
        while tried.len() < TRIES {
            let now = self.context.clock.monotonic();
            let Some((target, endpoint)) = self.picker.pick(branch, call, tried, now, None) else {
                break;
            };
            tried.push(endpoint.key());
            let reaching =
                self.pools
                    .connect_endpoint(service, target, &endpoint, branch.connect_timeout);
            match reaching.await {
                Ok(connection) => {
                    let now_after = self.context.clock.monotonic();
                    if matches!(
                        connection,
                        UpstreamConnection::Direct(_) | UpstreamConnection::Plaintext(_)
                    ) {
                        let took = now_after.saturating_sub(now);
                        endpoint.state.record_connection(took, now_after);
                    }
                    if branch.is_failover(target) {
                        self.recorder.metrics().of(pair).failovers += 1;
                    }
                    return Ok((connection, port_at(call, target, &endpoint), endpoint));
                }
                // Do not record a failure, because the task that performed the handshake has already recorded it.
                Err(cause) if cause.reason == WAITED => last = Some(cause),
                Err(cause) => {
                    self.picker.record_failure(target, &endpoint, cause.reason);
                    last = Some(cause);
                }
            }
        }
        Err(match last {
            Some(cause) if branch.is_outside_mesh() => cause.of_gateway(&outbound.destination),
            Some(cause) => cause,
            None => no_endpoint(branch, outbound),
        })
    }
}

pub(super) fn no_endpoint(branch: &UpstreamBranch, outbound: &OutboundListener) -> RefusalCause {
    let reason = if branch.is_outside_mesh() {
        NO_GATEWAY
    } else {
        "proxy.no_endpoint"
    };
    RefusalCause::with(reason, &branch.no_endpoint_detail(&outbound.destination))
}

/// Returns the metric labels for outbound calls from `service`.
pub(super) fn outbound_pair(service: &MeshService, destination: Arc<str>) -> ServicePair {
    ServicePair {
        direction: TrafficDirection::Outbound,
        source: service.name.clone(),
        destination,
        instance: service.id.clone(),
    }
}

impl RefusalCause {
    /// Converts this cause into a failure to reach a terminating gateway for `service`.
    pub(super) fn of_gateway(self, service: &str) -> Self {
        // Keep causes that result from local limits unchanged.
        if matches!(self.reason, WAITED | "proxy.pending" | "proxy.limit") {
            return self;
        }
        let detail = match self.detail.as_str() {
            "" => self.reason,
            detail => detail,
        };
        let detail = format!("cannot reach a terminating gateway for {service}: {detail}");
        Self::with(NO_GATEWAY, &detail)
    }

    /// Builds the cause for a failed TLS handshake.
    pub(super) fn of_tls(error: &std::io::Error) -> Self {
        let inner = error
            .get_ref()
            .and_then(|e| e.downcast_ref::<rustls::Error>());
        let Some(tls) = inner else {
            return Self::with("tls.closed", error);
        };
        if let Some(refusal) = MeshVerifier::refusal(tls) {
            return Self::with(refusal.reason.id(), refusal);
        }
        let reason = match tls {
            rustls::Error::InvalidMessage(_) => "tls.not_tls",
            rustls::Error::AlertReceived(_) => "tls.refused_by_peer",
            rustls::Error::NoCertificatesPresented => "tls.no_certificate",
            _ => "tls.handshake",
        };
        Self::with(reason, tls)
    }
}

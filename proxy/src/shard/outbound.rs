//! Handles connections from local applications to their upstreams.
//!
//! Connects to an endpoint, and fails over to another endpoint as long as no application has received any bytes.
//! Upstreams with an HTTP protocol are handled by `http::outbound`.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use weft_identity::ca::MeshVerifier;

use super::connector::ConnectedEndpoint;
use super::connector::attempt_budget::AttemptBudget;
use super::container_call::ContainerCall;
use super::open_connections::OutgoingHandle;
use super::pools::{UpstreamConnection, WAITED};
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::balance::Endpoint;
use crate::byte_counter::ByteCounter;
use crate::config::{MeshService, OutboundListener};
use crate::numbered_port::NumberedPort;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::relay::{ConnectionRelay, RelayHandle};
use crate::tunnel::ConnectionOutcome;
use crate::wire::ResetReason;

/// Reason id: the service is outside the mesh, and none of its terminating gateways can be reached.
pub(super) const NO_GATEWAY: &str = "egress.no_gateway";

/// The upstream and the branch that a TCP connection is forwarded to.
#[derive(Clone, Copy)]
pub(super) struct ConnectionDestination<'a> {
    pub(super) outbound: &'a OutboundListener,
    /// An index into the upstream's branches.
    pub(super) branch: usize,
    /// Labels for metrics.
    pub(super) pair: &'a ServicePair,
}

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
        self.call_as_tcp(&service, &outbound, local, call.as_deref())
            .await;
    }

    /// Like [`Self::call`], but does not parse the connection.
    pub(super) async fn call_as_tcp(
        &self,
        service: &Arc<MeshService>,
        outbound: &OutboundListener,
        local: AppSocket,
        call: Option<&ContainerCall>,
    ) {
        let pair = outbound_pair(service, outbound.destination.clone());
        let caller = local.peer();
        let ends = ConnectionAddresses {
            remote: caller.as_ref().map(|address| address as _),
            local: Some(&outbound.bind),
            upstream: None,
        };
        let to = ConnectionDestination {
            outbound,
            branch: 0,
            pair: &pair,
        };
        self.forward_connection(service, to, ends, local, call)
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

    /// Forwards a TCP connection to an endpoint, and records the result. `ends` contains the client's address and the
    /// local listener address.
    pub(super) async fn forward_connection(
        &self,
        service: &Arc<MeshService>,
        to: ConnectionDestination<'_>,
        ends: ConnectionAddresses<'_>,
        mut local: AppSocket,
        call: Option<&ContainerCall>,
    ) {
        let ConnectionDestination {
            outbound,
            branch,
            pair,
        } = to;
        let began = self.context.clock.monotonic();
        let refuse = |local: AppSocket, cause: &RefusalCause| {
            local.abort_on_close();
            self.recorder.refused(service, pair, cause, ends);
        };
        let of_branch = outbound
            .branches
            .get(branch)
            .and_then(|one| one.gate.as_ref());
        let Some(_permits) = outbound.gate.try_acquire_with(of_branch) else {
            return refuse(local, &RefusalCause::new("proxy.limit"));
        };
        let mut tried = Vec::new();
        let mut budget = AttemptBudget::default();
        // The last endpoint that refused the connection, and the outcome.
        let mut refusal: Option<(ConnectionOutcome, Endpoint)> = None;
        let (outcome, endpoint) = loop {
            let reached = self
                .connector
                .connect_to_endpoint(service, outbound, branch, call, &mut tried, &mut budget)
                .await;
            let ConnectedEndpoint {
                connection,
                port,
                endpoint,
                is_failover,
            } = match (reached, refusal.take()) {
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
            if is_failover {
                self.recorder.metrics().of(pair).failovers += 1;
            }
            let _active = endpoint.state.begin();
            let (outcome, refused) = self
                .relay_to_endpoint(
                    service,
                    outbound,
                    connection,
                    port,
                    local,
                    self.recorder.connection_counter(pair),
                )
                .await;
            match outcome.reset {
                // A closed port other than the service's port does not indicate that the instance is unhealthy.
                Some(ResetReason::NoApplication) if outbound.keeps_called_port() => {}
                Some(reason @ (ResetReason::NoApplication | ResetReason::NoPort)) => {
                    self.connector
                        .picker
                        .record_reset(outbound, &endpoint.state, reason);
                }
                None => endpoint.state.record_success(),
                Some(_) => {}
            }
            let Some(unserved) = refused else {
                break (outcome, endpoint);
            };
            // No application has received a byte, so another instance can serve the connection.
            local = unserved;
            budget.record_failure();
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
        connection: UpstreamConnection,
        port: Option<Arc<str>>,
        local: AppSocket,
        counter: ByteCounter,
    ) -> (ConnectionOutcome, Option<AppSocket>) {
        let watched_relay = |idle_timeout| {
            let relay_handle = RelayHandle::new(self.context.tick.clone());
            let relay = OutgoingHandle::Relay(Rc::downgrade(&relay_handle), idle_timeout);
            self.connections.watch_call(service, Some(outbound), relay);
            relay_handle
        };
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
                let relay_handle = watched_relay(outbound.idle_timeout);
                (
                    ConnectionRelay::new(local, *stream, relay_handle, counter).await,
                    None,
                )
            }
            UpstreamConnection::BackendTls(stream) => {
                let relay_handle = watched_relay(outbound.idle_timeout);
                // Box the relay, so that the tasks of all other connections do not grow.
                let relaying =
                    Box::pin(ConnectionRelay::new(local, *stream, relay_handle, counter));
                (relaying.await, None)
            }
            UpstreamConnection::Plaintext(stream) => {
                let relay_handle = watched_relay(outbound.stated_idle_timeout());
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

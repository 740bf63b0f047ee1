//! Connections from local applications to their upstreams.
//!
//! Owns: connecting to an endpoint, and trying another one while no application has received a byte.
//! Never: reads HTTP; `http::outbound` handles the requests of upstreams with an HTTP protocol.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_identity::ca::MeshVerifier;

use super::drain::OutgoingHandle;
use super::observability::ConnectionAddresses;
use super::pool::TunnelKey;
use super::{NO_PORT, ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::balance::{Endpoint, EndpointFailure, EndpointKey, EndpointState};
use crate::config::{
    MeshService, OutboundListener, TcpOrUnixAddress, UpstreamBranch, UpstreamTarget,
};
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::relay::{ConnectionRelay, RelayHandle};
use crate::tls::DirectTlsStream;
use crate::tls::handshake::{self, AuthenticatedStream};
use crate::tunnel::{ConnectionOutcome, Tunnel, TunnelSide};
use crate::wire::ResetReason;

/// Maximum number of endpoints tried for one connection.
const TRIES: usize = 3;
/// Reason id: timeout while another task performed the handshake.
const WAITED: &str = "proxy.connect_waited";
/// Reason id: the service is outside the mesh, and none of its terminating gateways can be reached.
pub(super) const NO_GATEWAY: &str = "egress.no_gateway";

/// A connection to an endpoint.
pub(super) enum UpstreamConnection {
    Tunnel(Tunnel),
    Direct(Box<DirectTlsStream<TcpStream>>),
    /// A service of the same node.
    Here(Arc<MeshService>),
}

impl ProxyShard {
    /// Forwards a connection of `service` to an endpoint of `outbound`.
    pub(super) async fn call(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        outbound: Arc<OutboundListener>,
        local: AppSocket,
    ) {
        if let Some(http) = outbound.http {
            return self.call_requests(service, outbound, http, local).await;
        }
        let pair = ServicePair {
            direction: TrafficDirection::Outbound,
            source: service.name.clone(),
            destination: outbound.destination.clone(),
            instance: service.id.clone(),
        };
        let caller = local.peer();
        let ends = ConnectionAddresses {
            remote: caller.as_ref().map(|address| address as _),
            local: Some(&outbound.bind),
            upstream: None,
        };
        let to = (&service, &*outbound);
        self.forward_connection(to, &pair, ends, local).await;
    }

    /// Forwards a connection to an endpoint of `outbound` as TCP, and records it. `ends`: addresses of the client and of
    /// the port to which it has connected.
    pub(super) async fn forward_connection(
        &self,
        (service, outbound): (&Arc<MeshService>, &OutboundListener),
        pair: &ServicePair,
        ends: ConnectionAddresses<'_>,
        mut local: AppSocket,
    ) {
        let began = self.clock.monotonic();
        let refuse = |local: AppSocket, cause: &RefusalCause| {
            local.abort_on_close();
            self.refused(service, pair, cause, ends);
        };
        let Some(_permit) = outbound.gate.try_acquire() else {
            return refuse(local, &RefusalCause::new("proxy.limit"));
        };
        let mut tried = Vec::new();
        // The last endpoint that refused the connection, and the outcome.
        let mut refusal: Option<(ConnectionOutcome, Endpoint)> = None;
        let (outcome, endpoint) = loop {
            let reached = self.reach(service, outbound, &mut tried).await;
            let (connection, port, endpoint) = match (reached, refusal.take()) {
                (Ok(found), None) => {
                    self.telemetry.borrow_mut().opened(pair);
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
            let connection = (connection, port.as_deref());
            let (outcome, refused) = self.carry(service, outbound, connection, local).await;
            match outcome.reset {
                Some(reason @ (ResetReason::NoApplication | ResetReason::NoPort)) => {
                    self.note_failure(outbound, &endpoint.state, reason);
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
        self.closed(service, pair, &outcome, began, ends);
    }

    /// Forwards a connection to one endpoint until it ends. Returns `local` if the endpoint refused it before its
    /// application received anything, so that another one can be tried.
    async fn carry(
        &self,
        service: &Arc<MeshService>,
        outbound: &OutboundListener,
        (connection, port): (UpstreamConnection, Option<&str>),
        local: AppSocket,
    ) -> (ConnectionOutcome, Option<AppSocket>) {
        match connection {
            UpstreamConnection::Tunnel(tunnel) => match tunnel.open(local) {
                Ok(mut stream) => {
                    let carried = OutgoingHandle::Stream(tunnel, stream.id());
                    self.watch_call(service, Some(outbound), carried);
                    let outcome = (&mut stream).await;
                    (outcome, stream.take_refused())
                }
                // The tunnel's last stream was taken in the meantime; this is rare.
                Err(local) => {
                    let outcome = ConnectionOutcome {
                        reset: Some(ResetReason::Limit),
                        ..ConnectionOutcome::default()
                    };
                    (outcome, Some(local))
                }
            },
            UpstreamConnection::Direct(stream) => {
                let life = RelayHandle::new(self.tick.clone());
                let relay = OutgoingHandle::Relay(Rc::downgrade(&life), outbound.idle_timeout);
                self.watch_call(service, Some(outbound), relay);
                (ConnectionRelay::new(local, *stream, life).await, None)
            }
            UpstreamConnection::Here(target) => {
                self.call_local_service(service, (outbound, port), &target, local)
                    .await
            }
        }
    }

    /// Connects to an endpoint that is not in `tried`. Also returns the named port to use there.
    async fn reach(
        &self,
        service: &MeshService,
        outbound: &OutboundListener,
        tried: &mut Vec<EndpointKey>,
    ) -> Result<(UpstreamConnection, Option<Arc<str>>, Endpoint), RefusalCause> {
        let mut last = None;
        let branch = outbound
            .branches
            .first()
            .ok_or(RefusalCause::new("proxy.no_endpoint"))?;
        while tried.len() < TRIES {
            let now = self.clock.monotonic();
            let Some((target, endpoint)) = self.pick(branch, tried, now, None) else {
                break;
            };
            tried.push(endpoint.key());
            let reaching =
                self.connect_endpoint(service, target, &endpoint, branch.connect_timeout);
            match reaching.await {
                Ok(connection) => {
                    let now_after = self.clock.monotonic();
                    if matches!(connection, UpstreamConnection::Direct(_)) {
                        let took = now_after.saturating_sub(now);
                        endpoint.state.record_connection(took, now_after);
                    }
                    return Ok((connection, target.port.clone(), endpoint));
                }
                // The task that performed the handshake has counted the failure.
                Err(cause) if cause.reason == WAITED => last = Some(cause),
                Err(cause) => {
                    if self.record_failure(target, &endpoint) {
                        tracing::warn!(service.name = %target.service, peer.addr = %endpoint.address, reason = cause.reason, "endpoint ejected");
                    }
                    last = Some(cause);
                }
            }
        }
        let is_outside_mesh = branch.is_outside_mesh();
        Err(match last {
            Some(cause) if is_outside_mesh => cause.of_gateway(&outbound.destination),
            Some(cause) => cause,
            None => {
                let detail = branch.no_endpoint_detail(&outbound.destination);
                let reason = match is_outside_mesh {
                    true => NO_GATEWAY,
                    false => "proxy.no_endpoint",
                };
                RefusalCause::with(reason, &detail)
            }
        })
    }

    /// Chooses an endpoint that is not in `tried`. `hashed`: hash of the request, for
    /// [`BalancingPolicy::Hash`](crate::balance::BalancingPolicy::Hash).
    pub(super) fn pick<'a>(
        &self,
        branch: &'a UpstreamBranch,
        tried: &[EndpointKey],
        now: Duration,
        hashed: Option<u64>,
    ) -> Option<(&'a UpstreamTarget, Endpoint)> {
        let mut rng = self.rng.borrow_mut();
        let mut cursors = self.cursors.borrow_mut();
        let targets = || branch.targets.iter();
        let well = targets().find_map(|target| {
            let cursor = cursors.entry(target.service.clone()).or_default();
            let picked = target.balancer.pick(cursor, tried, now, hashed, &mut *rng);
            let endpoint = picked?;
            Some((target, endpoint.clone()))
        });
        well.or_else(|| {
            targets().find_map(|target| {
                let endpoint = target.balancer.last_resort(tried)?;
                Some((target, endpoint.clone()))
            })
        })
    }

    pub(super) async fn connect_endpoint(
        &self,
        service: &MeshService,
        target: &UpstreamTarget,
        endpoint: &Endpoint,
        limit: Duration,
    ) -> Result<UpstreamConnection, RefusalCause> {
        if let Some(here) = self.service_here(endpoint) {
            return Ok(UpstreamConnection::Here(here));
        }
        let key = TunnelKey::new(target, endpoint);
        if let Some(tunnel) = self.pool.borrow().get(&key) {
            return Ok(UpstreamConnection::Tunnel(tunnel));
        }
        let turn = self.pool.borrow_mut().handshake_semaphore(&key);
        let (dials, is_reached) = (Cell::new(false), Cell::new(false));
        let dialing = async {
            let permit = match turn {
                // The semaphore is never closed.
                Some(turn) => turn.acquire_owned().await.ok(),
                None => None,
            };
            // The previous holder of the permit may have opened a tunnel.
            if permit.is_some()
                && let Some(tunnel) = self.pool.borrow().get(&key)
            {
                return Ok(UpstreamConnection::Tunnel(tunnel));
            }
            dials.set(true);
            let begun = self.clock.monotonic();
            if let Some(hop) = &endpoint.behind {
                hop.begin_connection(begun);
            }
            let connection = handshake(target, endpoint, &is_reached).await?;
            let now = self.clock.monotonic();
            endpoint
                .state
                .record_connection(now.saturating_sub(begun), now);
            if target.port.is_some() && !matches!(connection, AuthenticatedStream::Tunnel(_, true))
            {
                // The peer would connect the stream to the default port.
                let detail = "the instance's proxy does not support named ports: upgrade it, or call the default port";
                return Err(RefusalCause::with(NO_PORT, &detail));
            }
            let records = match connection {
                AuthenticatedStream::Tunnel(records, _) => *records,
                AuthenticatedStream::Plain(stream) => {
                    self.pool.borrow_mut().store_result(&key, None, permit);
                    return Ok(UpstreamConnection::Direct(stream));
                }
            };
            let (tunnel, driver) = Tunnel::new(records, TunnelSide::Opener, self.tick.clone());
            if let Some(port) = &target.port {
                tunnel.call_port(port.clone());
            }
            tokio::task::spawn_local(driver);
            tracing::debug!(service.name = %service.name, service.target = %target.service, peer.addr = %endpoint.address, "tunnel opened");
            self.pool
                .borrow_mut()
                .store_result(&key, Some(tunnel.clone()), permit);
            Ok(UpstreamConnection::Tunnel(tunnel))
        };
        let dialed = timeout(limit, dialing).await;
        if let Some(hop) = endpoint.behind.as_ref().filter(|_| dials.get()) {
            let now = self.clock.monotonic();
            match (&dialed, is_reached.get()) {
                (Ok(Ok(_)), _) => hop.record_reached(),
                (_, true) => hop.record_unanswered(now),
                (_, false) => hop.record_unreachable(now),
            }
        }
        dialed.unwrap_or_else(|_| {
            Err(RefusalCause::new(if dials.get() {
                "proxy.connect_timeout"
            } else {
                WAITED
            }))
        })
    }

    /// Records a connection that an endpoint did not serve. Returns whether the endpoint is ejected now.
    fn record_failure(&self, target: &UpstreamTarget, endpoint: &Endpoint) -> bool {
        let (now, mut rng) = (self.clock.monotonic(), self.rng.borrow_mut());
        let failure = EndpointFailure::Gateway;
        target
            .balancer
            .record_failure(endpoint, failure, now, &mut *rng)
    }

    fn note_failure(
        &self,
        outbound: &OutboundListener,
        state: &Arc<EndpointState>,
        reason: ResetReason,
    ) {
        for target in outbound.targets() {
            let endpoints = target.balancer.endpoints().iter();
            for endpoint in endpoints.filter(|e| Arc::ptr_eq(&e.state, state)) {
                if self.record_failure(target, endpoint) {
                    tracing::warn!(service.name = %target.service, peer.addr = %endpoint.address, reason = reason.id(), "endpoint ejected");
                }
            }
        }
    }
}

/// `is_reached` is set once the address has accepted the connection.
async fn handshake(
    target: &UpstreamTarget,
    endpoint: &Endpoint,
    is_reached: &Cell<bool>,
) -> Result<AuthenticatedStream<TcpStream>, RefusalCause> {
    let address = endpoint.address;
    let stream = TcpStream::connect(address).await;
    let stream = stream.map_err(|error| {
        RefusalCause::unreachable("proxy.connect", &TcpOrUnixAddress::Tcp(address), &error)
    })?;
    is_reached.set(true);
    let _ = stream.set_nodelay(true);
    let name = target.server_name_of(endpoint);
    let connecting = handshake::connect(target.client.clone(), name, stream);
    connecting
        .await
        .map_err(|error| RefusalCause::of_tls(&error))
}

impl RefusalCause {
    /// The cause of a failed connection to a terminating gateway. `service`: the one that is called.
    pub(super) fn of_gateway(self, service: &str) -> Self {
        // These limits are on this side.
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

    /// The cause of a failed TLS handshake.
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

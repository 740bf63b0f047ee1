//! Handles connections from other proxies to local services, and calls between local services.
//!
//! Authenticates the caller by its certificate, and checks certificate validity, intentions and the connection limit
//! for each TCP connection. HTTP requests are authorized in `http::inbound`. The shard closes open connections that are
//! no longer allowed.

use std::cell::RefCell;
use std::fmt::Display;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use weft_base::platform::async_unix::UnixStream;

use super::handshakes::{AuthenticatedConnection, CLOSED_WITHOUT_HELLO};
use super::http::authorize_connection;
use super::open_connections::{CheckExemption, OutgoingHandle};
use super::pod_ports::PodCall;
use super::probe::IncomingProbe;
use super::recorder::ConnectionAddresses;
use super::{AuthenticatedCaller, IncomingHandle, ProxyShard, RefusalCause, captured};
use crate::app_socket::AppSocket;
use crate::balance::ActiveConnection;
use crate::byte_counter::ByteCounter;
use crate::cluster_label::service_of_peer;
use crate::config::{
    ConcurrencyPermit, InboundListener, MeshService, OutboundListener, PlaintextPolicy,
    TcpOrUnixAddress,
};
use crate::http::exchange::HttpConnection;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::relay::{ConnectionRelay, RelayHandle, RelayStream};
use crate::task::spawn_boxed;
use crate::tls::DirectTlsStream;
use crate::tls::handshake::AuthenticatedStream;
use crate::tunnel::{AcceptStream, ConnectionOutcome, Tunnel, TunnelSide};
use crate::wire::ResetReason;

/// Reason id: the application does not accept the connection.
pub(super) const NO_APPLICATION: &str = "proxy.no_application";

/// Guards held for the lifetime of an admitted connection: the connection limit permit and, for an external instance,
/// the load counter.
type AdmissionPermits = (ConcurrencyPermit, Option<ActiveConnection>);

impl ProxyShard {
    /// Serves one connection to `service` until it closes.
    pub(super) async fn serve_inbound_connection(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        stream: TcpStream,
    ) {
        let Some(inbound) = service.inbound.clone() else {
            return;
        };
        let _ = stream.set_nodelay(true);
        let address = stream.peer_addr().ok();
        if inbound.plaintext != PlaintextPolicy::NotCaptured
            && let Some(application) = captured::wanted_application(&stream, &inbound)
        {
            return self
                .relays
                .serve_plaintext(&service, &inbound, application, stream.into(), address)
                .await;
        }
        let authenticating = self.handshakes.authenticate(&service, stream);
        let authenticated = self
            .handshakes
            .in_time(inbound.handshake_timeout, authenticating)
            .await;
        self.serve_authenticated(&service, authenticated, address)
            .await;
    }

    /// Serves a connection after its handshake. `address` is the address of the caller's proxy.
    pub(super) async fn serve_authenticated(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        authenticated: Result<AuthenticatedConnection, RefusalCause>,
        address: Option<SocketAddr>,
    ) {
        let (caller, stream) = match authenticated {
            Ok(authenticated) => authenticated,
            Err(cause) if cause.reason == CLOSED_WITHOUT_HELLO => return,
            Err(cause) => return self.recorder.reject_caller(service, &cause, address),
        };
        let caller = Rc::new(AuthenticatedCaller { address, ..caller });
        match stream {
            AuthenticatedStream::Tunnel(records, _) => {
                let Some(_permit) = self.connections.tunnel_permit(service, &caller) else {
                    let cause = RefusalCause::new("proxy.tunnels");
                    return self.recorder.reject_caller(service, &cause, address);
                };
                let accept = self.streams_of(service, &caller);
                let side = TunnelSide::Acceptor(accept);
                let (tunnel, driver) = Tunnel::new(*records, side, self.context.tick.clone());
                self.connections
                    .watch(service, None, &caller, IncomingHandle::Tunnel(tunnel));
                driver.with_socket(|records| records.io()).await;
            }
            AuthenticatedStream::Plain(stream) => {
                self.serve_direct_tls(service, &caller, *stream).await
            }
        }
    }

    async fn serve_direct_tls(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        stream: DirectTlsStream<TcpStream>,
    ) {
        let Some(inbound) = &service.inbound else {
            return;
        };
        // Reject this, because only weft proxies call a pod by address, and they always use tunnels.
        if matches!(caller.at_pod, Some(PodCall::Address(_))) {
            return self.recorder.reject_caller(
                service,
                &RefusalCause::no_port(None),
                caller.address,
            );
        }
        let port = caller.port_of(service, None);
        if service.is_http_at(port.as_deref()) {
            return self.serve_direct_http(service, port, caller, stream).await;
        }
        let pair = pair(service, caller);
        let began = self.context.clock.monotonic();
        let (_permit, application) = match self
            .admit(
                service,
                inbound,
                port.as_deref(),
                caller,
                caller.source_in_pod(),
            )
            .await
        {
            Ok(admitted) => admitted,
            Err(cause) => {
                self.recorder.refused(
                    service,
                    &pair,
                    &cause,
                    ConnectionAddresses::inbound(service, caller),
                );
                return;
            }
        };
        let counter = self.recorder.opened(&pair);
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        self.connections.watch(
            service,
            port.as_deref(),
            caller,
            IncomingHandle::Relay(Rc::downgrade(&relay_handle)),
        );
        let outcome = ConnectionRelay::new(application, stream, relay_handle, counter).await;
        let ends = ConnectionAddresses::inbound(service, caller);
        self.recorder.closed(service, &pair, &outcome, began, ends);
    }

    /// Returns the callback that serves a tunnel's incoming streams.
    fn streams_of(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
    ) -> AcceptStream {
        let shard = Rc::downgrade(self);
        let last = RefCell::new(service.clone());
        let caller = caller.clone();
        Box::new(move |tunnel, stream| {
            let Some(shard) = shard.upgrade() else {
                return tunnel.refuse(stream, ResetReason::Drained);
            };
            // Use the current configuration. If the service was just removed, fall back to its last known
            // configuration.
            let now = shard.context.config().service(&last.borrow().id).cloned();
            let service = now.unwrap_or_else(|| last.borrow().clone());
            last.replace(service.clone());
            let Some(service) = caller.guard(&shard.context.config(), &service).cloned() else {
                return tunnel.refuse(stream, ResetReason::NoPort);
            };
            let tunnel = tunnel.clone();
            let caller = caller.clone();
            let open = shard.connections.count_connection();
            spawn_boxed(async move {
                shard.serve_stream(&service, &caller, tunnel, stream).await;
                drop(open);
            });
        })
    }

    async fn serve_stream(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        caller: &Rc<AuthenticatedCaller>,
        tunnel: Tunnel,
        stream: u32,
    ) {
        let Some(inbound) = &service.inbound else {
            return tunnel.refuse(stream, ResetReason::Drained);
        };
        let port = tunnel.port(stream);
        let port = port.as_deref();
        if let Some(port) = port.and_then(crate::wire::probed_port) {
            let probe = IncomingProbe {
                service,
                inbound,
                port,
                caller,
            };
            let responding = probe.respond(&self.connections, &self.connector, tunnel.pipe(stream));
            return Box::pin(responding).await;
        }
        let own_port = caller.port_of(service, port);
        let port = own_port.as_deref();
        if service.is_http_at(port) {
            let pipe = tunnel.pipe(stream);
            if matches!(caller.at_pod, Some(PodCall::Address(_))) {
                return Box::pin(self.serve_direct_http(service, own_port, caller, pipe)).await;
            }
            return self
                .serve_inbound_requests(service, port, caller, HttpConnection::new(pipe))
                .await;
        }
        let pair = pair(service, caller);
        let began = self.context.clock.monotonic();
        let (_permit, application) = match self
            .admit(service, inbound, port, caller, caller.source_in_pod())
            .await
        {
            Ok(admitted) => admitted,
            Err(cause) => {
                self.recorder.refused(
                    service,
                    &pair,
                    &cause,
                    ConnectionAddresses::inbound(service, caller),
                );
                return tunnel.refuse(stream, cause.reset_reason());
            }
        };
        if tunnel.is_stream_aborted(stream) {
            return tunnel.refuse(stream, ResetReason::Reset);
        }
        let counter = self.recorder.opened(&pair);
        let outcome = tunnel.serve(stream, application).counted_by(counter).await;
        let ends = ConnectionAddresses::inbound(service, caller);
        self.recorder.closed(service, &pair, &outcome, began, ends);
    }

    /// Forwards the rest of a connection as TCP, because its inferred protocol has turned out to be wrong.
    pub(super) async fn serve_unparsed<A: RelayStream>(
        &self,
        service: &Arc<MeshService>,
        port: Option<&str>,
        caller: &Rc<AuthenticatedCaller>,
        downstream: &mut HttpConnection<A>,
    ) {
        let Some(inbound) = &service.inbound else {
            return downstream.abort();
        };
        let pair = pair(service, caller);
        let ends = || ConnectionAddresses::inbound(service, caller);
        let began = self.context.clock.monotonic();
        let admitted = self.admit(service, inbound, port, caller, caller.source_in_pod());
        let (_permit, application) = match admitted.await {
            Ok(admitted) => admitted,
            Err(cause) => {
                self.recorder.refused(service, &pair, &cause, ends());
                return downstream.abort();
            }
        };
        let counter = self.recorder.opened(&pair);
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        let relay = IncomingHandle::Relay(Rc::downgrade(&relay_handle));
        self.connections.watch(service, port, caller, relay);
        self.connections
            .watch_unchecked(service, CheckExemption::Unparsed, &relay_handle);
        let outcome = ConnectionRelay::new(application, downstream, relay_handle, counter).await;
        self.recorder
            .closed(service, &pair, &outcome, began, ends());
    }

    /// Connects two services on this node, without TLS but with the usual authorization. Returns the `local` socket if
    /// the connection can be retried on another instance.
    pub(super) async fn call_local_service(
        &self,
        from: &Arc<MeshService>,
        outbound: Option<&OutboundListener>,
        port: Option<&str>,
        to: &Arc<MeshService>,
        local: AppSocket,
        mut counter: ByteCounter,
    ) -> (ConnectionOutcome, Option<AppSocket>) {
        let refused = |local: AppSocket, reason: ResetReason| {
            let outcome = ConnectionOutcome {
                reset: Some(reason),
                ..ConnectionOutcome::default()
            };
            if reason.is_unprocessed() {
                return (outcome, Some(local));
            }
            local.abort_on_close();
            (outcome, None)
        };
        let Some(inbound) = &to.inbound else {
            return refused(local, ResetReason::NoApplication);
        };
        let caller = Rc::new(AuthenticatedCaller::here(from.identity.spiffe.clone()));
        let pair = pair(to, &caller);
        let source = from
            .container()
            .and_then(|_| local.peer())
            .map(|address| address.ip());
        let began = self.context.clock.monotonic();
        let (_permit, application) = match self.admit(to, inbound, port, &caller, source).await {
            Ok(admitted) => admitted,
            Err(cause) => {
                self.recorder
                    .refused(to, &pair, &cause, ConnectionAddresses::inbound(to, &caller));
                return refused(local, cause.reset_reason());
            }
        };
        counter.set_inbound(self.recorder.opened(&pair));
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        self.connections.watch(
            to,
            port,
            &caller,
            IncomingHandle::Relay(Rc::downgrade(&relay_handle)),
        );
        let relay = OutgoingHandle::Relay(
            Rc::downgrade(&relay_handle),
            outbound.map_or(Duration::ZERO, OutboundListener::stated_idle_timeout),
        );
        self.connections.watch_call(from, outbound, relay);
        let outcome = ConnectionRelay::new(local, application, relay_handle, counter).await;
        // Swap the sent and received byte counts for the destination service's metrics.
        let seen = ConnectionOutcome {
            sent: outcome.received,
            received: outcome.sent,
            reset: outcome.reset,
        };
        self.recorder.closed(
            to,
            &pair,
            &seen,
            began,
            ConnectionAddresses::inbound(to, &caller),
        );
        (outcome, None)
    }

    /// Authorizes a caller and connects to the application's `port`, or to an instance outside the mesh.
    async fn admit(
        &self,
        service: &Arc<MeshService>,
        inbound: &InboundListener,
        port: Option<&str>,
        caller: &AuthenticatedCaller,
        source: Option<IpAddr>,
    ) -> Result<(AdmissionPermits, AppSocket), RefusalCause> {
        self.connections.check_validity(caller)?;
        let decision = inbound
            .intentions
            .decide_at_port(caller.service(), service.port_number(port));
        if inbound.intentions.is_audited(&decision) {
            self.recorder
                .audit_connection(&pair(service, caller), &decision);
        } else if !decision.allowed {
            return Err(RefusalCause::denied(decision));
        }
        if !inbound.authorizers.is_empty() {
            Box::pin(authorize_connection(self, service, inbound, caller)).await?;
        }
        let application = service.application_at(port);
        let application = application.ok_or_else(|| RefusalCause::no_port(port))?;
        let permit = inbound
            .gate
            .try_acquire()
            .ok_or(RefusalCause::new("proxy.limit"))?;
        let limit = inbound.connect_timeout;
        if let Some(external) = &inbound.external {
            let connected = self
                .connector
                .dial_external(&service.name, external, None, limit)
                .await?;
            return Ok(((permit, Some(connected.active)), connected.socket));
        }
        let local = dial_from(source, Some(service), &application, limit).await?;
        Ok(((permit, None), local))
    }
}

impl RefusalCause {
    /// Builds the failure cause for an error while reading the ClientHello.
    pub(super) fn of_client_hello(error: &std::io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
                Self::new(CLOSED_WITHOUT_HELLO)
            }
            _ => Self::of_tls(error),
        }
    }
}

/// Connects to `address` from the network namespace of `service`, or from this process's namespace if `service` is
/// `None`.
pub(super) async fn dial(
    service: Option<&MeshService>,
    address: &TcpOrUnixAddress,
    limit: Duration,
) -> Result<AppSocket, RefusalCause> {
    dial_from(None, service, address, limit).await
}

/// Like [`dial`], but preserves `source` as the client address seen by a container or pod, if possible.
pub(super) async fn dial_from(
    source: Option<IpAddr>,
    service: Option<&MeshService>,
    address: &TcpOrUnixAddress,
    limit: Duration,
) -> Result<AppSocket, RefusalCause> {
    let dialing = async {
        if let (Some(source), Some(container), TcpOrUnixAddress::Tcp(to)) =
            (source, service.and_then(MeshService::container), address)
            && container.plan.can_show_caller(source, to.ip())
        {
            return Ok(Box::pin(container.namespace.connect_as(source, *to))
                .await?
                .into());
        }
        Ok(match address {
            TcpOrUnixAddress::Tcp(address) => match service {
                Some(service) => service.connect(*address).await?.into(),
                None => TcpStream::connect(address).await?.into(),
            },
            TcpOrUnixAddress::Unix(path, _) => UnixStream::connect(path).await?.into(),
        })
    };
    let dialed: Result<std::io::Result<AppSocket>, _> = timeout(limit, dialing).await;
    let failed = |why: &dyn Display| RefusalCause::unreachable(NO_APPLICATION, address, why);
    match dialed {
        Ok(Ok(local)) => Ok(local),
        Ok(Err(error)) => Err(failed(&error)),
        Err(_) => Err(failed(&format_args!("no connection within {limit:?}"))),
    }
}

/// Returns the caller's name for metrics and logs.
fn source_label(caller: &AuthenticatedCaller) -> Arc<str> {
    let name = caller.id.service_name().unwrap_or_default();
    match &caller.peer {
        Some(peer) => service_of_peer(name, peer).into(),
        None => name.into(),
    }
}

pub(super) fn pair(service: &MeshService, caller: &AuthenticatedCaller) -> ServicePair {
    ServicePair {
        direction: TrafficDirection::Inbound,
        source: source_label(caller),
        destination: service.name.clone(),
        instance: match service.inbound.as_ref().and_then(|i| i.external.as_ref()) {
            Some(external) => external.gateway.clone(),
            None => service.id.clone(),
        },
    }
}

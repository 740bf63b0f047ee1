//! Transparent proxy: handles connections redirected by packet filter rules, which `weft connect redirect-traffic`
//! creates.
//!
//! Looks up each connection's original destination, and requests upstreams from the agent if they are not configured
//! yet. Callers without a certificate are never treated as authenticated.

use std::cell::Cell;
use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::io::InspectReader;
use weft_base::platform;
use weft_proto::traffic_names::UNKNOWN_DESTINATION;

use super::container_call::{CalledAddress, ContainerCall};
use super::context::ShardContext;
use super::inbound::dial_from;
use super::open_connections::OutgoingHandle;
use super::outbound::outbound_pair;
use super::recorder::ConnectionAddresses;
use super::{ProxyShard, RefusalCause};
use crate::app_socket::AppSocket;
use crate::config::{
    CaptureListener, InboundListener, MeshService, OutboundListener, PlaintextPolicy,
    TcpOrUnixAddress,
};
use crate::egress::is_virtual;
use crate::http::request_counter::RequestCounter;
use crate::observe::access_log::line_queue::LineDestination;
use crate::observe::telemetry::{ServicePair, TrafficDirection};
use crate::relay::{ConnectionRelay, RelayHandle};
use crate::shard::recorder::ShardRecorder;
use weft_proto::traffic_names::UNPROVEN;

/// Timeout for the agent to configure an upstream for an address, or a route for a server name.
const UPSTREAM_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of lookup retries for a Kubernetes address. Such an address is known to have an upstream, so a
/// timeout means that the agent is busy or being replaced.
const LOOKUP_RETRIES_MAX: u32 = 5;
/// Interval at which a pending lookup request is resent to the agent.
const REQUEST_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of connections per shard that may wait for an upstream or route lookup.
const WAITING_MAX: u32 = 1_024;
/// Default port for `http://` URLs.
const HTTP_PORT: u16 = 80;

/// Destination of a captured call into the mesh.
pub(super) enum CallDestination {
    /// A port of a container on this host. Config entries do not apply.
    Container(Arc<MeshService>),
    /// An upstream, together with the version of the caller's configuration that contains it.
    Upstream(Arc<MeshService>, Arc<OutboundListener>, ContainerCall),
}

/// Returns the original destination of a redirected connection, or `None` if the connection was not redirected.
pub(super) fn destination(stream: &TcpStream) -> Option<SocketAddr> {
    let here = stream.local_addr().ok()?;
    // The kernel only reports an original destination if a redirect rule matched.
    platform::original_destination(stream, here).filter(|wanted| *wanted != here)
}

/// Returns the application port that the connection was originally addressed to, if any. Connections redirected from
/// other ports are treated as direct connections.
pub(super) fn wanted_application<'a>(
    stream: &TcpStream,
    inbound: &'a InboundListener,
) -> Option<&'a TcpOrUnixAddress> {
    let wanted = destination(stream)?;
    let mut ports = inbound.ports.values().chain([&inbound.application]);
    ports.find(|port| match port {
        TcpOrUnixAddress::Tcp(application) => application.port() == wanted.port(),
        TcpOrUnixAddress::Unix(..) => std::ptr::eq(*port, &inbound.application),
    })
}

impl ProxyShard {
    /// Routes an application's captured connection according to its original destination.
    pub(super) async fn call_captured(
        self: &Rc<Self>,
        service: Arc<MeshService>,
        captured: CaptureListener,
        local: AppSocket,
    ) {
        let destination = match &local {
            AppSocket::Tcp(stream) => destination(stream),
            AppSocket::Unix(_) | AppSocket::Tls(_) | AppSocket::Replayed(_) => None,
        };
        let Some(to) = destination else {
            let cause = RefusalCause::new("proxy.not_captured");
            return refuse_captured(&self.recorder, &service, &local, None, &cause);
        };
        if let Some(found) = self.find_destination(&service, &captured, to).await {
            self.call_in_mesh(&service, found, to, local).await;
        } else if let AppSocket::Tcp(stream) = local {
            self.call_outside(service, captured, stream, to).await;
        }
    }

    /// Returns `true` if `to` is the address of a mesh service from the point of view of `caller`.
    pub(super) fn is_in_mesh(&self, caller: &MeshService, to: SocketAddr) -> bool {
        let config = self.context.config();
        let of_pods = caller.pod().and(config.egress.as_ref());
        is_virtual(to.ip()) || of_pods.is_some_and(|policy| policy.plan.leads_to_pods(to))
    }

    /// Resolves `to` to a destination in the mesh. Returns `None` if `to` is outside the mesh.
    pub(super) async fn find_destination(
        &self,
        service: &MeshService,
        captured: &CaptureListener,
        to: SocketAddr,
    ) -> Option<Result<CallDestination, RefusalCause>> {
        let called = CalledAddress::of(&self.context.config(), service, to.ip());
        let address = match called {
            Some(CalledAddress::Instance(called)) => {
                return Some(self.find_instance(service, captured, called, to).await);
            }
            Some(CalledAddress::Service(address)) => address.into(),
            None if self.is_in_mesh(service, to) => to.ip(),
            None => return None,
        };
        Some(
            self.find_upstream(
                service,
                captured,
                address,
                ContainerCall { to, instance: None },
            )
            .await,
        )
    }

    /// Resolves a call to a container's address. Config entries apply only if the call is to the port of the
    /// container's service.
    async fn find_instance(
        &self,
        service: &MeshService,
        captured: &CaptureListener,
        called: Arc<MeshService>,
        to: SocketAddr,
    ) -> Result<CallDestination, RefusalCause> {
        let is_instance = called
            .container()
            .is_some_and(|container| !container.plan.is_one_off);
        if !is_instance
            || !called
                .inbound
                .as_ref()
                .is_some_and(|inbound| inbound.is_default_port(to.port()))
        {
            return Ok(CallDestination::Container(called));
        }
        // A new container's service may not have a virtual address yet, so wait for the agent to assign it.
        let find = || {
            let config = self.context.config();
            let own = config
                .service(&called.id)
                .unwrap_or(&called)
                .container()?
                .plan
                .virtual_address;
            own.or_else(|| service.called_address(&called.name))
        };
        let Some(address) = self
            .captured
            .find_or_request(&self.context, find, || ())
            .await?
        else {
            return Err(RefusalCause::with(
                "proxy.no_upstream",
                &format_args!("{} is not in the catalog yet", called.name),
            ));
        };
        self.find_upstream(
            service,
            captured,
            address.into(),
            ContainerCall {
                to,
                instance: Some(called.id.clone()),
            },
        )
        .await
    }

    /// Returns the upstream for the service at `address`.
    pub(super) async fn find_upstream(
        &self,
        service: &MeshService,
        captured: &CaptureListener,
        address: IpAddr,
        call: ContainerCall,
    ) -> Result<CallDestination, RefusalCause> {
        let policy = self.context.config().egress.clone();
        let serving = policy.map_or(Ok(address), |policy| {
            policy.virtual_address(SocketAddr::new(address, call.to.port()))
        });
        let address = serving.map_err(|why| RefusalCause::with("egress.port", &why))?;
        let (service, outbound) = self
            .captured
            .outbound_of(&self.context, &service.id, captured, address, call.to)
            .await?;
        Ok(CallDestination::Upstream(service, outbound, call))
    }

    pub(super) async fn call_in_mesh(
        self: &Rc<Self>,
        service: &Arc<MeshService>,
        found: Result<CallDestination, RefusalCause>,
        to: SocketAddr,
        local: AppSocket,
    ) {
        match found {
            Ok(CallDestination::Container(called)) => {
                self.call_container(service, &called, to, local).await
            }
            Ok(CallDestination::Upstream(service, outbound, call)) => {
                let call = service.container().map(|_| Rc::new(call));
                self.call(service, outbound, local, call).await;
            }
            Err(cause) => refuse_captured(&self.recorder, service, &local, Some(to), &cause),
        }
    }

    /// Serves a connection without a client certificate to one of the application's ports, or rejects it if plaintext
    /// is not allowed.
    pub(super) async fn serve_plaintext(
        &self,
        service: &MeshService,
        inbound: &InboundListener,
        application: &TcpOrUnixAddress,
        (stream, address): (AppSocket, Option<SocketAddr>),
    ) {
        if inbound.plaintext != PlaintextPolicy::Accept {
            let caller = address.map(|address| address.to_string());
            let detail = format!(
                "{} has no client certificate of the mesh",
                caller.unwrap_or_default()
            );
            let cause = RefusalCause::with("proxy.unproven", &detail);
            return self.recorder.reject_caller(service, &cause, None);
        }
        let pair = ServicePair {
            direction: TrafficDirection::Inbound,
            source: UNPROVEN.into(),
            destination: service.name.clone(),
            instance: service.id.clone(),
        };
        let ends = ConnectionAddresses {
            remote: address.as_ref().map(|address| address as _),
            local: Some(&inbound.bind),
            upstream: Some(application),
        };
        let began = self.context.clock.monotonic();
        let admitted = async {
            let permit = inbound
                .gate
                .try_acquire()
                .ok_or(RefusalCause::new("proxy.limit"))?;
            let source = service.pod().and(address).map(|address| address.ip());
            let application =
                dial_from(source, Some(service), application, inbound.connect_timeout).await?;
            Ok((permit, application))
        };
        let (_permit, application) = match admitted.await {
            Ok(admitted) => admitted,
            Err(cause) => return self.recorder.refused(service, &pair, &cause, ends),
        };
        let counter = self.recorder.opened(&pair);
        let relay_handle = RelayHandle::new(self.context.tick.clone());
        let relay = OutgoingHandle::Relay(Rc::downgrade(&relay_handle), inbound.idle_timeout);
        self.connections.watch_call(service, None, relay);
        self.connections.watch_plaintext(service, &relay_handle);
        let mut requests = inbound.http.map(|_| RequestCounter::default());
        let stream = InspectReader::new(stream, |bytes: &[u8]| {
            if let Some(requests) = &mut requests {
                self.recorder.metrics().of(&pair).plaintext_requests += requests.count(bytes);
            }
        });
        let outcome = ConnectionRelay::new(application, stream, relay_handle, counter).await;
        self.recorder.closed(service, &pair, &outcome, began, ends);
    }
}

fn refuse_captured(
    recorder: &ShardRecorder,
    service: &MeshService,
    local: &AppSocket,
    to: Option<SocketAddr>,
    cause: &RefusalCause,
) {
    let pair = outbound_pair(service, UNKNOWN_DESTINATION.into());
    let caller = local.peer();
    let ends = ConnectionAddresses {
        remote: caller.as_ref().map(|address| address as _),
        upstream: to.as_ref().map(|address| address as _),
        local: None,
    };
    local.abort_on_close();
    recorder.refused(service, &pair, cause, ends);
}

/// Returns the upstream bound to `address` and the port of `called`. An upstream bound to port 0 is the fallback for
/// all other ports.
pub(super) fn upstream_at(
    service: &MeshService,
    address: IpAddr,
    called: SocketAddr,
) -> Option<&Arc<OutboundListener>> {
    let mut upstreams = service
        .outbounds
        .iter()
        .filter_map(|outbound| match outbound.bind {
            TcpOrUnixAddress::Tcp(bind) if bind.ip() == address => Some((bind.port(), outbound)),
            _ => None,
        });
    let [own, others] =
        [called.port(), 0].map(|wanted| upstreams.clone().find(|(port, _)| *port == wanted));
    let others = others.and_then(|others| {
        // As in Consul, `http://api.virtual.consul/` routes to the service's default port, which is the first upstream.
        let means_service = called.port() == HTTP_PORT && is_virtual(called.ip());
        if means_service && others.1.keeps_called_port() {
            upstreams.next()
        } else {
            Some(others)
        }
    });
    own.or(others).map(|(_, outbound)| outbound)
}

/// Number of connections waiting for the agent to look up their destination.
#[derive(Default)]
pub(super) struct PendingLookups(Cell<u32>);

impl PendingLookups {
    /// Returns the upstream for a virtual address, waiting until the agent has configured it.
    async fn outbound_of(
        &self,
        context: &ShardContext,
        id: &str,
        captured: &CaptureListener,
        address: IpAddr,
        called: SocketAddr,
    ) -> Result<(Arc<MeshService>, Arc<OutboundListener>), RefusalCause> {
        let find = || {
            let service = context.config().service(id).cloned()?;
            let outbound = upstream_at(&service, address, called)?.clone();
            Some((service, outbound))
        };
        let request = || {
            let sink = LineDestination::RequestedAddresses {
                service: id.to_owned(),
            };
            captured.address_requests.push(&sink, |line| {
                // Writing to a vector cannot fail.
                let _ = writeln!(line, "{address}");
            });
        };
        // Resend the request periodically, because the agent loses pending requests when it restarts.
        let repeating = async {
            loop {
                tokio::time::sleep(REQUEST_INTERVAL).await;
                request();
            }
        };
        let is_still_due = || {
            let config = context.config();
            let is_here = |outbound: &Arc<OutboundListener>| matches!(outbound.bind, TcpOrUnixAddress::Tcp(at) if at.ip() == address);
            config
                .egress
                .as_ref()
                .is_some_and(|policy| policy.plan.leads_to_pods(called))
                && config
                    .service(id)
                    .is_some_and(|service| !service.outbounds.iter().any(is_here))
        };
        let finding = async {
            for _ in 0..LOOKUP_RETRIES_MAX {
                let found = self.find_or_request(context, find, request).await?;
                if found.is_some() || !is_still_due() {
                    return Ok(found);
                }
            }
            self.find_or_request(context, find, request).await
        };
        let found = tokio::select! {
            biased;
            found = finding => found?,
            never = repeating => never,
        };
        found.ok_or_else(|| {
            let detail = format!("no service of the mesh was found at {address}");
            RefusalCause::with("proxy.no_upstream", &detail)
        })
    }

    /// Returns the result of `find`. If there is no result yet, calls `request` to notify the agent and retries `find`
    /// after each configuration change. Returns `None` on timeout.
    pub(super) async fn find_or_request<T>(
        &self,
        context: &ShardContext,
        find: impl Fn() -> Option<T>,
        request: impl FnOnce(),
    ) -> Result<Option<T>, RefusalCause> {
        if let Some(found) = find() {
            return Ok(Some(found));
        }
        if self.0.get() >= WAITING_MAX {
            return Err(RefusalCause::new("proxy.limit"));
        }
        request();
        self.0.set(self.0.get() + 1);
        let found = timeout(UPSTREAM_LOOKUP_TIMEOUT, context.wait_for(find)).await;
        self.0.set(self.0.get() - 1);
        Ok(found.ok())
    }
}

//! Drain period: connections whose service or upstream was removed from the configuration may continue for a while.
//!
//! Owns: the length of the period, and the list of connections from local applications and from clients of gateways.
//! Never: ends a connection whose service and upstream are configured; denials and idle timeouts are handled elsewhere.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use super::{IncomingHandle, ProxyShard, end_if_idle};
use crate::config::{MeshService, OutboundListener, RunningConfig, TcpOrUnixAddress};
use crate::relay::RelayHandle;
use crate::tunnel::Tunnel;
use crate::wire::ResetReason;

/// Length of the drain period in seconds. An agent that stops gives its proxies the same time.
pub(super) const DRAIN_SECONDS: u32 = 30;

/// Time since which a connection's service or upstream has been missing from the configuration.
#[derive(Debug, Default)]
pub(super) struct DrainPeriod(Cell<Option<u32>>);

impl DrainPeriod {
    /// Updates the state for a new configuration. `now`: seconds on the shard's clock.
    pub(super) fn note(&self, is_there: bool, now: u32) {
        self.0.set(match is_there {
            true => None,
            false => Some(self.0.get().unwrap_or(now)),
        });
    }

    /// Whether the drain period has passed.
    pub(super) fn has_lasted(&self, now: u32) -> bool {
        let since = self.0.get();
        since.is_some_and(|since| now.saturating_sub(since) >= DRAIN_SECONDS)
    }
}

/// An open connection from a local application or from a client of a gateway, and the part of the configuration that it
/// needs.
pub(super) struct OutgoingConnection {
    /// Id of the proxy's registration.
    service: Arc<str>,
    needs: ConfiguredPart,
    what: OutgoingHandle,
    absence: DrainPeriod,
}

/// The part of a service's configuration that a connection needs.
enum ConfiguredPart {
    Service,
    Upstream(Arc<str>),
    /// Port of a gateway, by its address.
    GatewayPort(SocketAddr),
    MeshGateway,
}

/// Handle to end a [`OutgoingConnection`].
pub(super) enum OutgoingHandle {
    /// A relay and its idle timeout.
    Relay(Weak<RelayHandle>, Duration),
    /// An HTTP connection; the task that reads its requests enforces the idle timeout.
    Requests(Weak<RelayHandle>),
    /// A stream of a tunnel; the other side enforces the idle timeout.
    Stream(Tunnel, u32),
}

impl OutgoingConnection {
    fn is_configured(&self, config: &RunningConfig) -> bool {
        if matches!(self.needs, ConfiguredPart::MeshGateway) {
            return config.passthrough(&self.service).is_some();
        }
        let Some(service) = config.service(&self.service) else {
            return false;
        };
        match &self.needs {
            ConfiguredPart::Service | ConfiguredPart::MeshGateway => true,
            ConfiguredPart::Upstream(name) => service.outbounds.iter().any(|o| o.name == *name),
            ConfiguredPart::GatewayPort(bind) => service.gateway_port(*bind).is_some(),
        }
    }

    /// Whether the connection is still open. Ends it if a timeout has passed.
    fn look(&self, now: u32) -> bool {
        let is_late = self.absence.has_lasted(now);
        match &self.what {
            OutgoingHandle::Stream(tunnel, stream) => {
                if is_late {
                    tunnel.expire_stream(*stream);
                }
                tunnel.has_stream(*stream)
            }
            OutgoingHandle::Relay(life, _) | OutgoingHandle::Requests(life) => {
                let Some(life) = life.upgrade() else {
                    return false;
                };
                if is_late {
                    life.stop(ResetReason::Drained);
                } else if let OutgoingHandle::Relay(_, idle_max) = self.what {
                    end_if_idle(&life, idle_max);
                }
                true
            }
        }
    }
}

impl ProxyShard {
    /// Registers a connection through `outbound`; `None`: it depends only on the service.
    pub(super) fn watch_call(
        &self,
        service: &MeshService,
        outbound: Option<&OutboundListener>,
        what: OutgoingHandle,
    ) {
        // Upstreams for virtual addresses have no listener, and are removed whenever the agent forgets the address.
        let has_listener = |outbound: &&OutboundListener| !matches!(&outbound.bind, TcpOrUnixAddress::Tcp(at) if at.port() == 0);
        let is_gateway = !service.gateway_ports.is_empty();
        let needs = outbound.filter(|outbound| is_gateway || has_listener(outbound));
        let needs = needs.map_or(ConfiguredPart::Service, |outbound| {
            ConfiguredPart::Upstream(outbound.name.clone())
        });
        self.watch_needing(&service.id, needs, what);
    }

    /// Registers a connection of a client to the gateway `service`.
    pub(super) fn watch_gateway_client(
        &self,
        service: &MeshService,
        bind: SocketAddr,
        what: OutgoingHandle,
    ) {
        self.watch_needing(&service.id, ConfiguredPart::GatewayPort(bind), what);
    }

    /// Registers a connection through the mesh gateway with this id.
    pub(super) fn watch_mesh_gateway(&self, id: &Arc<str>, what: OutgoingHandle) {
        self.watch_needing(id, ConfiguredPart::MeshGateway, what);
    }

    fn watch_needing(&self, id: &Arc<str>, needs: ConfiguredPart, what: OutgoingHandle) {
        let call = OutgoingConnection {
            service: id.clone(),
            needs,
            what,
            absence: DrainPeriod::default(),
        };
        let is_there = call.is_configured(&self.config.borrow());
        call.absence.note(is_there, self.tick.get());
        self.calls.borrow_mut().push(call);
    }

    /// Updates all connections for a new configuration.
    pub(super) fn update_drain_periods(&self) {
        let config = self.config.borrow();
        for call in self.calls.borrow().iter() {
            let is_there = call.is_configured(&config);
            call.absence.note(is_there, self.tick.get());
        }
    }

    /// Enforces timeouts, and removes connections that have ended.
    pub(super) fn check_outgoing_timeouts(&self) {
        let now = self.tick.get();
        self.calls.borrow_mut().retain(|call| call.look(now));
    }

    /// Ends HTTP connections that only wait for a further request. While any request is in progress, they stay, and
    /// end after their next response.
    pub(super) fn end_idle_requests(&self) {
        if Rc::strong_count(&self.requests_in_progress) > 1 {
            return;
        }
        let (calls, accepted) = (self.calls.borrow(), self.watched.borrow());
        let calls = calls.iter().filter_map(|call| match &call.what {
            OutgoingHandle::Requests(life) => life.upgrade(),
            OutgoingHandle::Relay(..) | OutgoingHandle::Stream(..) => None,
        });
        let accepted = accepted.iter().filter_map(|entry| match &entry.what {
            IncomingHandle::Requests(life) => life.upgrade(),
            IncomingHandle::Relay(_) | IncomingHandle::Tunnel(_) => None,
        });
        for life in calls.chain(accepted) {
            life.stop(ResetReason::Idle);
        }
    }

    /// Completes when a connection should accept no more requests: the process stops, or the configuration no longer
    /// satisfies `is_wanted`.
    pub(super) async fn drain_requested(&self, is_wanted: impl Fn(&RunningConfig) -> bool) {
        loop {
            let changed = self.config_changed.notified();
            if !is_wanted(&self.config.borrow()) {
                return;
            }
            tokio::select! {
                () = self.leaving.cancelled() => return,
                () = changed => {}
            }
        }
    }
}

#[cfg(test)]
mod tests;

//! Each port of a pod is itself (ADR 66).
//!
//! Owns: the port that a call to a pod reaches, and the name whose intentions and protocol apply to it.
//! Never: does any IO, or lets a caller name a port by its number.

use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::AuthenticatedCaller;
use crate::config::{MeshService, RunningConfig, TcpOrUnixAddress};
use crate::numbered_port::{CALLED_PORT, NumberedPort};

/// What the connection of a caller's proxy to a pod stands for.
#[derive(Clone, Copy, Debug)]
pub(super) enum PodCall {
    /// Calls to the ports of one of its names, at this address.
    Name(IpAddr),
    /// Calls to the address and port to which the proxy has connected. The caller's bytes come unchanged.
    Address(SocketAddr),
}

impl AuthenticatedCaller {
    /// The port to connect to, for a stream that has `requested` one. That of a pod keeps the IP version of the call.
    pub(super) fn port_of(
        &self,
        service: &MeshService,
        requested: Option<&str>,
    ) -> Option<Arc<str>> {
        let to = match self.at_pod {
            None => return requested.map(Into::into),
            Some(PodCall::Address(to)) => to,
            // No port has this name.
            Some(PodCall::Name(_))
                if requested.is_some_and(|name| name.starts_with(CALLED_PORT)) =>
            {
                return Some(CALLED_PORT.into());
            }
            Some(PodCall::Name(address)) => match service.application_at(requested).as_deref() {
                Some(TcpOrUnixAddress::Tcp(own)) => SocketAddr::new(address, own.port()),
                _ => return requested.map(Into::into),
            },
        };
        Some(NumberedPort::from(to).name())
    }

    /// The name that decides about this caller, which has made its handshake with `named`. `None`: no name guards the port.
    ///
    /// At a pod's address, several names may guard a port. The intention with the highest precedence wins, and among equal ones a
    /// denial, so that a wildcard for one name does not undo the denial for another.
    pub(super) fn guard<'a>(
        &self,
        config: &'a RunningConfig,
        named: &'a Arc<MeshService>,
    ) -> Option<&'a Arc<MeshService>> {
        let Some(PodCall::Address(to)) = self.at_pod else {
            return Some(named);
        };
        let names = config.names_of_pod(&named.container()?.plan.namespace);
        let guards = names.filter(|name| name.pod().is_some_and(|pod| pod.name.guards(to.port())));
        let ranked = guards.filter_map(|name| {
            let inbound = name.inbound.as_ref()?;
            let decision = inbound.intentions.decide(self.service());
            let precedence = decision.matched.map(|matched| matched.precedence);
            // Intentions that are not known yet may deny the caller.
            let is_known = inbound.intentions.index.is_some();
            let rank = (
                is_known,
                Reverse(precedence),
                decision.allowed,
                inbound.intentions_admit(self.service()),
                name.id != named.id,
            );
            Some((rank, name))
        });
        ranked.min_by_key(|(rank, _)| *rank).map(|(_, name)| name)
    }

    /// The address that a pod's application sees.
    pub(super) fn source_in_pod(&self) -> Option<IpAddr> {
        self.at_pod.and(self.address).map(|address| address.ip())
    }
}

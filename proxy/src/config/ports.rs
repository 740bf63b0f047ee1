//! The address and the protocol of each port of an application.

use std::borrow::Cow;
use std::net::SocketAddr;

use weft_pod_records::PortProtocol;

use super::{MeshService, TcpOrUnixAddress};
use crate::numbered_port::NumberedPort;

impl MeshService {
    /// Whether calls to `port` are HTTP.
    pub(crate) fn is_http_at(&self, port: Option<&str>) -> bool {
        let Some(inbound) = self
            .inbound
            .as_ref()
            .filter(|inbound| inbound.http.is_some())
        else {
            return false;
        };
        match port.and_then(NumberedPort::parse) {
            None => true,
            Some(port) if self.pod().is_some() => {
                self.protocol_at(port.number) != PortProtocol::Tcp
            }
            // The protocol of a container belongs to one of its ports.
            Some(port) => inbound.is_default_port(port.number),
        }
    }

    /// Only the ports of a pod have protocols of their own.
    pub(crate) fn protocol_at(&self, port: u16) -> PortProtocol {
        match self.pod().filter(|pod| !pod.name.id.is_empty()) {
            Some(pod) => pod
                .name
                .port(port)
                .map_or(PortProtocol::Tcp, |port| port.protocol),
            None => PortProtocol::OfService,
        }
    }

    /// Address of a named or numbered port of the application, or of its default port. `None`: there is no such port.
    pub(crate) fn application_at(&self, port: Option<&str>) -> Option<Cow<'_, TcpOrUnixAddress>> {
        let inbound = self.inbound.as_ref()?;
        let Some(name) = port else {
            return Some(Cow::Borrowed(&inbound.application));
        };
        let Some(numbered) = NumberedPort::parse(name) else {
            return inbound.ports.get(name).map(Cow::Borrowed);
        };
        // The other ports of a machine may belong to other services.
        let plan = &self.container()?.plan;
        let address = match plan.pod {
            // The pod's own proxy has numbered it.
            Some(_) => numbered.address.as_ref()?,
            None => plan
                .addresses
                .iter()
                .find(|own| numbered.address.is_none_or(|called| called == **own))?,
        };
        Some(Cow::Owned(TcpOrUnixAddress::Tcp(SocketAddr::new(
            *address,
            numbered.number,
        ))))
    }
}

//! Determines the protocol of each port of a Service, and reports the ports whose protocol is unknown (ADR 66).

use std::collections::BTreeMap;

use weft_catalog::config_entry::Kind;
use weft_catalog::config_entry::service::ServiceDefaults;
use weft_pod_records::{ClusterSettings, INFERRED_PROTOCOL_META};

use super::entry::entry_key;
use super::ports::{DeclaredProtocol, declared_protocol, http_protocol};
use super::routing::{ACKNOWLEDGING_VERSION, records_version};
use super::services::PortDestination;
use super::{ClusterPlanner, ObjectReference};
use crate::objects::{ClusterObjects, OfferedPort, WatchedService};
use crate::options::{ControllerOptions, PortProtocolChoice};

#[derive(Default)]
pub(super) struct PlannedProtocols {
    /// Whether each port has its own protocol. Otherwise, a Service has a protocol only if all its ports share an
    /// `appProtocol`.
    is_per_port: bool,
    /// The ports that are not declared as TCP. Whether they get an HTTP protocol also depends on the resources.
    open_ports: Vec<OpenPort>,
}

struct OpenPort {
    origin: ObjectReference,
    number: u16,
    /// The mesh service name of the port.
    service: String,
    is_default_port: bool,
    declares_http: bool,
}

impl PlannedProtocols {
    /// Returns whether an additional port needs its own service name to have a protocol. All ports of a TCP service use
    /// TCP.
    pub(super) fn needs_own_name(&self, service: &WatchedService, port: &OfferedPort) -> bool {
        let is_http = |port| declared_protocol(port).http().is_some();
        self.is_per_port && is_http(port) && !service.tcp_ports().next().is_some_and(is_http)
    }
}

/// Returns whether the installation has chosen a protocol for each port. `stored` is `None` in a new installation.
pub(super) fn are_per_port(options: &ControllerOptions, stored: Option<&ClusterSettings>) -> bool {
    match options.port_protocols {
        PortProtocolChoice::Set(is_on) => is_on,
        PortProtocolChoice::Unset => stored.is_none_or(|settings| settings.has_port_protocols),
    }
}

impl ClusterPlanner<'_> {
    /// Enables the protocols of ports if they are chosen and all ready nodes support them. An older proxy would reject
    /// traffic that contradicts a port's name.
    pub(super) fn choose_protocol_source(&mut self, objects: &ClusterObjects) {
        if !self.settings.has_port_protocols {
            return;
        }
        let earlier = self.node_pods(objects).find(|(pod, _)| {
            pod.metadata.deletion_timestamp.is_none()
                && records_version(pod).is_none_or(|own| own < ACKNOWLEDGING_VERSION)
        });
        self.protocols.is_per_port = earlier.is_none();
        if let Some((pod, _)) = earlier {
            let why = "protocolsFromPortNames has no effect until this pod is upgraded";
            let object = ObjectReference::new("Pod", &pod.metadata);
            self.plan.warn(&object, ("EarlierVersion", why.to_owned()));
        }
    }

    /// Adds a `service-defaults` entry for each name of a Service that has an HTTP protocol.
    pub(super) fn add_protocols(
        &mut self,
        service: &WatchedService,
        destinations: &[PortDestination<'_>],
    ) {
        let origin = ObjectReference::new("Service", &service.metadata);
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for PortDestination { offered, to } in destinations {
            by_name.entry(&to.service).or_default().push(*offered);
            let declared = declared_protocol(offered);
            if declared != DeclaredProtocol::Tcp {
                self.protocols.open_ports.push(OpenPort {
                    origin: origin.clone(),
                    number: offered.port,
                    service: to.service.clone(),
                    is_default_port: to.named_port.is_empty(),
                    declares_http: declared.http().is_some(),
                });
            }
        }
        for (name, ports) in by_name {
            if let Some(protocol) = self.explicit_protocol(service, &ports) {
                self.add_protocol(&origin, name, protocol);
            } else if self.protocols.is_per_port
                && let Some(protocol) = declared_protocol(ports[0]).http()
            {
                let is_named = |port: &&OfferedPort| {
                    matches!(declared_protocol(port), DeclaredProtocol::ByName(_))
                };
                let (key, value) = INFERRED_PROTOCOL_META;
                let meta = ports
                    .iter()
                    .any(is_named)
                    .then(|| (key.to_owned(), value.to_owned()));
                let defaults = ServiceDefaults {
                    protocol: protocol.to_owned(),
                    meta: meta.into_iter().collect(),
                    ..ServiceDefaults::default()
                };
                self.plan.add_entry(&origin, name, &defaults);
            }
        }
    }

    /// Returns the `appProtocol` that all `ports` share, or else the protocol of a route to one of them. A port with a
    /// BackendTLSPolicy uses TCP, because its proxy cannot read the requests.
    fn explicit_protocol(
        &self,
        service: &WatchedService,
        ports: &[&OfferedPort],
    ) -> Option<&'static str> {
        if self.gateways.originates_tls(service, ports[0].port) {
            return Some("tcp");
        }
        let protocol = |port: &OfferedPort| http_protocol(&port.app_protocol);
        let shared = protocol(ports[0])
            .filter(|first| ports.iter().all(|port| protocol(port) == Some(first)));
        shared.or_else(|| {
            let routed = self.gateways.routed_ports(&service.metadata)?;
            // Skip ports that could not get their own name. A route to such a port must not change the protocol of the
            // Service's first port.
            let mut named = (ports.iter())
                .filter(|port| self.additional_ports.refusal(service, port.port).is_none());
            named.find_map(|port| {
                routed
                    .get(&port.port)
                    .map(|implied| protocol(port).unwrap_or(implied))
            })
        })
    }

    pub(super) fn add_protocol(&mut self, origin: &ObjectReference, name: &str, protocol: &str) {
        let defaults = ServiceDefaults {
            protocol: protocol.to_owned(),
            ..ServiceDefaults::default()
        };
        self.plan.add_entry(origin, name, &defaults);
    }

    /// Reports the ports that use TCP only because nothing gives them a protocol. This must run after the resources and
    /// routes are added.
    pub(super) fn warn_about_unknown_protocols(&mut self) {
        let mut unknown = BTreeMap::<_, Vec<_>>::new();
        for port in std::mem::take(&mut self.protocols.open_ports) {
            let entry = self
                .plan
                .entries
                .get(&entry_key(Kind::ServiceDefaults, &port.service));
            let has_protocol = entry.is_some_and(|entry| !entry.protocol().is_empty());
            if !(has_protocol && (port.is_default_port || port.declares_http)) {
                unknown.entry(port.origin.clone()).or_default().push(port);
            }
        }
        for (origin, ports) in unknown {
            let numbers: Vec<_> = ports.iter().map(|port| port.number.to_string()).collect();
            let remedy =
                if ports.iter().any(|port| port.declares_http) && !self.protocols.is_per_port {
                    "set the chart value protocolsFromPortNames=true"
                } else {
                    "set appProtocol to http, http2, grpc or tcp"
                };
            let why = format!(
                "the protocol of port {} is unknown, so its requests are not balanced, retried or measured: {remedy}",
                numbers.join(", ")
            );
            self.plan.warn(&origin, ("UnknownProtocol", why));
        }
    }
}

//! The listener of a mesh gateway, as the control plane sends it: where a TLS connection for a server name (SNI) leads.
//!
//! Owns: the shape of this configuration, and the part of a server name that selects an instance.
//! Never: has a certificate: the gateway forwards connections as they are.
//! Source: Consul docs, "Mesh gateways".

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::endpoint::{EndpointPlan, EndpointSet};
use crate::control::{self, socket};

/// Second part of a server name that begins with an instance.
const INSTANCE: &str = "instance";
/// Length of the hexadecimal label of an instance.
const LABEL_BYTES: usize = 16;

/// The listener of a mesh gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PassthroughPlan {
    /// Addresses at which the gateway accepts connections.
    pub ports: Vec<SocketAddr>,
    /// Server names that end with none of these are refused without a lookup.
    pub trust_domains: Vec<String>,
    /// Routes for the server names that were called.
    pub routes: Vec<PassthroughRoutePlan>,
    /// Shortens the time for connecting to one endpoint.
    pub connect_timeout: Option<Duration>,
}

/// Where the connections for a server name lead.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PassthroughRoutePlan {
    /// In lowercase, without the part that selects an instance.
    pub server_name: Arc<str>,
    /// The called service, for metrics and logs.
    pub destination: Arc<str>,
    /// Empty: connections are closed. Other gateways and servers have no label.
    pub endpoints: EndpointSet,
    /// `None`: connections are never opened.
    pub routed: Option<RoutedExportPlan>,
}

/// An exported service whose requests the gateway routes. It ends the TLS of callers that select no instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedExportPlan {
    /// Name of one of the gateway's upstreams.
    pub upstream: Arc<str>,
    /// The only cluster whose services may call.
    pub peer: Arc<str>,
}

/// Separates the instance from a server name of the form `ID.instance.NAME`.
#[must_use]
pub fn split_instance(server_name: &str) -> (Option<&str>, &str) {
    let is_label =
        |text: &str| text.len() == LABEL_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let mut parts = server_name.splitn(3, '.');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(id), Some(INSTANCE), Some(name)) if is_label(id) => (Some(id), name),
        _ => (None, server_name),
    }
}

impl From<&PassthroughPlan> for control::PassthroughMessage {
    fn from(plan: &PassthroughPlan) -> Self {
        Self {
            ports: plan.ports.iter().map(ToString::to_string).collect(),
            trust_domains: plan.trust_domains.clone(),
            connect_timeout_nanos: plan.connect_timeout.map(control::nanos),
            routes: plan
                .routes
                .iter()
                .map(control::PassthroughRouteMessage::from)
                .collect(),
        }
    }
}

impl TryFrom<control::PassthroughMessage> for PassthroughPlan {
    type Error = io::Error;

    fn try_from(message: control::PassthroughMessage) -> io::Result<Self> {
        let ports = message.ports.iter().map(|port| socket(port));
        let routes = message
            .routes
            .into_iter()
            .map(PassthroughRoutePlan::try_from);
        Ok(Self {
            ports: ports.collect::<io::Result<_>>()?,
            trust_domains: message.trust_domains,
            connect_timeout: message.connect_timeout_nanos.map(Duration::from_nanos),
            routes: routes.collect::<io::Result<_>>()?,
        })
    }
}

impl From<&PassthroughRoutePlan> for control::PassthroughRouteMessage {
    fn from(plan: &PassthroughRoutePlan) -> Self {
        let endpoints = plan.endpoints.iter();
        let endpoints = endpoints.map(|endpoint| control::PassthroughEndpointMessage {
            address: endpoint.address.to_string(),
            weight: endpoint.weight,
            instance: endpoint.instance.as_deref().unwrap_or_default().to_owned(),
        });
        Self {
            server_name: plan.server_name.to_string(),
            destination: plan.destination.to_string(),
            routed_upstream: plan
                .routed
                .as_ref()
                .map(|one| one.upstream.to_string())
                .unwrap_or_default(),
            routed_peer: plan
                .routed
                .as_ref()
                .map(|one| one.peer.to_string())
                .unwrap_or_default(),
            endpoints: endpoints.collect(),
        }
    }
}

impl TryFrom<control::PassthroughRouteMessage> for PassthroughRoutePlan {
    type Error = io::Error;

    fn try_from(message: control::PassthroughRouteMessage) -> io::Result<Self> {
        let endpoints = message.endpoints.into_iter().map(|endpoint| {
            Ok(EndpointPlan {
                weight: endpoint.weight,
                instance: (!endpoint.instance.is_empty()).then(|| endpoint.instance.into()),
                ..EndpointPlan::at(socket(&endpoint.address)?)
            })
        });
        Ok(Self {
            server_name: message.server_name.into(),
            destination: message.destination.into(),
            routed: (!message.routed_upstream.is_empty()).then(|| RoutedExportPlan {
                upstream: message.routed_upstream.into(),
                peer: message.routed_peer.into(),
            }),
            endpoints: endpoints.collect::<io::Result<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_name_may_begin_with_an_instance() {
        for (name, expected) in [
            (
                "0123456789abcdef.instance.db.default.dc1.internal.1.consul",
                (Some("0123456789abcdef"), "db.default.dc1.internal.1.consul"),
            ),
            ("db.default.dc1", (None, "db.default.dc1")),
            // A subset of a service with this name.
            ("v1.instance.default.dc1", (None, "v1.instance.default.dc1")),
            (
                "0123456789abcdef.instance",
                (None, "0123456789abcdef.instance"),
            ),
            ("", (None, "")),
        ] {
            assert_eq!(split_instance(name), expected);
        }
    }

    #[test]
    fn a_listener_arrives_as_it_was() {
        let plan = PassthroughPlan {
            connect_timeout: Default::default(),
            ports: vec!["10.0.0.9:8443".parse().unwrap()],
            trust_domains: vec!["1.consul".to_owned()],
            routes: vec![PassthroughRoutePlan {
                server_name: "db.default.dc1.internal.1.consul".into(),
                destination: "db".into(),
                routed: Some(RoutedExportPlan {
                    upstream: "db#2".into(),
                    peer: "west".into(),
                }),
                endpoints: EndpointPlan {
                    weight: 2,
                    instance: Some("0123456789abcdef".into()),
                    ..EndpointPlan::at("10.0.0.1:21000".parse().unwrap())
                }
                .into(),
            }],
        };
        assert_eq!(
            PassthroughPlan::try_from(control::PassthroughMessage::from(&plan)).unwrap(),
            plan
        );
    }
}

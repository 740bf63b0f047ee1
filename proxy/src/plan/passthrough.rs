//! Mesh gateway listener configuration sent by the control plane. Maps TLS server names (SNI) to endpoints, and defines
//! the SNI prefix that selects a specific instance.
//!
//! Contains no certificates, because the gateway forwards connections unchanged. See "Mesh gateways" in the Consul
//! docs.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::endpoint::{EndpointPlan, EndpointSet};
use crate::control::{self, socket};

/// Second label of a server name that selects an instance (`ID.instance.NAME`).
const INSTANCE: &str = "instance";
/// Length of the hexadecimal label of an instance.
const LABEL_BYTES: usize = 16;

/// The listener of a mesh gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PassthroughPlan {
    /// Addresses at which the gateway accepts connections.
    pub ports: Vec<SocketAddr>,
    /// Accepted trust domains. A server name that does not end with one of them is rejected without a lookup.
    pub trust_domains: Vec<String>,
    /// Routes for the server names that clients have requested.
    pub routes: Vec<PassthroughRoutePlan>,
    /// Optional shorter timeout for connecting to a single endpoint.
    pub connect_timeout: Option<Duration>,
}

/// Route for connections with a given server name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PassthroughRoutePlan {
    /// Lowercase server name, without the instance prefix.
    pub server_name: Arc<str>,
    /// The called service, for metrics and logs.
    pub destination: Arc<str>,
    /// Endpoints to forward to. If empty, connections are closed. Endpoints that are gateways or servers have no
    /// instance label.
    pub endpoints: EndpointSet,
    /// Request routing settings. If `None`, the gateway never terminates TLS for this route.
    pub routed: Option<RoutedExportPlan>,
}

/// An exported service for which the gateway routes individual requests. The gateway terminates TLS unless the caller
/// selects a specific instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutedExportPlan {
    /// Name of one of the gateway's upstreams.
    pub upstream: Arc<str>,
    /// The only peered cluster that is allowed to call this service.
    pub peer: Arc<str>,
}

/// Splits a server name of the form `ID.instance.NAME` into the instance id and the remaining name.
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
    fn split_instance_extracts_instance_prefix_from_server_name() {
        for (name, expected) in [
            (
                "0123456789abcdef.instance.db.default.dc1.internal.1.consul",
                (Some("0123456789abcdef"), "db.default.dc1.internal.1.consul"),
            ),
            ("db.default.dc1", (None, "db.default.dc1")),
            // This is subset `v1` of a service that happens to be named `instance`.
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
    fn passthrough_plan_round_trips_through_protobuf() {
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

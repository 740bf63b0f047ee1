//! The Kubernetes pods in which mesh gateways and terminating gateways listen (ADR 81).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use crate::control::{self, invalid_value, socket};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayPodsPlan {
    /// The gateway pods on this node.
    pub pods: Vec<GatewayPodPlan>,
    /// The addresses of the mesh gateway pods, on any node, that are about to stop. Tunnels that arrive from these
    /// addresses are drained, because a mesh gateway cannot signal anything inside the connections that it forwards.
    pub draining: Vec<IpAddr>,
}

/// The pod in whose network namespace a gateway accepts and opens its connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayPodPlan {
    /// Id of the gateway's registration.
    pub id: Arc<str>,
    /// Whether the gateway is a terminating gateway instead of a mesh gateway.
    pub is_terminating_gateway: bool,
    /// Socket path of `weft capture`.
    pub helper: PathBuf,
    /// Path of the pod's network namespace.
    pub namespace: PathBuf,
    /// The pod's address and the gateway's port.
    pub address: SocketAddr,
    /// Whether the port is open. The pod's readiness probe connects to this port.
    pub is_listening: bool,
}

impl GatewayPodsPlan {
    pub(super) fn from_messages(
        pods: Vec<control::GatewayPodMessage>,
        draining: &[String],
    ) -> io::Result<Self> {
        let pods = pods.into_iter().map(GatewayPodPlan::try_from);
        let draining = draining.iter().map(|address| {
            address
                .parse()
                .map_err(|why| invalid_value("address of a gateway", &why))
        });
        Ok(Self {
            pods: pods.collect::<io::Result<_>>()?,
            draining: draining.collect::<io::Result<_>>()?,
        })
    }
}

impl From<&GatewayPodPlan> for control::GatewayPodMessage {
    fn from(plan: &GatewayPodPlan) -> Self {
        Self {
            id: plan.id.to_string(),
            is_terminating_gateway: plan.is_terminating_gateway,
            helper: plan.helper.to_string_lossy().into_owned(),
            namespace: plan.namespace.to_string_lossy().into_owned(),
            address: plan.address.to_string(),
            is_listening: plan.is_listening,
        }
    }
}

impl TryFrom<control::GatewayPodMessage> for GatewayPodPlan {
    type Error = io::Error;

    fn try_from(message: control::GatewayPodMessage) -> io::Result<Self> {
        Ok(Self {
            id: message.id.into(),
            is_terminating_gateway: message.is_terminating_gateway,
            helper: message.helper.into(),
            namespace: message.namespace.into(),
            address: socket(&message.address)?,
            is_listening: message.is_listening,
        })
    }
}

//! Kubernetes cluster addresses at which only some ports are part of the mesh.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};

use super::port;
use crate::control::{self, invalid_value, socket};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MeshPorts {
    /// Host ports, and ports on the external addresses of Kubernetes Services.
    pub included: BTreeSet<SocketAddr>,
    /// Ports of pods in the mesh that bypass the proxy.
    pub excluded: BTreeSet<SocketAddr>,
    /// Node addresses. Every port in `node_ports` is part of the mesh on each of these addresses.
    pub node_addresses: BTreeSet<IpAddr>,
    pub node_ports: BTreeSet<u16>,
}

impl MeshPorts {
    pub(crate) fn includes(&self, to: SocketAddr) -> bool {
        self.included.contains(&to)
            || (self.node_ports.contains(&to.port()) && self.node_addresses.contains(&to.ip()))
    }
}

impl From<&MeshPorts> for control::MeshPortsMessage {
    fn from(ports: &MeshPorts) -> Self {
        Self {
            included: ports.included.iter().map(ToString::to_string).collect(),
            excluded: ports.excluded.iter().map(ToString::to_string).collect(),
            node_addresses: ports
                .node_addresses
                .iter()
                .map(ToString::to_string)
                .collect(),
            node_ports: ports.node_ports.iter().map(|port| (*port).into()).collect(),
        }
    }
}

impl TryFrom<control::MeshPortsMessage> for MeshPorts {
    type Error = io::Error;

    fn try_from(message: control::MeshPortsMessage) -> io::Result<Self> {
        let sockets = |texts: &[String]| {
            texts
                .iter()
                .map(|text| socket(text))
                .collect::<io::Result<_>>()
        };
        let nodes = message.node_addresses.iter().map(|text| text.parse());
        Ok(Self {
            included: sockets(&message.included)?,
            excluded: sockets(&message.excluded)?,
            node_addresses: nodes
                .collect::<Result<_, _>>()
                .map_err(|why| invalid_value("address of a node", &why))?,
            node_ports: message
                .node_ports
                .into_iter()
                .map(port)
                .collect::<io::Result<_>>()?,
        })
    }
}

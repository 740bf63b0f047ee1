//! What the agent of a node needs to know about a pod.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Any pod of a node, also one outside the mesh: its record lets it start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodRecord {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// `None`: it has none yet, or that of its node.
    pub address: Option<IpAddr>,
    pub is_terminating: bool,
    /// `None`: it does not ask for the mesh.
    pub mesh: Option<MeshPod>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MeshPod {
    /// Why it cannot have the mesh; it is closed then.
    pub refusal: Option<String>,
    /// The first is the one that it calls as.
    pub services: Vec<PodService>,
    /// Whether it also accepts callers without a certificate.
    pub is_permissive: bool,
    /// Its one name is that of an API gateway, which listens in it. It is not captured.
    pub is_gateway: bool,
    pub upstreams: Vec<LoopbackUpstream>,
    pub exceptions: CaptureExceptions,
}

/// An upstream on the loopback address of a pod, with the fields of a registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LoopbackUpstream {
    pub destination_name: String,
    pub destination_peer: String,
    pub datacenter: String,
    pub local_bind_port: u16,
}

/// A name of a pod in the mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodService {
    /// Id of the instance.
    pub id: String,
    pub name: String,
    /// The first is the default port.
    pub ports: Vec<PodPort>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodPort {
    pub name: String,
    pub port: u16,
}

/// Connections that do not go through the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CaptureExceptions {
    /// Open to the node's kubelet.
    pub probe_ports: Vec<u16>,
    /// Open to all.
    pub inbound_ports: Vec<u16>,
    pub outbound_ports: Vec<u16>,
    pub outbound_networks: Vec<IpNet>,
    pub users: Vec<u32>,
}

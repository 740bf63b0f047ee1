//! What an agent needs in order to choose the pods for a call as kube-proxy does (ADR 66).
//!
//! Every agent has all of it, so that a first call needs no server. The controller writes none while a node runs an earlier version.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::{PortProtocol, is_default};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterRouting {
    /// The name of the cluster. It is part of the keys, not of their values.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// By name.
    pub nodes: BTreeMap<String, RoutedNode>,
    /// The Services in the mesh, by `NAMESPACE/NAME`.
    pub services: BTreeMap<String, RoutedService>,
    /// The pods in the mesh, and the other endpoints of its Services.
    pub pods: Vec<RoutedPod>,
}

impl ClusterRouting {
    pub fn append(&mut self, part: Self) {
        self.nodes.extend(part.nodes);
        self.services.extend(part.services);
        self.pods.extend(part.pods);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutedNode {
    pub addresses: Vec<IpAddr>,
    /// Empty: not known.
    pub zone: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutedService {
    pub cluster_addresses: Vec<IpAddr>,
    /// Its `externalIPs`, and the addresses of its load balancer that kube-proxy serves.
    #[serde(skip_serializing_if = "is_default")]
    pub external_addresses: Vec<IpAddr>,
    pub ports: Vec<RoutedPort>,
    /// `sessionAffinity: ClientIP`.
    #[serde(skip_serializing_if = "is_default")]
    pub has_affinity: bool,
    /// `internalTrafficPolicy: Local`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_node_local: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub distribution: TrafficDistribution,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutedPort {
    pub port: u16,
    #[serde(skip_serializing_if = "is_default")]
    pub node_port: Option<u16>,
    /// The key of its name in the mesh.
    pub service: String,
    /// Empty: the default port of that service.
    #[serde(skip_serializing_if = "is_default")]
    pub named_port: String,
    #[serde(skip_serializing_if = "is_default")]
    pub protocol: PortProtocol,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TrafficDistribution {
    #[default]
    Anywhere,
    PreferSameZone,
    PreferSameNode,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutedPod {
    pub addresses: Vec<IpAddr>,
    /// Empty for an endpoint that is no pod.
    pub node: String,
    #[serde(skip_serializing_if = "is_default")]
    pub readiness: PodReadiness,
    /// The key of the name for the ports that [`crate::ClusterAddresses`] does not list. `None`: it is outside the mesh.
    pub name: Option<String>,
    /// Ports that bypass its proxy.
    #[serde(skip_serializing_if = "is_default")]
    pub open_ports: Vec<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub host_ports: Vec<RoutedHostPort>,
    /// By `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "is_default")]
    pub services: BTreeMap<String, ServiceEndpoint>,
}

/// How a Service reaches one of its pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceEndpoint {
    /// The target port for each port of the Service.
    pub ports: BTreeMap<u16, u16>,
    /// `publishNotReadyAddresses`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_always_ready: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PodReadiness {
    #[default]
    Ready,
    /// It is being deleted, and still passes its probes.
    Terminating,
    NotReady,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RoutedHostPort {
    /// `None`: all addresses of the node.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub container_port: u16,
}

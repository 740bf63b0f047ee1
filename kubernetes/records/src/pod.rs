//! What the agent of a node needs to know about a pod.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Any pod of a node, also one outside the mesh: its record lets it start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPodRecord", into = "StoredPodRecord")]
pub struct PodRecord {
    /// `NAMESPACE/NAME`.
    pub name: String,
    /// `None`: it has none yet, or that of its node.
    pub address: Option<IpAddr>,
    /// The IPv6 address of a pod that has both versions.
    pub second_address: Option<IpAddr>,
    pub is_terminating: bool,
    /// It asked for the mesh before it started, so the CNI plugin should have held it.
    pub is_labelled_from_start: bool,
    /// `None`: it does not ask for the mesh.
    pub mesh: Option<MeshPod>,
}

/// Agents without namespaces read only `mesh`, so that has only names in `default`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct StoredPodRecord {
    name: String,
    address: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    second_address: Option<IpAddr>,
    is_terminating: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_labelled_from_start: bool,
    mesh: Option<MeshPod>,
    /// Replaces `mesh`.
    #[serde(skip_serializing_if = "Option::is_none")]
    namespaced_mesh: Option<MeshPod>,
}

impl From<PodRecord> for StoredPodRecord {
    fn from(record: PodRecord) -> Self {
        let mesh = record.mesh.as_ref().map(MeshPod::in_default_only);
        Self {
            name: record.name,
            address: record.address,
            second_address: record.second_address,
            is_terminating: record.is_terminating,
            is_labelled_from_start: record.is_labelled_from_start,
            namespaced_mesh: record.mesh.filter(|all| Some(all) != mesh.as_ref()),
            mesh,
        }
    }
}

impl From<StoredPodRecord> for PodRecord {
    fn from(stored: StoredPodRecord) -> Self {
        Self {
            name: stored.name,
            address: stored.address,
            second_address: stored.second_address,
            is_terminating: stored.is_terminating,
            is_labelled_from_start: stored.is_labelled_from_start,
            mesh: stored.namespaced_mesh.or(stored.mesh),
        }
    }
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
    /// `CLUSTER/NAMESPACE`: a name that it looks up means a service of this owner. Empty: the servers have no namespaces.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub project: String,
    /// The weft namespace of its Kubernetes namespace, also if its own names are in `default`. Empty: there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
}

impl MeshPod {
    /// The names whose intentions decide about a call to this port at the pod's own address.
    pub fn names_at(&self, port: u16) -> impl Iterator<Item = &PodService> {
        self.services.iter().filter(move |name| name.guards(port))
    }

    /// What an agent without namespaces may do for the pod. It must not call under another name than its first.
    fn in_default_only(&self) -> Self {
        let is_in_default = |key: &str| !key.contains('/');
        let mut mesh = self.clone();
        mesh.services.retain(|one| is_in_default(&one.name));
        mesh.upstreams
            .retain(|one| is_in_default(&one.destination_name));
        if let Some(first) = (self.services.first()).filter(|one| !is_in_default(&one.name)) {
            mesh.services.clear();
            mesh.refusal = Some(format!(
                "its name {} has a namespace: upgrade the weft-agent of this node",
                first.name
            ));
        }
        mesh
    }
}

/// An upstream on the loopback address of a pod, with the fields of a registration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct LoopbackUpstream {
    /// A key: `db` or `shop/db`.
    pub destination_name: String,
    pub destination_peer: String,
    pub datacenter: String,
    pub local_bind_port: u16,
}

/// A name of a pod in the mesh.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodService {
    /// Id of the instance, without the namespace.
    pub id: String,
    /// A key: `db` or `shop/db`.
    pub name: String,
    /// The first is the default port.
    pub ports: Vec<PodPort>,
    /// `Some`: at the pod's address, the name also guards every port but these.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub all_ports_except: Option<Vec<u16>>,
    /// `Some`: the name stands for a further port of the Service with this key. The intentions of that Service apply until the
    /// name has its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port_of: Option<String>,
}

impl PodService {
    #[must_use]
    pub fn port(&self, number: u16) -> Option<&PodPort> {
        self.ports.iter().find(|own| own.port == number)
    }

    /// Whether an intention for this name applies to a port at the pod's address.
    #[must_use]
    pub fn guards(&self, port: u16) -> bool {
        self.port(port).is_some()
            || self
                .all_ports_except
                .as_ref()
                .is_some_and(|others| !others.contains(&port))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PodPort {
    pub name: String,
    pub port: u16,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub protocol: PortProtocol,
}

/// The protocol of a port while that of its service is an HTTP protocol. All ports of a TCP service are TCP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortProtocol {
    #[default]
    OfService,
    Tcp,
    Http1,
    Http2,
}

impl PortProtocol {
    /// Whether the port expects HTTP/2; `None`: it is carried as TCP.
    #[must_use]
    pub const fn uses_http2(self, of_service: bool) -> Option<bool> {
        match self {
            Self::OfService => Some(of_service),
            Self::Tcp => None,
            Self::Http1 => Some(false),
            Self::Http2 => Some(true),
        }
    }

    /// The tag of the address at which a pod's proxy accepts calls to a named port, in the catalog.
    #[must_use]
    pub fn address_tag(self, port: &str) -> String {
        match self {
            Self::Tcp => format!("weft-tcp-port-{port}"),
            _ => format!("weft-port-{port}"),
        }
    }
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

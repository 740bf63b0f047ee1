//! The container behind a registration.
//!
//! Never: comes from a file or a request. A client that could name a namespace would get into that container's network.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Marks a registration that the agent has made for a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerOrigin {
    /// The engine's id of the container.
    pub id: String,
    /// `None`: it is not in the mesh.
    pub network: Option<ContainerNetwork>,
}

/// Where the proxy and the checks of a container in the mesh open their sockets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerNetwork {
    /// Socket of `weft capture`.
    pub helper: PathBuf,
    pub namespace: PathBuf,
    /// The container's DNS server.
    pub resolver: Option<Ipv4Addr>,
    /// Calls of other containers to these addresses go to its service.
    pub addresses: Vec<IpAddr>,
    /// Pods are not saved with the registrations.
    #[serde(skip)]
    pub pod: Option<PodOrigin>,
}

/// A proxy of a pod, which has one for each of its names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PodOrigin {
    pub address: IpAddr,
    /// Whether the pod makes its calls under this name.
    pub is_caller: bool,
    /// Whether it also accepts callers without a certificate.
    pub is_permissive: bool,
}

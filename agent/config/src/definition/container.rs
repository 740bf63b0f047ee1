//! The container behind a registration.
//!
//! Never: comes from a file or a request. A client that could name a namespace would get into that container's network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_pod_records::PodService;

/// Key in the metadata of an instance; the value is [`ContainerProject::name`].
pub const PROJECT_META: &str = "weft-project";
/// Key in the metadata of a container in the mesh. Its proxy accepts calls to all its ports by number, and with a warning it is called only
/// if no instance is passing.
pub const CONTAINER_META: &str = "weft-container";

/// Marks a registration that the agent has made for a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerOrigin {
    /// The engine's id of the container.
    pub id: String,
    /// `None`: it is not in the mesh.
    pub network: Option<ContainerNetwork>,
    /// Whether it has the identity of its service without being an instance. It is not in the catalog then.
    #[serde(default)]
    pub is_one_off: bool,
}

/// Where the proxy and the checks of a container in the mesh open their sockets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerNetwork {
    /// Socket of `weft capture`.
    pub helper: PathBuf,
    pub namespace: PathBuf,
    /// The container's DNS server.
    pub resolver: Option<Ipv4Addr>,
    pub addresses: Vec<IpAddr>,
    #[serde(default)]
    pub subnets: Vec<IpNet>,
    /// Addresses in these subnets of containers that have ended.
    #[serde(default)]
    pub former_addresses: BTreeMap<IpAddr, AddressOwner>,
    /// Whether it was sent its stop signal.
    #[serde(default)]
    pub is_stopping: bool,
    /// The name that the engine's DNS has for it in its project; empty: none.
    #[serde(default)]
    pub compose_service: String,
    /// `None`: the names that it looks up are those of `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ContainerProject>,
    /// Pods are not saved with the registrations.
    #[serde(skip)]
    pub pod: Option<PodOrigin>,
}

/// The service that the address of a container has belonged to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AddressOwner {
    /// Its key.
    pub service: String,
    pub project: Option<String>,
}

/// The Compose project or Kubernetes namespace whose services a name without a namespace means.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerProject {
    pub name: String,
    /// Empty: it has none. Some or all of its services may be in `default` nevertheless.
    pub namespace: String,
    /// Names that the project has even while they have no instance.
    pub services: BTreeSet<String>,
    /// Whether other projects may call this container by the name of its service.
    pub is_shared: bool,
}

/// A proxy of a pod, which has one for each of its names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodOrigin {
    pub address: IpAddr,
    /// That of the other IP version.
    pub second_address: Option<IpAddr>,
    pub name: PodService,
    /// Whether the pod makes its calls under this name.
    pub is_caller: bool,
    /// Whether it also accepts callers without a certificate.
    pub is_permissive: bool,
}

//! Describes the container that a service registration was created for.
//!
//! This data is never accepted from a configuration file or an API request. A client that could specify a network
//! namespace would gain access to that container's network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_pod_records::PodService;
use weft_proto::service_scope::ServiceScope;

/// Instance metadata key that holds [`ContainerProject::name`].
pub const PROJECT_META: &str = "weft-project";
/// Instance metadata key that marks a container in the mesh. The container's proxy accepts connections to all of its
/// ports by number. A container with warning status receives traffic only if no instance is passing.
pub const CONTAINER_META: &str = "weft-container";
/// Instance metadata key that lists the host ports at which Docker publishes ports of a container that are not public.
pub const PUBLISHED_META: &str = "weft-published";

/// Marks a registration that the agent has made for a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerOrigin {
    /// Container ID assigned by the container engine.
    pub id: String,
    /// The container's network details, or `None` if the container is not in the mesh.
    pub network: Option<ContainerNetwork>,
    /// True for a one-off container, which uses the identity of its service but is not registered in the catalog as an
    /// instance.
    #[serde(default)]
    pub is_one_off: bool,
}

/// The network of a mesh container, in which its proxy and health checks open their sockets.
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
    /// Addresses in `subnets` that belonged to containers that have since exited.
    #[serde(default)]
    pub former_addresses: BTreeMap<IpAddr, AddressOwner>,
    /// Whether the container has been sent its stop signal.
    #[serde(default)]
    pub is_stopping: bool,
    /// The container's name in the engine's DNS within its Compose project. Empty if it has no such name.
    #[serde(default)]
    pub compose_service: String,
    /// The hosts that calls to the container's address may reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<ServiceScope>,
    /// Maps each host address that Docker forwards to a TCP port of the container to that port. Omits public ports.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub published_ports: BTreeMap<SocketAddr, u16>,
    /// The container's project. If `None`, the container resolves names in the `default` namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<ContainerProject>,
    /// Pod details, if the container is a Kubernetes pod. Not persisted with the registration.
    #[serde(skip)]
    pub pod: Option<PodOrigin>,
}

/// The service that previously owned a container address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct AddressOwner {
    /// Namespace-qualified key of the service.
    pub service: String,
    pub project: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<ServiceScope>,
}

/// The Compose project or Kubernetes namespace in which unqualified service names are resolved.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerProject {
    pub name: String,
    /// The project's weft namespace, or empty if it has no namespace. Even if this is set, some or all of the project's
    /// services may be in `default`.
    pub namespace: String,
    /// Service names that belong to the project, even while they have no instances.
    pub services: BTreeSet<String>,
    /// Whether other projects may call this container by the name of its service.
    pub is_shared: bool,
    /// The names and scopes of the project's services that have a container on this host, including stopped containers
    /// and containers without labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_services: BTreeMap<String, Option<ServiceScope>>,
    /// Scope that this host assumes for instances on other hosts that have no scope.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_scope: Option<ServiceScope>,
}

/// Details of one proxy of a pod. A pod has a separate proxy for each of its service names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodOrigin {
    pub address: IpAddr,
    /// The pod's address in the other IP family, if it is dual-stack.
    pub second_address: Option<IpAddr>,
    pub name: PodService,
    /// Whether the pod uses this service name as its identity for outbound calls.
    pub is_caller: bool,
    /// Whether the proxy also accepts callers without a client certificate.
    pub is_permissive: bool,
}

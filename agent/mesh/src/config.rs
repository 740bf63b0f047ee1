//! Settings ([`MeshConfig`]) and dependencies ([`MeshDeps`]) of the mesh. The caller reads the configuration files.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use weft_catalog::intention::DefaultPolicy;
use weft_client::datacenters::RemoteDatacenters;
use weft_client::views::CatalogViews;
use weft_cluster::Backend;
use weft_local::LocalState;
use weft_proto::clock::Clock;

use super::leaf_certificates::LeafCertificates;
use crate::inputs::hostnames::HostnameResolver;
use crate::runtime::proxy_process::ProcessConfig;

/// Dependencies of the mesh.
pub struct MeshDeps {
    /// Services and checks registered on this node.
    pub local: LocalState,
    /// Leaf certificates of the services registered on this node.
    pub leaf_certificates: LeafCertificates,
    /// Direct access to the catalog. Used on servers.
    pub backend: Arc<dyn Backend>,
    /// Cached catalog views; set on client agents only. Servers read `backend` instead.
    pub views: Option<CatalogViews>,
    /// Access to other datacenters. If `None`, services in other datacenters are unreachable.
    pub datacenters: Option<RemoteDatacenters>,
    /// Resolves the host names of services outside the mesh, for terminating gateways.
    pub hostnames: Arc<dyn HostnameResolver>,
    pub clock: Arc<dyn Clock>,
}

/// Settings of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshConfig {
    /// Name of this agent's node.
    pub node_name: String,
    pub datacenter: String,
    /// Default bind address of proxies (`bind_addr`).
    pub bind: IpAddr,
    /// Policy for connections that match no intention (`default_intention_policy`).
    pub default_policy: DefaultPolicy,
    /// Ports of the agent's own APIs. Config entries must not be able to point a proxy at these ports.
    pub agent_ports: BTreeSet<u16>,
    /// Address of the agent's DNS server, used for queries from containers.
    pub dns: Option<std::net::SocketAddr>,
    /// Domain of the agent's DNS server, in lowercase and without leading or trailing dots.
    pub domain: String,
    /// Whether this agent runs a proxy by default, if the registration does not specify it (`connect.builtin_proxy`).
    pub builtin_proxy: bool,
    /// Seed of the random number generator (jitter, load balancing).
    pub seed: u64,
    /// Maximum number of threads of proxies that run inside the agent. If `None`, there is a thread for each core.
    pub threads: Option<std::num::NonZeroUsize>,
    /// Settings of the separate process that runs the proxies. If `None`, the proxies run inside the agent.
    pub process: Option<ProcessConfig>,
    /// Settings for finding a proxy process left running by a previous agent with a different configuration. If the
    /// proxies now run inside the agent, that process is stopped first.
    pub previous_process: Option<ProcessConfig>,
}

//! Settings and dependencies of the mesh.
//!
//! Owns: [`MeshConfig`] and [`MeshDeps`]. Never: reads configuration files or config entries.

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
    /// The catalog, on a server.
    pub backend: Arc<dyn Backend>,
    /// Cached catalog views; set on client agents only. Servers read `backend` instead.
    pub views: Option<CatalogViews>,
    /// Other datacenters; `None`: they cannot be called.
    pub datacenters: Option<RemoteDatacenters>,
    /// Looks up the instances of services outside the mesh, for terminating gateways.
    pub hostnames: Arc<dyn HostnameResolver>,
    pub clock: Arc<dyn Clock>,
}

/// Settings of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshConfig {
    /// This agent's node.
    pub node_name: String,
    pub datacenter: String,
    /// Default bind address of proxies (`bind_addr`).
    pub bind: IpAddr,
    /// Applies to connections that match no intention (`default_intention_policy`).
    pub default_policy: DefaultPolicy,
    /// Ports of the agent's own APIs, to which config entries must not lead a proxy.
    pub agent_ports: BTreeSet<u16>,
    /// Address of the agent's DNS, for the queries of containers.
    pub dns: Option<std::net::SocketAddr>,
    /// Its domain, in lowercase and without dots at its ends.
    pub domain: String,
    /// Whether this agent runs the proxies whose registrations do not decide it (`connect.builtin_proxy`).
    pub builtin_proxy: bool,
    /// Seed of the random number generator (jitter, load balancing).
    pub seed: u64,
    /// The separate process that runs the proxies; `None`: they run inside the agent.
    pub process: Option<ProcessConfig>,
    /// Settings of a proxy process that an earlier agent with other settings may have left running. If the proxies run
    /// inside this agent, that process is stopped first.
    pub previous_process: Option<ProcessConfig>,
}

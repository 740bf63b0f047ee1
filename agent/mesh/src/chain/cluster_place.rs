//! Identifies the cluster of an upstream service: the local cluster, a peered cluster, or another datacenter.
//!
//! Also defines the information about that cluster that is needed to compile proxy plans. Service instances are handled
//! elsewhere.

use std::net::SocketAddr;
use std::sync::Arc;

use weft_catalog::mesh::registration::RegisteredUpstream;
use weft_identity::ca::TrustDomain;
use weft_proxy::cluster_label::{service_in_datacenter, service_of_peer};

use crate::problem::ProxyProblem;

/// The cluster that a service belongs to. Names are in lowercase.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ClusterPlace {
    #[default]
    Local,
    /// A peered cluster, identified by its local peer name.
    Peer(String),
    /// Another datacenter.
    Datacenter(String),
}

impl ClusterPlace {
    /// Determines the cluster from a peer name and a datacenter name. `own` is the local datacenter.
    pub(crate) fn new(peer: &str, datacenter: &str, own: &str) -> Self {
        if !peer.is_empty() {
            return Self::Peer(peer.to_ascii_lowercase());
        }
        if datacenter.is_empty() || datacenter.eq_ignore_ascii_case(own) {
            Self::Local
        } else {
            Self::Datacenter(datacenter.to_ascii_lowercase())
        }
    }

    /// Returns the cluster that hosts the upstream's service.
    pub(crate) fn of_upstream(upstream: &RegisteredUpstream, own: &str) -> Self {
        Self::new(&upstream.peer, &upstream.datacenter, own)
    }

    /// Returns the peer name for use in proxy plans, or `None` if this is not a peered cluster.
    pub(crate) fn peer(&self) -> Option<Arc<str>> {
        match self {
            Self::Peer(peer) => Some(peer.as_str().into()),
            _ => None,
        }
    }

    /// Returns the name used in metrics and logs for `service` in this cluster.
    pub(crate) fn label(&self, service: &str) -> String {
        match self {
            Self::Local => service.to_owned(),
            Self::Peer(peer) => service_of_peer(service, peer),
            Self::Datacenter(datacenter) => service_in_datacenter(service, datacenter),
        }
    }

    /// Returns the problem to report if the peer or datacenter is unknown. Returns `None` for the local cluster.
    pub(crate) fn unknown_problem(&self) -> Option<ProxyProblem> {
        match self {
            Self::Local => None,
            Self::Peer(peer) => Some(ProxyProblem::new(
                "proxy.upstream_peer",
                format!("there is no peering with {peer}: weft peering list lists the peerings"),
            )),
            Self::Datacenter(datacenter) => Some(ProxyProblem::new(
                "proxy.upstream_datacenter",
                format!("no datacenter {datacenter} is known: weft catalog datacenters lists them"),
            )),
        }
    }
}

/// Selects the mesh gateways used for traffic to another cluster (`MeshGateway.Mode`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum GatewayMode {
    /// Connect directly to the instances, without a gateway. Peered clusters do not support this and use `Remote`
    /// instead.
    #[default]
    Direct,
    /// Use the mesh gateways of the destination cluster.
    Remote,
    /// Use the local mesh gateways, and fall back to the destination cluster's gateways if no local gateway is
    /// available.
    Local,
}

impl GatewayMode {
    /// Parses a mode. Returns `None` if `mode` is empty. Unknown modes are already rejected at write time.
    pub(crate) fn parse(mode: &str) -> Option<Self> {
        match mode {
            "" => None,
            "local" => Some(Self::Local),
            "remote" => Some(Self::Remote),
            _ => Some(Self::Direct),
        }
    }
}

/// Information about a peered cluster that is needed to connect to its services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CalledPeer {
    /// Trust domain of the peer's mesh.
    pub(crate) domain: TrustDomain,
    pub(crate) datacenter: String,
    /// The name under which the peer refers to the local cluster.
    pub(crate) local_cluster_name: String,
}

/// Addresses of mesh gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterGateways {
    /// Mesh gateways of the local cluster.
    pub(crate) own: Vec<SocketAddr>,
    /// Mesh gateways of the destination cluster.
    pub(crate) remote: Vec<SocketAddr>,
    /// The mode from the destination service's `service-defaults`. Used if the caller does not set a mode.
    pub(crate) default_mode: GatewayMode,
}

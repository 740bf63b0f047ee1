//! Where a called service is: in this cluster, in a peered one, or in another datacenter.
//!
//! Owns: what the compiler of plans must know of that cluster.
//! Never: knows a service's instances.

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
    /// A peered cluster, by its name in this one.
    Peer(String),
    /// Another datacenter.
    Datacenter(String),
}

impl ClusterPlace {
    /// `own`: the local datacenter.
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

    /// Where the service of an upstream is.
    pub(crate) fn of_upstream(upstream: &RegisteredUpstream, own: &str) -> Self {
        Self::new(&upstream.peer, &upstream.datacenter, own)
    }

    /// The peered cluster, for plans.
    pub(crate) fn peer(&self) -> Option<Arc<str>> {
        match self {
            Self::Peer(peer) => Some(peer.as_str().into()),
            _ => None,
        }
    }

    /// The name of a service there in metrics and logs.
    pub(crate) fn label(&self, service: &str) -> String {
        match self {
            Self::Local => service.to_owned(),
            Self::Peer(peer) => service_of_peer(service, peer),
            Self::Datacenter(datacenter) => service_in_datacenter(service, datacenter),
        }
    }

    /// The problem that this cluster is not known; `None` for the local one.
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

/// Which mesh gateways calls to another cluster use (`MeshGateway.Mode`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum GatewayMode {
    /// None: instances are called at their own addresses. Peers cannot be called so, and `Remote` applies.
    #[default]
    Direct,
    /// Those of the called cluster.
    Remote,
    /// Those of the local cluster, and if none is available, those of the called one.
    Local,
}

impl GatewayMode {
    /// `None`: it is not set. Unknown modes are refused when they are written.
    pub(crate) fn parse(mode: &str) -> Option<Self> {
        match mode {
            "" => None,
            "local" => Some(Self::Local),
            "remote" => Some(Self::Remote),
            _ => Some(Self::Direct),
        }
    }
}

/// A peered cluster, as calls to its services need it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CalledPeer {
    /// Trust domain of its mesh.
    pub(crate) domain: TrustDomain,
    pub(crate) datacenter: String,
    /// What it calls this cluster.
    pub(crate) name_there: String,
}

/// Addresses of mesh gateways.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterGateways {
    /// Those of the local cluster.
    pub(crate) own: Vec<SocketAddr>,
    /// Those of the called one.
    pub(crate) remote: Vec<SocketAddr>,
    /// The mode in the `service-defaults` of the called service, for callers that set none.
    pub(crate) default_mode: GatewayMode,
}

//! The endpoints of a discovery target and their localities.
//!
//! A service without a locality inherits the locality of its node.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_local::LocalService;
use weft_proto::locality::of_node;
use weft_proto::v1;
use weft_proxy::plan::BackendPlan;

use super::cluster_place::{CalledPeer, ClusterGateways};
use super::located_endpoints::LocatedEndpoints;
use crate::problem::ProxyProblem;

/// Returns the locality of a service instance, falling back to the locality of its node.
pub(crate) fn of_instance(service: &v1::Service, node: &v1::Node) -> Option<v1::Locality> {
    service.locality.clone().or_else(|| of_node(node))
}

/// Returns the agent's services with any missing locality set to the node's locality.
pub(crate) fn located(
    mut services: BTreeMap<String, Arc<LocalService>>,
    node: &v1::Node,
) -> BTreeMap<String, Arc<LocalService>> {
    let Some(locality) = of_node(node) else {
        return services;
    };
    let without = services
        .values_mut()
        .filter(|local| local.service.locality.is_none());
    for local in without {
        Arc::make_mut(local).service.locality = Some(locality.clone());
    }
    services
}

/// The endpoints of a discovery target.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KnownEndpoints {
    pub(crate) endpoints: LocatedEndpoints,
    /// True if the service is only reachable through terminating gateways. In that case, the endpoints are the
    /// gateways.
    pub(crate) is_outside_mesh: bool,
    /// The peered cluster that hosts the endpoints. `None` if they are not in a peer, or if the peer's record is
    /// incomplete.
    pub(crate) peer: Option<CalledPeer>,
    /// Mesh gateways used to reach the endpoints if they are in another cluster.
    pub(crate) gateways: ClusterGateways,
    /// Problems that cause some or all requests to fail.
    pub(crate) faults: Vec<ProxyProblem>,
    /// True if the peer's mesh gateways terminate the connection and route the requests themselves.
    pub(crate) is_routed: bool,
    /// Set if the target is a gateway's backend that needs TLS or HTTP/2.
    pub(crate) backend: Option<Arc<BackendPlan>>,
    /// The service key that identifies the endpoints, if it differs from the target's service.
    pub(crate) mesh_service: Option<String>,
}

impl KnownEndpoints {
    /// Returns the key of the service whose proxies the endpoints are. `target` is the service of their target.
    pub(crate) fn service<'a>(&'a self, target: &'a str) -> &'a str {
        self.mesh_service.as_deref().unwrap_or(target)
    }

    /// Creates an empty endpoint list that reports `problem` as the cause.
    pub(crate) fn without(problem: ProxyProblem) -> Self {
        Self {
            faults: vec![problem],
            ..Self::default()
        }
    }
}

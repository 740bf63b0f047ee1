//! Where the instances of a target run.
//!
//! Owns: that services without a locality have that of their node.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_local::LocalService;
use weft_proto::locality::of_node;
use weft_proto::v1;

use super::cluster_place::{CalledPeer, ClusterGateways};
use super::located_endpoints::LocatedEndpoints;
use crate::problem::ProxyProblem;

/// The locality of a service instance.
pub(crate) fn of_instance(service: &v1::Service, node: &v1::Node) -> Option<v1::Locality> {
    service.locality.clone().or_else(|| of_node(node))
}

/// This agent's services, each with its locality.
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
    /// Whether the service is reached only through terminating gateways, which the endpoints are then.
    pub(crate) is_outside_mesh: bool,
    /// The peered cluster that they belong to; `None`: this one, or its record is incomplete.
    pub(crate) peer: Option<CalledPeer>,
    /// Mesh gateways before them, if they are in another cluster.
    pub(crate) gateways: ClusterGateways,
    /// Why some or all calls fail.
    pub(crate) faults: Vec<ProxyProblem>,
    /// Whether the peer's mesh gateways route the requests, and answer in place of an instance.
    pub(crate) is_routed: bool,
}

impl KnownEndpoints {
    /// No endpoints, because of a problem.
    pub(crate) fn without(problem: ProxyProblem) -> Self {
        Self {
            faults: vec![problem],
            ..Self::default()
        }
    }
}

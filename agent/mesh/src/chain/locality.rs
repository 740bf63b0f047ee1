//! Groups the instances of a service by their distance from the calling proxy (`PrioritizeByLocality`).
//!
//! Owns: what is near: the same zone, then the same region; services without a locality have that of their node. Never: knows which instances are healthy; a proxy uses the
//! next group once no instance of the nearer ones is available.
//! Source: Consul docs, "Route traffic to local upstreams".

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_local::LocalService;
use weft_proto::locality::of_node;
use weft_proto::v1;
use weft_proxy::plan::EndpointPlan;

use super::cluster_place::{CalledPeer, ClusterGateways};
use crate::problem::ProxyProblem;

/// An endpoint, and where it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocatedEndpoint {
    pub(crate) plan: EndpointPlan,
    /// `None`: neither its registration nor its node has a locality.
    pub(crate) locality: Option<v1::Locality>,
}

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
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KnownEndpoints {
    pub(crate) endpoints: Vec<LocatedEndpoint>,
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

/// All endpoints in one group.
pub(crate) fn in_one_group(endpoints: Vec<LocatedEndpoint>) -> Vec<Vec<EndpointPlan>> {
    let plans = endpoints.into_iter().map(|endpoint| endpoint.plan);
    vec![plans.collect()]
}

/// The endpoints in groups, the nearest to `own` first. There is at least one group; it is empty only if all are.
pub(crate) fn by_distance(
    endpoints: Vec<LocatedEndpoint>,
    own: &v1::Locality,
) -> Vec<Vec<EndpointPlan>> {
    let mut groups = [Vec::new(), Vec::new(), Vec::new()];
    for endpoint in endpoints {
        let group = distance(own, endpoint.locality.as_ref());
        groups[group].push(endpoint.plan);
    }
    let mut groups: Vec<_> = groups
        .into_iter()
        .filter(|group| !group.is_empty())
        .collect();
    if groups.is_empty() {
        groups.push(Vec::new());
    }
    groups
}

/// 0: the same zone, 1: the same region, 2: another region, or not known. Names of zones are unique within a region.
fn distance(own: &v1::Locality, other: Option<&v1::Locality>) -> usize {
    let is_same = |own: &str, other: &str| !own.is_empty() && own == other;
    match other {
        Some(other) if is_same(&own.region, &other.region) => {
            usize::from(!is_same(&own.zone, &other.zone))
        }
        _ => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locality(text: &str) -> Option<v1::Locality> {
        let (region, zone) = text.split_once('/')?;
        Some(v1::Locality {
            region: region.to_owned(),
            zone: zone.to_owned(),
        })
    }

    #[test]
    fn the_nearest_instances_come_first() {
        let places = ["eu/b", "us/a", "eu/a", "", "eu/", "eu/a"];
        for (own, expected) in [
            ("eu/a", &[&[2, 5][..], &[0, 4], &[1, 3]][..]),
            ("eu/", &[&[0, 2, 4, 5], &[1, 3]]),
            ("us/a", &[&[1], &[0, 2, 3, 4, 5]]),
            ("asia/a", &[&[0, 1, 2, 3, 4, 5]]),
        ] {
            let endpoints = places
                .iter()
                .enumerate()
                .map(|(port, place)| LocatedEndpoint {
                    plan: EndpointPlan {
                        address: ([10, 0, 0, 1], u16::try_from(port).unwrap()).into(),
                        weight: 1,
                        local_proxy_id: None,
                        instance: None,
                        is_plaintext: false,
                    },
                    locality: locality(place),
                });
            let groups = by_distance(endpoints.collect(), &locality(own).unwrap());
            let ports = |group: &Vec<EndpointPlan>| {
                let ports = group.iter().map(|plan| plan.address.port());
                ports.collect::<Vec<_>>()
            };
            let found: Vec<_> = groups.iter().map(ports).collect();
            assert_eq!(found, expected, "{own}");
        }
        let nothing = by_distance(Vec::new(), &locality("eu/a").unwrap());
        assert_eq!(nothing, [Vec::new()]);
    }
}

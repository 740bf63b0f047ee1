//! Groups the instances of a target by distance from the caller (`PrioritizeByLocality`) and by network path.
//!
//! Instances in the same zone are nearest, followed by instances in the same region. Groups are cached and updated
//! incrementally as instances change. Health is not considered here: a proxy moves on to the next group once the
//! earlier groups have no available endpoint.
//!
//! See the Consul docs, "Route traffic to local upstreams".

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::Arc;

use imbl::OrdMap;
use parking_lot::Mutex;
use weft_catalog::entry_changes;
use weft_proto::v1;
use weft_proxy::plan::{EndpointPlan, EndpointSet};

/// Maximum number of mesh gateways used to reach one instance. The gateways are chosen separately for each instance.
const GATEWAYS_PER_INSTANCE_MAX: usize = 3;
/// Number of groupings cached per target. The proxies on a node rarely differ in locality or gateways.
const CACHED_GROUPINGS_MAX: usize = 8;

/// An endpoint together with its locality.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocatedEndpoint {
    pub(crate) plan: EndpointPlan,
    /// `None` if neither the service registration nor the node specifies a locality.
    pub(crate) locality: Option<v1::Locality>,
}

/// The instances of a target. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocatedEndpoints {
    localities: OrdMap<EndpointPlan, Option<v1::Locality>>,
    /// Cached groupings, most recently used first. The cache is shared by all clones.
    groupings: Arc<Mutex<VecDeque<EndpointGrouping>>>,
}

/// The network path from a caller to a target's instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EndpointRoute {
    Unchanged,
    /// Connect directly to each instance's address. The instance labels used by gateways are removed.
    Direct,
    /// Connect through a subset of these mesh gateways.
    Gateways(Vec<SocketAddr>),
}

#[derive(Debug)]
struct EndpointGrouping {
    caller: Option<v1::Locality>,
    route: EndpointRoute,
    /// The instances from which the groups were last computed.
    source: OrdMap<EndpointPlan, Option<v1::Locality>>,
    by_distance: [EndpointSet; 3],
}

impl LocatedEndpoints {
    pub(crate) fn insert(&mut self, endpoint: LocatedEndpoint) {
        self.localities.insert(endpoint.plan, endpoint.locality);
    }

    pub(crate) fn remove(&mut self, endpoint: &LocatedEndpoint) {
        self.localities.remove(&endpoint.plan);
    }

    pub(crate) fn len(&self) -> usize {
        self.localities.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.localities.is_empty()
    }

    /// Returns all endpoints as a single group.
    pub(crate) fn all(&self) -> EndpointSet {
        self.groups(None, &[EndpointRoute::Unchanged])
            .swap_remove(0)
    }

    /// Returns the endpoints in groups, ordered by distance from `caller` and then by the order of `routes`. If there
    /// are no endpoints, returns a single empty group.
    pub(crate) fn groups(
        &self,
        caller: Option<&v1::Locality>,
        routes: &[EndpointRoute],
    ) -> Vec<EndpointSet> {
        let of_routes: Vec<_> = routes
            .iter()
            .map(|route| self.by_distance(caller, route))
            .collect();
        let groups =
            (0..3).flat_map(|distance| of_routes.iter().map(move |groups| &groups[distance]));
        let mut groups: Vec<_> = groups.filter(|group| !group.is_empty()).cloned().collect();
        if groups.is_empty() {
            groups.push(EndpointSet::default());
        }
        groups
    }

    fn by_distance(
        &self,
        caller: Option<&v1::Locality>,
        route: &EndpointRoute,
    ) -> [EndpointSet; 3] {
        let mut kept = self.groupings.lock();
        let known = kept
            .iter()
            .position(|one| one.caller.as_ref() == caller && one.route == *route);
        let mut grouping =
            known
                .and_then(|at| kept.remove(at))
                .unwrap_or_else(|| EndpointGrouping {
                    caller: caller.cloned(),
                    route: route.clone(),
                    source: OrdMap::new(),
                    by_distance: Default::default(),
                });
        let group =
            |other: &Option<v1::Locality>| caller.map_or(0, |own| distance(own, other.as_ref()));
        for change in entry_changes(&grouping.source, &self.localities) {
            for endpoint in route.endpoints(change.key) {
                if let Some(before) = change.before {
                    grouping.by_distance[group(before)].remove(&endpoint);
                }
                if let Some(after) = change.after {
                    grouping.by_distance[group(after)].insert(endpoint);
                }
            }
        }
        grouping.source = self.localities.clone();
        let groups = grouping.by_distance.clone();
        kept.push_front(grouping);
        kept.truncate(CACHED_GROUPINGS_MAX);
        groups
    }
}

impl PartialEq for LocatedEndpoints {
    fn eq(&self, other: &Self) -> bool {
        self.localities == other.localities
    }
}

impl FromIterator<LocatedEndpoint> for LocatedEndpoints {
    fn from_iter<I: IntoIterator<Item = LocatedEndpoint>>(endpoints: I) -> Self {
        let mut all = Self::default();
        endpoints
            .into_iter()
            .for_each(|endpoint| all.insert(endpoint));
        all
    }
}

impl EndpointRoute {
    fn endpoints(&self, instance: &EndpointPlan) -> Vec<EndpointPlan> {
        match self {
            Self::Unchanged => vec![instance.clone()],
            Self::Direct => vec![EndpointPlan {
                instance: None,
                ..instance.clone()
            }],
            Self::Gateways(gateways) => {
                // Rank gateways by a hash of gateway and instance, so that existing tunnels are unaffected when other
                // instances or gateways are added or removed.
                let mut gateways = gateways.clone();
                gateways.sort_by_cached_key(|gateway| {
                    BuildHasherDefault::<DefaultHasher>::default()
                        .hash_one((gateway, &instance.instance))
                });
                let used = gateways.into_iter().take(GATEWAYS_PER_INSTANCE_MAX);
                used.map(|address| EndpointPlan {
                    address,
                    ..instance.clone()
                })
                .collect()
            }
        }
    }
}

/// Returns 0 for the same zone, 1 for the same region, and 2 for a different or unknown region. Zone names are only
/// unique within a region.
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
    fn endpoint_groups_are_ordered_nearest_first() {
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
            let groups = LocatedEndpoints::from_iter(endpoints)
                .groups(locality(own).as_ref(), &[EndpointRoute::Unchanged]);
            let ports = |group: &EndpointSet| {
                let ports = group.iter().map(|plan| plan.address.port());
                ports.collect::<Vec<_>>()
            };
            let found: Vec<_> = groups.iter().map(ports).collect();
            assert_eq!(found, expected, "{own}");
        }
        let nothing = LocatedEndpoints::default()
            .groups(locality("eu/a").as_ref(), &[EndpointRoute::Unchanged]);
        assert_eq!(nothing, [EndpointSet::default()]);
    }

    #[test]
    fn gateway_assignment_is_stable_when_another_instance_is_removed() {
        let address = |port| SocketAddr::from(([10, 0, 0, 1], port));
        let instance = |number: u16| LocatedEndpoint {
            plan: EndpointPlan {
                instance: Some(number.to_string().into()),
                ..EndpointPlan::at(address(80))
            },
            locality: None,
        };
        let routes = [
            EndpointRoute::Gateways((1..=5).map(address).collect()),
            EndpointRoute::Direct,
        ];
        let mut endpoints: LocatedEndpoints = (0..100).map(instance).collect();
        let before = endpoints.groups(None, &routes);
        for gateway in (1..=5).map(address) {
            assert!(
                before[0]
                    .iter()
                    .filter(|one| one.address == gateway)
                    .count()
                    > 40
            );
        }
        endpoints.remove(&instance(0));
        let after = endpoints.groups(None, &routes);
        assert_eq!(
            after,
            LocatedEndpoints::from_iter((1..100).map(instance)).groups(None, &routes)
        );
        assert_eq!(
            before[0].difference(&after[0]).count(),
            GATEWAYS_PER_INSTANCE_MAX
        );
        assert_eq!(after[1].len(), 1, "the others have the same address");
    }
}

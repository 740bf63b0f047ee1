//! Caches data derived from the instances of upstream services across reconciliations (ADR 68).
//!
//! Only changed instances are re-evaluated, and entries not used during a reconciliation are evicted. The caller
//! supplies the function that decides whether an instance receives traffic.

#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use weft_catalog::{InstanceHealth, InstanceId, InstanceSet, StateReader};
use weft_config::definition::CONTAINER_META;
use weft_proto::v1;

use crate::chain::located_endpoints::{LocatedEndpoint, LocatedEndpoints};
use crate::chain::resolver::DiscoveryTarget;
use crate::compile::proxy::{EndpointCandidate, is_in_mesh};

#[derive(Default)]
pub(crate) struct FollowedInstances {
    targets: Mutex<UsedEntries<(DiscoveryTarget, EndpointUse), TargetInstances>>,
    ports: Mutex<UsedEntries<(String, PortSource), FollowedPorts>>,
}

/// The purpose of a target's endpoints. Each purpose evaluates instances differently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EndpointUse {
    Caller,
    MeshGateway,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PortSource {
    Applications,
    Proxies,
}

/// Additional input that the evaluation of an instance depends on, besides the instance and the target.
pub(crate) enum EvaluationContext<'a> {
    /// The evaluation depends on which proxies run on the local node, which has this name.
    OwnNode(&'a str),
    /// The evaluation depends on which of these applications are registered on the instance's node.
    Applications(&'a InstanceSet),
}

impl FollowedInstances {
    /// Returns the catalog index of the read and the endpoints of `target`.
    pub(crate) fn endpoints(
        &self,
        reader: &StateReader<'_>,
        target: &DiscoveryTarget,
        purpose: EndpointUse,
        context: &EvaluationContext<'_>,
        evaluate: &dyn Fn(&InstanceHealth<'_>) -> Option<EndpointCandidate>,
    ) -> (u64, LocatedEndpoints) {
        let instances = reader.connect_instance_set(&target.service);
        let mut targets = self.targets.lock();
        let followed = targets.entry((target.clone(), purpose));
        followed.update(instances.rows, context, evaluate);
        let endpoints = if followed.accepting_count == 0 {
            // Terminating gateways are only used for a service without sidecars. There are few of them, so they are not
            // cached.
            let rows = reader.connect_instances(&target.service).rows;
            rows.iter()
                .filter_map(evaluate)
                .map(|one| one.endpoint)
                .collect()
        } else if followed.preferred.is_empty() {
            followed.last_resort.clone()
        } else {
            followed.preferred.clone()
        };
        (instances.index.get(), endpoints)
    }

    /// Returns one representative registration for each distinct port layout among a service's instances.
    pub(crate) fn distinct_ports(
        &self,
        reader: &StateReader<'_>,
        service: &str,
        source: PortSource,
    ) -> Vec<Arc<v1::Service>> {
        let instances = match source {
            PortSource::Applications => reader.service_instance_set(service),
            PortSource::Proxies => reader.connect_instance_set(service),
        };
        let mut ports = self.ports.lock();
        let followed = ports.entry((service.to_owned(), source));
        followed.update(instances.rows);
        followed
            .layouts
            .values()
            .map(|one| one.example.clone())
            .collect()
    }

    /// Evicts the entries that have not been used since the last call.
    pub(crate) fn evict_unused(&self) {
        self.targets.lock().evict_unused();
        self.ports.lock().evict_unused();
    }
}

/// Returns the ID of the application instance on `node`. Used for sidecars without a destination ID.
pub(crate) fn application_id(applications: &InstanceSet, node: &str) -> Option<String> {
    let (_, found) = applications
        .on_node(node)
        .find(|(_, one)| one.service.kind.is_empty())?;
    Some(found.service.id.clone())
}

struct UsedEntries<K, V> {
    this_round: BTreeMap<K, V>,
    last_round: BTreeMap<K, V>,
}

impl<K, V> Default for UsedEntries<K, V> {
    fn default() -> Self {
        Self {
            this_round: BTreeMap::new(),
            last_round: BTreeMap::new(),
        }
    }
}

impl<K: Ord, V: Default> UsedEntries<K, V> {
    fn entry(&mut self, key: K) -> &mut V {
        self.this_round
            .entry(key)
            .or_insert_with_key(|key| self.last_round.remove(key).unwrap_or_default())
    }

    fn evict_unused(&mut self) {
        self.last_round = std::mem::take(&mut self.this_round);
    }
}

#[derive(Default)]
struct TargetInstances {
    instances: InstanceSet,
    applications: InstanceSet,
    /// Number of instances that accept inbound traffic, regardless of health.
    accepting_count: usize,
    slots: BTreeMap<InstanceId, EndpointSlot>,
    /// Candidates per slot, sorted by instance ID. The first candidate in each slot is used as the endpoint.
    candidates: BTreeMap<EndpointSlot, Vec<(InstanceId, LocatedEndpoint)>>,
    preferred: LocatedEndpoints,
    last_resort: LocatedEndpoints,
}

/// Deduplication key for endpoints. Instances with the same key are merged into one endpoint.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EndpointSlot {
    is_last_resort: bool,
    address: SocketAddr,
    label: Option<Arc<str>>,
}

impl TargetInstances {
    fn update(
        &mut self,
        instances: InstanceSet,
        context: &EvaluationContext<'_>,
        evaluate: &dyn Fn(&InstanceHealth<'_>) -> Option<EndpointCandidate>,
    ) {
        let before = std::mem::take(&mut self.instances);
        for change in instances.changes_since(&before) {
            self.accepting_count += usize::from(is_in_mesh(change.after.as_slice()));
            self.accepting_count -= usize::from(is_in_mesh(change.before.as_slice()));
            self.set(change.key, change.after.as_ref().and_then(evaluate));
        }
        let nodes: BTreeSet<String> = match *context {
            EvaluationContext::OwnNode(node) => [node.to_owned()].into(),
            EvaluationContext::Applications(applications) => {
                let before = std::mem::replace(&mut self.applications, applications.clone());
                let registered = applications.changes_since(&before).filter(|change| {
                    change.before.as_ref().map(|one| one.service)
                        != change.after.as_ref().map(|one| one.service)
                });
                registered
                    .map(|change| change.key.node().to_owned())
                    .collect()
            }
        };
        for (id, row) in nodes.iter().flat_map(|node| instances.on_node(node)) {
            self.set(id, evaluate(&row));
        }
        self.instances = instances;
    }

    fn set(&mut self, id: InstanceId, candidate: Option<EndpointCandidate>) {
        if let Some(slot) = self.slots.remove(&id) {
            self.change_slot(slot, |all| all.retain(|(other, _)| *other != id));
        }
        if let Some(EndpointCandidate {
            endpoint,
            is_last_resort,
        }) = candidate
        {
            let slot = EndpointSlot {
                is_last_resort,
                address: endpoint.plan.address,
                label: endpoint.plan.instance.clone(),
            };
            self.slots.insert(id.clone(), slot.clone());
            self.change_slot(slot, |all| {
                all.insert(
                    all.partition_point(|(other, _)| *other < id),
                    (id, endpoint),
                )
            });
        }
    }

    fn change_slot(
        &mut self,
        slot: EndpointSlot,
        change: impl FnOnce(&mut Vec<(InstanceId, LocatedEndpoint)>),
    ) {
        let endpoints = if slot.is_last_resort {
            &mut self.last_resort
        } else {
            &mut self.preferred
        };
        let mut all = self
            .candidates
            .remove(&slot)
            .unwrap_or_else(|| Vec::with_capacity(1));
        if let Some((_, first)) = all.first() {
            endpoints.remove(first);
        }
        change(&mut all);
        if let Some((_, first)) = all.first() {
            endpoints.insert(first.clone());
            self.candidates.insert(slot, all);
        }
    }
}

#[derive(Default)]
struct FollowedPorts {
    instances: InstanceSet,
    layouts: BTreeMap<PortLayout, CountedRegistration>,
}

/// The port information of a registration that is relevant to callers.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PortLayout {
    /// Name, port number and default flag of each named port.
    named: Vec<(String, u32, bool)>,
    is_container: bool,
    /// The service port, or `None` if it is irrelevant to callers. Schedulers assign each instance a different port.
    port: Option<u32>,
    address_tags: Vec<String>,
}

struct CountedRegistration {
    example: Arc<v1::Service>,
    count: usize,
}

impl FollowedPorts {
    fn update(&mut self, instances: InstanceSet) {
        for change in instances.changes_since(&self.instances) {
            if let Some(after) = change.after {
                let first = || CountedRegistration {
                    example: after.service.clone(),
                    count: 0,
                };
                self.layouts
                    .entry(PortLayout::of(after.service))
                    .or_insert_with(first)
                    .count += 1;
            }
            if let Some(before) = change.before
                && let Entry::Occupied(mut known) =
                    self.layouts.entry(PortLayout::of(before.service))
            {
                known.get_mut().count -= 1;
                if known.get().count == 0 {
                    known.remove();
                }
            }
        }
        self.instances = instances;
    }
}

impl PortLayout {
    fn of(service: &v1::Service) -> Self {
        let is_container = service.meta.contains_key(CONTAINER_META);
        Self {
            named: service
                .ports
                .iter()
                .map(|port| (port.name.clone(), port.port, port.default))
                .collect(),
            is_container,
            port: (is_container || !service.ports.is_empty()).then_some(service.port),
            address_tags: service
                .tagged_addresses
                .iter()
                .map(|(tag, _)| tag.clone())
                .collect(),
        }
    }
}

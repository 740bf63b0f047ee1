//! Point-in-time snapshots of a service's instances, for readers that process changes incrementally.
//!
//! Diffing two snapshots takes time proportional to the number of differences.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use super::mesh::health;
use super::{IndexedResult, StateReader};
use crate::keys::{self, NamePair, NamePairRef};
use crate::service_instance::InstanceHealth;
use crate::state::InstanceGroup;

/// A set of instances that shares memory with the catalog state. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct InstanceSet(InstanceGroup);

/// Identifies an instance. Ordered by node name, then service ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceId(NamePair);

/// A map entry that was added, replaced or removed.
#[derive(Debug)]
pub struct EntryChange<K, V> {
    pub key: K,
    /// The previous value, or `None` if the entry was added.
    pub before: Option<V>,
    /// The new value, or `None` if the entry was removed.
    pub after: Option<V>,
}

/// Returns the differences between two maps. Subtrees that the maps share are skipped.
pub fn entry_changes<'a, K: Ord, V: PartialEq>(
    before: &'a OrdMap<K, V>,
    after: &'a OrdMap<K, V>,
) -> impl Iterator<Item = EntryChange<&'a K, &'a V>> {
    before.diff(after).map(|item| {
        let (key, before, after) = match item {
            DiffItem::Add(key, value) => (key, None, Some(value)),
            DiffItem::Update { old, new } => (new.0, Some(old.1), Some(new.1)),
            DiffItem::Remove(key, value) => (key, Some(value), None),
        };
        EntryChange { key, before, after }
    })
}

impl InstanceId {
    /// Returns the case-folded name of the instance's node.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.0.0
    }
}

impl InstanceSet {
    /// Returns the instances that may have changed since `before`.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = EntryChange<InstanceId, InstanceHealth<'a>>> {
        entry_changes(&before.0, &self.0).map(|change| EntryChange {
            key: InstanceId(change.key.clone()),
            before: change.before.map(|row| health(row)),
            after: change.after.map(|row| health(row)),
        })
    }

    /// Returns the instances on a node, sorted by ID.
    pub fn on_node<'a>(
        &'a self,
        node: &str,
    ) -> impl Iterator<Item = (InstanceId, InstanceHealth<'a>)> + use<'a> {
        let node = keys::name(node);
        let rows = self.0.range(NamePairRef(&node, "")..);
        rows.take_while(move |(key, _)| key.0 == node)
            .map(|(key, row)| (InstanceId(key.clone()), health(row)))
    }
}

impl StateReader<'_> {
    /// Like [`StateReader::health_service`], but returns an `InstanceSet`.
    #[must_use]
    pub fn service_instance_set(&self, name: &str) -> IndexedResult<InstanceSet> {
        let group = self
            .state
            .instances_by_service
            .get(keys::fold(name).as_ref());
        self.answer(
            self.note_service(name),
            InstanceSet(group.cloned().unwrap_or_default()),
        )
    }

    /// Like [`StateReader::connect_instances`], but returns an `InstanceSet` that excludes terminating gateways.
    /// Blocking queries watch the same data.
    #[must_use]
    pub fn connect_instance_set(&self, service: &str) -> IndexedResult<InstanceSet> {
        let service = keys::fold(service);
        let group = self.state.instances_by_mesh_service.get(service.as_ref());
        self.answer(
            self.note_connect(&service),
            InstanceSet(group.cloned().unwrap_or_default()),
        )
    }
}

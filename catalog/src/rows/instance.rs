//! Maintains the cached instance rows, which hold all the data that health queries return.
//!
//! Keeps each [`InstanceRow`] in sync with its node, service and checks. The parent module modifies the underlying
//! rows.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use weft_proto::v1;

use super::StateChange;
use crate::keys::{self, FoldedName, NamePair, NamePairRef};
use crate::mesh::{self, CONNECT_SCOPE};
use crate::state::{InstanceGroup, InstanceRow};

impl StateChange<'_> {
    /// Runs `change_rows`, then rebuilds the cached instance rows once per changed node.
    ///
    /// Every instance caches its node's checks, so rebuilding after each check update would be quadratic. `change_rows`
    /// must not read the node or checks of a cached row, because they may be stale.
    pub(crate) fn in_batch<T>(&mut self, change_rows: impl FnOnce(&mut Self) -> T) -> T {
        let outer = self.stale_nodes.replace(BTreeSet::new());
        let result = change_rows(self);
        let stale = std::mem::replace(&mut self.stale_nodes, outer);
        for node in stale.iter().flatten() {
            self.refresh_node(node);
        }
        result
    }

    /// Rebuilds the cached rows of all services on a node, and marks them as changed.
    pub(super) fn refresh_node(&mut self, node: &FoldedName) {
        if let Some(stale) = &mut self.stale_nodes {
            stale.insert(node.clone());
            return;
        }
        for id in self.service_ids(node) {
            self.refresh_instance(node, &id);
        }
    }

    /// Rebuilds an instance's cached row after its node or checks have changed, and marks the service as changed.
    pub(super) fn refresh_instance(&mut self, node: &FoldedName, id: &FoldedName) {
        let state = &*self.state;
        let Some(service) = state.services.get(&NamePairRef(node, id)).cloned() else {
            return;
        };
        let name = keys::name(&service.name);
        if let Some(machine) = state.nodes.get(node).cloned() {
            let key = NamePair(node.clone(), id.clone());
            // The registration is only parsed again if it has changed.
            let group = state.instances_by_service.get(&name);
            let known = group.and_then(|group| group.get(&key));
            let offers = match known.filter(|row| Arc::ptr_eq(&row.service, &service)) {
                Some(row) => row.offers.clone(),
                None => mesh::offered_service(&service),
            };
            self.put_instance_row(name.clone(), key, machine, service, offers);
        }
        self.bump_service(&name);
    }

    /// Stores an instance's cached row with its current checks. `name` is the case-folded service name.
    pub(super) fn put_instance_row(
        &mut self,
        name: FoldedName,
        key: NamePair,
        node: Arc<v1::Node>,
        service: Arc<v1::Service>,
        offers: Option<FoldedName>,
    ) {
        let row = Arc::new(InstanceRow {
            node,
            service,
            checks: self.state.instance_checks(&key.0, &key.1),
            offers,
        });
        if let Some(offered) = &row.offers {
            let groups = &mut self.state.instances_by_mesh_service;
            let group = groups.entry(offered.clone()).or_default();
            group.insert(key.clone(), row.clone());
            self.bump_mesh(CONNECT_SCOPE, offered.clone());
        }
        let group = self.state.instances_by_service.entry(name).or_default();
        group.insert(key, row);
    }

    /// Removes an instance's cached row, and returns the service that the instance exposed to the mesh.
    ///
    /// If `is_replaced` is true, the row is left in `instances_by_service`, because the caller is about to overwrite
    /// it.
    pub(super) fn unindex_instance(
        &mut self,
        node: &FoldedName,
        id: &FoldedName,
        before: &v1::Service,
        is_replaced: bool,
    ) -> Option<FoldedName> {
        let name = keys::fold(&before.name);
        let key = NamePairRef(node, id);
        let groups = &mut self.state.instances_by_service;
        let row = if is_replaced {
            groups.get(&*name)?.get(&key).cloned()
        } else {
            remove_from_group(groups, &name, key)
        };
        let offered = row.and_then(|row| row.offers.clone())?;
        remove_from_group(&mut self.state.instances_by_mesh_service, &offered, key);
        self.bump_mesh(CONNECT_SCOPE, offered.clone());
        Some(offered)
    }
}

/// Removes an instance from a group, and removes the group if it becomes empty.
fn remove_from_group(
    groups: &mut OrdMap<FoldedName, InstanceGroup>,
    name: &str,
    key: NamePairRef<'_>,
) -> Option<Arc<InstanceRow>> {
    let group = groups.get_mut(name)?;
    let row = group.remove(&key);
    if group.is_empty() {
        groups.remove(name);
    }
    row
}

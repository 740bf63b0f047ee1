//! Low-level row mutations. All row changes go through this module.
//!
//! Each function updates a row together with its secondary indexes, the blocking query indexes, and the set of touched
//! topics. [`StateChange`] gives a single command access to the working state. Validation is done by the modules in
//! [`crate::apply`].

mod acl;
pub(crate) mod destination;
mod history;
mod instance;
mod machine;
mod peering;
mod virtual_address;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use weft_proto::v1;

use crate::changed_records::rows::ChangedRows;
use crate::config_entry::{Kind, ParsedConfigEntry, chain};
use crate::digest::HashedTable;
use crate::keys::{self, FoldedName, NamePair, NamePairRef, NameTriple, NameTripleRef};
use crate::mesh;
use crate::prepared_query_name;
use crate::state::key_journal::ChangedKeys;
use crate::state::{CatalogState, MESH_CA_KEY};
use crate::topics::{TableTopic, TouchedTopics, WatchTopic};

/// Context for applying one command: the working state, the topics touched so far, and the command's index.
pub(crate) struct StateChange<'a> {
    pub(crate) state: &'a mut CatalogState,
    pub(crate) touched: &'a mut TouchedTopics,
    /// Collects the changed nodes, services and checks. `None` if the caller does not need them.
    pub(crate) rows: Option<&'a mut ChangedRows>,
    pub(crate) index: u64,
    /// Nodes with stale cached instance rows, to be refreshed at the end of [`Self::in_batch`]. `None` outside a batch.
    pub(crate) stale_nodes: Option<BTreeSet<FoldedName>>,
    /// True when rebuilding from a snapshot. Node and service indexes are then restored from the snapshot instead of
    /// being bumped.
    pub(crate) is_rebuild: bool,
    /// Accessor ID of the command's author, which may be empty. `None` if the changes are not recorded in the history,
    /// because they copy rows from a snapshot, a view or a peer.
    pub(crate) author: Option<&'a str>,
}

impl StateChange<'_> {
    // ---- scopes -------------------------------------------------------------------------

    pub(crate) fn bump_table(&mut self, table: TableTopic) {
        let tables = &mut self.state.scalars.tables;
        *match table {
            TableTopic::Nodes => &mut tables.nodes,
            TableTopic::Services => &mut tables.services,
            TableTopic::Checks => &mut tables.checks,
            TableTopic::Kv => &mut tables.kv,
            TableTopic::Sessions => &mut tables.sessions,
            TableTopic::Operator => &mut tables.operator,
            TableTopic::ConfigEntries => &mut tables.config_entries,
            TableTopic::Coordinates => &mut tables.coordinates,
            // Prepared queries have no table index, because reads return the index of the whole state.
            TableTopic::PreparedQueries => return self.touched.table(table),
            // These tables store their indexes separately. The CA's indexes are in the CA record.
            TableTopic::MeshCa | TableTopic::Acl | TableTopic::Peerings => {
                return self.touched.table(table);
            }
        } = self.index;
        self.touched.table(table);
    }

    fn bump_node(&mut self, node: &FoldedName) {
        if self.is_rebuild {
            return;
        }
        let state = &mut *self.state;
        let present = &mut state.node_scopes;
        let removed = &mut state.removed_nodes;
        if state.nodes.contains_key(node) {
            move_index(node, self.index, removed, present);
        } else {
            move_index(node, self.index, present, removed);
        }
        self.touched.row(WatchTopic::Node(node.clone()));
    }

    fn bump_service(&mut self, service: &FoldedName) {
        if self.is_rebuild {
            return;
        }
        let state = &mut *self.state;
        let present = &mut state.service_scopes;
        let removed = &mut state.removed_services;
        if state.instances_by_service.contains_key(service) {
            move_index(service, self.index, removed, present);
        } else {
            move_index(service, self.index, present, removed);
        }
        self.touched.row(WatchTopic::Service(service.clone()));
    }

    fn bump_mesh(&mut self, what: &str, service: FoldedName) {
        let key = NamePair(what.into(), service);
        self.touched
            .row(WatchTopic::Mesh(key.0.clone(), key.1.clone()));
        self.state.mesh_scopes.insert(key, self.index);
    }

    // ---- nodes --------------------------------------------------------------------------

    /// Inserts or replaces a node, and updates every service on it.
    pub(crate) fn put_node(&mut self, node: v1::Node) {
        let key = keys::name(&node.name);
        let node = Arc::new(node);
        let before = self.state.nodes.insert(key.clone(), node.clone());
        if let Some(rows) = &mut self.rows {
            rows.add_node(&key, before.clone(), Some(node.clone()));
        }
        if let Some(before) = &before {
            self.unindex_node(&key, before);
        }
        if !node.id.is_empty() {
            let id = keys::name(&node.id);
            self.state.node_ids.insert(id.clone(), key.clone());
            self.touched.row(WatchTopic::NodeId(id));
        }
        if let Ok(address) = node.address.parse::<IpAddr>() {
            self.state.node_addresses.insert((address, key.clone()));
        }
        self.bump_table(TableTopic::Nodes);
        self.bump_node(&key);
        if before.is_some() {
            self.refresh_node(&key);
        }
    }

    /// Removes a node's row. The caller must remove the node's services, checks and sessions first.
    pub(crate) fn drop_node(&mut self, key: &FoldedName) {
        let Some(before) = self.state.nodes.remove(key) else {
            return;
        };
        self.unindex_node(key, &before);
        if let Some(rows) = &mut self.rows {
            rows.add_node(key, Some(before), None);
        }
        self.bump_table(TableTopic::Nodes);
        self.bump_node(key);
        if self.state.coordinates.remove(key).is_some() {
            self.bump_table(TableTopic::Coordinates);
        }
    }

    /// Stores a node's coordinate, without marking the node as changed.
    pub(crate) fn put_coordinate(&mut self, node: &FoldedName, coordinate: v1::Coordinate) {
        let known = self.state.coordinates.get(node);
        if known.is_some_and(|known| **known == coordinate) {
            return;
        }
        let coordinate = Arc::new(coordinate);
        self.state.coordinates.insert(node.clone(), coordinate);
        self.bump_table(TableTopic::Coordinates);
    }

    /// Replaces the mesh CA record.
    pub(crate) fn put_mesh_ca(&mut self, row: v1::MeshCa) {
        self.state.mesh_ca.insert(MESH_CA_KEY.into(), Arc::new(row));
        self.bump_table(TableTopic::MeshCa);
    }

    fn unindex_node(&mut self, key: &FoldedName, before: &v1::Node) {
        if !before.id.is_empty() {
            let id = keys::name(&before.id);
            if self.state.node_ids.get(&id) == Some(key) {
                self.state.node_ids.remove(&id);
            }
            self.touched.row(WatchTopic::NodeId(id));
        }
        if let Ok(address) = before.address.parse::<IpAddr>() {
            self.state.node_addresses.remove(&(address, key.clone()));
        }
    }

    // ---- services -----------------------------------------------------------------------

    pub(crate) fn put_service(&mut self, node: &FoldedName, service: v1::Service) {
        let id = keys::name(&service.id);
        let service = Arc::new(service);
        let before = self
            .state
            .services
            .insert(NamePair(node.clone(), id.clone()), service.clone());
        if let Some(rows) = &mut self.rows {
            rows.add_service(node, &id, before.clone(), Some(service.clone()));
        }
        self.index_service_address(node, &id, before.as_deref(), Some(&service));
        let machine = self.state.nodes.get(node).cloned();
        let offered = before.as_ref().and_then(|before| {
            let is_replaced = before.name == service.name && machine.is_some();
            self.unindex_instance(node, &id, before, is_replaced)
        });
        let now_named = keys::name(&service.name);
        let offers = mesh::offered_service(&service);
        if let Some(machine) = machine {
            let key = NamePair(node.clone(), id);
            self.put_instance_row(now_named.clone(), key, machine, service, offers.clone());
        }
        for service in offered.into_iter().chain(offers) {
            self.update_virtual_address(&service);
        }
        if let Some(was_named) = before
            .map(|before| keys::name(&before.name))
            .filter(|was| *was != now_named)
        {
            self.bump_service(&was_named);
        }
        self.bump_service(&now_named);
        self.bump_table(TableTopic::Services);
        self.bump_node(node);
    }

    /// Removes a service's row. The caller must remove the service's checks first.
    pub(crate) fn drop_service(&mut self, node: &FoldedName, id: &FoldedName) {
        let Some(before) = self.state.services.remove(&NamePairRef(node, id)) else {
            return;
        };
        self.index_service_address(node, id, Some(&before), None);
        if let Some(offered) = self.unindex_instance(node, id, &before, false) {
            self.update_virtual_address(&offered);
        }
        self.bump_service(&keys::name(&before.name));
        if let Some(rows) = &mut self.rows {
            rows.add_service(node, id, Some(before), None);
        }
        self.bump_table(TableTopic::Services);
        self.bump_node(node);
    }

    fn index_service_address(
        &mut self,
        node: &FoldedName,
        id: &FoldedName,
        before: Option<&v1::Service>,
        now: Option<&v1::Service>,
    ) {
        replace_key(
            &mut self.state.service_addresses,
            [before, now].map(|service| service?.address.parse::<IpAddr>().ok()),
            |address| (address, node.clone(), id.clone()),
        );
    }

    // ---- checks -------------------------------------------------------------------------

    pub(crate) fn put_check(&mut self, node: &FoldedName, check: v1::Check) {
        let id = keys::name(&check.id);
        let check = Arc::new(check);
        let before = self
            .state
            .checks
            .insert(NamePair(node.clone(), id.clone()), check.clone());
        if let Some(rows) = &mut self.rows {
            rows.add_check(node, &id, before.clone(), Some(check.clone()));
        }
        self.index_check(node, &id, before.as_deref(), Some(&check));
        if let Some(before) = before.filter(|before| before.service_id != check.service_id) {
            self.check_scope_changed(node, &before);
        }
        self.check_scope_changed(node, &check);
        self.bump_table(TableTopic::Checks);
        self.bump_node(node);
    }

    pub(crate) fn drop_check(&mut self, node: &FoldedName, id: &FoldedName) {
        let Some(before) = self.state.checks.remove(&NamePairRef(node, id)) else {
            return;
        };
        self.index_check(node, id, Some(&before), None);
        self.check_scope_changed(node, &before);
        if let Some(rows) = &mut self.rows {
            rows.add_check(node, id, Some(before), None);
        }
        self.bump_table(TableTopic::Checks);
        self.bump_node(node);
    }

    /// Updates the secondary indexes for a check, skipping indexes in which the key is unchanged.
    fn index_check(
        &mut self,
        node: &FoldedName,
        id: &FoldedName,
        before: Option<&v1::Check>,
        now: Option<&v1::Check>,
    ) {
        let checks = [before, now];
        replace_key(
            &mut self.state.checks_by_instance,
            checks.map(|check| Some(check?.service_id.as_str())),
            |service| NameTriple(node.clone(), keys::name(service), id.clone()),
        );
        replace_key(
            &mut self.state.checks_by_status,
            checks.map(|check| Some(check?.status.as_str())),
            |status| NameTriple(status.into(), node.clone(), id.clone()),
        );
    }

    fn check_scope_changed(&mut self, node: &FoldedName, check: &v1::Check) {
        if check.service_id.is_empty() {
            self.refresh_node(node);
            return;
        }
        self.refresh_instance(node, &keys::name(&check.service_id));
    }

    // ---- per-node lookups -----------------------------------------------------------------

    /// Returns the case-folded IDs of the services on a node.
    pub(crate) fn service_ids(&self, node: &FoldedName) -> Vec<FoldedName> {
        let from = NamePairRef(node, "");
        self.state
            .services
            .range(from..)
            .take_while(|(key, _)| key.0 == *node)
            .map(|(key, _)| key.1.clone())
            .collect()
    }

    /// Returns `true` if the node has any service instance. Cheaper than [`Self::service_ids`], which visits every
    /// instance.
    pub(crate) fn has_services(&self, node: &FoldedName) -> bool {
        let first = self.state.services.range(NamePairRef(node, "")..).next();
        first.is_some_and(|(key, _)| key.0 == *node)
    }

    /// Returns the case-folded IDs of the checks on a node.
    pub(crate) fn check_ids(&self, node: &FoldedName) -> Vec<FoldedName> {
        let from = NamePairRef(node, "");
        self.state
            .checks
            .range(from..)
            .take_while(|(key, _)| key.0 == *node)
            .map(|(key, _)| key.1.clone())
            .collect()
    }

    /// Returns the case-folded IDs of an instance's checks.
    pub(crate) fn instance_check_ids(
        &self,
        node: &FoldedName,
        service: &FoldedName,
    ) -> Vec<FoldedName> {
        self.state
            .checks_by_instance
            .range(NameTripleRef(node, service, "")..)
            .take_while(|key| key.0 == *node && key.1 == *service)
            .map(|key| key.2.clone())
            .collect()
    }

    // ---- keys ---------------------------------------------------------------------------

    pub(crate) fn put_kv(&mut self, entry: v1::KvEntry) {
        let key = entry.key.clone();
        let entry = Arc::new(entry);
        let before = self.state.kv.insert(key.clone(), entry.clone());
        let was_held = before.as_ref().map_or("", |before| before.session.as_str());
        if was_held != entry.session {
            self.update_held_keys(&key, was_held, &entry.session);
        }
        if !self.is_rebuild {
            let changed = ChangedKeys::Key(key.clone());
            self.state.key_journal.push(self.index, changed);
        }
        self.bump_table(TableTopic::Kv);
        self.touched.row(WatchTopic::Key(key));
    }

    /// Removes a key. The caller must add a tombstone and a journal entry for the key or for the deleted prefix.
    pub(crate) fn drop_kv(&mut self, key: &Bytes) -> bool {
        let Some(before) = self.state.kv.remove(&key[..]) else {
            return false;
        };
        self.record_key_version(Some(&before), None);
        self.set_key_ttl(key, 0);
        self.update_held_keys(key, &before.session, "");
        self.bump_table(TableTopic::Kv);
        self.touched.row(WatchTopic::Key(key.clone()));
        true
    }

    /// Restarts the TTL of a key, or removes the TTL if `ttl_millis` is 0. Does not wake watchers.
    pub(crate) fn set_key_ttl(&mut self, key: &Bytes, ttl_millis: u64) {
        let now = self.state.scalars.cluster_time;
        let expiries = &mut self.state.key_expiries;
        if ttl_millis > 0 {
            Arc::make_mut(expiries).start(key.clone(), ttl_millis, now);
        } else if expiries.ttl_millis(key) > 0 {
            Arc::make_mut(expiries).remove(key);
        }
    }

    fn update_held_keys(&mut self, key: &Bytes, from: &str, to: &str) {
        if !from.is_empty() {
            self.state
                .keys_by_session
                .remove(&(keys::name(from), key.clone()));
        }
        if !to.is_empty() {
            self.state
                .keys_by_session
                .insert((keys::name(to), key.clone()));
        }
    }

    // ---- sessions -----------------------------------------------------------------------

    /// Inserts or replaces a session. If `visible` is false, as for renewals, the table index is not bumped and
    /// watchers are not woken.
    pub(crate) fn put_session(&mut self, session: v1::Session, visible: bool) {
        let key = keys::name(&session.id);
        let session = Arc::new(session);
        let before = self.state.sessions.insert(key.clone(), session.clone());
        if let Some(before) = before {
            self.unindex_session(&key, &before);
        }
        let node = keys::name(&session.node);
        self.state
            .sessions_by_node
            .insert(NamePair(node.clone(), key.clone()));
        for check in session.node_checks.iter().chain(&session.service_checks) {
            self.state.sessions_by_check.insert(NameTriple(
                node.clone(),
                keys::name(check),
                key.clone(),
            ));
        }
        if let Some(deadline) = deadline(&session) {
            self.state.deadlines.insert((deadline, key.clone()));
        }
        if visible {
            self.bump_table(TableTopic::Sessions);
            self.touched.row(WatchTopic::Session(key));
        }
    }

    pub(crate) fn drop_session(&mut self, key: &FoldedName) {
        let Some(before) = self.state.sessions.remove(key) else {
            return;
        };
        self.unindex_session(key, &before);
        self.bump_table(TableTopic::Sessions);
        self.touched.row(WatchTopic::Session(key.clone()));
    }

    // ---- prepared queries -----------------------------------------------------------------

    pub(crate) fn put_query(&mut self, query: v1::PreparedQuery) {
        let id = keys::name(&query.id);
        self.drop_query(&id);
        if let Some(name) = prepared_query_name::name_key(&query) {
            self.state.query_names.insert(name, id.clone());
        }
        if !query.session.is_empty() {
            let bound = NamePair(keys::name(&query.session), id.clone());
            self.state.queries_by_session.insert(bound);
        }
        self.state.queries.insert(id, Arc::new(query));
        self.bump_table(TableTopic::PreparedQueries);
    }

    /// Removes a prepared query. Returns `true` if it existed.
    pub(crate) fn drop_query(&mut self, id: &FoldedName) -> bool {
        let Some(before) = self.state.queries.remove(id) else {
            return false;
        };
        if let Some(name) = prepared_query_name::name_key(&before) {
            self.state.query_names.remove(&name);
        }
        let bound = NamePair(keys::name(&before.session), id.clone());
        self.state.queries_by_session.remove(&bound);
        self.bump_table(TableTopic::PreparedQueries);
        true
    }

    // ---- config entries -------------------------------------------------------------------

    pub(crate) fn put_config(&mut self, entry: ParsedConfigEntry) {
        let kind = FoldedName::from(entry.kind.as_str());
        let name = keys::name(&entry.name);
        let entry = Arc::new(entry);
        for service in chain::references(&entry) {
            let reference = NameTriple(service, kind.clone(), name.clone());
            self.state.config_references.insert(reference);
        }
        for service in mesh::linked_services(&entry) {
            let link = NameTriple(kind.clone(), service, name.clone());
            self.state.gateway_links.insert(link);
        }
        let key = NamePair(kind.clone(), name.clone());
        self.state.config_bytes += entry.json().len() as u64;
        let before = self.state.config.insert(key, entry.clone());
        if let Some(before) = &before {
            self.state.config_bytes -= before.json().len() as u64;
            self.remove_references(before, Some(&entry));
        }
        self.record_config_version(before.as_deref(), Some(&entry));
        self.update_gateway_links(before.as_deref(), Some(&entry));
        self.update_destinations(before.as_deref(), Some(&entry));
        self.bump_config(kind, name);
    }

    /// Removes a config entry. Returns `true` if it existed.
    pub(crate) fn drop_config(&mut self, kind: Kind, name: &FoldedName) -> bool {
        let Some(before) = self.state.config.remove(&NamePairRef(kind.as_str(), name)) else {
            return false;
        };
        self.state.config_bytes -= before.json().len() as u64;
        self.remove_references(&before, None);
        self.record_config_version(Some(&before), None);
        self.update_gateway_links(Some(&before), None);
        self.update_destinations(Some(&before), None);
        self.bump_config(FoldedName::from(kind.as_str()), name.clone());
        true
    }

    fn remove_references(&mut self, before: &ParsedConfigEntry, now: Option<&ParsedConfigEntry>) {
        let kept = now.map(chain::references).unwrap_or_default();
        let kind = FoldedName::from(before.kind.as_str());
        let name = keys::name(&before.name);
        for service in chain::references(before).difference(&kept) {
            let reference = NameTriple(service.clone(), kind.clone(), name.clone());
            self.state.config_references.remove(&reference);
        }
    }

    /// Removes the gateway links that are no longer in the entry, and bumps the index of every added or removed link.
    fn update_gateway_links(
        &mut self,
        before: Option<&ParsedConfigEntry>,
        now: Option<&ParsedConfigEntry>,
    ) {
        let linked = |entry: Option<&ParsedConfigEntry>| {
            entry.map(mesh::linked_services).unwrap_or_default()
        };
        let were = linked(before);
        let are = linked(now);
        let Some(entry) = before.or(now) else { return };
        for service in were.difference(&are) {
            let kind = FoldedName::from(entry.kind.as_str());
            let link = NameTriple(kind, service.clone(), keys::name(&entry.name));
            self.state.gateway_links.remove(&link);
        }
        for service in were.symmetric_difference(&are) {
            self.bump_mesh(entry.kind.as_str(), service.clone());
        }
    }

    fn bump_config(&mut self, kind: FoldedName, name: FoldedName) {
        self.state.config_kinds.insert(kind.clone(), self.index);
        self.bump_table(TableTopic::ConfigEntries);
        self.touched.row(WatchTopic::ConfigKind(kind.clone()));
        self.touched.row(WatchTopic::ConfigEntry(kind, name));
    }

    fn unindex_session(&mut self, key: &FoldedName, before: &v1::Session) {
        let node = keys::name(&before.node);
        self.state
            .sessions_by_node
            .remove(&NamePair(node.clone(), key.clone()));
        for check in before.node_checks.iter().chain(&before.service_checks) {
            self.state.sessions_by_check.remove(&NameTriple(
                node.clone(),
                keys::name(check),
                key.clone(),
            ));
        }
        if let Some(deadline) = deadline(before) {
            self.state.deadlines.remove(&(deadline, key.clone()));
        }
    }
}

/// Updates a secondary index when a row's indexed value changes from `was` to `is`.
///
/// Does nothing if the value is unchanged, which is the common case. Modifying the index is expensive because it copies
/// the tree nodes that are shared with readers.
fn replace_key<V: PartialEq, K: Ord + Clone>(
    index: &mut OrdSet<K>,
    [was, is]: [Option<V>; 2],
    key_of: impl Fn(V) -> K,
) {
    if was == is {
        return;
    }
    if let Some(was) = was {
        index.remove(&key_of(was));
    }
    if let Some(is) = is {
        index.insert(key_of(is));
    }
}

/// Stores the last-modified index for `scope` in the `to` table, and removes `scope` from the `from` table.
fn move_index(
    scope: &FoldedName,
    index: u64,
    from: &mut HashedTable<FoldedName, u64>,
    to: &mut HashedTable<FoldedName, u64>,
) {
    to.insert(scope.clone(), index);
    // Check first, because `remove` copies shared tree nodes even if the key is missing.
    if from.contains_key(scope) {
        from.remove(scope);
    }
}

/// Returns a session's expiry time, or `None` if it has no TTL. As in Consul, a session expires twice its TTL after the
/// last renewal.
pub(crate) fn deadline(session: &v1::Session) -> Option<u64> {
    (session.ttl_millis > 0).then(|| {
        session
            .renewed_at_millis
            .saturating_add(session.ttl_millis.saturating_mul(2))
    })
}

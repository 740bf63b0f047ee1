//! Queries against a snapshot of the state.
//!
//! Each query returns rows and an index, and records the topics that it depends on. The data that a blocking query
//! watches is called its *scope*, and the returned index is the index of the last change in that scope. Callers are
//! responsible for authorization, filtering and sorting by distance.
//!
//! See the Consul HTTP API, "Blocking queries".

mod acl;
mod acl_resolve;
mod config_entry;
mod coordinate;
pub(crate) mod destination;
mod docker_host;
pub(crate) mod history;
mod imported;
pub(crate) mod instance_set;
mod intention;
mod join_token;
pub(crate) mod kv;
pub(crate) mod kv_changes;
pub(crate) mod kv_listing;
mod mesh;
pub(crate) mod mesh_ca;
mod namespace;
pub(crate) mod peering;
mod prepared_query;
mod replicated;
pub(crate) mod txn;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use weft_proto::ids::CatalogIndex;
use weft_proto::v1::{AutopilotConfig, Check, Node, ServerKey, Service, Session};

use crate::keys::{self, NamePair, NamePairRef};
use crate::service_instance::{InstanceHealth, InstanceHealthRef, ServiceInstance};
use crate::state::CatalogState;
use crate::topics::{ReadTrace, TableTopic, WatchTopic};

/// The rows returned by a query, and the index from which a blocking query resumes. The index is at least 1, and never
/// lower than the last change reflected in the rows, including deletions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedResult<T> {
    /// Returned as `X-Consul-Index`.
    pub index: CatalogIndex,
    pub rows: T,
}

impl CatalogState {
    /// Returns a reader for this snapshot. The topics that queries depend on are recorded in `trace`.
    #[must_use]
    pub const fn read<'a>(&'a self, trace: &'a ReadTrace) -> StateReader<'a> {
        StateReader::new(self, trace)
    }
}

/// Runs queries against a single snapshot of the state.
#[derive(Clone, Copy, Debug)]
pub struct StateReader<'a> {
    pub(crate) state: &'a CatalogState,
    pub(crate) trace: &'a ReadTrace,
}

/// Normalizes a node ID prefix to the stored UUID format. Returns `None` if `text` is not a valid prefix. As in Consul,
/// hyphens are ignored, and the last character is dropped if the length is odd.
fn id_prefix(text: &str) -> Option<String> {
    let even = text.get(..text.len() / 2 * 2)?;
    let digits: String = even.chars().filter(|one| *one != '-').collect();
    let is_id = !digits.is_empty()
        && digits.len() <= 32
        && digits.len().is_multiple_of(2)
        && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    is_id.then(|| {
        let mut prefix = String::with_capacity(36);
        for (at, digit) in digits.char_indices() {
            if matches!(at, 8 | 12 | 16 | 20) {
                prefix.push('-');
            }
            prefix.push(digit.to_ascii_lowercase());
        }
        prefix
    })
}

impl<'a> StateReader<'a> {
    pub(crate) const fn new(state: &'a CatalogState, trace: &'a ReadTrace) -> Self {
        Self { state, trace }
    }

    pub(crate) fn answer<T>(&self, index: u64, rows: T) -> IndexedResult<T> {
        IndexedResult {
            index: CatalogIndex(index.max(self.state.scalars.floor).max(1)),
            rows,
        }
    }

    // ---- nodes --------------------------------------------------------------------------

    /// Returns all nodes, sorted by name. Blocking queries watch the nodes table.
    #[must_use]
    pub fn nodes(&self) -> IndexedResult<Vec<&'a Arc<Node>>> {
        self.trace.note_table(TableTopic::Nodes);
        self.answer(
            self.state.scalars.tables.nodes,
            self.state.nodes.values().collect(),
        )
    }

    /// Looks up a node by name, ignoring case. Blocking queries watch the node, its services and its checks.
    #[must_use]
    pub fn node(&self, name: &str) -> IndexedResult<Option<&'a Arc<Node>>> {
        self.answer(
            self.note_node(name),
            self.state.nodes.get(keys::fold(name).as_ref()),
        )
    }

    /// Looks up a node by ID. Blocking queries watch the node, or the nodes table if the node does not exist.
    #[must_use]
    pub fn node_by_id(&self, id: &str) -> IndexedResult<Option<&'a Arc<Node>>> {
        self.trace.note(|| WatchTopic::NodeId(keys::name(id)));
        match self.state.node_ids.get(keys::fold(id).as_ref()) {
            Some(name) => self.answer(self.note_node(name), self.state.nodes.get(name)),
            None => self.answer(self.state.scalars.tables.nodes, None),
        }
    }

    /// Looks up a node by name, falling back to a unique ID prefix. Blocking queries watch the node, and also the nodes
    /// table if the fallback is used.
    #[must_use]
    pub fn node_by_name_or_id(&self, text: &str) -> IndexedResult<Option<&'a Arc<Node>>> {
        let named = self.node(text);
        if named.rows.is_some() {
            return named;
        }
        let Some(prefix) = id_prefix(text) else {
            return named;
        };
        self.trace.note_table(TableTopic::Nodes);
        let bounds = (Bound::Included(&*prefix), Bound::Unbounded);
        let ids = self.state.node_ids.range::<_, str>(bounds);
        let mut names = ids
            .take_while(|(id, _)| id.starts_with(&prefix))
            .map(|(_, name)| name);
        match (names.next(), names.next()) {
            (Some(name), None) => self.node(name),
            _ => named,
        }
    }

    /// Returns the services on a node, sorted by ID. Blocking queries watch the node, its services and its checks.
    #[must_use]
    pub fn node_services(&self, node: &str) -> IndexedResult<Vec<&'a Arc<Service>>> {
        let index = self.note_node(node);
        let node = keys::fold(node);
        let rows = self.state.services.range(NamePairRef(&node, "")..);
        self.answer(
            index,
            rows.take_while(|(key, _)| *key.0 == *node)
                .map(|(_, row)| row)
                .collect(),
        )
    }

    /// Returns the nodes with this address, sorted by name. Blocking queries watch the nodes table.
    #[must_use]
    pub fn nodes_by_address(&self, address: IpAddr) -> IndexedResult<Vec<&'a Arc<Node>>> {
        self.trace.note_table(TableTopic::Nodes);
        let keys = self.state.node_addresses.range((address, "".into())..);
        let rows = keys
            .take_while(|key| key.0 == address)
            .filter_map(|key| self.state.nodes.get(&key.1));
        self.answer(self.state.scalars.tables.nodes, rows.collect())
    }

    /// Records a dependency on the node, and returns the index of the last change to the node, its services or its
    /// checks.
    pub(crate) fn note_node(&self, node: &str) -> u64 {
        self.trace.note(|| WatchTopic::Node(keys::name(node)));
        let state = self.state;
        let node = keys::fold(node);
        let scope = state.node_scopes.get(node.as_ref());
        scope
            .or_else(|| state.removed_nodes.get(node.as_ref()))
            .map_or(state.missing_row_index(), |index| *index)
    }

    // ---- services -----------------------------------------------------------------------

    /// Returns all service names, each with the combined tags of its instances. Blocking queries watch the services
    /// table.
    #[must_use]
    pub fn services(&self) -> IndexedResult<BTreeMap<&'a str, BTreeSet<&'a str>>> {
        self.trace.note_table(TableTopic::Services);
        self.answer(self.state.scalars.tables.services, self.names(|_| true))
    }

    /// Like [`StateReader::services`], but only includes nodes for which `on` returns `true`. Blocking queries watch
    /// the services and nodes tables.
    #[must_use]
    pub fn services_on(
        &self,
        on: impl Fn(&Node) -> bool,
    ) -> IndexedResult<BTreeMap<&'a str, BTreeSet<&'a str>>> {
        self.trace.note_table(TableTopic::Services);
        self.trace.note_table(TableTopic::Nodes);
        let tables = &self.state.scalars.tables;
        self.answer(tables.services.max(tables.nodes), self.names(on))
    }

    fn names(&self, on: impl Fn(&Node) -> bool) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
        let mut names: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for row in self
            .state
            .instances_by_service
            .values()
            .flat_map(|group| group.values())
        {
            if on(&row.node) {
                names
                    .entry(&row.service.name)
                    .or_default()
                    .extend(row.service.tags.iter().map(String::as_str));
            }
        }
        names
    }

    /// Returns every instance in the catalog, sorted by service name, node and ID. Blocking queries watch the services
    /// and nodes tables.
    #[must_use]
    pub fn all_instances(&self) -> IndexedResult<Vec<ServiceInstance<'a>>> {
        self.trace.note_table(TableTopic::Services);
        self.trace.note_table(TableTopic::Nodes);
        let tables = &self.state.scalars.tables;
        let rows = self
            .state
            .instances_by_service
            .values()
            .flat_map(|group| group.values());
        let rows = rows.map(|row| ServiceInstance {
            node: &row.node,
            service: &row.service,
        });
        self.answer(tables.services.max(tables.nodes), rows.collect())
    }

    /// Returns the instances of a service, sorted by node name and ID. Blocking queries watch the service.
    #[must_use]
    pub fn service_instances(&self, name: &str) -> IndexedResult<Vec<ServiceInstance<'a>>> {
        let index = self.note_service(name);
        let rows = self.group(name).map(|row| ServiceInstance {
            node: &row.node,
            service: &row.service,
        });
        self.answer(index, rows.collect())
    }

    /// Returns the instances of a service with their checks, sorted by node name and ID. Blocking queries watch the
    /// service.
    #[must_use]
    pub fn health_service(&self, name: &str) -> IndexedResult<Vec<InstanceHealth<'a>>> {
        let index = self.note_service(name);
        let rows = self.group(name).map(|row| InstanceHealth {
            node: &row.node,
            service: &row.service,
            checks: row.checks.iter().collect(),
        });
        self.answer(index, rows.collect())
    }

    /// Looks up an instance and its checks by node and service ID. Blocking queries watch the node.
    #[must_use]
    pub fn instance_health(
        &self,
        node: &str,
        id: &str,
    ) -> IndexedResult<Option<InstanceHealth<'a>>> {
        let index = self.note_node(node);
        let node = keys::fold(node);
        let id = keys::fold(id);
        let key = NamePairRef(&node, &id);
        let service = self.state.services.get(&key);
        let row = service.and_then(|service| {
            let groups = &self.state.instances_by_service;
            groups.get(keys::fold(&service.name).as_ref())?.get(&key)
        });
        let instance = row.map(|row| InstanceHealth {
            node: &row.node,
            service: &row.service,
            checks: row.checks.iter().collect(),
        });
        self.answer(index, instance)
    }

    /// Like [`StateReader::health_service`], but returns an iterator and no index. Blocking queries watch the service.
    pub fn health_rows(&self, name: &str) -> impl Iterator<Item = InstanceHealthRef<'a>> + use<'a> {
        self.trace.note(|| WatchTopic::Service(keys::name(name)));
        self.group(name).map(|row| InstanceHealthRef {
            node: &row.node,
            service: &row.service,
            checks: &row.checks,
        })
    }

    pub(crate) fn group(
        &self,
        name: &str,
    ) -> impl Iterator<Item = &'a crate::state::InstanceRow> + use<'a> {
        let group = self
            .state
            .instances_by_service
            .get(keys::fold(name).as_ref());
        group
            .into_iter()
            .flat_map(|group| group.values())
            .map(|row| &**row)
    }

    /// Returns the blocking query index for a service without reading its rows, and records a dependency on the
    /// service.
    #[must_use]
    pub fn service_index(&self, name: &str) -> CatalogIndex {
        self.answer(self.note_service(name), ()).index
    }

    pub(crate) fn note_service(&self, name: &str) -> u64 {
        self.trace.note(|| WatchTopic::Service(keys::name(name)));
        let state = self.state;
        let name = keys::fold(name);
        let scope = state.service_scopes.get(name.as_ref());
        scope
            .or_else(|| state.removed_services.get(name.as_ref()))
            .map_or(state.missing_row_index(), |index| *index)
    }

    /// Returns the instances registered with this service address. Node addresses are not matched. Blocking queries
    /// watch the services and nodes tables.
    #[must_use]
    pub fn services_by_address(&self, address: IpAddr) -> IndexedResult<Vec<ServiceInstance<'a>>> {
        self.trace.note_table(TableTopic::Services);
        self.trace.note_table(TableTopic::Nodes);
        let keys = self
            .state
            .service_addresses
            .range((address, "".into(), "".into())..);
        let rows = keys.take_while(|key| key.0 == address).filter_map(|key| {
            let service = self.state.services.get(&NamePairRef(&key.1, &key.2))?;
            Some(ServiceInstance {
                node: self.state.nodes.get(&key.1)?,
                service,
            })
        });
        let tables = &self.state.scalars.tables;
        self.answer(tables.services.max(tables.nodes), rows.collect())
    }

    // ---- checks -------------------------------------------------------------------------

    /// Returns the checks of a node and its services, sorted by check ID. Blocking queries watch the node.
    #[must_use]
    pub fn checks_of_node(&self, node: &str) -> IndexedResult<Vec<&'a Arc<Check>>> {
        let index = self.note_node(node);
        let node = keys::fold(node);
        let rows = self.state.checks.range(NamePairRef(&node, "")..);
        self.answer(
            index,
            rows.take_while(|(key, _)| *key.0 == *node)
                .map(|(_, row)| row)
                .collect(),
        )
    }

    /// Returns the checks of a service's instances, sorted by node name and check ID. Blocking queries watch the
    /// service.
    #[must_use]
    pub fn checks_of_service(&self, name: &str) -> IndexedResult<Vec<&'a Arc<Check>>> {
        let index = self.note_service(name);
        let rows = self.group(name).flat_map(|row| {
            row.checks
                .iter()
                .filter(|check| !check.service_id.is_empty())
        });
        self.answer(index, rows.collect())
    }

    /// Returns the checks with the given status, sorted by node and check ID. The status `any` matches all checks.
    /// Blocking queries watch the checks table.
    #[must_use]
    pub fn checks_in_state(&self, status: &str) -> IndexedResult<Vec<&'a Arc<Check>>> {
        self.trace.note_table(TableTopic::Checks);
        let index = self.state.scalars.tables.checks;
        if status == "any" {
            return self.answer(index, self.state.checks.values().collect());
        }
        let keys = self
            .state
            .checks_by_status
            .range(keys::NameTripleRef(status, "", "")..);
        let rows = keys
            .take_while(|key| *key.0 == *status)
            .filter_map(|key| self.state.checks.get(&NamePairRef(&key.1, &key.2)));
        self.answer(index, rows.collect())
    }

    // ---- sessions -----------------------------------------------------------------------

    /// Looks up a session by ID. Blocking queries watch the session. If the session does not exist, the index of the
    /// sessions table is returned.
    #[must_use]
    pub fn session(&self, id: &str) -> IndexedResult<Option<&'a Arc<Session>>> {
        self.trace.note(|| WatchTopic::Session(keys::name(id)));
        let row = self.state.sessions.get(keys::fold(id).as_ref());
        self.answer(
            row.map_or(self.state.scalars.tables.sessions, |row| row.modify_index),
            row,
        )
    }

    /// Returns all sessions, sorted by ID. Blocking queries watch the sessions table.
    #[must_use]
    pub fn sessions(&self) -> IndexedResult<Vec<&'a Arc<Session>>> {
        self.trace.note_table(TableTopic::Sessions);
        self.answer(
            self.state.scalars.tables.sessions,
            self.state.sessions.values().collect(),
        )
    }

    /// Returns the sessions of a node, sorted by ID. Blocking queries watch the sessions table.
    #[must_use]
    pub fn sessions_of_node(&self, node: &str) -> IndexedResult<Vec<&'a Arc<Session>>> {
        self.trace.note_table(TableTopic::Sessions);
        let node = keys::name(node);
        let keys = self
            .state
            .sessions_by_node
            .range(NamePair(node.clone(), "".into())..);
        let rows = keys
            .take_while(|key| key.0 == node)
            .filter_map(|key| self.state.sessions.get(&key.1));
        self.answer(self.state.scalars.tables.sessions, rows.collect())
    }

    // ---- cluster settings -----------------------------------------------------------------

    /// Returns the Autopilot configuration, or Consul's defaults if it has never been set. Blocking queries watch the
    /// operator table.
    #[must_use]
    pub fn autopilot(&self) -> IndexedResult<AutopilotConfig> {
        self.trace.note_table(TableTopic::Operator);
        let rows = self
            .state
            .autopilot
            .as_deref()
            .cloned()
            .unwrap_or_else(autopilot_defaults);
        self.answer(self.state.scalars.tables.operator, rows)
    }

    /// Returns the public key bound to a server's Raft ID. Blocking queries watch the operator table.
    #[must_use]
    pub fn server_key(&self, raft_id: &str) -> IndexedResult<Option<&'a Arc<ServerKey>>> {
        self.trace.note_table(TableTopic::Operator);
        let row = self.state.server_keys.get(keys::fold(raft_id).as_ref());
        self.answer(self.state.scalars.tables.operator, row)
    }

    /// Returns the public keys of all servers, sorted by Raft ID. Blocking queries watch the operator table.
    #[must_use]
    pub fn server_keys(&self) -> IndexedResult<Vec<&'a Arc<ServerKey>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.server_keys.values().collect(),
        )
    }
}

/// Returns the default Autopilot configuration, which matches Consul's.
fn autopilot_defaults() -> AutopilotConfig {
    AutopilotConfig {
        cleanup_dead_servers: true,
        last_contact_threshold_millis: 200,
        max_trailing_logs: 250,
        server_stabilization_millis: 10_000,
        ..AutopilotConfig::default()
    }
}

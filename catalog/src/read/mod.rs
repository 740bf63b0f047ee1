//! Queries against one snapshot of the state. Each returns rows and the index of their scope, and records what it
//! depends on.
//!
//! Owns: the index of each response (Consul HTTP API, "Blocking queries"). "Scope" in the comments names the data whose
//! last change is that index.
//! Never: authorizes, filters or sorts by distance; callers do.

mod acl;
mod acl_resolve;
mod config_entry;
mod coordinate;
pub(crate) mod destination;
mod imported;
pub(crate) mod instance_set;
mod join_token;
pub(crate) mod kv;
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

/// Rows, and the index that a blocking query resumes from. The index is at least 1, and never lower than the last
/// change visible in the rows, including deletions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedResult<T> {
    /// Returned as `X-Consul-Index`.
    pub index: CatalogIndex,
    pub rows: T,
}

impl CatalogState {
    /// Queries against this snapshot; `trace` records what they depend on.
    #[must_use]
    pub const fn read<'a>(&'a self, trace: &'a ReadTrace) -> StateReader<'a> {
        StateReader::new(self, trace)
    }
}

/// Queries against one snapshot of the state.
#[derive(Clone, Copy, Debug)]
pub struct StateReader<'a> {
    pub(crate) state: &'a CatalogState,
    pub(crate) trace: &'a ReadTrace,
}

/// The beginning of a node's id in its stored form; `None`: the text cannot be one. As in Consul, hyphens do not matter, and
/// the last character of an odd number has no effect.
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

    /// All nodes, sorted by name. Scope: the nodes table.
    #[must_use]
    pub fn nodes(&self) -> IndexedResult<Vec<&'a Arc<Node>>> {
        self.trace.note_table(TableTopic::Nodes);
        self.answer(
            self.state.scalars.tables.nodes,
            self.state.nodes.values().collect(),
        )
    }

    /// One node by name; case does not matter. Scope: the node, its services and its checks.
    #[must_use]
    pub fn node(&self, name: &str) -> IndexedResult<Option<&'a Arc<Node>>> {
        self.answer(
            self.note_node(name),
            self.state.nodes.get(keys::fold(name).as_ref()),
        )
    }

    /// One node by id. Scope: the node; if it does not exist, the nodes table.
    #[must_use]
    pub fn node_by_id(&self, id: &str) -> IndexedResult<Option<&'a Arc<Node>>> {
        self.trace.note(|| WatchTopic::NodeId(keys::name(id)));
        match self.state.node_ids.get(keys::fold(id).as_ref()) {
            Some(name) => self.answer(self.note_node(name), self.state.nodes.get(name)),
            None => self.answer(self.state.scalars.tables.nodes, None),
        }
    }

    /// One node by name, else by the beginning of its id, if no other node's id has it. Scope: that node; in the second
    /// case also the nodes table.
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

    /// The services of one node, sorted by id. Scope: the node, its services and its checks.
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

    /// The nodes with this address, sorted by name. Scope: the nodes table.
    #[must_use]
    pub fn nodes_by_address(&self, address: IpAddr) -> IndexedResult<Vec<&'a Arc<Node>>> {
        self.trace.note_table(TableTopic::Nodes);
        let keys = self.state.node_addresses.range((address, "".into())..);
        let rows = keys
            .take_while(|key| key.0 == address)
            .filter_map(|key| self.state.nodes.get(&key.1));
        self.answer(self.state.scalars.tables.nodes, rows.collect())
    }

    /// Records the node's topic, and returns the index of its scope.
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

    /// All service names, each with the tags of all its instances. Scope: the services table.
    #[must_use]
    pub fn services(&self) -> IndexedResult<BTreeMap<&'a str, BTreeSet<&'a str>>> {
        self.trace.note_table(TableTopic::Services);
        self.answer(self.state.scalars.tables.services, self.names(|_| true))
    }

    /// As [`StateReader::services`], only for nodes that `on` accepts. Scope: the services and nodes tables.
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

    /// Every instance in the catalog, sorted by service name, node and id. Scope: the services and nodes tables.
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

    /// The instances of a service, sorted by node name and id. Scope: the service.
    #[must_use]
    pub fn service_instances(&self, name: &str) -> IndexedResult<Vec<ServiceInstance<'a>>> {
        let index = self.note_service(name);
        let rows = self.group(name).map(|row| ServiceInstance {
            node: &row.node,
            service: &row.service,
        });
        self.answer(index, rows.collect())
    }

    /// The instances of a service with their checks, sorted by node name and id. Scope: the service.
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

    /// One instance with its checks, by node and service id. Scope: the node.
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

    /// The rows of [`StateReader::health_service`] as an iterator, without an index. Scope: the service.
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

    /// The index of queries about a service, without the rows. Records the service's topic.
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

    /// The instances with this address of their own. Scope: the services and nodes tables.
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

    /// The checks of a node and of its services, sorted by check id. Scope: the node.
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

    /// The checks of a service's instances, sorted by node name and check id. Scope: the service.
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

    /// The checks with this status, or all for `any`, sorted by node and check id. Scope: the checks table.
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

    /// One session. Scope: the session; if it does not exist, the sessions table.
    #[must_use]
    pub fn session(&self, id: &str) -> IndexedResult<Option<&'a Arc<Session>>> {
        self.trace.note(|| WatchTopic::Session(keys::name(id)));
        let row = self.state.sessions.get(keys::fold(id).as_ref());
        self.answer(
            row.map_or(self.state.scalars.tables.sessions, |row| row.modify_index),
            row,
        )
    }

    /// All sessions, sorted by id. Scope: the sessions table.
    #[must_use]
    pub fn sessions(&self) -> IndexedResult<Vec<&'a Arc<Session>>> {
        self.trace.note_table(TableTopic::Sessions);
        self.answer(
            self.state.scalars.tables.sessions,
            self.state.sessions.values().collect(),
        )
    }

    /// The sessions of one node, sorted by id. Scope: the sessions table.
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

    // ---- the cluster itself ---------------------------------------------------------------

    /// Autopilot's settings; Consul's defaults until they are set. Scope: the operator table.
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

    /// The public key bound to a Raft id. Scope: the operator table.
    #[must_use]
    pub fn server_key(&self, raft_id: &str) -> IndexedResult<Option<&'a Arc<ServerKey>>> {
        self.trace.note_table(TableTopic::Operator);
        let row = self.state.server_keys.get(keys::fold(raft_id).as_ref());
        self.answer(self.state.scalars.tables.operator, row)
    }

    /// All bound public keys, sorted by Raft id. Scope: the operator table.
    #[must_use]
    pub fn server_keys(&self) -> IndexedResult<Vec<&'a Arc<ServerKey>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.server_keys.values().collect(),
        )
    }
}

/// Autopilot's settings until an operator changes them: Consul's defaults.
fn autopilot_defaults() -> AutopilotConfig {
    AutopilotConfig {
        cleanup_dead_servers: true,
        last_contact_threshold_millis: 200,
        max_trailing_logs: 250,
        server_stabilization_millis: 10_000,
        ..AutopilotConfig::default()
    }
}

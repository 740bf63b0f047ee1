//! The sending side of view replication, which extracts a view from the full state and computes deltas.
//!
//! Maps each traced topic to its rows and indexes. Unchanged instances are not visited, and unchanged rows are only
//! copied if secrets must be removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdMap;
use prost::Message;
use weft_proto::schema::RecordSchema;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use super::frame::{RemovedViewRow, VIEW_PART_BYTES, ViewFrame};
use super::row::{ViewRow, ViewRowKey, ViewRows};
use super::{RowKind, ViewTableIndexes, ViewTopic, fingerprint};
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::gateway::older_agents;
use crate::keys::{self, FoldedName, NamePair, NamePairRef, NameTripleRef};
use crate::mesh::CONNECT_SCOPE;
use crate::prepared_query::{TemplateRegexCache, as_failover};
use crate::prepared_query_token::with_hashed_token;
use crate::read::instance_set::entry_changes;
use crate::record::{IndexRow, IndexTable};
use crate::state::{CatalogState, InstanceGroup, InstanceRow};
use crate::topics::{TableTopic, TopicSet, WatchTopic};

/// Maximum number of watch topics that one view may depend on. Larger views are rejected.
pub const VIEW_TOPICS_MAX: usize = 1_024;

/// A point-in-time snapshot of a view's content, which shares its rows with the state.
#[derive(Clone, Debug, Default)]
pub struct ViewSlice {
    /// The record fields that the receiving agents support.
    schema: RecordSchema,
    rows: ViewRows,
    sources: ViewSources,
    numbers: ViewTableIndexes,
    reaped: u64,
    indexes: Vec<IndexRow>,
    index: u64,
    restore_epoch: u64,
    fingerprint: u64,
}

/// The collections that a slice's rows were taken from. These grow with the cluster, so the next slice diffs against
/// them instead of visiting every entry.
#[derive(Clone, Debug, Default)]
struct ViewSources {
    groups: BTreeMap<WatchTopic, InstanceGroup>,
    nodes: OrdMap<FoldedName, Arc<v1::Node>>,
    services: OrdMap<NamePair, Arc<v1::Service>>,
    coordinates: OrdMap<FoldedName, Arc<v1::Coordinate>>,
    single_rows: Vec<ViewRowKey>,
}

/// The difference between two slices, ready to send.
#[derive(Clone, Debug)]
pub struct ViewChange {
    /// The encoded [`ViewFrame`].
    pub frame: Bytes,
    /// [`ViewSlice::fingerprint`] before the change.
    pub base: u64,
    /// [`ViewSlice::fingerprint`] after the change.
    pub fingerprint: u64,
}

impl ViewSlice {
    /// Builds the view of `topic` in `state`, and returns it with the topics to watch for changes. If `before` holds
    /// the previous slice, the cost is proportional to the size of the change.
    ///
    /// Returns `None` if the view depends on more than [`VIEW_TOPICS_MAX`] topics.
    #[must_use]
    pub fn of(
        state: &CatalogState,
        topic: &ViewTopic,
        before: Option<&Self>,
        expressions: &TemplateRegexCache,
    ) -> Option<(Self, TopicSet)> {
        Self::for_schema(state, topic, &RecordSchema::default(), before, expressions)
    }

    /// Like [`Self::of`], but for agents that may support fewer fields. `before` must use the same schema.
    pub fn for_schema(
        state: &CatalogState,
        topic: &ViewTopic,
        schema: &RecordSchema,
        before: Option<&Self>,
        expressions: &TemplateRegexCache,
    ) -> Option<(Self, TopicSet)> {
        if let ViewTopic::Peer(peer, inner) = topic {
            let import = state.imported(peer);
            let (mut slice, topics) =
                Self::for_schema(&import, inner, schema, before, expressions)?;
            // Use the index and epoch of the full state, rather than those of the last import.
            slice.index = state.scalars.index;
            slice.restore_epoch = state.scalars.restore_epoch;
            return Some((slice, topics));
        }
        let topics = topic.topics(state, expressions);
        if topics.len() > VIEW_TOPICS_MAX {
            return None;
        }
        let mut collect = ViewRowCollector {
            state,
            sources: ViewSources::default(),
            slice: Self {
                schema: schema.clone(),
                rows: before.map(|before| before.rows.clone()).unwrap_or_default(),
                ..Self::default()
            },
            empty_name: FoldedName::from(""),
        };
        match topic {
            // Address lookups depend on the whole nodes and services tables, but the view only needs the matching rows.
            ViewTopic::Address(ip) => collect.address(*ip),
            ViewTopic::Destinations => collect.destinations(),
            ViewTopic::Query(name) => {
                collect.query(name);
                collect.topics(&topics);
            }
            _ => collect.topics(&topics),
        }
        collect.replace_sources(before.map_or(&ViewSources::default(), |before| &before.sources));
        Some((collect.finish(), topics))
    }

    /// Returns the fingerprint of the slice's content.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.rows.by_key.len()
    }

    /// Returns the index of the state that the slice was taken from.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns the restore epoch of the state that the slice was taken from.
    #[must_use]
    pub const fn restore_epoch(&self) -> u64 {
        self.restore_epoch
    }

    /// Returns the delta from `before` to this slice, or `None` if nothing changed.
    #[must_use]
    pub fn change_from(&self, before: &Self) -> Option<ViewChange> {
        if self.fingerprint == before.fingerprint && self.restore_epoch == before.restore_epoch {
            return None;
        }
        let mut frame = self.frame(false);
        frame.base = before.fingerprint;
        for change in entry_changes(&before.rows.by_key, &self.rows.by_key) {
            let key = change.key;
            match change.after {
                Some(after) => frame
                    .rows
                    .push(after.row.reduced_to_schema(&self.schema).record(key)),
                None => frame.gone.push(RemovedViewRow {
                    kind: key.0.into(),
                    first: key.1.to_string(),
                    second: key.2.to_string(),
                }),
            }
        }
        Some(ViewChange {
            frame: frame.encode_to_vec().into(),
            base: before.fingerprint,
            fingerprint: self.fingerprint,
        })
    }

    /// Encodes the full view as a sequence of frames of about [`VIEW_PART_BYTES`] each.
    #[must_use]
    pub fn encode_parts(&self) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let mut frame = self.frame(true);
        let mut size = 0;
        for (key, counted) in &self.rows.by_key {
            let record = counted.row.reduced_to_schema(&self.schema).record(key);
            let bytes = record.encoded_len();
            if size + bytes > VIEW_PART_BYTES && size > 0 {
                frame.more = true;
                frame.indexes.clear();
                parts.push(frame.encode_to_vec().into());
                frame = self.frame(parts.is_empty());
                size = 0;
            }
            size += bytes;
            frame.rows.push(record);
        }
        parts.push(frame.encode_to_vec().into());
        parts
    }

    /// Updates row reference counts from the diff between `before` and `now`. Rows of added entries are acquired, and
    /// rows of removed entries are released.
    fn update_references<K: Ord, V: PartialEq, Rows: IntoIterator<Item = (ViewRowKey, ViewRow)>>(
        &mut self,
        before: &OrdMap<K, V>,
        now: &OrdMap<K, V>,
        rows_of: impl Fn(&K, &V) -> Rows,
    ) {
        for change in entry_changes(before, now) {
            let [released, acquired] = [change.before, change.after].map(|entry| {
                let rows = entry
                    .into_iter()
                    .flat_map(|entry| rows_of(change.key, entry));
                rows.filter(|(_, row)| self.schema.has_namespace(row.namespace()))
            });
            // Acquire before releasing, so that unchanged rows are not dropped and their digests are not recomputed.
            for (key, row) in acquired {
                self.rows.acquire(key, row, &self.schema);
            }
            for (key, _) in released {
                self.rows.release(&key);
            }
        }
    }

    fn frame(&self, whole: bool) -> ViewFrame {
        ViewFrame {
            whole,
            index: self.index,
            restore_epoch: self.restore_epoch,
            fingerprint: self.fingerprint,
            floor: self.numbers.floor,
            reaped: self.reaped,
            nodes: self.numbers.nodes,
            services: self.numbers.services,
            coordinates: self.numbers.coordinates,
            indexes: self.indexes.clone(),
            ..ViewFrame::default()
        }
    }
}

struct ViewRowCollector<'a> {
    state: &'a CatalogState,
    sources: ViewSources,
    slice: ViewSlice,
    /// An empty name, used as the second component of single-component keys.
    empty_name: FoldedName,
}

impl ViewRowCollector<'_> {
    fn topics(&mut self, topics: &TopicSet) {
        for topic in topics.iter() {
            self.topic(topic);
        }
    }

    fn topic(&mut self, topic: &WatchTopic) {
        let state = self.state;
        match topic {
            WatchTopic::Service(name) => {
                if let Some(group) = state.instances_by_service.get(name) {
                    self.sources.groups.insert(topic.clone(), group.clone());
                }
                self.scope(
                    IndexTable::ServiceScope,
                    state.service_scopes.get(name),
                    name,
                );
                let gone = state.removed_services.get(name);
                self.scope(IndexTable::RemovedService, gone, name);
            }
            WatchTopic::Node(name) => self.node_with_services(name),
            WatchTopic::Mesh(what, service) => self.mesh(what, service),
            WatchTopic::ConfigEntry(kind, name) => {
                match state.config.get(&NamePairRef(kind, name)) {
                    Some(entry) => self.config(kind, name, entry),
                    None => self.kind_index(kind),
                };
            }
            WatchTopic::ConfigKind(kind) => {
                for (key, entry) in state.config.range(NamePairRef(kind, "")..) {
                    if key.0 != *kind {
                        break;
                    }
                    self.config(&key.0, &key.1, entry);
                }
                self.kind_index(kind);
            }
            WatchTopic::Table(TableTopic::Nodes) => {
                self.slice.numbers.nodes = state.scalars.tables.nodes;
                self.sources.nodes = OrdMap::clone(&state.nodes);
            }
            WatchTopic::Table(TableTopic::Services) => {
                self.slice.numbers.services = state.scalars.tables.services;
                self.sources.services = OrdMap::clone(&state.services);
                self.sources.nodes = OrdMap::clone(&state.nodes);
            }
            WatchTopic::Table(TableTopic::Coordinates) => {
                self.slice.numbers.coordinates = state.scalars.tables.coordinates;
                self.sources.coordinates = OrdMap::clone(&state.coordinates);
            }
            WatchTopic::Table(TableTopic::MeshCa) => {
                for (key, row) in state.mesh_ca.iter() {
                    let seen = crate::read::mesh_ca::without_keys(row);
                    self.put_one(RowKind::MeshCa, key, ViewRow::MeshCa(Arc::new(seen)));
                }
            }
            WatchTopic::Table(TableTopic::Peerings) => {
                for (name, row) in state.peerings.records.iter() {
                    let seen = crate::read::peering::without_secrets(row);
                    self.put_one(RowKind::Peering, name, ViewRow::Peering(Arc::new(seen)));
                }
                self.scope(IndexTable::Peerings, Some(&state.peerings.index), "");
            }
            // These topics add no rows to a view. Prepared queries are added separately, by name.
            WatchTopic::Table(_)
            | WatchTopic::NodeId(_)
            | WatchTopic::Session(_)
            | WatchTopic::Key(_)
            | WatchTopic::Prefix(_) => {}
        }
    }

    /// Updates row reference counts from the previous slice's sources to the newly collected sources.
    fn replace_sources(&mut self, before: &ViewSources) {
        let now = &self.sources;
        let slice = &mut self.slice;
        let empty_name = &self.empty_name;
        let schema = slice.schema.clone();
        let empty = InstanceGroup::new();
        let ended = before
            .groups
            .keys()
            .filter(|topic| !now.groups.contains_key(topic));
        for topic in now.groups.keys().chain(ended) {
            let [before, now] =
                [before, now].map(|sources| sources.groups.get(topic).unwrap_or(&empty));
            slice.update_references(before, now, |key, row| {
                if schema.has_namespace(&row.service.namespace) {
                    instance_rows(key, row, empty_name)
                } else {
                    Vec::new()
                }
            });
        }
        let named = |kind, name: &FoldedName| ViewRowKey(kind, name.clone(), empty_name.clone());
        slice.update_references(&before.nodes, &now.nodes, |name, row| {
            [(named(RowKind::Node, name), ViewRow::Node(row.clone()))]
        });
        slice.update_references(&before.coordinates, &now.coordinates, |name, row| {
            [(
                named(RowKind::Coordinate, name),
                ViewRow::Coordinate(row.clone()),
            )]
        });
        slice.update_references(&before.services, &now.services, |key, row| {
            [service_row(key, row)]
        });
        for key in &before.single_rows {
            slice.rows.release(key);
        }
    }

    fn node(&mut self, name: &FoldedName) {
        if let Some(node) = self.state.nodes.get(name) {
            self.put_one(RowKind::Node, name, ViewRow::Node(node.clone()));
        }
    }

    fn node_with_services(&mut self, name: &FoldedName) {
        let state = self.state;
        self.node(name);
        for (key, service) in state.services.range(NamePairRef(name, "")..) {
            if key.0 != *name {
                break;
            }
            self.put(
                RowKind::Service,
                name,
                &key.1,
                ViewRow::Service(service.clone()),
            );
        }
        for (key, check) in state.checks.range(NamePairRef(name, "")..) {
            if key.0 != *name {
                break;
            }
            self.put(RowKind::Check, name, &key.1, ViewRow::Check(check.clone()));
        }
        self.scope(IndexTable::NodeScope, state.node_scopes.get(name), name);
        self.scope(IndexTable::RemovedNode, state.removed_nodes.get(name), name);
    }

    fn mesh(&mut self, what: &FoldedName, service: &FoldedName) {
        let state = self.state;
        if **what == *CONNECT_SCOPE {
            if let Some(group) = state.instances_by_mesh_service.get(service) {
                self.sources.groups.insert(
                    WatchTopic::Mesh(what.clone(), service.clone()),
                    group.clone(),
                );
            }
            let number = state.virtual_numbers.get(service);
            self.scope(IndexTable::VirtualNumber, number, service);
        } else {
            for link in state
                .gateway_links
                .range(NameTripleRef(what, service, "")..)
            {
                if link.0 != *what || link.1 != *service {
                    break;
                }
                if let Some(entry) = state.config.get(&NamePairRef(what, &link.2)) {
                    self.config(what, &link.2, entry);
                }
            }
        }
        let index = state.mesh_scopes.get(&NamePairRef(what, service));
        self.scope(IndexTable::MeshScope, index, &format!("{what}\0{service}"));
    }

    fn config(&mut self, kind: &FoldedName, name: &FoldedName, entry: &Arc<ParsedConfigEntry>) {
        let seen = entry.for_agents().map(Arc::new);
        let mut seen = seen.unwrap_or_else(|| entry.clone());
        if entry.kind == Kind::ServiceIntentions && !self.slice.schema.knows_version_7() {
            match crate::intention::older_agents::without_fields_of_version_7(&seen) {
                Some(known) => seen = known,
                None => return self.kind_index(kind),
            }
        }
        // Strip namespaced sources such as `shop/*`, which would make an older proxy reject its entire configuration.
        if entry.kind == Kind::ServiceIntentions && !self.slice.schema.knows_namespaces() {
            match crate::intention::without_namespaces(&seen) {
                Some(known) => seen = known,
                None => return self.kind_index(kind),
            }
        }
        if !self.slice.schema.knows_version_7() && older_agents::is_route_of_version_7(entry) {
            match older_agents::closed_route(entry) {
                Some(closed) => seen = closed,
                None => return self.kind_index(kind),
            }
        }
        self.put(RowKind::ConfigEntry, kind, name, ViewRow::ConfigEntry(seen));
    }

    fn kind_index(&mut self, kind: &FoldedName) {
        let index = self.state.config_kinds.get(kind);
        self.scope(IndexTable::ConfigKind, index, kind);
    }

    fn destinations(&mut self) {
        let state = self.state;
        let kind = FoldedName::from(Kind::ServiceDefaults.as_str());
        for service in state.destination_services() {
            if let Some(entry) = state.config.get(&NamePairRef(&kind, &service)) {
                self.config(&kind, &service, entry);
            }
            if state.is_behind_gateway(&service) {
                let number = state.virtual_numbers.get(&service);
                self.scope(IndexTable::VirtualNumber, number, &service);
            }
        }
        for kind in [Kind::ServiceDefaults, Kind::TerminatingGateway] {
            self.kind_index(&FoldedName::from(kind.as_str()));
        }
    }

    fn address(&mut self, ip: std::net::IpAddr) {
        let state = self.state;
        let number = crate::mesh::address::number(ip);
        if let Some(number) = number
            && let Some(service) = state.virtual_services.get(&number)
        {
            self.scope(IndexTable::VirtualNumber, Some(&number), service);
        }
        for (address, name) in state.node_addresses.range((ip, FoldedName::from(""))..) {
            if *address != ip {
                break;
            }
            self.node(name);
        }
        let empty_name = || FoldedName::from("");
        for (address, node, id) in state
            .service_addresses
            .range((ip, empty_name(), empty_name())..)
        {
            if *address != ip {
                break;
            }
            if let Some(service) = state.services.get(&NamePairRef(node, id)) {
                self.put(
                    RowKind::Service,
                    node,
                    id,
                    ViewRow::Service(service.clone()),
                );
                self.node(node);
            }
        }
    }

    fn query(&mut self, name: &str) {
        let trace = crate::topics::ReadTrace::off();
        if let Some(query) = self.state.read(&trace).find_prepared_query(name) {
            let id = keys::name(&query.id);
            let mut query = with_hashed_token(query);
            if query.merge.is_some() && !self.slice.schema.knows_version_7() {
                // The state records the name of its datacenter only in its nodes.
                let node = self.state.nodes.values().next();
                query = Arc::new(as_failover(
                    &query,
                    node.map_or("", |node| &node.datacenter),
                ));
            }
            let row = ViewRow::PreparedQuery(query);
            self.put_one(RowKind::PreparedQuery, &id, row);
        }
    }

    fn scope(&mut self, table: IndexTable, index: Option<&u64>, key: &str) {
        let Some(index) = index else { return };
        // Only mesh services have virtual IPs, so a slash in `key` is always a namespace separator.
        if table == IndexTable::VirtualNumber
            && !self
                .slice
                .schema
                .has_namespace(ServiceName::parse(key).namespace())
        {
            return;
        }
        self.slice.indexes.push(IndexRow {
            table: table.into(),
            key: Bytes::copy_from_slice(key.as_bytes()),
            index: *index,
        });
    }

    fn put_one(&mut self, kind: RowKind, name: &FoldedName, row: ViewRow) {
        let empty_name = self.empty_name.clone();
        self.put(kind, name, &empty_name, row);
    }

    fn put(&mut self, kind: RowKind, first: &FoldedName, second: &FoldedName, row: ViewRow) {
        let key = ViewRowKey(kind, first.clone(), second.clone());
        if self.slice.schema.has_namespace(row.namespace()) {
            self.sources.single_rows.push(key.clone());
            self.slice.rows.acquire(key, row, &self.slice.schema);
        }
    }

    fn finish(self) -> ViewSlice {
        let scalars = &self.state.scalars;
        let mut slice = self.slice;
        slice.sources = self.sources;
        slice.numbers.floor = scalars.floor;
        slice.reaped = scalars.reaped;
        slice.index = scalars.index;
        slice.restore_epoch = scalars.restore_epoch;
        slice.fingerprint = fingerprint(&slice.rows.sums, &slice.numbers, &slice.indexes);
        slice
    }
}

/// Returns the view rows for an instance: its service, its node, and their checks.
fn instance_rows(
    key: &NamePair,
    row: &InstanceRow,
    empty_name: &FoldedName,
) -> Vec<(ViewRowKey, ViewRow)> {
    let of_node = |kind, second| ViewRowKey(kind, key.0.clone(), second);
    let checks = row.checks.iter().map(|check| {
        (
            of_node(RowKind::Check, keys::name(&check.id)),
            ViewRow::Check(check.clone()),
        )
    });
    let node = (
        of_node(RowKind::Node, empty_name.clone()),
        ViewRow::Node(row.node.clone()),
    );
    checks
        .chain([node, service_row(key, &row.service)])
        .collect()
}

fn service_row(key: &NamePair, service: &Arc<v1::Service>) -> (ViewRowKey, ViewRow) {
    (
        ViewRowKey(RowKind::Service, key.0.clone(), key.1.clone()),
        ViewRow::Service(service.clone()),
    )
}

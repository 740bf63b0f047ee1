//! The sending side of views: the content of a view in the full state, and its changes.
//!
//! Owns: which rows and indexes belong to a traced topic.
//! Never: copies a row that did not change, except to leave out its secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use weft_proto::schema::RecordSchema;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use super::frame::{RemovedViewRow, VIEW_PART_BYTES, ViewFrame};
use super::{RowKind, ViewDigestSums, ViewTableIndexes, ViewTopic, fingerprint};
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::digest;
use crate::keys::{FoldedName, NamePair, NamePairRef, NameTripleRef};
use crate::mesh::CONNECT_SCOPE;
use crate::prepared_query::TemplateRegexCache;
use crate::prepared_query_token::with_hashed_token;
use crate::record::{IndexRow, IndexTable, RecordMessage, SnapshotRecord};
use crate::state::{CatalogState, InstanceGroup};
use crate::topics::{TableTopic, TopicSet, WatchTopic};

/// Maximum number of topics that the reads of one view may depend on. Larger views are refused.
pub const VIEW_TOPICS_MAX: usize = 1_024;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ViewRowKey(RowKind, FoldedName, FoldedName);

#[derive(Clone, Debug)]
enum ViewRow {
    Node(Arc<v1::Node>),
    Check(Arc<v1::Check>),
    Service(Arc<v1::Service>),
    ConfigEntry(Arc<ParsedConfigEntry>),
    /// With the hash of its token instead of the secret.
    PreparedQuery(Arc<v1::PreparedQuery>),
    Coordinate(Arc<v1::Coordinate>),
    /// Without private keys.
    MeshCa(Arc<v1::MeshCa>),
    /// Without secrets.
    Peering(Arc<v1::Peering>),
}

impl ViewRow {
    fn is_same_row(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Node(a), Self::Node(b)) => Arc::ptr_eq(a, b),
            (Self::Check(a), Self::Check(b)) => Arc::ptr_eq(a, b),
            (Self::Service(a), Self::Service(b)) => Arc::ptr_eq(a, b),
            (Self::ConfigEntry(a), Self::ConfigEntry(b)) => Arc::ptr_eq(a, b),
            (Self::PreparedQuery(a), Self::PreparedQuery(b)) => a == b,
            (Self::Coordinate(a), Self::Coordinate(b)) => Arc::ptr_eq(a, b),
            (Self::MeshCa(a), Self::MeshCa(b)) => a == b,
            (Self::Peering(a), Self::Peering(b)) => a == b,
            _ => false,
        }
    }

    /// Empty for rows that have none.
    fn namespace(&self) -> &str {
        match self {
            Self::Check(row) => &row.namespace,
            Self::Service(row) => &row.namespace,
            Self::ConfigEntry(entry) => entry.namespace(),
            _ => "",
        }
    }

    /// The row as an agent with this schema decodes it.
    fn known_to(&self, schema: &RecordSchema) -> Self {
        fn known<M: prost::Message + Default>(
            schema: &RecordSchema,
            name: &str,
            row: &Arc<M>,
        ) -> Arc<M> {
            schema
                .reduce(name, &**row)
                .map_or_else(|| row.clone(), Arc::new)
        }
        match self {
            Self::Node(row) => Self::Node(known(schema, "Node", row)),
            Self::Check(row) => Self::Check(known(schema, "Check", row)),
            Self::Service(row) => Self::Service(known(schema, "Service", row)),
            Self::PreparedQuery(row) => Self::PreparedQuery(known(schema, "PreparedQuery", row)),
            Self::Coordinate(row) => Self::Coordinate(known(schema, "Coordinate", row)),
            Self::MeshCa(row) => Self::MeshCa(known(schema, "MeshCa", row)),
            Self::Peering(row) => Self::Peering(known(schema, "Peering", row)),
            Self::ConfigEntry(entry) => {
                // Its JSON is passed on as it is, and agents ignore keys that they do not know.
                let row = entry
                    .acme
                    .as_ref()
                    .and_then(|_| schema.reduce("ConfigEntry", &entry.row()));
                let reduced = row.and_then(|row| ParsedConfigEntry::from_row(&row).ok());
                Self::ConfigEntry(reduced.map_or_else(|| entry.clone(), Arc::new))
            }
        }
    }

    fn digest(&self, key: &ViewRowKey) -> u64 {
        let pair = || NamePair(key.1.clone(), key.2.clone());
        match self {
            Self::Node(row) => digest::row(&key.1, row),
            Self::Check(row) => digest::row(&pair(), row),
            Self::Service(row) => digest::row(&pair(), row),
            Self::ConfigEntry(row) => digest::row(&pair(), row),
            Self::PreparedQuery(row) => digest::row(&key.1, row),
            Self::Coordinate(row) => digest::row(&key.1, row),
            Self::MeshCa(row) => digest::row(&key.1, row),
            Self::Peering(row) => digest::row(&key.1, row),
        }
    }

    fn record(&self, key: &ViewRowKey) -> RecordMessage {
        let record = match self {
            Self::Node(row) => SnapshotRecord::Node(v1::Node::clone(row)),
            Self::Check(row) => SnapshotRecord::Check(v1::Check::clone(row)),
            Self::Service(row) => SnapshotRecord::Service(v1::NodeService {
                node: key.1.to_string(),
                service: Some(v1::Service::clone(row)),
            }),
            Self::ConfigEntry(row) => SnapshotRecord::ConfigEntry(row.row()),
            Self::PreparedQuery(row) => {
                SnapshotRecord::PreparedQuery(v1::PreparedQuery::clone(row))
            }
            Self::Coordinate(row) => SnapshotRecord::Coordinate(v1::Coordinate::clone(row)),
            Self::MeshCa(row) => SnapshotRecord::MeshCa(v1::MeshCa::clone(row)),
            Self::Peering(row) => SnapshotRecord::Peering(v1::Peering::clone(row)),
        };
        RecordMessage {
            record: Some(record),
        }
    }
}

/// The content of a view at one moment, as references into the state.
#[derive(Clone, Debug, Default)]
pub struct ViewSlice {
    /// The fields that the receivers know.
    schema: RecordSchema,
    rows: BTreeMap<ViewRowKey, (ViewRow, u64)>,
    sums: ViewDigestSums,
    numbers: ViewTableIndexes,
    reaped: u64,
    indexes: Vec<IndexRow>,
    index: u64,
    restore_epoch: u64,
    fingerprint: u64,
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
    /// The view of `topic` in `state`, and the topics to watch for changes of it. With the previous slice in `before`,
    /// the digests of unchanged rows are not computed again.
    ///
    /// `None`: the view depends on more than [`VIEW_TOPICS_MAX`] topics.
    #[must_use]
    pub fn of(
        state: &CatalogState,
        topic: &ViewTopic,
        before: Option<&Self>,
        expressions: &TemplateRegexCache,
    ) -> Option<(Self, TopicSet)> {
        Self::for_schema(state, topic, &RecordSchema::default(), before, expressions)
    }

    /// As [`Self::of`], for agents that may know fewer fields. `before` must have the same schema.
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
            // The position of the view is that of the state, and not of the last import.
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
            before: before.map(|before| &before.rows),
            slice: Self {
                schema: schema.clone(),
                ..Self::default()
            },
            none: FoldedName::from(""),
        };
        match topic {
            // The read depends on both tables, but the view only needs a few of their rows.
            ViewTopic::Address(ip) => collect.address(*ip),
            ViewTopic::Destinations => collect.destinations(),
            ViewTopic::Query(name) => {
                collect.query(name);
                collect.topics(&topics);
            }
            _ => collect.topics(&topics),
        }
        Some((collect.finish(), topics))
    }

    /// Fingerprint of the content.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Index of the state that the slice was taken from.
    #[must_use]
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Restore epoch of the state that the slice was taken from.
    #[must_use]
    pub const fn restore_epoch(&self) -> u64 {
        self.restore_epoch
    }

    /// The change from `before` to this slice; `None` if the content is the same.
    #[must_use]
    pub fn change_from(&self, before: &Self) -> Option<ViewChange> {
        if self.fingerprint == before.fingerprint && self.restore_epoch == before.restore_epoch {
            return None;
        }
        let mut frame = self.frame(false);
        frame.base = before.fingerprint;
        for (key, (row, digest)) in &self.rows {
            if before.rows.get(key).is_none_or(|(_, was)| was != digest) {
                frame.rows.push(row.known_to(&self.schema).record(key));
            }
        }
        let gone = before
            .rows
            .keys()
            .filter(|key| !self.rows.contains_key(key));
        frame.gone = gone
            .map(|key| RemovedViewRow {
                kind: key.0.into(),
                first: key.1.to_string(),
                second: key.2.to_string(),
            })
            .collect();
        Some(ViewChange {
            frame: frame.encode_to_vec().into(),
            base: before.fingerprint,
            fingerprint: self.fingerprint,
        })
    }

    /// The complete view in encoded parts of about [`VIEW_PART_BYTES`].
    #[must_use]
    pub fn encode_parts(&self) -> Vec<Bytes> {
        let mut parts = Vec::new();
        let mut frame = self.frame(true);
        let mut size = 0;
        for (key, (row, _)) in &self.rows {
            let record = row.known_to(&self.schema).record(key);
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
    before: Option<&'a BTreeMap<ViewRowKey, (ViewRow, u64)>>,
    slice: ViewSlice,
    /// The empty name, used as second part of keys that have only one.
    none: FoldedName,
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
                    self.group(group);
                }
                self.scope(
                    IndexTable::ServiceScope,
                    state.service_scopes.get(name),
                    name,
                );
                let gone = state.removed_services.get(name);
                self.scope(IndexTable::ExtinctService, gone, name);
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
                for (name, node) in state.nodes.iter() {
                    self.put_one(RowKind::Node, name, ViewRow::Node(node.clone()));
                }
            }
            WatchTopic::Table(TableTopic::Services) => {
                self.slice.numbers.services = state.scalars.tables.services;
                for (key, service) in state.services.iter() {
                    self.put(
                        RowKind::Service,
                        &key.0,
                        &key.1,
                        ViewRow::Service(service.clone()),
                    );
                    self.node(&key.0);
                }
            }
            WatchTopic::Table(TableTopic::Coordinates) => {
                self.slice.numbers.coordinates = state.scalars.tables.coordinates;
                for (node, row) in state.coordinates.iter() {
                    self.put_one(RowKind::Coordinate, node, ViewRow::Coordinate(row.clone()));
                }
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
            // No view contains these. The row of a prepared query is added by name instead.
            WatchTopic::Table(_)
            | WatchTopic::NodeId(_)
            | WatchTopic::Session(_)
            | WatchTopic::Key(_)
            | WatchTopic::Prefix(_) => {}
        }
    }

    fn group(&mut self, group: &InstanceGroup) {
        for (key, row) in group {
            if !self.slice.schema.has_namespace(&row.service.namespace) {
                continue;
            }
            self.put_one(RowKind::Node, &key.0, ViewRow::Node(row.node.clone()));
            self.put(
                RowKind::Service,
                &key.0,
                &key.1,
                ViewRow::Service(row.service.clone()),
            );
            self.checks(&key.0, "");
            self.checks(&key.0, &key.1);
        }
    }

    /// Adds the checks of an instance, or the node's own if `service` is empty.
    fn checks(&mut self, node: &FoldedName, service: &str) {
        let state = self.state;
        for key in state
            .checks_by_instance
            .range(NameTripleRef(node, service, "")..)
        {
            if key.0 != *node || *key.1 != *service {
                break;
            }
            if let Some(check) = state.checks.get(&NamePairRef(node, &key.2)) {
                self.put(RowKind::Check, node, &key.2, ViewRow::Check(check.clone()));
            }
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
        self.scope(IndexTable::ExtinctNode, state.removed_nodes.get(name), name);
    }

    fn mesh(&mut self, what: &FoldedName, service: &FoldedName) {
        let state = self.state;
        if **what == *CONNECT_SCOPE {
            if let Some(group) = state.instances_by_mesh_service.get(service) {
                self.group(group);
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
        // An older proxy refuses its whole configuration because of a source such as `shop/*`.
        if entry.kind == Kind::ServiceIntentions && !self.slice.schema.knows_namespaces() {
            match crate::intention::without_namespaces(entry) {
                Some(known) => seen = known,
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
        let none = || FoldedName::from("");
        for (address, node, id) in state.service_addresses.range((ip, none(), none())..) {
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
            let id = crate::keys::name(&query.id);
            let row = ViewRow::PreparedQuery(with_hashed_token(query));
            self.put_one(RowKind::PreparedQuery, &id, row);
        }
    }

    fn scope(&mut self, table: IndexTable, index: Option<&u64>, key: &str) {
        let Some(index) = index else { return };
        // Only services of the mesh have a virtual address, so a slash is that of a namespace.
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
        let none = self.none.clone();
        self.put(kind, name, &none, row);
    }

    fn put(&mut self, kind: RowKind, first: &FoldedName, second: &FoldedName, row: ViewRow) {
        let key = ViewRowKey(kind, first.clone(), second.clone());
        if self.slice.rows.contains_key(&key) || !self.slice.schema.has_namespace(row.namespace()) {
            return;
        }
        let known = self.before.and_then(|before| before.get(&key));
        let digest = match known.filter(|(known, _)| known.is_same_row(&row)) {
            Some((_, digest)) => *digest,
            None => row.known_to(&self.slice.schema).digest(&key),
        };
        let sum = &mut self.slice.sums[kind as usize];
        *sum = sum.wrapping_add(digest);
        self.slice.rows.insert(key, (row, digest));
    }

    fn finish(self) -> ViewSlice {
        let scalars = &self.state.scalars;
        let mut slice = self.slice;
        slice.numbers.floor = scalars.floor;
        slice.reaped = scalars.reaped;
        slice.index = scalars.index;
        slice.restore_epoch = scalars.restore_epoch;
        slice.fingerprint = fingerprint(&slice.sums, &slice.numbers, &slice.indexes);
        slice
    }
}

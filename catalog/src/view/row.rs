//! The rows of a view on the sending side.
//!
//! Computes row digests and encodes rows. Rows are reference-counted, and are removed when no part of the view needs
//! them.

use std::sync::Arc;

use imbl::OrdMap;
use weft_proto::schema::RecordSchema;
use weft_proto::v1;

use super::{RowKind, ViewDigestSums};
use crate::config_entry::ParsedConfigEntry;
use crate::digest;
use crate::keys::{FoldedName, NamePair};
use crate::record::{RecordMessage, SnapshotRecord};

/// The rows of a view and the sums of their digests. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct ViewRows {
    pub(super) by_key: OrdMap<ViewRowKey, CountedViewRow>,
    pub(super) sums: ViewDigestSums,
}

#[derive(Clone, Debug)]
pub(super) struct CountedViewRow {
    pub(super) row: ViewRow,
    digest: u64,
    /// Reference count. For example, a node and its checks are referenced once by each instance on that node.
    references: usize,
}

impl PartialEq for CountedViewRow {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl ViewRows {
    /// Stores `row` under `key` and increments the key's reference count.
    pub(super) fn acquire(&mut self, key: ViewRowKey, row: ViewRow, schema: &RecordSchema) {
        let known = self.by_key.get(&key);
        let digest = match known.filter(|known| known.row.is_same_row(&row)) {
            Some(known) => known.digest,
            None => row.reduced_to_schema(schema).digest(&key),
        };
        let sum = &mut self.sums[key.0 as usize];
        *sum = sum
            .wrapping_add(digest)
            .wrapping_sub(known.map_or(0, |known| known.digest));
        let references = known.map_or(0, |known| known.references) + 1;
        self.by_key.insert(
            key,
            CountedViewRow {
                row,
                digest,
                references,
            },
        );
    }

    /// Decrements the reference count, and removes the row when the count reaches zero.
    pub(super) fn release(&mut self, key: &ViewRowKey) {
        let Some(known) = self.by_key.get_mut(key) else {
            return;
        };
        known.references -= 1;
        if known.references == 0 {
            let sum = &mut self.sums[key.0 as usize];
            *sum = sum.wrapping_sub(known.digest);
            self.by_key.remove(key);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ViewRowKey(
    pub(super) RowKind,
    pub(super) FoldedName,
    pub(super) FoldedName,
);

#[derive(Clone, Debug)]
pub(super) enum ViewRow {
    Node(Arc<v1::Node>),
    Check(Arc<v1::Check>),
    Service(Arc<v1::Service>),
    ConfigEntry(Arc<ParsedConfigEntry>),
    /// A prepared query with its token secret replaced by a hash.
    PreparedQuery(Arc<v1::PreparedQuery>),
    Coordinate(Arc<v1::Coordinate>),
    /// The mesh CA with its private keys removed.
    MeshCa(Arc<v1::MeshCa>),
    /// A peering with its secrets removed.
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

    /// Returns the row's namespace, or an empty string if the row is not namespaced.
    pub(super) fn namespace(&self) -> &str {
        match self {
            Self::Check(row) => &row.namespace,
            Self::Service(row) => &row.namespace,
            Self::ConfigEntry(entry) => entry.namespace(),
            _ => "",
        }
    }

    /// Returns the row without the fields that are unknown to agents using `schema`.
    pub(super) fn reduced_to_schema(&self, schema: &RecordSchema) -> Self {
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
                // The entry's JSON is sent unchanged, because agents ignore unknown keys.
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

    pub(super) fn record(&self, key: &ViewRowKey) -> RecordMessage {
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

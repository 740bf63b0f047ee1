//! The receiving side of view replication, which builds a state from frames.
//!
//! Applying a frame also updates all secondary indexes. If the resulting fingerprint differs from the sender's, the
//! result is discarded.

use std::sync::Arc;

use super::{KINDS, RowKind, ViewDigestSums, ViewFrame, fingerprint};
use crate::config_entry::{Kind, ParsedConfigEntry};
use crate::digest::HashedTable;
use crate::keys::{self, FoldedName, NamePair};
use crate::mesh::CONNECT_SCOPE;
use crate::record::{IndexRow, IndexTable, SnapshotRecord};
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::topics::{TableTopic, TouchedTopics, WatchTopic};

/// Estimated memory overhead per row beyond its encoded size, covering the struct and its index entries.
const ROW_OVERHEAD_BYTES: usize = 1 << 10;
/// Memory multiplier for config entries, which are stored both as JSON and in parsed form.
const CONFIG_ENTRY_FACTOR: usize = 4;

/// Error returned when a frame cannot be applied. The view is left unchanged and must be requested again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewError {
    /// The frame is a delta against a different version of the view.
    #[error("the change is based on different content than this view has")]
    Base,
    /// The fingerprint of the resulting view differs from the sender's.
    #[error("the view differs from the sender's")]
    Fingerprint,
    /// A row is invalid or was written by a newer version.
    #[error("a row of the view cannot be read: {0}")]
    Row(&'static str),
}

impl CatalogState {
    /// Applies `frame`, and returns the new view together with the topics that changed.
    ///
    /// If `frame.more` is set, the view is incomplete: do not publish it, and call this function on the result with the
    /// next frame.
    ///
    /// Returns a [`ViewError`] if the frame cannot be applied.
    pub fn with_view_frame(&self, frame: ViewFrame) -> Result<(Self, TouchedTopics), ViewError> {
        let mut touched = TouchedTopics::default();
        let mut state = if frame.whole {
            // A full view replaces all previous content, so wake every watcher.
            touched.touch_everything();
            Self::default()
        } else {
            self.clone()
        };
        if frame.base != 0 && frame.base != self.view_fingerprint() {
            return Err(ViewError::Base);
        }
        let numbers = frame.numbers();
        let more = frame.more;
        let expected = frame.fingerprint;
        let mut change = StateChange {
            state: &mut state,
            touched: &mut touched,
            rows: None,
            index: frame.index,
            stale_nodes: None,
            is_rebuild: false,
            author: None,
        };
        change.in_batch(|change| remove(change, &frame))?;
        change.in_batch(|change| {
            frame.rows.into_iter().try_for_each(|row| {
                let record = row.record.ok_or(ViewError::Row("of a newer version"))?;
                put(change, record)
            })
        })?;
        // A table's index can change without any row in this frame, if a row was added and removed between two frames.
        let was = self.scalars.tables;
        for (table, was, is) in [
            (TableTopic::Nodes, was.nodes, numbers.nodes),
            (TableTopic::Services, was.services, numbers.services),
            (
                TableTopic::Coordinates,
                was.coordinates,
                numbers.coordinates,
            ),
        ] {
            if was != is {
                touched.table(table);
            }
        }
        let scalars = &mut state.scalars;
        scalars.index = frame.index;
        scalars.restore_epoch = frame.restore_epoch;
        scalars.floor = numbers.floor;
        scalars.reaped = frame.reaped;
        scalars.tables.nodes = numbers.nodes;
        scalars.tables.services = numbers.services;
        scalars.tables.coordinates = numbers.coordinates;
        state.replace_indexes(&frame.indexes, &mut touched)?;
        state.is_view = true;
        state.view_indexes = frame.indexes.into();
        if !more && state.view_fingerprint() != expected {
            return Err(ViewError::Fingerprint);
        }
        Ok((state, touched))
    }

    /// Returns the fingerprint of the view's content. See [`ViewSlice::fingerprint`](super::ViewSlice::fingerprint).
    #[must_use]
    pub fn view_fingerprint(&self) -> u64 {
        let mut sums: ViewDigestSums = [0; KINDS];
        for (kind, sum) in [
            (RowKind::Node, self.nodes.sum()),
            (RowKind::Check, self.checks.sum()),
            (RowKind::Service, self.services.sum()),
            (RowKind::ConfigEntry, self.config.sum()),
            (RowKind::PreparedQuery, self.queries.sum()),
            (RowKind::Coordinate, self.coordinates.sum()),
            (RowKind::MeshCa, self.mesh_ca.sum()),
            (RowKind::Peering, self.peerings.records.sum()),
        ] {
            sums[kind as usize] = sum;
        }
        let tables = &self.scalars.tables;
        let numbers = super::ViewTableIndexes {
            floor: self.scalars.floor,
            nodes: tables.nodes,
            services: tables.services,
            coordinates: tables.coordinates,
        };
        fingerprint(&sums, &numbers, &self.view_indexes)
    }

    /// Returns the approximate memory usage of the view's rows, in bytes.
    #[must_use]
    pub fn view_bytes(&self) -> usize {
        fn bytes<K, V>(table: &HashedTable<K, V>) -> usize {
            table.encoded_bytes() + table.len() * ROW_OVERHEAD_BYTES
        }
        bytes(&self.nodes)
            + bytes(&self.services)
            + bytes(&self.checks)
            + bytes(&self.config) * CONFIG_ENTRY_FACTOR
            + bytes(&self.queries)
            + bytes(&self.coordinates)
            + bytes(&self.mesh_ca)
            + bytes(&self.peerings.records)
    }

    /// Returns `true` if the view has no rows, which means that the requested resource does not exist.
    #[must_use]
    pub fn has_no_view_rows(&self) -> bool {
        self.nodes.is_empty()
            && self.services.is_empty()
            && self.config.is_empty()
            && self.queries.is_empty()
            && self.coordinates.is_empty()
            && self.mesh_ca.is_empty()
            && self.peerings.records.is_empty()
            && self.virtual_numbers.is_empty()
    }

    /// Returns a copy of this view that contains the coordinates from `coordinate_view`, for sorting by distance.
    #[must_use]
    pub fn with_coordinates_of(&self, coordinate_view: &Self) -> Self {
        let mut state = self.clone();
        state.coordinates = coordinate_view.coordinates.clone();
        state.scalars.tables.coordinates = coordinate_view.scalars.tables.coordinates;
        state
    }

    /// Returns the complete view as a single frame, which can be persisted and later restored with
    /// [`CatalogState::with_view_frame`].
    #[must_use]
    pub fn view_frame(&self) -> ViewFrame {
        let scalars = &self.scalars;
        let is_row = |record: &SnapshotRecord| {
            matches!(
                record,
                SnapshotRecord::Node(_)
                    | SnapshotRecord::Check(_)
                    | SnapshotRecord::Service(_)
                    | SnapshotRecord::ConfigEntry(_)
                    | SnapshotRecord::PreparedQuery(_)
                    | SnapshotRecord::Coordinate(_)
                    | SnapshotRecord::MeshCa(_)
                    | SnapshotRecord::Peering(_)
            )
        };
        let rows = self.records().filter(is_row);
        ViewFrame {
            whole: true,
            index: scalars.index,
            restore_epoch: scalars.restore_epoch,
            fingerprint: self.view_fingerprint(),
            floor: scalars.floor,
            reaped: scalars.reaped,
            nodes: scalars.tables.nodes,
            services: scalars.tables.services,
            coordinates: scalars.tables.coordinates,
            indexes: self.view_indexes.to_vec(),
            rows: rows
                .map(|record| crate::record::RecordMessage {
                    record: Some(record),
                })
                .collect(),
            ..ViewFrame::default()
        }
    }

    /// Overwrites the indexes that were set while inserting rows with the indexes received from the server.
    fn replace_indexes(
        &mut self,
        indexes: &[IndexRow],
        touched: &mut TouchedTopics,
    ) -> Result<(), ViewError> {
        self.node_scopes.clear();
        self.service_scopes.clear();
        self.removed_nodes.clear();
        self.removed_services.clear();
        self.config_kinds.clear();
        self.mesh_scopes.clear();
        self.virtual_numbers.clear();
        self.virtual_services.clear();
        self.scalars.tables.config_entries = 0;
        for row in indexes {
            let name = std::str::from_utf8(&row.key).map(FoldedName::from);
            let name = name.map_err(|_| ViewError::Row("a name that is not text"))?;
            let known = self.view_indexes.contains(row);
            let topic = self.insert_index_row(row, name)?;
            match topic {
                _ if known => {}
                WatchTopic::Table(table) => touched.table(table),
                topic => touched.row(topic),
            }
        }
        Ok(())
    }

    fn insert_index_row(
        &mut self,
        row: &IndexRow,
        name: FoldedName,
    ) -> Result<WatchTopic, ViewError> {
        let index = row.index;
        Ok(match row.table() {
            IndexTable::NodeScope => {
                self.node_scopes.insert(name.clone(), index);
                WatchTopic::Node(name)
            }
            IndexTable::RemovedNode => {
                self.removed_nodes.insert(name.clone(), index);
                WatchTopic::Node(name)
            }
            IndexTable::ServiceScope => {
                self.service_scopes.insert(name.clone(), index);
                WatchTopic::Service(name)
            }
            IndexTable::RemovedService => {
                self.removed_services.insert(name.clone(), index);
                WatchTopic::Service(name)
            }
            IndexTable::ConfigKind => {
                let table = &mut self.scalars.tables.config_entries;
                *table = index.max(*table);
                self.config_kinds.insert(name.clone(), index);
                WatchTopic::ConfigKind(name)
            }
            IndexTable::MeshScope => {
                let key = name.split_once('\0');
                let (what, service) = key.ok_or(ViewError::Row("a scope of nothing"))?;
                let key = NamePair(what.into(), service.into());
                self.mesh_scopes.insert(key.clone(), index);
                WatchTopic::Mesh(key.0, key.1)
            }
            IndexTable::VirtualNumber => {
                self.put_virtual_number(name.clone(), index);
                WatchTopic::Mesh(CONNECT_SCOPE.into(), name)
            }
            IndexTable::Peerings => {
                Arc::make_mut(&mut self.peerings).index = index;
                WatchTopic::Table(TableTopic::Peerings)
            }
            _ => return Err(ViewError::Row("an index of no view")),
        })
    }
}

/// Removes the rows that the frame deletes. Checks and services are removed before their nodes.
fn remove(change: &mut StateChange<'_>, frame: &ViewFrame) -> Result<(), ViewError> {
    let mut gone: Vec<_> = frame.gone.iter().collect();
    gone.sort_by_key(|gone| match gone.kind() {
        RowKind::Check => 0,
        RowKind::Service => 1,
        _ => 2,
    });
    for gone in gone {
        let first = FoldedName::from(&*gone.first);
        let second = FoldedName::from(&*gone.second);
        match gone.kind() {
            RowKind::Unspecified => return Err(ViewError::Row("of a newer version")),
            RowKind::Node => change.drop_node(&first),
            RowKind::Check => change.drop_check(&first, &second),
            RowKind::Service => change.drop_service(&first, &second),
            RowKind::ConfigEntry => {
                let kind = Kind::parse(&first).map_err(|_| ViewError::Row("an unknown kind"))?;
                change.drop_config(kind, &second);
            }
            RowKind::PreparedQuery => {
                change.drop_query(&first);
            }
            RowKind::Coordinate => {
                change.state.coordinates.remove(&*first);
                change.bump_table(TableTopic::Coordinates);
            }
            RowKind::MeshCa => {
                change.state.mesh_ca.remove(&*first);
                change.touched.table(TableTopic::MeshCa);
            }
            RowKind::Peering => change.drop_peering(&first),
        }
    }
    Ok(())
}

fn put(change: &mut StateChange<'_>, record: SnapshotRecord) -> Result<(), ViewError> {
    match record {
        SnapshotRecord::Node(node) => change.put_node(node),
        SnapshotRecord::Check(check) => change.put_check(&keys::name(&check.node.clone()), check),
        SnapshotRecord::Service(row) => {
            let service = row.service.ok_or(ViewError::Row("an empty instance"))?;
            change.put_service(&keys::name(&row.node), service);
        }
        SnapshotRecord::ConfigEntry(row) => {
            let entry = ParsedConfigEntry::from_row(&row);
            change.put_config(entry.map_err(|_| ViewError::Row("a config entry"))?);
        }
        SnapshotRecord::PreparedQuery(query) => change.put_query(query),
        SnapshotRecord::MeshCa(row) => change.put_mesh_ca(row),
        SnapshotRecord::Peering(row) => change.put_peering(row),
        SnapshotRecord::Coordinate(row) => {
            change.put_coordinate(&keys::name(&row.node.clone()), row)
        }
        _ => return Err(ViewError::Row("of no view")),
    }
    Ok(())
}

//! Queries on network coordinates.
//!
//! All results use the index of the coordinates table. Callers are responsible for sorting by distance.

use std::sync::Arc;

use weft_proto::v1::Coordinate;

use crate::keys;
use crate::read::{IndexedResult, StateReader};
use crate::state::CatalogState;
use crate::topics::TableTopic;

impl<'a> StateReader<'a> {
    /// Returns the coordinates of all nodes, sorted by node name. Blocking queries watch the coordinates table.
    #[must_use]
    pub fn coordinates(&self) -> IndexedResult<Vec<&'a Arc<Coordinate>>> {
        self.trace.note_table(TableTopic::Coordinates);
        self.answer(
            self.state.scalars.tables.coordinates,
            self.state.coordinates.values().collect(),
        )
    }

    /// Returns the coordinate of a node. Blocking queries watch the coordinates table.
    #[must_use]
    pub fn coordinate(&self, node: &str) -> IndexedResult<Option<&'a Arc<Coordinate>>> {
        self.trace.note_table(TableTopic::Coordinates);
        self.answer(
            self.state.scalars.tables.coordinates,
            self.state.coordinate(node),
        )
    }
}

impl CatalogState {
    /// Returns the coordinate of a node, for sorting by distance. The read is not traced, so coordinate updates alone
    /// do not wake watchers.
    #[must_use]
    pub fn coordinate(&self, node: &str) -> Option<&Arc<Coordinate>> {
        self.coordinates.get(keys::fold(node).as_ref())
    }

    /// Returns the index of the last coordinate change. A cached distance ordering remains valid until this index
    /// changes.
    #[must_use]
    pub const fn coordinates_index(&self) -> u64 {
        self.scalars.tables.coordinates
    }
}

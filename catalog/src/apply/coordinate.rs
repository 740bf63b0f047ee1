//! Stores the network coordinates that agents report for their nodes.
//!
//! Only nodes in the catalog have a coordinate, and an update advances only the index of the coordinate table.
//! Coordinates are stored as raw bits and are never used in calculations here.

use weft_proto::v1;

use crate::keys;
use crate::refusal::{CatalogCommandResult, unit};
use crate::rows::StateChange;

/// Stores a batch of coordinates. Coordinates of unknown nodes are ignored, because such nodes have just been
/// deregistered.
pub(crate) fn batch(
    change: &mut StateChange<'_>,
    command: &v1::CoordinateBatch,
) -> CatalogCommandResult {
    for coordinate in &command.coordinates {
        let key = keys::name(&coordinate.node);
        if let Some(node) = change.state.nodes.get(&key) {
            let coordinate = v1::Coordinate {
                node: node.name.clone(),
                number_bits: coordinate.number_bits.clone(),
            };
            change.put_coordinate(&key, coordinate);
        }
    }
    Ok(unit())
}

//! Sorts rows by network distance (round-trip time) from a node.
//!
//! Coordinates are read from the catalog state, not computed here. Coordinate updates do not wake blocking queries.
//!
//! See the `near` parameter of the Consul HTTP API, and "Network coordinates" in the Consul docs.

use std::net::IpAddr;

use rand::seq::SliceRandom as _;
use weft_catalog::{CatalogState, InstanceHealth, ReadTrace};
use weft_proto::coordinate::Coordinate;

/// Special `near` value that refers to the agent handling the request.
pub const NEAR_AGENT: &str = "_agent";

/// Special `near` value in a prepared query that refers to the client that sent the request.
pub const NEAR_CLIENT: &str = "_ip";

/// Sorts the results of a prepared query by distance from the node selected by `near`. Instances on that node come
/// first, and ties are broken randomly. Returns `false` without reordering if `near` does not select a node.
///
/// `here` is the name of the local node, and `client` is the client's address.
pub fn nearest_first(
    rows: &mut [InstanceHealth<'_>],
    near: &str,
    here: &str,
    client: Option<IpAddr>,
    state: &CatalogState,
    rng: &mut impl rand::Rng,
) -> bool {
    let trace = ReadTrace::off();
    let node = match near {
        "" => None,
        NEAR_AGENT => Some(here),
        NEAR_CLIENT => client.and_then(|ip| {
            let nodes = state.read(&trace).nodes_by_address(ip.to_canonical()).rows;
            nodes.first().map(|node| node.name.as_str())
        }),
        name => Some(name),
    };
    let Some(node) = node else { return false };
    rows.shuffle(rng);
    DistanceOrder::from_node(node, state).sort(rows, |row| &row.node.name);
    // Instances on the node itself must come first even if no coordinates are known.
    rows.sort_by_key(|row| !row.node.name.eq_ignore_ascii_case(node));
    true
}

/// Sorts by distance from one node.
pub struct DistanceOrder<'a> {
    state: &'a CatalogState,
    node: &'a str,
    from: Option<Coordinate>,
}

impl<'a> DistanceOrder<'a> {
    /// Prepares sorting by distance from `node`, which need not exist.
    #[must_use]
    pub fn from_node(node: &'a str, state: &'a CatalogState) -> Self {
        Self {
            state,
            node,
            from: coordinate_of(state, node),
        }
    }

    /// Sorts rows by the distance of their node from `node`. Rows on `node` itself come first, and rows without a
    /// coordinate come last. The sort is stable, and is a no-op if `node` has no coordinate.
    pub fn sort<T>(&self, rows: &mut [T], on: impl Fn(&T) -> &str) {
        let Some(from) = &self.from else { return };
        rows.sort_by_cached_key(|row| self.nanoseconds(from, on(row)));
    }

    fn nanoseconds(&self, from: &Coordinate, node: &str) -> u64 {
        if node.eq_ignore_ascii_case(self.node) {
            return 0;
        }
        coordinate_of(self.state, node).map_or(u64::MAX, |place| {
            // The float cast saturates. Clamp the result, because 0 is reserved for the node itself and `u64::MAX` for
            // nodes without a coordinate.
            let distance = (from.distance(&place) * 1e9) as u64;
            distance.saturating_add(1).min(u64::MAX - 1)
        })
    }
}

fn coordinate_of(state: &CatalogState, node: &str) -> Option<Coordinate> {
    Coordinate::from_record(state.coordinate(node)?)
}

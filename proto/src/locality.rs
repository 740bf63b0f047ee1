//! The region and zone of a node.
//!
//! Both are stored in the node's metadata, so that clients can filter nodes by them and older servers and agents
//! preserve them. Locality-aware routing is implemented elsewhere.
//!
//! See "Route traffic to local upstreams" in the Consul docs.

use std::collections::BTreeMap;

use crate::v1;

/// Metadata key of a node's region.
pub const REGION_META: &str = "weft-region";
/// Metadata key of a node's zone. Zone names are unique within a region.
pub const ZONE_META: &str = "weft-zone";

/// Returns the locality of a node, or `None` if the node has no region.
#[must_use]
pub fn of_node(node: &v1::Node) -> Option<v1::Locality> {
    let text = |key| node.meta.get(key).cloned().unwrap_or_default();
    let locality = v1::Locality {
        region: text(REGION_META),
        zone: text(ZONE_META),
    };
    (!locality.region.is_empty()).then_some(locality)
}

/// Stores a locality in a node's metadata. An empty region or zone is omitted.
pub fn add_to_meta(meta: &mut BTreeMap<String, String>, locality: v1::Locality) {
    let pairs = [(REGION_META, locality.region), (ZONE_META, locality.zone)];
    let named = pairs.into_iter().filter(|(_, name)| !name.is_empty());
    meta.extend(named.map(|(key, name)| (key.to_owned(), name)));
}

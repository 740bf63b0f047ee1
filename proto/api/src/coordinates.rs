//! Responses of `/v1/coordinate/`.

use serde::Deserialize;

/// A node in `/v1/coordinate/nodes`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeCoordinateEntry {
    pub node: String,
    pub coord: NetworkCoordinateEntry,
}

/// A network coordinate. Distances are in seconds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NetworkCoordinateEntry {
    #[serde(rename = "Vec")]
    pub vector: Vec<f64>,
    pub error: f64,
    pub adjustment: f64,
    pub height: f64,
}

/// The servers of a datacenter in `/v1/coordinate/datacenters`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DatacenterCoordinatesEntry {
    pub datacenter: String,
    pub coordinates: Vec<NodeCoordinateEntry>,
}

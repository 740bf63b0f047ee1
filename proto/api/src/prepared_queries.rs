//! Responses of `/v1/query`.

use serde::Deserialize;

use crate::health::ServiceHealthEntry;

/// The definition of a prepared query.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct PreparedQueryEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub service: QuerySelection,
}

/// The instances that a prepared query selects.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QuerySelection {
    pub service: String,
    pub namespace: String,
    pub tags: Vec<String>,
    pub peer: String,
    pub merge: Option<QueryMergeEntry>,
}

/// The datacenters and peers that a prepared query merges.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryMergeEntry {
    pub datacenters: Vec<String>,
    pub peers: Vec<String>,
}

/// The response of `/v1/query/NAME/execute`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct QueryResultResponse {
    pub nodes: Vec<ServiceHealthEntry>,
    /// The datacenters of a merged query that have not answered.
    pub failed_datacenters: Vec<String>,
    /// The peers of a merged query that have no active peering.
    pub failed_peers: Vec<String>,
}

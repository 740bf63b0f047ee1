//! The response of `/v1/internal/ui/catalog-overview`.

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CatalogOverviewResponse {
    pub services: Vec<ServiceHealthCounts>,
}

/// The number of instances of one service.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceHealthCounts {
    pub name: String,
    /// Empty for the `default` namespace.
    pub namespace: String,
    pub total: u64,
    pub critical: u64,
}

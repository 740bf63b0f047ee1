//! Responses of `/v1/health/`.

use serde::Deserialize;

use crate::catalog::{CatalogNodeEntry, ServiceInstanceEntry};

/// A health check, as in `/v1/health/state/` and `/v1/agent/checks`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct HealthCheckEntry {
    pub node: String,
    #[serde(rename = "CheckID")]
    pub check_id: String,
    pub name: String,
    /// `passing`, `warning` or `critical`.
    pub status: String,
    pub notes: String,
    pub output: String,
    /// Empty for a node check.
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub service_name: String,
    pub namespace: String,
}

/// A node with its instances and all their checks, as in `/v1/internal/ui/nodes`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct NodeHealthEntry {
    #[serde(flatten)]
    pub node: CatalogNodeEntry,
    pub services: Vec<ServiceInstanceEntry>,
    pub checks: Vec<HealthCheckEntry>,
}

/// An instance with its node and checks, as in `/v1/health/service/NAME`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceHealthEntry {
    pub node: CatalogNodeEntry,
    pub service: ServiceInstanceEntry,
    pub checks: Vec<HealthCheckEntry>,
}

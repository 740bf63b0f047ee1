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
    /// The kind of check, such as `http` or `alias`.
    #[serde(rename = "Type")]
    pub check_type: String,
    pub create_index: u64,
    pub modify_index: u64,
}

impl HealthCheckEntry {
    #[must_use]
    pub fn is_passing(&self) -> bool {
        self.status == "passing"
    }

    /// Returns `true` for the check that puts a node or an instance into maintenance mode.
    #[must_use]
    pub fn is_maintenance(&self) -> bool {
        self.check_id == "_node_maintenance" || self.check_id.contains("_service_maintenance:")
    }

    /// Returns `true` for an alias check, which only mirrors the status of other checks.
    #[must_use]
    pub fn is_alias(&self) -> bool {
        self.check_type == "alias"
    }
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

//! Fields common to all responses that are aggregated from agent reports.

use serde::Deserialize;

/// Describes which agents contributed to a response under `/v1/internal/ui/`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ObservationCoverage {
    pub nodes: ReportingNodes,
    pub unreachable: Vec<UnreachableServerEntry>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ReportingNodes {
    pub expected: u64,
    pub missing: Vec<String>,
    /// Nodes that are still running their diagnostics.
    pub pending: Vec<String>,
}

/// A server that did not return the reports of its agents.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct UnreachableServerEntry {
    pub server: String,
    pub error: String,
}

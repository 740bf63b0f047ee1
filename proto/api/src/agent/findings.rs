//! Responses of `/v1/agent/findings` and `/v1/internal/ui/diagnostics`.

use serde::{Deserialize, Serialize};

use crate::observation::ObservationCoverage;

/// The response of `/v1/agent/findings`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentFindingsResponse {
    pub findings: Vec<AgentFindingEntry>,
}

/// A problem that the agent found, without the details that require a token.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentFindingEntry {
    /// ID of the diagnostic check.
    #[serde(rename = "ID")]
    pub id: String,
    /// `warning` or `critical`.
    pub status: String,
    pub detail: String,
    pub hint: String,
}

/// The response of `/v1/internal/ui/diagnostics`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterFindingsResponse {
    /// The findings, with each cause before its consequences.
    pub findings: Vec<ClusterFindingEntry>,
    #[serde(flatten)]
    pub coverage: ObservationCoverage,
}

/// A problem that was found on one node or in the whole cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterFindingEntry {
    /// Empty for a cluster-wide finding.
    pub node: String,
    /// ID of the diagnostic check.
    #[serde(rename = "ID")]
    pub id: String,
    /// `warning` or `critical`.
    pub status: String,
    pub detail: String,
    pub hint: String,
    pub subject: FindingSubjectEntry,
    /// Possible root causes.
    pub suspects: Vec<FindingSubjectEntry>,
}

/// The object that a finding refers to.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FindingSubjectEntry {
    /// `service`, `node`, `entry`, `call` or `check`.
    pub kind: String,
    pub name: String,
    /// The calling service, if `kind` is `call`.
    pub source: String,
}

/// The measurements behind a finding about traffic, and their limits.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct FindingEvidenceEntry {
    /// `high`, `medium` or `low`.
    pub confidence: String,
    /// 0 if the anomaly is older than the traffic that was compared.
    pub began_millis: u64,
    /// Sentences with the figures before and after.
    pub observations: Vec<String>,
    /// Catalog changes just before the anomaly began, most relevant first.
    pub changes: Vec<EvidenceChangeEntry>,
    /// Sentences about what could not be observed.
    pub gaps: Vec<String>,
    /// Services that suffer from the anomaly through observed calls.
    pub affected: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct EvidenceChangeEntry {
    pub at_millis: u64,
    pub summary: String,
}

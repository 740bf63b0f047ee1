//! The response of `/v1/internal/ui/anomalies`.

use serde::Deserialize;

use crate::agent::findings::{FindingEvidenceEntry, FindingSubjectEntry};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AnomaliesResponse {
    /// The anomalies, with each cause before its consequences.
    pub anomalies: Vec<AnomalyEntry>,
    /// Calls with too little traffic for a comparison. `None` from a server of version 0.2, which lists only some kinds of
    /// anomalies.
    pub not_enough_data: Option<Vec<CallNamesEntry>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CallNamesEntry {
    pub source: String,
    pub destination: String,
}

/// Traffic between two services that fails, or that deviates from comparable traffic.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AnomalyEntry {
    /// ID of the diagnostic check that reports the anomaly.
    #[serde(rename = "ID")]
    pub id: String,
    pub source: String,
    /// Empty if the anomaly concerns only the source.
    pub destination: String,
    pub outage: bool,
    pub detail: String,
    /// Description of the last catalog change before the anomaly. Empty if there was no change.
    pub change: String,
    pub hint: String,
    /// Index of the anomaly that causes this anomaly.
    pub caused_by: Option<usize>,
    /// Subjects of the findings of other checks that would explain this anomaly.
    pub suspects: Vec<FindingSubjectEntry>,
    /// Services whose health checks fail because of this anomaly.
    pub unhealthy_services: Vec<String>,
    /// The method and path prefix that the texts mention, or an empty string.
    pub route: String,
    pub evidence: Option<FindingEvidenceEntry>,
}

impl AnomalyEntry {
    /// Returns the detail, followed by the preceding change.
    #[must_use]
    pub fn detail_with_change(&self) -> String {
        match &*self.change {
            "" => self.detail.clone(),
            change => format!("{}; last change before: {change}", self.detail),
        }
    }
}

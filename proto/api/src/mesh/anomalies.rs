//! The response of `/v1/internal/ui/anomalies`.

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AnomaliesResponse {
    pub anomalies: Vec<AnomalyEntry>,
}

/// Traffic between two services that deviates from the preceding minutes.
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
}

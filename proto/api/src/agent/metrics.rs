//! The JSON response of `/v1/agent/metrics`, in Consul's format.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentMetricsResponse {
    pub gauges: Vec<MetricGaugeEntry>,
    pub counters: Vec<MetricCounterEntry>,
}

/// The current value of one series of a gauge.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MetricGaugeEntry {
    pub name: String,
    pub value: Option<f64>,
    pub labels: BTreeMap<String, String>,
}

impl MetricGaugeEntry {
    /// Returns the value of a label, or `None` if the series does not have the label.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.get(name).map(String::as_str)
    }
}

/// One series of a counter.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct MetricCounterEntry {
    pub name: String,
}

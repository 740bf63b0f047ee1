//! Responses of `/v1/canary/` and `/v1/canaries`.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CanaryStatusEntry {
    pub service: String,
    /// The new version that is being rolled out.
    pub version: String,
    /// The version that served all requests before the canary.
    pub baseline: String,
    /// `running`, `paused`, `completed`, `aborted` or `failed`.
    pub state: String,
    /// The percentage of requests that the new version receives.
    pub share: f64,
    /// The current step, counted from 1; 0 until the new version has a healthy instance.
    pub step: usize,
    pub steps: Vec<f64>,
    pub every: String,
    pub min_requests: u64,
    pub started_at: String,
    pub ended_at: String,
    pub message: String,
    /// The filter of each subset that the canary has added to the resolver.
    pub created_subsets: BTreeMap<String, String>,
    /// Metrics of the steps that have been evaluated.
    pub checks: Vec<CanaryStepMetrics>,
    pub waits_for: String,
    /// Metrics of the step in progress.
    pub current: Option<CanaryStepMetrics>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CanaryStepMetrics {
    /// Percentage of requests sent to the new version in this step. Not set for the step in progress.
    pub share: f64,
    pub new: CanaryVersionMetrics,
    #[serde(rename = "Present")]
    pub baseline: CanaryVersionMetrics,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CanaryVersionMetrics {
    pub requests: u64,
    pub errors: u64,
    pub p99_millis: f64,
}

//! Responses of `/v1/agent/explain/`.

use serde::Deserialize;

use super::findings::FindingEvidenceEntry;

/// The explanation of a call, a request, a DNS name, a service's health or a lock.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExplanationResponse {
    pub question: String,
    /// `works`, `degraded`, `fails` or `unknown`.
    pub verdict: String,
    /// Whether requests are failing, which is also possible with the verdict `degraded`.
    pub failing: bool,
    pub summary: String,
    /// ID of the step that identifies the root cause.
    pub cause: String,
    pub remedy: String,
    pub steps: Vec<ExplanationStepEntry>,
    pub evidence: Option<FindingEvidenceEntry>,
}

/// One step of an explanation.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExplanationStepEntry {
    pub title: String,
    /// `ok`, `warning`, `failed`, `skipped` or `unknown`.
    pub verdict: String,
    pub text: String,
    /// Reason ID; may be empty.
    pub reason: String,
    pub entry: Option<ExplainedConfigEntry>,
}

/// The config entry that determines the result of a step.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ExplainedConfigEntry {
    pub kind: String,
    pub name: String,
    pub index: u64,
}

//! Responses of `/v1/agent/service/ID?sources` and `/v1/agent/service/update/ID`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A service of the agent, with the sources of its values.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SourcedServiceResponse {
    pub service: String,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    pub weights: ServiceWeightsEntry,
    pub enable_tag_override: bool,
    pub content_hash: String,
    /// `None` if the agent is too old to report sources.
    pub sources: Option<ServiceSourcesEntry>,
}

/// Where the tags, metadata and weights of a service come from.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceSourcesEntry {
    pub registered: RegisteredValuesEntry,
    /// The sum of the in-place updates, in the format of an update's body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlay: Option<Value>,
    pub tag_checks: Vec<TagCheckEntry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherited: Option<InheritedFieldsEntry>,
}

/// The values in a service's definition.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RegisteredValuesEntry {
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    pub weights: ServiceWeightsEntry,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ServiceWeightsEntry {
    pub passing: u32,
    pub warning: u32,
}

/// A check that adds its tag while it is passing.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct TagCheckEntry {
    pub tag: String,
    pub r#type: String,
    pub interval: String,
    /// `passing`, `warning`, `critical`, or `unknown` before the first result.
    pub status: String,
    pub output: String,
}

/// The fields that a sidecar takes from its service.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct InheritedFieldsEntry {
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    /// Any of `Tags`, `Meta` and `Weights`.
    pub fields: Vec<String>,
}

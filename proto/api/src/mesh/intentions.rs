//! Responses of `/v1/connect/intentions`.

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntentionApiRecord {
    /// Empty for an intention that was written as part of a config entry.
    #[serde(rename = "ID")]
    pub id: String,
    pub source_name: String,
    #[serde(rename = "SourceNS")]
    pub source_namespace: String,
    pub source_peer: String,
    pub destination_name: String,
    #[serde(rename = "DestinationNS")]
    pub destination_namespace: String,
    /// `allow` or `deny`; empty if the intention has permissions for HTTP requests.
    pub action: String,
    pub description: String,
    pub precedence: i64,
}

/// The response of `/v1/connect/intentions/check`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct IntentionCheckResponse {
    pub allowed: bool,
}

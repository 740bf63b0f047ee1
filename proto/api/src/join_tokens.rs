//! Responses of `/v1/operator/join-token` and `/v1/operator/join-tokens`.

use serde::Deserialize;

/// A new join token, including its secret.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct CreatedJoinTokenResponse {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub token: String,
    pub expires_at: String,
    /// Absent if there are no additional namespaces, or if the server is too old to support them.
    pub read_namespaces: Option<Vec<String>>,
    /// False if the server is too old to support Docker hosts.
    pub docker_host: bool,
}

/// A join token in the list.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct JoinTokenEntry {
    #[serde(rename = "ID")]
    pub id: String,
    /// Empty for a group token.
    pub node: String,
    /// Set only for a group token, like `uses` and `max_uses`.
    pub node_prefix: Option<String>,
    pub uses: u32,
    pub max_uses: u32,
    /// `open`, `used` or `expired`.
    pub status: String,
    pub services: Vec<String>,
    pub gateways: Vec<String>,
    pub read_namespaces: Vec<String>,
    pub docker_host: bool,
    pub namespaces: Vec<String>,
    pub created_at: String,
    pub expires_at: String,
}

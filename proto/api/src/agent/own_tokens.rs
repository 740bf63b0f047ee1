//! The response of `/v1/agent/own-tokens`.

use serde::Deserialize;

/// The status of a token that the agent uses.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct OwnTokenEntry {
    /// `agent`, `dns`, `default`, `replication` or `service`.
    #[serde(rename = "Use")]
    pub usage: String,
    /// Catalog key of the service that was registered with the token. Empty unless `usage` is `service`.
    pub service: String,
    /// `valid`, `insufficient`, `gone` or `unknown`.
    pub state: String,
    /// Expiry time in RFC 3339 format. `None` if the token does not expire.
    pub expiration_time: Option<String>,
}

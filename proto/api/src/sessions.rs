//! Responses of `/v1/session/`.

use serde::{Deserialize, Serialize};

/// A session. The response of `/v1/session/create` has only the ID.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SessionEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub node: String,
    /// A duration such as `30s`; empty if the session does not expire.
    #[serde(rename = "TTL")]
    pub ttl: String,
    /// `release` or `delete`.
    pub behavior: String,
    #[serde(rename = "LockDelay")]
    pub lock_delay_nanos: i64,
    pub node_checks: Option<Vec<String>>,
    pub service_checks: Option<Vec<SessionServiceCheck>>,
    pub create_index: u64,
    pub modify_index: u64,
}

/// A service check that a session depends on.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct SessionServiceCheck {
    #[serde(rename = "ID")]
    pub id: String,
    /// Only Consul sends this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
}

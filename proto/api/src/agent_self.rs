//! The response of `/v1/agent/self`.

use std::collections::BTreeMap;

use serde::Deserialize;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentSelfResponse {
    pub config: AgentSelfConfig,
    /// Runtime information by section and name.
    pub stats: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentSelfConfig {
    pub datacenter: String,
    pub node_name: String,
    pub server: bool,
}

//! The state of the proxies in the whole datacenter.

use serde::Deserialize;

/// The response of `/v1/internal/ui/proxies`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterProxiesResponse {
    pub proxies: Vec<ClusterProxyEntry>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterProxyEntry {
    pub node: String,
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    pub listen: String,
    pub version: String,
    pub wanted_index: u64,
    pub applied_index: u64,
    pub upstreams: Vec<ProxyUpstreamEntry>,
    pub problems: Vec<ProxyProblemEntry>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProxyUpstreamEntry {
    pub name: String,
    pub endpoints: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProxyProblemEntry {
    pub reason: String,
    pub detail: String,
}

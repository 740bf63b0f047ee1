//! Proxy status responses, for a single agent and for the whole datacenter.

use serde::Deserialize;

/// A proxy in the response of `/v1/agent/connect/proxies`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentProxyEntry {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    /// The program that runs the proxy, such as `envoy`; empty for the built-in proxy.
    pub carried_by: String,
    /// Absent if the proxy runs inside the agent.
    pub process: Option<ProxyProcessEntry>,
    pub listen: String,
    pub gateway_addresses: Vec<String>,
    /// The index of the newest configuration.
    pub index: u64,
    pub applied_index: Option<u64>,
    pub leaf_expires: String,
    pub upstreams: Vec<ProxyUpstreamEntry>,
    /// Callers that were rejected because they had no valid certificate.
    pub turned_away: Vec<RejectedCallersEntry>,
    pub problems: Vec<ProxyProblemEntry>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ProxyProcessEntry {
    #[serde(rename = "PID")]
    pub pid: u64,
    pub version: String,
    pub uptime_seconds: u64,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct RejectedCallersEntry {
    pub reason: String,
    pub count: u64,
}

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

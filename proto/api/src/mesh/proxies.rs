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
    pub listen: String,
    /// Empty unless the proxy is a gateway.
    pub gateway_addresses: Vec<String>,
    /// The index of the newest configuration.
    pub index: u64,
    pub applied_index: Option<u64>,
    /// Absent if the proxy runs inside the agent.
    pub process: Option<ProxyProcessEntry>,
    pub intentions_known: Option<bool>,
    /// Expiry time of the leaf certificate in RFC 3339 format. Empty if the proxy has no certificate yet, and `None` if
    /// it does not need a certificate.
    pub leaf_expires: Option<String>,
    pub certificates: Vec<GatewayCertificateEntry>,
    pub upstreams: Vec<ProxyUpstreamEntry>,
    /// Callers that were rejected because they had no valid certificate.
    pub turned_away: Vec<RejectedCallersEntry>,
    pub problems: Vec<ProxyProblemEntry>,
}

/// A certificate that a gateway uses for connections outside the mesh. Times are Unix times.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct GatewayCertificateEntry {
    /// The config entry or file that contains the certificate.
    pub source: String,
    pub begins_millis: u64,
    pub expires_millis: u64,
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
    pub wanted_index: u64,
    pub applied_index: u64,
    /// Age of the oldest catalog change that the proxy has not applied.
    pub behind_millis: u64,
    /// Expiry time of the leaf certificate as Unix time. 0 if the proxy has no certificate yet, and `None` if it does
    /// not need a certificate.
    pub leaf_expires_millis: Option<u64>,
    pub version: String,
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
    /// `warning` or `critical`.
    pub severity: String,
}

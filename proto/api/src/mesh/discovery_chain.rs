//! The summary of a discovery chain, as in `/v1/internal/ui/chain/SERVICE` and in plans of config entries.

use serde::Deserialize;

/// A summary of how requests for a service are routed.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct DiscoveryChainSummary {
    pub service: String,
    pub protocol: String,
    /// The routes, in the order in which proxies evaluate them.
    pub routes: Vec<ChainRouteSummary>,
    pub problems: Vec<ChainProblemSummary>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ChainRouteSummary {
    /// Human-readable match conditions, such as `path /api*`.
    pub matches: String,
    /// 0 if the route has no timeout.
    pub timeout_millis: u64,
    pub shares: Vec<ChainShareSummary>,
}

/// A target that receives a percentage of a route's requests.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ChainShareSummary {
    pub percent: Option<f64>,
    pub service: String,
    pub subset: String,
    /// The target instances, each formatted as `NODE/ID`.
    pub instances: Vec<String>,
    pub failover: Vec<String>,
}

/// A setting that proxies cannot apply.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ChainProblemSummary {
    pub detail: String,
}

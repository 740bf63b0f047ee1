//! Service-to-service traffic metrics, for a single agent and for the whole datacenter.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The response of `/v1/agent/connect/edges`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentEdgesResponse {
    /// Length of the period that the counts cover.
    pub window_seconds: f64,
    pub edges: Vec<AgentEdgeEntry>,
}

/// Traffic between two services, as counted by a proxy on the queried agent.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentEdgeEntry {
    /// `inbound` or `outbound`.
    pub direction: String,
    pub source: String,
    pub destination: String,
    pub requests: u64,
    pub requests_per_second: f64,
    pub failures: u64,
    pub retries: u64,
    pub p50_millis: Option<f64>,
    pub p95_millis: Option<f64>,
    pub p99_millis: Option<f64>,
    pub connections_open: i64,
    pub connections_opened: u64,
    pub request_bytes_per_second: f64,
    pub response_bytes_per_second: f64,
    /// Counts by reason id.
    pub reasons: BTreeMap<String, u64>,
}

impl AgentEdgeEntry {
    #[must_use]
    pub fn is_inbound(&self) -> bool {
        self.direction == "inbound"
    }

    /// Returns the source or destination service, whichever runs on the queried agent.
    #[must_use]
    pub fn local_service(&self) -> &str {
        if self.is_inbound() {
            &self.destination
        } else {
            &self.source
        }
    }
}

/// The response of `/v1/internal/ui/traffic`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterTrafficResponse {
    pub calls: Vec<ClusterCallEntry>,
    /// Traffic that gateways received from clients. These requests also appear in `calls`, with the gateway as the
    /// source.
    pub clients: Vec<ClusterCallEntry>,
    /// Start of the first step.
    pub from_millis: u64,
    /// End of the last step, or the time of the response if that step is still in progress.
    pub until_millis: u64,
    pub step_seconds: u64,
    /// Start of the oldest history of any agent. 0 if the response does not come from the history.
    pub retained_since_millis: u64,
    /// For each step, whether any agent recorded traffic or its absence.
    pub covered: Vec<bool>,
    /// The traffic that the selected service received in each step.
    pub received: Vec<ReceivedStepEntry>,
}

/// The traffic that a service received in one step.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ReceivedStepEntry {
    pub requests: u64,
    pub failures: u64,
    pub refusals: u64,
    pub client_errors: u64,
    pub p50_millis: Option<f64>,
    pub p99_millis: Option<f64>,
}

/// The traffic between two services in the whole datacenter.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ClusterCallEntry {
    pub source: String,
    pub destination: String,
    /// Number of requests, or of connections if the destination does not use HTTP.
    pub requests: u64,
    pub failures: u64,
    /// Number of requests denied by an intention.
    pub refusals: u64,
    #[serde(rename = "UsesHTTP")]
    pub uses_http: bool,
    /// Time of the last successful request. 0 for plain TCP connections and for callers without a weft proxy.
    pub last_success_millis: u64,
    pub per_second: f64,
    pub p50_millis: f64,
    pub p95_millis: f64,
    pub p99_millis: f64,
    pub retries: u64,
    pub bytes_per_second: f64,
    /// Counts by reason id.
    pub reasons: BTreeMap<String, u64>,
    /// Number of requests, failures and refusals in each step, oldest first.
    pub series: Vec<[u64; 3]>,
}

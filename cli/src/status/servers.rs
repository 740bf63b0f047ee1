//! Leader and quorum status for `weft status`.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::{Deserialize, Serialize};

use crate::client::AgentHttpClient;
use crate::failure::CliFailure;

/// The state of the Raft quorum.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct QuorumStatus {
    pub(super) voters: usize,
    pub(super) healthy_voters: usize,
    /// Number of healthy voters required to elect a leader and commit a write.
    pub(super) required_voters: usize,
    /// Number of additional servers that can fail without losing quorum.
    pub(super) failure_tolerance: usize,
    pub(super) unhealthy_servers: Vec<String>,
    #[serde(skip)]
    pub(super) leader_name: Option<String>,
}

/// The response of `/v1/operator/autopilot/health`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct QuorumHealthResponse {
    servers: Vec<QuorumServerEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct QuorumServerEntry {
    name: String,
    leader: bool,
    voter: bool,
    healthy: bool,
}

impl QuorumStatus {
    /// Fetches the quorum status. Requires a leader, because only the leader tracks server health.
    pub(super) async fn read(client: &AgentHttpClient) -> Result<Self, CliFailure> {
        let path = "/v1/operator/autopilot/health";
        let response = client.send(Method::GET, path, &[], Bytes::new()).await?;
        // The endpoint returns 429 with a normal response body if a server is unhealthy.
        if !response.status.is_success() && response.status != StatusCode::TOO_MANY_REQUESTS {
            return Err(response.failure_of_status());
        }
        Ok(Self::of(
            &response.decode::<QuorumHealthResponse>()?.servers,
        ))
    }

    fn of(servers: &[QuorumServerEntry]) -> Self {
        let voters = servers.iter().filter(|server| server.voter).count();
        let healthy_voters = servers
            .iter()
            .filter(|server| server.voter && server.healthy)
            .count();
        let required_voters = voters / 2 + 1;
        let unhealthy = servers.iter().filter(|server| !server.healthy);
        Self {
            voters,
            healthy_voters,
            required_voters,
            failure_tolerance: healthy_voters.saturating_sub(required_voters),
            unhealthy_servers: unhealthy.map(|server| server.name.clone()).collect(),
            leader_name: servers
                .iter()
                .find(|server| server.leader)
                .map(|server| server.name.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failure_tolerance_counts_only_healthy_voters() {
        let server = |name: &str, voter: bool, healthy: bool| json!({"Name": name, "Voter": voter, "Healthy": healthy, "Leader": name == "s1"});
        let servers = json!([
            server("s1", true, true),
            server("s2", true, true),
            server("s3", true, false),
            server("r1", false, true)
        ]);
        let quorum = QuorumStatus::of(&weft_api::decode::<Vec<_>>(&servers).unwrap());
        assert_eq!(
            (
                quorum.healthy_voters,
                quorum.voters,
                quorum.required_voters,
                quorum.failure_tolerance
            ),
            (2, 3, 2, 0)
        );
        assert_eq!(quorum.unhealthy_servers, ["s3"]);
        assert_eq!(quorum.leader_name.as_deref(), Some("s1"));
    }
}

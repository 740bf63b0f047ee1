//! The leader and the quorum of the servers.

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
    /// The number of healthy voters that elect a leader and commit a write.
    pub(super) required_voters: usize,
    /// The number of further servers that can fail.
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
    /// Only a leader knows the health of the servers.
    pub(super) async fn read(client: &AgentHttpClient) -> Result<Self, CliFailure> {
        let path = "/v1/operator/autopilot/health";
        let response = client.send(Method::GET, path, &[], Bytes::new()).await?;
        // Status 429 reports an unhealthy server, and has the same body.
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
    fn read_replicas_and_unhealthy_voters_add_no_failure_tolerance() {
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

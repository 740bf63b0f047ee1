//! Fetches the nodes and services of a datacenter with their health. Used by `weft status`, `weft nodes` and `weft
//! services list`.

mod nodes;
mod services;

use bytes::Bytes;
use http::{Method, StatusCode};
use weft_api::health::NodeHealthEntry;
use weft_proto::service_name::WILDCARD;

pub(crate) use self::nodes::{NodeCondition, NodeSummary, summarize_nodes};
pub(crate) use self::services::{ServiceCondition, ServiceOverview, summarize_services};
use crate::client::AgentHttpClient;
use crate::failure::CliFailure;
use crate::output::note;

const PATH: &str = "/v1/internal/ui/nodes";

pub(crate) struct ClusterInventory {
    pub(crate) nodes: Vec<NodeHealthEntry>,
    /// True if ACLs may have filtered out nodes or services.
    pub(crate) is_filtered: bool,
    /// True if the response came from a server that has no leader. Health status may be stale, because only the leader
    /// updates it.
    pub(crate) is_outdated: bool,
}

impl ClusterInventory {
    /// Reads the services of the client's namespace, or of all namespaces if none was selected.
    pub(crate) async fn read(client: &AgentHttpClient) -> Result<Self, CliFailure> {
        let mut response = in_listed_namespaces(client)
            .send(Method::GET, PATH, &[], Bytes::new())
            .await?;
        // Older agents and Consul have only `default`, and reject the parameter.
        if response.status == StatusCode::BAD_REQUEST && !client.has_explicit_namespace() {
            response = client.send(Method::GET, PATH, &[], Bytes::new()).await?;
        }
        if !response.status.is_success() {
            return Err(response.failure_of_status());
        }
        Ok(Self {
            nodes: response.decode()?,
            is_outdated: response
                .headers
                .get("x-consul-knownleader")
                .is_some_and(|known| known == "false"),
            is_filtered: response.is_filtered_by_acls() || response.may_be_hidden_without_token(),
        })
    }

    /// Returns a notice that explains an empty list of proxies or calls, if ACLs may hide services from the client's
    /// token.
    pub(crate) async fn hidden_services_notice(client: &AgentHttpClient) -> Option<String> {
        let is_filtered = Self::read(client)
            .await
            .is_ok_and(|inventory| inventory.is_filtered);
        is_filtered.then(|| {
            "the result may be empty because of ACLs; set WEFT_HTTP_TOKEN or -token-file to a \
             token that may read the services"
                .to_owned()
        })
    }

    /// Prints a note to standard error if the listing is incomplete or stale. Empty listings are explained by
    /// [`crate::with_client`].
    pub(crate) fn note_limitations(&self) {
        if self.is_outdated {
            note!(
                "note: the cluster has no leader, so this is the last known state; `weft members` shows which agents are alive"
            );
        }
        if self.is_filtered && !self.nodes.is_empty() {
            note!("note: ACLs may hide some nodes or services from this token");
        }
    }
}

/// Returns a client for the selected namespace, or for all namespaces if no namespace was selected.
pub(crate) fn in_listed_namespaces(client: &AgentHttpClient) -> AgentHttpClient {
    if client.has_explicit_namespace() {
        client.clone()
    } else {
        client.in_namespace(WILDCARD)
    }
}

/// Returns three test nodes: a server, a healthy client with `web` and a failing `db`, and a failed client with another
/// `web`.
#[cfg(test)]
pub(crate) fn sample_nodes() -> Vec<NodeHealthEntry> {
    use serde_json::json;

    let agent = |status: &str| json!({"CheckID": "serfHealth", "Name": "Serf Health Status", "Status": status});
    let web = json!({"ID": "web-1", "Service": "web", "Port": 80, "Tags": ["v1"]});
    let sidecar = |name: &str, id: &str| {
        json!({"Kind": "connect-proxy", "ID": format!("{id}-sidecar-proxy"), "Service": format!("{name}-sidecar-proxy"),
            "Proxy": {"DestinationServiceName": name, "DestinationServiceID": id}})
    };
    let db = json!({"ID": "db", "Service": "db", "Namespace": "shop", "Address": "10.0.1.1", "Port": 5432});
    let db_check = json!({"CheckID": "tcp", "Name": "TCP", "Status": "critical", "ServiceID": "db", "Namespace": "shop",
        "Output": "connection refused\nsecond line"});
    weft_api::decode(&json!([
        {"ID": "1", "Node": "s1", "Address": "10.0.0.1", "Services": [{"ID": "consul", "Service": "consul", "Port": 8300}],
         "Checks": [agent("passing")]},
        {"ID": "2", "Node": "vm1", "Address": "10.0.0.2", "Services": [web, sidecar("web", "web-1"), db, sidecar("job", "job")],
         "Checks": [agent("passing"), db_check]},
        {"ID": "3", "Node": "vm2", "Address": "10.0.0.3", "Services": [web], "Checks": [agent("critical")]},
    ]))
    .unwrap()
}

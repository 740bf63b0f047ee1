//! Collects the reports of all agents and tracks which reports are missing.
//!
//! Waits briefly for the first reports, and writes the `Nodes` and `Unreachable` fields of each response. The content
//! of the reports is interpreted by the individual handlers.

use std::collections::BTreeMap;
use std::time::Duration;

use http::StatusCode;
use weft_catalog::ReadTrace;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::mesh::CONNECT_PROXY;
use weft_cluster::{ClusterObserver, SerfMemberStatus};
use weft_proto::json::JsonWriter;
use weft_proto::v1;

use super::visibility::hide_paths;
use super::{HIDDEN, node_name};
use crate::request::call::ApiCall;
use crate::request::error::ApiError;

/// Interval between polls of the servers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time to wait for the agents to read their history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(8);

/// Selects the nodes that must report for a response to be complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedNodes {
    /// Nodes with an agent that runs a registered sidecar.
    WithProxies,
    /// All nodes with a live agent.
    WithAgents,
    /// Both kinds of nodes. A node can have a history even if it no longer has a proxy.
    HistoryHolders,
}

/// Agent reports collected for a single API response.
#[derive(Debug)]
pub(crate) struct ApiObservations {
    pub(crate) reply: v1::ObserveReply,
    /// Name of each expected node, and whether the node has reported. Excludes nodes that the caller may not read.
    nodes: Vec<(String, bool)>,
    unreachable: Vec<(String, String)>,
    /// Nodes that are still running their diagnostics.
    pub(crate) pending: Vec<String>,
}

/// Returns the cluster observer, which provides the reports of all agents.
///
/// Returns an error if this agent is not a server.
pub(crate) fn observer(call: &ApiCall) -> Result<&dyn ClusterObserver, ApiError> {
    call.api.deps.observer.as_deref().ok_or_else(|| {
        let text = "this agent is not a server, and cannot collect observations from other agents";
        let status = StatusCode::SERVICE_UNAVAILABLE;
        ApiError::new(status, "observation.unavailable", text)
    })
}

/// Collects agent reports. If the agents have only just started reporting, waits briefly for the missing reports.
///
/// Returns an error if this agent is not a server.
pub(crate) async fn observe(
    call: &ApiCall,
    request: v1::ObserveRequest,
    expected: ExpectedNodes,
) -> Result<ApiObservations, ApiError> {
    let api = &call.api;
    let observer = observer(call)?;
    let expected = expected_nodes(call, expected);
    let give_up_at = api.observed.note_request(api.deps.clock.monotonic());
    let history_until = api.deps.clock.monotonic() + HISTORY_TIMEOUT;
    loop {
        let mut found = observer.observe(request.clone()).await;
        hide_paths(call, &mut found.reply);
        let current = found
            .reply
            .reports
            .iter()
            .filter(|report| weft_explain::is_current(report, found.reply.now_millis));
        let current: BTreeMap<String, &v1::NodeReport> = current
            .map(|report| (report.node_name.to_ascii_lowercase(), report))
            .collect();
        let lacks_history =
            |report: &v1::NodeReport| request.history.is_some() && report.history.is_none();
        let has_reported = |node: &str| {
            current
                .get(&node.to_ascii_lowercase())
                .is_some_and(|report| !lacks_history(report))
        };
        let now = api.deps.clock.monotonic();
        let awaits_report =
            now < give_up_at && expected.keys().any(|node| !current.contains_key(node));
        let awaits_history = now < history_until
            && current
                .values()
                .any(|report| report.keeps_history && lacks_history(report));
        if !awaits_report && !awaits_history {
            let visible = expected.into_values().filter(|node| {
                let guard = &call.guard;
                guard.allows(AclResource::Node, node.as_bytes(), AclAccess::Read)
            });
            let nodes = visible.map(|node| {
                let reported = has_reported(&node);
                (node, reported)
            });
            let nodes = nodes.collect();
            return Ok(ApiObservations {
                nodes,
                reply: found.reply,
                unreachable: found.unreachable,
                pending: Vec::new(),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the names of the expected nodes, keyed by lowercased name.
fn expected_nodes(call: &ApiCall, expected: ExpectedNodes) -> BTreeMap<String, String> {
    let deps = &call.api.deps;
    let by_name = |name: &str| (name.to_ascii_lowercase(), name.to_owned());
    match expected {
        ExpectedNodes::WithProxies => {
            let state = deps.backend.state();
            let trace = ReadTrace::off();
            let instances = state.read(&trace).all_instances().rows;
            let proxies = instances
                .iter()
                .filter(|row| row.service.kind == CONNECT_PROXY);
            proxies
                .map(|row| by_name(weft_mesh::agent_node(row.node)))
                .collect()
        }
        ExpectedNodes::HistoryHolders => {
            let kinds = [ExpectedNodes::WithProxies, ExpectedNodes::WithAgents];
            kinds
                .into_iter()
                .flat_map(|kind| expected_nodes(call, kind))
                .collect()
        }
        ExpectedNodes::WithAgents => {
            let members = deps.membership.members();
            let alive = members
                .iter()
                .filter(|member| member.status == SerfMemberStatus::Alive);
            alive.map(|member| by_name(&member.name)).collect()
        }
    }
}

impl ApiObservations {
    /// Writes the `Nodes` and `Unreachable` fields, which indicate how complete the response is.
    pub(crate) fn write_coverage(&self, json: &mut JsonWriter, call: &ApiCall) {
        let reported = self.nodes.iter().filter(|(_, reported)| *reported).count();
        let missing = self.nodes.iter().filter(|(_, reported)| !reported);
        json.key("Nodes").object(|json| {
            json.key("Expected").number(self.nodes.len() as u64);
            json.key("Reported").number(reported as u64);
            json.key("Missing").strings(missing.map(|(node, _)| node));
            if !self.pending.is_empty() {
                json.key("Pending").strings(&self.pending);
            }
        });
        json.key("Unreachable")
            .list(&self.unreachable, |json, (server, error)| {
                let name = node_name(call, server);
                json.object(|json| {
                    json.key("Server").string(name);
                    // Hide the error message too, because it may contain the server's name and address.
                    let error = if name == HIDDEN { "" } else { error };
                    json.key("Error").string(error);
                });
            });
    }
}

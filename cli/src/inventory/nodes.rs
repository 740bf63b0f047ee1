//! Determines the role and the health of each node.

use std::collections::BTreeMap;

use serde::Serialize;
use weft_api::agent::members::GossipMemberEntry;
use weft_api::health::NodeHealthEntry;

use super::services::{ServiceCondition, describe_check, summarize_services};

/// The check that fails when gossip finds the node's agent unreachable.
const AGENT_CHECK: &str = "serfHealth";
const MAINTENANCE_CHECK: &str = "_node_maintenance";
/// The service that every server registers.
const SERVER_SERVICE: &str = "consul";

/// Key of the metadata that marks the node of an agentless sidecar.
const SIDECAR_META: &str = "weft-sidecar";

/// Health of a node, ordered from best to worst. Service checks are not considered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeCondition {
    Healthy,
    /// The node has neither an agent nor a check.
    Unchecked,
    Warning,
    Maintenance,
    Critical,
    /// The node's agent is unreachable.
    Failed,
}

impl NodeCondition {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Unchecked => "unchecked",
            Self::Warning => "warning",
            Self::Maintenance => "maintenance",
            Self::Critical => "critical",
            Self::Failed => "failed",
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NodeSummary {
    pub(crate) name: String,
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) address: String,
    /// `server`, `client`, `sidecar`, or `external` for a node without an agent.
    pub(crate) role: &'static str,
    pub(crate) status: NodeCondition,
    /// Name and output of the worst check, or `None` if all checks pass.
    pub(crate) problem: Option<String>,
    /// The node's weft version. `None` for nodes outside the queried agent's gossip pool.
    pub(crate) version: Option<String>,
    pub(crate) healthy_instances: usize,
    pub(crate) total_instances: usize,
    pub(crate) services: Vec<String>,
    pub(crate) meta: BTreeMap<String, String>,
}

/// Summarizes the nodes, sorted by name.
pub(crate) fn summarize_nodes(
    nodes: &[NodeHealthEntry],
    members: &[GossipMemberEntry],
) -> Vec<NodeSummary> {
    // Match members by node ID, because a node in another datacenter may have the same name as a local member.
    let versions: BTreeMap<&str, &str> = members
        .iter()
        .filter_map(|member| Some((member.tag("id"), member.weft_version()?)))
        .collect();
    let mut summaries: Vec<NodeSummary> = nodes
        .iter()
        .map(|node| summarize_node(node, versions.get(node.node.id.as_str()).copied()))
        .collect();
    summaries.sort_by(|a, b| a.name.cmp(&b.name));
    summaries
}

fn summarize_node(node: &NodeHealthEntry, version: Option<&str>) -> NodeSummary {
    let checks = node
        .checks
        .iter()
        .filter(|check| check.service_id.is_empty());
    let conditions = checks.clone().map(|check| {
        let condition = match (ServiceCondition::of_check(check), check.check_id.as_str()) {
            (ServiceCondition::Healthy, _) => NodeCondition::Healthy,
            (ServiceCondition::Warning, _) => NodeCondition::Warning,
            (_, AGENT_CHECK) => NodeCondition::Failed,
            (_, MAINTENANCE_CHECK) => NodeCondition::Maintenance,
            _ => NodeCondition::Critical,
        };
        (condition, check)
    });
    let worst = conditions.max_by_key(|(condition, _)| *condition);
    let services = summarize_services(std::slice::from_ref(node), false);
    let role = if services
        .iter()
        .any(|service| service.name == SERVER_SERVICE)
    {
        "server"
    } else if checks.clone().any(|check| check.check_id == AGENT_CHECK) {
        "client"
    } else if node.node.meta.contains_key(SIDECAR_META) {
        "sidecar"
    } else {
        "external"
    };
    // The node of a sidecar needs no check, because the node exists only while the sidecar renews its lease.
    let without_checks = match role {
        "sidecar" => NodeCondition::Healthy,
        _ => NodeCondition::Unchecked,
    };
    NodeSummary {
        name: node.node.node.clone(),
        id: node.node.id.clone(),
        address: node.node.address.clone(),
        role,
        status: worst.map_or(without_checks, |(condition, _)| condition),
        problem: worst
            .filter(|(condition, _)| *condition != NodeCondition::Healthy)
            .map(|(_, check)| describe_check(check)),
        version: version.map(str::to_owned),
        healthy_instances: services
            .iter()
            .map(|service| service.healthy_instances)
            .sum(),
        total_instances: services.iter().map(|service| service.total_instances).sum(),
        services: services.into_iter().map(|service| service.name).collect(),
        meta: node.node.meta.clone(),
    }
}

#[cfg(test)]
mod tests {
    use weft_api::health::HealthCheckEntry;

    use super::*;
    use crate::inventory::sample_nodes;

    #[test]
    fn node_status_ignores_service_checks() {
        let nodes = summarize_nodes(&sample_nodes(), &[]);
        let found: Vec<_> = nodes
            .iter()
            .map(|node| {
                (
                    node.role,
                    node.status.name(),
                    node.healthy_instances,
                    node.total_instances,
                )
            })
            .collect();
        assert_eq!(
            found,
            [
                ("server", "healthy", 1, 1),
                ("client", "healthy", 2, 3),
                ("client", "failed", 0, 1)
            ]
        );
    }

    #[test]
    fn node_without_checks_is_not_reported_as_healthy() {
        let external = summarize_node(&NodeHealthEntry::default(), None);
        assert_eq!(
            (external.role, external.status),
            ("external", NodeCondition::Unchecked)
        );
    }

    #[test]
    fn maintenance_status_includes_reason() {
        let mut node = sample_nodes().remove(0);
        node.checks.push(HealthCheckEntry {
            check_id: MAINTENANCE_CHECK.to_owned(),
            name: "Node Maintenance Mode".to_owned(),
            status: "critical".to_owned(),
            notes: "new kernel".to_owned(),
            ..HealthCheckEntry::default()
        });
        let node = summarize_node(&node, None);
        assert_eq!(node.status, NodeCondition::Maintenance);
        assert_eq!(
            node.problem.as_deref(),
            Some("Node Maintenance Mode: new kernel")
        );
    }
}

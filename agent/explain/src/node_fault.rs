//! Diagnoses why a node is unreachable from other nodes.
//!
//! Never claims that an agent has stopped, because other nodes cannot distinguish a stopped agent from a network fault.

use crate::facts::ClusterFacts;
use crate::fault::InstanceFault;
use crate::remedy::on_node;

const NODE_FAILED: &str = "instance.node_failed";

/// Diagnoses a node that gossip has marked as failed.
pub(crate) fn of_failed_node(facts: &ClusterFacts<'_>, node: &str) -> InstanceFault {
    if let Some(fault) = lost_address(facts, node).or_else(|| other_gossip_key(facts, node)) {
        return fault;
    }
    let failure = facts
        .changes
        .iter()
        .find(|change| change.is_node_check && change.node == node);
    // Ignore reports that predate the failure, because the last report of an agent that just exited still counts as
    // current.
    let report = facts
        .report(node)
        .filter(|report| failure.is_none_or(|change| change.at_millis < report.server_time_millis));
    let Some(report) = report else {
        let text = format!(
            "{node} is unreachable: its agent does not respond to other agents and does not report to the servers"
        );
        let remedy = format!(
            "{}: shows whether the agent runs and what it can reach",
            on_node("weft check", node)
        );
        return InstanceFault::new(NODE_FAILED, text, remedy);
    };
    let address = facts
        .reader
        .node(node)
        .rows
        .map_or("", |node| &node.address);
    let text = format!(
        "the agent on {node} is running and reports to the servers, but other agents cannot reach it at its advertised address {address}"
    );
    match report
        .findings
        .iter()
        .find(|finding| finding.status == "critical")
    {
        // Omit the finding's detail, which may mention services that the user may not read.
        Some(finding) => InstanceFault::new(
            NODE_FAILED,
            format!(
                "{text}. Its check {} fails: {:?}",
                finding.id, finding.condition
            ),
            on_node(format!("weft check -only={}", finding.id), node),
        ),
        None => InstanceFault::new(
            NODE_FAILED,
            text,
            format!(
                "check that {node} has the address {address}, and that firewalls allow TCP and UDP to its gossip port"
            ),
        ),
    }
}

/// Returns a fault if the agent reports that its advertised address is no longer assigned to its host.
pub(crate) fn lost_address(facts: &ClusterFacts<'_>, node: &str) -> Option<InstanceFault> {
    let report = facts.report(node).filter(|_| (facts.shows_node)(node))?;
    let finding = report
        .findings
        .iter()
        .find(|finding| finding.id == "agent.address")?;
    let text = format!("{node} is unreachable: {}", finding.detail);
    Some(InstanceFault::new(
        NODE_FAILED,
        text,
        on_node(&finding.hint, node),
    ))
}

/// Returns a fault if a server has received gossip from `node` that it cannot decrypt.
pub(crate) fn other_gossip_key(facts: &ClusterFacts<'_>, node: &str) -> Option<InstanceFault> {
    let (_, finding) = facts.findings("gossip.other_keys").find(|(_, finding)| {
        finding
            .subject
            .as_ref()
            .is_some_and(|subject| subject.name == node)
    })?;
    let text = format!("{node} cannot join the cluster, because its gossip key differs");
    Some(InstanceFault::new(NODE_FAILED, text, finding.hint.clone()))
}

//! All checks of a running agent, by group.

use std::collections::BTreeSet;

use super::facts::{AgentCheck, CheckScope};
use super::{
    access, agent, certificates, dns, entries, gossip, locks, mesh, mesh_proxies, other_agents,
    servers, services, traffic, views,
};
use crate::gossip::MEMBERSHIP;

/// A set of checks that are displayed under the same heading.
pub(crate) struct CheckGroup {
    pub(crate) heading: &'static str,
    pub(crate) scope: CheckScope,
    pub(crate) checks: &'static [AgentCheck],
}

const fn group(
    heading: &'static str,
    scope: CheckScope,
    checks: &'static [AgentCheck],
) -> CheckGroup {
    CheckGroup {
        heading,
        scope,
        checks,
    }
}

const THE_AGENT: &str = "The agent";
const SERVERS: &str = "Servers";
const CERTIFICATES: &str = "Certificates";
const ACCESS: &str = "Access control";
const DNS: &str = "DNS";
const PROXIES: &str = "Proxies";

/// All check groups in output order. Adjacent groups with the same heading are displayed as one group.
pub(crate) static GROUPS: &[CheckGroup] = &[
    group(THE_AGENT, CheckScope::Command, agent::COMMAND_CHECKS),
    group(THE_AGENT, CheckScope::Agent, agent::CHECKS),
    group(THE_AGENT, CheckScope::Agent, agent::limits::CHECKS),
    group(THE_AGENT, CheckScope::Agent, crate::containers::CHECKS),
    group(SERVERS, CheckScope::Cluster, servers::CLUSTER_CHECKS),
    group(SERVERS, CheckScope::Agent, servers::CHECKS),
    group(MEMBERSHIP, CheckScope::Cluster, gossip::CLUSTER_CHECKS),
    group(MEMBERSHIP, CheckScope::Agent, gossip::CHECKS),
    group(
        CERTIFICATES,
        CheckScope::Cluster,
        certificates::CLUSTER_CHECKS,
    ),
    group(CERTIFICATES, CheckScope::Agent, certificates::CHECKS),
    group(ACCESS, CheckScope::Cluster, access::CLUSTER_CHECKS),
    group(ACCESS, CheckScope::Command, access::namespaces::CHECKS),
    group(ACCESS, CheckScope::Agent, access::CHECKS),
    group(ACCESS, CheckScope::Agent, crate::own_tokens::CHECKS),
    group(DNS, CheckScope::Agent, dns::CHECKS),
    group("Cached catalog views", CheckScope::Agent, views::CHECKS),
    group(PROXIES, CheckScope::Agent, mesh::CHECKS),
    group(PROXIES, CheckScope::Cluster, mesh::CLUSTER_CHECKS),
    group(PROXIES, CheckScope::Command, mesh::COMMAND_CHECKS),
    group("Services", CheckScope::Cluster, services::CLUSTER_CHECKS),
    group(
        "Services",
        CheckScope::Mesh,
        traffic::gone_services::MESH_CHECKS,
    ),
    group(
        "Services",
        CheckScope::Command,
        crate::containers::COMMAND_CHECKS,
    ),
    group("Locks", CheckScope::Cluster, locks::CLUSTER_CHECKS),
    group(
        "Settings of the mesh",
        CheckScope::Cluster,
        entries::CLUSTER_CHECKS,
    ),
    group(
        "Calls of the last minute",
        CheckScope::Mesh,
        traffic::FAILURE_CHECKS,
    ),
    group(
        "Traffic compared with before",
        CheckScope::Mesh,
        traffic::COMPARISON_CHECKS,
    ),
    group(
        "Proxies of all machines",
        CheckScope::Mesh,
        mesh_proxies::MESH_CHECKS,
    ),
    group("Other agents", CheckScope::Mesh, other_agents::MESH_CHECKS),
    group(
        "Other agents",
        CheckScope::Command,
        other_agents::COMMAND_CHECKS,
    ),
];

/// Returns the IDs of the checks that every agent runs for its own machine.
pub(crate) fn machine_checks() -> BTreeSet<&'static str> {
    let groups = GROUPS
        .iter()
        .filter(|group| group.scope == CheckScope::Agent);
    groups
        .flat_map(|group| group.checks)
        .map(|check| check.id)
        .collect()
}

/// Static description of a check, available without running the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckDescription {
    /// Heading of the group that the check belongs to.
    pub group: &'static str,
    pub id: &'static str,
    pub condition: &'static str,
    pub hint: &'static str,
}

/// Returns the descriptions of all checks for a running agent, in output order.
pub fn check_descriptions() -> impl Iterator<Item = CheckDescription> {
    GROUPS.iter().flat_map(|group| {
        let checks = group.checks.iter();
        checks.map(move |check| CheckDescription {
            group: group.heading,
            id: check.id,
            condition: check.condition,
            hint: check.hint,
        })
    })
}

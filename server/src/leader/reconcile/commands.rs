//! Pure functions that compare gossip members with the catalog, and return the commands that bring the catalog in sync.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::{CatalogState, NODE_REPLACEMENT_MIN_VERSION, ReadTrace};
use weft_cluster::member_tags;
use weft_gossip::{GossipMember, GossipMemberStatus};
use weft_proto::compact_map::CompactMap;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::membership::tags;

/// Maximum expected delay in detecting a replaced machine. If the new agent reports an earlier start time, its clock is
/// assumed to be wrong.
const REPLACEMENT_NOTICED_WITHIN: Duration = Duration::from_mins(10);

pub(super) const SERF_CHECK_ID: &str = "serfHealth";
const SERF_CHECK_NAME: &str = "Serf Health Status";
const ALIVE_OUTPUT: &str = "Agent alive and reachable";
const FAILED_OUTPUT: &str = "Agent not live or unreachable";
pub(super) const SERVER_SERVICE: &str = "consul";

/// The current time on both the wall clock and the cluster clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    /// This server's wall-clock time, for comparison with the start times that agents report.
    pub(crate) wall: UnixMillis,
    /// Cluster time, which is used for session timestamps.
    pub(crate) cluster: UnixMillis,
}

/// Returns the commands that bring the catalog in sync with the gossip pool.
pub(crate) fn reconcile_commands(
    members: &[Arc<GossipMember>],
    state: &CatalogState,
    datacenter: &str,
    now: ClockReading,
    unseen_is_dead: bool,
) -> Vec<Command> {
    let is_ours = |member: &&Arc<GossipMember>| {
        !member.is_foreign_to(state.cluster_id()) && !state.is_revoked(&member.name, None)
    };
    let members: &[_] = &members.iter().filter(is_ours).cloned().collect::<Vec<_>>();
    let mut commands = Vec::new();
    for member in members.iter().filter(|m| {
        m.tags
            .get(tags::DATACENTER)
            .is_none_or(|dc| dc == datacenter)
    }) {
        if member.status == GossipMemberStatus::Alive {
            commands.extend(replace_node(member, state, datacenter, now));
        }
        let command = match member.status {
            // Do not mark a booting node as alive yet, because its check results in the catalog predate the reboot.
            GossipMemberStatus::Alive
                if member.tags.contains_key(member_tags::BOOTING)
                    && serf_status(state, &member.name).is_some() =>
            {
                None
            }
            GossipMemberStatus::Alive => register_alive(member, state, datacenter),
            GossipMemberStatus::Failed => mark_failed(&member.name, state),
            GossipMemberStatus::Left => deregister_left(member, state),
            GossipMemberStatus::Leaving => None,
        };
        commands.extend(command);
    }
    if unseen_is_dead {
        commands.extend(mark_unseen_nodes_critical(members, state));
    }
    commands
}

/// Handles a replaced machine, which has the same node name in gossip as in the catalog but a different node id.
/// Removes the old node's registrations, and keeps the sessions created since the new agent started.
fn replace_node(
    member: &GossipMember,
    state: &CatalogState,
    datacenter: &str,
    now: ClockReading,
) -> Option<Command> {
    let trace = ReadTrace::off();
    let node = state.read(&trace).node(&member.name).rows?;
    if node.id.is_empty() || node.id.eq_ignore_ascii_case(&member.id) {
        return None;
    }
    tracing::warn!(node.name = %node.name, node.old_id = %node.id, node.new_id = %member.id, node.old_addr = %node.address, node.new_addr = %member.address, "node was replaced by another machine with its name");
    if state.cluster_version() < NODE_REPLACEMENT_MIN_VERSION {
        return Some(remove(node));
    }
    let successor = v1::Node {
        modify_index: last_old_session_index(member, state, now).max(node.modify_index),
        ..node_of(member, datacenter)
    };
    let check = serf_check(&member.name, "passing", ALIVE_OUTPUT);
    Some(register(successor, None, check, false))
}

/// Returns the catalog index that separates the node's sessions created before its agent started from newer sessions.
fn last_old_session_index(member: &GossipMember, state: &CatalogState, now: ClockReading) -> u64 {
    // The incarnation number is the agent's start time.
    let up = now.wall.get().saturating_sub(member.incarnation);
    let last = state.index().get();
    if u128::from(up) > REPLACEMENT_NOTICED_WITHIN.as_millis() {
        return last;
    }
    let started = now.cluster.get().saturating_sub(up);
    let trace = ReadTrace::off();
    let sessions = state.read(&trace).sessions_of_node(&member.name).rows;
    // `renewed_at_millis` is the creation time only if the session was never renewed.
    let first_new = sessions
        .iter()
        .filter(|session| session.renewal_epoch == 1 && session.renewed_at_millis > started)
        .map(|session| session.create_index)
        .min();
    first_new.map_or(last, |index| index - 1)
}

fn node_of(member: &GossipMember, datacenter: &str) -> v1::Node {
    v1::Node {
        id: member.id.clone(),
        name: member.name.clone(),
        address: member.address.to_string(),
        datacenter: datacenter.to_owned(),
        ..v1::Node::default()
    }
}

pub(super) fn remove(node: &v1::Node) -> Command {
    Command::Deregister(v1::Deregister {
        node: node.name.clone(),
        expect_node_id: node.id.clone(),
        expect_modify_index: node.modify_index,
        ..v1::Deregister::default()
    })
}

fn register_alive(
    member: &GossipMember,
    state: &CatalogState,
    datacenter: &str,
) -> Option<Command> {
    let trace = ReadTrace::off();
    let read = state.read(&trace);
    let known = read
        .node(&member.name)
        .rows
        .filter(|node| node.id.is_empty() || node.id.eq_ignore_ascii_case(&member.id));
    let node_agrees = known.is_some_and(|n| {
        n.id == member.id
            && n.name == member.name
            && n.address == member.address.to_string()
            && n.datacenter == datacenter
    });
    let service = server_service(member);
    let service_agrees = service.as_ref().is_none_or(|wanted| {
        read.node_services(&member.name)
            .rows
            .iter()
            .any(|s| s.id == wanted.id && s.port == wanted.port && s.meta == wanted.meta)
    });
    if node_agrees
        && service_agrees
        && serf_status(state, &member.name).as_deref() == Some("passing")
    {
        return None;
    }
    let wanted = v1::Node {
        // The agent sets the tagged addresses and metadata, so preserve the existing values.
        tagged_addresses: known.map_or_else(CompactMap::new, |n| n.tagged_addresses.clone()),
        meta: known.map_or_else(CompactMap::new, |n| n.meta.clone()),
        ..node_of(member, datacenter)
    };
    // The agent may register the node between this read and the write. Do not overwrite that registration unless the
    // node must change.
    let keep_node = known.is_none() || node_agrees;
    Some(register(
        wanted,
        service,
        serf_check(&member.name, "passing", ALIVE_OUTPUT),
        keep_node,
    ))
}

fn mark_failed(name: &str, state: &CatalogState) -> Option<Command> {
    let trace = ReadTrace::off();
    let node = state.read(&trace).node(name).rows?;
    if serf_status(state, name).as_deref() == Some("critical") {
        return None;
    }
    Some(register(
        (**node).clone(),
        None,
        serf_check(name, "critical", FAILED_OUTPUT),
        true,
    ))
}

fn deregister_left(member: &GossipMember, state: &CatalogState) -> Option<Command> {
    let trace = ReadTrace::off();
    let node = state.read(&trace).node(&member.name).rows?;
    // Compare node ids, because another machine may have taken over the node name since.
    (node.id == member.id).then(|| remove(node))
}

/// Deregisters the nodes of members that gossip has pruned or dropped after a long outage. `members` are the current
/// members. Nodes without a gossip check are kept, because they were re-registered through the API.
pub(crate) fn deregister_removed(
    removed: &[Arc<GossipMember>],
    members: &[Arc<GossipMember>],
    state: &CatalogState,
) -> Vec<Command> {
    let trace = ReadTrace::off();
    let current: HashSet<&str> = members.iter().map(|member| member.id.as_str()).collect();
    let gone = removed
        .iter()
        .filter(|gone| !current.contains(gone.id.as_str()));
    let nodes = gone.filter_map(|gone| {
        let node = state.read(&trace).node(&gone.name).rows?;
        let is_same = node.id.eq_ignore_ascii_case(&gone.id);
        (is_same && serf_status(state, &node.name).is_some()).then_some(node)
    });
    nodes.map(|node| remove(node)).collect()
}

/// Marks nodes as critical if they have a gossip check but are missing from gossip.
fn mark_unseen_nodes_critical(members: &[Arc<GossipMember>], state: &CatalogState) -> Vec<Command> {
    let trace = ReadTrace::off();
    let nodes = state.read(&trace).nodes().rows;
    let names: HashSet<String> = members
        .iter()
        .map(|m| m.name.to_ascii_lowercase())
        .collect();
    // Skip a node if a live member has its id under another name. The node is being renamed, and registering the old
    // name would undo that.
    let alive = members
        .iter()
        .filter(|m| m.status == GossipMemberStatus::Alive);
    let ids: HashSet<&str> = alive.map(|m| m.id.as_str()).collect();
    nodes
        .into_iter()
        .filter(|node| {
            !names.contains(&node.name.to_ascii_lowercase())
                && !ids.contains(node.id.to_ascii_lowercase().as_str())
                && serf_status(state, &node.name).is_some_and(|status| status != "critical")
        })
        .map(|node| {
            register(
                (**node).clone(),
                None,
                serf_check(&node.name, "critical", FAILED_OUTPUT),
                true,
            )
        })
        .collect()
}

pub(super) fn serf_status(state: &CatalogState, node: &str) -> Option<String> {
    let trace = ReadTrace::off();
    let checks = state.read(&trace).checks_of_node(node).rows;
    checks
        .iter()
        .find(|check| check.id == SERF_CHECK_ID)
        .map(|check| check.status.clone())
}

fn server_service(member: &GossipMember) -> Option<v1::Service> {
    if member.tags.get(tags::ROLE).map(String::as_str) != Some(tags::SERVER_ROLE) {
        return None;
    }
    // Mesh gateways route connections from peered clusters to this port.
    let peering = member.tags.get_key_value(tags::PEERING_PORT);
    let peering = peering.map(|(name, port)| (name.clone(), port.clone()));
    Some(v1::Service {
        meta: peering.into_iter().collect(),
        id: SERVER_SERVICE.into(),
        name: SERVER_SERVICE.into(),
        port: member.tags.get(tags::RPC_PORT)?.parse().ok()?,
        weights: Some(v1::Weights {
            passing: 1,
            warning: 1,
        }),
        ..v1::Service::default()
    })
}

fn serf_check(node: &str, status: &str, output: &str) -> v1::Check {
    v1::Check {
        node: node.into(),
        id: SERF_CHECK_ID.into(),
        name: SERF_CHECK_NAME.into(),
        status: status.into(),
        output: output.into(),
        ..v1::Check::default()
    }
}

/// Builds a registration. With `keep_node`, an existing node keeps its values.
fn register(
    node: v1::Node,
    service: Option<v1::Service>,
    check: v1::Check,
    keep_node: bool,
) -> Command {
    Command::Register(v1::Register {
        node: Some(node),
        service,
        checks: vec![check],
        skip_node_update: keep_node,
    })
}

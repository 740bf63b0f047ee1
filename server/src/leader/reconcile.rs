//! Reconciles gossip membership into the catalog: nodes, the `serfHealth` check and the `consul` service.
//!
//! The comparison is implemented as pure functions that return commands. A node is never deregistered just because
//! gossip has not discovered it yet, or if it has rejoined in the meantime.
//!
//! See the Consul docs, "Consul Architecture", gossip and catalog.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::{CatalogState, NODE_REPLACEMENT_MIN_VERSION, ReadTrace};
use weft_cluster::member_tags;
use weft_gossip::{GossipMember, GossipMemberStatus};
use weft_proto::compact_map::CompactMap;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use super::failure_grace::{FailureGrace, REVIEW_INTERVAL};
use super::node_proposals::propose_all;
use crate::membership::tags;
use crate::server_core::ServerCore;

/// Maximum time between two full comparisons, even without gossip events.
const FULL_COMPARISON_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a comparison, per member of the pool. Events that arrive during the delay are handled in one comparison,
/// so a large pool with many changes does not saturate a CPU.
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(20);
/// Maximum expected delay in detecting a replaced machine. If the new agent reports an earlier start time, its clock is
/// assumed to be wrong.
const REPLACEMENT_NOTICED_WITHIN: Duration = Duration::from_mins(10);
/// Delay after a leader change before nodes missing from the gossip pool are marked critical.
pub(crate) const UNSEEN_CRITICAL_AFTER: Duration = Duration::from_secs(30);

/// Time after which a failed node that is missing from gossip is removed. Matches the default of `reconnect_timeout`.
const UNSEEN_REMOVED_AFTER: Duration = Duration::from_hours(72);

const SERF_CHECK_ID: &str = "serfHealth";
const SERF_CHECK_NAME: &str = "Serf Health Status";
const ALIVE_OUTPUT: &str = "Agent alive and reachable";
const FAILED_OUTPUT: &str = "Agent not live or unreachable";
const SERVER_SERVICE: &str = "consul";

pub(super) async fn run(server: &ServerCore) {
    let began = server.clock.monotonic();
    let gossip = loop {
        match server.gossip.load_full() {
            Some(gossip) => break gossip,
            None => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    };
    // Create the initial tokens first, because scripts wait for a healthy node and then immediately use their token.
    super::wait_for_first_tokens(server).await;
    let mut grace = FailureGrace::new(server.config.failure_grace);
    let mut events = gossip.events();
    let mut unseen = UnseenNodes::default();
    loop {
        let unseen_is_dead =
            server.clock.monotonic().saturating_sub(began) >= UNSEEN_CRITICAL_AFTER;
        let wall = server.clock.wall();
        let now = ClockReading {
            wall,
            cluster: server.time.now(server.clock.monotonic(), wall),
        };
        events.skip_waiting();
        let outdated = super::revocations::until_restored_or_readmitted(server, &server.state());
        let removed = gossip.removed_members();
        let members = gossip.members();
        let mut commands = deregister_removed(&removed, &members, &server.state());
        commands.extend(unseen.overdue(server.clock.monotonic(), &members, &server.state()));
        let are_deregistered = propose_all(server, commands).await;
        // Read the state again, so that nodes that were just removed are not marked critical.
        let mut commands = reconcile_commands(
            &members,
            &server.state(),
            &server.config.datacenter,
            now,
            unseen_is_dead,
        );
        grace.review(
            server.clock.monotonic(),
            server.quorum_history(),
            &mut commands,
        );
        let is_done = propose_all(server, commands).await && are_deregistered;
        let pause = if is_done && grace.is_waiting() {
            REVIEW_INTERVAL
        } else if is_done {
            until_next(
                server.clock.monotonic().saturating_sub(began),
                unseen_is_dead,
            )
        } else {
            Duration::from_secs(1)
        };
        let count = u32::try_from(members.len()).unwrap_or(u32::MAX);
        tokio::time::sleep(PAUSE_PER_MEMBER * count).await;
        tokio::select! {
            event = events.next() => if event.is_none() { tokio::time::sleep(pause).await },
            () = outdated => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Returns the time until the next full comparison. A comparison always runs right after `UNSEEN_CRITICAL_AFTER`, even
/// if that deadline passed during the previous comparison.
fn until_next(led_for: Duration, has_marked_unseen: bool) -> Duration {
    if has_marked_unseen {
        FULL_COMPARISON_INTERVAL
    } else {
        UNSEEN_CRITICAL_AFTER.saturating_sub(led_for) + Duration::from_millis(10)
    }
}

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

fn remove(node: &v1::Node) -> Command {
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

/// Tracks failed nodes that are missing from gossip, for example because gossip dropped them before this server
/// started.
#[derive(Default)]
struct UnseenNodes {
    /// Monotonic time at which each node was first found missing, keyed by node name.
    since: BTreeMap<String, Duration>,
    next_search: Duration,
}

impl UnseenNodes {
    /// Returns commands that deregister the nodes that have been missing for [`UNSEEN_REMOVED_AFTER`].
    fn overdue(
        &mut self,
        now: Duration,
        members: &[Arc<GossipMember>],
        state: &CatalogState,
    ) -> Vec<Command> {
        if now < self.next_search {
            return Vec::new();
        }
        self.next_search = now + FULL_COMPARISON_INTERVAL;
        let names: HashSet<_> = members
            .iter()
            .map(|member| member.name.to_ascii_lowercase())
            .collect();
        let earlier = std::mem::take(&mut self.since);
        let trace = ReadTrace::off();
        let mut commands = Vec::new();
        for node in state.read(&trace).nodes().rows {
            if names.contains(&node.name.to_ascii_lowercase())
                || serf_status(state, &node.name).as_deref() != Some("critical")
            {
                continue;
            }
            let since = earlier.get(&node.name).copied().unwrap_or(now);
            self.since.insert(node.name.clone(), since);
            if now >= since + UNSEEN_REMOVED_AFTER {
                commands.push(remove(node));
            }
        }
        commands
    }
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

fn serf_status(state: &CatalogState, node: &str) -> Option<String> {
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

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use weft_catalog::Catalog;

    use super::*;

    const NOW: ClockReading = ClockReading {
        wall: UnixMillis(1_000_000),
        cluster: UnixMillis(3_000_000),
    };

    fn member(name: &str, ip: &str, status: GossipMemberStatus) -> Arc<GossipMember> {
        let tags = [
            ("role", "consul"),
            ("dc", "dc1"),
            ("port", "8300"),
            ("id", name),
        ]
        .map(|(k, v)| (k.to_owned(), v.to_owned()));
        Arc::new(GossipMember {
            name: name.into(),
            id: name.into(),
            address: ip.parse::<IpAddr>().unwrap(),
            port: 8301,
            tags: tags.into(),
            status,
            incarnation: 1,
        })
    }

    /// Reconciles repeatedly until no commands remain. Returns the number of commands applied.
    fn settle(catalog: &mut Catalog, members: &[Arc<GossipMember>], unseen: bool) -> usize {
        let mut total = 0;
        for _ in 0..3 {
            let todo = reconcile_commands(members, catalog.state(), "dc1", NOW, unseen);
            if todo.is_empty() {
                return total;
            }
            total += todo.len();
            for command in todo {
                catalog.apply_accepted(command);
            }
        }
        panic!("reconciliation does not settle");
    }

    fn serf(catalog: &Catalog, node: &str) -> Option<String> {
        serf_status(catalog.state(), node)
    }

    #[test]
    fn catalog_tracks_member_join_failure_recovery_and_leave() {
        let mut catalog = Catalog::new();
        let alive = [member("s1", "127.0.0.1", GossipMemberStatus::Alive)];
        assert_eq!(settle(&mut catalog, &alive, false), 1);
        assert_eq!(serf(&catalog, "s1").as_deref(), Some("passing"));
        assert_eq!(
            settle(&mut catalog, &alive, false),
            0,
            "nothing to do twice"
        );

        settle(
            &mut catalog,
            &[member("s1", "127.0.0.1", GossipMemberStatus::Failed)],
            false,
        );
        assert_eq!(serf(&catalog, "s1").as_deref(), Some("critical"));

        settle(
            &mut catalog,
            &[member("s1", "127.0.0.9", GossipMemberStatus::Alive)],
            false,
        );
        assert_eq!(serf(&catalog, "s1").as_deref(), Some("passing"));
        let trace = ReadTrace::off();
        assert_eq!(
            catalog
                .state()
                .read(&trace)
                .node("s1")
                .rows
                .unwrap()
                .address,
            "127.0.0.9"
        );

        settle(
            &mut catalog,
            &[member("s1", "127.0.0.9", GossipMemberStatus::Left)],
            false,
        );
        assert!(catalog.state().read(&trace).node("s1").rows.is_none());
    }

    #[test]
    fn reconcile_preserves_concurrent_agent_registration() {
        let mut catalog = Catalog::new();
        let members = [member("s1", "127.0.0.1", GossipMemberStatus::Alive)];
        let late = reconcile_commands(&members, catalog.state(), "dc1", NOW, false);
        let mut node = v1::Node {
            id: members[0].tags["id"].clone(),
            name: "s1".into(),
            address: "127.0.0.1".into(),
            ..v1::Node::default()
        };
        node.meta.insert("rack".into(), "r2".into());
        let own = Command::Register(v1::Register {
            node: Some(node),
            ..v1::Register::default()
        });
        for command in std::iter::once(own).chain(late) {
            catalog.apply_accepted(command);
        }
        let trace = ReadTrace::off();
        let node = catalog.state().read(&trace).node("s1").rows.cloned();
        assert_eq!(
            node.unwrap().meta.get("rack").map(String::as_str),
            Some("r2")
        );
        assert_eq!(serf(&catalog, "s1").as_deref(), Some("passing"));
    }

    #[test]
    fn node_missing_from_gossip_is_marked_critical_then_removed() {
        let mut catalog = Catalog::new();
        settle(
            &mut catalog,
            &[
                member("s1", "127.0.0.1", GossipMemberStatus::Alive),
                member("s2", "127.0.0.2", GossipMemberStatus::Alive),
            ],
            false,
        );
        let only = [member("s1", "127.0.0.1", GossipMemberStatus::Alive)];
        assert_eq!(settle(&mut catalog, &only, false), 0);
        settle(&mut catalog, &only, true);
        assert_eq!(serf(&catalog, "s2").as_deref(), Some("critical"));
        let mut unseen = UnseenNodes::default();
        let removed = [0, 71, 72].map(|hours| {
            unseen
                .overdue(Duration::from_hours(hours), &only, catalog.state())
                .len()
        });
        assert_eq!(removed, [0, 0, 1]);
    }

    #[test]
    fn node_is_renamed_when_gossip_member_is_renamed() {
        let mut catalog = Catalog::new();
        let old = [member("old", "127.0.0.1", GossipMemberStatus::Alive)];
        settle(&mut catalog, &old, true);
        let renamed = [Arc::new(GossipMember {
            name: "new".into(),
            ..GossipMember::clone(&old[0])
        })];
        assert_eq!(settle(&mut catalog, &renamed, true), 1);
        assert_eq!(serf(&catalog, "new").as_deref(), Some("passing"));
        assert_eq!(serf(&catalog, "old"), None);
    }

    #[test]
    fn slow_comparison_does_not_delay_check_for_missing_nodes() {
        let late = UNSEEN_CRITICAL_AFTER + Duration::from_secs(5);
        assert!(until_next(late, false) < Duration::from_secs(1));
        assert_eq!(until_next(late, true), FULL_COMPARISON_INTERVAL);
    }

    #[test]
    fn node_of_pruned_member_is_deregistered() {
        let mut catalog = Catalog::new();
        let alive = ["s1", "s2"].map(|name| member(name, "127.0.0.1", GossipMemberStatus::Alive));
        settle(&mut catalog, &alive, false);
        let pruned = [member("s2", "127.0.0.1", GossipMemberStatus::Left)];
        let successor = [Arc::new(GossipMember {
            id: "a-new-id".into(),
            ..GossipMember::clone(&pruned[0])
        })];
        for (removed, members, expected) in [
            (&pruned, &alive[..], 0),
            (&successor, &alive[..1], 0),
            (&pruned, &alive[..1], 1),
            (&pruned, &alive[..1], 0),
        ] {
            let commands = deregister_removed(removed, members, catalog.state());
            assert_eq!(commands.len(), expected);
            for command in commands {
                catalog.apply_accepted(command);
            }
        }
        let trace = ReadTrace::off();
        let nodes = catalog.state().read(&trace).nodes().rows;
        let nodes: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(nodes, ["s1"]);
        assert_eq!(settle(&mut catalog, &alive[..1], true), 0);
    }

    #[test]
    fn leave_does_not_remove_node_with_same_name_and_different_id() {
        let mut catalog = Catalog::new();
        settle(
            &mut catalog,
            &[member("s1", "127.0.0.1", GossipMemberStatus::Alive)],
            false,
        );
        let mut old = (*member("s1", "127.0.0.1", GossipMemberStatus::Left)).clone();
        old.id = "somebody-else".into();
        assert_eq!(settle(&mut catalog, &[Arc::new(old)], false), 0);
    }

    #[test]
    fn member_with_new_id_immediately_replaces_node_with_same_name() {
        let mut catalog = Catalog::new();
        let old = member("s1", "127.0.0.1", GossipMemberStatus::Alive);
        settle(&mut catalog, std::slice::from_ref(&old), false);
        let mut new = (*old).clone();
        new.id = "a-new-id".into();
        assert_eq!(settle(&mut catalog, &[Arc::new(new)], false), 2);
        let trace = ReadTrace::off();
        assert_eq!(
            catalog.state().read(&trace).node("s1").rows.unwrap().id,
            "a-new-id"
        );
    }
    #[test]
    fn node_replacement_keeps_sessions_created_by_new_agent() {
        let mut catalog = Catalog::new();
        let version = v1::ClusterVersion {
            version: NODE_REPLACEMENT_MIN_VERSION,
        };
        catalog.apply_next(1, Command::ClusterVersion(version));
        let old = member("s1", "127.0.0.1", GossipMemberStatus::Alive);
        for command in reconcile_commands(
            std::slice::from_ref(&old),
            catalog.state(),
            "dc1",
            NOW,
            false,
        ) {
            catalog.apply_next(1, command);
        }
        let session = |id: &str| {
            Command::SessionCreate(v1::SessionCreate {
                session: Some(v1::Session {
                    id: id.into(),
                    node: "s1".into(),
                    node_checks: vec![SERF_CHECK_ID.into()],
                    ..v1::Session::default()
                }),
            })
        };
        // The new agent has been running for five seconds.
        let started = NOW.cluster.get() - 5_000;
        catalog.apply_next(started - 200, session("before"));
        catalog.apply_next(started + 200, session("after"));
        let service = v1::Service {
            name: "web".into(),
            ..v1::Service::default()
        };
        let node = v1::Node {
            name: "s1".into(),
            ..v1::Node::default()
        };
        let web = v1::Register {
            node: Some(node),
            service: Some(service),
            skip_node_update: true,
            ..v1::Register::default()
        };
        catalog.apply_next(started + 200, Command::Register(web));

        let successor = [Arc::new(GossipMember {
            id: "a-new-id".into(),
            incarnation: NOW.wall.get() - 5_000,
            ..GossipMember::clone(&old)
        })];
        for command in reconcile_commands(&successor, catalog.state(), "dc1", NOW, false) {
            catalog.apply_next(NOW.cluster.get(), command);
        }
        let trace = ReadTrace::off();
        let read = catalog.state().read(&trace);
        let sessions: Vec<_> = read.sessions().rows.iter().map(|s| s.id.clone()).collect();
        assert_eq!(sessions, ["after"]);
        assert_eq!(read.node("s1").rows.unwrap().id, "a-new-id");
        let services = read.node_services("s1").rows;
        assert_eq!(services.len(), 1, "{services:?}");
        assert_eq!(services[0].name, SERVER_SERVICE);
        assert!(reconcile_commands(&successor, catalog.state(), "dc1", NOW, false).is_empty());
    }
}

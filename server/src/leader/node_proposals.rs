//! Proposes the registrations and deregistrations of many nodes at once, for example after a rack failure.
//!
//! Independent commands are proposed concurrently so that they share a log fsync. Commands for the same node are never
//! reordered.

use std::collections::HashSet;

use futures::future::join_all;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;

/// Maximum number of commands in flight. Low enough that most permits reserved for health updates remain available to
/// agents.
const GROUP_COMMANDS_MAX: usize = 64;

/// Proposes the commands concurrently, with the same result as proposing them sequentially. Returns `true` if all were
/// applied.
pub(super) async fn propose_all(server: &ServerCore, commands: Vec<Command>) -> bool {
    let mut are_applied = true;
    for group in independent_groups(commands) {
        let proposals = group
            .into_iter()
            .map(|command| super::propose(server, "reconcile", command));
        are_applied &= join_all(proposals).await.iter().all(Option::is_some);
    }
    are_applied
}

/// Splits the commands into groups in which order does not matter, because no two commands share a node name or id. Ids
/// are compared too, because a registration renames the node with the same id.
fn independent_groups(commands: Vec<Command>) -> Vec<Vec<Command>> {
    let mut groups: Vec<Vec<Command>> = Vec::new();
    let mut in_group = HashSet::new();
    for command in commands {
        let keys = node_keys(&command);
        let is_independent = keys.iter().all(|key| !in_group.contains(key));
        match groups.last_mut() {
            Some(group) if is_independent && group.len() < GROUP_COMMANDS_MAX => {
                group.push(command);
            }
            _ => {
                in_group.clear();
                groups.push(vec![command]);
            }
        }
        in_group.extend(keys);
    }
    groups
}

/// Returns the name and id of the command's node, lowercased to match how the catalog compares them.
fn node_keys(command: &Command) -> Vec<String> {
    let keys = match command {
        Command::Register(register) => register.node.as_ref().map(|node| [&node.name, &node.id]),
        Command::Deregister(deregister) => Some([&deregister.node, &deregister.expect_node_id]),
        _ => None,
    };
    let keys = keys.into_iter().flatten().filter(|key| !key.is_empty());
    keys.map(|key| key.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use weft_proto::v1;

    use super::*;

    fn register(name: &str, id: &str) -> Command {
        Command::Register(v1::Register {
            node: Some(v1::Node {
                name: name.into(),
                id: id.into(),
                ..v1::Node::default()
            }),
            ..v1::Register::default()
        })
    }

    fn deregister(name: &str, id: &str) -> Command {
        Command::Deregister(v1::Deregister {
            node: name.into(),
            expect_node_id: id.into(),
            ..v1::Deregister::default()
        })
    }

    fn check(commands: &[Command], sizes: &[usize]) {
        let groups = independent_groups(commands.to_vec());
        assert_eq!(groups.iter().map(Vec::len).collect::<Vec<_>>(), sizes);
        assert_eq!(groups.concat(), commands);
    }

    #[test]
    fn commands_for_different_nodes_are_grouped_up_to_limit() {
        check(&[], &[]);
        let nodes: Vec<_> = (0..130).map(|n| register(&format!("n{n}"), "")).collect();
        check(&nodes, &[64, 64, 2]);
    }

    #[test]
    fn replaced_node_is_deregistered_before_successor_is_registered() {
        let other = register("db", "1");
        let old = deregister("Web", "2");
        check(&[other.clone(), old, register("web", "3"), other], &[2, 2]);
    }

    #[test]
    fn commands_with_same_node_id_are_not_grouped() {
        check(&[register("old", "A1"), register("new", "a1")], &[1, 1]);
        check(&[deregister("old", "a1"), register("new", "a1")], &[1, 1]);
    }
}

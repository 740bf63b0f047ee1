//! Proposes the registrations and deregistrations of many nodes, as after the failure of a rack.
//!
//! Owns: which of them are in flight together, and so share a sync of the log.
//! Never: lets two commands about the same node overtake each other.

use std::collections::HashSet;

use futures::future::join_all;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;

/// Maximum number of commands in flight. It leaves most of the permits that are reserved for health to the agents.
const GROUP_COMMANDS_MAX: usize = 64;

/// Proposes the commands, with the same result as one after the other. Returns whether all were applied.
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

/// Cuts the list into groups within which the order does not matter: no two commands share a node's name or id. The id
/// counts because a registration renames the node that has it.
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

/// Name and id of the command's node, in lower case as the catalog compares them.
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
    fn different_nodes_are_proposed_together_up_to_the_limit() {
        check(&[], &[]);
        let nodes: Vec<_> = (0..130).map(|n| register(&format!("n{n}"), "")).collect();
        check(&nodes, &[64, 64, 2]);
    }

    #[test]
    fn a_replaced_machine_is_removed_before_its_successor_is_registered() {
        let other = register("db", "1");
        let old = deregister("Web", "2");
        check(&[other.clone(), old, register("web", "3"), other], &[2, 2]);
    }

    #[test]
    fn both_names_of_a_renamed_node_keep_their_order() {
        check(&[register("old", "A1"), register("new", "a1")], &[1, 1]);
        check(&[deregister("old", "a1"), register("new", "a1")], &[1, 1]);
    }
}

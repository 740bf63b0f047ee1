//! Applies `Deregister`, which removes a node, service or check together with everything that depends on it.
//!
//! Also checks the preconditions that the leader's reconciliation attaches to the command. Deregistering a row that
//! does not exist is not an error.

use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::apply::register::SERF_HEALTH;
use crate::apply::session;
use crate::keys::{self, FoldedName, NamePairRef};
use crate::refusal::{CatalogCommandResult, applied, invalid, unit};
use crate::rows::StateChange;

pub(crate) fn deregister(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::Deregister,
) -> CatalogCommandResult {
    if command.node.is_empty() {
        return Err(invalid("catalog.node.missing", "Must provide node"));
    }
    let node = keys::name(&command.node);
    let guarded = !command.expect_node_id.is_empty() || command.expect_modify_index != 0;
    if guarded && !is_as_expected(change, &node, command) {
        return Ok(applied(false));
    }
    if !command.service_id.is_empty() {
        remove_service(change, now, &node, &keys::name(&command.service_id));
    } else if !command.check_id.is_empty() {
        remove_check(change, now, &node, &keys::name(&command.check_id));
    } else {
        remove_node(change, now, &node);
    }
    Ok(if guarded { applied(true) } else { unit() })
}

fn is_as_expected(change: &StateChange<'_>, node: &FoldedName, command: &v1::Deregister) -> bool {
    change.state.nodes.get(node).is_some_and(|node| {
        (command.expect_node_id.is_empty() || command.expect_node_id.eq_ignore_ascii_case(&node.id))
            && (command.expect_modify_index == 0
                || command.expect_modify_index == node.modify_index)
    })
}

/// Removes a node with its services, checks and sessions.
pub(crate) fn remove_node(change: &mut StateChange<'_>, now: UnixMillis, node: &FoldedName) {
    for service in change.service_ids(node) {
        remove_service(change, now, node, &service);
    }
    for check in change.check_ids(node) {
        remove_check(change, now, node, &check);
    }
    session::invalidate_by_node(change, now, node);
    change.drop_node(node);
}

/// Removes a node after another machine has taken over its name. Sessions created after `as_of` belong to the new
/// machine and are preserved.
pub(crate) fn remove_replaced(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    node: &FoldedName,
    as_of: u64,
) {
    session::invalidate_older(change, now, node, as_of);
    // Drop the gossip check without invalidating sessions: the new machine registers the same check, and its sessions
    // already depend on it.
    change.drop_check(node, &SERF_HEALTH.into());
    for service in change.service_ids(node) {
        remove_service(change, now, node, &service);
    }
    for check in change.check_ids(node) {
        remove_check(change, now, node, &check);
    }
    change.drop_node(node);
}

/// Removes a service with its checks.
pub(crate) fn remove_service(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    node: &FoldedName,
    id: &FoldedName,
) {
    for check in change.instance_check_ids(node, id) {
        remove_check(change, now, node, &check);
    }
    change.drop_service(node, id);
}

/// Removes a check and invalidates the sessions that depend on it.
pub(crate) fn remove_check(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    node: &FoldedName,
    id: &FoldedName,
) {
    if change.state.checks.contains_key(&NamePairRef(node, id)) {
        change.drop_check(node, id);
        session::invalidate_by_check(change, now, node, id);
    }
}

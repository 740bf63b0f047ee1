//! Revokes machines (ADR 70).
//!
//! A single command writes the revocation record and removes the machine's node, join tokens and ACL tokens. The leader
//! then invalidates the leaf certificates listed in the record. Servers check certificates against the record; see
//! [`crate::revocation`].

use std::collections::BTreeSet;

use bytes::Bytes;
use weft_base::ShellCommand;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::deregister;
use crate::acl::ANONYMOUS_ACCESSOR;
use crate::refusal::{CatalogCommandResult, conflict, invalid, not_found, unit};
use crate::revocation::identity_node;
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::{TableTopic, keys, mesh};

/// Maximum number of revoked machines.
pub const REVOKED_NODES_MAX: usize = 16_384;
/// Maximum number of deleted tokens listed in a revocation record. The oldest tokens are dropped first.
const REVOKED_TOKENS_MAX: usize = 64;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::RevokeNode,
) -> CatalogCommandResult {
    let node = &command.node;
    if node.is_empty() {
        return Err(invalid("revoke.node", "Missing node name"));
    }
    if command.undo {
        if change.state.revoked_nodes.remove(node).is_none() {
            return Err(not_found(
                "revoke.unknown",
                format!("node {node:?} is not revoked"),
            ));
        }
        change.bump_table(TableTopic::Operator);
        return Ok(unit());
    }
    let before = change.state.revocation(node).cloned();
    if before.is_none() && change.state.revoked_nodes.len() >= REVOKED_NODES_MAX {
        let text = format!(
            "{REVOKED_NODES_MAX} machines are revoked; remove those whose certificates expired more than 90 days ago with `weft revoke -undo`"
        );
        return Err(conflict("revoke.too_many", text));
    }
    let before = before.unwrap_or_default();
    let mut row = v1::RevokedNode {
        node: node.clone(),
        revoked_millis: now.get(),
        successor_key: Bytes::new(),
        from_archive: false,
        ..before.clone()
    };
    add_services(&mut row, command.services.clone());
    add_services(&mut row, mesh_identities(change.state, node));
    deregister::remove_node(change, now, &keys::name(node));
    remove_join_tokens(change.state, node);
    super::machine::record_revocation(change, node);
    if !command.datacenter.is_empty() {
        // Give each revocation of a node a unique timestamp, because restores and the leader use it to identify the
        // revocation.
        row.revoked_millis = now.get().max(before.revoked_millis.saturating_add(1));
        remove_credentials(change, &mut row, command);
    }
    change.state.revoked_nodes.insert(row);
    change.bump_table(TableTopic::Operator);
    Ok(unit())
}

fn remove_join_tokens(state: &mut CatalogState, node: &str) {
    let tokens = state.join_tokens.values();
    let ids: Vec<_> = tokens
        .filter(|token| token.node.eq_ignore_ascii_case(node))
        .map(|token| token.id.clone())
        .collect();
    for id in ids {
        state.join_tokens.remove(&id);
    }
}

/// Deletes the machine's ACL tokens. Records the deleted tokens and all of the machine's leaf certificates in `row`.
fn remove_credentials(
    change: &mut StateChange<'_>,
    row: &mut v1::RevokedNode,
    command: &v1::RevokeNode,
) {
    let is_of_machine = |token: &v1::AclToken| {
        command.accessor_ids.contains(&token.accessor_id)
            || identity_node(token, &command.datacenter)
                .is_some_and(|named| named.eq_ignore_ascii_case(&command.node))
    };
    let tokens = change.state.acl.tokens.values();
    let tokens: Vec<_> = tokens
        .filter(|token| token.accessor_id != ANONYMOUS_ACCESSOR && is_of_machine(token))
        .cloned()
        .collect();
    for token in tokens {
        add_services(
            row,
            change.state.written_services(&token, &command.datacenter),
        );
        delete_token(change, row, &token);
    }
    super::namespace_grant::remove_host_everywhere(change, &command.node);
    add_services(row, held_services(change.state, &command.node));
    change
        .state
        .leaf_holders
        .remove(&*keys::fold(&command.node));
    if let Some(record) = change.state.machine(&command.node) {
        let record = v1::MachineRecord {
            identities: Vec::new(),
            joining_since_millis: 0,
            ..record.clone()
        };
        change.state.put_machine(record);
    }
    add_remote_services(row, command.remote_services.clone());
    let has_services = !row.services.is_empty() || !row.remote_services.is_empty();
    row.needs_cut_off = has_services && !change.state.mesh_ca.is_empty();
}

pub(super) fn delete_token(
    change: &mut StateChange<'_>,
    row: &mut v1::RevokedNode,
    token: &v1::AclToken,
) {
    change.drop_acl_token(&keys::name(&token.accessor_id));
    add_token(
        row,
        v1::RevokedToken {
            accessor_id: token.accessor_id.clone(),
            secret_hash: token.secret_hash.clone(),
            local: token.local,
        },
    );
}

pub(super) fn add_token(row: &mut v1::RevokedNode, token: v1::RevokedToken) {
    if !row.tokens.contains(&token) {
        row.tokens.push(token);
    }
    let excess = row.tokens.len().saturating_sub(REVOKED_TOKENS_MAX);
    row.tokens.drain(..excess);
}

/// Adds services to the revocation record. Returns `true` if at least one service was not already listed.
pub(super) fn add_services(row: &mut v1::RevokedNode, added: Vec<String>) -> bool {
    let count = row.services.len();
    let services: BTreeSet<String> = row.services.drain(..).chain(added).collect();
    row.services = services.into_iter().collect();
    row.services.len() > count
}

/// Adds remote services to the revocation record. Returns `true` if at least one service was not already listed.
pub(super) fn add_remote_services(
    row: &mut v1::RevokedNode,
    added: Vec<v1::RemoteService>,
) -> bool {
    let services = &mut row.remote_services;
    let count = services.len();
    services.extend(added);
    services.sort_by(|a, b| (&a.datacenter, &a.service).cmp(&(&b.datacenter, &b.service)));
    services.dedup();
    services.len() > count
}

pub(super) fn held_services(state: &CatalogState, node: &str) -> Vec<String> {
    state.held_leaf_services(node).map(str::to_owned).collect()
}

/// Returns the service identities that the node's proxies and gateways use in their leaf certificates.
pub(super) fn mesh_identities(state: &CatalogState, node: &str) -> Vec<String> {
    let services = state
        .services
        .range(keys::NamePairRef(&keys::name(node), "")..);
    let services = services.take_while(|(key, _)| key.0.eq_ignore_ascii_case(node));
    let identities = services.filter_map(|(_, service)| {
        let is_gateway = !service.kind.is_empty();
        mesh::destination(service)
            .map(|name| name.to_string())
            .or_else(|| is_gateway.then(|| service.name.clone()))
    });
    identities.collect()
}

/// Authorizes the key of a new machine that has joined under the name of a revoked machine.
pub(super) fn admit_successor(change: &mut StateChange<'_>, node: &str, key_hash: &Bytes) {
    if let Some(before) = change.state.revocation(node) {
        let row = v1::RevokedNode {
            successor_key: key_hash.clone(),
            ..before.clone()
        };
        change.state.revoked_nodes.insert(row);
        change.bump_table(TableTopic::Operator);
    }
}

/// Records a leaf certificate that the leader has signed, unless its machine is revoked.
pub(super) fn record_leaf(
    change: &mut StateChange<'_>,
    command: &v1::LeafIssued,
) -> Result<(), v1::Refusal> {
    let node = &command.node;
    if change.state.is_revoked(node, None) {
        return Err(conflict(
            "join.revoked",
            format!("the machine {node:?} was revoked"),
        ));
    }
    if command
        .leaf
        .iter()
        .all(|leaf| change.state.add_held_leaf(node, leaf))
    {
        return Ok(());
    }
    let text = format!(
        "too many leaf certificates are recorded, so `{}` may miss one",
        ShellCommand::new("weft revoke").arg(node)
    );
    Err(conflict("revoke.untracked_leaf", text))
}

pub(super) fn set_cut_off(change: &mut StateChange<'_>, command: &v1::RevocationCutOff) {
    let known = change.state.revocation(&command.node);
    if let Some(before) = known.filter(|row| row.revoked_millis == command.revoked_millis) {
        let row = v1::RevokedNode {
            needs_cut_off: false,
            cut_off_millis: before.cut_off_millis.max(command.cut_off_millis),
            cut_off_ends_millis: before.cut_off_ends_millis.max(command.ends_millis),
            ..before.clone()
        };
        change.state.revoked_nodes.insert(row);
        change.bump_table(TableTopic::Operator);
    }
}

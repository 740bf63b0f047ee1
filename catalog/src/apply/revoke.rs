//! Machines that are locked out.
//!
//! Owns: their records, and what is removed with them.
//! Never: refuses a connection or a certificate; the servers do, by these records.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::deregister;
use crate::refusal::{CatalogCommandResult, conflict, invalid, not_found, unit};
use crate::rows::StateChange;
use crate::{TableTopic, keys, mesh};

/// Maximum number of revoked machines.
pub const REVOKED_NODES_MAX: usize = 16_384;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::RevokeNode,
) -> CatalogCommandResult {
    if command.node.is_empty() {
        return Err(invalid("revoke.node", "Missing node name"));
    }
    let (node, key) = (&command.node, keys::name(&command.node));
    if command.undo {
        if change.state.revoked_nodes.remove(&*key).is_none() {
            return Err(not_found(
                "revoke.unknown",
                format!("node {node:?} is not revoked"),
            ));
        }
        change.bump_table(TableTopic::Operator);
        return Ok(unit());
    }
    let before = change.state.revoked_nodes.get(&key).cloned();
    if before.is_none() && change.state.revoked_nodes.len() >= REVOKED_NODES_MAX {
        let text = format!(
            "{REVOKED_NODES_MAX} machines are revoked; remove those whose certificates expired more than 90 days ago with `weft revoke -undo`"
        );
        return Err(conflict("revoke.too_many", text));
    }
    let mut services: BTreeSet<String> = command.services.iter().cloned().collect();
    services.extend(before.iter().flat_map(|before| before.services.clone()));
    services.extend(mesh_identities(change, node));
    let removal = v1::Deregister {
        node: node.clone(),
        ..v1::Deregister::default()
    };
    deregister::deregister(change, now, &removal)?;
    let tokens = change
        .state
        .join_tokens
        .iter()
        .filter(|(_, token)| token.node.eq_ignore_ascii_case(node));
    for id in tokens.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
        change.state.join_tokens.remove(&id);
    }
    super::machine::note_revocation(change, node);
    let row = v1::RevokedNode {
        node: node.clone(),
        revoked_millis: now.get(),
        services: services.into_iter().collect(),
        successor_key: Bytes::new(),
    };
    change.state.revoked_nodes.insert(key, Arc::new(row));
    change.bump_table(TableTopic::Operator);
    Ok(unit())
}

/// Admits the key with which a new machine has redeemed a join token for the name of a revoked one.
pub(super) fn admit_successor(change: &mut StateChange<'_>, redeem: &v1::JoinTokenRedeem) {
    let key = keys::name(&redeem.node);
    if let Some(before) = change.state.revoked_nodes.get(&key) {
        let row = v1::RevokedNode {
            successor_key: redeem.used_by.clone(),
            ..v1::RevokedNode::clone(before)
        };
        change.state.revoked_nodes.insert(key, Arc::new(row));
    }
}

/// The services whose leaf certificates the proxies and gateways of a node use.
fn mesh_identities(change: &StateChange<'_>, node: &str) -> Vec<String> {
    let services = change
        .state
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

//! Keeps revoked machines locked out across a restore (ADR 70).
//!
//! An archive that predates a revocation still contains the machine's node and ACL tokens. The command that installs
//! the archive also removes them, so they never become active.

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::v1;

use crate::apply::deregister;
use crate::apply::revoke::{
    add_remote_services, add_services, add_token, delete_token, held_services, mesh_identities,
};
use crate::keys::{self, FoldedName};
use crate::revocation::identity_node;
use crate::rows::StateChange;
use crate::state::CatalogState;

/// Merges the revocations and leaf certificates of `ours`, the state before the restore, into the restored state.
pub(super) fn merge(change: &mut StateChange<'_>, ours: &CatalogState, commit: &v1::RestoreCommit) {
    let mut rows = BTreeMap::new();
    for (node, archived) in change.state.revoked_nodes.iter() {
        let row = v1::RevokedNode {
            from_archive: true,
            ..v1::RevokedNode::clone(archived)
        };
        rows.insert(node.clone(), row);
    }
    let mut newer_than_archive = BTreeSet::new();
    for (node, own) in ours.revoked_nodes.iter() {
        let archived = rows.remove(node);
        if archived
            .as_ref()
            .is_none_or(|archived| archived.revoked_millis < own.revoked_millis)
        {
            newer_than_archive.insert(node.clone());
        }
        rows.insert(node.clone(), merged_row(own, archived));
    }

    let mut revived_tokens: BTreeMap<FoldedName, Vec<_>> = BTreeMap::new();
    for token in change.state.acl.tokens.values() {
        let by_secret = ours
            .revocation_of_secret(&token.secret_hash)
            .map(|row| keys::name(&row.node));
        // Skip tokens that were still valid before the restore, because they were created after the revocation.
        let by_identity = identity_node(token, &commit.datacenter)
            .map(keys::name)
            .filter(|node| {
                newer_than_archive.contains(node)
                    && !ours.acl.token_hashes.contains_key(&token.secret_hash)
            });
        if let Some(node) = by_secret.or(by_identity) {
            revived_tokens.entry(node).or_default().push(token.clone());
        }
    }

    for (node, mut row) in rows {
        let tokens = revived_tokens.remove(&node).unwrap_or_default();
        let is_newer = newer_than_archive.contains(&node);
        if is_newer {
            add_archived_leaves(change.state, &mut row, &tokens, commit);
        }
        for token in &tokens {
            delete_token(change, &mut row, token);
        }
        if is_newer {
            change.state.leaf_holders.remove(&node);
            deregister::remove_node(change, change.state.cluster_time(), &node);
        }
        keep_only_successors(change.state, &mut row);
        change.state.revoked_nodes.insert(row);
    }
    keep_held_leaves(change.state, ours);
}

/// Merges two revocations of the same node name. Returns the later revocation, extended with the tokens and services of
/// the earlier revocation.
fn merged_row(own: &v1::RevokedNode, archived: Option<v1::RevokedNode>) -> v1::RevokedNode {
    let Some(archived) = archived else {
        return own.clone();
    };
    let (mut later, earlier) = if archived.revoked_millis > own.revoked_millis {
        (archived, own.clone())
    } else {
        (own.clone(), archived)
    };
    if later.revoked_millis == earlier.revoked_millis && later.successor_key.is_empty() {
        later.successor_key = earlier.successor_key;
    }
    later.needs_cut_off |= add_services(&mut later, earlier.services);
    later.needs_cut_off |= add_remote_services(&mut later, earlier.remote_services);
    for token in earlier.tokens {
        add_token(&mut later, token);
    }
    later
}

/// Adds the services that the machine holds leaf certificates for, according to the archive, to its revocation. If the
/// archive's CA is restored too, also adds the services that the machine's proxies and tokens could use, because the
/// servers that revoked it had no record of them.
fn add_archived_leaves(
    restored: &CatalogState,
    row: &mut v1::RevokedNode,
    tokens: &[std::sync::Arc<v1::AclToken>],
    commit: &v1::RestoreCommit,
) {
    let mut services = held_services(restored, &row.node);
    if commit.takes_ca {
        services.extend(mesh_identities(restored, &row.node));
        for token in tokens {
            services.extend(restored.written_services(token, &commit.datacenter));
        }
    }
    row.needs_cut_off |= add_services(row, services);
}

/// Removes revoked identities from the machine record, keeping only successors that joined under the same name. Stores
/// the newest successor's key in `row`.
fn keep_only_successors(restored: &mut CatalogState, row: &mut v1::RevokedNode) {
    let Some(mut record) = restored.machine(&row.node).cloned() else {
        return;
    };
    let is_successor = |identity: &v1::MachineIdentity| {
        (!row.successor_key.is_empty() && identity.key_hash == row.successor_key)
            || (row.from_archive && identity.joined_millis > row.revoked_millis)
    };
    record.identities.retain(is_successor);
    if let Some(newest) = record.identities.last() {
        row.successor_key = newest.key_hash.clone();
    }
    restored.put_machine(record);
}

/// Carries the records of leaf certificates over into the restored state. Certificates issued after the archive was
/// saved remain valid, even if the restore removes their machine's token.
fn keep_held_leaves(restored: &mut CatalogState, ours: &CatalogState) {
    let issued = ours
        .leaf_holders
        .values()
        .map(|holder| (holder.node.clone(), holder.leaves.clone()));
    let fetchable: Vec<_> = ours
        .acl
        .tokens
        .values()
        .filter(|token| restored.acl.tokens.get(&*keys::fold(&token.accessor_id)) != Some(token))
        .filter_map(|token| ours.fetchable_leaves(token))
        .collect();
    for (node, leaves) in issued.chain(fetchable) {
        for leaf in &leaves {
            restored.add_held_leaf(&node, leaf);
        }
    }
}

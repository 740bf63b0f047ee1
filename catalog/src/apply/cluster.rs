//! Applies cluster-level commands from operators and the leader: the cluster version, server keys, autopilot settings
//! and tombstone garbage collection.
//!
//! Tombstones are only removed up to the requested index.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::digest::{DigestContent, HashedTable};
use crate::keys::{self, NamePair, NameTripleRef};
use crate::mesh::CONNECT_SCOPE;
use crate::refusal::{CatalogCommandResult, applied, conflict, invalid, unit};
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::topics::TableTopic;

/// Removes expired lock-delays, and the tombstones and deletion indexes up to the requested index. Later reads of
/// missing rows return at least that index, so query indexes never decrease.
pub(crate) fn reap(
    change: &mut StateChange<'_>,
    now: UnixMillis,
    command: &v1::TombstoneReap,
) -> CatalogCommandResult {
    // Stay below the current index, so that a row created later has a higher index than reads returned while the row
    // was missing.
    let up_to = command.up_to_index.min(change.index.saturating_sub(1));
    remove_tombstones(change.state, up_to);
    let imports = change.state.peerings.imports.iter();
    let imports: Vec<_> = imports
        .filter(|(_, import)| import.has_tombstones())
        .map(|(peer, import)| (peer.clone(), CatalogState::clone(import)))
        .collect();
    for (peer, mut import) in imports {
        remove_tombstones(&mut import, up_to);
        change.put_import(peer, import);
    }
    let state = &mut *change.state;
    let passed: Vec<Bytes> = state
        .lock_delays
        .iter()
        .filter(|(_, until)| **until <= now.get())
        .map(|(key, _)| key.clone())
        .collect();
    for key in passed {
        state.lock_delays.remove(&key[..]);
    }
    Ok(unit())
}

fn remove_tombstones(state: &mut CatalogState, up_to: u64) {
    let removed_count = remove_up_to_index(&mut state.key_tombstones, up_to)
        + remove_up_to_index(&mut state.tree_tombstones, up_to)
        + remove_up_to_index(&mut state.removed_nodes, up_to)
        + remove_up_to_index(&mut state.removed_services, up_to);
    if removed_count > 0 {
        state.scalars.reaped = state.scalars.reaped.max(up_to);
    }
    remove_stale_mesh_scopes(state);
}

/// Removes the index of each mesh scope that has no rows, if that index is at most `reaped`. These indexes are not part
/// of the state hash, so they must not affect the result of the command.
fn remove_stale_mesh_scopes(state: &mut CatalogState) {
    let reaped = state.scalars.reaped;
    let has_rows = |key: &NamePair| {
        let links = state
            .gateway_links
            .range(NameTripleRef(&key.0, &key.1, "")..);
        let is_linked = links.take(1).any(|link| link.0 == key.0 && link.1 == key.1);
        is_linked
            || (*key.0 == *CONNECT_SCOPE && state.instances_by_mesh_service.contains_key(&key.1))
    };
    let stale_keys: Vec<NamePair> = state
        .mesh_scopes
        .iter()
        .filter(|(key, index)| **index <= reaped && !has_rows(key))
        .map(|(key, _)| key.clone())
        .collect();
    for key in stale_keys {
        state.mesh_scopes.remove(&key);
    }
}

fn remove_up_to_index<K: Ord + Clone + DigestContent>(
    table: &mut HashedTable<K, u64>,
    up_to: u64,
) -> usize {
    let old: Vec<K> = table
        .iter()
        .filter(|(_, index)| **index <= up_to)
        .map(|(key, _)| key.clone())
        .collect();
    for key in &old {
        table.remove(key);
    }
    old.len()
}

/// Raises the cluster's version; it never decreases.
pub(crate) fn version(
    change: &mut StateChange<'_>,
    command: &v1::ClusterVersion,
) -> CatalogCommandResult {
    if command.version < change.state.scalars.cluster_version {
        return Err(conflict(
            "cluster.version.lower",
            format!(
                "the cluster is at version {} and cannot be rolled back to {}",
                change.state.scalars.cluster_version, command.version
            ),
        ));
    }
    change.state.scalars.cluster_version = command.version;
    change.assign_gateway_addresses();
    super::machine::adopt_tokens(change);
    Ok(unit())
}

/// Sets the cluster's id, unless it is already set.
pub(crate) fn set_cluster_id_once(change: &mut StateChange<'_>, cluster_id: &str) {
    if change.state.cluster_id.is_none() && !cluster_id.is_empty() {
        change.state.cluster_id = Some(cluster_id.into());
    }
}

/// Binds a Raft id to a public key. The binding cannot be changed.
pub(crate) fn server_key(
    change: &mut StateChange<'_>,
    command: &v1::ServerKey,
) -> CatalogCommandResult {
    if command.raft_id.is_empty() || command.public_key.is_empty() {
        return Err(invalid(
            "server_key.incomplete",
            "a server key needs a Raft id and a public key",
        ));
    }
    let id = keys::name(&command.raft_id);
    match change.state.server_keys.get(&id) {
        Some(before) if before.public_key != command.public_key => {
            return Err(conflict(
                "server_key.bound",
                format!(
                    "Raft id {} is bound to another key (server {:?}); a server that lost its key joins with a new id",
                    command.raft_id, before.node_name
                ),
            ));
        }
        Some(before) if **before == *command => return Ok(unit()),
        _ => {}
    }
    change
        .state
        .server_keys
        .insert(id, Arc::new(command.clone()));
    change.bump_table(TableTopic::Operator);
    Ok(unit())
}

/// Replaces the autopilot configuration. If `cas` is set, the current modify index must match the expected index.
pub(crate) fn autopilot(
    change: &mut StateChange<'_>,
    command: &v1::AutopilotConfig,
) -> CatalogCommandResult {
    let before = change.state.autopilot.clone();
    let current = before.as_ref().map_or(0, |before| before.modify_index);
    if command.cas && command.expect_modify_index != current {
        return Ok(applied(false));
    }
    let mut wanted = v1::AutopilotConfig {
        cas: false,
        expect_modify_index: 0,
        ..*command
    };
    wanted.create_index = before
        .as_ref()
        .map_or(change.index, |before| before.create_index);
    wanted.modify_index = current;
    if before.as_deref() == Some(&wanted) {
        return Ok(applied(true));
    }
    wanted.modify_index = change.index;
    change.state.autopilot = Some(Arc::new(wanted));
    change.bump_table(TableTopic::Operator);
    Ok(applied(true))
}

/// Replaces the cluster CA record if its current modify index equals `wanted.modify_index`.
pub(crate) fn ca(change: &mut StateChange<'_>, wanted: &v1::ClusterCa) -> CatalogCommandResult {
    let current = change.state.cluster_ca().map_or(0, |ca| ca.modify_index);
    if wanted.modify_index != current {
        return Ok(applied(false));
    }
    change.state.cluster_ca = Some(Arc::new(v1::ClusterCa {
        modify_index: change.index,
        ..wanted.clone()
    }));
    change.bump_table(TableTopic::Operator);
    Ok(applied(true))
}

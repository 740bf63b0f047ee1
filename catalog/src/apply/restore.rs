//! Restores a user-supplied snapshot. Chunks are staged through the Raft log, then a commit command replaces the whole
//! state atomically.
//!
//! Validates the chunks, and adjusts the indexes and timestamps of the restored state to this cluster.

mod revocations;
mod secondary;

use sha2::{Digest as _, Sha256};
use weft_proto::ids::{LogIndex, UnixMillis};
use weft_proto::v1;

use super::version::{CLUSTER_CA_MIN_VERSION, FINALIZE_HINT};
use crate::apply::{ACL_MIN_VERSION, PEERING_MIN_VERSION, session};
use crate::refusal::{CatalogCommandResult, applied, conflict, invalid, unit};
use crate::revocation::CREDENTIALS_MIN_VERSION;
use crate::rows::StateChange;
use crate::snapshot;
use crate::staged_restore::StagedRestore;
use crate::state::{CatalogState, StateScalars, TableIndexes};

/// Maximum size of a staged snapshot: 2 GiB, because it is held in memory.
pub const RESTORE_BYTES_MAX: u64 = 2 << 30;

/// Maximum size of one chunk: 4 MiB.
pub const RESTORE_CHUNK_BYTES_MAX: usize = 4 << 20;

/// Maximum index of a restorable snapshot. Indexes continue from the restored value, and clients may store them as
/// floating-point numbers. No cluster reaches this limit in normal operation.
pub const RESTORED_INDEX_MAX: u64 = 1 << 53;

/// Starts a restore. Only one restore can be in progress, so any earlier uncommitted restore is discarded.
pub(crate) fn begin(
    change: &mut StateChange<'_>,
    command: &v1::RestoreBegin,
) -> CatalogCommandResult {
    if command.restore_id.is_empty() {
        return Err(invalid("restore.id.missing", "a restore needs an id"));
    }
    if command.size_bytes > RESTORE_BYTES_MAX {
        return Err(invalid(
            "restore.too_large",
            format!(
                "snapshot of {} bytes exceeds the limit of {RESTORE_BYTES_MAX} bytes",
                command.size_bytes
            ),
        ));
    }
    change.state.staging = Some(StagedRestore::new(
        &command.restore_id,
        command.size_bytes,
        &command.sha256,
    ));
    Ok(unit())
}

fn staged<'a>(
    change: &'a mut StateChange<'_>,
    id: &str,
) -> Result<&'a mut StagedRestore, v1::Refusal> {
    change
        .state
        .staging
        .as_mut()
        .filter(|staging| staging.id == id)
        .ok_or_else(|| {
            conflict(
                "restore.unknown",
                format!(
                    "restore {id:?} is not in progress: it was replaced, abandoned or never started"
                ),
            )
        })
}

/// Appends the next chunk. Resending a chunk that was already received is a no-op.
pub(crate) fn chunk(
    change: &mut StateChange<'_>,
    command: &v1::RestoreChunk,
) -> CatalogCommandResult {
    let staging = staged(change, &command.restore_id)?;
    let length = command.data.len() as u64;
    let end = command.offset.saturating_add(length);
    if command.data.len() > RESTORE_CHUNK_BYTES_MAX || end > staging.size_bytes {
        return Err(invalid(
            "restore.chunk.too_large",
            format!(
                "chunk of {length} bytes at {} exceeds {RESTORE_CHUNK_BYTES_MAX} bytes or the announced {} bytes",
                command.offset, staging.size_bytes
            ),
        ));
    }
    if end <= staging.received {
        return Ok(unit());
    }
    if command.offset != staging.received {
        return Err(conflict(
            "restore.chunk.offset",
            format!(
                "chunk at {} does not follow the {} bytes received",
                command.offset, staging.received
            ),
        ));
    }
    staging.push(&command.data);
    Ok(unit())
}

/// Discards a restore in progress.
pub(crate) fn abort(
    change: &mut StateChange<'_>,
    command: &v1::RestoreAbort,
) -> CatalogCommandResult {
    staged(change, &command.restore_id)?;
    change.state.staging = None;
    Ok(unit())
}

/// Verifies the staged snapshot and replaces the whole state with it.
pub(crate) fn commit(
    change: &mut StateChange<'_>,
    log_index: LogIndex,
    command: &v1::RestoreCommit,
) -> CatalogCommandResult {
    let staging = staged(change, &command.restore_id)?.clone();
    change.state.staging = None;
    verify(&staging)?;
    let restored = snapshot::read_state(&mut staging.reader()).map_err(|cause| {
        invalid(
            "restore.damaged",
            format!("snapshot cannot be restored, state unchanged: {cause}"),
        )
    })?;
    let index = restored.index().get();
    if index > RESTORED_INDEX_MAX {
        return Err(invalid(
            "restore.index",
            format!(
                "the snapshot's index {index} is beyond {RESTORED_INDEX_MAX}, state unchanged: it is damaged or forged"
            ),
        ));
    }
    // Older servers cannot read ACL rows and reject such a snapshot, so newer servers must also reject it to remain
    // consistent.
    if restored.acl_index() > 0 && change.state.cluster_version() < ACL_MIN_VERSION {
        return Err(invalid(
            "restore.acl",
            format!(
                "the snapshot contains tokens and policies, which not all servers support yet, state unchanged: {FINALIZE_HINT}"
            ),
        ));
    }
    if !restored.peerings.is_unused() && change.state.cluster_version() < PEERING_MIN_VERSION {
        return Err(invalid(
            "restore.peerings",
            format!(
                "the snapshot contains peered clusters, which not all servers support yet, state unchanged: {FINALIZE_HINT}"
            ),
        ));
    }
    let has_recovery_key = restored
        .mesh_ca
        .values()
        .any(|ca| !ca.recovery_key.is_empty());
    let trace = crate::ReadTrace::off();
    let has_peer_query = restored
        .read(&trace)
        .prepared_queries()
        .rows
        .iter()
        .any(|query| !query.peer.is_empty());
    let uses_namespaces = !restored.namespaces.is_empty()
        || (restored.acl.policies.values())
            .any(|policy| super::version::has_namespace_rules(policy));
    let required = if restored.has_version_7_records() {
        CREDENTIALS_MIN_VERSION
    } else if restored.cluster_ca.is_some()
        || restored.migration.is_some()
        || has_peer_query
        || !restored.machines.is_empty()
        || restored.grant_issuer.is_some()
        || uses_namespaces
        || !restored.former_virtual_numbers.is_empty()
    {
        CLUSTER_CA_MIN_VERSION
    } else if has_recovery_key || !restored.revoked_nodes.is_empty() {
        super::RECOVERY_KEY_MIN_VERSION
    } else {
        0
    };
    if change.state.cluster_version() < required {
        return Err(invalid(
            "restore.version",
            format!(
                "the snapshot is from a later version than some servers, state unchanged: {FINALIZE_HINT}"
            ),
        ));
    }
    install(change, log_index, restored, command);
    Ok(applied(true))
}

fn verify(staging: &StagedRestore) -> Result<(), v1::Refusal> {
    if staging.received != staging.size_bytes {
        return Err(invalid(
            "restore.incomplete",
            format!(
                "{} of {} bytes were staged, state unchanged",
                staging.received, staging.size_bytes
            ),
        ));
    }
    let mut hasher = Sha256::new();
    for chunk in &staging.chunks {
        hasher.update(chunk);
    }
    let found = hex::encode(hasher.finalize());
    if found.eq_ignore_ascii_case(&staging.sha256) {
        return Ok(());
    }
    Err(invalid(
        "restore.checksum",
        format!(
            "SHA-256 of the staged bytes is {found}, but expected {}, state unchanged",
            staging.sha256
        ),
    ))
}

/// Replaces the current state with `restored`. Indexes continue above the indexes of both states, and the TTLs of
/// sessions and keys are reset.
///
/// The current server keys, join tokens, peerings and versions are preserved. The current mesh CA is also preserved,
/// unless `takes_ca` is set. If the snapshot contains ACL tokens and policies, they replace the current ACL data;
/// tokens of revoked machines are not restored.
fn install(
    change: &mut StateChange<'_>,
    log_index: LogIndex,
    mut restored: CatalogState,
    commit: &v1::RestoreCommit,
) {
    let ours = &change.state.clone();
    // Commits from older cluster versions have no datacenter, and must keep their original behavior when the log is
    // replayed.
    let checks_credentials = !commit.datacenter.is_empty();
    let index = ours
        .scalars
        .index
        .max(restored.scalars.index.saturating_add(1));
    restored.scalars = StateScalars {
        index,
        base: index.saturating_sub(log_index.get()),
        restore_epoch: ours.scalars.restore_epoch + 1,
        floor: index,
        reaped: index,
        tables: TableIndexes::all_at(index),
        ..ours.scalars
    };
    restored.server_keys = ours.server_keys.clone();
    // Keep the current join tokens, because the archived tokens may have been used since the archive was saved.
    let archived_tokens = std::mem::replace(&mut restored.join_tokens, ours.join_tokens.clone());
    if checks_credentials && ours.is_replacement_of(&restored) {
        super::join_token::restore_group_tokens(
            &mut restored.join_tokens,
            &archived_tokens,
            ours.cluster_time(),
        );
    }
    // Keep the current CA, so that an older archive cannot undo a rotation.
    if !ours.mesh_ca.is_empty() && !commit.takes_ca {
        restored.mesh_ca = ours.mesh_ca.clone();
    }
    restored.cluster_ca = ours.cluster_ca.clone().or(restored.cluster_ca.take());
    // Keep the current migration state, so that an older archive cannot hand data ownership back to Consul.
    restored.migration = ours.migration.clone().or(restored.migration.take());
    if !checks_credentials {
        for row in ours.revoked_nodes.values() {
            restored.revoked_nodes.insert(v1::RevokedNode::clone(row));
        }
    }
    super::machine::merge_into_restored(ours, &mut restored);
    if checks_credentials && ours.is_replacement_of(&restored) {
        super::machine::accept_later_grants(&mut restored);
    }
    // If the snapshot predates ACLs, keep the current ACL data so that the restore does not leave the cluster
    // unprotected.
    if restored.acl_index() == 0 {
        restored.acl = ours.acl.clone();
    }
    restored.raise_acl_indexes(index);
    // Keep the current peerings, because the peers use the current secrets and the imported services are newer than the
    // archive.
    if !ours.peerings.is_unused() {
        restored.peerings = ours.peerings.clone();
    }
    restored.raise_peering_indexes(index);
    restored.cluster_id = ours.cluster_id.clone();
    restored.staging = None;
    restored.key_tombstones.clear();
    restored.tree_tombstones.clear();
    restored.removed_nodes.clear();
    restored.removed_services.clear();
    restored.mesh_scopes.clear();
    restored.lock_delays.clear();
    restored.restart_key_ttls();
    let now = UnixMillis(restored.scalars.cluster_time);
    let term = restored.scalars.leader_term;
    *change.state = restored;
    change.index = index;
    change.touched.touch_everything();
    // Assign missing gateway addresses, because the snapshot may come from an older cluster version.
    change.assign_gateway_addresses();
    if checks_credentials {
        revocations::merge(change, ours, commit);
        if commit.is_secondary {
            secondary::reapply_withdrawals(change, ours);
        }
    }
    super::machine::adopt_tokens(change);
    let rearmed = session::restart_ttls(change, now, term);
    debug_assert!(rearmed.is_ok(), "re-arming is never refused");
}

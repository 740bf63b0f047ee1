//! A user's restore: chunks are staged through the log, then one commit replaces the whole state.
//!
//! Owns: which chunks are accepted, and how indexes and times of a restored state are adapted to this cluster.
//! Never: applies a part of a snapshot: a restore takes effect completely at its commit, or not at all.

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

/// Highest index of a snapshot that can be restored. Indexes continue from there, and clients may keep them as
/// floating-point numbers. No cluster reaches this in normal operation.
pub const RESTORED_INDEX_MAX: u64 = 1 << 53;

/// Starts a restore. There is one at a time: an uncommitted earlier one is discarded.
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

/// Appends the next chunk. Chunks that were already received are accepted again.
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
    // Older servers cannot read these rows, so they refuse the snapshot. All replicas must do the same.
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

/// Adapts a restored state to this cluster. Indexes continue above those of both states, and sessions get their full
/// TTL. What belongs to this log stays: server keys, join tokens, peerings, versions, and unless `takes_ca`, the
/// mesh's CA. Tokens and policies come from the snapshot if it has any, except those of revoked machines.
fn install(
    change: &mut StateChange<'_>,
    log_index: LogIndex,
    mut restored: CatalogState,
    commit: &v1::RestoreCommit,
) {
    let ours = &change.state.clone();
    // The commands of earlier cluster versions must have their earlier effect when the log is replayed.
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
    // Join tokens in the archive may have been used since.
    let archived_tokens = std::mem::replace(&mut restored.join_tokens, ours.join_tokens.clone());
    if checks_credentials && ours.is_replacement_of(&restored) {
        super::join_token::restore_group_tokens(
            &mut restored.join_tokens,
            &archived_tokens,
            ours.cluster_time(),
        );
    }
    // The CA belongs to the cluster: an older archive must not undo a rotation.
    if !ours.mesh_ca.is_empty() && !commit.takes_ca {
        restored.mesh_ca = ours.mesh_ca.clone();
    }
    restored.cluster_ca = ours.cluster_ca.clone().or(restored.cluster_ca.take());
    // An older archive must not return the data to Consul.
    restored.migration = ours.migration.clone().or(restored.migration.take());
    if !checks_credentials {
        for row in ours.revoked_nodes.values() {
            restored.revoked_nodes.insert(v1::RevokedNode::clone(row));
        }
    }
    super::machine::keep_in_restore(ours, &mut restored);
    if checks_credentials && ours.is_replacement_of(&restored) {
        super::machine::accept_later_grants(&mut restored);
    }
    // A snapshot from before access control was enabled must not remove the protection of this cluster.
    if restored.acl_index() == 0 {
        restored.acl = ours.acl.clone();
    }
    restored.raise_acl_indexes(index);
    // The peers know the current secrets, and have sent newer services than those in the archive.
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
    let now = UnixMillis(restored.scalars.cluster_time);
    let term = restored.scalars.leader_term;
    *change.state = restored;
    change.index = index;
    change.touched.touch_everything();
    // An older cluster may have written the snapshot.
    change.assign_gateway_addresses();
    if checks_credentials {
        revocations::merge(change, ours, commit);
        if commit.is_secondary {
            secondary::keep_withdrawals(change, ours);
        }
    }
    super::machine::adopt_tokens(change);
    let rearmed = session::restart_ttls(change, now, term);
    debug_assert!(rearmed.is_ok(), "re-arming is never refused");
}

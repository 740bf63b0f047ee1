//! Preserves the primary datacenter's token deletions and certificate cut-offs during a restore in a secondary
//! datacenter.
//!
//! After a restore the leader resynchronizes with the primary datacenter, which may be unreachable. Until it succeeds,
//! the archive must not reactivate credentials that the primary datacenter has withdrawn.

use weft_proto::v1;

use crate::acl::ANONYMOUS_ACCESSOR;
use crate::read::mesh_ca::is_own_root;
use crate::rows::StateChange;
use crate::state::CatalogState;
use crate::{MESH_CUT_OFFS_MAX, keys};

/// Reapplies the token deletions and certificate cut-offs of `ours`, the state before the restore, to the restored
/// state.
pub(super) fn reapply_withdrawals(change: &mut StateChange<'_>, ours: &CatalogState) {
    let mut roots = ours.mesh_ca.values().flat_map(|ca| &ca.roots);
    // A datacenter that still uses its own root has not replicated anything from the primary datacenter.
    if roots.any(|root| root.active && is_own_root(root)) {
        return;
    }
    omit_deleted_tokens(change, ours);
    keep_cut_offs(change, ours);
}

fn omit_deleted_tokens(change: &mut StateChange<'_>, ours: &CatalogState) {
    let is_global = |token: &v1::AclToken| !token.local && token.accessor_id != ANONYMOUS_ACCESSOR;
    // Without any global token, these are new servers that have not replicated from the primary datacenter yet, so they
    // need the archive's tokens.
    if !ours.acl.tokens.values().any(|token| is_global(token)) {
        return;
    }
    // If token replication is disabled, tokens from the primary datacenter are marked as `copied`, and unmarked global
    // tokens belong to this datacenter.
    let marks_copies = ours.acl.tokens.values().any(|token| token.copied);
    let tokens = change.state.acl.tokens.values();
    let deleted: Vec<_> = tokens
        .filter(|token| is_global(token) && (token.copied || !marks_copies))
        .filter(|token| !ours.acl.token_hashes.contains_key(&token.secret_hash))
        .map(|token| keys::name(&token.accessor_id))
        .collect();
    for accessor_id in &deleted {
        change.drop_acl_token(accessor_id);
    }
}

fn keep_cut_offs(change: &mut StateChange<'_>, ours: &CatalogState) {
    let restored = change.state.mesh_ca.values().next();
    let Some((own, restored)) = ours.mesh_ca.values().next().zip(restored) else {
        return;
    };
    if own.trust_domain != restored.trust_domain || own.cut_offs == restored.cut_offs {
        return;
    }
    let mut cut_offs = own.cut_offs.clone();
    for archived in &restored.cut_offs {
        let mut known = cut_offs.iter_mut();
        match known.find(|known| known.spiffe_id == archived.spiffe_id) {
            Some(known) => {
                known.not_issued_before_millis = known
                    .not_issued_before_millis
                    .max(archived.not_issued_before_millis);
            }
            None => cut_offs.push(archived.clone()),
        }
    }
    cut_offs.truncate(MESH_CUT_OFFS_MAX);
    change.put_mesh_ca(v1::MeshCa {
        cut_offs,
        modify_index: change.index,
        roots_modify_index: change.index,
        ..v1::MeshCa::clone(restored)
    });
}

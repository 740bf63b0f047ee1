//! Applies updates to the mesh CA, which is a single row that the leader replaces using compare-and-set.
//!
//! Maintains the row's indexes and enforces its limits. The leader generates keys and certificates, and encrypts
//! private keys, before proposing the command.

use weft_proto::v1;

use crate::read::mesh_ca::public_part;
use crate::refusal::{CatalogCommandResult, applied, conflict, invalid};
use crate::rows::StateChange;
use crate::state::MESH_CA_KEY;

/// Maximum number of CA roots. Includes the active root and older roots that are still needed to verify unexpired leaf
/// certificates.
pub const MESH_ROOTS_MAX: usize = 16;
/// Maximum number of blocked identities in the CA's `cut_offs` list.
pub const MESH_CUT_OFFS_MAX: usize = 1_024;
/// Maximum size of the mesh CA row in bytes.
pub const MESH_CA_BYTES_MAX: usize = 1 << 20;

pub(crate) fn command(
    change: &mut StateChange<'_>,
    command: &v1::MeshCaCommand,
) -> CatalogCommandResult {
    let Some(wanted) = &command.wanted else {
        return Err(invalid("ca.missing", "the command names no CA"));
    };
    check(wanted)?;
    let before = change.state.mesh_ca.get(MESH_CA_KEY).cloned();
    let current = before.as_ref().map_or(0, |before| before.modify_index);
    if command.expect_modify_index != current {
        return Ok(applied(false));
    }
    let index = change.index;
    let before = before.as_deref();
    let mut row = wanted.clone();
    let same_config = before.is_some_and(|before| {
        before.provider == row.provider
            && before.config_json == row.config_json
            && before.force_without_cross_signing == row.force_without_cross_signing
    });
    row.config_create_index = before.map_or(index, |before| before.config_create_index);
    row.config_modify_index = before
        .filter(|_| same_config)
        .map_or(index, |before| before.config_modify_index);
    for root in &mut row.roots {
        let known = before.and_then(|before| before.roots.iter().find(|known| known.id == root.id));
        root.create_index = known.map_or(index, |known| known.create_index);
        root.modify_index = known
            .filter(|known| public_part(known) == public_part(root))
            .map_or(index, |known| known.modify_index);
    }
    let publics = |row: &v1::MeshCa| row.roots.iter().map(public_part).collect::<Vec<_>>();
    let same_roots = before
        .is_some_and(|before| publics(before) == publics(&row) && before.cut_offs == row.cut_offs);
    row.roots_modify_index = before
        .filter(|_| same_roots)
        .map_or(index, |before| before.roots_modify_index);
    row.modify_index = index;
    change.put_mesh_ca(row);
    Ok(applied(true))
}

fn check(wanted: &v1::MeshCa) -> Result<(), v1::Refusal> {
    let active = wanted.roots.iter().filter(|root| root.active).count();
    if wanted.trust_domain.is_empty() || active != 1 {
        return Err(invalid(
            "ca.incomplete",
            "a CA needs a trust domain and exactly one active root",
        ));
    }
    let bytes = prost::Message::encoded_len(wanted);
    if wanted.roots.len() > MESH_ROOTS_MAX
        || wanted.cut_offs.len() > MESH_CUT_OFFS_MAX
        || bytes > MESH_CA_BYTES_MAX
    {
        return Err(conflict(
            "ca.too_many",
            format!(
                "the CA keeps at most {MESH_ROOTS_MAX} roots, {MESH_CUT_OFFS_MAX} cut-off identities and {MESH_CA_BYTES_MAX} bytes: rotate again when older roots have retired"
            ),
        ));
    }
    Ok(())
}

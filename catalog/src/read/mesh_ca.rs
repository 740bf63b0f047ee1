//! Queries on the mesh CA.
//!
//! Defines the result index for the roots, and which parts of a CA are public. Sealed private keys are never decrypted
//! here.

use std::sync::Arc;

use weft_proto::v1::{MeshCa, MeshRoot};

use crate::read::{IndexedResult, StateReader};
use crate::state::MESH_CA_KEY;
use crate::topics::TableTopic;

impl<'a> StateReader<'a> {
    /// Returns the mesh CA record, including its sealed keys. The result index is the last change to the roots.
    /// Blocking queries watch the CA record.
    #[must_use]
    pub fn mesh_ca(&self) -> IndexedResult<Option<&'a Arc<MeshCa>>> {
        self.trace.note_table(TableTopic::MeshCa);
        let row = self.state.mesh_ca.get(MESH_CA_KEY);
        self.answer(row.map_or(0, |row| row.roots_modify_index), row)
    }
}

/// Returns a copy of the CA record without private keys.
#[must_use]
pub fn without_keys(row: &MeshCa) -> MeshCa {
    let mut seen = row.clone();
    for root in &mut seen.roots {
        let created = root.create_index;
        let modified = root.modify_index;
        *root = public_part(root);
        root.create_index = created;
        root.modify_index = modified;
    }
    // Recompute the index, because the stored `modify_index` also advances on key changes, which this copy does not
    // show.
    seen.modify_index = seen.roots_modify_index.max(seen.config_modify_index);
    seen
}

/// Returns `true` if this datacenter can sign with the root. Returns `false` if the datacenter's CA is an intermediate
/// signed by the primary datacenter.
#[must_use]
pub const fn is_own_root(root: &MeshRoot) -> bool {
    root.intermediate.is_empty() || root.given
}

/// Returns a copy of a root without private keys, indexes and leader-only fields.
pub(crate) fn public_part(root: &MeshRoot) -> MeshRoot {
    MeshRoot {
        keys: Vec::new(),
        create_index: 0,
        modify_index: 0,
        leaf_ttl_max_millis: 0,
        given: false,
        intermediate: String::new(),
        ..root.clone()
    }
}

//! Queries of the mesh's CA.
//!
//! Owns: the index of the roots, and which parts of a CA are public.
//! Never: opens a sealed key.

use std::sync::Arc;

use weft_proto::v1::{MeshCa, MeshRoot};

use crate::read::{IndexedResult, StateReader};
use crate::state::MESH_CA_KEY;
use crate::topics::TableTopic;

impl<'a> StateReader<'a> {
    /// The CA's row, including its sealed keys; the index is that of the roots. Scope: the CA.
    #[must_use]
    pub fn mesh_ca(&self) -> IndexedResult<Option<&'a Arc<MeshCa>>> {
        self.trace.note_table(TableTopic::MeshCa);
        let row = self.state.mesh_ca.get(MESH_CA_KEY);
        self.answer(row.map_or(0, |row| row.roots_modify_index), row)
    }
}

/// The public part of the CA's row, without private keys.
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
    // The row's own index also changes with keys, which are not included here.
    seen.modify_index = seen.roots_modify_index.max(seen.config_modify_index);
    seen
}

/// Whether this datacenter can have the root sign, and is not one whose CA the primary datacenter has signed.
#[must_use]
pub const fn is_own_root(root: &MeshRoot) -> bool {
    root.intermediate.is_empty() || root.given
}

/// The public part of a root: without private keys, indexes, and fields that only the leader uses.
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

//! Peered clusters and the catalog data imported from them.
//!
//! Defines [`PeeringTables`] and provides read access to a peer's imported catalog. Imports are applied by
//! [`crate::apply`].

use std::sync::Arc;

use weft_proto::v1;

use crate::digest::{DigestContent, HashedTable, WordHasher};
use crate::keys::{self, FoldedName};
use crate::state::CatalogState;

/// Peering records, and the data imported from each peer.
#[derive(Clone, Default)]
pub(crate) struct PeeringTables {
    /// Peerings, keyed by name.
    pub(crate) records: HashedTable<FoldedName, Arc<v1::Peering>>,
    /// Imported services, keyed by peering name. Each import is a separate catalog state that uses the local cluster's
    /// indexes.
    pub(crate) imports: HashedTable<FoldedName, Arc<CatalogState>>,
    /// Index of the last change to any peering record, or 0 if there has been no change.
    pub(crate) index: u64,
}

impl PeeringTables {
    /// Returns `true` if no peering has ever existed.
    pub(crate) fn is_unused(&self) -> bool {
        self.index == 0
    }

    /// Adds the peering tables to the state hash. Does nothing if no peering has ever existed, so that hashes remain
    /// compatible with older versions.
    pub(crate) fn digest(&self, fold: &mut WordHasher) {
        if self.is_unused() {
            return;
        }
        for word in [self.records.sum(), self.imports.sum(), self.index] {
            fold.word(word);
        }
    }
}

impl DigestContent for Arc<CatalogState> {
    fn digest(&self, fold: &mut WordHasher) {
        fold.word(self.hash());
    }
}

impl CatalogState {
    /// Returns the catalog data imported from a peer, or an empty state if nothing was imported.
    ///
    /// Blocking queries work on the returned state, because it uses the local cluster's indexes and imports wake its
    /// watchers.
    #[must_use]
    pub fn imported(&self, peer: &str) -> Arc<Self> {
        match self.peerings.imports.get(keys::fold(peer).as_ref()) {
            Some(import) => import.clone(),
            // The peering may have been removed together with its rows, so the empty result's index must be at least
            // the index of the last peering change.
            None => {
                let floor = self.scalars.floor.max(self.peerings.index);
                Arc::new(Self::empty_import(floor))
            }
        }
    }

    /// Creates an empty import. `floor` is the lower bound for the index of every query result.
    pub(crate) fn empty_import(floor: u64) -> Self {
        let mut state = Self {
            is_import: true,
            ..Self::default()
        };
        state.scalars.index = floor;
        state.scalars.floor = floor;
        state
    }

    /// Marks all peerings and imported data as modified at `index`. Does nothing if no peering has ever existed.
    pub(crate) fn raise_peering_indexes(&mut self, index: u64) {
        if self.peerings.is_unused() {
            return;
        }
        let peerings = Arc::make_mut(&mut self.peerings);
        peerings.index = index;
        let imports = peerings.imports.clone();
        for (peer, import) in imports.iter() {
            let mut import = Self::clone(import);
            import.scalars.index = index;
            import.scalars.floor = index;
            import.scalars.reaped = index;
            peerings.imports.insert(peer.clone(), Arc::new(import));
        }
    }
}

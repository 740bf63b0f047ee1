//! Mutations of peerings and imported data.
//!
//! Removing an import wakes its readers. Individual imported rows are modified through a [`StateChange`] on the
//! import's separate state.

use std::sync::Arc;

use weft_proto::v1;

use super::StateChange;
use crate::keys::{self, FoldedName};
use crate::state::{CatalogState, PeeringTables};
use crate::topics::TableTopic;

impl StateChange<'_> {
    fn peerings(&mut self) -> &mut PeeringTables {
        Arc::make_mut(&mut self.state.peerings)
    }

    pub(crate) fn put_peering(&mut self, row: v1::Peering) {
        let index = self.index;
        let peerings = self.peerings();
        peerings
            .records
            .insert(keys::name(&row.name), Arc::new(row));
        peerings.index = index;
        self.bump_table(TableTopic::Peerings);
    }

    /// Removes a peering and all data imported from that peer.
    pub(crate) fn drop_peering(&mut self, name: &FoldedName) {
        let index = self.index;
        let peerings = self.peerings();
        if peerings.records.remove(name).is_some() {
            peerings.index = index;
            self.bump_table(TableTopic::Peerings);
        }
        self.drop_import(name);
    }

    /// Replaces the data imported from a peer. The caller must record the touched topics.
    pub(crate) fn put_import(&mut self, peer: FoldedName, import: CatalogState) {
        self.peerings().imports.insert(peer, Arc::new(import));
    }

    /// Removes all data imported from a peer. Wakes all watchers, because an import may have too many rows to touch
    /// their topics individually.
    pub(crate) fn drop_import(&mut self, peer: &FoldedName) {
        let import = self.peerings().imports.remove(peer);
        if import.is_some_and(|import| !import.services.is_empty() || !import.config.is_empty()) {
            self.touched.touch_everything();
        }
    }
}

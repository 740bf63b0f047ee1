//! Access to data imported from peered clusters, for callers that only have a `StateReader`.

use std::sync::Arc;

use crate::read::StateReader;
use crate::state::CatalogState;
use crate::topics::TableTopic;

impl StateReader<'_> {
    /// Returns the catalog data imported from a peer. Blocking queries watch the peerings table. Reads on the returned
    /// state record their topics separately.
    #[must_use]
    pub fn imported(&self, peer: &str) -> Arc<CatalogState> {
        self.trace.note_table(TableTopic::Peerings);
        self.state.imported(peer)
    }
}

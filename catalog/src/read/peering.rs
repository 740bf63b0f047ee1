//! Queries on peerings.
//!
//! Defines the result index for peerings, and which fields of a peering are visible only to servers. Imported data is
//! read separately, through `CatalogState::imported`.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1::Peering;

use crate::keys;
use crate::read::{IndexedResult, StateReader};
use crate::topics::TableTopic;

impl<'a> StateReader<'a> {
    /// Returns all peerings, sorted by name. Blocking queries watch the peerings table.
    #[must_use]
    pub fn peerings(&self) -> IndexedResult<Vec<&'a Arc<Peering>>> {
        self.trace.note_table(TableTopic::Peerings);
        let peerings = &self.state.peerings;
        self.answer(peerings.index, peerings.records.values().collect())
    }

    /// Looks up a peering by name, ignoring case. Blocking queries watch the peerings table.
    #[must_use]
    pub fn peering(&self, name: &str) -> IndexedResult<Option<&'a Arc<Peering>>> {
        self.trace.note_table(TableTopic::Peerings);
        let peerings = &self.state.peerings;
        let row = peerings.records.get(keys::fold(name).as_ref());
        self.answer(peerings.index, row)
    }
}

/// Returns a copy of a peering with its secrets removed, which is safe to send to agents.
pub(crate) fn without_secrets(row: &Peering) -> Peering {
    Peering {
        secret_hash: Bytes::new(),
        token_hash: Bytes::new(),
        sealed_secret: String::new(),
        ..row.clone()
    }
}

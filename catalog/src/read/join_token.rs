//! Queries of join tokens and revoked machines.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1::JoinToken;
use weft_proto::v1::RevokedNode;

use crate::CatalogState;
use crate::read::{IndexedResult, StateReader};
use crate::topics::TableTopic;

impl CatalogState {
    /// The join token whose secret has this SHA-256 hash.
    #[must_use]
    pub fn join_token(&self, secret_hash: &Bytes) -> Option<&Arc<JoinToken>> {
        self.join_tokens.with_secret_hash(secret_hash)
    }

    /// Whether restoring `archive` makes these servers replace those of another cluster. They then know nothing of what has
    /// happened there since the archive was saved.
    #[must_use]
    pub fn is_replacement_of(&self, archive: &Self) -> bool {
        self.restore_epoch() == 0 && self.cluster_id() != archive.cluster_id()
    }

    /// Number of join tokens that can still be used. Only these count towards the limit.
    #[must_use]
    pub fn open_join_tokens(&self) -> usize {
        self.join_tokens.len() - self.join_tokens.ended(self.cluster_time(), 0).count()
    }
}

impl<'a> StateReader<'a> {
    /// All revoked machines, sorted by name. Scope: the operator table.
    #[must_use]
    pub fn revoked_nodes(&self) -> IndexedResult<Vec<&'a Arc<RevokedNode>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.revoked_nodes.values().collect(),
        )
    }

    /// All join tokens, sorted by id, including those that expired less than a day ago. Scope: the operator table.
    #[must_use]
    pub fn join_tokens(&self) -> IndexedResult<Vec<&'a Arc<JoinToken>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.join_tokens.values().collect(),
        )
    }
}

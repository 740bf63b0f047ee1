//! Queries on join tokens and revoked machines.

use std::sync::Arc;

use bytes::Bytes;
use weft_proto::v1::JoinToken;
use weft_proto::v1::RevokedNode;

use crate::CatalogState;
use crate::read::{IndexedResult, StateReader};
use crate::topics::TableTopic;

impl CatalogState {
    /// Looks up a join token by the SHA-256 hash of its secret.
    #[must_use]
    pub fn join_token(&self, secret_hash: &Bytes) -> Option<&Arc<JoinToken>> {
        self.join_tokens.with_secret_hash(secret_hash)
    }

    /// Returns `true` if restoring `archive` would make this cluster a replacement for a different cluster. A
    /// replacement cluster has no record of changes made in the original cluster after the archive was saved.
    #[must_use]
    pub fn is_replacement_of(&self, archive: &Self) -> bool {
        self.restore_epoch() == 0 && self.cluster_id() != archive.cluster_id()
    }

    /// Returns the number of join tokens that are still usable. Only usable tokens count towards the token limit.
    #[must_use]
    pub fn open_join_tokens(&self) -> usize {
        self.join_tokens.len()
            - self
                .join_tokens
                .expired_or_used_up(self.cluster_time(), 0)
                .count()
    }
}

impl<'a> StateReader<'a> {
    /// Returns all revoked machines, sorted by name. Blocking queries watch the operator table.
    #[must_use]
    pub fn revoked_nodes(&self) -> IndexedResult<Vec<&'a Arc<RevokedNode>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.revoked_nodes.values().collect(),
        )
    }

    /// Returns all join tokens sorted by ID, including tokens that expired less than a day ago. Blocking queries watch
    /// the operator table.
    #[must_use]
    pub fn join_tokens(&self) -> IndexedResult<Vec<&'a Arc<JoinToken>>> {
        self.trace.note_table(TableTopic::Operator);
        self.answer(
            self.state.scalars.tables.operator,
            self.state.join_tokens.values().collect(),
        )
    }
}

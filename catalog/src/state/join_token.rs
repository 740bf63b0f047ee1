//! The join token table, which keeps tokens and their secondary indexes in sync.

use std::sync::Arc;

use bytes::Bytes;
use imbl::OrdSet;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use crate::digest::HashedTable;
use crate::keys::{self, FoldedName};

/// Join tokens, keyed by ID.
#[derive(Clone, Default)]
pub(crate) struct JoinTokenTable {
    rows: HashedTable<FoldedName, Arc<v1::JoinToken>>,
    by_secret_hash: OrdSet<(Bytes, FoldedName)>,
    by_end: OrdSet<(u64, FoldedName)>,
}

impl JoinTokenTable {
    /// Time for which an expired or used-up token is retained, so that operators can still inspect it (one day).
    pub(crate) const RETENTION_MILLIS: u64 = 24 * 3_600_000;

    pub(crate) fn insert(&mut self, token: v1::JoinToken) {
        let id = keys::name(&token.id);
        self.remove(&id);
        self.by_secret_hash
            .insert((token.secret_hash.clone(), id.clone()));
        self.by_end.insert((end_millis(&token), id.clone()));
        self.rows.insert(id, Arc::new(token));
    }

    pub(crate) fn remove(&mut self, id: &str) -> Option<Arc<v1::JoinToken>> {
        let id = keys::name(id);
        let token = self.rows.remove(&id)?;
        self.by_secret_hash
            .remove(&(token.secret_hash.clone(), id.clone()));
        self.by_end.remove(&(end_millis(&token), id));
        Some(token)
    }

    pub(crate) fn with_secret_hash(&self, hash: &Bytes) -> Option<&Arc<v1::JoinToken>> {
        let first = (hash.clone(), FoldedName::from(""));
        let (found, id) = self.by_secret_hash.range(first..).next()?;
        self.rows.get(id).filter(|_| found == hash)
    }

    /// Returns the IDs of the tokens that expired or were used up at least `age_millis` ago, oldest first.
    pub(crate) fn expired_or_used_up(
        &self,
        now: UnixMillis,
        age_millis: u64,
    ) -> impl Iterator<Item = FoldedName> {
        self.by_end
            .iter()
            .take_while(move |(end, _)| end.saturating_add(age_millis) <= now.get())
            .map(|(_, id)| id.clone())
    }
}

impl std::ops::Deref for JoinTokenTable {
    type Target = HashedTable<FoldedName, Arc<v1::JoinToken>>;

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

fn end_millis(token: &v1::JoinToken) -> u64 {
    match token.used_millis {
        0 => token.expires_millis,
        used => used,
    }
}

//! Looks up prepared queries by ID or name, and returns the hashes of their tokens.
//!
//! Query execution is implemented in [`crate::prepared_query`].

use std::sync::Arc;

use weft_proto::v1::PreparedQuery;

use crate::acl::secret_hash;
use crate::keys;
use crate::prepared_query_name::{NAME_BYTES_MAX, is_template};
use crate::prepared_query_token::hash_in_view;
use crate::read::{IndexedResult, StateReader};

impl<'a> StateReader<'a> {
    /// Returns all prepared queries, sorted by ID. The result carries the index of the whole state.
    #[must_use]
    pub fn prepared_queries(&self) -> IndexedResult<Vec<&'a Arc<PreparedQuery>>> {
        self.answer(
            self.state.scalars.index,
            self.state.queries.values().collect(),
        )
    }

    /// Looks up a prepared query by ID. The result carries the index of the whole state.
    #[must_use]
    pub fn prepared_query(&self, id: &str) -> IndexedResult<Option<&'a Arc<PreparedQuery>>> {
        let row = self.state.queries.get(keys::fold(id).as_ref());
        self.answer(self.state.scalars.index, row)
    }

    /// Finds the prepared query for `name`, ignoring case. Tries an ID match first, then an exact name match, and then
    /// the template with the longest matching prefix.
    #[must_use]
    pub fn find_prepared_query(&self, name: &str) -> Option<&'a Arc<PreparedQuery>> {
        let name = keys::fold(name);
        if let Some(query) = self.state.queries.get(name.as_ref()) {
            return Some(query);
        }
        let named = |name: &str| {
            let id = self.state.query_names.get(name)?;
            self.state.queries.get(id)
        };
        if let Some(query) = named(&name).filter(|query| !is_template(query)) {
            return Some(query);
        }
        // Stored names are never this long, and substituting such a name into a template could produce very large
        // strings.
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
        let mut ends = (0..=name.len())
            .rev()
            .filter(|end| name.is_char_boundary(*end));
        ends.find_map(|end| named(&name[..end]).filter(|query| is_template(query)))
    }

    /// Returns the SHA-256 hash of the token secret that the query runs with, or `None` if the query has no token and
    /// runs with the client's permissions.
    ///
    /// `query` must have been read from this state, because views store the hash instead of the secret.
    #[must_use]
    pub fn query_token_hash(&self, query: &PreparedQuery) -> Option<[u8; 32]> {
        match query.token.as_str() {
            "" => None,
            token if self.state.is_view => Some(hash_in_view(token)),
            secret => Some(secret_hash(secret)),
        }
    }
}

//! Prepared query names: the length limit, template detection, and the lookup key.
//!
//! Query lookup is implemented in [`crate::read`].

use weft_proto::v1::PreparedQuery;

use crate::keys::{self, FoldedName};

/// Maximum length of a query's name in bytes. Longer names never match a template either.
pub const NAME_BYTES_MAX: usize = 1_024;

/// Returns `true` if the query is a template, which matches every name that starts with the query's name.
#[must_use]
pub fn is_template(query: &PreparedQuery) -> bool {
    query
        .template
        .as_ref()
        .is_some_and(|template| !template.r#type.is_empty())
}

/// Returns the key for looking up a query by name, or `None` for an unnamed query, which can only be looked up by ID.
pub(crate) fn name_key(query: &PreparedQuery) -> Option<FoldedName> {
    (!query.name.is_empty() || is_template(query)).then(|| keys::name(&query.name))
}

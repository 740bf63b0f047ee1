//! Hashes the tokens of prepared queries for use in views.
//!
//! Views contain the hash in place of the secret, so a client agent can execute a query without learning the query's
//! token.

use std::sync::Arc;

use weft_proto::v1::PreparedQuery;

use crate::acl::secret_hash;

/// Prefix that marks a hashed token. The hash reuses the secret's field, because older agents drop unknown fields,
/// which would make their views diverge from the server's.
const HASH_PREFIX: &str = "sha256:";

/// Returns the query with its token replaced by the token's hash. A query without a token is returned unchanged.
pub(crate) fn with_hashed_token(query: &Arc<PreparedQuery>) -> Arc<PreparedQuery> {
    if query.token.is_empty() {
        return query.clone();
    }
    let hash = hex::encode(secret_hash(&query.token));
    Arc::new(PreparedQuery {
        token: format!("{HASH_PREFIX}{hash}"),
        ..PreparedQuery::clone(query)
    })
}

/// Returns the hash for a token stored in a view. Views from older versions store the plain secret, which is hashed
/// here.
pub(crate) fn hash_in_view(token: &str) -> [u8; 32] {
    let mut hash = [0; 32];
    let digits = token.strip_prefix(HASH_PREFIX);
    match digits.map(|digits| hex::decode_to_slice(digits, &mut hash)) {
        Some(Ok(())) => hash,
        Some(Err(_)) | None => secret_hash(token),
    }
}

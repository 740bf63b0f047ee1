//! Errors from resolving an ACL token.

/// Error returned when a token cannot be resolved to permissions. The request was not executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token does not exist or has expired. Retrying with the same token will not help.
    #[error("ACL not found")]
    Unknown,
    /// No server could be queried, and `acl.down_policy` does not allow the request. Safe to retry.
    #[error("Permission denied: the token could not be checked: {0}")]
    Unavailable(String),
}

impl TokenError {
    /// Returns the stable reason id used by `weft explain`.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Unknown => "acl.denied.unknown_token",
            Self::Unavailable(_) => "acl.denied.no_server",
        }
    }
}

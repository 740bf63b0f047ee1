//! Errors for requests that lack a required valid token.
//!
//! Defines the HTTP status of each `jwt.*` reason ID, and which error is reported when several providers reject a
//! request.

/// Error returned when a request has no token that satisfies a requirement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRefusal {
    /// Stable reason id.
    pub reason: &'static str,
    /// Error message for the client. Never contains data from the request.
    pub detail: String,
    /// Name of the provider for which a key refresh could make the token valid. `None` if a refresh would not help.
    pub waits_for: Option<String>,
}

impl TokenRefusal {
    pub(super) fn new(reason: &'static str, detail: impl Into<String>) -> Self {
        Self {
            reason,
            detail: detail.into(),
            waits_for: None,
        }
    }

    /// Returns the HTTP status for this error: 403 if the token is valid but lacks the required claims, 503 if the keys
    /// are unavailable, and 401 otherwise. Applications typically react to 401 by redirecting the user to log in.
    #[must_use]
    pub fn status(&self) -> u16 {
        match self.reason {
            "jwt.claims" => 403,
            "jwt.keys_unavailable" => 503,
            _ => 401,
        }
    }

    /// Returns the priority of this error. If several providers reject a request, the error with the highest rank is
    /// reported.
    ///
    /// Unavailable keys rank highest, because the token may be valid. An issuer mismatch ranks low, because the token
    /// was probably intended for a different provider.
    pub(super) fn rank(&self) -> u8 {
        match self.reason {
            "jwt.keys_unavailable" => 4,
            "jwt.claims" => 3,
            "jwt.missing" => 0,
            "jwt.issuer" => 1,
            _ => 2,
        }
    }
}

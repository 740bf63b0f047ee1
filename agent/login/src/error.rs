//! Errors for logins, auth methods and binding rules.

/// A login or validation error. The message indicates whether the user, an operator or the login provider needs to act.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoginError {
    /// The login was denied. It may succeed with a different credential.
    #[error("{message}")]
    Denied {
        /// Stable reason id, for `weft explain`.
        reason: &'static str,
        message: String,
    },
    /// An auth method or a binding rule has invalid settings, which an operator must correct.
    #[error("{message}")]
    Invalid {
        /// Stable reason id, for `weft explain`.
        reason: &'static str,
        message: String,
    },
    /// The provider did not respond, or its response cannot be used. The same login may succeed later.
    #[error("{message}")]
    Provider {
        /// Stable reason id, for `weft explain`.
        reason: &'static str,
        message: String,
    },
}

impl LoginError {
    /// Returns the stable reason id used by `weft explain`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Denied { reason, .. }
            | Self::Invalid { reason, .. }
            | Self::Provider { reason, .. } => reason,
        }
    }

    pub(crate) fn denied(reason: &'static str, message: impl Into<String>) -> Self {
        Self::Denied {
            reason,
            message: message.into(),
        }
    }

    pub(crate) fn invalid_method(message: impl std::fmt::Display) -> Self {
        Self::Invalid {
            reason: "login.method",
            message: format!("Invalid Auth Method: {message}"),
        }
    }

    pub(crate) fn invalid_rule(message: impl std::fmt::Display) -> Self {
        Self::Invalid {
            reason: "login.rule",
            message: format!("Invalid Binding Rule: {message}"),
        }
    }
}

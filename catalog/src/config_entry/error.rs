//! The error type for parsing and validating a config entry.

use super::kind::ConfigEntryKindError;

/// Error from parsing or validating a single config entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigEntryError {
    /// A value is missing or has the wrong type.
    #[error("{0}")]
    Decode(String),
    /// The entry contains fields that are unknown for its kind.
    #[error("{0}")]
    UnknownField(String),
    /// The kind does not exist or cannot be written.
    #[error(transparent)]
    Kind(#[from] ConfigEntryKindError),
    /// The values have the correct types but fail validation.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigEntryError {
    pub(crate) fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid(text.into())
    }

    /// Returns the stable reason id of this error.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Decode(_) => "config.decode",
            Self::UnknownField(_) => "config.field.unknown",
            Self::Kind(error) => error.reason(),
            Self::Invalid(_) => "config.invalid",
        }
    }
}

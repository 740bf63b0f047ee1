//! Error types for requests to Vault.

/// The cause of a [`VaultError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VaultFault {
    /// The request timed out, or Vault is not ready.
    Unreachable,
    Sealed,
    /// The token is invalid, or the login failed.
    Token,
    /// The token's policies do not grant access to the path.
    Denied,
    /// Nothing is mounted at the path.
    NotFound,
    /// Vault rejected the request, or its response is missing a required field.
    Refused,
}

/// A failed request to Vault. The request had no effect, unless Vault was unreachable, in which case the outcome is
/// unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct VaultError {
    pub fault: VaultFault,
    text: String,
}

impl VaultError {
    pub(crate) fn new(fault: VaultFault, text: impl Into<String>) -> Self {
        let text = text.into();
        Self { fault, text }
    }

    /// Returns a stable reason ID.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self.fault {
            VaultFault::Unreachable => "vault.unreachable",
            VaultFault::Sealed => "vault.sealed",
            VaultFault::Token => "vault.token",
            VaultFault::Denied => "vault.denied",
            VaultFault::NotFound => "vault.not_found",
            VaultFault::Refused => "vault.refused",
        }
    }
}

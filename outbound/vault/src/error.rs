//! Why a request to Vault has failed.

/// The cause of a [`VaultError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VaultFault {
    /// No response in time, or Vault is not ready.
    Unreachable,
    Sealed,
    /// The token is not valid, or there is none because the login has failed.
    Token,
    /// The token's policies lack a path.
    Denied,
    /// Nothing is mounted at the path.
    NotFound,
    /// Vault has refused the request, or its response lacks something.
    Refused,
}

/// A failed request. Unless Vault was unreachable, nothing has changed there.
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

    /// A stable reason id.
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

//! Encrypts secrets in the replicated state other than the CA key. Like the CA key, each secret is encrypted once for
//! every server.
//!
//! Callers store the encrypted secrets and define their purpose.

use weft_identity::Secret;
use weft_proto::v1;

use super::{CaError, CertificateAuthority, seal_for_all};

impl CertificateAuthority {
    /// Encrypts a secret for all servers. The same `purpose` must be passed to [`Self::open_secret`].
    pub(crate) fn seal_secret(
        &self,
        purpose: &str,
        secret: &[u8],
    ) -> Result<Vec<v1::SealedKey>, CaError> {
        seal_for_all(&self.server.seal_recipients(), purpose, secret)
    }

    /// Decrypts a secret with this server's key. Returns `None` if the secret was not encrypted for this server.
    pub(crate) fn open_secret(
        &self,
        purpose: &str,
        sealed: &[v1::SealedKey],
    ) -> Option<Secret<Vec<u8>>> {
        self.server.opening_keys().find_map(|key| {
            let own = sealed
                .iter()
                .find(|copy| *copy.public_key == *key.public_key())?;
            key.open(purpose.as_bytes(), &own.sealed).ok()
        })
    }

    /// Returns `true` if at least one current server can decrypt the secret.
    pub(crate) fn is_sealed_for_any_server(&self, sealed: &[v1::SealedKey]) -> bool {
        let recipients = self.server.seal_recipients();
        let mut copies = sealed.iter();
        copies.any(|copy| recipients.contains(&copy.public_key))
    }

    /// Returns `true` if the secret is encrypted for exactly the current set of servers, or if `sealed` is empty.
    pub(crate) fn is_sealed_for_servers(&self, sealed: &[v1::SealedKey]) -> bool {
        let recipients = self.server.seal_recipients();
        let is_current = |copy: &v1::SealedKey| recipients.contains(&copy.public_key);
        sealed.is_empty() || (sealed.len() == recipients.len() && sealed.iter().all(is_current))
    }
}

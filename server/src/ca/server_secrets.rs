//! Secrets of the replicated state besides the CA's own key. They are sealed in the same way: once for every server.
//!
//! Owns: which servers can open them. Never: stores one, or knows what it is for.

use weft_identity::Secret;
use weft_proto::v1;

use super::{CaError, CertificateAuthority, seal_for_all};

impl CertificateAuthority {
    /// Seals a secret for all servers. [`Self::open_secret`] needs the same `purpose`.
    pub(crate) fn seal_secret(
        &self,
        purpose: &str,
        secret: &[u8],
    ) -> Result<Vec<v1::SealedKey>, CaError> {
        seal_for_all(&self.server.seal_recipients(), purpose, secret)
    }

    /// Opens a secret with this server's own key; `None`: it is not sealed for this server.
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

    /// Whether one of the current servers can open a secret.
    pub(crate) fn is_sealed_for_any_server(&self, sealed: &[v1::SealedKey]) -> bool {
        let recipients = self.server.seal_recipients();
        let mut copies = sealed.iter();
        copies.any(|copy| recipients.contains(&copy.public_key))
    }

    /// Whether a secret is sealed for exactly the current servers. One that does not exist is.
    pub(crate) fn is_sealed_for_servers(&self, sealed: &[v1::SealedKey]) -> bool {
        let recipients = self.server.seal_recipients();
        let is_current = |copy: &v1::SealedKey| recipients.contains(&copy.public_key);
        sealed.is_empty() || (sealed.len() == recipients.len() && sealed.iter().all(is_current))
    }
}

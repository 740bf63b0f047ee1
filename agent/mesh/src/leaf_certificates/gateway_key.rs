//! Fetches the private keys of gateway certificates that the servers obtain from public CAs.
//!
//! In transit, a key is always encrypted for the requesting agent. Keys are not stored here.

use async_trait::async_trait;
use weft_identity::server_request::KEY_PURPOSE;
use weft_identity::{Secret, ServerKey};

use super::LeafCertificates;
use super::leaf::LeafError;

/// A source of gateway certificates and their private keys.
#[async_trait]
pub(crate) trait GatewayKeySource: Send + Sync {
    /// Returns the current chain and private key, both in PEM format, of an `acme-certificate` that the gateway serves.
    async fn certificate(
        &self,
        gateway: &str,
        certificate: &str,
    ) -> Result<(String, Secret<String>), LeafError>;
}

#[async_trait]
impl GatewayKeySource for LeafCertificates {
    async fn certificate(
        &self,
        gateway: &str,
        certificate: &str,
    ) -> Result<(String, Secret<String>), LeafError> {
        let own = ServerKey::ephemeral().map_err(|_| LeafError::Key)?;
        let token = self.inner.local.service_token(gateway);
        let signer = &self.inner.signer;
        let found = signer.certificate_key(gateway, certificate, &token, own.public_key());
        let found = found.await?;
        let opened = own.open(KEY_PURPOSE.as_bytes(), &found.sealed);
        let opened = opened.map_err(|why| LeafError::Unreachable(why.to_string()))?;
        let key = String::from_utf8(opened.reveal().clone());
        let key = key.map_err(|_| {
            LeafError::Unreachable("the private key is not text in PEM format".to_owned())
        })?;
        Ok((found.chain, Secret::new(key)))
    }
}

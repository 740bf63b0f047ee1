//! Private keys of the certificates that the servers get from public certificate authorities, for gateways.
//!
//! Owns: that a key crosses the network only sealed for the agent that requested it. Never: stores one.

use async_trait::async_trait;
use weft_identity::server_request::KEY_PURPOSE;
use weft_identity::{Secret, ServerKey};

use super::LeafCertificates;
use super::leaf::LeafError;

/// Finds the certificates of gateways.
#[async_trait]
pub(crate) trait GatewayKeySource: Send + Sync {
    /// The current chain of an `acme-certificate` that the gateway serves, and its private key; both PEM.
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

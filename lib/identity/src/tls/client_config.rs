//! Builds TLS client configurations that trust operator-specified roots.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::TrustedServers;
use crate::server_pair::certified_key;

/// Certificate chain and key with which a client authenticates.
pub type ClientIdentity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Builds a client configuration that verifies the server's certificate against `roots` and the dialed server name.
///
/// # Errors
/// Fails if `identity` is malformed or its key does not match its certificate.
pub fn client_config(
    provider: CryptoProvider,
    roots: Arc<RootCertStore>,
    identity: Option<ClientIdentity>,
) -> Result<ClientConfig, Error> {
    let servers = TrustedServers::new(roots, &provider);
    let own = identity
        .map(|(chain, key)| certified_key(chain, key, &provider))
        .transpose()?;
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers));
    Ok(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    })
}

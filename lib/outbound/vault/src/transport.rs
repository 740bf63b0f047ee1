//! Network transport for requests to Vault.
//!
//! TLS is configured from files supplied by the operator. The files are read for each connection, so certificates can
//! be renewed without a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use weft_identity::tls::{InsecureVerifier, client_config};
use weft_identity::{Secret, files};
use weft_outbound::{
    AddressPolicy, ClientIdentity, ConnectionOptions, fetch, parse_roots, system_roots,
};

use crate::settings::VaultTlsFiles;

const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Sends requests to Vault. Tests replace it with an in-memory implementation.
#[async_trait]
pub(crate) trait VaultTransport: Send + Sync {
    /// Sends one request. Returns an error message if no response was received.
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String>;
}

#[async_trait]
impl VaultTransport for VaultTlsFiles {
    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        request.extensions_mut().insert(ConnectionOptions {
            proxy: None,
            server_name: self.server_name.clone(),
        });
        let tls = || self.client_config().map(Arc::new);
        fetch(
            request,
            AddressPolicy::ConfigEntries,
            tls,
            RESPONSE_BYTES_MAX,
        )
        .await
    }
}

impl VaultTlsFiles {
    fn client_config(&self) -> Result<ClientConfig, String> {
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let insecure = InsecureVerifier::new(&provider);
        let identity = self
            .identity
            .as_ref()
            .map(|(certificate, key)| read_identity(certificate, key))
            .transpose()?;
        let config = client_config(provider, Arc::new(self.roots()?), identity);
        let mut config = config.map_err(|why| format!("cert_file and key_file: {why}"))?;
        if self.skips_verification {
            config
                .dangerous()
                .set_certificate_verifier(Arc::new(insecure));
        }
        Ok(config)
    }

    fn roots(&self) -> Result<RootCertStore, String> {
        let mut paths: Vec<PathBuf> = self.ca_file.iter().cloned().collect();
        if let Some(directory) = &self.ca_path {
            let entries = directory.read_dir();
            let entries =
                entries.map_err(|why| format!("ca_path {}: {why}", directory.display()))?;
            paths.extend(
                entries
                    .flatten()
                    .map(|entry| entry.path())
                    .filter(|path| path.is_file()),
            );
        }
        if self.skips_verification {
            return Ok(RootCertStore::empty());
        }
        if self.ca_file.is_none() && self.ca_path.is_none() {
            return system_roots();
        }
        let texts: Result<Vec<_>, _> = paths.iter().map(|path| read(path)).collect();
        parse_roots(&String::from_utf8_lossy(&texts?.join(&b'\n')))
    }
}

fn read_identity(certificate: &Path, key: &Path) -> Result<ClientIdentity, String> {
    let chain = read(certificate)?;
    let chain = CertificateDer::pem_slice_iter(&chain).flatten().collect();
    let pem = Secret::new(read(key)?);
    let parsed = PrivateKeyDer::from_pem_slice(pem.reveal());
    Ok((
        chain,
        parsed.map_err(|_| format!("{} has no private key in PEM", key.display()))?,
    ))
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    files::read(path).map_err(|why| why.to_string())
}

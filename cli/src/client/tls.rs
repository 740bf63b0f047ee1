//! HTTPS connections to an agent.
//!
//! Loads the client certificate and the CA certificates used to verify the agent.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use weft_identity::tls::{InsecureVerifier, client_config};

use crate::failure::CliFailure;

/// Paths of the system CA bundle on common distributions.
const SYSTEM_ROOTS: [&str; 3] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// Files and options for TLS.
pub(crate) struct TlsFiles {
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) ca_path: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) server_name: Option<String>,
    pub(crate) verify: bool,
}

/// A configured TLS connector for one host name.
pub(crate) struct AgentTlsConnector {
    connector: TlsConnector,
    name: ServerName<'static>,
    pub(crate) files: TlsFiles,
}

impl AgentTlsConnector {
    pub(crate) fn new(host: &str, files: TlsFiles) -> Result<Self, CliFailure> {
        let name = files.server_name.clone().unwrap_or_else(|| host.to_owned());
        let name = ServerName::try_from(name.clone())
            .map_err(|_| CliFailure::usage(format!("{name:?} is not a host name")))?;
        let identity = match (&files.cert, &files.key) {
            (None, None) => None,
            (Some(cert), Some(key)) => {
                let private = PrivateKeyDer::from_pem_slice(&read_pem(key)?)
                    .map_err(|error| unusable_file(key, &error))?;
                Some((certificates(cert)?, private))
            }
            _ => {
                return Err(CliFailure::usage(
                    "-client-cert and -client-key go together",
                ));
            }
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(files.roots()?);
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let mut config = client_config(provider, Arc::new(roots), identity).map_err(|error| {
            match &files.cert {
                Some(cert) => unusable_file(cert, &error),
                None => CliFailure::usage(error.to_string()),
            }
        })?;
        if !files.verify {
            let any = InsecureVerifier::new(config.crypto_provider());
            config.dangerous().set_certificate_verifier(Arc::new(any));
        }
        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            name,
            files,
        })
    }

    pub(crate) async fn connect(&self, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        self.connector.connect(self.name.clone(), stream).await
    }
}

impl TlsFiles {
    /// Loads the CA certificates. Returns an empty list if verification is disabled.
    pub(crate) fn roots(&self) -> Result<Vec<CertificateDer<'static>>, CliFailure> {
        if !self.verify {
            return Ok(Vec::new());
        }
        let mut paths: Vec<PathBuf> = self.ca_file.iter().cloned().collect();
        if let Some(directory) = &self.ca_path {
            let entries =
                std::fs::read_dir(directory).map_err(|error| unusable_file(directory, &error))?;
            paths.extend(
                entries
                    .filter_map(Result::ok)
                    .map(|entry| entry.path())
                    .filter(|path| path.is_file()),
            );
        }
        if paths.is_empty() {
            let given = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
            paths.extend(
                given
                    .into_iter()
                    .chain(SYSTEM_ROOTS.map(PathBuf::from))
                    .find(|path| path.is_file()),
            );
        }
        if paths.is_empty() && self.ca_path.is_none() {
            // Windows keeps its CA certificates in a store instead of a file.
            return Ok(rustls_native_certs::load_native_certs().certs);
        }
        let mut roots = Vec::new();
        for path in &paths {
            roots.extend(certificates(path)?);
        }
        Ok(roots)
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, CliFailure> {
    CertificateDer::pem_slice_iter(&read_pem(path)?)
        .collect::<Result<_, _>>()
        .map_err(|error| unusable_file(path, &error))
}

fn read_pem(path: &Path) -> Result<Vec<u8>, CliFailure> {
    let bytes = std::fs::read(path).map_err(|error| unusable_file(path, &error))?;
    Ok(weft_base::text_encoding::without_byte_order_mark(bytes))
}

fn unusable_file(path: &Path, error: &dyn std::fmt::Display) -> CliFailure {
    CliFailure::usage(format!("cannot use {}: {error}", path.display()))
}

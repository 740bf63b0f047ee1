//! Verifies servers on outgoing connections, and builds human-readable explanations of handshake failures.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::trusted::{TrustedServers, verify_name};
use super::{InsecureVerifier, TlsSettings};
use crate::certificate::{server_datacenter, server_name};
use crate::handshake_signatures::verify_handshake_signatures;

/// Returns the verifier for outgoing connections. If neither `verify_outgoing` nor `verify_dialled_name` is set, it
/// accepts any certificate.
pub(super) fn server_verifier(
    material: &TlsSettings,
    provider: &Arc<CryptoProvider>,
    roots: Option<Arc<RootCertStore>>,
) -> Arc<dyn ServerCertVerifier> {
    let verified = material.verify_outgoing || material.verify_dialled_name;
    match roots.filter(|_| verified) {
        Some(roots) => Arc::new(PeerVerifier::new(material, Arc::clone(provider), roots)),
        None => Arc::new(InsecureVerifier::new(provider)),
    }
}

/// Builds a gRPC client configuration that accepts any certificate issued by a CA in `roots` (PEM), without checking
/// the server name. Envoy verifies the agent the same way, because a Unix socket has no host name.
///
/// Fails if `roots` contains no certificates.
pub fn grpc_client_config(roots: &str) -> Result<rustls::ClientConfig, Error> {
    use rustls_pki_types::pem::PemObject as _;
    let mut store = RootCertStore::empty();
    store.add_parsable_certificates(CertificateDer::pem_slice_iter(roots.as_bytes()).flatten());
    if store.is_empty() {
        return Err(Error::General("there is no CA certificate".to_owned()));
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = PeerVerifier::new(&TlsSettings::default(), provider.clone(), Arc::new(store));
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Verifies a server's certificate. The name is checked only if `verify_server_hostname` or `verify_dialled_name` is
/// set.
#[derive(Debug)]
struct PeerVerifier {
    provider: Arc<CryptoProvider>,
    servers: TrustedServers,
    name: ExpectedName,
}

#[derive(Debug)]
enum ExpectedName {
    Any,
    Dialled,
    /// Expects `server.<dc>.<domain>`. Uses the local datacenter, unless the dialed name is the server name of another
    /// datacenter.
    Role {
        own: ServerName<'static>,
        domain: String,
    },
}

impl PeerVerifier {
    fn new(
        material: &TlsSettings,
        provider: Arc<CryptoProvider>,
        roots: Arc<RootCertStore>,
    ) -> Self {
        let role = ServerName::try_from(server_name(&material.datacenter, &material.domain));
        let name = match role {
            Ok(own) if material.verify_server_hostname => ExpectedName::Role {
                own,
                domain: material.domain.clone(),
            },
            // If the datacenter name is not a valid DNS label, it cannot appear in a certificate, so check the dialed
            // name instead.
            Err(_) if material.verify_server_hostname => ExpectedName::Dialled,
            _ if material.verify_dialled_name => ExpectedName::Dialled,
            _ => ExpectedName::Any,
        };
        Self {
            servers: TrustedServers::new(roots, &provider),
            provider,
            name,
        }
    }
}

fn is_server_role(name: &ServerName<'_>, domain: &str) -> bool {
    matches!(name, ServerName::DnsName(name) if server_datacenter(name.as_ref(), domain).is_some())
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialled: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.servers.verify_chain(end_entity, intermediates, now)?;
        match &self.name {
            ExpectedName::Any => {}
            ExpectedName::Dialled => verify_name(end_entity, dialled)?,
            ExpectedName::Role { own, domain } => {
                let role = if is_server_role(dialled, domain) {
                    dialled
                } else {
                    own
                };
                verify_name(end_entity, role)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    verify_handshake_signatures!(provider.signature_verification_algorithms);
}

/// Returns a human-readable explanation of a handshake failure, with a suggested fix.
pub(super) fn explain(cause: &io::Error, material: &TlsSettings) -> String {
    let ca = material.ca_file.as_ref().or(material.ca_path.as_ref());
    let ca = ca.map_or_else(
        || "tls.ca_file".to_owned(),
        |path| path.display().to_string(),
    );
    let inner = cause.get_ref().and_then(|e| e.downcast_ref::<Error>());
    match inner {
        Some(Error::InvalidCertificate(error)) => certificate_reason(error, &ca),
        Some(Error::NoCertificatesPresented) => "the peer sent no certificate, and \
                                                 verify_incoming requires one; set cert_file and \
                                                 key_file on the peer"
            .to_owned(),
        Some(Error::AlertReceived(alert)) => {
            format!(
                "the peer rejected the handshake ({alert:?}); compare its ca_file with our \
                 cert_file, and the TLS versions"
            )
        }
        Some(Error::InvalidMessage(_)) => "the peer does not use TLS on this port; check the port \
                                           and the peer's tls settings"
            .to_owned(),
        Some(Error::PeerIncompatible(_)) => {
            "no TLS version or cipher in common; see tls_min_version".to_owned()
        }
        _ if cause.kind() == io::ErrorKind::UnexpectedEof => "the peer closed the connection; it \
                                                              may not use TLS on this port, or it \
                                                              rejected our certificate"
            .to_owned(),
        _ => "the connection broke".to_owned(),
    }
}

fn certificate_reason(error: &CertificateError, ca: &str) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            format!("the peer's certificate is not signed by a CA in {ca}")
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the peer's certificate has expired; create a new one for the peer, or correct the \
             clock of this machine"
                .to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the peer's certificate is not valid yet; compare the clocks of both machines"
                .to_owned()
        }
        CertificateError::NotValidForName => {
            "the peer's certificate is not valid for the expected name".to_owned()
        }
        CertificateError::NotValidForNameContext {
            expected,
            presented,
        } => format!(
            "the peer's certificate is not for {}, but for {}",
            expected.to_str(),
            if presented.is_empty() {
                "no name".to_owned()
            } else {
                presented.join(", ")
            }
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "the peer's certificate is not for this use (a -cli certificate cannot accept \
             connections)"
                .to_owned()
        }
        _ => "the peer's certificate is not valid".to_owned(),
    }
}

//! TLS for clients outside the mesh, such as browsers, which have no mesh certificate.
//!
//! Handles certificate selection by SNI, session resumption, and optional client certificate verification. Not used for
//! connections between proxies.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{ALL_CIPHER_SUITES, Ticketer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ProducesTickets, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{Error, ProtocolVersion, ServerConfig, SupportedCipherSuite};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use webpki::EndEntityCert;
use weft_identity::server_pair::certified_key;
use weft_identity::tls::TrustedClients;

use super::external::ExternalAuthorities;
use super::provider;
use crate::gateway::host_table::{HostTable, normalized_host};

/// ALPN names of the HTTP versions.
const HTTP_VERSIONS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// TLS state that all public listeners of a node share.
pub struct PublicTls {
    provider: Arc<CryptoProvider>,
    /// Shared session ticket keys, so that sessions remain resumable after a configuration change.
    ticketer: Arc<dyn ProducesTickets>,
}

/// A server certificate with its private key, ready to sign.
#[derive(Debug)]
pub struct PublicCertificate {
    key: Arc<CertifiedKey>,
    /// DNS names in the certificate, wildcards included.
    names: Vec<String>,
}

impl PublicCertificate {
    /// Returns the certificate chain that is sent to clients.
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.key.cert
    }
}

/// TLS settings of a public listener.
#[derive(Clone, Copy, Debug)]
pub struct PublicTlsSettings<'a> {
    pub accepts_tls12: bool,
    pub accepts_tls13: bool,
    /// Names of the allowed TLS 1.2 cipher suites. If empty, all secure suites are allowed. TLS 1.3 suites are always
    /// allowed.
    pub cipher_suites: &'a [String],
    /// PEM-encoded CA certificates for verifying clients. If set, clients must present a certificate issued by one of
    /// these CAs. If `None`, no client certificate is required.
    pub client_authority: Option<&'a str>,
    /// Whether to offer the HTTP versions by ALPN.
    pub offers_http: bool,
}

impl PublicTls {
    /// Creates the shared TLS state with new session ticket keys.
    ///
    /// # Errors
    /// Returns an error if the system's random number generator fails.
    pub fn new() -> Result<Self, Error> {
        Ok(Self {
            provider: Arc::new(provider()),
            ticketer: Ticketer::new()?,
        })
    }

    /// Parses a PEM-encoded certificate chain and private key.
    ///
    /// # Errors
    /// Returns an error if either is malformed, or if the key does not match the certificate.
    pub fn certificate(&self, chain: &str, key: &str) -> Result<PublicCertificate, Error> {
        let malformed = |what: &str| Error::General(format!("the {what} is not valid PEM"));
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        let chain = chain.map_err(|_| malformed("certificate"))?;
        let own = chain.first().ok_or_else(|| malformed("certificate"))?;
        // Ignore parse errors here, because an X.509 v1 certificate is usable but contains no DNS names.
        let own = EndEntityCert::try_from(own);
        let names = own
            .iter()
            .flat_map(|own| own.valid_dns_names())
            .map(str::to_owned)
            .collect();
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
        let key = key.map_err(|_| malformed("private key"))?;
        let key = certified_key(chain, key, &self.provider)?;
        Ok(PublicCertificate {
            key: Arc::new(key),
            names,
        })
    }

    /// Returns `true` if `names` contains a supported TLS 1.2 cipher suite. An empty list matches all suites.
    #[must_use]
    pub fn supports_any(&self, names: &[String]) -> bool {
        let mut suites = self.provider.cipher_suites.iter();
        suites.any(|suite| is_tls12(suite) && is_wanted(suite, names))
    }

    /// Builds the server configuration for a listener with the given certificates.
    ///
    /// # Errors
    /// Returns an error if the settings allow no protocol version or cipher suite, or if the client CA is invalid.
    pub fn server(
        &self,
        settings: PublicTlsSettings<'_>,
        certificates: &[Arc<PublicCertificate>],
    ) -> Result<ServerConfig, Error> {
        let mut provider = CryptoProvider::clone(&self.provider);
        let suites = &mut provider.cipher_suites;
        suites.retain(|suite| !is_tls12(suite) || is_wanted(suite, settings.cipher_suites));
        let versions = [
            (settings.accepts_tls13, &TLS13),
            (settings.accepts_tls12, &TLS12),
        ];
        let versions = versions.iter().filter(|(is_accepted, _)| *is_accepted);
        let versions: Vec<_> = versions.map(|(_, version)| *version).collect();
        let resolver = CertificatesByName::new(certificates);
        let clients = match settings.client_authority {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(certificates) => self.client_verifier(certificates)?,
        };
        let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
            .with_protocol_versions(&versions)?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(resolver));
        if settings.client_authority.is_none() {
            config.ticketer = self.ticketer.clone();
        } else {
            // Disable resumption, because it skips client verification and the session might come from another
            // listener.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        // TLS 1.3 connections use weft's record layer, which needs the keys.
        config.enable_secret_extraction = true;
        if settings.offers_http {
            config.alpn_protocols = HTTP_VERSIONS.map(<[u8]>::to_vec).into();
        }
        Ok(config)
    }

    fn client_verifier(&self, certificates: &str) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let roots = ExternalAuthorities::default().roots(&certificates.into())?;
        Ok(Arc::new(TrustedClients::new(roots, &self.provider, true)?))
    }
}

fn is_tls12(suite: &SupportedCipherSuite) -> bool {
    suite.version().version == ProtocolVersion::TLSv1_2
}

fn is_wanted(suite: &SupportedCipherSuite, names: &[String]) -> bool {
    let name = suite.suite().as_str();
    names.is_empty() || names.iter().any(|wanted| Some(wanted.as_str()) == name)
}

/// The certificates of a listener.
#[derive(Debug)]
struct CertificatesByName {
    /// Certificates by DNS name. A name can have several certificates with different key types.
    by_name: HostTable<Vec<Arc<CertifiedKey>>>,
    /// Fallback for a missing or unknown SNI: the first certificate and any other certificates with the same names.
    first: Vec<Arc<CertifiedKey>>,
}

impl CertificatesByName {
    fn new(certificates: &[Arc<PublicCertificate>]) -> Self {
        let mut keys: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for certificate in certificates {
            for name in &certificate.names {
                keys.entry(name.to_ascii_lowercase())
                    .or_default()
                    .push(certificate.key.clone());
            }
        }
        let mut by_name = HostTable::default();
        for (name, keys) in keys {
            by_name.insert(&name, keys);
        }
        let first = certificates
            .iter()
            .filter(|other| other.names == certificates[0].names);
        Self {
            by_name,
            first: first.map(|first| first.key.clone()).collect(),
        }
    }
}

impl ResolvesServerCert for CertificatesByName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().map(normalized_host);
        let found = name
            .and_then(|name| self.by_name.find(&name))
            .unwrap_or(&self.first);
        if found.len() < 2 {
            return found.first().cloned();
        }
        let usable = found.iter().find(|one| is_usable(one, &hello));
        usable.or(found.first()).cloned()
    }
}

/// Returns `true` if the client can verify signatures made with this key. Before TLS 1.3, the cipher suite also
/// constrains the key type.
fn is_usable(certified: &CertifiedKey, hello: &ClientHello<'_>) -> bool {
    let kind = certified.key.algorithm();
    let mut suites = ALL_CIPHER_SUITES.iter();
    certified
        .key
        .choose_scheme(hello.signature_schemes())
        .is_some()
        && suites.any(|suite| {
            hello.cipher_suites().contains(&suite.suite())
                && suite.usable_for_signature_algorithm(kind)
        })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256};
    use rustls::crypto::aws_lc_rs::cipher_suite::{
        TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    };
    use rustls::{ClientConfig, RootCertStore};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;

    #[tokio::test]
    async fn certificate_is_selected_by_key_type_supported_by_client() {
        let tls = PublicTls::new().unwrap();
        let mut roots = RootCertStore::empty();
        let certificates = [&PKCS_ECDSA_P256_SHA256, &PKCS_RSA_SHA256].map(|kind| {
            let key = KeyPair::generate_for(kind).unwrap();
            let mut params = CertificateParams::new(["shop.example".to_owned()]).unwrap();
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, format!("{kind:?}"));
            let certificate = params.self_signed(&key).unwrap();
            roots.add(certificate.der().clone()).unwrap();
            Arc::new(
                tls.certificate(&certificate.pem(), &key.serialize_pem())
                    .unwrap(),
            )
        });
        let settings = PublicTlsSettings {
            accepts_tls12: true,
            accepts_tls13: true,
            cipher_suites: &[],
            client_authority: None,
            offers_http: false,
        };
        let server = TlsAcceptor::from(Arc::new(tls.server(settings, &certificates).unwrap()));
        let suites = [
            TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
            TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        ];
        for (suite, expected) in suites.into_iter().zip(&certificates) {
            let provider = CryptoProvider {
                cipher_suites: vec![suite],
                ..provider()
            };
            let client = ClientConfig::builder_with_provider(Arc::new(provider))
                .with_protocol_versions(&[&TLS12])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let (near, far) = tokio::io::duplex(1 << 16);
            let connecting = TlsConnector::from(Arc::new(client))
                .connect("shop.example".try_into().unwrap(), near);
            let (connected, _) = tokio::join!(connecting, server.accept(far));
            let connected = connected.unwrap();
            assert_eq!(
                connected.get_ref().1.peer_certificates(),
                Some(&expected.key.cert[..])
            );
        }
    }
}

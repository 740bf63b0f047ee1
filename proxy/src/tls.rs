//! Mutual TLS between proxies. Peers are identified by the SPIFFE id in their certificate.
//!
//! Owns: the rustls configurations and the choice between them; handshakes (`handshake`), the record layer of tunnels
//! (`records`), and connections to proxies without tunnel support (`DirectTlsStream`). Clients outside the mesh have
//! configurations (`public`) and connections (`OutsideTlsStream`) of their own, and services outside it configurations
//! (`external`).
//! Never: authorizes a connection.

mod external;
pub(crate) mod handshake;
mod outside_stream;
mod public;
mod record_cipher;
mod records;
mod stream;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::server::NoServerSessionStorage;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CipherSuite, ClientConfig, Error, NamedGroup, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use weft_identity::ca::{FederatedTrust, MeshVerifier, SpiffeId};

pub use external::{ExternalAuthorities, external_client};
pub(crate) use outside_stream::OutsideTlsStream;
pub use public::{PublicCertificate, PublicTls, PublicTlsSettings};
pub(crate) use records::READ_BYTES_MIN;
pub(crate) use stream::DirectTlsStream;

use crate::wire::{ALPN, ALPN_PINNING_HTTP, ALPN_PINS, ALPN_PORTS};

/// TLS state that all handshakes of a node's proxies share: the crypto provider and the trusted roots.
#[derive(Clone)]
pub struct ProxyTls {
    provider: Arc<CryptoProvider>,
    trust: Arc<ArcSwap<FederatedTrust>>,
}

/// A service's certificate, ready for TLS handshakes.
#[derive(Debug)]
pub struct ServiceIdentity {
    /// SPIFFE id in the certificate.
    pub spiffe: SpiffeId,
    /// Changes with the leaf certificate and with the CA roots; new connections use the newest generation.
    pub generation: u64,
    /// TLS settings for peers that support the tunnel.
    pub tunnel_server: Arc<ServerConfig>,
    /// TLS settings for all other peers, such as Envoy.
    pub plain_server: Arc<ServerConfig>,
}

impl ServiceIdentity {
    /// TLS settings for peers that offer [`ALPN_PINNING_HTTP`] to a proxy that accepts no tunnels.
    pub(crate) fn pinning_http_server(&self) -> Arc<ServerConfig> {
        let mut config = ServerConfig::clone(&self.plain_server);
        config.alpn_protocols = vec![ALPN_PINNING_HTTP.to_vec()];
        Arc::new(config)
    }
}

/// A leaf certificate with its private key, ready to sign.
#[derive(Clone)]
pub struct PreparedLeaf {
    key: Arc<CertifiedKey>,
    spiffe: SpiffeId,
}

impl ProxyTls {
    /// Trusts the roots in `trust` until it is replaced.
    #[must_use]
    pub fn new(trust: impl Into<FederatedTrust>) -> Self {
        Self {
            provider: Arc::new(mesh_provider()),
            trust: Arc::new(ArcSwap::from_pointee(trust.into())),
        }
    }

    /// Replaces the roots for new handshakes. A resumed session was verified with older roots, so the caller must also
    /// create new configurations.
    pub fn replace(&self, trust: impl Into<FederatedTrust>) {
        self.trust.store(Arc::new(trust.into()));
    }

    /// Verifies client certificates, also outside a handshake.
    #[must_use]
    pub fn callers(&self) -> MeshVerifier {
        MeshVerifier::for_server_side(self.trust.clone(), self.provider.clone())
    }

    /// Parses a certificate chain and its private key, both PEM.
    ///
    /// # Errors
    /// One of them is malformed, or they do not belong together.
    pub fn leaf(&self, spiffe: SpiffeId, chain: &str, key: &str) -> Result<PreparedLeaf, Error> {
        let general =
            |what: &str| Error::General(format!("the {what} of the leaf certificate is malformed"));
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
        let chain = chain.map_err(|_| general("chain"))?;
        let key =
            PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| general("private key"))?;
        let key = CertifiedKey::from_der(chain, key, &self.provider)?;
        Ok(PreparedLeaf {
            key: Arc::new(key),
            spiffe,
        })
    }

    /// Server configurations for a service with this leaf certificate.
    ///
    /// # Errors
    /// The crypto provider lacks a protocol version.
    pub fn identity(&self, leaf: &PreparedLeaf, generation: u64) -> Result<ServiceIdentity, Error> {
        let server = |protocols: Vec<Vec<u8>>| {
            let verifier = Arc::new(self.callers());
            let mut config = ServerConfig::builder_with_provider(self.provider.clone())
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(leaf.key.clone())));
            // A resumed session is not verified again, although its root may have been removed in the meantime.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            // Tunnels have their own record layer, which needs the keys.
            config.enable_secret_extraction = !protocols.is_empty();
            config.alpn_protocols = protocols;
            Ok::<_, Error>(Arc::new(config))
        };
        Ok(ServiceIdentity {
            spiffe: leaf.spiffe.clone(),
            generation,
            tunnel_server: server([ALPN_PINS, ALPN_PORTS, ALPN].map(<[u8]>::to_vec).into())?,
            // Without a list rustls accepts any protocols that the client offers.
            plain_server: server(Vec::new())?,
        })
    }

    /// Client configuration that accepts endpoints of the local cluster with one of the `expected` SPIFFE ids.
    ///
    /// # Errors
    /// The crypto provider lacks a protocol version.
    pub fn client(
        &self,
        leaf: &PreparedLeaf,
        expected: Vec<SpiffeId>,
    ) -> Result<Arc<ClientConfig>, Error> {
        self.client_of(leaf, expected, None)
    }

    /// Like [`ProxyTls::client`], for endpoints of a peered cluster; `None`: of the local one.
    ///
    /// # Errors
    /// The crypto provider lacks a protocol version.
    pub fn client_of(
        &self,
        leaf: &PreparedLeaf,
        expected: Vec<SpiffeId>,
        peer: Option<Arc<str>>,
    ) -> Result<Arc<ClientConfig>, Error> {
        let verifier =
            MeshVerifier::for_client_side(self.trust.clone(), self.provider.clone(), expected)
                .of_peer(peer);
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(leaf.key.clone())));
        config.resumption = Resumption::in_memory_sessions(16);
        config.enable_secret_extraction = true;
        config.alpn_protocols = [ALPN_PINS, ALPN_PORTS, ALPN, ALPN_PINNING_HTTP]
            .map(<[u8]>::to_vec)
            .into();
        Ok(Arc::new(config))
    }
}

/// Prefers the post-quantum key exchange X25519MLKEM768. rustls also sends the X25519 half as a key share of its own, so a
/// peer without ML-KEM needs no additional round trip.
fn mesh_provider() -> CryptoProvider {
    let mut provider = provider();
    provider
        .kx_groups
        .sort_by_key(|group| group.name() != NamedGroup::X25519MLKEM768);
    provider
}

/// Prefers AES-128-GCM to AES-256-GCM: it is secure for the lifetime of a connection, and needs a quarter less CPU
/// time.
fn provider() -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    provider
        .cipher_suites
        .sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    provider
}

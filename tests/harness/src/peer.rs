//! A fake third-party proxy that connects to weft's proxies over TLS with a certificate chosen by the test.

use std::io::{BufRead as _, BufReader, Error, Result, Write as _};
use std::net::TcpStream;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use weft_identity::ca::{
    FederatedTrust, MeshVerifier, PeerRole, SpiffeId, TrustBundle, TrustDomain,
};
use weft_proto::clock::{Clock as _, SystemClock};

use crate::Api;

/// A client certificate chain and its private key, as PEM.
pub struct Leaf {
    pub chain: String,
    pub key: String,
}

impl Leaf {
    /// Fetches the current leaf certificate of `service` from an agent.
    pub fn of(agent: &Api, service: &str) -> Self {
        let path = format!("/v1/agent/connect/ca/leaf/{service}");
        let leaf = agent.get(&path).unwrap().ok().json();
        let text = |name: &str| leaf[name].as_str().unwrap().to_owned();
        Self {
            chain: text("CertPEM"),
            key: text("PrivateKeyPEM"),
        }
    }
}

/// A fake third-party proxy with a fixed snapshot of the trusted roots.
pub struct Peer {
    verifier: Arc<MeshVerifier>,
}

impl Peer {
    /// Creates a peer that trusts the agent's current roots and expects the server to be `service`.
    pub fn knowing(agent: &Api, service: &str) -> Self {
        let roots = agent.get("/v1/agent/connect/ca/roots").unwrap().ok().json();
        let domain = TrustDomain::parse(roots["TrustDomain"].as_str().unwrap()).unwrap();
        let pems = roots["Roots"].as_array().unwrap().iter();
        let pems = pems.map(|root| root["RootCert"].as_str().unwrap());
        let bundle = TrustBundle::new(domain.clone(), pems).unwrap();
        let called = SpiffeId::service(&domain, "dc1", service).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let bundle = Arc::new(ArcSwap::from_pointee(FederatedTrust::from(bundle)));
        Self {
            verifier: Arc::new(MeshVerifier::for_client_side(
                bundle,
                provider,
                vec![called],
            )),
        }
    }

    /// Performs a handshake with `proxy` and exchanges one line with its application. Returns the serial number of the
    /// proxy's certificate.
    pub fn ask(&self, proxy: &str, leaf: &Leaf) -> Result<String> {
        self.ask_by_name(proxy, leaf, "service.mesh")
    }

    /// Like [`Peer::ask`], but with a custom server name (SNI).
    pub fn ask_by_name(&self, proxy: &str, leaf: &Leaf, name: &str) -> Result<String> {
        let chain = CertificateDer::pem_slice_iter(leaf.chain.as_bytes());
        let chain: Vec<_> = chain.map(|der| der.unwrap()).collect();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(self.verifier.clone());
        let config = if chain.is_empty() {
            config.with_no_client_auth()
        } else {
            let key = PrivateKeyDer::from_pem_slice(leaf.key.as_bytes()).unwrap();
            config.with_client_auth_cert(chain, key).unwrap()
        };
        let name = ServerName::try_from(name.to_owned()).unwrap();
        let client = ClientConnection::new(Arc::new(config), name).map_err(Error::other)?;
        let mut stream = BufReader::new(StreamOwned::new(client, TcpStream::connect(proxy)?));
        stream.get_mut().write_all(b"hello\n")?;
        let mut line = String::new();
        // Wait for a response, because only that proves that the proxy accepted the client certificate.
        if stream.read_line(&mut line)? == 0 {
            return Err(Error::other("closed without an answer"));
        }
        let shown = stream
            .get_ref()
            .conn
            .peer_certificates()
            .unwrap_or_default();
        let now = SystemClock::new().wall();
        let peer = self.verifier.verify_peer(shown, PeerRole::Server, now);
        Ok(peer.map_err(Error::other)?.serial)
    }
}

//! TLS between the servers of two peered clusters.
//!
//! Defines the TLS server name of a cluster's peering port, and performs both sides of the handshake over a stream
//! provided by the caller. The accepting server presents a certificate for that name from its mesh CA. The dialing side
//! has no certificate, and authenticates with a secret after the handshake.

use std::fmt;
use std::io;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs;
use rustls::server::Acceptor;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector, client, server};

use crate::ca::{TrustDomain, check_segment};
use crate::secret::Secret;

const ALPN: &[u8] = b"h2";

/// TLS configuration for accepting peering connections.
pub type ServerTls = Arc<ServerConfig>;

/// The TLS server name of a cluster's peering port: `server.DATACENTER.peering.TRUST-DOMAIN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeeringPortName {
    pub datacenter: String,
    pub trust_domain: TrustDomain,
}

impl PeeringPortName {
    /// Parses a TLS server name. Returns `None` if it is not a peering port name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (datacenter, trust_domain) = name.strip_prefix("server.")?.split_once(".peering.")?;
        check_segment(datacenter).ok()?;
        Some(Self {
            datacenter: datacenter.to_owned(),
            trust_domain: TrustDomain::parse(trust_domain).ok()?,
        })
    }
}

impl fmt::Display for PeeringPortName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "server.{}.peering.{}",
            self.datacenter, self.trust_domain
        )
    }
}

/// Error returned when the TLS handshake with a peer's server fails.
#[derive(Debug, thiserror::Error)]
pub enum PeeringTlsError {
    #[error("the name or the CA certificates of the peer are invalid: {0}")]
    Settings(String),
    /// The certificate is outside its validity period, because of clock skew or a missed renewal.
    #[error("the server's certificate has expired, or is not valid yet")]
    Validity,
    /// The certificate's issuer is not trusted. Either a different program or cluster is listening at this address, or
    /// the peer's CA was replaced.
    #[error("the server's certificate is not signed by the peer's CA")]
    Issuer,
    #[error("the server's certificate is for another cluster or datacenter")]
    Name,
    #[error("the TLS handshake failed: {0}")]
    Handshake(io::Error),
}

impl From<io::Error> for PeeringTlsError {
    fn from(cause: io::Error) -> Self {
        use CertificateError as E;
        let inner = cause.get_ref();
        let Some(rustls::Error::InvalidCertificate(why)) =
            inner.and_then(|inner| inner.downcast_ref::<rustls::Error>())
        else {
            return Self::Handshake(cause);
        };
        match why {
            E::Expired
            | E::ExpiredContext { .. }
            | E::NotValidYet
            | E::NotValidYetContext { .. } => Self::Validity,
            E::UnknownIssuer | E::BadSignature => Self::Issuer,
            E::NotValidForName | E::NotValidForNameContext { .. } => Self::Name,
            _ => Self::Handshake(cause),
        }
    }
}

/// Builds the TLS configuration for accepting peering connections from a PEM chain (leaf first) and a PEM key.
///
/// Fails if the certificate or key cannot be parsed, or if they do not match.
pub fn server_config(chain: &str, key: &Secret<String>) -> Result<ServerTls, PeeringTlsError> {
    let invalid = |cause: String| PeeringTlsError::Settings(cause);
    let chain = CertificateDer::pem_slice_iter(chain.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|cause| invalid(cause.to_string()))?;
    let key = PrivateKeyDer::from_pem_slice(key.reveal().as_bytes())
        .map_err(|cause| invalid(cause.to_string()))?;
    let provider = Arc::new(aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key));
    let mut config = config.map_err(|cause| invalid(cause.to_string()))?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config))
}

/// A handshake paused after the `ClientHello`, so that the configuration can be chosen by server name.
pub struct StartedHandshake<S> {
    start: StartHandshake<S>,
    server_name: String,
}

impl<S: AsyncRead + AsyncWrite + Unpin> StartedHandshake<S> {
    /// Reads the `ClientHello`.
    ///
    /// Fails if the client does not use TLS or closes the connection.
    pub async fn read(stream: S) -> io::Result<Self> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        let name = start.client_hello().server_name().map(str::to_owned);
        Ok(Self {
            start,
            server_name: name.unwrap_or_default(),
        })
    }

    /// Returns the server name (SNI) requested by the client, or an empty string if there is no SNI.
    #[must_use]
    pub fn server_name(&self) -> &str {
        &self.server_name
    }

    /// Completes the handshake using `config`.
    ///
    /// Returns the rustls error if the handshake fails.
    pub async fn finish(self, config: ServerTls) -> io::Result<server::TlsStream<S>> {
        self.start.into_stream(config).await
    }
}

/// Performs the client handshake with a peer's server over an open stream. `roots` contains the PEM CA certificates of
/// the peer's mesh.
///
/// Returns a [`PeeringTlsError`] on failure.
pub async fn connect<S>(
    stream: S,
    name: &PeeringPortName,
    roots: &[String],
) -> Result<client::TlsStream<S>, PeeringTlsError>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let invalid = |cause: String| PeeringTlsError::Settings(cause);
    let server =
        ServerName::try_from(name.to_string()).map_err(|cause| invalid(cause.to_string()))?;
    let mut store = RootCertStore::empty();
    for root in roots {
        let root = CertificateDer::from_pem_slice(root.as_bytes());
        let root = root.map_err(|cause| invalid(cause.to_string()))?;
        store
            .add(root)
            .map_err(|cause| invalid(cause.to_string()))?;
    }
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(|cause| invalid(cause.to_string()))?;
    let mut config = builder.with_root_certificates(store).with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(TlsConnector::from(Arc::new(config))
        .connect(server, stream)
        .await?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use weft_proto::clock::{Clock as _, SystemClock};

    use super::*;
    use crate::ca::{Authority, SpiffeId, create_request, csr_public_key};

    fn port_name(datacenter: &str, domain: &str) -> PeeringPortName {
        PeeringPortName::parse(&format!("server.{datacenter}.peering.{domain}")).unwrap()
    }

    /// Creates a mesh root, and a server configuration with a certificate for `name` issued by that root.
    fn cluster(name: &PeeringPortName) -> (String, ServerTls) {
        let now = SystemClock::new().wall();
        let lifetime = Duration::from_secs(3_600);
        let root = Authority::create(&name.trust_domain, lifetime, now).unwrap();
        let authority = Authority::load(&root, &name.trust_domain, now).unwrap();
        let id = SpiffeId::Server {
            trust_domain: name.trust_domain.clone(),
            datacenter: name.datacenter.clone(),
        };
        let request = create_request(&id.to_string()).unwrap();
        let public_key = csr_public_key(&request.request).unwrap();
        let names = [name.to_string()];
        let leaf = authority.sign_gateway_leaf(&id, &names, &public_key, lifetime, now);
        let config = server_config(&leaf.unwrap().certificate, &request.key).unwrap();
        (root.certificate, config)
    }

    #[test]
    fn parse_accepts_only_peering_port_names() {
        let name = port_name("dc1", "1111.consul");
        assert_eq!(name.datacenter, "dc1");
        assert_eq!(name.trust_domain.as_str(), "1111.consul");
        for other in [
            "",
            "server.dc1.consul",
            "server..peering.x",
            "web.dc1.peering.x",
        ] {
            assert_eq!(PeeringPortName::parse(other), None, "{other}");
        }
    }

    #[tokio::test]
    async fn handshake_requires_trusted_root_and_matching_server_name() {
        let east = port_name("dc1", "east.consul");
        let other = port_name("dc2", "east.consul");
        let (root, config) = cluster(&east);
        let (foreign_root, _) = cluster(&east);
        let roots = [root, foreign_root];
        for (name, roots, expected) in [
            (&east, &roots[..1], "connected"),
            (&east, &roots[..], "connected"),
            (&east, &roots[1..], "Issuer"),
            (&other, &roots[..1], "Name"),
        ] {
            let (near, far) = tokio::io::duplex(16 << 10);
            let accepting = async {
                let started = StartedHandshake::read(far).await.unwrap();
                assert_eq!(started.server_name(), name.to_string());
                started.finish(config.clone()).await
            };
            let (connected, accepted) = tokio::join!(connect(near, name, roots), accepting);
            let result = match connected {
                Ok(_) => "connected".to_owned(),
                Err(why) => format!("{why:?}"),
            };
            assert_eq!(result, expected);
            assert!(accepted.is_ok() || expected != "connected");
        }
    }
}

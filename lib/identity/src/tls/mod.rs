//! Reloadable TLS configurations built from certificate and key files.
//!
//! Reads and validates the files, builds rustls configurations, performs handshakes, and exposes the fields of the
//! peer's certificate. A failed reload keeps the previous configuration. Authorization is left to callers.
//!
//! Settings use the names from Consul's `tls {}` stanza. The aws-lc-rs crypto provider is selected explicitly.

mod client_config;
mod insecure;
mod issuer;
mod load;
mod trusted;
mod verify;

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use rustls::{ClientConfig, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};
use weft_proto::ids::UnixMillis;

pub use client_config::{ClientIdentity, client_config};
pub use insecure::InsecureVerifier;
pub use issuer::{DerCertificate, is_same_ca, issuer_among};
pub use trusted::{AlternativeName, TrustedClients, TrustedServers};
pub use verify::grpc_client_config;

use crate::certificate::{CertificateFields, server_name};
use crate::files::FileError;
use crate::sealing::SealingKey;

/// Minimum accepted TLS version (`tls_min_version`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMinVersion {
    /// Consul's default.
    #[default]
    Tls12,
    Tls13,
}

impl TlsMinVersion {
    /// Parses `TLSv1_2` or `TLSv1_3`. Also accepts the legacy spellings `tls12` and `tls13`.
    ///
    /// Fails with [`TlsError::Version`] for unsupported versions.
    pub fn parse(text: &str) -> Result<Self, TlsError> {
        match text {
            "" | "TLSv1_2" | "tls12" => Ok(Self::Tls12),
            "TLSv1_3" | "tls13" => Ok(Self::Tls13),
            other => Err(TlsError::Version {
                given: other.to_owned(),
            }),
        }
    }
}

/// Grace period during which an expired agent certificate can still be renewed.
pub const RENEWAL_GRACE: Duration = Duration::from_hours(90 * 24);

/// TLS settings for one interface: the `tls {}` defaults merged with the interface's overrides.
#[derive(Clone, Debug, Default)]
pub struct TlsSettings {
    /// PEM file with CA certificates.
    pub ca_file: Option<PathBuf>,
    /// Directory with CA certificates (`*.pem`, `*.crt`).
    pub ca_path: Option<PathBuf>,
    /// Additional CAs to trust, besides those in `ca_file` and `ca_path`.
    pub added_roots: Vec<DerCertificate>,
    /// CAs that are not trusted even if they appear in `ca_file` or `ca_path`.
    pub retired_roots: Vec<DerCertificate>,
    /// PEM file with this node's certificate, followed by intermediates.
    pub cert_file: Option<PathBuf>,
    /// If true, an expired `cert_file` can be loaded, because this agent renews its certificate. Peers accept an
    /// expired certificate only for renewal.
    pub renews_expired: bool,
    /// PEM file with the private key of `cert_file`.
    pub key_file: Option<PathBuf>,
    /// Key used to decrypt `key_file` if it is encrypted, as it is on agents that joined with a token.
    pub sealing: SealingKey,
    pub min_version: TlsMinVersion,
    /// Allowed TLS 1.2 cipher suites, by IANA name. If empty, all suites are allowed.
    pub cipher_suites: Vec<String>,
    /// Clients must present a certificate signed by the CA.
    pub verify_incoming: bool,
    /// Servers must present a certificate signed by the CA.
    pub verify_outgoing: bool,
    /// If true, outgoing connections require a certificate for `server.<dc>.<domain>`, which identifies a server in
    /// this datacenter.
    pub verify_server_hostname: bool,
    /// If true, the server's certificate must also be valid for the dialed host name. Used by the CLI for HTTPS.
    pub verify_dialled_name: bool,
    /// The local datacenter.
    pub datacenter: String,
    /// The DNS domain, `consul` by default.
    pub domain: String,
    /// ALPN protocols to offer and accept, in order of preference. If empty, ALPN is not used.
    pub alpn: Vec<String>,
}

/// Error returned when TLS settings cannot be loaded or a handshake fails. The current configuration remains in use.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("tls.{key}: {cause}")]
    File {
        /// The configuration key.
        key: &'static str,
        cause: FileError,
    },
    /// A file has invalid contents.
    #[error("tls.{key}: {path} {problem}; {remedy}")]
    Content {
        /// The configuration key.
        key: &'static str,
        path: String,
        /// Description of the problem with the file.
        problem: String,
        remedy: &'static str,
    },
    /// The private key does not match the certificate.
    #[error(
        "tls.key_file: {key} is not the key of the certificate in {certificate}; use the key and certificate that were created together"
    )]
    KeyMismatch { certificate: String, key: String },
    /// A setting depends on another setting that is missing.
    #[error("tls.{key} needs {needs}")]
    Missing {
        /// The setting that has the dependency.
        key: &'static str,
        /// The setting that is missing.
        needs: &'static str,
    },
    #[error(
        "tls_min_version {given:?} is not supported: use TLSv1_2 or TLSv1_3 (older versions are broken)"
    )]
    Version { given: String },
    /// rustls rejected the settings.
    #[error("these TLS settings are incompatible")]
    Library(#[source] rustls::Error),
    #[error("TLS handshake with {peer} failed: {reason}")]
    Handshake {
        /// Address or name of the peer.
        peer: String,
        /// The cause of the failure and a suggested fix.
        reason: String,
        #[source]
        cause: io::Error,
    },
    /// The handshake timed out.
    #[error(
        "TLS handshake with {peer} did not finish within {limit:?} (limits.rpc_handshake_timeout, limits.https_handshake_timeout)"
    )]
    Timeout {
        /// Address or name of the peer.
        peer: String,
        limit: Duration,
    },
}

/// The TLS state that is swapped atomically on reload.
#[derive(Debug)]
struct LoadedTls {
    material: TlsSettings,
    server: Option<Arc<ServerConfig>>,
    /// Like `server`, but the client certificate is optional.
    server_without_client_auth: Option<Arc<ServerConfig>>,
    /// Like `server_without_client_auth`, but also accepts a recently expired client certificate.
    server_for_enrolment: Option<Arc<ServerConfig>>,
    client: Arc<ClientConfig>,
    own_certificate: Option<CertificateFields>,
    own_chain: Vec<DerCertificate>,
    issuer: Option<DerCertificate>,
    roots: Vec<rustls_pki_types::CertificateDer<'static>>,
}

/// Reloadable TLS state for one interface (RPC, HTTPS or gRPC). Reloading does not close open connections.
#[derive(Debug)]
pub struct TlsContext {
    loaded: ArcSwap<LoadedTls>,
    /// Held during a reload, so that reloads do not overlap.
    reloading: Mutex<()>,
    peers: Mutex<Vec<ConnectedPeer>>,
}

/// See [`TlsContext::until_distrusted`].
#[derive(Debug)]
struct ConnectedPeer {
    chain: Vec<DerCertificate>,
    verified_at: UnixMillis,
    trusted: oneshot::Sender<()>,
}

impl TlsContext {
    /// Reads and validates the configured files. `now` is the wall-clock time, used to check expiry.
    ///
    /// A [`TlsError`] identifies the setting, the file and the problem, and suggests a fix.
    pub fn load(material: TlsSettings, now: UnixMillis) -> Result<Self, TlsError> {
        Ok(Self {
            loaded: ArcSwap::from_pointee(load::load(material, now)?),
            reloading: Mutex::new(()),
            peers: Mutex::default(),
        })
    }

    /// Reloads the files using the current settings.
    ///
    /// Returns the same errors as [`Self::load`]. On error, the previous configuration remains in use.
    pub fn reload(&self, now: UnixMillis) -> Result<(), TlsError> {
        let _guard = self
            .reloading
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let material = self.loaded.load().material.clone();
        self.install(load::load(material, now)?);
        Ok(())
    }

    /// Replaces the settings and loads the files that they refer to.
    ///
    /// Returns the same errors as [`Self::load`]. On error, the previous configuration remains in use.
    pub fn replace(&self, material: TlsSettings, now: UnixMillis) -> Result<(), TlsError> {
        let _guard = self
            .reloading
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.install(load::load(material, now)?);
        Ok(())
    }

    fn install(&self, new: LoadedTls) {
        let roots = new.roots.clone();
        let old = self.loaded.swap(Arc::new(new));
        if old.roots.iter().any(|root| !roots.contains(root)) {
            let mut peers = std::mem::take(&mut *self.peers());
            // Re-verify the peers without holding the lock, because every handshake needs it.
            peers
                .retain(|peer| issuer_among(&peer.chain, &roots, Some(peer.verified_at)).is_some());
            self.peers().append(&mut peers);
        }
    }

    fn peers(&self) -> MutexGuard<'_, Vec<ConnectedPeer>> {
        self.peers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a receiver that resolves when a reload removes the CA that issued a peer's `chain`.
    ///
    /// `roots_before` is the value of [`Self::roots`] from before the peer's handshake. It is used to detect a reload
    /// that raced with the handshake.
    pub fn until_distrusted(
        &self,
        chain: &[DerCertificate],
        roots_before: &[DerCertificate],
        now: UnixMillis,
    ) -> oneshot::Receiver<()> {
        let (trusted, distrusted) = oneshot::channel();
        let mut peers = self.peers();
        peers.retain(|peer| !peer.trusted.is_closed());
        let roots = &self.loaded.load().roots;
        if roots == roots_before || issuer_among(chain, roots, Some(now)).is_some() {
            peers.push(ConnectedPeer {
                chain: chain.to_vec(),
                verified_at: now,
                trusted,
            });
        }
        distrusted
    }

    /// Returns this node's certificate, followed by its intermediates.
    #[must_use]
    pub fn own_chain(&self) -> Vec<DerCertificate> {
        self.loaded.load().own_chain.clone()
    }

    /// Returns the trusted CA that issued this node's certificate.
    #[must_use]
    pub fn issuer(&self) -> Option<DerCertificate> {
        self.loaded.load().issuer.clone()
    }

    /// Returns the earliest expiry among the intermediates and the root CA of this node's certificate, in Unix seconds.
    /// If several trusted roots qualify, the one that expires last is used.
    #[must_use]
    pub fn ca_expires(&self) -> Option<i64> {
        let loaded = self.loaded.load();
        let end = |der| CertificateFields::read(der).map(|fields| fields.not_after);
        let is_needed = |root: &&DerCertificate| {
            loaded
                .issuer
                .as_ref()
                .is_none_or(|issuer| is_same_ca(issuer, root))
        };
        let of_roots = loaded.roots.iter().filter(is_needed).filter_map(end).max();
        loaded
            .own_chain
            .iter()
            .skip(1)
            .filter_map(end)
            .chain(of_roots)
            .min()
    }

    /// Returns the current settings.
    #[must_use]
    pub fn settings(&self) -> TlsSettings {
        self.loaded.load().material.clone()
    }

    /// Returns this node's certificate, if one is configured.
    #[must_use]
    pub fn own_certificate(&self) -> Option<CertificateFields> {
        self.loaded.load().own_certificate.clone()
    }

    /// Returns the trusted CA certificates in DER form.
    #[must_use]
    pub fn roots(&self) -> Vec<rustls_pki_types::CertificateDer<'static>> {
        self.loaded.load().roots.clone()
    }

    /// Returns the rustls configuration for accepting connections, or `None` if `cert_file` and `key_file` are not set.
    #[must_use]
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.loaded.load().server.clone()
    }

    /// Returns the rustls configuration for outgoing connections.
    #[must_use]
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.loaded.load().client)
    }

    /// Performs the server side of a handshake. Returns the stream and, if the client presented a certificate, its
    /// verified fields. `peer` is used only in error messages.
    ///
    /// Fails with [`TlsError::Handshake`], [`TlsError::Timeout`] or [`TlsError::Missing`].
    pub async fn accept<S>(
        &self,
        stream: S,
        peer: &str,
        limit: Duration,
    ) -> Result<(server::TlsStream<S>, Option<CertificateFields>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        self.accept_with(self.server_config(), stream, peer, limit)
            .await
    }

    /// Like [`Self::accept`], but the client certificate is optional. A certificate is still verified if the client
    /// presents one.
    pub async fn accept_without_certificate<S>(
        &self,
        stream: S,
        peer: &str,
        limit: Duration,
    ) -> Result<(server::TlsStream<S>, Option<CertificateFields>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.loaded.load().server_without_client_auth.clone();
        self.accept_with(config, stream, peer, limit).await
    }

    /// Like [`Self::accept_without_certificate`], but also accepts a certificate that expired within the last
    /// [`RENEWAL_GRACE`].
    pub async fn accept_for_enrolment<S>(
        &self,
        stream: S,
        peer: &str,
        limit: Duration,
    ) -> Result<(server::TlsStream<S>, Option<CertificateFields>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let config = self.loaded.load().server_for_enrolment.clone();
        self.accept_with(config, stream, peer, limit).await
    }

    async fn accept_with<S>(
        &self,
        config: Option<Arc<ServerConfig>>,
        stream: S,
        peer: &str,
        limit: Duration,
    ) -> Result<(server::TlsStream<S>, Option<CertificateFields>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let needs = "cert_file and key_file to accept connections";
        let config = config.ok_or(TlsError::Missing {
            key: "defaults",
            needs,
        })?;
        let handshake = TlsAcceptor::from(config).accept(stream);
        let stream = self.with_timeout(peer, limit, handshake).await?;
        let facts = leaf_fields(stream.get_ref().1.peer_certificates());
        Ok((stream, facts))
    }

    /// Performs the client side of a handshake with `host`, which is a host name or an IP address.
    ///
    /// If `verify_server_hostname` is set, the certificate is checked against `server.<dc>.<domain>` instead of `host`.
    ///
    /// Fails with [`TlsError::Handshake`] or [`TlsError::Timeout`].
    pub async fn connect<S>(
        &self,
        stream: S,
        host: &str,
        limit: Duration,
    ) -> Result<(client::TlsStream<S>, Option<CertificateFields>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let datacenter = self.loaded.load().material.datacenter.clone();
        self.connect_to_datacenter(stream, host, &datacenter, limit)
            .await
    }

    /// Like [`Self::connect`], but expects a server in the given `datacenter`.
    pub async fn connect_to_datacenter<S>(
        &self,
        stream: S,
        host: &str,
        datacenter: &str,
        limit: Duration,
    ) -> Result<(client::TlsStream<S>, Option<CertificateFields>), TlsError>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let loaded = self.loaded.load_full();
        let role = server_name(datacenter, &loaded.material.domain);
        let expected = if loaded.material.verify_server_hostname {
            role
        } else {
            host.to_owned()
        };
        let name = ServerName::try_from(expected).map_err(|error| TlsError::Handshake {
            peer: host.to_owned(),
            reason: "this is not a host name or address".to_owned(),
            cause: io::Error::new(io::ErrorKind::InvalidInput, error),
        })?;
        let handshake = TlsConnector::from(Arc::clone(&loaded.client)).connect(name, stream);
        let stream = self.with_timeout(host, limit, handshake).await?;
        let facts = leaf_fields(stream.get_ref().1.peer_certificates());
        Ok((stream, facts))
    }

    async fn with_timeout<T>(
        &self,
        peer: &str,
        limit: Duration,
        handshake: impl Future<Output = io::Result<T>>,
    ) -> Result<T, TlsError> {
        match tokio::time::timeout(limit, handshake).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(cause)) => {
                let reason = verify::explain(&cause, &self.loaded.load().material);
                Err(TlsError::Handshake {
                    peer: peer.to_owned(),
                    reason,
                    cause,
                })
            }
            Err(_) => Err(TlsError::Timeout {
                peer: peer.to_owned(),
                limit,
            }),
        }
    }
}

impl TlsError {
    /// Returns `true` if a handshake failed because the peer's certificate was not signed by a trusted CA.
    #[must_use]
    pub fn is_unknown_issuer(&self) -> bool {
        use rustls::CertificateError::{BadSignature, UnknownIssuer};
        let Self::Handshake { cause, .. } = self else {
            return false;
        };
        matches!(
            cause.get_ref().and_then(|cause| cause.downcast_ref()),
            Some(rustls::Error::InvalidCertificate(
                UnknownIssuer | BadSignature
            ))
        )
    }
}

fn leaf_fields(
    chain: Option<&[rustls_pki_types::CertificateDer<'static>]>,
) -> Option<CertificateFields> {
    CertificateFields::read(chain?.first()?)
}

#[cfg(test)]
mod tests;

//! Loads the TLS configuration for the server port and HTTPS from the configured files.
//!
//! This module maintains one reloadable TLS context per interface and authorizes peers on the server port. Key storage
//! is handled by the `identity` crate.

use std::io;
use std::net::SocketAddr;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use weft_catalog::revocation::MachineCertificate;
use weft_config::RuntimeConfig;
use weft_config::runtime::AutoEncryptRole;
use weft_config::runtime::{TlsOptions, TlsVersion};
use weft_http::TlsSource;
use weft_identity::tls::{TlsContext, TlsMinVersion, TlsSettings};
use weft_identity::{CertificateFields, SealingKey, files, pki};
use weft_local::ClientTlsSource;
use weft_proto::clock::Clock;
use weft_raft::RaftStream;
use weft_server::AgentCredential;
use weft_server::{AcceptedTls, MovableSocket, RpcTls};
use weft_xds::GrpcTlsSource;

use crate::server_identity::ServerIdentity;
use crate::trusted_stream::TrustedStream;

/// The configured TLS contexts.
#[derive(Clone)]
pub(crate) struct ConfiguredTls {
    rpc: Option<Arc<ServerPortTls>>,
    https: Option<Arc<TlsContext>>,
    grpc: Option<Arc<TlsContext>>,
    checks: Option<Arc<TlsContext>>,
    /// Configuration and sealing key that the contexts were loaded from. The lock is held while the contexts are
    /// replaced.
    source: Arc<Mutex<(RuntimeConfig, SealingKey)>>,
    clock: Arc<dyn Clock>,
}

impl ConfiguredTls {
    /// Loads the configured certificates and keys.
    ///
    /// Errors include the configuration key, the file and a suggested fix.
    pub(crate) fn load(
        config: &RuntimeConfig,
        sealing: &SealingKey,
        clock: Arc<dyn Clock>,
    ) -> anyhow::Result<Self> {
        let load = |options: &TlsOptions,
                    alpn: &[&str],
                    what: &str|
         -> anyhow::Result<Option<Arc<TlsContext>>> {
            if !is_any_option_set(options) {
                return Ok(None);
            }
            // Load even unused files, so that an invalid setup fails on startup instead of on a later request.
            let material = tls_material(config, sealing, options, alpn);
            let context =
                TlsContext::load(material, clock.wall()).with_context(|| format!("tls.{what}"))?;
            if !(options.has_certificate() || options.verify_outgoing && options.has_roots()) {
                return Ok(None);
            }
            Ok(Some(Arc::new(context)))
        };
        let admits_tokens = config.tls.auto_encrypt == AutoEncryptRole::Server;
        let rpc = load(&config.tls.internal_rpc, &[], "internal_rpc")?.map(|context| {
            Arc::new(ServerPortTls {
                context,
                admits_tokens,
                clock: clock.clone(),
                limit: config.limits.rpc_handshake_timeout,
                datacenter: config.datacenter.clone(),
                domain: domain(config),
            })
        });
        let https = if config.network.https.is_empty() {
            None
        } else {
            load(&config.tls.https, &["h2", "http/1.1"], "https")?
        };
        let grpc = if config.network.grpc_tls.is_empty() {
            None
        } else {
            load(&config.tls.grpc, &["h2"], "grpc")?
        };
        let checks = if config.checks.agent_tls {
            let material = TlsSettings {
                verify_incoming: false,
                verify_server_hostname: false,
                verify_dialled_name: true,
                ..tls_material(config, sealing, &config.tls.internal_rpc, &[])
            };
            let context = TlsContext::load(material, clock.wall())
                .context("enable_agent_tls_for_checks: tls.internal_rpc")?;
            Some(Arc::new(context))
        } else {
            None
        };
        Ok(Self {
            rpc,
            https,
            grpc,
            checks,
            clock,
            source: Arc::new(Mutex::new((config.clone(), sealing.clone()))),
        })
    }

    /// Returns the TLS layer for the server port, if configured.
    pub(crate) fn rpc(&self) -> Option<Arc<dyn RpcTls>> {
        self.rpc.clone().map(|rpc| rpc as Arc<dyn RpcTls>)
    }

    /// Returns the TLS context of the server port, if configured.
    pub(crate) fn rpc_context(&self) -> Option<Arc<TlsContext>> {
        self.rpc.as_ref().map(|rpc| rpc.context.clone())
    }

    /// Returns the client certificate and CAs for TLS health checks, if `enable_agent_tls_for_checks` is set.
    pub(crate) fn checks(&self) -> Option<ClientTlsSource> {
        let context = self.checks.clone()?;
        Some(Arc::new(move || context.client_config()))
    }

    /// Returns a callback that provides the current HTTPS configuration for each handshake.
    pub(crate) fn https(&self) -> anyhow::Result<TlsSource> {
        let missing = "ports.https is on, but tls.https (or tls.defaults) names no cert_file and key_file; `weft tls cert create` creates them";
        server_tls(self.https.as_ref(), missing)
    }

    /// Returns a callback that provides the gRPC port's current TLS configuration for each handshake.
    pub(crate) fn grpc(&self) -> anyhow::Result<GrpcTlsSource> {
        let missing = "ports.grpc_tls is on, but tls.grpc (or tls.defaults) names no cert_file and key_file; `weft tls cert create` creates them";
        server_tls(self.grpc.as_ref(), missing)
    }

    /// Applies a new configuration and reloads its files. On failure, the old certificates remain in use. Returns the
    /// configuration sections that require a restart because they enable or disable TLS.
    pub(crate) fn reload(
        &self,
        config: &RuntimeConfig,
        sealing: &SealingKey,
    ) -> anyhow::Result<Vec<String>> {
        let mut source = self.source.lock();
        let new = Self::load(config, sealing, self.clock.clone())?;
        let mut needs_restart = Vec::new();
        for ((name, old), (_, new)) in self.contexts().into_iter().zip(new.contexts()) {
            match (old, new) {
                (Some(old), Some(new)) => old
                    .replace(new.settings(), self.clock.wall())
                    .with_context(|| format!("tls.{name}"))?,
                (None, None) => {}
                _ => needs_restart.push(format!("tls.{name}")),
            }
        }
        source.0.clone_from(config);
        self.store_envoy_ca(config);
        Ok(needs_restart)
    }

    /// Reloads the files after a renewal. A failure on one interface does not prevent the other interfaces from being
    /// updated.
    pub(crate) fn refresh(&self) -> anyhow::Result<()> {
        let source = self.source.lock();
        let mut result = Ok(());
        let (config, sealing) = &*source;
        let tls = &config.tls;
        for ((name, context), options) in self.contexts().into_iter().zip([
            &tls.internal_rpc,
            &tls.https,
            &tls.grpc,
            &tls.internal_rpc,
        ]) {
            let Some(context) = context else { continue };
            let TlsSettings {
                cert_file,
                added_roots,
                retired_roots,
                ..
            } = tls_material(config, sealing, options, &[]);
            let settings = TlsSettings {
                cert_file,
                added_roots,
                retired_roots,
                ..context.settings()
            };
            match context.replace(settings, self.clock.wall()) {
                Ok(()) => {}
                Err(cause) if name == "internal_rpc" => result = Err(cause.into()),
                Err(cause) => {
                    tracing::warn!(interface = name, error = %cause, "an interface keeps its current certificates")
                }
            }
        }
        self.store_envoy_ca(config);
        result
    }

    /// Writes the CA file that Envoy uses to verify the gRPC port. The file is rewritten whenever the CAs change.
    pub(crate) fn write_envoy_ca(&self) {
        self.store_envoy_ca(&self.source.lock().0);
    }

    /// Writes Envoy's CA file if its content has changed. `config` must be borrowed from the locked `source`, so that
    /// an older set of CAs cannot overwrite a newer set.
    fn store_envoy_ca(&self, config: &RuntimeConfig) {
        // Skip the file if none of the configured CAs issued the port's certificate, because Envoy could not verify the
        // port with them.
        let context = self.grpc.as_ref().filter(|grpc| grpc.issuer().is_some());
        let Some((context, directory)) = context.zip(config.data_dir.as_ref()) else {
            return;
        };
        let text = weft_xds::ca_file::content(&pki::certificates_pem(&context.roots()));
        let path = directory.join(weft_xds::ca_file::FILE_NAME);
        if std::fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
            return;
        }
        // `files::write` renames the file into place, which is the only kind of change that Envoy detects.
        if let Err(error) = files::write(&path, text.as_bytes(), 0o644) {
            tracing::warn!(%error, "cannot write the CAs for Envoy");
        }
    }

    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        self.clock.clone()
    }

    pub(crate) fn server_identity(&self) -> Option<ServerIdentity> {
        let source = self.source.lock();
        ServerIdentity::of(&source.0, &source.1)
    }

    /// Returns whether this server can renew its own certificate. Returns `None` if the CA is managed by an external
    /// tool, which is then responsible for renewal.
    fn can_renew(&self) -> Option<bool> {
        let can_renew = self.server_identity()?.sign_own(self.clock.wall()).is_ok();
        let name = CertificateFields::read(&self.rpc_context()?.issuer()?)?.common_name;
        (can_renew || name.starts_with("Weft Agent CA") || name.starts_with("Consul Agent CA"))
            .then_some(can_renew)
    }

    fn contexts(&self) -> [(&'static str, Option<&Arc<TlsContext>>); 4] {
        [
            ("internal_rpc", self.rpc.as_ref().map(|rpc| &rpc.context)),
            ("https", self.https.as_ref()),
            ("grpc", self.grpc.as_ref()),
            ("checks", self.checks.as_ref()),
        ]
    }
}

impl std::fmt::Debug for ConfiguredTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConfiguredTls").finish_non_exhaustive()
    }
}

impl Collector for ConfiguredTls {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let help = "When the certificate of this agent expires, in Unix time, by interface";
        let mut family = encoder.encode_descriptor(
            "weft_tls_certificate_expires_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (interface, context) in self.contexts() {
            if let Some(certificate) = context.and_then(|context| context.own_certificate()) {
                family
                    .encode_family(&[("interface", interface)])?
                    .encode_gauge(&certificate.not_after)?;
            }
        }
        let help =
            "When the first CA that this agent depends on expires, in Unix time, by interface";
        let mut family = encoder.encode_descriptor(
            "weft_tls_ca_expires_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (interface, context) in self.contexts() {
            if let Some(expires) = context.and_then(|context| context.ca_expires()) {
                family
                    .encode_family(&[("interface", interface)])?
                    .encode_gauge(&expires)?;
            }
        }
        if let Some(identity) = self.server_identity() {
            let replaced = identity
                .record()
                .map_or(0, |record| record.earlier_roots.len());
            let help = "CAs that this server trusts although they were replaced";
            encoder
                .encode_descriptor("weft_tls_replaced_cas", help, None, MetricType::Gauge)?
                .encode_gauge(&(replaced as i64))?;
        }
        if let Some(can_renew) = self.can_renew() {
            let help = "1 if this server can renew its certificate";
            encoder
                .encode_descriptor("weft_tls_server_can_renew", help, None, MetricType::Gauge)?
                .encode_gauge(&i64::from(can_renew))?;
        }
        Ok(())
    }
}

/// Returns a callback that provides a listener's current TLS configuration. `missing` is the error message used if
/// there is no certificate.
fn server_tls(
    context: Option<&Arc<TlsContext>>,
    missing: &'static str,
) -> anyhow::Result<TlsSource> {
    let context = context.cloned().context(missing)?;
    let first = context.server_config().context(missing)?;
    // If a reload removes the certificate, fall back to the configuration that the listener started with.
    Ok(Arc::new(move || {
        context.server_config().unwrap_or_else(|| first.clone())
    }))
}

/// Returns `true` if any TLS option is set.
fn is_any_option_set(options: &TlsOptions) -> bool {
    options.cert_file.is_some()
        || options.key_file.is_some()
        || options.has_roots()
        || options.verify_incoming
        || options.verify_outgoing
}

fn domain(config: &RuntimeConfig) -> String {
    config.domain.trim_matches('.').to_ascii_lowercase()
}

/// Path of the certificate obtained through enrolment, relative to the data directory.
pub(crate) const ENROLLED_CERTIFICATE: &str = "identity/agent.pem";

fn tls_material(
    config: &RuntimeConfig,
    sealing: &SealingKey,
    options: &TlsOptions,
    alpn: &[&str],
) -> TlsSettings {
    let enrolled = config
        .data_dir
        .as_ref()
        .map(|dir| dir.join(ENROLLED_CERTIFICATE));
    let is_enrolled = |options: &TlsOptions| enrolled.is_some() && options.cert_file == enrolled;
    let mut settings = TlsSettings {
        ca_file: options.ca_file.clone(),
        ca_path: options.ca_path.clone(),
        cert_file: options.cert_file.clone(),
        key_file: options.key_file.clone(),
        renews_expired: is_enrolled(options) && is_enrolled(&config.tls.internal_rpc),
        sealing: sealing.clone(),
        min_version: match options.min_version {
            TlsVersion::V12 => TlsMinVersion::Tls12,
            TlsVersion::V13 => TlsMinVersion::Tls13,
        },
        cipher_suites: options.cipher_suites.clone(),
        verify_incoming: options.verify_incoming,
        verify_outgoing: options.verify_outgoing,
        verify_server_hostname: options.verify_server_hostname,
        verify_dialled_name: false,
        datacenter: config.datacenter.clone(),
        domain: domain(config),
        alpn: alpn.iter().map(|protocol| (*protocol).to_owned()).collect(),
        ..TlsSettings::default()
    };
    if let Some(identity) = ServerIdentity::of(config, sealing) {
        identity.apply(&mut settings);
    }
    settings
}

/// Returns the TLS layer for a client of the server port that has no certificate, and trusts the CAs in `settings`.
pub(crate) fn without_certificate(
    settings: TlsSettings,
    limit: Duration,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn RpcTls>, weft_identity::tls::TlsError> {
    Ok(Arc::new(ServerPortTls {
        admits_tokens: false,
        limit,
        datacenter: settings.datacenter.clone(),
        domain: settings.domain.clone(),
        context: Arc::new(TlsContext::load(settings, clock.wall())?),
        clock,
    }))
}

struct ServerPortTls {
    /// Whether client agents may authenticate with an ACL token instead of a certificate.
    admits_tokens: bool,
    clock: Arc<dyn Clock>,
    context: Arc<TlsContext>,
    limit: Duration,
    datacenter: String,
    domain: String,
}

impl ServerPortTls {
    /// Performs the TLS handshake with the server of `datacenter` at `host`, over any stream.
    fn connect_as_client<S: RaftStream>(
        &self,
        stream: S,
        host: String,
        datacenter: String,
    ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
        let context = self.context.clone();
        let limit = self.limit;
        let domain = self.domain.clone();
        let clock = self.clock.clone();
        Box::pin(async move {
            let roots = context.roots();
            let (stream, facts) = context
                .connect_to_datacenter(stream, &host, &datacenter, limit)
                .await
                .map_err(io::Error::other)?;
            require_server_certificate("called server", facts.as_ref(), &datacenter, &domain)?;
            let chain = stream.get_ref().1.peer_certificates();
            let distrusted =
                chain.map(|chain| context.until_distrusted(chain, &roots, clock.wall()));
            Ok(while_trusted(stream, distrusted))
        })
    }
}

fn agent_credential(facts: &CertificateFields, domain: &str) -> AgentCredential {
    match facts.agent_node(domain) {
        Some((node, datacenter)) => AgentCredential::Machine(MachineCertificate::new(
            node,
            datacenter,
            &facts.key_hash,
            &facts.grant,
        )),
        None => AgentCredential::Certificate {
            key_hash: facts.key_hash.clone(),
        },
    }
}

impl RpcTls for ServerPortTls {
    fn accept(&self, tcp: MovableSocket) -> BoxFuture<'static, io::Result<AcceptedTls>> {
        let context = self.context.clone();
        let limit = self.limit;
        let datacenter = self.datacenter.clone();
        let domain = self.domain.clone();
        let admits_tokens = self.admits_tokens;
        let clock = self.clock.clone();
        Box::pin(async move {
            let roots = context.roots();
            let peer = tcp
                .peer_addr()
                .map_or_else(|_| "?".to_owned(), |address| address.to_string());
            let accepted = if admits_tokens {
                context.accept_without_certificate(tcp, &peer, limit).await
            } else {
                context.accept(tcp, &peer, limit).await
            };
            let (stream, facts) = accepted.map_err(io::Error::other)?;
            let must_show = context.settings().verify_incoming;
            let shown = require_server_certificate("caller", facts.as_ref(), &datacenter, &domain);
            let credential = facts.as_ref().map(|facts| agent_credential(facts, &domain));
            let without = if must_show {
                AgentCredential::Token
            } else {
                AgentCredential::NotRequired
            };
            let server_of = facts.map(|facts| facts.server_datacenters(&domain));
            let chain = stream.get_ref().1.peer_certificates();
            let distrusted =
                chain.map(|chain| context.until_distrusted(chain, &roots, clock.wall()));
            Ok(AcceptedTls {
                stream: while_trusted(stream, distrusted),
                credential: credential.unwrap_or(without),
                not_a_server: shown.err().filter(|_| must_show),
                server_of: must_show.then(|| server_of.unwrap_or_default()),
            })
        })
    }

    fn connect(&self, tcp: TcpStream) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
        self.connect_to_datacenter(tcp, &self.datacenter)
    }

    fn connect_to_datacenter(
        &self,
        tcp: TcpStream,
        datacenter: &str,
    ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
        match tcp.peer_addr() {
            Ok(address) => {
                self.connect_as_client(tcp, address.ip().to_string(), datacenter.to_owned())
            }
            Err(cause) => Box::pin(std::future::ready(Err(cause))),
        }
    }

    fn connect_over(
        &self,
        stream: Box<dyn RaftStream>,
        address: &str,
    ) -> BoxFuture<'static, io::Result<Box<dyn RaftStream>>> {
        let host = address.parse::<SocketAddr>().map(|at| at.ip().to_string());
        let host = host.unwrap_or_else(|_| address.to_owned());
        self.connect_as_client(stream, host, self.datacenter.clone())
    }

    fn required(&self) -> bool {
        self.context.settings().verify_incoming
    }

    fn outgoing(&self) -> bool {
        self.context.settings().verify_outgoing
    }
}

/// Wraps `stream` so that it fails once the peer's CA is no longer trusted. `distrusted` is `None` if the peer has no
/// certificate.
fn while_trusted(
    stream: impl RaftStream,
    distrusted: Option<oneshot::Receiver<()>>,
) -> Box<dyn RaftStream> {
    match distrusted {
        Some(distrusted) => Box::new(TrustedStream { stream, distrusted }),
        None => Box::new(stream),
    }
}

/// Requires a server certificate regardless of `verify_server_hostname`, because a Raft peer can propose, vote and read
/// all data. Client agents, in contrast, may use any certificate issued by the CA.
fn require_server_certificate(
    side: &str,
    facts: Option<&CertificateFields>,
    datacenter: &str,
    domain: &str,
) -> io::Result<()> {
    if facts.is_some_and(|facts| facts.is_server(datacenter, domain)) {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!(
            "the {side}'s certificate lacks the name server.{datacenter}.{domain}; create a certificate with `weft tls cert create -server`"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tokio::net::TcpListener;
    use weft_identity::pki::{self, CaRequest, CertKind, CertRequest};
    use weft_proto::clock::SystemClock;

    use super::*;

    fn ca_dir() -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        let now = SystemClock::new().wall();
        pki::write_ca(root.path(), &CaRequest::new("consul"), now).unwrap();
        root
    }

    /// Builds the server port's TLS with a certificate of the given kind and hostname verification disabled.
    fn rpc(ca_dir: &Path, kind: CertKind) -> ServerPortTls {
        rpc_of("dc1", ca_dir, kind, false)
    }

    fn rpc_of(
        datacenter: &str,
        ca_dir: &Path,
        kind: CertKind,
        verify_server_hostname: bool,
    ) -> ServerPortTls {
        let (ca, ca_key) = pki::ca_files(ca_dir, "consul");
        let now = SystemClock::new().wall();
        let request = CertRequest::new(kind, datacenter, "consul");
        let (cert, key) = pki::write_cert(ca_dir, &request, (&ca, &ca_key), now).unwrap();
        let material = TlsSettings {
            ca_file: Some(ca),
            cert_file: Some(cert),
            key_file: Some(key),
            verify_incoming: true,
            verify_outgoing: true,
            verify_server_hostname,
            datacenter: datacenter.into(),
            domain: "consul".into(),
            ..TlsSettings::default()
        };
        ServerPortTls {
            clock: Arc::new(weft_proto::clock::SystemClock::new()),
            admits_tokens: Default::default(),
            context: Arc::new(TlsContext::load(material, now).unwrap()),
            limit: Duration::from_secs(20),
            datacenter: datacenter.into(),
            domain: "consul".into(),
        }
    }

    /// Performs a handshake and returns whether each side accepted the other as a server.
    async fn run_handshake(caller: CertKind, called: CertKind) -> (bool, bool) {
        let ca_dir = ca_dir();
        let caller = rpc(ca_dir.path(), caller);
        let called = rpc(ca_dir.path(), called);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await;
        let (far, _) = listener.accept().await.unwrap();
        let (near, far) = tokio::join!(caller.connect(near.unwrap()), called.accept(far.into()));
        let is_accepted = |refused: Option<io::Error>| {
            if let Some(cause) = &refused {
                assert_eq!(cause.kind(), io::ErrorKind::PermissionDenied, "{cause}");
                assert!(cause.to_string().contains("server.dc1.consul"), "{cause}");
            }
            refused.is_none()
        };
        (
            is_accepted(near.err()),
            is_accepted(far.unwrap().not_a_server),
        )
    }

    #[tokio::test]
    async fn server_handshake_verifies_peer_datacenter() {
        let ca_dir = ca_dir();
        let caller = rpc_of("dc2", ca_dir.path(), CertKind::Server, true);
        let called = rpc_of("dc1", ca_dir.path(), CertKind::Server, true);
        for (expected, accepted) in [("dc1", true), ("dc3", false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let near = TcpStream::connect(listener.local_addr().unwrap()).await;
            let (far, _) = listener.accept().await.unwrap();
            let (near, far) = tokio::join!(
                caller.connect_to_datacenter(near.unwrap(), expected),
                called.accept(far.into())
            );
            assert_eq!(near.is_ok(), accepted, "{expected}");
            if accepted {
                let far = far.unwrap();
                assert_eq!(far.server_of, Some(vec!["dc2".to_owned()]));
                assert!(far.not_a_server.is_some(), "it is no server of dc1");
            }
        }
    }

    #[tokio::test]
    async fn server_certificate_is_required_without_verify_server_hostname() {
        use CertKind::{Client, Server};
        assert_eq!(run_handshake(Server, Server).await, (true, true));
        assert_eq!(run_handshake(Client, Server).await, (true, false));
        assert_eq!(run_handshake(Server, Client).await, (false, true));
    }
}

//! Renews a server's own certificate, if the key of its CA is on this or another server.
//!
//! Owns: the time of renewal, and `identity/server.pem` in the data directory, which takes the place of `cert_file`: the
//! directory of the configuration is usually read-only.
//! Never: changes the names in a certificate, or its key.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio_util::sync::CancellationToken;
use weft_config::RuntimeConfig;
use weft_gossip::Gossip;
use weft_identity::certificate::CertificateFields;
use weft_identity::tls::TlsSettings;
use weft_identity::{enrolment, files, pki};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::enrol_reply::Answer;
use weft_server::Server;

use super::first_certificate::{read_certificate_facts, request_certificate};
use crate::role::server_discovery;
use crate::tls::ConfiguredTls;

/// Pause between two looks at the certificate, which a reload may replace.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Longest pause after a failed renewal.
const RETRY_SECONDS_MAX: i64 = 3_600;
/// Time before the expiry from which a failed renewal is a warning. Many clusters keep the CA's key elsewhere on purpose.
const WARN_WITHIN_SECONDS: i64 = 30 * 86_400;

/// The file with a server's renewed certificate.
pub(crate) fn renewed_file(config: &RuntimeConfig) -> Option<PathBuf> {
    let data_dir = config.data_dir.as_ref().filter(|_| config.server)?;
    Some(data_dir.join("identity").join("server.pem"))
}

/// Whether `renewed` has the same key as the certificate in `configured`, and is valid for longer.
pub(crate) fn is_renewal_of(renewed: &Path, configured: &Path) -> bool {
    let both = read_certificate_facts(renewed).zip(read_certificate_facts(configured));
    both.is_some_and(|(new, old)| {
        new.key_hash == old.key_hash
            && new.dns_names == old.dns_names
            && new.addresses == old.addresses
            && new.not_after > old.not_after
    })
}

/// Signs a server's certificate again with the CA's key beside `ca_file`, as `weft init` and `weft tls ca create` name it.
pub(super) fn sign(
    ca_file: Option<&Path>,
    old: &CertificateFields,
    public_key: &[u8],
    now: UnixMillis,
) -> anyhow::Result<String> {
    let ca_file = ca_file.context("tls.internal_rpc has no ca_file")?;
    let stem = ca_file.file_stem().unwrap_or_default().to_string_lossy();
    let key_file = ca_file.with_file_name(format!("{stem}-key.pem"));
    if !key_file.exists() {
        bail!("the CA's key is not in {}", key_file.display());
    }
    Ok(enrolment::renew_server_certificate(
        old,
        public_key,
        (ca_file, &key_file),
        now,
    )?)
}

/// Renews a certificate that has expired while the server was down, which would prevent its start.
pub(crate) fn renew_before_start(config: &RuntimeConfig, now: UnixMillis) {
    // If it fails, loading the certificate says that it has expired.
    if renewal_of_expired(config, now).is_some_and(|(file, pem)| store(&file, &pem).is_ok()) {
        tracing::info!("this server's certificate had expired, and was renewed");
    }
}

/// A new certificate and its place; `None`: the current one is valid, or this server cannot sign.
pub(crate) fn renewal_of_expired(
    config: &RuntimeConfig,
    now: UnixMillis,
) -> Option<(PathBuf, String)> {
    let tls = &config.tls.internal_rpc;
    let (renewed, configured) = (renewed_file(config)?, tls.cert_file.as_ref()?);
    let current = if is_renewal_of(&renewed, configured) {
        &renewed
    } else {
        configured
    };
    let old = read_certificate_facts(current).filter(|old| seconds_left(old, now) <= 0)?;
    let key = public_key(tls.key_file.as_ref()?).ok()?;
    Some((renewed, sign(tls.ca_file.as_deref(), &old, &key, now).ok()?))
}

/// Renews the certificate of a running server after half of its lifetime.
pub(crate) struct ServerCertificateRenewal {
    pub(crate) file: PathBuf,
    pub(crate) tls: ConfiguredTls,
    pub(crate) server: Server,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl ServerCertificateRenewal {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Some(context) = self.tls.rpc_context() else {
            return;
        };
        // The certificate of the last attempt, and the seconds that it will have left at the next.
        let mut retry = None;
        while stop
            .run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL))
            .await
            .is_some()
        {
            let Some(old) = context.own_certificate() else {
                continue;
            };
            let left = seconds_left(&old, self.clock.wall());
            let lifetime = old.not_after - old.not_before - pki::BACKDATED.as_secs().cast_signed();
            if left > lifetime / 2
                || retry.is_some_and(|(not_after, at)| not_after == old.not_after && left > at)
            {
                continue;
            }
            retry = Some((
                old.not_after,
                left - (left.abs() / 20).min(RETRY_SECONDS_MAX),
            ));
            match self.renew(&old, &context.settings()).await {
                Ok(()) => tracing::info!("this server's certificate was renewed"),
                Err(cause) if left < WARN_WITHIN_SECONDS => {
                    tracing::warn!(reason = "tls.certificate_expires", days_left = left / 86_400, error = %format!("{cause:#}"), "this server's certificate expires soon and cannot be renewed; put the CA's key beside ca_file on one server for an hour, or replace the certificate and reload");
                }
                Err(cause) => {
                    tracing::debug!(error = %format!("{cause:#}"), "this server's certificate was not renewed")
                }
            }
        }
    }

    async fn renew(&self, old: &CertificateFields, settings: &TlsSettings) -> anyhow::Result<()> {
        let key = public_key(
            settings
                .key_file
                .as_deref()
                .context("there is no key_file")?,
        )?;
        let pem = match sign(settings.ca_file.as_deref(), old, &key, self.clock.wall()) {
            Ok(pem) => pem,
            Err(cause) => self.request(key, &settings.datacenter).await.ok_or(cause)?,
        };
        store(&self.file, &pem)?;
        self.tls.use_renewed(&self.file)
    }

    /// Asks each other server; `None` if none has the CA's key.
    async fn request(&self, public_key: Vec<u8>, datacenter: &str) -> Option<String> {
        let (context, own) = (self.tls.rpc_context()?, self.gossip.local());
        let request = v1::EnrolRequest {
            node: own.name.clone(),
            datacenter: datacenter.to_owned(),
            server_proof: self.server.sign_as_member(&public_key)?.into(),
            public_key: public_key.into(),
            build: env!("CARGO_PKG_VERSION").to_owned(),
            ..v1::EnrolRequest::default()
        };
        let servers = server_discovery::reported_servers(&self.gossip, datacenter);
        for server in servers.alive.into_iter().chain(servers.failed) {
            if server.name != own.name
                && let Ok(Answer::Enrolled(enrolled)) =
                    request_certificate(&server.address, &context, &request).await
            {
                return Some(enrolled.certificate_chain);
            }
        }
        None
    }
}

fn seconds_left(certificate: &CertificateFields, now: UnixMillis) -> i64 {
    certificate.not_after - (now.get() / 1_000).cast_signed()
}

fn public_key(key_file: &Path) -> anyhow::Result<Vec<u8>> {
    let pem = weft_identity::Secret::new(files::read(key_file)?);
    let key = std::str::from_utf8(pem.reveal())
        .ok()
        .and_then(pki::public_key);
    key.with_context(|| {
        format!(
            "{} has no key that weft can use for a renewal",
            key_file.display()
        )
    })
}

fn store(file: &Path, pem: &str) -> anyhow::Result<()> {
    files::create_directory(file.parent().unwrap_or(file), 0o700)?;
    Ok(files::write(file, pem.as_bytes(), 0o600)?)
}

//! Manages the certificate for a client agent's HTTPS and gRPC ports when `auto_encrypt` is enabled. As in Consul, the
//! certificate is signed by the mesh CA.
//!
//! This module stores the certificate files and decides when to request a new certificate. The agent authenticates to
//! the servers with its ACL token, not with this certificate (ADR 50).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use weft_acl::{AccessControl, TokenSlot};
use weft_base::Backoff;
use weft_config::RuntimeConfig;
use weft_config::runtime::AutoEncryptRole;
use weft_identity::ca::{Authority, TrustDomain, create_request};
use weft_identity::tls::TlsSettings;
use weft_identity::{SealingKey, SecretFile, TlsContext, files, pki};
use weft_mesh::leaf_certificates::LeafCertificates;
use weft_proto::clock::Clock;

use crate::tls::ConfiguredTls;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
const PLACEHOLDER_LIFETIME: Duration = Duration::from_hours(365 * 24);

pub(crate) struct AutomaticCertificate {
    certificate: PathBuf,
    key: SecretFile,
    node: String,
    names: Vec<String>,
    clock: Arc<dyn Clock>,
}

impl AutomaticCertificate {
    /// Opens the saved certificate. Returns `None` if no port needs a certificate.
    ///
    /// If the data directory has no usable certificate, an untrusted placeholder is created so that the ports can be
    /// opened. DNS and the proxies must not wait for a server.
    pub(crate) fn open(
        config: &RuntimeConfig,
        sealing: &SealingKey,
        clock: Arc<dyn Clock>,
    ) -> anyhow::Result<Option<Self>> {
        let AutoEncryptRole::Client {
            names,
            files: Some((certificate, key)),
        } = &config.tls.auto_encrypt
        else {
            return Ok(None);
        };
        let saved = TlsSettings {
            cert_file: Some(certificate.clone()),
            key_file: Some(key.clone()),
            sealing: sealing.clone(),
            ..TlsSettings::default()
        };
        let own = Self {
            certificate: certificate.clone(),
            key: SecretFile::new(key.clone(), sealing),
            node: config.node.name.clone(),
            names: names.clone(),
            clock,
        };
        if TlsContext::load(saved, own.clock.wall()).is_err() {
            let (key, _) = pki::create_key()?;
            let domain = TrustDomain::parse("not-signed-yet")?;
            let placeholder = Authority::create_with_key(
                key.reveal(),
                &domain,
                PLACEHOLDER_LIFETIME,
                own.clock.wall(),
            )?;
            own.save(&placeholder.certificate, key.reveal())?;
        }
        Ok(Some(own))
    }

    fn save(&self, certificate: &str, key: &str) -> anyhow::Result<()> {
        files::create_directory(self.certificate.parent().unwrap_or(Path::new(".")), 0o700)?;
        self.key.write(key.as_bytes())?;
        Ok(files::write(
            &self.certificate,
            certificate.as_bytes(),
            0o600,
        )?)
    }

    /// Requests a certificate on startup, because the configured names may have changed. Renews the certificate after
    /// half of its lifetime.
    pub(crate) async fn run(
        self,
        leaves: LeafCertificates,
        access: AccessControl,
        tls: ConfiguredTls,
    ) {
        let mut backoff = BACKOFF;
        let mut logged = String::new();
        loop {
            let pause = match self.renew(&leaves, &access, &tls).await {
                Ok(remaining) => {
                    tracing::info!(node.name = %self.node, "auto_encrypt: the ports of this agent have a new certificate");
                    backoff = BACKOFF;
                    logged = String::new();
                    (remaining / 2).max(BACKOFF.max())
                }
                Err(cause) => {
                    let error = format!("{cause:#}");
                    if error != logged {
                        tracing::warn!(
                            reason = "ca.agent_certificate",
                            error,
                            "auto_encrypt: no new certificate for the ports of this agent; retrying"
                        );
                    }
                    logged = error;
                    backoff.fail()
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Requests and installs a new certificate, and returns its remaining lifetime.
    async fn renew(
        &self,
        leaves: &LeafCertificates,
        access: &AccessControl,
        tls: &ConfiguredTls,
    ) -> anyhow::Result<Duration> {
        let request = create_request("spiffe://agent").context("cannot generate a key")?;
        let token = access.token(TokenSlot::Agent);
        let signed = leaves
            .sign_agent(&self.names, &token, request.request)
            .await?;
        self.save(&signed.chain, request.key.reveal())?;
        tls.refresh()?;
        let not_after = u64::try_from(signed.not_after).unwrap_or_default();
        Ok(Duration::from_secs(
            not_after.saturating_sub(self.clock.wall().get() / 1_000),
        ))
    }
}

//! Vault as the mesh's CA provider (ADR 54).
//!
//! Sets up and repairs the Vault mounts, and verifies the certificates that Vault signs. This module does not modify
//! the CA row. Only certificate requests ever block on Vault.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use weft_base::Backoff;
use weft_identity::Secret;
use weft_identity::ca::{
    IssuedLeafError, RootKeyKind, SignedLeafCertificate, TrustDomain, WantedLeaf, backdating,
    csr_pem, root_facts,
};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_vault::VaultError;
use weft_vault::pki::{IntermediateKey, VaultPki, WantedAuthority};

use super::config::{CaConfig, pki_settings};
use super::provider::{CaProvider, OpenedRoot};
use super::{CaError, CertificateAuthority, invalid_request, seconds_left, temporary_error};

/// Reason id used when Vault signs with an intermediate that does not chain to the mesh's root.
pub(super) const WRONG_ISSUER: &str = "ca.vault.issuer";
/// Maximum interval between Vault health checks. `FAILING_INTERVAL` applies while Vault is unhealthy.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const FAILING_INTERVAL: Duration = Duration::from_secs(2);
/// Backoff for replacing a wrong intermediate. Two clusters that share a mount would otherwise keep replacing each
/// other's intermediate.
const REPLACE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_hours(1));
/// Margin for clock skew before the issuer's expiry. Vault refuses to sign a certificate that would outlive its issuer.
pub(super) const ISSUER_MARGIN: Duration = Duration::from_secs(5);
/// Maximum number of cached Vault connections: one for the current settings and one for testing new settings.
const CONNECTIONS_MAX: usize = 2;

/// A connection to Vault and the state of its mounts. Exists only while this server is the leader.
pub(super) struct VaultMounts {
    settings: Secret<String>,
    pub(super) pki: VaultPki,
    /// A generated key that has no certificate yet. It is reused so that failed attempts do not accumulate keys in
    /// Vault.
    unsigned: Mutex<Option<(RootKeyKind, IntermediateKey)>>,
    /// The leaf lifetime and backdating most recently written to the Vault roles.
    roles: Mutex<Option<(Duration, Duration)>>,
    /// Whether the last request for a leaf certificate has failed.
    has_failed: AtomicBool,
    health: Mutex<VaultHealth>,
}

/// The result of the last check. Times are on the monotonic clock.
struct VaultHealth {
    next_check: Duration,
    problem: Option<CaError>,
    token_ends_at: Option<UnixMillis>,
    replacements: Backoff,
    next_replacement: Duration,
}

impl From<VaultError> for CaError {
    fn from(why: VaultError) -> Self {
        temporary_error(why.reason(), why.to_string())
    }
}

impl CertificateAuthority {
    /// Returns the Vault connection for these settings. Connections are cached so that their token is reused.
    pub(super) fn vault(&self, settings: &Secret<String>) -> Result<Arc<VaultMounts>, CaError> {
        let mut known = self.vaults.lock();
        let vault = match known.iter().position(|vault| vault.settings == *settings) {
            Some(at) => known.remove(at),
            None => {
                let parsed = pki_settings(settings)
                    .map_err(|why| invalid_request(why.reason, why.to_string()))?;
                if !self.is_secondary() {
                    parsed
                        .require_root()
                        .map_err(|why| invalid_request("ca.config.vault", why))?;
                }
                let health = VaultHealth {
                    next_check: Duration::ZERO,
                    problem: None,
                    token_ends_at: None,
                    replacements: REPLACE_BACKOFF,
                    next_replacement: Duration::ZERO,
                };
                Arc::new(VaultMounts {
                    settings: settings.clone(),
                    pki: VaultPki::new(parsed, self.server.clock.clone()),
                    unsigned: Mutex::default(),
                    roles: Mutex::default(),
                    // Start as failed, so that a new leader's first health check tests signing.
                    has_failed: AtomicBool::new(true),
                    health: health.into(),
                })
            }
        };
        known.insert(0, vault.clone());
        known.truncate(CONNECTIONS_MAX);
        Ok(vault)
    }
}

impl VaultMounts {
    /// Renews the token and checks that Vault can sign. Returns the previous result if no check is due.
    pub(super) async fn check(
        &self,
        ca: &CertificateAuthority,
        signing: &OpenedRoot,
        config: &CaConfig,
    ) -> Result<(), CaError> {
        let now = ca.server.clock.monotonic();
        {
            let health = self.health.lock();
            let is_new_failure =
                health.problem.is_none() && self.has_failed.load(Ordering::Relaxed);
            if now < health.next_check && !is_new_failure {
                return health.problem.clone().map_or(Ok(()), Err);
            }
        }
        let mut pause = CHECK_INTERVAL;
        let checked = async {
            let validity = self.pki.client.keep_token().await?;
            pause = pause.min(validity.check_after);
            self.health.lock().token_ends_at = validity.ends_at;
            if self.has_failed.load(Ordering::Relaxed) {
                // Rewrite the roles in case they were changed or deleted. A write error is reported only if the signing
                // test also fails.
                let written = self
                    .write_roles(config.leaf_ttl, &signing.root.intermediate, ca.now())
                    .await;
                let proof = signing
                    .verify_test_leaf(ca, std::slice::from_ref(&signing.root))
                    .await;
                proof
                    .map_err(|why| match (written, why.reason) {
                        (Err(unwritten), "vault.refused" | "ca.vault.leaf") => unwritten.into(),
                        _ => why,
                    })?
                    .map_err(|why| temporary_error("ca.vault.leaf", why))?;
            }
            Ok::<_, CaError>(self.pki.check_policies(!ca.is_secondary()).await?)
        };
        let checked = checked.await;
        let mut health = self.health.lock();
        health.problem = checked.clone().err();
        if checked.is_err() {
            pause = pause.min(FAILING_INTERVAL);
        }
        health.next_check = ca.server.clock.monotonic() + pause;
        checked
    }

    /// Writes the roles for the leaf certificates of `intermediate`.
    pub(super) async fn write_roles(
        &self,
        lifetime: Duration,
        intermediate: &str,
        now: UnixMillis,
    ) -> Result<(), VaultError> {
        let backdated = backdating(intermediate, now);
        self.pki.write_roles(lifetime, backdated).await?;
        *self.roles.lock() = Some((lifetime, backdated));
        Ok(())
    }

    /// Updates the backdating of leaf certificates, which changes while the intermediate is new. Vault only allows
    /// setting it on the role.
    async fn update_backdating(&self, intermediate: &str, now: UnixMillis) {
        let written = *self.roles.lock();
        if let Some((lifetime, backdated)) = written
            && backdated != backdating(intermediate, now)
            && let Err(error) = self.write_roles(lifetime, intermediate, now).await
        {
            // Only log the error. If the outdated backdating is a problem, verifying the leaf certificate fails later.
            tracing::debug!(%error, "the roles in Vault keep their backdating");
        }
    }

    pub(super) fn token_ends_at(&self) -> Option<UnixMillis> {
        self.health.lock().token_ends_at
    }

    /// Returns `true` if the intermediate in Vault is wrong or missing and the replacement backoff has elapsed.
    pub(super) fn may_replace_intermediate(&self, now: Duration) -> bool {
        let mut health = self.health.lock();
        let is_lost = |why: &CaError| matches!(why.reason, WRONG_ISSUER | "vault.not_found");
        let may = health.problem.as_ref().is_some_and(is_lost) && now >= health.next_replacement;
        if may {
            health.next_replacement = now + health.replacements.fail();
        }
        may
    }

    /// Returns a key in Vault for the next intermediate, reusing an unsigned key if possible.
    pub(super) async fn intermediate_key(
        &self,
        wanted: WantedAuthority<'_>,
    ) -> Result<IntermediateKey, CaError> {
        let unsigned = self.unsigned.lock().clone();
        if let Some((_, key)) = unsigned.filter(|(kind, _)| *kind == wanted.key_kind) {
            return Ok(key);
        }
        let key = self.pki.create_intermediate_key(wanted).await?;
        *self.unsigned.lock() = Some((wanted.key_kind, key.clone()));
        Ok(key)
    }

    /// Makes `certificate` the issuer of leaf certificates.
    pub(super) async fn set_intermediate(
        &self,
        key: &IntermediateKey,
        certificate: &str,
        config: &CaConfig,
        now: UnixMillis,
    ) -> Result<(), CaError> {
        // Write the roles first, so that nothing has been changed if the Vault policy denies that path.
        let written = self.write_roles(config.leaf_ttl, certificate, now).await;
        if written
            .as_ref()
            .is_err_and(|why| why.reason() == "vault.not_found")
        {
            *self.unsigned.lock() = None;
        }
        written?;
        let set = self.pki.set_intermediate(key, certificate).await;
        if !set
            .as_ref()
            .is_err_and(|why| why.reason() == "vault.denied")
        {
            *self.unsigned.lock() = None;
        }
        Ok(set?)
    }

    /// Creates a new intermediate signed by `root` and makes it the issuer of leaf certificates.
    pub(super) async fn new_intermediate(
        &self,
        root: &str,
        domain: &TrustDomain,
        config: &CaConfig,
        now: UnixMillis,
    ) -> Result<String, CaError> {
        self.require_root(root).await?;
        let wanted = WantedAuthority {
            trust_domain: domain,
            key_kind: config.key_kind,
            lifetime: cap_to_issuer(root, config.intermediate_ttl, now)?,
        };
        let key = self.intermediate_key(wanted).await?;
        let certificate = self
            .pki
            .sign_intermediate(&key.csr, wanted, backdating(root, now))
            .await?;
        self.set_intermediate(&key, &certificate, config, now)
            .await?;
        Ok(certificate)
    }

    async fn require_root(&self, root: &str) -> Result<(), CaError> {
        let id = |pem: &str| root_facts(pem).map(|facts| facts.id);
        if self
            .pki
            .root()
            .await?
            .is_some_and(|found| id(&found) == id(root))
        {
            return Ok(());
        }
        let text = "the root in Vault is no longer the mesh's: make the mesh's root the default issuer again, or switch to the new root with `weft ca rotate -force`";
        Err(temporary_error("ca.vault.root_changed", text))
    }
}

/// Caps `lifetime` so that a certificate does not outlive its `issuer`.
fn cap_to_issuer(issuer: &str, lifetime: Duration, now: UnixMillis) -> Result<Duration, CaError> {
    let left = root_facts(issuer).map_or(0, |facts| seconds_left(&facts, now));
    match Duration::from_secs(left).saturating_sub(ISSUER_MARGIN) {
        Duration::ZERO => Err(temporary_error(
            "ca.root.expired",
            "the CA's certificate in Vault has expired",
        )),
        left => Ok(lifetime.min(left)),
    }
}

/// Signs certificates under one root using Vault.
pub(super) struct VaultSigner {
    vault: Arc<VaultMounts>,
    root: String,
    intermediate: String,
    domain: TrustDomain,
}

impl VaultSigner {
    pub(super) fn new(vault: Arc<VaultMounts>, root: &v1::MeshRoot, domain: TrustDomain) -> Self {
        Self {
            vault,
            root: root.certificate.clone(),
            intermediate: root.intermediate.clone(),
            domain,
        }
    }
}

#[async_trait]
impl CaProvider for VaultSigner {
    async fn sign_leaf(
        &self,
        csr: &[u8],
        wanted: &WantedLeaf<'_>,
        now: UnixMillis,
    ) -> Result<SignedLeafCertificate, CaError> {
        let wanted = WantedLeaf {
            lifetime: cap_to_issuer(&self.intermediate, wanted.lifetime, now)?,
            ..*wanted
        };
        self.vault.update_backdating(&self.intermediate, now).await;
        let signed = self.vault.pki.sign_leaf(&csr_pem(csr), &wanted).await;
        let checked = signed.map_err(CaError::from).and_then(|chain| {
            wanted.check_issued(&chain, &self.root, now).map_err(|why| {
                let reason = match why {
                    IssuedLeafError::Differs(_) => "ca.vault.leaf",
                    IssuedLeafError::Issuer(_) => WRONG_ISSUER,
                };
                temporary_error(
                    reason,
                    format!("a certificate from Vault was rejected, because {why}"),
                )
            })
        });
        self.vault
            .has_failed
            .store(checked.is_err(), Ordering::Relaxed);
        checked
    }

    async fn sign_intermediate(
        &self,
        csr: &[u8],
        lifetime: Duration,
        now: UnixMillis,
    ) -> Result<String, CaError> {
        self.vault.require_root(&self.root).await?;
        let wanted = WantedAuthority {
            trust_domain: &self.domain,
            key_kind: RootKeyKind::DEFAULT,
            lifetime: cap_to_issuer(&self.root, lifetime, now)?,
        };
        Ok(self
            .vault
            .pki
            .sign_intermediate(&csr_pem(csr), wanted, backdating(&self.root, now))
            .await?)
    }

    async fn cross_sign(&self, root: &str, _: UnixMillis) -> Result<String, CaError> {
        self.vault.require_root(&self.root).await?;
        Ok(self.vault.pki.cross_sign(root).await?)
    }
}

//! Creates roots and intermediates in the primary datacenter, using either provider.
//!
//! Builds the updated CA row, cross-signs new roots, and tests signing before a change is stored. The caller decides
//! when to rotate.

use std::time::Duration;

use serde_json::Value;
use weft_base::saturating_millis;
use weft_catalog::{CA_PROVIDERS_MIN_VERSION, FINALIZE_HINT, is_own_root};
use weft_identity::Secret;
use weft_identity::ca::{
    Authority, AuthorityError, RootKeyKind, RootPems, TrustDomain, root_facts, split_certificates,
};
use weft_identity::pki::BACKDATED;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_vault::pki::WantedAuthority;

use super::config::CaConfig;
use super::provider::RootSecret;
use super::vault::{ISSUER_MARGIN, VaultMounts};
use super::{
    CaError, CertificateAuthority, active_root, domain_of, invalid_request, replace_row,
    seal_for_all, seconds_left, temporary_error,
};

/// Maximum number of cross-signed certificates in a leaf certificate's chain. Verifiers reject longer chains.
const CROSS_SIGNED_MAX: usize = 4;
/// Maximum number of intermediates that a root lists.
const PUBLISHED_MAX: usize = 8;

/// A root that has not been added to the CA row yet.
pub(super) struct RootCandidate {
    pub(super) certificate: String,
    secret: RootSecret,
}

impl From<RootPems> for RootCandidate {
    fn from(pems: RootPems) -> Self {
        Self {
            certificate: pems.certificate,
            secret: RootSecret::Key(pems.key),
        }
    }
}

impl CertificateAuthority {
    /// Creates the first root.
    pub(super) async fn create_first_root(&self) -> Result<(), CaError> {
        let file = self.configured.get().cloned();
        let config = file.unwrap_or_else(CaConfig::defaults);
        let state = self.server.state();
        let cluster_id = config.cluster_id.as_deref();
        let domain = TrustDomain::from_cluster_id(cluster_id.unwrap_or(state.cluster_id()))
            .map_err(|why| temporary_error("ca.trust_domain", why.to_string()))?;
        // Check this only for the first root, because `private_key` may be removed from the file once the CA exists.
        if config.root_cert.is_some() && config.root_key.is_none() {
            let why = "connect.ca_config: root_cert also needs private_key";
            return Err(temporary_error("ca.config.pair", why.to_owned()));
        }
        let candidate = self.root_from_config(&config, &domain).await?;
        let root = self
            .usable_root(candidate, &config, &domain, Vec::new())
            .await?;
        tracing::info!(ca.root = %root.id, ca.trust_domain = %domain, ca.provider = config.provider(), "created the mesh's first root");
        let wanted = v1::MeshCa {
            trust_domain: domain.to_string(),
            provider: config.provider().to_owned(),
            config_json: Value::Object(config.with_defaults()).to_string(),
            roots: vec![root],
            ..v1::MeshCa::default()
        };
        replace_row(self, 0, wanted).await
    }

    /// Returns the root from the settings or from Vault, or generates a new root.
    pub(super) async fn root_from_config(
        &self,
        config: &CaConfig,
        domain: &TrustDomain,
    ) -> Result<RootCandidate, CaError> {
        let candidate = match &config.vault {
            Some(settings) => {
                self.require_provider_version().await?;
                let wanted = WantedAuthority {
                    trust_domain: domain,
                    key_kind: config.key_kind,
                    lifetime: config.root_ttl,
                };
                RootCandidate {
                    certificate: self.vault(settings)?.pki.ensure_root(wanted).await?,
                    secret: RootSecret::Vault(settings.clone()),
                }
            }
            None => built_in_root(config, domain, self.now())
                .map_err(|why| invalid_request(why.reason(), why.to_string()))?
                .into(),
        };
        let facts = root_facts(&candidate.certificate).ok_or(AuthorityError::Certificate)?;
        match facts.key_kind {
            Some(RootKeyKind::DEFAULT) => {}
            Some(_) => self.require_provider_version().await?,
            None => {
                return Err(invalid_request(
                    "ca.root.key",
                    "the root's key is neither for ECDSA nor for RSA",
                ));
            }
        }
        let least = config.leaf_ttl.as_secs() * 6;
        let left = seconds_left(&facts, self.now());
        if left < least && (config.root_cert.is_some() || config.vault.is_some()) {
            let text = format!(
                "RootCert expires in {} hours: it must be valid for at least six times LeafCertTTL ({} hours)",
                left / 3_600,
                least / 3_600
            );
            return Err(invalid_request("ca.root.short", text));
        }
        Ok(candidate)
    }

    /// Fails if the cluster version is too old for CA providers, because an older server could not sign after becoming
    /// leader.
    async fn require_provider_version(&self) -> Result<(), CaError> {
        if self.server.reaches_version(CA_PROVIDERS_MIN_VERSION).await {
            Ok(())
        } else {
            Err(temporary_error(
                "ca.not_ready",
                format!("this datacenter is at an earlier cluster version: {FINALIZE_HINT}"),
            ))
        }
    }

    /// Prepares a root for storage. Encrypts its secret, creates an intermediate if the provider is Vault, and signs a
    /// test certificate.
    pub(super) async fn usable_root(
        &self,
        RootCandidate {
            certificate,
            secret,
        }: RootCandidate,
        config: &CaConfig,
        domain: &TrustDomain,
        cross_signed: Vec<String>,
    ) -> Result<v1::MeshRoot, CaError> {
        let id = root_facts(&certificate)
            .ok_or(AuthorityError::Certificate)?
            .id;
        let mut root = v1::MeshRoot {
            keys: seal_for_all(&self.server.seal_recipients(), &id, secret.bytes())?,
            id,
            certificate,
            active: true,
            cross_signed,
            leaf_ttl_max_millis: saturating_millis(config.leaf_ttl),
            given: config.root_key.is_some() || config.vault.is_some(),
            ..v1::MeshRoot::default()
        };
        if let RootSecret::Vault(settings) = &secret {
            self.add_intermediate(&mut root, &*self.vault(settings)?, domain, config)
                .await?;
        }
        self.require_signing(&root, secret, domain).await?;
        Ok(root)
    }

    /// Checks that a root produces valid leaf certificates.
    pub(super) async fn require_signing(
        &self,
        root: &v1::MeshRoot,
        secret: RootSecret,
        domain: &TrustDomain,
    ) -> Result<(), CaError> {
        let opened = self.open_root(root.clone(), secret, domain.clone())?;
        let proof = opened
            .verify_test_leaf(self, std::slice::from_ref(root))
            .await?;
        let text = |why| format!("proxies would refuse the leaf certificates of this CA: {why}");
        proof
            .map(drop)
            .map_err(|why| temporary_error("ca.intermediate", text(why)))
    }

    async fn add_intermediate(
        &self,
        root: &mut v1::MeshRoot,
        vault: &VaultMounts,
        domain: &TrustDomain,
        config: &CaConfig,
    ) -> Result<(), CaError> {
        let now = self.now();
        root.intermediate = vault
            .new_intermediate(&root.certificate, domain, config, now)
            .await?;
        let published = &mut root.published_intermediates;
        published.retain(|old| root_facts(old).is_some_and(|facts| seconds_left(&facts, now) > 0));
        published.push(root.intermediate.clone());
        published.drain(..published.len().saturating_sub(PUBLISHED_MAX));
        tracing::info!(ca.root = %root.id, "Vault signs with a new intermediate");
        Ok(())
    }

    /// Builds a CA row with a new intermediate in Vault. `settings` replaces the stored Vault settings.
    pub(super) async fn row_with_new_intermediate(
        &self,
        row: &v1::MeshCa,
        config: &CaConfig,
        settings: &Secret<String>,
    ) -> Result<v1::MeshCa, CaError> {
        let mut wanted = row.clone();
        let domain = domain_of(row)?;
        for root in wanted.roots.iter_mut().filter(|root| root.active) {
            let secret = RootSecret::Vault(settings.clone());
            self.add_intermediate(root, &*self.vault(settings)?, &domain, config)
                .await?;
            root.keys = seal_for_all(&self.server.seal_recipients(), &root.id, secret.bytes())?;
            root.given = true;
            self.require_signing(root, secret, &domain).await?;
        }
        Ok(wanted)
    }

    /// Builds a CA row with a new active root. Unless `force` is set, the root is cross-signed so that proxies that
    /// trust only the current roots accept its leaf certificates.
    pub(super) async fn row_with_new_root(
        &self,
        row: &v1::MeshCa,
        candidate: RootCandidate,
        config: &CaConfig,
        force: bool,
    ) -> Result<v1::MeshCa, CaError> {
        let now = self.now();
        let domain = domain_of(row)?;
        let before = active_root(row)
            .ok_or_else(|| temporary_error("ca.missing", "there is no active root"))?;
        let id = root_facts(&candidate.certificate)
            .ok_or(AuthorityError::Certificate)?
            .id;
        let mut wanted = row.clone();
        // When switching back to Vault, its root may still be in the list of trusted roots.
        let known = wanted.roots.iter().position(|known| known.id == id);
        let known = known.map(|at| wanted.roots.remove(at));
        if known.is_some() && config.vault.is_none() {
            return Err(invalid_request(
                "ca.root.known",
                "RootCert is already a root of this mesh",
            ));
        }
        // The CA of a former secondary datacenter is an intermediate, which cannot sign a root.
        let is_bridged = !force && is_own_root(before);
        let cross_signed = match &known {
            Some(known) => known.cross_signed.clone(),
            None if is_bridged => self.cross_signed(row, before, &candidate).await?,
            None => Vec::new(),
        };
        let secret = candidate.secret.clone();
        let mut root = self
            .usable_root(candidate, config, &domain, cross_signed)
            .await?;
        if let Some(known) = known {
            root.leaf_ttl_max_millis = root.leaf_ttl_max_millis.max(known.leaf_ttl_max_millis);
        }
        if is_bridged {
            let proof = self
                .open_root(root.clone(), secret, domain)?
                .verify_test_leaf(self, &row.roots)
                .await?;
            proof.map_err(|why| not_cross_signed(invalid_request("ca.cross_signing", why)))?;
        }
        let cluster_time = self
            .server
            .time
            .now(self.server.clock.monotonic(), now)
            .get();
        for old in &mut wanted.roots {
            if old.active {
                old.rotated_out_at_millis = cluster_time.max(1);
            }
            old.active = false;
            // Old roots no longer sign, so drop their keys.
            old.keys.clear();
            old.intermediate.clear();
        }
        wanted.roots.insert(0, root);
        wanted.config_json.clone_from(&config.public_json);
        config.provider().clone_into(&mut wanted.provider);
        Ok(wanted)
    }

    /// Returns the cross-signed certificates that chain a new root to the current roots.
    async fn cross_signed(
        &self,
        row: &v1::MeshCa,
        before: &v1::MeshRoot,
        candidate: &RootCandidate,
    ) -> Result<Vec<String>, CaError> {
        let top = match candidate.secret {
            RootSecret::Vault(_) => split_certificates(&candidate.certificate).pop(),
            RootSecret::Key(_) => None,
        };
        let top = top.unwrap_or_else(|| candidate.certificate.clone());
        let mut bridges = Vec::new();
        // Two Vault mounts may share a parent CA, which makes cross-signing unnecessary.
        if !split_certificates(&before.certificate).contains(&top) {
            let signing = self.open_active_root(row)?;
            bridges.push(
                signing
                    .provider
                    .cross_sign(&top, self.now())
                    .await
                    .map_err(not_cross_signed)?,
            );
        }
        bridges.extend(
            before
                .cross_signed
                .iter()
                .take(CROSS_SIGNED_MAX - 1)
                .cloned(),
        );
        Ok(bridges)
    }

    /// Replaces `row` with `wanted`, which has a different active root.
    pub(super) async fn install_rotated_row(
        &self,
        row: &v1::MeshCa,
        wanted: v1::MeshCa,
    ) -> Result<(), CaError> {
        let id = |row| {
            active_root(row)
                .map(|root| root.id.clone())
                .unwrap_or_default()
        };
        let before = id(row);
        let after = id(&wanted);
        let provider = wanted.provider.clone();
        let bridged = active_root(&wanted).is_some_and(|root| !root.cross_signed.is_empty());
        replace_row(self, row.modify_index, wanted).await?;
        self.metrics.rotations.inc();
        tracing::info!(ca.root = %after, ca.root_before = %before, ca.provider = provider, ca.cross_signed = bridged, "the mesh's root was replaced");
        Ok(())
    }
}

fn not_cross_signed(why: CaError) -> CaError {
    CaError {
        text: format!(
            "the current root cannot cross-sign the new root: {}. ForceWithoutCrossSigning skips cross-signing, and calls then fail until every proxy knows the new root",
            why.text
        ),
        ..why
    }
}

fn built_in_root(
    config: &CaConfig,
    domain: &TrustDomain,
    now: UnixMillis,
) -> Result<RootPems, AuthorityError> {
    match (&config.root_cert, &config.root_key) {
        (Some(certificate), Some(key)) => {
            Authority::read(certificate, key.reveal(), domain, now).map(|(_, pems)| pems)
        }
        (None, Some(key)) => Authority::create_with_key(key.reveal(), domain, config.root_ttl, now),
        // A certificate without a key is just the active root echoed back from the displayed settings, so ignore it.
        (_, None) => Authority::create_of_kind(config.key_kind, domain, config.root_ttl, now),
    }
}

/// Returns `true` if the intermediate is past half its lifetime and a replacement would expire later.
pub(super) fn is_intermediate_due(root: &v1::MeshRoot, now: UnixMillis) -> bool {
    let (Some(own), Some(issuer)) = (
        root_facts(&root.intermediate),
        root_facts(&root.certificate),
    ) else {
        return true;
    };
    let seconds = |at: i64| Duration::from_secs(u64::try_from(at).unwrap_or_default());
    let middle = (seconds(own.not_before) + BACKDATED + seconds(own.not_after)) / 2;
    let ends_with_root = seconds(own.not_after) + ISSUER_MARGIN * 2 >= seconds(issuer.not_after);
    Duration::from_millis(now.get()) >= middle && !ends_with_root
}

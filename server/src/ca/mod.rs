//! The mesh's certificate authority, which runs on the leader.
//!
//! It creates the first root, encrypts the root key for every server, rotates roots on request and before they expire,
//! removes old roots, and signs leaf certificates subject to rate limits.
//!
//! Callers must authorize certificate requests. Keys are never written to the log in plain text, and a leaf certificate
//! is returned only after leadership has been confirmed. See ADR 21, and ADR 54 for Vault.

mod agent_ports;
mod call;
mod certificate_key;
mod config;
mod cut_offs;
#[cfg(test)]
mod gateway_key_tests;
mod gateway_keys;
mod host_names;
mod import;
mod issued_leaves;
mod metrics;
mod peering_port;
mod provider;
mod rotation;
mod secondary;
#[cfg(test)]
mod secondary_tests;
mod server_secrets;
mod signing_limit;
#[cfg(test)]
mod tests;
mod vault;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use weft_catalog::{FINALIZE_HINT, required_cluster_version};
use weft_identity::Secret;
use weft_identity::ServerKey;
use weft_identity::ca::{RootCertificateInfo, TrustDomain, root_facts, seal};
use weft_proto::ids::UnixMillis;
use weft_proto::v1;
use weft_proto::v1::stamped::Command;

use crate::server_core::ServerCore;
pub(crate) use call::CLOCK_METADATA_KEY;
use config::{BUILT_IN, CaConfig, VAULT};
use issued_leaves::IssuedLeaves;
pub(crate) use metrics::CaMetrics;
use provider::OpenedRoot;
pub use secondary::IntermediateRequest;
use signing_limit::SigningLimit;
use vault::VaultMounts;
use weft_base::saturating_millis;

/// Interval between CA maintenance checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between checks until the first root exists.
const FIRST_ROOT_INTERVAL: Duration = Duration::from_millis(20);
/// Delay before retrying a failed request for the first root from Vault.
const VAULT_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Days before a root's expiry at which a warning is logged. Only operator-supplied roots reach these thresholds,
/// because generated roots are rotated much earlier.
const WARN_DAYS: [u64; 3] = [7, 30, 90];
/// Maximum clock skew between two leaders that certificate cut-offs tolerate.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(10);

/// The certificate authority on this server. It signs only while this server is the leader.
pub(crate) struct CertificateAuthority {
    server: Arc<ServerCore>,
    /// Settings in this server's configuration file (`connect.ca_config`), used for the first root only.
    configured: OnceLock<CaConfig>,
    signing: Mutex<Option<Arc<OpenedRoot>>>,
    /// Cached Vault connections, most recently used first.
    vaults: Mutex<Vec<Arc<VaultMounts>>>,
    /// The result of the last check.
    status: Mutex<CaStatus>,
    limit: SigningLimit,
    issued: IssuedLeaves,
    /// Serializes changes of the CA's row.
    row_lock: tokio::sync::Mutex<()>,
    pub(crate) metrics: CaMetrics,
}

/// Health of the CA.
#[derive(Clone, Default)]
struct CaStatus {
    problem: Option<CaError>,
    /// Expiry time of the Vault token. Set only if the token cannot be renewed.
    token_ends_at: Option<UnixMillis>,
}

/// Error returned when the CA rejects a request or fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CaError {
    pub(crate) reason: &'static str,
    pub(crate) text: String,
    pub(crate) retry_after: Duration,
    /// The request is invalid; a retry cannot succeed.
    pub(crate) invalid: bool,
}

pub(crate) fn temporary_error(reason: &'static str, text: impl Into<String>) -> CaError {
    CaError {
        reason,
        text: text.into(),
        retry_after: Duration::from_secs(1),
        invalid: false,
    }
}

pub(crate) fn invalid_request(reason: &'static str, text: impl Into<String>) -> CaError {
    CaError {
        reason,
        text: text.into(),
        retry_after: Duration::ZERO,
        invalid: true,
    }
}

/// Error returned for invalid CA settings in a configuration file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("connect.ca_config: {0}")]
pub struct CaSettingsError(String);

/// Validates `connect.ca_config`, given as JSON with `connect.ca_provider` in its `Provider` field.
///
/// Returns [`CaSettingsError`] if the settings are invalid.
pub fn check_ca_settings(
    settings: &Secret<String>,
    is_primary: bool,
) -> Result<(), CaSettingsError> {
    let vault = parse_file_settings(settings)?.vault.filter(|_| is_primary);
    let pki = vault.and_then(|vault| config::pki_settings(&vault).ok());
    pki.map_or(Ok(()), |pki| pki.require_root())
        .map_err(CaSettingsError)
}

fn parse_file_settings(settings: &Secret<String>) -> Result<CaConfig, CaSettingsError> {
    CaConfig::from_file(settings.reveal()).map_err(|why| CaSettingsError(why.to_string()))
}

impl CertificateAuthority {
    /// Creates a CA without a key. It cannot sign until [`Self::attach`] is called.
    pub(crate) fn new(server: Arc<ServerCore>) -> Self {
        Self {
            server,
            configured: OnceLock::new(),
            signing: Mutex::default(),
            vaults: Mutex::default(),
            status: Mutex::default(),
            limit: SigningLimit::default(),
            issued: IssuedLeaves::default(),
            row_lock: tokio::sync::Mutex::default(),
            metrics: CaMetrics::default(),
        }
    }

    /// Sets the server key that decrypts the CA key, and the settings used to create the first root (the `Config`
    /// object of Consul's API, as JSON).
    pub(crate) fn attach(
        &self,
        key: Arc<ServerKey>,
        settings: Option<&Secret<String>>,
    ) -> Result<(), CaSettingsError> {
        if let Some(settings) = settings {
            let _ = self.configured.set(parse_file_settings(settings)?);
        }
        let _ = self.server.own_key.set(key);
        Ok(())
    }

    fn row(&self) -> Option<v1::MeshCa> {
        let state = self.server.state();
        let trace = weft_catalog::ReadTrace::off();
        state
            .read(&trace)
            .mesh_ca()
            .rows
            .map(|row| v1::MeshCa::clone(row))
    }

    pub(crate) fn limit_usage(&self) -> Option<weft_cluster::LimitUsage> {
        self.limit.usage(self.server.clock.monotonic())
    }

    fn now(&self) -> UnixMillis {
        self.server.clock.wall()
    }

    /// Leader task that periodically checks the CA and repairs its state.
    pub(crate) async fn run(&self) {
        *self.signing.lock() = None;
        self.issued.begin(self.now());
        let _forget = ClearCaKeyOnDrop(self);
        let mut warned = u64::MAX;
        let mut compared = false;
        loop {
            if let (false, Some(row)) = (compared, self.row()) {
                warn_if_config_differs(self, &row);
                compared = true;
            }
            let problem = check_ca(self).await.err();
            let has_failed = problem.is_some();
            self.record_problem(problem);
            update_root_metrics(self, &mut warned);
            // Poll faster until the first root exists, because the mesh of a new cluster cannot start without it.
            let pause = match self.row() {
                None if has_failed && self.provider_name() == VAULT => VAULT_RETRY_INTERVAL,
                None if !self.is_secondary() => FIRST_ROOT_INTERVAL,
                _ => CHECK_INTERVAL,
            };
            tokio::time::sleep(self.server.clock.until_tick(pause)).await;
        }
    }

    fn record_problem(&self, problem: Option<CaError>) {
        let mut status = self.status.lock();
        let reason = |problem: &Option<CaError>| problem.as_ref().map(|why| why.reason);
        match &problem {
            _ if reason(&problem) == reason(&status.problem) => {}
            Some(why) => {
                tracing::error!(reason = why.reason, error = %why.text, "the mesh's CA cannot sign certificates")
            }
            None => tracing::info!("the mesh's CA can sign certificates"),
        }
        self.metrics.failing.set(problem.is_some().into());
        status.problem = problem;
    }

    fn provider_name(&self) -> String {
        let of_file = || self.configured.get().map_or(BUILT_IN, CaConfig::provider);
        self.row()
            .map_or_else(|| of_file().to_owned(), |row| row.provider)
    }

    fn provider_status(&self) -> v1::CaProviderStatus {
        let CaStatus {
            problem,
            token_ends_at,
        } = self.status.lock().clone();
        let (reason, problem) = problem
            .map(|why| (why.reason, why.text))
            .unwrap_or_default();
        v1::CaProviderStatus {
            name: self.provider_name(),
            reason: reason.to_owned(),
            problem,
            token_expires_millis: token_ends_at.map_or(0, UnixMillis::get),
        }
    }
}

/// Warns if the configuration file differs from the stored settings. Once the CA exists, the stored settings take
/// precedence.
fn warn_if_config_differs(ca: &CertificateAuthority, row: &v1::MeshCa) {
    let Some(file) = ca.configured.get() else {
        return;
    };
    let mut differ = file.differs_from(&CaConfig::from_stored(&row.config_json));
    if file.names_provider && file.provider() != row.provider && !ca.is_secondary() {
        differ.insert(0, "Provider".to_owned());
    }
    if !differ.is_empty() {
        tracing::warn!(settings = %differ.join(", "), "connect.ca_config differs from the CA settings stored in the cluster; the stored settings are in effect, and `weft connect ca set-config` changes them");
    }
}

/// Clears the CA key from memory when leadership ends.
struct ClearCaKeyOnDrop<'a>(&'a CertificateAuthority);

impl Drop for ClearCaKeyOnDrop<'_> {
    fn drop(&mut self) {
        let ca = self.0;
        *ca.signing.lock() = None;
        ca.vaults.lock().clear();
        *ca.status.lock() = CaStatus::default();
        ca.metrics.failing.set(0);
        ca.metrics.root_expires_seconds.set(0);
        ca.metrics.roots.set(0);
    }
}

fn update_root_metrics(ca: &CertificateAuthority, warned: &mut u64) {
    let Some(row) = ca.row() else { return };
    let Some(facts) = row
        .roots
        .iter()
        .find(|root| root.active)
        .and_then(|root| root_facts(&root.certificate))
    else {
        return;
    };
    let now = i64::try_from(ca.now().get() / 1_000).unwrap_or(i64::MAX);
    let left = facts.not_after.saturating_sub(now);
    ca.metrics.root_expires_seconds.set(left);
    ca.metrics
        .roots
        .set(i64::try_from(row.roots.len()).unwrap_or(i64::MAX));
    let days = u64::try_from(left).unwrap_or_default() / 86_400;
    let lifetime = facts.not_after.saturating_sub(facts.not_before) / 86_400;
    let mark = expiry_warning_threshold(days, u64::try_from(lifetime).unwrap_or_default());
    if mark < *warned && mark != u64::MAX {
        tracing::warn!(ca.root = %facts.id, ca.days_left = days, "the mesh's root expires soon, and was not rotated yet: `weft ca rotate`");
    }
    // Always store the threshold, so that the warnings are reset after a root rotation.
    *warned = mark;
}

/// Returns the most recently crossed warning threshold, in days before expiry, or `u64::MAX` if no threshold was
/// crossed. Thresholds longer than the root's total lifetime are ignored.
fn expiry_warning_threshold(days_left: u64, lifetime_days: u64) -> u64 {
    let passed = WARN_DAYS.into_iter().find(|mark| days_left < *mark);
    passed
        .filter(|mark| lifetime_days > *mark)
        .unwrap_or(u64::MAX)
}

async fn check_ca(ca: &CertificateAuthority) -> Result<(), CaError> {
    if ca.server.own_key.get().is_none()
        || ca.server.state().cluster_id().is_empty()
        || ca.server.is_clock_right().await != Some(true)
    {
        return Ok(());
    }
    check_row(ca).await?;
    let checked = check_vault(ca).await;
    ca.status.lock().token_ends_at = checked.as_ref().ok().copied().flatten();
    checked.map(drop)
}

async fn check_row(ca: &CertificateAuthority) -> Result<(), CaError> {
    let _changing = ca.row_lock.lock().await;
    let Some(row) = ca.row() else {
        if ca.is_secondary() {
            // A secondary datacenter uses the primary's root, and must wait for the primary to sign its intermediate.
            return Ok(());
        }
        return ca.create_first_root().await;
    };
    if !ca.is_secondary()
        && active_root(&row).is_some_and(|root| !ca.is_sealed_for_any_server(&root.keys))
    {
        return replace_lost_secret(ca, &row).await;
    }
    let signing = ca.open_active_root(&row)?;
    if let Some(wanted) = corrected_row(ca, &row)? {
        return replace_row(ca, row.modify_index, wanted).await;
    }
    // Only rotate built-in roots in the primary datacenter. A root in Vault is rotated by its operator.
    if ca.is_secondary() || row.provider == VAULT {
        return Ok(());
    }
    let config = CaConfig::from_stored(&row.config_json).with_own_root();
    let root = &signing.root;
    let is_due = |facts: RootCertificateInfo| {
        seconds_left(&facts, ca.now())
            < rotation_margin_seconds(&facts, root.given, config.leaf_ttl)
    };
    if root_facts(&root.certificate).is_some_and(is_due) {
        tracing::info!(ca.root = %root.id, ca.root_given = root.given, "the mesh's root expires soon: rotating it");
        let candidate = ca.root_from_config(&config, &domain_of(&row)?).await?;
        let wanted = ca
            .row_with_new_root(&row, candidate, &config, false)
            .await?;
        ca.install_rotated_row(&row, wanted).await?;
    }
    Ok(())
}

/// Replaces the active root's secret when no server can decrypt it, which happens after a restore onto different
/// servers.
async fn replace_lost_secret(ca: &CertificateAuthority, row: &v1::MeshCa) -> Result<(), CaError> {
    let config = CaConfig::from_stored(&row.config_json).with_own_root();
    if row.provider == VAULT {
        let Some(settings) = ca.configured.get().and_then(|file| file.vault.as_ref()) else {
            let text = "no server can decrypt the restored credentials for Vault: set them again with `weft connect ca set-config`";
            return Err(temporary_error("ca.key.lost", text));
        };
        let config = config.with_vault(Some(settings.clone()));
        let mut wanted = ca.row_with_new_intermediate(row, &config, settings).await?;
        wanted.config_json = config.public_json;
        return replace_row(ca, row.modify_index, wanted).await;
    }
    tracing::warn!(
        reason = "ca.key.lost",
        "no server can decrypt the restored key of the mesh's root; creating a new root, and keeping the old one trusted"
    );
    let candidate = ca.root_from_config(&config, &domain_of(row)?).await?;
    let wanted = ca.row_with_new_root(row, candidate, &config, true).await?;
    ca.install_rotated_row(row, wanted).await
}

/// Checks that Vault can sign, and renews the intermediate when it is due. Returns the expiry time of the Vault token.
/// Does nothing for the built-in CA.
async fn check_vault(ca: &CertificateAuthority) -> Result<Option<UnixMillis>, CaError> {
    let Some(row) = ca.row().filter(|row| row.provider == VAULT) else {
        return Ok(None);
    };
    let signing = ca.open_active_root(&row)?;
    let Some(settings) = ca.root_secret(&signing.root)?.vault() else {
        return Ok(None);
    };
    let vault = ca.vault(&settings)?;
    let config = CaConfig::from_stored(&row.config_json);
    // Do not hold the row lock here, so that a slow Vault cannot delay a cut-off.
    let checked = vault.check(ca, &signing, &config).await;
    let is_due = match &checked {
        // In a secondary datacenter, the agent requests new intermediates.
        _ if ca.is_secondary() => false,
        Err(why) if why.reason != "ca.root.expired" => {
            vault.may_replace_intermediate(ca.server.clock.monotonic())
        }
        _ => rotation::is_intermediate_due(&signing.root, ca.now()),
    };
    if is_due {
        let _changing = ca.row_lock.lock().await;
        if ca
            .row()
            .is_some_and(|now| now.modify_index == row.modify_index)
        {
            let wanted = ca
                .row_with_new_intermediate(&row, &config, &settings)
                .await?;
            replace_row(ca, row.modify_index, wanted).await?;
        }
    }
    checked.map(|()| vault.token_ends_at())
}

/// Returns an updated row with the key encrypted for newly joined servers and old roots removed. Returns `None` if the
/// row is up to date.
fn corrected_row(
    ca: &CertificateAuthority,
    row: &v1::MeshCa,
) -> Result<Option<v1::MeshCa>, CaError> {
    let mut wanted = row.clone();
    let now = ca.server.time.now(ca.server.clock.monotonic(), ca.now());
    let ttl = CaConfig::from_stored(&row.config_json).leaf_ttl;
    let mut retired = 0;
    // A secondary datacenter copies its roots and cut-offs from the primary.
    if !ca.is_secondary() {
        retired = retire_old_roots(&mut wanted, now, ttl);
        // Use the earlier of the two clocks, so that a fast clock cannot remove a cut-off that is still needed.
        remove_expired_cut_offs(&mut wanted, ca.now().min(now), ttl);
    }
    let recipients = ca.server.seal_recipients();
    for root in &mut wanted.roots {
        let fits = root.keys.len() == recipients.len()
            && root
                .keys
                .iter()
                .all(|key| recipients.contains(&key.public_key));
        if root.active && !fits {
            root.keys = seal_for_all(&recipients, &root.id, authority_key(ca, root)?.reveal())?;
        }
    }
    if ca.server.state().cluster_version() >= weft_catalog::RECOVERY_KEY_MIN_VERSION {
        wanted.recovery_key = ca
            .server
            .recovery_key
            .get()
            .map(|key| key.fingerprint())
            .unwrap_or_default();
    }
    if retired > 0 {
        tracing::info!(ca.retired = retired, "old roots of the mesh were removed");
    }
    Ok((wanted != *row).then_some(wanted))
}

/// Returns the longest TTL of this root's leaf certificates, in milliseconds. Falls back to `ttl` for rows written by
/// older versions.
fn leaf_lifetime(root: &v1::MeshRoot, ttl: Duration) -> u64 {
    match root.leaf_ttl_max_millis {
        0 => saturating_millis(ttl),
        lifetime => lifetime,
    }
}

/// Removes roots that no valid leaf certificate depends on, based on cluster time. Returns the number of roots removed.
fn retire_old_roots(row: &mut v1::MeshCa, now: UnixMillis, ttl: Duration) -> usize {
    let is_needed = |root: &v1::MeshRoot| {
        let ends = root
            .rotated_out_at_millis
            .saturating_add(leaf_lifetime(root, ttl).saturating_mul(2));
        root.active || now.get() < ends
    };
    // Keep every root newer than the oldest needed root, because they form the chain from that root to the newest.
    let needed = row.roots.iter().rposition(is_needed);
    let before = row.roots.len();
    keep_roots(row, needed.map_or(before, |last| last + 1));
    before - row.roots.len()
}

/// Removes cut-offs once all affected leaf certificates have expired. Uses the wall clock, because cut-off times are
/// wall-clock times.
fn remove_expired_cut_offs(row: &mut v1::MeshCa, now: UnixMillis, ttl: Duration) {
    let over = cut_off_lifetime(row, ttl);
    row.cut_offs
        .retain(|cut| now.get() < cut.not_issued_before_millis.saturating_add(over));
}

/// Returns how long a cut-off must be retained, in milliseconds.
fn cut_off_lifetime(row: &v1::MeshCa, ttl: Duration) -> u64 {
    let lifetimes = row.roots.iter().map(|root| leaf_lifetime(root, ttl));
    lifetimes
        .max()
        .unwrap_or_default()
        .saturating_add(saturating_millis(CLOCK_SKEW_MAX))
}

/// Retains the newest `count` roots and drops the cross-signed certificates that chain to removed roots.
fn keep_roots(row: &mut v1::MeshCa, count: usize) {
    row.roots.truncate(count);
    let older = row.roots.len().saturating_sub(1);
    for root in &mut row.roots {
        root.cross_signed.truncate(older);
    }
}

fn active_root(row: &v1::MeshCa) -> Option<&v1::MeshRoot> {
    row.roots.iter().find(|root| root.active)
}

fn domain_of(row: &v1::MeshCa) -> Result<TrustDomain, CaError> {
    TrustDomain::parse(&row.trust_domain)
        .map_err(|why| temporary_error("ca.trust_domain", why.to_string()))
}

fn seconds_left(facts: &RootCertificateInfo, now: UnixMillis) -> u64 {
    let now = i64::try_from(now.get() / 1_000).unwrap_or(i64::MAX);
    u64::try_from(facts.not_after.saturating_sub(now)).unwrap_or_default()
}

/// Returns how many seconds before its expiry a root is rotated.
///
/// A generated root is rotated when a tenth of its lifetime or three leaf TTLs remain, whichever comes first. An
/// operator-supplied root is kept until three leaf TTLs remain.
fn rotation_margin_seconds(facts: &RootCertificateInfo, given: bool, leaf_ttl: Duration) -> u64 {
    let lifetime =
        u64::try_from(facts.not_after.saturating_sub(facts.not_before)).unwrap_or_default();
    // A root with a short lifetime must not be rotated immediately.
    let least = (leaf_ttl.as_secs() * 3).min(lifetime / 2);
    if given {
        least
    } else {
        least.max(lifetime / 10)
    }
}

fn seal_for_all(
    recipients: &[bytes::Bytes],
    root_id: &str,
    key: &[u8],
) -> Result<Vec<v1::SealedKey>, CaError> {
    let one = |public: &bytes::Bytes| {
        let sealed = seal(public, root_id.as_bytes(), key)
            .map_err(|why| temporary_error("ca.key.seal", why.to_string()))?;
        Ok(v1::SealedKey {
            public_key: public.clone(),
            sealed: sealed.into(),
        })
    };
    recipients.iter().map(one).collect()
}

/// Decrypts a root's secret with this server's key.
fn authority_key(
    ca: &CertificateAuthority,
    root: &v1::MeshRoot,
) -> Result<weft_identity::Secret<Vec<u8>>, CaError> {
    if ca.server.own_key.get().is_none() {
        return Err(temporary_error(
            "ca.no_key",
            "this server has no key of its own",
        ));
    }
    let opened = ca.open_secret(&root.id, &root.keys);
    opened.ok_or_else(|| {
        temporary_error(
            "ca.key.sealed",
            format!(
                "the key of root {} is not sealed for this server: another server must lead, or \
                 `weft ca rotate -force` creates a new root",
                root.id
            ),
        )
    })
}

/// Replaces the row, unless it has changed since it was read.
async fn replace_row(
    ca: &CertificateAuthority,
    expect_modify_index: u64,
    wanted: v1::MeshCa,
) -> Result<(), CaError> {
    let command = v1::MeshCaCommand {
        expect_modify_index,
        wanted: Some(wanted),
    };
    let command = Command::MeshCa(command);
    if ca.server.state().cluster_version().max(1) < required_cluster_version(&command) {
        let text = format!("this datacenter is at an earlier cluster version: {FINALIZE_HINT}");
        return Err(temporary_error("ca.not_ready", text));
    }
    let outcome = ca.server.propose(command).await;
    match outcome
        .map_err(|why| temporary_error("ca.not_written", why.to_string()))?
        .result
    {
        Some(v1::outcome::Result::Applied(true)) => Ok(()),
        Some(v1::outcome::Result::Refusal(refusal)) => {
            Err(invalid_request("ca.refused", refusal.message))
        }
        _ => Err(temporary_error(
            "ca.changed",
            "the CA was changed by another request at the same time: read its state and retry",
        )),
    }
}

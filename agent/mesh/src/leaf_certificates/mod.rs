//! Manages the leaf certificates of this agent's services. Certificates are requested on first use, renewed before they
//! expire, and shared by all callers.
//!
//! A certificate is renewed at a random point between one third and one half of its lifetime. It is also renewed soon
//! after the active root changes, and immediately if a revocation cut-off invalidates it.
//!
//! If a certificate expires without a successful renewal, the service's proxy keeps using it, even after a restart.
//! Open TCP connections to other nodes continue to work, but destination proxies reject new connections and HTTP
//! requests. Traffic within the node is not affected.
//!
//! Private keys are generated here and are only exposed through [`LeafCertificates::get`]. Keys and certificates are
//! stored in encrypted files, so that they can be restored after a restart even if no server is reachable. This module
//! chooses the ACL token for each request, and the servers authorize and sign it.
//!
//! See the Consul docs, "Connect certificate management".

mod authorization;
mod disk;
mod gateway_key;
mod leaf;
mod metrics;
mod refusals;
mod renewal;
mod signer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use weft_acl::AccessControl;
use weft_identity::ca::KeyAndRequest;
use weft_identity::pki::clock_refusal;
use weft_identity::sealed_text::certificate_purpose;
use weft_identity::{SealingKey, Secret};
use weft_local::LocalState;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use disk::LeafStore;
pub(crate) use gateway_key::GatewayKeySource;
use leaf::BACKDATED_SECONDS;
pub use leaf::{GatewayKeys, LEAVES_MAX, LeafError, LeafWithKey};
use metrics::{LeafMetrics, ResultLabel};
use refusals::LeafRefusals;
use renewal::{backoff, renewal_at};
pub use signer::CLOCK_HEADER;
use signer::{CaAccess, LeafSigner};
use weft_client::views::CatalogViews;
use weft_cluster::{Backend, ClusterOperator, RequestRelay};

/// A leaf certificate is considered in use if it was requested within this period. Proxies request their certificates
/// every 10 minutes.
const IN_USE_PERIOD: Duration = Duration::from_mins(15);

/// State of one service's leaf certificate.
struct LeafEntry {
    leaf: watch::Sender<Option<Arc<LeafWithKey>>>,
    /// Held while a certificate is being requested, so that concurrent callers share one request.
    request_lock: tokio::sync::Mutex<()>,
    plan: Mutex<LeafRenewal>,
}

/// Schedule of the next renewal.
#[derive(Debug)]
struct LeafRenewal {
    /// Unix time in seconds at which the renewal is due. `None` if it has not been scheduled yet.
    due: Option<f64>,
    /// Earliest time of the next attempt, on the monotonic clock.
    retry_at: Duration,
    failures: u32,
    /// When the certificate was last requested, on the monotonic clock.
    last_requested: Duration,
    /// False if the certificate was loaded from disk and has not been requested since.
    was_requested: bool,
    is_renewing: bool,
    is_cut_off: bool,
    /// ID and index of the active root at the time an early renewal was last scheduled.
    planned_for: Option<(String, u64)>,
    /// The most recent ACL token supplied by a caller. Empty if no token was supplied or the token was denied.
    caller_token: Secret<String>,
}

/// The leaf certificates of this agent's services. Cheap to clone.
#[derive(Clone)]
pub struct LeafCertificates {
    inner: Arc<LeafCertificatesInner>,
}

struct LeafCertificatesInner {
    entry_added: tokio::sync::Notify,
    entries: Mutex<BTreeMap<String, Arc<LeafEntry>>>,
    /// Certificates that were already expired when the agent started. Each is kept here until it is first requested.
    expired: Mutex<BTreeMap<String, Arc<LeafWithKey>>>,
    refusals: LeafRefusals,
    signer: LeafSigner,
    local: LocalState,
    backend: Arc<dyn Backend>,
    views: Option<CatalogViews>,
    disk: Option<LeafStore>,
    clock: Arc<dyn Clock>,
    rng: Mutex<SmallRng>,
    metrics: LeafMetrics,
}

/// Dependencies of [`LeafCertificates`].
pub struct LeafDeps {
    /// Direct access to the CA. Used on servers.
    pub operator: Arc<dyn ClusterOperator>,
    /// Forwards requests to a server's CA; set on client agents only.
    pub relay: Option<Arc<dyn RequestRelay>>,
    /// The catalog that contains the CA roots. Used on servers.
    pub backend: Arc<dyn Backend>,
    /// Cached views with the CA roots; set on client agents only.
    pub views: Option<CatalogViews>,
    /// The services of this node, with the ACL tokens of their registrations.
    pub local: LocalState,
    /// Authorizes certificate requests. Used on servers.
    pub access: AccessControl,
    /// Name of this node, for the CA's log.
    pub node_name: String,
    /// The cluster's DNS domains, used for the host names in gateway certificates.
    pub dns_domains: Vec<String>,
    /// Directory in which certificates are persisted, and the key that encrypts them. If `None`, certificates are only
    /// kept in memory.
    pub dir: Option<(PathBuf, SealingKey)>,
    /// Seed of the random number generator for renewal times.
    pub seed: u64,
}

impl LeafCertificates {
    /// Creates the certificate cache and loads the certificates stored by a previous run.
    #[must_use]
    pub fn open(deps: LeafDeps, clock: Arc<dyn Clock>) -> Self {
        let disk = deps
            .dir
            .and_then(|(dir, sealing)| match LeafStore::open(&dir, &sealing) {
                Ok(disk) => Some(disk),
                Err(why) => {
                    tracing::warn!(
                        error = %why,
                        "cannot store leaf certificates; they will be lost at a restart"
                    );
                    None
                }
            });
        let now = seconds_now(&*clock);
        let found = disk.as_ref().map(LeafStore::load).unwrap_or_default();
        let requested_at = clock.monotonic();
        let mut entries = BTreeMap::new();
        let mut expired = BTreeMap::new();
        for (service, leaf) in found {
            let leaf = Arc::new(leaf);
            if leaf.not_after > now as i64 {
                entries.insert(service, Arc::new(LeafEntry::new(Some(leaf), requested_at)));
            } else {
                expired.insert(service, leaf);
            }
        }
        if !entries.is_empty() {
            tracing::info!(leaves = entries.len(), "loaded leaf certificates from disk");
        }
        let inner = LeafCertificatesInner {
            entry_added: Default::default(),
            entries: Mutex::new(entries),
            expired: Mutex::new(expired),
            refusals: LeafRefusals::default(),
            signer: LeafSigner {
                ca_access: match deps.relay {
                    Some(relay) => CaAccess::Relay(relay),
                    None => CaAccess::Local(deps.operator),
                },
                access: deps.access,
                node_name: deps.node_name,
                dns_domains: deps.dns_domains,
                clock: clock.clone(),
            },
            local: deps.local,
            backend: deps.backend,
            views: deps.views,
            disk,
            clock,
            rng: Mutex::new(SmallRng::seed_from_u64(deps.seed)),
            metrics: LeafMetrics::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Requests a signed certificate for this client agent's own listeners (`auto_encrypt`). `token` is the agent
    /// token.
    pub async fn sign_agent(
        &self,
        names: &[String],
        token: &str,
        csr: Vec<u8>,
    ) -> Result<v1::CaLeaf, LeafError> {
        self.inner.signer.sign_agent(names, token, csr).await
    }

    /// Returns the leaf certificate of `service`, and whether it was served from the cache.
    ///
    /// If the certificate's index is not greater than `after`, waits up to `wait` for a newer certificate before
    /// returning. A valid cached certificate is returned even if no server is reachable. New certificates are requested
    /// with the ACL token of the service's registration.
    ///
    /// # Errors
    ///
    /// Returns a [`LeafError`] if no valid certificate is cached and a new certificate cannot be obtained.
    pub async fn get(
        &self,
        service: &str,
        after: u64,
        wait: Duration,
    ) -> Result<(Arc<LeafWithKey>, bool), LeafError> {
        self.get_with_token(service, "", after, wait).await
    }

    /// Like [`LeafCertificates::get`], but requests new certificates with the ACL token of the gateway that represents
    /// the service.
    ///
    /// # Errors
    ///
    /// See [`LeafCertificates::get`].
    pub(crate) async fn get_for_gateway(
        &self,
        service: &str,
        gateway: &str,
        after: u64,
        wait: Duration,
    ) -> Result<(Arc<LeafWithKey>, bool), LeafError> {
        let token = self.inner.local.service_token(gateway);
        self.get_with_token(service, &token, after, wait).await
    }

    /// Like [`LeafCertificates::get`], but for a caller that has its own ACL token with write access to the service.
    /// New certificates are requested with that token until it is denied.
    ///
    /// # Errors
    ///
    /// See [`LeafCertificates::get`].
    pub async fn get_with_token(
        &self,
        service: &str,
        token: &str,
        after: u64,
        wait: Duration,
    ) -> Result<(Arc<LeafWithKey>, bool), LeafError> {
        let entry = self.entry(service)?;
        if entry.requested(token, self.inner.clock.monotonic())
            && let Ok(leaf) = self.inner.renew(service, &entry).await
        {
            return Ok((leaf, false));
        }
        let mut updates = entry.leaf.subscribe();
        let known = self.valid(&entry);
        let Some(leaf) = known else {
            let result = self.inner.get_or_request(service, &entry).await;
            if result.is_err() && entry.leaf.borrow().is_none() {
                // Do not keep an entry for a certificate that cannot be obtained.
                self.inner.entries.lock().remove(service);
            }
            return result.map(|leaf| (leaf, false));
        };
        if after == 0 || leaf.index > after {
            return Ok((leaf, true));
        }
        let newer = updates.wait_for(|leaf| leaf.as_ref().is_some_and(|leaf| leaf.index > after));
        // On timeout, return the current certificate.
        let _ = tokio::time::timeout(wait, newer).await;
        let now = entry.leaf.borrow().clone();
        now.map(|leaf| (leaf, true)).ok_or(LeafError::Key)
    }

    /// Returns the most recent leaf certificate of `service`, even if it has expired.
    pub(super) fn last(&self, service: &str) -> Option<Arc<LeafWithKey>> {
        let entry = self.inner.entries.lock().get(service).cloned()?;
        entry.leaf.borrow().clone()
    }

    fn valid(&self, entry: &LeafEntry) -> Option<Arc<LeafWithKey>> {
        let now = seconds_now(&*self.inner.clock) as i64;
        entry
            .leaf
            .borrow()
            .clone()
            .filter(|leaf| leaf.not_after > now)
    }

    fn entry(&self, service: &str) -> Result<Arc<LeafEntry>, LeafError> {
        let mut entries = self.inner.entries.lock();
        if let Some(entry) = entries.get(service) {
            return Ok(entry.clone());
        }
        if entries.len() >= LEAVES_MAX {
            return Err(LeafError::TooMany);
        }
        let expired = self.inner.expired.lock().remove(service);
        let entry = Arc::new(LeafEntry::new(expired, self.inner.clock.monotonic()));
        entries.insert(service.to_owned(), entry.clone());
        self.inner.entry_added.notify_one();
        Ok(entry)
    }
}

impl LeafEntry {
    fn new(leaf: Option<Arc<LeafWithKey>>, requested_at: Duration) -> Self {
        Self {
            leaf: watch::Sender::new(leaf),
            request_lock: tokio::sync::Mutex::default(),
            plan: Mutex::new(LeafRenewal {
                due: None,
                retry_at: Duration::ZERO,
                failures: 0,
                last_requested: requested_at,
                was_requested: false,
                is_renewing: false,
                is_cut_off: false,
                planned_for: None,
                caller_token: Secret::new(String::new()),
            }),
        }
    }

    /// Records a request for the certificate. Returns `true` if the certificate is cut off and `token` is new, because
    /// the previous token may have been revoked together with the certificate.
    fn requested(&self, token: &str, now: Duration) -> bool {
        let mut plan = self.plan.lock();
        plan.last_requested = now;
        plan.was_requested = true;
        let is_new = !token.is_empty() && plan.caller_token.reveal() != token;
        if is_new {
            plan.caller_token = Secret::new(token.to_owned());
        }
        is_new && plan.is_cut_off
    }

    /// Returns `true` if the last renewal failed and the certificate is still in use. This excludes certificates of
    /// removed services.
    fn is_not_renewed(&self, now: Duration) -> bool {
        let plan = self.plan.lock();
        plan.failures > 0 && now.saturating_sub(plan.last_requested) < IN_USE_PERIOD
    }
}

impl LeafCertificatesInner {
    /// Returns the cached certificate, or requests a new certificate if it is missing or expired. Concurrent callers
    /// share the result.
    async fn get_or_request(
        &self,
        service: &str,
        entry: &LeafEntry,
    ) -> Result<Arc<LeafWithKey>, LeafError> {
        let _request_guard = entry.request_lock.lock().await;
        let now = seconds_now(&*self.clock) as i64;
        if let Some(leaf) = entry
            .leaf
            .borrow()
            .clone()
            .filter(|leaf| leaf.not_after > now)
        {
            return Ok(leaf);
        }
        // Return a recent rejection from the cache instead of contacting the CA, because many callers may retry
        // frequently.
        if let Some(why) = self.refusals.recent(service, &*self.clock) {
            return Err(why);
        }
        let result = self.request_new(service, entry).await;
        match &result {
            Ok(_) => self.refusals.forget(service),
            Err(why) => self.refusals.remember(service, why, &*self.clock),
        }
        result
    }

    async fn renew(&self, service: &str, entry: &LeafEntry) -> Result<Arc<LeafWithKey>, LeafError> {
        let _request_guard = entry.request_lock.lock().await;
        self.request_new(service, entry).await
    }

    async fn request_new(
        &self,
        service: &str,
        entry: &LeafEntry,
    ) -> Result<Arc<LeafWithKey>, LeafError> {
        // Each certificate gets a new key. The CA uses only the public key of the request, so its subject does not
        // matter.
        let created = weft_identity::ca::create_request("spiffe://weft");
        let token = self.token(service, entry);
        let result = match created {
            Ok(created) => self
                .signer
                .sign(service, &token, created.request.clone())
                .await
                .map(|leaf| (created, leaf)),
            Err(_) => Err(LeafError::Key),
        };
        if result.as_ref().is_err_and(LeafError::is_denied) {
            // Discard the caller's token, so that the next attempt uses the registration's token.
            entry.plan.lock().caller_token = Secret::new(String::new());
        }
        let label = if result.is_ok() { "made" } else { "failed" };
        self.metrics
            .requests
            .get_or_create(&ResultLabel { result: label })
            .inc();
        let (created, signed) = result?;
        self.check_clock(&signed)?;
        let before = entry.leaf.borrow().as_ref().map_or(0, |leaf| leaf.index);
        let leaf = Arc::new(LeafWithKey {
            gateway_keys: decrypt_gateway_keys(&created, signed.gateway_keys),
            key_sec1: created.key_sec1,
            chain: signed.chain,
            serial: signed.serial,
            uri: signed.uri,
            not_before: signed.not_before,
            not_after: signed.not_after,
            index: signed.index.max(before + 1),
            root_id: signed.root_id,
        });
        if let Some(why) = self
            .disk
            .as_ref()
            .and_then(|disk| disk.save(service, &leaf).err())
        {
            tracing::warn!(
                service.name = %service,
                error = %why,
                "cannot store leaf certificate; it will be lost at a restart"
            );
        }
        {
            let mut plan = entry.plan.lock();
            let due = renewal_at(&leaf, self.rng.lock().random());
            plan.due = Some(due);
            plan.failures = 0;
            plan.planned_for = None;
            plan.is_cut_off = false;
            // If the local clock is fast, every new certificate is immediately due for renewal. Back off to avoid a
            // renewal loop.
            if due <= seconds_now(&*self.clock) {
                plan.retry_at = self.clock.monotonic() + backoff(leaf.lifetime_seconds()).max();
            }
        }
        tracing::info!(
            service.name = %service,
            ca.serial = %leaf.serial,
            ca.root = %leaf.root_id,
            "leaf certificate issued"
        );
        entry.leaf.send_replace(Some(leaf.clone()));
        self.update_metrics();
        Ok(leaf)
    }

    /// Returns the ACL token secret used to request a certificate, or an empty string if there is no token.
    fn token(&self, service: &str, entry: &LeafEntry) -> Arc<str> {
        let plan = entry.plan.lock();
        match plan.caller_token.reveal().as_str() {
            "" => self.local.service_token(service),
            token => token.into(),
        }
    }

    /// Rejects a certificate that is not valid according to the local clock, because a new certificate would be invalid
    /// too. Current servers refuse to sign for an agent with a wrong clock, but older servers do not check.
    fn check_clock(&self, signed: &v1::CaLeaf) -> Result<(), LeafError> {
        let now = self.clock.wall();
        if (signed.not_before..signed.not_after).contains(&(seconds_now(&*self.clock) as i64)) {
            return Ok(());
        }
        let signed_at = signed.not_before.saturating_add(BACKDATED_SECONDS);
        let signed_at = UnixMillis(u64::try_from(signed_at).unwrap_or_default() * 1_000);
        let why = clock_refusal(&self.signer.node_name, now, signed_at);
        Err(LeafError::Refused {
            status: 500,
            reason: refusals::CLOCK_REASON.to_owned(),
            text: why
                .unwrap_or_else(|| "the leaf certificate was not valid when it arrived".to_owned()),
        })
    }
}

/// Decrypts the gateway keys that the CA has encrypted for `request`.
fn decrypt_gateway_keys(request: &KeyAndRequest, keys: Vec<v1::CaGatewayKey>) -> GatewayKeys {
    let opened = keys.into_iter().map(|key| {
        let name = key.certificate.to_ascii_lowercase();
        if !key.problem.is_empty() {
            return (name, Err(key.problem));
        }
        let purpose = certificate_purpose(&name);
        let opened = request.open(purpose.as_bytes(), &key.sealed);
        let text = opened.map_err(|why| why.to_string()).and_then(|opened| {
            let text = std::str::from_utf8(opened.reveal());
            text.map(|text| Secret::new(text.to_owned()))
                .map_err(|why| why.to_string())
        });
        (name, text)
    });
    opened.collect()
}

fn seconds_now(clock: &dyn Clock) -> f64 {
    clock.wall().get() as f64 / 1_000.0
}

#[cfg(test)]
mod tests;

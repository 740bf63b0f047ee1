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
mod refusals;
mod signer;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use weft_acl::AccessControl;
use weft_base::{Backoff, jittered};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace, TableTopic, TopicSet, TopicWatch, WatchTopic};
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
use leaf::cut_off_millis;
use leaf::{BACKDATED_SECONDS, BACKOFF_MAX};
pub use leaf::{GatewayKeys, LEAVES_MAX, LeafError, LeafWithKey};
use refusals::LeafRefusals;
pub use signer::CLOCK_HEADER;
use signer::{CaAccess, LeafSigner};
use weft_client::views::CatalogViews;
use weft_cluster::{Backend, ClusterOperator, RequestRelay};

/// Interval between renewal checks while a renewal is due soon. `IDLE_CHECK_INTERVAL` applies at all other times.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A leaf certificate that was not requested for this long is no longer renewed.
const IDLE_LIMIT: Duration = Duration::from_secs(3 * 24 * 3_600);
/// A leaf certificate is considered in use if it was requested within this period. Proxies request their certificates
/// every 10 minutes.
const IN_USE_PERIOD: Duration = Duration::from_mins(15);
/// Time per cluster node over which renewals are spread after a CA root change. By default the CA signs 50 certificates
/// per second, and a node typically has a few services.
const SPREAD_PER_NODE: Duration = Duration::from_millis(100);
/// Maximum period over which renewals are spread while the old root is still trusted. `UNTRUSTED_SPREAD_MAX` applies
/// once it is no longer trusted. The CA rejects requests above its rate limit.
const SPREAD_MAX: Duration = Duration::from_secs(300);
const UNTRUSTED_SPREAD_MAX: Duration = Duration::from_secs(10);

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

#[derive(Default)]
struct LeafMetrics {
    held: Gauge,
    made: Family<ResultLabel, Counter>,
    expires_seconds: Gauge,
    not_renewed: Gauge,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ResultLabel {
    result: &'static str,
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
        let disk = deps.dir.and_then(|(dir, sealing)| match LeafStore::open(&dir, &sealing) {
            Ok(disk) => Some(disk),
            Err(why) => {
                tracing::warn!(error = %why, "cannot store leaf certificates; they will be lost at a restart");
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

    /// Registers the metrics. Must be called only once.
    pub fn register_metrics(&self, registry: &mut Registry) {
        let metrics = &self.inner.metrics;
        registry.register(
            "weft_agent_leaves",
            "Leaf certificates of services that this agent keeps",
            metrics.held.clone(),
        );
        registry.register(
            "weft_agent_leaves_made",
            "Leaf certificates requested from the CA, by result",
            metrics.made.clone(),
        );
        registry.register(
            "weft_agent_leaf_expires_seconds",
            "Time until the first of this agent's leaf certificates expires; 0 if there is none",
            metrics.expires_seconds.clone(),
        );
        registry.register(
            "weft_agent_leaves_not_renewed",
            "Leaf certificates in use whose last renewal has failed",
            metrics.not_renewed.clone(),
        );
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
        (service, gateway): (&str, &str),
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
        let mut seen = entry.leaf.subscribe();
        let known = self.valid(&entry);
        let Some(leaf) = known else {
            let made = self.inner.get_or_request(service, &entry).await;
            if made.is_err() && entry.leaf.borrow().is_none() {
                // Do not keep an entry for a certificate that cannot be obtained.
                self.inner.entries.lock().remove(service);
            }
            return made.map(|leaf| (leaf, false));
        };
        if after == 0 || leaf.index > after {
            return Ok((leaf, true));
        }
        let newer = seen.wait_for(|leaf| leaf.as_ref().is_some_and(|leaf| leaf.index > after));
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

    /// Schedules an immediate renewal if the leaf certificate of `service` was signed before the catalog index `index`.
    /// The new certificate includes any host names added to a gateway since then.
    pub(super) fn renew_if_older(&self, service: &str, index: u64) {
        let entry = self.inner.entries.lock().get(service).cloned();
        let Some(entry) = entry else { return };
        let signed_at = entry.leaf.borrow().as_ref().map(|leaf| leaf.index);
        if signed_at.is_some_and(|signed_at| signed_at < index) {
            entry.plan.lock().due = Some(0.0);
        }
    }

    /// Schedules an immediate renewal if the leaf certificate of `service` was issued at least `age` ago. The CA
    /// resends a gateway's private keys with the new certificate.
    pub(super) fn renew_if_aged(&self, service: &str, age: Duration) {
        let entry = self.inner.entries.lock().get(service).cloned();
        let Some(entry) = entry else { return };
        let issued = entry
            .leaf
            .borrow()
            .as_ref()
            .map(|leaf| leaf.issued_millis());
        let now = u128::from(self.inner.clock.wall().get());
        if issued.is_some_and(|issued| u128::from(issued) + age.as_millis() <= now) {
            entry.plan.lock().due = Some(0.0);
        }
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

    /// Renews certificates as they become due, until `stop` is cancelled.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut ca_changed = self.inner.watch_ca();
            loop {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = ca_changed => tokio::time::sleep(CHECK_INTERVAL / 2).await,
                    () = self.inner.entry_added.notified() => {}
                    () = tokio::time::sleep(self.inner.until_check()) => {}
                }
                ca_changed = self.inner.watch_ca();
                let entries: Vec<_> = {
                    let entries = self.inner.entries.lock();
                    entries
                        .iter()
                        .map(|(name, entry)| (name.clone(), entry.clone()))
                        .collect()
                };
                if entries.is_empty() {
                    self.inner.measure();
                    continue;
                }
                let ca = self.inner.ca().await;
                for (service, entry) in &entries {
                    self.renew_if_due(service, entry, ca.as_deref());
                }
                self.inner.measure();
            }
        })
    }

    /// Starts a renewal if one is due.
    fn renew_if_due(&self, service: &str, entry: &Arc<LeafEntry>, ca: Option<&v1::MeshCa>) {
        let inner = &self.inner;
        let Some(leaf) = entry.leaf.borrow().clone() else {
            return;
        };
        let now = seconds_now(&*inner.clock);
        let mut plan = entry.plan.lock();
        if inner.clock.monotonic().saturating_sub(plan.last_requested) > IDLE_LIMIT {
            if leaf.not_after <= now as i64 {
                inner.forget(service);
            }
            return;
        }
        let planned = *plan
            .due
            .get_or_insert_with(|| renewal_at(&leaf, inner.rng.lock().random()));
        let cut_off = ca.and_then(|ca| cut_off_millis(&leaf, ca));
        plan.is_cut_off = cut_off.is_some();
        if plan.is_cut_off || leaf.not_before > now as i64 {
            // Renew immediately, because other proxies already reject this certificate. If the local clock is wrong
            // instead, the CA rejects the renewal.
            plan.due = Some(planned.min(now));
        } else if let Some(ca) = ca
            && let Some(sooner) = early_renewal_at(
                &leaf,
                ca,
                inner.backend.nodes(),
                now,
                inner.rng.lock().random(),
            )
        {
            // Schedule the early renewal only once per root. Otherwise, every check would pick a new random time.
            let root = ca
                .roots
                .iter()
                .find(|root| root.active)
                .map(|root| (root.id.clone(), ca.roots_modify_index));
            if std::mem::replace(&mut plan.planned_for, root.clone()) != root {
                plan.due = Some(planned.min(sooner));
                plan.retry_at = Duration::ZERO;
                plan.failures = 0;
            }
        }
        if plan.due.is_some_and(|due| due > now) {
            // No renewal is due, so reset the failure count. Failures can be left over from a fast clock that has since
            // been corrected.
            plan.failures = 0;
            return;
        }
        let waits = inner.clock.monotonic() < plan.retry_at;
        if plan.is_renewing || waits {
            return;
        }
        plan.is_renewing = true;
        let earlier_failures = plan.failures;
        let inner = inner.clone();
        let service = service.to_owned();
        let entry = entry.clone();
        tokio::spawn(async move {
            let made = inner.renew(&service, &entry).await;
            if made.as_ref().is_err_and(LeafError::is_denied)
                && inner.is_abandoned(&service, &entry)
            {
                tracing::info!(service.name = %service, "dropped the leaf certificate of a service that is gone");
                return inner.forget(&service);
            }
            let mut plan = entry.plan.lock();
            plan.is_renewing = false;
            // The new certificate may also be cut off, if the CA's clock is still in the same second as the cut-off or
            // is behind after a leader change.
            let is_cut_off = |new: &Arc<LeafWithKey>| cut_off >= Some(new.issued_millis());
            let problem = match &made {
                Ok(new) if !is_cut_off(new) => return,
                Ok(_) => None,
                Err(why) => Some(why),
            };
            plan.failures = earlier_failures.saturating_add(1);
            let pause = backoff(leaf.lifetime_seconds()).pause_after(plan.failures);
            let pause = jittered(pause, 0.5..=1.0, &mut *inner.rng.lock());
            // Use the monotonic clock for the retry, because a wrong wall clock may have caused the failure and may be
            // corrected.
            plan.retry_at = inner.clock.monotonic() + pause;
            match problem {
                Some(why) => {
                    tracing::warn!(service.name = %service, reason = why.reason(), error = %why, retry_in_seconds = pause.as_secs_f64(), left_seconds = leaf.not_after - now as i64, "cannot renew leaf certificate")
                }
                None => {
                    tracing::info!(service.name = %service, retry_in_seconds = pause.as_secs_f64(), "the new leaf certificate was issued before the cut-off, too")
                }
            }
        });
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
        let made = self.request_new(service, entry).await;
        match &made {
            Ok(_) => self.refusals.forget(service),
            Err(why) => self.refusals.remember(service, why, &*self.clock),
        }
        made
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
        let made = match created {
            Ok(created) => self
                .signer
                .sign(service, &token, created.request.clone())
                .await
                .map(|leaf| (created, leaf)),
            Err(_) => Err(LeafError::Key),
        };
        if made.as_ref().is_err_and(LeafError::is_denied) {
            // Discard the caller's token, so that the next attempt uses the registration's token.
            entry.plan.lock().caller_token = Secret::new(String::new());
        }
        let result = if made.is_ok() { "made" } else { "failed" };
        self.metrics
            .made
            .get_or_create(&ResultLabel { result })
            .inc();
        let (created, signed) = made?;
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
            tracing::warn!(service.name = %service, error = %why, "cannot store leaf certificate; it will be lost at a restart");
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
        tracing::info!(service.name = %service, ca.serial = %leaf.serial, ca.root = %leaf.root_id, "leaf certificate issued");
        entry.leaf.send_replace(Some(leaf.clone()));
        self.measure();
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

    fn measure(&self) {
        let now = seconds_now(&*self.clock) as i64;
        // Copy the entries to avoid a deadlock, because a renewal may lock `entries` while holding a `plan` lock.
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let left = entries
            .iter()
            .filter_map(|entry| Some(entry.leaf.borrow().as_ref()?.not_after - now));
        let first = left.min().unwrap_or_default();
        self.metrics.expires_seconds.set(first);
        let count = |number: usize| i64::try_from(number).unwrap_or(i64::MAX);
        self.metrics.held.set(count(entries.len()));
        let now = self.clock.monotonic();
        let not_renewed = entries.iter().filter(|entry| entry.is_not_renewed(now));
        self.metrics.not_renewed.set(count(not_renewed.count()));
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

    /// Returns `true` if the service is not registered locally and its certificate is not in use.
    fn is_abandoned(&self, service: &str, entry: &LeafEntry) -> bool {
        let is_registered = self
            .local
            .services()
            .values()
            .any(|local| local.service.name == service);
        let plan = entry.plan.lock();
        let is_in_use = plan.was_requested
            && self.clock.monotonic().saturating_sub(plan.last_requested) < IN_USE_PERIOD;
        !is_registered && !is_in_use
    }

    fn forget(&self, service: &str) {
        self.entries.lock().remove(service);
        if let Some(disk) = &self.disk {
            disk.remove(service);
        }
    }

    fn until_check(&self) -> Duration {
        let soon = seconds_now(&*self.clock) + 2.0 * IDLE_CHECK_INTERVAL.as_secs_f64();
        let entries: Vec<_> = self.entries.lock().values().cloned().collect();
        let is_idle = entries
            .iter()
            .all(|entry| entry.plan.lock().due.is_some_and(|due| due > soon));
        self.clock.until_tick(if is_idle {
            IDLE_CHECK_INTERVAL
        } else {
            CHECK_INTERVAL
        })
    }

    /// Watches the CA state, because a new root or a revocation can make a renewal due immediately.
    fn watch_ca(&self) -> TopicWatch {
        let mut topics = TopicSet::default();
        topics.add(WatchTopic::Table(TableTopic::MeshCa));
        self.views
            .as_ref()
            .map_or_else(|| self.backend.hub(), CatalogViews::hub)
            .watch(&topics)
    }

    /// Returns the agent's latest known CA state.
    async fn ca(&self) -> Option<Arc<v1::MeshCa>> {
        let of = |state: &CatalogState| state.read(&ReadTrace::off()).mesh_ca().rows.cloned();
        let Some(views) = &self.views else {
            return of(&self.backend.state());
        };
        match views.look(&ViewTopic::MeshCa) {
            Some(seen) => of(&seen.state),
            // Waiting subscribes to the view, so a later check will find it even if this wait times out.
            None => views
                .wait(&ViewTopic::MeshCa, CHECK_INTERVAL)
                .await
                .ok()
                .and_then(|seen| of(&seen.state)),
        }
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

/// Returns the renewal time, between one third and one half of the certificate's lifetime. `share` is a random value
/// from 0 to 1.
fn renewal_at(leaf: &LeafWithKey, share: f64) -> f64 {
    leaf.issued() as f64 + leaf.lifetime_seconds() as f64 * (1.0 / 3.0 + share / 6.0)
}

/// Returns the time for an early renewal, or `None` if the certificate's root is still the active root.
fn early_renewal_at(
    leaf: &LeafWithKey,
    ca: &v1::MeshCa,
    nodes: usize,
    now: f64,
    share: f64,
) -> Option<f64> {
    let active = ca
        .roots
        .iter()
        .any(|root| root.active && root.id == leaf.root_id);
    let is_trusted = ca.roots.iter().any(|root| root.id == leaf.root_id);
    let most = if is_trusted {
        SPREAD_MAX
    } else {
        UNTRUSTED_SPREAD_MAX
    };
    let spread = (SPREAD_PER_NODE.as_secs_f64() * nodes as f64)
        .min(most.as_secs_f64())
        .min(leaf.lifetime_seconds() as f64 / 10.0);
    (!active).then_some(now + spread * share)
}

/// Returns the backoff for failed renewals. Delays are capped at one twentieth of the certificate's lifetime.
fn backoff(lifetime_seconds: i64) -> Backoff {
    let first = Duration::from_millis(500);
    let share_of_lifetime = Duration::from_secs(lifetime_seconds.max(0).unsigned_abs()) / 20;
    Backoff::new(first, share_of_lifetime.clamp(first, BACKOFF_MAX))
}

fn seconds_now(clock: &dyn Clock) -> f64 {
    clock.wall().get() as f64 / 1_000.0
}

#[cfg(test)]
mod tests;

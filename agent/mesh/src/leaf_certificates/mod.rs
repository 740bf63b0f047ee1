//! Leaf certificates of this agent's services: requested on first use, renewed in time, shared by all callers.
//!
//! Renewal is due after between a third and a half of the lifetime, at random; soon after a change of the active root;
//! and at once if a cut-off makes the certificate invalid. If no renewal succeeds before the certificate expires, the
//! service's proxy keeps using it, also after a restart: open TCP connections to other nodes continue, but the proxies of
//! the called services refuse every new connection and HTTP request. Calls within the node do not depend on it.
//!
//! Owns: the private keys (generated here; they leave only through [`LeafCertificates::get`]), the time of renewal, the
//! ACL token of each request, and the encrypted files from which keys and certificates are restored after a restart, even
//! without servers.
//! Never: decides which service may have a certificate, signs one, or opens a socket.
//! Source: Consul docs, "Connect certificate management".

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

/// Interval at which certificates are checked for renewal, while one is due soon and otherwise.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A leaf certificate that was not requested for this long is no longer renewed.
const IDLE_LIMIT: Duration = Duration::from_secs(3 * 24 * 3_600);
/// A leaf certificate that was requested within this time is in use: proxies request theirs every 10 minutes.
const IN_USE: Duration = Duration::from_mins(15);
/// New CA roots make all leaf certificates due. The renewals are spread over this time for each node of the cluster:
/// the CA signs 50 a second by default, and a node has a few services.
const SPREAD_PER_NODE: Duration = Duration::from_millis(100);
/// Longest such spread while the old root is still trusted, and once it is not. The CA refuses what exceeds its rate.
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
    /// Unix time in seconds when the renewal is due; `None` if not planned yet.
    due: Option<f64>,
    /// Earliest time of the next attempt, on the monotonic clock.
    retry_at: Duration,
    failures: u32,
    /// When the certificate was last requested, on the monotonic clock.
    last_requested: Duration,
    /// False while it has only been loaded from disk.
    was_requested: bool,
    is_renewing: bool,
    is_cut_off: bool,
    /// Active root and its index when an early renewal was last planned.
    planned_for: Option<(String, u64)>,
    /// ACL token of the last caller that had one; empty: none, or it was denied.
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
    /// Certificates that had expired when this agent started, until they are requested.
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
    /// Reaches the CA, on a server.
    pub operator: Arc<dyn ClusterOperator>,
    /// Forwards requests to a server's CA; set on client agents only.
    pub relay: Option<Arc<dyn RequestRelay>>,
    /// The catalog with the CA roots, on a server.
    pub backend: Arc<dyn Backend>,
    /// Cached views with the CA roots; set on client agents only.
    pub views: Option<CatalogViews>,
    /// The services of this node, with the ACL tokens of their registrations.
    pub local: LocalState,
    /// Checks the permission for a certificate, on a server.
    pub access: AccessControl,
    /// Name of this node, for the CA's log.
    pub node_name: String,
    /// Domains of the cluster's DNS, for the host names in the certificates of gateways.
    pub dns_domains: Vec<String>,
    /// Directory that keeps certificates over a restart, and the key for its secrets; `None` to keep them in memory only.
    pub dir: Option<(PathBuf, SealingKey)>,
    /// Seed of the random number generator for renewal times.
    pub seed: u64,
}

impl LeafCertificates {
    /// Loads the certificates that an earlier run has stored.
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

    /// Has the certificate of this client agent's own ports signed (`auto_encrypt`). `token`: the agent token.
    pub async fn sign_agent(
        &self,
        names: &[String],
        token: &str,
        csr: Vec<u8>,
    ) -> Result<v1::CaLeaf, LeafError> {
        self.inner.signer.sign_agent(names, token, csr).await
    }

    /// Registers the metrics. Call it once.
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

    /// The leaf certificate of `service`, and whether it was already cached. If its index is not higher than `after`,
    /// waits up to `wait` for a newer one and then returns the current one. A valid certificate is returned even if no
    /// server can be reached. New certificates are requested with the ACL token of the service's registration.
    ///
    /// # Errors
    /// [`LeafError`] if there is no valid certificate and none can be obtained.
    pub async fn get(
        &self,
        service: &str,
        after: u64,
        wait: Duration,
    ) -> Result<(Arc<LeafWithKey>, bool), LeafError> {
        self.get_with_token(service, "", after, wait).await
    }

    /// As [`LeafCertificates::get`]. New certificates are requested with the ACL token of another service's registration:
    /// that of a gateway that represents the service.
    ///
    /// # Errors
    /// As [`LeafCertificates::get`].
    pub(crate) async fn get_for_gateway(
        &self,
        (service, gateway): (&str, &str),
        after: u64,
        wait: Duration,
    ) -> Result<(Arc<LeafWithKey>, bool), LeafError> {
        let token = self.inner.local.service_token(gateway);
        self.get_with_token(service, &token, after, wait).await
    }

    /// As [`LeafCertificates::get`], for a caller that may write to the service by an ACL token of its own. New
    /// certificates are requested with that token, until it is denied.
    ///
    /// # Errors
    /// As [`LeafCertificates::get`].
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
        // If the time runs out, return the current certificate.
        let _ = tokio::time::timeout(wait, newer).await;
        let now = entry.leaf.borrow().clone();
        now.map(|leaf| (leaf, true)).ok_or(LeafError::Key)
    }

    /// The last leaf certificate of `service`, even if it has expired.
    pub(super) fn last(&self, service: &str) -> Option<Arc<LeafWithKey>> {
        let entry = self.inner.entries.lock().get(service).cloned()?;
        entry.leaf.borrow().clone()
    }

    /// Renews the leaf certificate of `service` now if it was signed before this catalog index: the CA then adds the host
    /// names that a gateway has got since.
    pub(super) fn renew_if_older(&self, service: &str, index: u64) {
        let entry = self.inner.entries.lock().get(service).cloned();
        let Some(entry) = entry else { return };
        let signed_at = entry.leaf.borrow().as_ref().map(|leaf| leaf.index);
        if signed_at.is_some_and(|signed_at| signed_at < index) {
            entry.plan.lock().due = Some(0.0);
        }
    }

    /// Renews the leaf certificate of `service` now if it was issued at least `age` ago: the CA then sends the keys of a
    /// gateway again.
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

    /// Renews certificates that are due, until `stop`.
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
            // Other proxies refuse the certificate already, unless it is this clock that is wrong: then the CA refuses.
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
            // Choose the time only once for each root: each round would draw another random one.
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
            // The clock was ahead and has been corrected, so no renewal is outstanding.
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
            if made.as_ref().is_err_and(LeafError::is_denied) && inner.is_gone(&service, &entry) {
                tracing::info!(service.name = %service, "dropped the leaf certificate of a service that is gone");
                return inner.forget(&service);
            }
            let mut plan = entry.plan.lock();
            plan.is_renewing = false;
            // The CA's clock may show the second of the cut-off, or an earlier one after a change of leader.
            let is_cut_off = |new: &Arc<LeafWithKey>| cut_off >= Some(new.issued_millis());
            let problem = match &made {
                Ok(new) if !is_cut_off(new) => return,
                Ok(_) => None,
                Err(why) => Some(why),
            };
            plan.failures = earlier_failures.saturating_add(1);
            let pause = backoff(leaf.lifetime_seconds()).pause_after(plan.failures);
            let pause = jittered(pause, 0.5..=1.0, &mut *inner.rng.lock());
            // The wall clock may be the cause of the failure and may be corrected, so measure with the monotonic clock.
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

    /// Returns whether the certificate is cut off and the token is new: the earlier one may have been revoked with it.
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

    /// Whether the last renewal has failed. The certificate of a removed service does not count.
    fn is_not_renewed(&self, now: Duration) -> bool {
        let plan = self.plan.lock();
        plan.failures > 0 && now.saturating_sub(plan.last_requested) < IN_USE
    }
}

impl LeafCertificatesInner {
    /// Requests the first certificate, or one that replaces an expired one. Concurrent callers share the result.
    async fn get_or_request(
        &self,
        service: &str,
        entry: &LeafEntry,
    ) -> Result<Arc<LeafWithKey>, LeafError> {
        let _making = entry.request_lock.lock().await;
        let now = seconds_now(&*self.clock) as i64;
        if let Some(leaf) = entry
            .leaf
            .borrow()
            .clone()
            .filter(|leaf| leaf.not_after > now)
        {
            return Ok(leaf);
        }
        // Many callers may retry often: repeat a recent refusal without asking the CA.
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
        let _making = entry.request_lock.lock().await;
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
            // The next attempt uses the token of the registration.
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
            gateway_keys: opened_keys(&created, signed.gateway_keys),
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
            // If this machine's clock is fast, the certificate may already be due for renewal, and so would be the next
            // one.
            if due <= seconds_now(&*self.clock) {
                plan.retry_at = self.clock.monotonic() + backoff(leaf.lifetime_seconds()).max();
            }
        }
        tracing::info!(service.name = %service, ca.serial = %leaf.serial, ca.root = %leaf.root_id, "leaf certificate issued");
        entry.leaf.send_replace(Some(leaf.clone()));
        self.measure();
        Ok(leaf)
    }

    /// The secret of the ACL token to request a certificate with. Empty: none.
    fn token(&self, service: &str, entry: &LeafEntry) -> Arc<str> {
        let plan = entry.plan.lock();
        match plan.caller_token.reveal().as_str() {
            "" => self.local.service_token(service),
            token => token.into(),
        }
    }

    fn measure(&self) {
        let now = seconds_now(&*self.clock) as i64;
        // Copied, because a renewal may lock the table while it holds the lock of a plan.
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

    /// Rejects a certificate that is not valid by this machine's clock: the next one would be no better. Servers
    /// refuse to sign for such a clock, but earlier versions do not.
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

    /// Whether the service is not registered here, and nothing uses its certificate.
    fn is_gone(&self, service: &str, entry: &LeafEntry) -> bool {
        let is_registered = self
            .local
            .services()
            .values()
            .any(|local| local.service.name == service);
        let plan = entry.plan.lock();
        let is_in_use = plan.was_requested
            && self.clock.monotonic().saturating_sub(plan.last_requested) < IN_USE;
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

    /// A new root or a revocation can make a renewal due at once.
    fn watch_ca(&self) -> TopicWatch {
        let mut topics = TopicSet::default();
        topics.add(WatchTopic::Table(TableTopic::MeshCa));
        self.views
            .as_ref()
            .map_or_else(|| self.backend.hub(), CatalogViews::hub)
            .watch(&topics)
    }

    /// The CA's state, as far as this agent knows it.
    async fn ca(&self) -> Option<Arc<v1::MeshCa>> {
        let of = |state: &CatalogState| state.read(&ReadTrace::off()).mesh_ca().rows.cloned();
        let Some(views) = &self.views else {
            return of(&self.backend.state());
        };
        match views.look(&ViewTopic::MeshCa) {
            Some(seen) => of(&seen.state),
            // The wait subscribes to the view; a later round will find it.
            None => views
                .wait(&ViewTopic::MeshCa, CHECK_INTERVAL)
                .await
                .ok()
                .and_then(|seen| of(&seen.state)),
        }
    }
}

/// Opens the keys that the CA has sealed for a request.
fn opened_keys(request: &KeyAndRequest, keys: Vec<v1::CaGatewayKey>) -> GatewayKeys {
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

/// Renewal time, between a third and a half of the lifetime. `share`: random, from 0 to 1.
fn renewal_at(leaf: &LeafWithKey, share: f64) -> f64 {
    leaf.issued() as f64 + leaf.lifetime_seconds() as f64 * (1.0 / 3.0 + share / 6.0)
}

/// The time of an early renewal, if one is needed because the certificate's root is no longer the active one.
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

/// The pauses after failed renewals: at most a twentieth of the lifetime.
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

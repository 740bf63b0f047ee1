//! Schedules the renewal of leaf certificates, and runs the background task that renews them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rand::RngExt as _;
use tokio_util::sync::CancellationToken;
use weft_base::{Backoff, jittered};
use weft_catalog::view::ViewTopic;
use weft_catalog::{CatalogState, ReadTrace, TableTopic, TopicSet, TopicWatch, WatchTopic};
use weft_client::views::CatalogViews;
use weft_proto::v1;

use super::leaf::{BACKOFF_MAX, LeafError, LeafWithKey, cut_off_millis};
use super::{IN_USE_PERIOD, LeafCertificates, LeafCertificatesInner, LeafEntry, seconds_now};

/// Interval between renewal checks while a renewal is due soon. `IDLE_CHECK_INTERVAL` applies at all other times.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A leaf certificate that was not requested for this long is no longer renewed.
const IDLE_LIMIT: Duration = Duration::from_secs(3 * 24 * 3_600);
/// Time per cluster node over which renewals are spread after a CA root change. By default the CA signs 50 certificates
/// per second, and a node typically has a few services.
const SPREAD_PER_NODE: Duration = Duration::from_millis(100);
/// Maximum period over which renewals are spread while the old root is still trusted. `UNTRUSTED_SPREAD_MAX` applies
/// once it is no longer trusted. The CA rejects requests above its rate limit.
const SPREAD_MAX: Duration = Duration::from_secs(300);
const UNTRUSTED_SPREAD_MAX: Duration = Duration::from_secs(10);

impl LeafCertificates {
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
                    self.inner.update_metrics();
                    continue;
                }
                let ca = self.inner.ca().await;
                for (service, entry) in &entries {
                    self.renew_if_due(service, entry, ca.as_deref());
                }
                self.inner.update_metrics();
            }
        })
    }

    /// Schedules an immediate renewal if the leaf certificate of `service` was signed before the catalog index `index`.
    /// The new certificate includes any host names added to a gateway since then.
    pub(crate) fn renew_if_older(&self, service: &str, index: u64) {
        let entry = self.inner.entries.lock().get(service).cloned();
        let Some(entry) = entry else { return };
        let signed_at = entry.leaf.borrow().as_ref().map(|leaf| leaf.index);
        if signed_at.is_some_and(|signed_at| signed_at < index) {
            entry.plan.lock().due = Some(0.0);
        }
    }

    /// Schedules an immediate renewal if the leaf certificate of `service` was issued at least `age` ago. The CA
    /// resends a gateway's private keys with the new certificate.
    pub(crate) fn renew_if_aged(&self, service: &str, age: Duration) {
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

    /// Starts a renewal if one is due.
    pub(super) fn renew_if_due(
        &self,
        service: &str,
        entry: &Arc<LeafEntry>,
        ca: Option<&v1::MeshCa>,
    ) {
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
            let result = inner.renew(&service, &entry).await;
            if result.as_ref().is_err_and(LeafError::is_denied)
                && inner.is_abandoned(&service, &entry)
            {
                tracing::info!(
                    service.name = %service,
                    "dropped the leaf certificate of a service that is gone"
                );
                return inner.forget(&service);
            }
            let mut plan = entry.plan.lock();
            plan.is_renewing = false;
            // The new certificate may also be cut off, if the CA's clock is still in the same second as the cut-off or
            // is behind after a leader change.
            let is_cut_off = |new: &Arc<LeafWithKey>| cut_off >= Some(new.issued_millis());
            let problem = match &result {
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
                    tracing::warn!(
                        service.name = %service,
                        reason = why.reason(),
                        error = %why,
                        retry_in_seconds = pause.as_secs_f64(),
                        left_seconds = leaf.not_after - now as i64,
                        "cannot renew leaf certificate"
                    )
                }
                None => {
                    tracing::info!(
                        service.name = %service,
                        retry_in_seconds = pause.as_secs_f64(),
                        "the new leaf certificate was issued before the cut-off, too"
                    )
                }
            }
        });
    }
}

impl LeafCertificatesInner {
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
            Some(view) => of(&view.state),
            // Waiting subscribes to the view, so a later check will find it even if this wait times out.
            None => views
                .wait(&ViewTopic::MeshCa, CHECK_INTERVAL)
                .await
                .ok()
                .and_then(|view| of(&view.state)),
        }
    }
}

/// Returns the renewal time, between one third and one half of the certificate's lifetime. `share` is a random value
/// from 0 to 1.
pub(super) fn renewal_at(leaf: &LeafWithKey, share: f64) -> f64 {
    leaf.issued() as f64 + leaf.lifetime_seconds() as f64 * (1.0 / 3.0 + share / 6.0)
}

/// Returns the time for an early renewal, or `None` if the certificate's root is still the active root.
pub(super) fn early_renewal_at(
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
pub(super) fn backoff(lifetime_seconds: i64) -> Backoff {
    let first = Duration::from_millis(500);
    let share_of_lifetime = Duration::from_secs(lifetime_seconds.max(0).unsigned_abs()) / 20;
    Backoff::new(first, share_of_lifetime.clamp(first, BACKOFF_MAX))
}

//! Keeps the leaf certificates up to date for all services with a local proxy.
//!
//! Runs one background task per service and caches the latest certificate for each service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use weft_base::Backoff;
use weft_identity::ca::SpiffeId;
use weft_proto::service_name::ServiceName;
use weft_proxy::plan::LeafPlan;

use super::problem::ProxyProblem;
use crate::leaf_certificates::{LeafCertificates, LeafError, LeafWithKey};

/// Maximum time to wait for a new leaf certificate. Requesting it at least this often marks the certificate as in use.
const WAIT: Duration = Duration::from_mins(10);
/// Backoff between failed attempts to obtain a leaf certificate.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// The latest leaf certificate of a service, or the error from requesting it.
pub(super) type LeafResult = Result<Arc<LeafWithKey>, LeafError>;

/// The leaf certificates of this node's proxies.
pub(super) struct LeafFollower {
    leaves: LeafCertificates,
    changed: Arc<Notify>,
    known: Arc<Mutex<BTreeMap<String, LeafResult>>>,
    /// Background tasks by service. Each task is stored with the name of the service that provides the ACL token.
    tasks: BTreeMap<String, (String, AbortHandle)>,
}

impl LeafFollower {
    /// Creates a follower that notifies `changed` of every new leaf certificate.
    pub(super) fn new(leaves: LeafCertificates, changed: Arc<Notify>) -> Self {
        Self {
            leaves,
            changed,
            known: Arc::default(),
            tasks: BTreeMap::new(),
        }
    }

    /// Starts and stops tasks so that exactly the keys of `services` are tracked. Each value names the service that
    /// provides the ACL token, which is either the service itself or a gateway.
    pub(super) fn follow_services(&mut self, services: &BTreeMap<String, String>) {
        let known = &self.known;
        self.tasks.retain(|service, (owner, task)| {
            let is_wanted = services.get(service) == Some(owner);
            if !is_wanted {
                task.abort();
                known.lock().remove(service);
            }
            is_wanted
        });
        for (service, owner) in services {
            if self.tasks.contains_key(service) {
                continue;
            }
            let one = follow(
                self.leaves.clone(),
                service.clone(),
                owner.clone(),
                self.known.clone(),
                self.changed.clone(),
            );
            let task = tokio::spawn(one).abort_handle();
            self.tasks.insert(service.clone(), (owner.clone(), task));
        }
    }

    /// Returns either the latest leaf certificate for a service's proxy or a problem. Returns `(None, None)` while the
    /// first request is still in flight.
    pub(super) fn leaf_plan(
        &self,
        service: ServiceName<'_>,
    ) -> (Option<LeafPlan>, Option<ProxyProblem>) {
        let problem = |reason, why: String| (None, Some(ProxyProblem::new(reason, why)));
        // A service named `shop/db` in `default` has the same key as `db` in namespace `shop`, and must not receive
        // that service's certificate.
        if service.name().contains('/') {
            return problem(
                "proxy.leaf",
                format!(
                    "{:?} cannot be a service of the mesh: its name has a slash",
                    service.name()
                ),
            );
        }
        match self.latest(&service.key()) {
            None => (None, None),
            Some(Err(why)) => problem("proxy.leaf_unknown", why.to_string()),
            Some(Ok(held)) => match SpiffeId::parse(&held.uri) {
                Err(why) => problem("proxy.leaf", why.to_string()),
                Ok(spiffe) => {
                    let plan = LeafPlan {
                        spiffe,
                        serial: held.serial.clone(),
                        chain: held.chain.clone(),
                        key: held.key_sec1.clone(),
                    };
                    (Some(plan), None)
                }
            },
        }
    }

    /// Renews the leaf certificate of a service if it was signed before the catalog index `index`.
    pub(super) fn renew_if_older(&self, service: &str, index: u64) {
        self.leaves.renew_if_older(service, index);
    }

    /// Renews the leaf certificate of a service if it was issued at least `age` ago.
    pub(super) fn renew_if_aged(&self, service: &str, age: Duration) {
        self.leaves.renew_if_aged(service, age);
    }

    /// Returns the latest leaf certificate of a service, or `None` while the first request is still in flight.
    pub(super) fn latest(&self, service: &str) -> Option<LeafResult> {
        self.known.lock().get(service).cloned()
    }
}

impl Drop for LeafFollower {
    fn drop(&mut self) {
        for (_, task) in self.tasks.values() {
            task.abort();
        }
    }
}

async fn follow(
    leaves: LeafCertificates,
    service: String,
    owner: String,
    known: Arc<Mutex<BTreeMap<String, LeafResult>>>,
    changed: Arc<Notify>,
) {
    let mut after = 0;
    let mut backoff = BACKOFF;
    loop {
        let got = if owner == service {
            leaves.get(&service, after, WAIT).await
        } else {
            leaves.get_for_gateway(&service, &owner, after, WAIT).await
        };
        let got = got.map(|(leaf, _)| leaf);
        let delay = match &got {
            Ok(leaf) => {
                after = leaf.index;
                backoff.reset();
                Duration::ZERO
            }
            Err(_) => backoff.fail(),
        };
        {
            let mut known = known.lock();
            // On error, keep using the previous leaf certificate.
            let keeps = got.is_err() && matches!(known.get(&service), Some(Ok(_)));
            if !keeps {
                // Fall back to an expired certificate from before a restart, so that the proxy can report the expiry as
                // the cause of rejected connections.
                let latest = got.or_else(|why| leaves.last(&service).ok_or(why));
                known.insert(service.clone(), latest);
            }
        }
        changed.notify_one();
        tokio::time::sleep(delay).await;
    }
}

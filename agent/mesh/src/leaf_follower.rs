//! Keeps the leaf certificates of the services that have a proxy here up to date.
//!
//! Owns: one background task per service, and the newest leaf certificate of each. Never: issues certificates.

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

/// Longest wait for a new leaf certificate. Asking at least this often marks the certificate as in use.
const WAIT: Duration = Duration::from_mins(10);
/// Pauses between failed attempts to get a leaf certificate.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// The newest leaf certificate of a service, or why there is none.
pub(super) type LeafResult = Result<Arc<LeafWithKey>, LeafError>;

/// The leaf certificates of this node's proxies.
pub(super) struct LeafFollower {
    leaves: LeafCertificates,
    changed: Arc<Notify>,
    known: Arc<Mutex<BTreeMap<String, LeafResult>>>,
    /// By service, with the service whose registration has the ACL token.
    tasks: BTreeMap<String, (String, AbortHandle)>,
}

impl LeafFollower {
    /// `changed` is notified of every new leaf certificate.
    pub(super) fn new(leaves: LeafCertificates, changed: Arc<Notify>) -> Self {
        Self {
            leaves,
            changed,
            known: Arc::default(),
            tasks: BTreeMap::new(),
        }
    }

    /// Follows exactly these services. The values: the service whose registration has the ACL token for the certificate,
    /// which is the service itself or a gateway.
    pub(super) fn follow_services(&mut self, services: &BTreeMap<String, String>) {
        let known = &self.known;
        self.tasks.retain(|service, (owner, task)| {
            let stays = services.get(service) == Some(owner);
            if !stays {
                task.abort();
                known.lock().remove(service);
            }
            stays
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

    /// The newest leaf certificate of a service for its proxy, or the problem with it. Neither, if it has not arrived
    /// yet.
    pub(super) fn leaf_plan(
        &self,
        service: ServiceName<'_>,
    ) -> (Option<LeafPlan>, Option<ProxyProblem>) {
        let problem = |reason, why: String| (None, Some(ProxyProblem::new(reason, why)));
        // `shop/db` in `default` has the key of `db` in `shop`, whose certificate may be here for another proxy.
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

    /// Renews the leaf certificate of a service if it was signed before this catalog index.
    pub(super) fn renew_if_older(&self, service: &str, index: u64) {
        self.leaves.renew_if_older(service, index);
    }

    /// Renews the leaf certificate of a service if it was issued at least `age` ago.
    pub(super) fn renew_if_aged(&self, service: &str, age: Duration) {
        self.leaves.renew_if_aged(service, age);
    }

    /// The newest leaf certificate of a service; `None` if it has not arrived yet.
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
            let both = (service.as_str(), owner.as_str());
            leaves.get_for_gateway(both, after, WAIT).await
        };
        let got = got.map(|(leaf, _)| leaf);
        let rest = match &got {
            Ok(leaf) => {
                after = leaf.index;
                backoff.reset();
                Duration::ZERO
            }
            Err(_) => backoff.fail(),
        };
        {
            let mut known = known.lock();
            // After an error, the last leaf certificate stays in use.
            let keeps = got.is_err() && matches!(known.get(&service), Some(Ok(_)));
            if !keeps {
                // With an expired one from before a restart, the proxy names it as the reason why calls are refused.
                let latest = got.or_else(|why| leaves.last(&service).ok_or(why));
                known.insert(service.clone(), latest);
            }
        }
        changed.notify_one();
        tokio::time::sleep(rest).await;
    }
}

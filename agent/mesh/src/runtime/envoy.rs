//! Proxies of this node that an Envoy or `weft connect proxy` runs, with this agent as its control plane.
//!
//! Owns: the plans of these proxies, and the problems that Envoy has with them.
//! Never: speaks Envoy's protocol; `weft_xds` does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use weft_proxy::plan::ProxySnapshot;

use crate::problem::ProxyProblem;

/// Versions of Envoy with which this is tested.
pub const SUPPORTED_ENVOYS: &[&str] = &["1.40.0"];
/// Reason id: Envoy has refused a part of its configuration.
pub const ENVOY_REJECTED: &str = "envoy.rejected";

/// Plans by proxy id.
pub type ExternalPlans = BTreeMap<String, ExternalPlan>;

/// The plan of a proxy that another program runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExternalPlan {
    /// Only what this proxy needs. A terminating gateway has a plan for each of its services, all others have one.
    pub snapshot: ProxySnapshot,
    /// Whether a server has confirmed the data since this agent started. Otherwise a program that was connected before may
    /// have a newer configuration.
    pub is_confirmed: bool,
}

/// The plans for external Envoys, and what these have reported.
#[derive(Debug)]
pub(crate) struct EnvoyProxies {
    pub(crate) plans: watch::Sender<Arc<ExternalPlans>>,
    problems: Mutex<BTreeMap<String, BTreeSet<ProxyProblem>>>,
}

impl EnvoyProxies {
    pub(crate) fn new() -> Self {
        Self {
            plans: watch::Sender::new(Arc::default()),
            problems: Mutex::default(),
        }
    }

    /// Publishes the plans if they have changed.
    pub(crate) fn publish(&self, plans: &ExternalPlans) {
        self.plans.send_if_modified(|known| {
            let is_new = **known != *plans;
            if is_new {
                *known = Arc::new(plans.clone());
            }
            is_new
        });
    }

    /// Replaces the problems of a proxy. Returns whether they have changed.
    pub(crate) fn report(&self, id: &str, problems: BTreeSet<ProxyProblem>) -> bool {
        let mut known = self.problems.lock();
        let is_new = known
            .get(id)
            .map_or(!problems.is_empty(), |known| *known != problems);
        if is_new {
            known.insert(id.to_owned(), problems);
        }
        is_new
    }

    /// Forgets the problems of a proxy.
    pub(crate) fn forget(&self, id: &str) {
        self.problems.lock().remove(id);
    }

    pub(crate) fn problems(&self, id: &str) -> BTreeSet<ProxyProblem> {
        self.problems.lock().get(id).cloned().unwrap_or_default()
    }
}

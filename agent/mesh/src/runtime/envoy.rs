//! Tracks the local proxies that are run by Envoy or `weft connect proxy` with this agent as their control plane.
//!
//! Stores their plans and the problems that they report. The xDS protocol is implemented in `weft_xds`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use weft_proxy::plan::ProxySnapshot;

use crate::problem::ProxyProblem;

/// Envoy versions that weft is tested with.
pub const SUPPORTED_ENVOYS: &[&str] = &["1.40.0"];
/// Reason ID reported when Envoy rejects part of its configuration.
pub const ENVOY_REJECTED: &str = "envoy.rejected";

/// Plans by proxy id.
pub type ExternalPlans = BTreeMap<String, ExternalPlan>;

/// The plan of a proxy that another program runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExternalPlan {
    /// A snapshot with only the data that this proxy needs. It contains one service plan, or one per linked service for
    /// a terminating gateway.
    pub snapshot: ProxySnapshot,
    /// True if a server has confirmed the data since this agent started. If false, a previously connected program may
    /// have a newer configuration.
    pub is_confirmed: bool,
}

/// The plans for external Envoys, and the problems that they have reported.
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

    /// Replaces the problems of a proxy. Returns `true` if they changed.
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

    /// Removes the reported problems of a proxy.
    pub(crate) fn forget(&self, id: &str) {
        self.problems.lock().remove(id);
    }

    pub(crate) fn problems(&self, id: &str) -> BTreeSet<ProxyProblem> {
        self.problems.lock().get(id).cloned().unwrap_or_default()
    }
}

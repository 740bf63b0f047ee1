//! Defines [`EnvoyConnection`], a guard that holds an external Envoy's claim on its proxy.
//!
//! Does not communicate with Envoy.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use super::envoy::ExternalPlans;
use crate::problem::ProxyProblem;
use crate::state::NodeMeshState;

/// A guard that lets an external Envoy run one of this node's proxies until the guard is dropped.
pub struct EnvoyConnection {
    state: Arc<NodeMeshState>,
    id: String,
}

impl EnvoyConnection {
    /// Creates the guard. The caller must already have claimed the proxy `id` for this connection.
    pub(crate) const fn new(state: Arc<NodeMeshState>, id: String) -> Self {
        Self { state, id }
    }

    /// Subscribes to the plans of all external Envoys. This connection's proxy has no plan once it is deregistered or
    /// run by another program.
    #[must_use]
    pub fn plans(&self) -> watch::Receiver<Arc<ExternalPlans>> {
        self.state.envoys.plans.subscribe()
    }

    /// Replaces the problems that are shown for the proxy.
    pub fn report(&self, problems: BTreeSet<ProxyProblem>) {
        if self.state.envoys.report(&self.id, problems) {
            self.state.requests.changed.notify_one();
        }
    }
}

impl Drop for EnvoyConnection {
    fn drop(&mut self) {
        if self.state.requests.claims.end_envoy(&self.id) {
            self.state.envoys.forget(&self.id);
        }
        self.state.requests.changed.notify_one();
    }
}

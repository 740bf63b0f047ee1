//! The claim of an external Envoy on its proxy.
//!
//! Owns: [`EnvoyConnection`], for as long as which the claim lasts. Never: sends Envoy anything.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

use super::envoy::ExternalPlans;
use crate::problem::ProxyProblem;
use crate::state::NodeMeshState;

/// Lets an external Envoy run a proxy of this node, until it is dropped.
pub struct EnvoyConnection {
    state: Arc<NodeMeshState>,
    id: String,
}

impl EnvoyConnection {
    /// The claim on the proxy `id` must have been made for this connection.
    pub(crate) const fn new(state: Arc<NodeMeshState>, id: String) -> Self {
        Self { state, id }
    }

    /// The plans of all external Envoys, to wait for changes. The proxy has none if it is not registered any more, or if
    /// another program runs it now.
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

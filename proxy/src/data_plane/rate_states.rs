//! What the rate limits of routes have counted. It outlives a configuration, and all routes of one rule share it.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::filter::route_rate::ClientAllowances;
use crate::http::route::{RequestRoute, RoutePlan};

/// By proxy, rule, and position and settings of the limit.
#[derive(Default)]
pub(super) struct RateStates(HashMap<String, Arc<Mutex<ClientAllowances>>>);

impl RateStates {
    /// The route of the proxy `id` for a plan, with what its limits have counted so far.
    pub(super) fn route(&mut self, id: &str, plan: &RoutePlan) -> RequestRoute {
        let mut route = RequestRoute::new(plan);
        let limits = route
            .filters
            .iter_mut()
            .flat_map(|filters| &mut filters.rates);
        for (at, limit) in limits.enumerate() {
            let key = format!("{id:?} {:?} {at} {:?}", plan.filters.source, limit.plan);
            limit.clients = self.0.entry(key).or_default().clone();
        }
        route
    }

    pub(super) fn release_unused(&mut self) {
        self.0.retain(|_, state| Arc::strong_count(state) > 1);
    }
}

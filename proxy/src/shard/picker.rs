//! Chooses endpoints, and records their failures for outlier detection.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::container_call::{ContainerCall, InstanceChoice};
use super::context::ShardContext;
use crate::balance::{Endpoint, EndpointFailure, EndpointKey, EndpointState, RoundRobinCursor};
use crate::config::{ExternalService, OutboundListener, UpstreamBranch, UpstreamTarget};
use crate::wire::ResetReason;

/// Per-shard load balancing state. Endpoint load is stored in the configuration, which all shards share.
pub(super) struct EndpointPicker {
    context: Rc<ShardContext>,
    /// Round-robin position for each service.
    cursors: RefCell<HashMap<Arc<str>, RoundRobinCursor>>,
    /// Number of ejections for each service.
    ejections: RefCell<BTreeMap<Arc<str>, u64>>,
}

impl EndpointPicker {
    pub(super) fn new(context: Rc<ShardContext>) -> Self {
        Self {
            context,
            cursors: RefCell::default(),
            ejections: RefCell::default(),
        }
    }

    /// Selects an endpoint that is not in `tried`. `hashed` is the request hash for
    /// [`BalancingPolicy::Hash`](crate::balance::BalancingPolicy::Hash).
    pub(super) fn pick<'a>(
        &self,
        branch: &'a UpstreamBranch,
        call: Option<&ContainerCall>,
        tried: &[EndpointKey],
        now: Duration,
        hashed: Option<u64>,
    ) -> Option<(&'a UpstreamTarget, Endpoint)> {
        match call.map(|call| call.choose(&self.context.config(), branch, tried)) {
            Some(InstanceChoice::Called(target, endpoint)) => return Some((target, endpoint)),
            Some(InstanceChoice::Failed) => return None,
            Some(InstanceChoice::Balanced) | None => {}
        }
        let mut rng = self.context.rng.borrow_mut();
        let mut cursors = self.cursors.borrow_mut();
        let targets = || branch.targets.iter();
        let is_untried = |endpoint: &Endpoint| !tried.contains(&endpoint.key());
        let may_reach =
            |target, endpoint: &Endpoint| call.is_none_or(|call| call.may_reach(target, endpoint));
        let well = targets().find_map(|target| {
            let cursor = cursors.entry(target.service.clone()).or_default();
            let balancer = &target.balancer;
            if call.is_some_and(|call| call.prefers_host(target)) {
                let is_local =
                    |endpoint: &Endpoint| endpoint.local_proxy_id.is_some() && is_untried(endpoint);
                if let Some(local) =
                    balancer.pick_matching(is_local, cursor, now, hashed, &mut *rng)
                {
                    return Some((target, local.clone()));
                }
            }
            let endpoint = balancer.pick(cursor, tried, now, hashed, &mut *rng)?;
            may_reach(target, endpoint).then(|| (target, endpoint.clone()))
        });
        well.or_else(|| {
            targets().find_map(|target| {
                let endpoint = target.balancer.last_resort(tried)?;
                let mut candidates = [endpoint].into_iter().chain(target.balancer.endpoints());
                let endpoint = candidates.find(|one| is_untried(one) && may_reach(target, one))?;
                Some((target, endpoint.clone()))
            })
        })
    }

    /// Selects an instance of the external service `name` that is not in `tried`.
    pub(super) fn pick_instance(
        &self,
        name: &Arc<str>,
        external: &ExternalService,
        tried: &[EndpointKey],
        hash: Option<u64>,
    ) -> Option<Endpoint> {
        let now = self.context.clock.monotonic();
        let balancer = &external.balancer;
        let mut cursors = self.cursors.borrow_mut();
        let cursor = cursors.entry(name.clone()).or_default();
        let picked = balancer.pick(
            cursor,
            tried,
            now,
            hash,
            &mut *self.context.rng.borrow_mut(),
        );
        picked.or_else(|| balancer.last_resort(tried)).cloned()
    }

    /// Records a failed connection to an endpoint.
    pub(super) fn record_failure(
        &self,
        target: &UpstreamTarget,
        endpoint: &Endpoint,
        reason: &str,
    ) {
        let now = self.context.clock.monotonic();
        let mut rng = self.context.rng.borrow_mut();
        let failure = EndpointFailure::Gateway;
        if target
            .balancer
            .record_failure(endpoint, failure, now, &mut *rng)
        {
            self.note_ejection(&target.service, endpoint, reason);
        }
    }

    /// Records that an endpoint's proxy reset a connection before it reached the application.
    pub(super) fn record_reset(
        &self,
        outbound: &OutboundListener,
        state: &Arc<EndpointState>,
        reason: ResetReason,
    ) {
        for target in outbound.targets() {
            let endpoints = target.balancer.endpoints().iter();
            for endpoint in endpoints.filter(|e| Arc::ptr_eq(&e.state, state)) {
                self.record_failure(target, endpoint, reason.id());
            }
        }
    }
    /// Records the result of a request for outlier detection.
    pub(super) fn record_response(
        &self,
        target: &UpstreamTarget,
        endpoint: &Endpoint,
        failure: Option<EndpointFailure>,
    ) {
        let now = self.context.clock.monotonic();
        let balancer = &target.balancer;
        let mut rng = self.context.rng.borrow_mut();
        if balancer.record_response(endpoint, failure, now, &mut *rng) {
            self.note_ejection(&target.service, endpoint, "proxy.outlier");
        }
    }

    /// Logs and counts that an instance of `service` was ejected.
    pub(super) fn note_ejection(&self, service: &Arc<str>, endpoint: &Endpoint, reason: &str) {
        tracing::warn!(service.name = %service, peer.addr = %endpoint.address, reason, "endpoint ejected");
        *self
            .ejections
            .borrow_mut()
            .entry(service.clone())
            .or_default() += 1;
    }

    pub(super) fn ejections(&self) -> BTreeMap<Arc<str>, u64> {
        self.ejections.borrow().clone()
    }
}

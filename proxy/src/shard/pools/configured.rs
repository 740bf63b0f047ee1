//! Checks whether a pooled connection's endpoint is still in the configuration.
//!
//! Avoids enumerating upstream endpoints, which would make the cost of each change proportional to the largest service.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;

use super::tunnels::TunnelKey;
use crate::config::{OutboundListener, RunningConfig};
use crate::shard::connector::external;

#[derive(Default)]
pub(super) struct ConfiguredEndpoints {
    /// Upstream targets, keyed by the pointer value of [`TunnelKey::client`].
    targets: HashMap<*const ClientConfig, Vec<ConfiguredTarget>>,
    outside_mesh: HashSet<TunnelKey>,
}

struct ConfiguredTarget {
    outbound: Arc<OutboundListener>,
    branch: usize,
    target: usize,
    outage_timeout: Duration,
}

impl ConfiguredEndpoints {
    pub(super) fn of(config: &RunningConfig) -> Self {
        let mut all = Self::default();
        for service in &config.services {
            for outbound in &service.outbounds {
                all.add_upstream(outbound, service.outage_timeout);
            }
            if let Some(external) = service
                .inbound
                .as_ref()
                .and_then(|inbound| inbound.external.as_ref())
            {
                let instances = external.balancer.endpoints().iter();
                all.outside_mesh.extend(
                    instances.filter_map(|instance| external::tls_key(external, instance.address)),
                );
            }
        }
        all
    }

    fn add_upstream(&mut self, outbound: &Arc<OutboundListener>, outage_timeout: Duration) {
        for (branch, of_branch) in outbound.branches.iter().enumerate() {
            for (target, called) in of_branch.targets.iter().enumerate() {
                let with_client = self.targets.entry(Arc::as_ptr(&called.client)).or_default();
                with_client.push(ConfiguredTarget {
                    outbound: outbound.clone(),
                    branch,
                    target,
                    outage_timeout,
                });
            }
        }
    }

    pub(super) fn contains(&self, key: &TunnelKey) -> bool {
        self.outage_timeout(key).is_some()
    }

    /// Returns the calling service's outage timeout, or `None` if the endpoint is not configured.
    pub(super) fn outage_timeout(&self, key: &TunnelKey) -> Option<Duration> {
        let mut targets = self
            .targets
            .get(&Arc::as_ptr(&key.client))
            .into_iter()
            .flatten();
        let found = targets.find(|one| {
            let target = &one.outbound.branches[one.branch].targets[one.target];
            target
                .balancer
                .find(&key.endpoint)
                .is_some_and(|endpoint| TunnelKey::new(target, endpoint) == *key)
        });
        found
            .map(|one| one.outage_timeout)
            .or_else(|| self.outside_mesh.contains(key).then_some(Duration::ZERO))
    }
}

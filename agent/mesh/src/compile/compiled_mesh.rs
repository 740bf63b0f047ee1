//! Defines [`CompiledMesh`], the configuration that the reconciler compiles for all proxies on this node in one pass.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use weft_proxy::plan::{ProxySnapshot, ServicePlan};

use crate::problem::ProxyProblem;
use crate::runtime::envoy::ExternalPlan;
use crate::runtime::envoy::ExternalPlans;
use crate::runtime::external_proxy::ExternalProxy;

/// A compiled snapshot and the problems found, by proxy id.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CompiledMesh {
    pub(crate) snapshot: ProxySnapshot,
    pub(crate) problems: BTreeMap<String, Vec<ProxyProblem>>,
    /// Locally registered proxies that are run by an external program, together with their service names.
    pub(crate) external_proxies: BTreeMap<String, (String, ExternalProxy)>,
    /// Plans of the external proxies that this agent configures.
    pub(crate) external_plans: ExternalPlans,
    /// Ids of the gateways that this agent runs.
    pub(crate) gateway_ids: BTreeSet<String>,
    /// IDs of the gateways that keep their previous listeners and routes while waiting for data.
    pub(crate) waiting_gateways: BTreeSet<String>,
    /// Terminating gateways that this agent runs, by ID. Each linked service has a separate plan.
    pub(crate) terminating: BTreeMap<String, RunningTerminatingGateway>,
    /// Expiry time of each plan's leaf certificate in Unix seconds (inclusive), by proxy ID.
    pub(crate) leaves_expire_at: BTreeMap<String, i64>,
}

/// A terminating gateway that this agent runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RunningTerminatingGateway {
    /// Service name of the registration.
    pub(crate) name: String,
    /// Listen addresses. Empty while the gateway has no service to serve.
    pub(crate) ports: Vec<SocketAddr>,
}

impl CompiledMesh {
    /// Returns the plans of all proxies that this agent runs or configures.
    pub(crate) fn plans(&self) -> impl Iterator<Item = &Arc<ServicePlan>> {
        let external = self
            .external_plans
            .values()
            .flat_map(|plan| &plan.snapshot.services);
        self.snapshot.services.iter().chain(external)
    }

    /// Adds the plans of the registration `id` to the snapshot, or to `external_plans` if an external program runs the
    /// proxy.
    pub(crate) fn add_plans(&mut self, id: &str, plans: Vec<Arc<ServicePlan>>, is_confirmed: bool) {
        let Some((_, program)) = self.external_proxies.get(id) else {
            return self.snapshot.services.extend(plans);
        };
        let is_transparent = plans.iter().any(|plan| plan.captured.is_some());
        let has_taps = matches!(program, ExternalProxy::SidecarTask(_));
        let snapshot = ProxySnapshot {
            services: plans,
            trust: self.snapshot.trust.clone(),
            egress: self.snapshot.egress.clone().filter(|_| is_transparent),
            taps: if has_taps {
                self.snapshot.taps.clone()
            } else {
                Arc::default()
            },
            ..ProxySnapshot::default()
        };
        self.external_plans.insert(
            id.to_owned(),
            ExternalPlan {
                snapshot,
                is_confirmed,
            },
        );
    }
}

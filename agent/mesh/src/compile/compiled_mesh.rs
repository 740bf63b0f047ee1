//! The configuration of all proxies of this node, as compiled in one reconciliation.
//!
//! Owns: [`CompiledMesh`]. Never: compiles it; the reconciler does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use weft_proxy::plan::{ProxySnapshot, ServicePlan};

use crate::problem::ProxyProblem;
use crate::runtime::envoy::EnvoyPlans;
use crate::runtime::external_proxy::ExternalProxy;

/// A compiled snapshot and the problems found, by proxy id.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct CompiledMesh {
    pub(crate) snapshot: ProxySnapshot,
    pub(crate) problems: BTreeMap<String, Vec<ProxyProblem>>,
    /// Proxies registered here that an external program runs, with their service.
    pub(crate) external_proxies: BTreeMap<String, (String, ExternalProxy)>,
    /// Plans of the external proxies that are Envoys configured by this agent.
    pub(crate) envoy_plans: EnvoyPlans,
    /// Ids of the gateways that this agent runs.
    pub(crate) gateway_ids: BTreeSet<String>,
    /// Terminating gateways that this agent runs, by id. Their services have plans of their own.
    pub(crate) terminating: BTreeMap<String, RunningTerminatingGateway>,
    /// Last second in which the leaf certificate of a plan is valid, Unix time, by proxy id.
    pub(crate) leaves_expire_at: BTreeMap<String, i64>,
}

/// A terminating gateway that this agent runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RunningTerminatingGateway {
    /// Service name of the registration.
    pub(crate) name: String,
    /// Addresses at which it accepts callers; empty while it has no service to offer.
    pub(crate) ports: Vec<SocketAddr>,
}

impl CompiledMesh {
    /// The plans of all proxies that this agent runs or configures.
    pub(crate) fn plans(&self) -> impl Iterator<Item = &Arc<ServicePlan>> {
        let of_envoys = self.envoy_plans.values().map(|envoy| &envoy.plan);
        self.snapshot.services.iter().chain(of_envoys)
    }
}

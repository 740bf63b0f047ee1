//! The gateways of this node in a reconciliation.
//!
//! Owns: the server names for which mesh gateways have routes, and how the plan of a gateway replaces the previous one.
//! Never: finds out where a gateway leads ([`crate::gateway`] does).

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_local::LocalService;
use weft_proto::v1;
use weft_proxy::plan::ServicePlan;

use super::{MeshReconciler, inherited_plan};
use crate::compile::compiled_mesh::CompiledMesh;
use crate::compile::settings;
use crate::gateway::{self, MeshGatewayInputs};
use crate::inputs::reader::CatalogInputs;
use crate::problem::ProxyProblem;
use crate::state::ProxyRequests;

impl MeshReconciler {
    /// Compiles the plans of the mesh gateways that this agent runs, and adds them to the snapshot.
    pub(super) fn compile_mesh_gateways(
        &mut self,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
        seen: &CatalogInputs,
        made: &mut CompiledMesh,
    ) {
        for service in self.merged_gateways(services, requests, made, gateway::is_mesh_gateway) {
            let id = service.id.as_str();
            let registered = services.get(id);
            let registered = registered.map_or(&service, |local| &local.service);
            let (before, now) = (self.plan_in_force(id), self.clock.monotonic());
            self.inputs.catalog.take_unconfirmed();
            let compiled = self.mesh_gateways.compile(&MeshGatewayInputs {
                service: &service,
                names: &requests.server_names.names(id, now),
                before: before.as_deref(),
                catalog: &self.inputs,
                node: &seen.node,
                now,
            });
            let listener = compiled.plan.passthrough.as_ref();
            for route in listener.into_iter().flat_map(|listener| &listener.routes) {
                let leads_nowhere = route.endpoints.is_empty();
                let names = &requests.server_names;
                names.set_result(id, &route.server_name, leads_nowhere);
            }
            made.snapshot.index = made.snapshot.index.max(compiled.index);
            let plan = (compiled.plan, compiled.problems);
            self.add_gateway((registered, before), plan, seen, made);
        }
    }

    /// The plan of the proxy `id` in the last snapshot.
    pub(super) fn plan_in_force(&self, id: &str) -> Option<Arc<ServicePlan>> {
        let (was, _) = self.applied.as_ref()?;
        let mut plans = was.snapshot.services.iter();
        plans.find(|plan| plan.id == id).cloned()
    }

    /// Adds the plan of a gateway to the snapshot, with the problems found. `before`: the plan in force.
    pub(super) fn add_gateway(
        &mut self,
        (registered, before): (&v1::Service, Option<Arc<ServicePlan>>),
        (plan, mut problems): (ServicePlan, Vec<ProxyProblem>),
        seen: &CatalogInputs,
        made: &mut CompiledMesh,
    ) {
        let id = &registered.id;
        let is_doubtful = self.inputs.catalog.take_unconfirmed() || seen.is_trust_unconfirmed;
        let datacenter = &self.inputs.config.datacenter;
        problems.extend(settings::registration_problems(registered, datacenter));
        let mut plan = match before.clone().filter(|before| **before == plan) {
            Some(same) => same,
            None => Arc::new(plan),
        };
        if let Some(was) = before.filter(|_| self.keeps_inherited(registered, is_doubtful)) {
            plan = inherited_plan(&was, &plan);
            problems.clear();
        }
        if !problems.is_empty() {
            made.problems.insert(id.clone(), problems);
        }
        made.gateway_ids.insert(id.clone());
        made.snapshot.services.push(plan);
    }
}

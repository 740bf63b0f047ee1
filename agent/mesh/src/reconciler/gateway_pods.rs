//! Plans the Kubernetes pods in which this node's mesh gateways and terminating gateways listen (ADR 81).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use weft_local::LocalService;
use weft_pod_records::GATEWAY_PORT;
use weft_proxy::plan::{GatewayPodPlan, GatewayPodsPlan};

use super::MeshReconciler;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::gateway::{self, TerminatingGateway};

impl MeshReconciler {
    /// Returns the gateway pods. `compiled` must already have the plans of the gateways.
    pub(super) fn gateway_pods(
        &self,
        services: &BTreeMap<String, Arc<LocalService>>,
        terminating: &[TerminatingGateway],
        compiled: &CompiledMesh,
    ) -> GatewayPodsPlan {
        let pods = services.values().filter_map(|local| {
            let kind = &local.service.kind;
            let is_terminating_gateway = gateway::is_terminating(kind);
            if !is_terminating_gateway && !gateway::is_mesh_gateway(kind) {
                return None;
            }
            let network = local.container.as_ref()?.network.as_ref()?;
            let id = local.service.id.as_str();
            let can_serve = || match terminating.iter().find(|one| one.service.id == id) {
                Some(gateway) => self.has_loaded_links(gateway, compiled),
                None => compiled.snapshot.trust.is_some(),
            };
            Some(GatewayPodPlan {
                id: id.into(),
                is_terminating_gateway,
                helper: network.helper.clone(),
                namespace: network.namespace.clone(),
                address: SocketAddr::new(network.pod.as_ref()?.address, GATEWAY_PORT),
                // An open port makes the pod ready, after which a rollout stops the previous pod.
                is_listening: self.is_listening(id) || can_serve(),
            })
        });
        GatewayPodsPlan {
            pods: pods.collect(),
            draining: self.local.pods().routing.draining_gateways.clone(),
        }
    }

    fn is_listening(&self, id: &str) -> bool {
        let applied = self.applied.iter();
        let mut pods = applied.flat_map(|(previous, _)| &previous.snapshot.gateway_pods.pods);
        pods.any(|pod| *pod.id == *id && pod.is_listening)
    }

    /// Returns whether each linked service is served, or has a problem that waiting would not solve.
    fn has_loaded_links(&self, gateway: &TerminatingGateway, compiled: &CompiledMesh) -> bool {
        let id = &gateway.service.id;
        let problems = compiled.problems.get(id).map_or(&[][..], Vec::as_slice);
        let is_loaded = |name: &str| {
            let mut plans = compiled.snapshot.services.iter();
            let plan = plans.find(|plan| plan.registration() == id && *plan.name == *name);
            let inbound = plan.and_then(|plan| plan.inbound.as_ref());
            let can_call = inbound.is_some_and(|inbound| {
                let mut external = inbound.external.iter();
                inbound.intentions.index.is_some() && external.any(|one| !one.instances.is_empty())
            });
            let is_refused = self
                .leaf_follower
                .latest(name)
                .is_some_and(|leaf| leaf.is_err());
            let prefix = format!("{name}: ");
            can_call || is_refused || problems.iter().any(|one| one.detail.starts_with(&prefix))
        };
        let links = gateway.links.as_ref();
        links.is_some_and(|links| links.iter().all(|link| is_loaded(&link.name)))
    }
}

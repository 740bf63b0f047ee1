//! Reconciles this node's gateways.
//!
//! Manages the server names for which mesh gateways have routes, and how a new gateway plan replaces the previous plan.
//! Gateway routes are compiled by [`crate::gateway`].

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_catalog::mesh::server_name::MeshServerName;
use weft_local::LocalService;
use weft_proto::service_name::ServiceName;
use weft_proto::v1;
use weft_proxy::plan::ServicePlan;

use super::MeshReconciler;
use super::inheritance::inherited_plan;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::compile::opaque_settings::proxy_config;
use crate::compile::proxy::{self, ProxyInputs};
use crate::compile::settings;
use crate::gateway::{self, GatewayInputs, MeshGatewayInputs};
use crate::inputs::reader::CatalogInputs;
use crate::problem::ProxyProblem;
use crate::state::ProxyRequests;

/// Delay before a gateway re-requests private keys that were not delivered with its mesh certificate.
const KEYS_RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl MeshReconciler {
    /// Returns the merged registrations of the gateways that this agent runs or configures. `is_wanted` filters by
    /// service kind.
    pub(super) fn merged_gateways(
        &self,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
        compiled: &mut CompiledMesh,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<v1::Service> {
        let registered = services.values().map(|local| &local.service);
        let served = registered.filter(|service| is_wanted(&service.kind));
        let mut gateways = Vec::new();
        for service in served {
            let merged = self.inputs.merged_gateway(service);
            let config = proxy_config(&merged);
            let default = self.inputs.config.builtin_proxy;
            match requests.claims.external_proxy(service, &config, default) {
                Some(elsewhere) => {
                    gateways.extend(elsewhere.needs_plan().then_some(merged));
                    let other = (service.name.clone(), elsewhere);
                    compiled.external_proxies.insert(service.id.clone(), other);
                }
                None => gateways.push(merged),
            }
        }
        gateways
    }

    /// Compiles the plan of a gateway and adds it to the snapshot. `merged` is the registration merged with config
    /// entries.
    pub(super) fn compile_gateway(
        &mut self,
        registered: &v1::Service,
        merged: &v1::Service,
        proxies: &BTreeMap<&str, &v1::Service>,
        catalog_data: &CatalogInputs,
        compiled: &mut CompiledMesh,
    ) {
        let before = self.active_plan(&registered.id);
        let (leaf, late) = self.leaf_follower.leaf_plan(registered.service_name());
        let signed = self.leaf_follower.latest(&registered.name);
        let signed = signed.and_then(Result::ok);
        self.inputs.catalog.take_unconfirmed();
        let reserved_ports = &self.reserved_ports(&registered.id, &registered.name);
        let output = self.gateways.compile(GatewayInputs {
            reserved_ports,
            service: merged,
            leaf,
            signed: signed.as_deref(),
            before: before.as_ref(),
            catalog: &self.inputs,
            node: &catalog_data.node,
            proxies,
            clock: &*self.clock,
            token_keys: &self.state.requests.token_keys,
            key_fetcher: &self.key_fetcher,
        });
        if let Some(index) = output.needs_leaf_since {
            self.leaf_follower.renew_if_older(&registered.name, index);
        }
        if output.lacks_keys {
            let age = KEYS_RETRY_INTERVAL;
            self.leaf_follower.renew_if_aged(&registered.name, age);
        }
        if output.is_waiting {
            compiled.waiting_gateways.insert(registered.id.clone());
        }
        let mut problems = output.problems;
        problems.extend(late);
        compiled.snapshot.index = compiled.snapshot.index.max(output.index);
        let mut plan = output.plan;
        self.add_container(&mut plan, &mut problems);
        self.add_gateway(registered, before, plan, problems, catalog_data, compiled);
    }

    /// Compiles the plans of the mesh gateways that this agent runs, and adds them to the snapshot.
    pub(super) fn compile_mesh_gateways(
        &mut self,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
        catalog_data: &CatalogInputs,
        compiled: &mut CompiledMesh,
    ) {
        let was_routing = self.routing_gateway.take();
        for service in self.merged_gateways(services, requests, compiled, gateway::is_mesh_gateway)
        {
            let id = service.id.as_str();
            let registered = services.get(id);
            let registered = registered.map_or(&service, |local| &local.service);
            let before = self.active_plan(id);
            let now = self.clock.monotonic();
            self.inputs.catalog.take_unconfirmed();
            let names = requests.server_names.names(id, now);
            let mut output = self.mesh_gateways.compile(&MeshGatewayInputs {
                service: &service,
                names: (!requests.claims.needs_plan(id)).then_some(&names),
                before: before.as_deref(),
                catalog: &self.inputs,
                node: &catalog_data.node,
                now,
            });
            self.add_routed_exports(&service, &mut output.plan, &mut output.problems);
            let listener = output.plan.passthrough.as_ref();
            for route in listener.into_iter().flat_map(|listener| &listener.routes) {
                let is_unroutable = route.endpoints.is_empty() && route.routed.is_none();
                let names = &requests.server_names;
                names.set_result(id, &route.server_name, is_unroutable);
            }
            compiled.snapshot.index = compiled.snapshot.index.max(output.index);
            self.add_gateway(
                registered,
                before,
                output.plan,
                output.problems,
                catalog_data,
                compiled,
            );
        }
        if self.routing_gateway != was_routing {
            // Trigger another reconciliation to request the routing gateway's certificate.
            requests.changed.notify_one();
        }
    }

    /// Adds a certificate and upstreams to the plan of a mesh gateway that routes requests from peers.
    fn add_routed_exports(
        &mut self,
        gateway: &v1::Service,
        plan: &mut ServicePlan,
        problems: &mut Vec<ProxyProblem>,
    ) {
        let Some(routes) = plan
            .passthrough
            .as_mut()
            .map(|listener| &mut listener.routes)
        else {
            return;
        };
        let routed = routes.iter().filter(|route| route.routed.is_some());
        let services: BTreeSet<String> =
            routed.map(|route| route.destination.to_string()).collect();
        if services.is_empty() {
            return;
        }
        self.routing_gateway = Some(gateway.name.clone());
        let (leaf, refusal) = self
            .leaf_follower
            .leaf_plan(ServiceName::parse(ROUTING_GATEWAY));
        plan.leaf = leaf.or_else(|| self.active_plan(&gateway.id)?.leaf.clone());
        problems.extend(refusal.clone().map(|problem| ProxyProblem {
            detail: format!(
                "to route the requests of peers, the gateway's token needs service:write for \
                 {ROUTING_GATEWAY}: {}",
                problem.detail
            ),
            ..problem
        }));
        let service = self.inputs.routing_gateway(gateway, &services);
        let Ok(registration) = ProxyRegistration::from_service(&service) else {
            return;
        };
        let read = [(service, registration)];
        let catalog_data = self.inputs.read_catalog(&read, &BTreeMap::new());
        let known = ProxyInputs {
            service: &read[0].0,
            registration: &read[0].1,
            leaf: None,
            intentions: self.inputs.intentions(&gateway.name),
            rates: None,
            chains: &catalog_data.chains,
            endpoints: &catalog_data.endpoints,
        };
        let (sidecar, found) = proxy::plan(known, &catalog_data.node);
        problems.extend(
            found
                .into_iter()
                .filter(|problem| problem.reason != "proxy.endpoints_unknown"),
        );
        plan.log = sidecar.log;
        plan.tracing = sidecar.tracing;
        // Keep only targets in this datacenter, because only their proxies trust the caller identity that the gateway
        // forwards.
        let is_here = |name: &str| {
            MeshServerName::parse(name)
                .is_some_and(|name| !name.is_external && name.place == catalog_data.node.datacenter)
        };
        let has_leaf = plan.leaf.is_some();
        routes.retain(|route| {
            let Some(routed) = &route.routed else {
                return true;
            };
            let upstream = sidecar
                .upstreams
                .iter()
                .find(|upstream| upstream.name == route.destination);
            if let Some(mut upstream) = upstream.filter(|_| has_leaf).cloned() {
                upstream.name = routed.upstream.clone();
                for branch in &mut upstream.branches {
                    branch
                        .targets
                        .retain(|target| target.peer.is_none() && is_here(&target.server_name));
                }
                plan.upstreams.push(upstream);
                return true;
            }
            // Omit the route while the certificate or upstream is pending, so that callers wait. Keep it if the
            // certificate request failed.
            refusal.is_some()
        });
    }

    /// Returns the plan of the proxy `id` from the last applied snapshot.
    pub(super) fn active_plan(&self, id: &str) -> Option<Arc<ServicePlan>> {
        let (previous, _) = self.applied.as_ref()?;
        previous.plans().find(|plan| plan.id == id).cloned()
    }

    /// Adds a gateway's plan and problems to the snapshot. `before` is the currently active plan.
    pub(super) fn add_gateway(
        &mut self,
        registered: &v1::Service,
        before: Option<Arc<ServicePlan>>,
        plan: ServicePlan,
        mut problems: Vec<ProxyProblem>,
        catalog_data: &CatalogInputs,
        compiled: &mut CompiledMesh,
    ) {
        let id = &registered.id;
        let is_unconfirmed =
            self.inputs.catalog.take_unconfirmed() || catalog_data.is_trust_unconfirmed;
        let datacenter = &self.inputs.config.datacenter;
        problems.extend(settings::registration_problems(registered, datacenter));
        let mut plan = match before.clone().filter(|before| **before == plan) {
            Some(same) => same,
            None => Arc::new(plan),
        };
        if let Some(previous) = before.filter(|_| self.keeps_inherited(registered, is_unconfirmed))
        {
            plan = inherited_plan(&previous, &plan);
            problems.clear();
        }
        if !problems.is_empty() {
            compiled.problems.insert(id.clone(), problems);
        }
        if !compiled.external_proxies.contains_key(id) {
            compiled.gateway_ids.insert(id.clone());
        }
        compiled.add_plans(id, vec![plan], !is_unconfirmed);
    }
}

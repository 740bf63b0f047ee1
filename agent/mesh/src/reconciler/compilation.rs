//! Compiles the snapshot of all proxies on this node from the local registrations and the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_catalog::exported_routes::ROUTING_GATEWAY;
use weft_catalog::mesh::CONNECT_PROXY;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_local::LocalService;
use weft_proto::v1;
use weft_proxy::plan::ServicePlan;

use super::MeshReconciler;
use super::inheritance::inherited_plan;
use super::sidecar::RegisteredSidecar;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::compile::settings;
use crate::gateway;
use crate::inputs::pod_addresses::CallerPlace;
use crate::inputs::port_names::{PortNames, close_waiting_ports};
use crate::problem::ProxyProblem;
use crate::state::ProxyRequests;

impl MeshReconciler {
    /// Compiles a new snapshot. Returns `None` if the current snapshot is up to date and has no faults.
    pub(super) fn compile_if_changed(
        &mut self,
        registered: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
    ) -> Option<CompiledMesh> {
        let proxies: BTreeMap<&str, &v1::Service> = registered
            .iter()
            .filter(|(_, local)| local.service.kind == CONNECT_PROXY)
            .map(|(id, local)| (id.as_str(), &local.service))
            .collect();
        let has_gateway = registered
            .values()
            .any(|local| gateway::is_served_gateway(&local.service.kind));
        let mut compiled = if proxies.is_empty() && !has_gateway {
            self.leaf_follower.follow_services(&BTreeMap::new());
            CompiledMesh::default()
        } else {
            self.compile(proxies, registered, requests)
        };
        compiled.leaves_expire_at = self.leaf_expiry_times(compiled.plans());
        requests.token_keys.stop_unused();
        self.inputs.instances.evict_unused();
        let topics = self.inputs.catalog.take_topics();
        self.topics_changed = topics != self.topics;
        self.topics = topics;
        let before = self.applied.as_ref();
        let same = match before {
            None => compiled == CompiledMesh::default(),
            // Reapply the snapshot after a fault, because the cause may have been resolved.
            Some((previous, faults)) => faults.is_empty() && *previous == compiled,
        };
        (!same).then_some(compiled)
    }

    fn compile(
        &mut self,
        mut proxies: BTreeMap<&str, &v1::Service>,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
    ) -> CompiledMesh {
        let mut compiled = CompiledMesh::default();
        compiled.snapshot.taps = requests.taps.lock().clone();
        self.inputs.pods.follow(&self.local.pods());
        self.inputs.port_names = PortNames::of(services);
        let (registrations, unconfirmed) =
            self.read_registrations(&mut proxies, requests, &mut compiled);
        let proxies = &proxies;
        let has_entry = |kind: &str| gateway::entry_kind(kind).is_some();
        let gateways = self.merged_gateways(services, requests, &mut compiled, has_entry);
        let terminating = self.terminating_gateways(services, requests, &mut compiled);
        let names = registrations
            .iter()
            .map(|(_, registration)| registration.destination_name.clone());
        let names = names.chain(gateways.iter().map(|gateway| gateway.name.clone()));
        let linked = terminating.iter().flat_map(|gateway| {
            let links = gateway.links.iter().flatten();
            links.map(move |link| (link.name.clone(), gateway.service.name.clone()))
        });
        // Local proxies are added last, so that a service with its own proxy uses the token of its own registration.
        let routing = self
            .routing_gateway
            .clone()
            .map(|name| (ROUTING_GATEWAY.to_owned(), name));
        let followed = linked
            .chain(routing)
            .chain(names.map(|name| (name.clone(), name)));
        self.leaf_follower.follow_services(&followed.collect());
        let catalog_data = self.inputs.read_catalog(&registrations, proxies);
        compiled.snapshot.index = catalog_data.index;
        compiled.snapshot.trust = catalog_data.trust.clone();
        let before = self
            .applied
            .as_ref()
            .map(|(previous, _)| previous.snapshot.clone());
        let before = before.unwrap_or_default();
        if catalog_data.is_trust_unconfirmed && !self.inherited.is_empty() {
            compiled.snapshot.trust = before.trust.clone().or(compiled.snapshot.trust);
        }
        let is_older = catalog_data.is_trust_unconfirmed && !self.inherited.is_empty();
        let egress = catalog_data.egress.clone().filter(|_| !is_older);
        // Keep the previous egress policy until the current policy has been loaded.
        compiled.snapshot.egress = egress.or_else(|| {
            let has_transparent = registrations.iter().any(|(_, proxy)| proxy.is_transparent);
            before.egress.clone().filter(|_| has_transparent)
        });
        compiled.snapshot.egress = compiled
            .snapshot
            .egress
            .take()
            .map(|plan| self.inputs.pods.with_mesh_addresses(plan));
        for (service, registration) in &registrations {
            let registered = proxies.get(service.id.as_str()).copied().unwrap_or(service);
            // If the optional `destination_id` is not set, find the application by service name.
            let by_name = || {
                let of_service = |local: &&Arc<LocalService>| {
                    registration.destination_id.is_empty()
                        && local.service.name == registration.destination_name
                };
                services.values().find(of_service)
            };
            let application = services.get(&registration.destination_id);
            let application = application.or_else(by_name);
            let ports = application.map_or(&[][..], |local| &local.service.ports);
            let sidecar = RegisteredSidecar {
                service,
                registration,
                ports,
            };
            let (mut plan, mut problems) =
                self.plan(sidecar, &catalog_data, &mut compiled.snapshot.index);
            let datacenter = &self.inputs.config.datacenter;
            problems.extend(settings::registration_problems(registered, datacenter));
            let upstreams = registration.upstreams.iter();
            let is_unconfirmed = self.inputs.catalog.take_unconfirmed()
                || catalog_data.is_trust_unconfirmed
                || unconfirmed.contains(&service.id)
                || upstreams
                    .map(|upstream| upstream.name.to_ascii_lowercase())
                    .any(|name| catalog_data.unconfirmed_upstreams.contains(&name));
            let previous = before
                .services
                .iter()
                .find(|previous| previous.id == service.id);
            if let Some(previous) =
                previous.filter(|_| self.keeps_inherited(registered, is_unconfirmed))
            {
                plan = inherited_plan(previous, &plan);
                compiled.snapshot.index = compiled.snapshot.index.max(before.index);
                problems.clear();
            }
            if !problems.is_empty() {
                compiled.problems.insert(service.id.clone(), problems);
            }
            compiled.add_plans(&service.id, vec![plan], !is_unconfirmed);
        }
        self.keep_previous_plans(proxies, &mut compiled);
        close_waiting_ports(&mut compiled.snapshot.services, &self.local.pods().services);
        self.compile_mesh_gateways(services, requests, &catalog_data, &mut compiled);
        for gateway in &gateways {
            let registered = services.get(&gateway.id).map(|local| &local.service);
            let registered = registered.unwrap_or(gateway);
            self.compile_gateway(registered, gateway, proxies, &catalog_data, &mut compiled);
        }
        for gateway in &terminating {
            let registered = services.get(&gateway.service.id);
            let registered = registered.map_or(&gateway.service, |local| &local.service);
            self.compile_terminating(registered, gateway, &catalog_data, &mut compiled);
        }
        compiled.snapshot.gateway_pods = self.gateway_pods(services, &terminating, &compiled);
        self.trust_peers(&catalog_data, &mut compiled);
        self.add_envoy_problems(&mut compiled);
        compiled
    }

    /// Returns the registrations that need a plan, merged with config entries, and the IDs of the registrations that
    /// depend on unconfirmed data. Removes externally configured proxies from `proxies`.
    fn read_registrations(
        &self,
        proxies: &mut BTreeMap<&str, &v1::Service>,
        requests: &ProxyRequests,
        compiled: &mut CompiledMesh,
    ) -> (Vec<(v1::Service, ProxyRegistration)>, BTreeSet<String>) {
        let mut registrations = Vec::new();
        let mut unconfirmed = BTreeSet::new();
        let pods = self.local.pods();
        proxies.retain(|id, service| {
            self.inputs.catalog.take_unconfirmed();
            let merged = self.inputs.with_requested_upstreams(
                service,
                (!requests.claims.needs_all_addresses(id)).then_some(&*requests.virtual_addresses),
                match pods.services.contains_key(*id) {
                    true => CallerPlace::Pod,
                    false
                        if self
                            .local
                            .registration(id)
                            .is_some_and(|local| local.container.is_some()) =>
                    {
                        CallerPlace::Container
                    }
                    false => CallerPlace::Host,
                },
            );
            let is_unconfirmed = self.inputs.catalog.take_unconfirmed();
            match ProxyRegistration::from_service(&merged) {
                Ok(registration) => {
                    let default = self.inputs.config.builtin_proxy;
                    let external =
                        requests
                            .claims
                            .external_proxy(service, &registration.config, default);
                    if let Some(external) = external {
                        let has_plan = external.needs_plan();
                        let other = (registration.destination_name.clone(), external);
                        compiled.external_proxies.insert((*id).to_owned(), other);
                        if !has_plan {
                            return false;
                        }
                    }
                    if is_unconfirmed {
                        unconfirmed.insert((*id).to_owned());
                    }
                    registrations.push((merged, registration));
                }
                Err(why) => {
                    let problem = ProxyProblem::new("proxy.registration", why.to_string());
                    compiled.problems.insert((*id).to_owned(), vec![problem]);
                }
            }
            true
        });
        (registrations, unconfirmed)
    }

    /// Keeps the previous plan for each proxy that could not be compiled in this reconciliation.
    fn keep_previous_plans(
        &self,
        proxies: &BTreeMap<&str, &v1::Service>,
        compiled: &mut CompiledMesh,
    ) {
        for id in proxies.keys() {
            let has_new_plan = compiled.snapshot.services.iter().any(|plan| plan.id == *id);
            let before = self.applied.as_ref();
            let before = before
                .and_then(|(previous, _)| previous.snapshot.services.iter().find(|p| p.id == *id));
            let is_external = compiled.external_proxies.contains_key(*id);
            if let (false, false, Some(plan)) = (has_new_plan, is_external, before) {
                compiled.snapshot.services.push(plan.clone());
            }
        }
    }

    fn leaf_expiry_times<'a>(
        &self,
        plans: impl Iterator<Item = &'a Arc<ServicePlan>>,
    ) -> BTreeMap<String, i64> {
        let expiry_times = plans.filter_map(|plan| {
            let leaf = self.leaf_follower.latest(&plan.name)?.ok()?;
            Some((plan.id.clone(), leaf.not_after))
        });
        expiry_times.collect()
    }
}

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
        let mut made = if proxies.is_empty() && !has_gateway {
            self.leaf_follower.follow_services(&BTreeMap::new());
            CompiledMesh::default()
        } else {
            self.compile(proxies, registered, requests)
        };
        made.leaves_expire_at = self.leaf_expiry_times(made.plans());
        requests.token_keys.end_round();
        self.inputs.instances.end_round();
        let topics = self.inputs.catalog.take_topics();
        self.topics_changed = topics != self.topics;
        self.topics = topics;
        let before = self.applied.as_ref();
        let same = match before {
            None => made == CompiledMesh::default(),
            // Reapply the snapshot after a fault, because the cause may have been resolved.
            Some((was, faults)) => faults.is_empty() && *was == made,
        };
        (!same).then_some(made)
    }

    fn compile(
        &mut self,
        mut proxies: BTreeMap<&str, &v1::Service>,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
    ) -> CompiledMesh {
        let mut made = CompiledMesh::default();
        made.snapshot.taps = requests.taps.lock().clone();
        self.inputs.pods.follow(&self.local.pods());
        self.inputs.port_names = PortNames::of(services);
        let (read, unconfirmed) = self.read_registrations(&mut proxies, requests, &mut made);
        let proxies = &proxies;
        let has_entry = |kind: &str| gateway::entry_kind(kind).is_some();
        let gateways = self.merged_gateways(services, requests, &mut made, has_entry);
        let terminating = self.terminating_gateways(services, requests, &mut made);
        let names = read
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
        let seen = self.inputs.read_catalog(&read, proxies);
        made.snapshot.index = seen.index;
        made.snapshot.trust = seen.trust.clone();
        let before = self.applied.as_ref().map(|(was, _)| was.snapshot.clone());
        let before = before.unwrap_or_default();
        if seen.is_trust_unconfirmed && !self.inherited.is_empty() {
            made.snapshot.trust = before.trust.clone().or(made.snapshot.trust);
        }
        let is_older = seen.is_trust_unconfirmed && !self.inherited.is_empty();
        let egress = seen.egress.clone().filter(|_| !is_older);
        // Keep the previous egress policy until the current policy has been loaded.
        made.snapshot.egress = egress.or_else(|| {
            let has_transparent = read.iter().any(|(_, proxy)| proxy.is_transparent);
            before.egress.clone().filter(|_| has_transparent)
        });
        made.snapshot.egress = made
            .snapshot
            .egress
            .take()
            .map(|plan| self.inputs.pods.with_mesh_addresses(plan));
        for (service, registration) in &read {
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
            let (mut plan, mut problems) = self.plan(sidecar, &seen, &mut made.snapshot.index);
            let datacenter = &self.inputs.config.datacenter;
            problems.extend(settings::registration_problems(registered, datacenter));
            let upstreams = registration.upstreams.iter();
            let is_unconfirmed = self.inputs.catalog.take_unconfirmed()
                || seen.is_trust_unconfirmed
                || unconfirmed.contains(&service.id)
                || upstreams
                    .map(|upstream| upstream.name.to_ascii_lowercase())
                    .any(|name| seen.unconfirmed_upstreams.contains(&name));
            let was = before.services.iter().find(|was| was.id == service.id);
            if let Some(was) = was.filter(|_| self.keeps_inherited(registered, is_unconfirmed)) {
                plan = inherited_plan(was, &plan);
                made.snapshot.index = made.snapshot.index.max(before.index);
                problems.clear();
            }
            if !problems.is_empty() {
                made.problems.insert(service.id.clone(), problems);
            }
            made.add_plans(&service.id, vec![plan], !is_unconfirmed);
        }
        self.keep_previous_plans(proxies, &mut made);
        close_waiting_ports(&mut made.snapshot.services, &self.local.pods().services);
        self.compile_mesh_gateways(services, requests, &seen, &mut made);
        for gateway in &gateways {
            let registered = services.get(&gateway.id).map(|local| &local.service);
            let registered = registered.unwrap_or(gateway);
            self.compile_gateway(registered, gateway, proxies, &seen, &mut made);
        }
        for gateway in &terminating {
            let registered = services.get(&gateway.service.id);
            let registered = registered.map_or(&gateway.service, |local| &local.service);
            self.compile_terminating(registered, gateway, &seen, &mut made);
        }
        self.trust_peers(&seen, &mut made);
        self.add_envoy_problems(&mut made);
        made
    }

    /// Returns the registrations that need a plan, merged with config entries, and the IDs of the registrations that
    /// depend on unconfirmed data. Removes externally configured proxies from `proxies`.
    fn read_registrations(
        &self,
        proxies: &mut BTreeMap<&str, &v1::Service>,
        requests: &ProxyRequests,
        made: &mut CompiledMesh,
    ) -> (Vec<(v1::Service, ProxyRegistration)>, BTreeSet<String>) {
        let mut read = Vec::new();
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
                    let elsewhere =
                        requests
                            .claims
                            .external_proxy(service, &registration.config, default);
                    if let Some(elsewhere) = elsewhere {
                        let has_plan = elsewhere.needs_plan();
                        let other = (registration.destination_name.clone(), elsewhere);
                        made.external_proxies.insert((*id).to_owned(), other);
                        if !has_plan {
                            return false;
                        }
                    }
                    if is_unconfirmed {
                        unconfirmed.insert((*id).to_owned());
                    }
                    read.push((merged, registration));
                }
                Err(why) => {
                    let problem = ProxyProblem::new("proxy.registration", why.to_string());
                    made.problems.insert((*id).to_owned(), vec![problem]);
                }
            }
            true
        });
        (read, unconfirmed)
    }

    /// Keeps the previous plan for each proxy that could not be compiled in this reconciliation.
    fn keep_previous_plans(&self, proxies: &BTreeMap<&str, &v1::Service>, made: &mut CompiledMesh) {
        for id in proxies.keys() {
            let has_new_plan = made.snapshot.services.iter().any(|plan| plan.id == *id);
            let before = self.applied.as_ref();
            let before =
                before.and_then(|(was, _)| was.snapshot.services.iter().find(|p| p.id == *id));
            let is_external = made.external_proxies.contains_key(*id);
            if let (false, false, Some(plan)) = (has_new_plan, is_external, before) {
                made.snapshot.services.push(plan.clone());
            }
        }
    }

    fn leaf_expiry_times<'a>(
        &self,
        plans: impl Iterator<Item = &'a Arc<ServicePlan>>,
    ) -> BTreeMap<String, i64> {
        let held = plans.filter_map(|plan| {
            let leaf = self.leaf_follower.latest(&plan.name)?.ok()?;
            Some((plan.id.clone(), leaf.not_after))
        });
        held.collect()
    }
}

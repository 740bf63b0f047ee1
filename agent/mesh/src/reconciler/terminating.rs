//! Reconciles this node's terminating gateways.
//!
//! Each linked service gets a sidecar plan that forwards to instances outside the mesh instead of a local application.
//! The gateway itself has no plan. The instances are resolved by [`crate::gateway`].

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use weft_catalog::config_entry::gateway::LinkedService;
use weft_catalog::config_entry::resolver::ServiceResolver;
use weft_catalog::config_entry::{ConfigEntryBody, Kind};
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_local::LocalService;
use weft_proto::v1;
use weft_proxy::balance::BalancingPolicy;
use weft_proxy::config::{PlaintextPolicy, TcpOrUnixAddress};
use weft_proxy::http::route::{HashedPart, RequestHashPolicy};
use weft_proxy::plan::ServicePlan;
use weft_proxy::plan::external::ExternalServicePlan;

use super::MeshReconciler;
use super::inheritance::inherited_plan;
use super::sidecar::RegisteredSidecar;
use crate::chain::resolver::{hashed, policy};
use crate::compile::compiled_mesh::{CompiledMesh, RunningTerminatingGateway};
use crate::compile::settings;
use crate::gateway::{self, LinkInputs, TerminatingGateway, TerminatingGatewayCompiler};
use crate::inputs::reader::CatalogInputs;
use crate::problem::{ProblemSeverity, ProxyProblem};
use crate::state::ProxyRequests;

/// Placeholder application address. Connections to it always fail.
const NO_APPLICATION: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// Inputs shared by all services that are linked to one terminating gateway.
#[derive(Clone, Copy)]
struct LinkContext<'a> {
    /// The gateway's registration before merging config entries.
    registered: &'a v1::Service,
    gateway: &'a TerminatingGateway,
    /// The gateway's active plans.
    active: &'a [Arc<ServicePlan>],
}

impl MeshReconciler {
    /// Returns the terminating gateways that this agent runs, with their linked services.
    pub(super) fn terminating_gateways(
        &self,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
        compiled: &mut CompiledMesh,
    ) -> Vec<TerminatingGateway> {
        let merged = self.merged_gateways(services, requests, compiled, gateway::is_terminating);
        let gateways = merged.into_iter().map(|service| {
            let mut problems = Vec::new();
            let bind = self.inputs.config.bind;
            TerminatingGateway {
                ports: gateway::terminating_ports(&service, bind, &mut problems),
                links: TerminatingGatewayCompiler::links(
                    &self.inputs,
                    &service.name,
                    &mut problems,
                ),
                problems,
                service,
            }
        });
        gateways.collect()
    }

    /// Compiles the plans of a gateway's linked services and adds them to the snapshot. `registered` is the gateway's
    /// registration before merging config entries.
    pub(super) fn compile_terminating(
        &mut self,
        registered: &v1::Service,
        gateway: &TerminatingGateway,
        catalog_data: &CatalogInputs,
        compiled: &mut CompiledMesh,
    ) {
        let id = gateway.service.id.as_str();
        let before = self
            .applied
            .iter()
            .flat_map(|(previous, _)| previous.plans());
        let before = before.filter(|plan| plan.registration() == id && plan.id != id);
        let before: Vec<Arc<ServicePlan>> = before.cloned().collect();
        self.inputs.catalog.take_unconfirmed();
        let mut problems = gateway.problems.clone();
        let mut unknown = BTreeSet::new();
        let mut plans = Vec::new();
        match &gateway.links {
            None => {
                unknown.insert("the services that the gateway is linked to".to_owned());
                plans.clone_from(&before);
            }
            Some(links) => {
                let context = LinkContext {
                    registered,
                    gateway,
                    active: &before,
                };
                for link in links {
                    let index = &mut compiled.snapshot.index;
                    plans.extend(self.linked_plans(
                        context,
                        link,
                        catalog_data,
                        index,
                        &mut unknown,
                        &mut problems,
                    ));
                }
            }
        }
        let is_unconfirmed =
            self.inputs.catalog.take_unconfirmed() || catalog_data.is_trust_unconfirmed;
        if !before.is_empty() && self.keeps_inherited(registered, is_unconfirmed) {
            let kept = before.iter().map(|previous| {
                let now = plans.iter().find(|now| now.id == previous.id);
                now.map_or_else(|| previous.clone(), |now| inherited_plan(previous, now))
            });
            plans = kept.collect();
            problems.clear();
        }
        let datacenter = &self.inputs.config.datacenter;
        problems.extend(settings::registration_problems(registered, datacenter));
        let now = self.clock.monotonic();
        problems.extend(self.terminating.note_unknown(id, unknown, now));
        problems.sort();
        problems.dedup();
        if !problems.is_empty() {
            compiled.problems.insert(id.to_owned(), problems);
        }
        let running = RunningTerminatingGateway {
            name: gateway.service.name.clone(),
            ports: if plans.is_empty() {
                Vec::new()
            } else {
                gateway.ports.clone()
            },
        };
        if !compiled.external_proxies.contains_key(id) {
            compiled.terminating.insert(id.to_owned(), running);
        }
        compiled.add_plans(id, plans, !is_unconfirmed);
    }

    /// Returns the plans of a linked service: one plan for all instances, and one per subset. Returns no plans if the
    /// gateway currently cannot serve the service.
    fn linked_plans(
        &self,
        context: LinkContext<'_>,
        link: &LinkedService,
        catalog_data: &CatalogInputs,
        index: &mut u64,
        unknown: &mut BTreeSet<String>,
        problems: &mut Vec<ProxyProblem>,
    ) -> Vec<Arc<ServicePlan>> {
        let LinkContext {
            registered,
            gateway,
            active,
        } = context;
        let active = active
            .iter()
            .filter(|previous| previous.name.eq_ignore_ascii_case(&link.name));
        let active: Vec<_> = active.cloned().collect();
        let plan = self.sidecar_plan(
            registered,
            link,
            active.first(),
            catalog_data,
            index,
            problems,
        );
        let Some((_, resolver)) = self.inputs.entry(Kind::ServiceResolver, &link.name) else {
            unknown.insert(format!("the service-resolver of {}", link.name));
            return active;
        };
        let Some(plan) = plan else { return Vec::new() };
        let resolver = match resolver.as_deref().map(|entry| &entry.body) {
            Some(ConfigEntryBody::Resolver(resolver)) => Some(&**resolver),
            _ => None,
        };
        let (policy, hash) = gateway_policy(&link.name, resolver, problems);
        let subsets = resolver.into_iter().flat_map(|resolver| &resolver.subsets);
        let subsets = subsets.map(|(name, subset)| Some((name.as_str(), subset)));
        let plans = [None].into_iter().chain(subsets).filter_map(|subset| {
            let name = subset.map_or("", |(name, _)| name);
            let previous = active.iter().find(|previous| {
                external(previous).is_some_and(|previous| previous.subset == name)
            });
            let mut plan = plan.clone();
            let inbound = plan.inbound.as_mut()?;
            let known = LinkInputs {
                gateway,
                link,
                is_http: inbound.http.is_some(),
                subset,
                policy,
                hash: &hash,
                before: previous.and_then(|previous| external(previous)),
            };
            let external =
                self.terminating
                    .external_plan(&self.inputs, &known, unknown, problems)?;
            inbound.bind = *external.ports.first()?;
            inbound.external = Some(external);
            inbound.connect_timeout =
                gateway::connect_timeout(&gateway.service).unwrap_or(inbound.connect_timeout);
            if !name.is_empty() {
                plan.id = format!("{}/{name}", plan.id);
            }
            let same = previous.filter(|previous| ***previous == plan).cloned();
            Some(same.unwrap_or_else(|| Arc::new(plan)))
        });
        plans.collect()
    }

    /// Compiles a sidecar plan for a linked service, without a local application. `previous` is one of the service's active
    /// plans.
    fn sidecar_plan(
        &self,
        registered: &v1::Service,
        link: &LinkedService,
        previous: Option<&Arc<ServicePlan>>,
        catalog_data: &CatalogInputs,
        index: &mut u64,
        problems: &mut Vec<ProxyProblem>,
    ) -> Option<ServicePlan> {
        let service = self.inputs.linked_service(registered, &link.name);
        let registration = ProxyRegistration::from_service(&service);
        let registration = registration
            .map_err(|why| {
                let what = format!("{}: {why}", link.name);
                problems.push(ProxyProblem::new("proxy.registration", what));
            })
            .ok()?;
        // The only upstreams of a linked service are its authorization services.
        let own = (!registration.upstreams.is_empty()).then(|| {
            self.inputs
                .read_catalog(&[(service.clone(), registration.clone())], &BTreeMap::new())
        });
        let sidecar = RegisteredSidecar {
            service: &service,
            registration: &registration,
            ports: &[],
        };
        let (mut plan, found) =
            self.compile_sidecar(sidecar, own.as_ref().unwrap_or(catalog_data), index);
        problems.extend(found);
        // After an agent restart, keep using the previous certificate until the agent has obtained a new certificate.
        let leaf = plan.leaf.take();
        let leaf = leaf.or_else(|| previous.and_then(|previous| previous.leaf.clone()));
        // Omit the plan if there is no certificate. It would be reported as a fault and block anything waiting for the
        // proxies to converge.
        plan.leaf = Some(leaf?);
        let inbound = plan.inbound.as_mut()?;
        inbound.application = TcpOrUnixAddress::Tcp(NO_APPLICATION);
        inbound.plaintext = PlaintextPolicy::NotCaptured;
        if let Some(http) = &mut inbound.http {
            // Do not leak the caller's identity outside the mesh.
            http.hides_caller = true;
        }
        plan.captured = None;
        plan.exposed.clear();
        Some(plan)
    }
}

fn external(plan: &ServicePlan) -> Option<&ExternalServicePlan> {
    plan.inbound.as_ref()?.external.as_ref()
}

/// Returns the load balancing policy and hash policies that a gateway uses for a linked service.
fn gateway_policy(
    service: &str,
    resolver: Option<&ServiceResolver>,
    problems: &mut Vec<ProxyProblem>,
) -> (BalancingPolicy, Vec<RequestHashPolicy>) {
    let Some(balancer) = resolver.and_then(|resolver| resolver.load_balancer.as_ref()) else {
        return Default::default();
    };
    let mut hash: Vec<_> = balancer.hash_policies.iter().map(hashed).collect();
    for on in &mut hash {
        // The caller's proxy already generates the cookie, and a second cookie from the gateway would overwrite it.
        if let HashedPart::Cookie { name, made } = &mut on.part
            && made.take().is_some()
        {
            let what = format!(
                "{service}: the request that receives the cookie {name} may reach a different instance than later requests"
            );
            problems.push(ProxyProblem {
                severity: ProblemSeverity::Warning,
                ..ProxyProblem::new("egress.hash", what)
            });
        }
    }
    (policy(balancer).unwrap_or_default(), hash)
}

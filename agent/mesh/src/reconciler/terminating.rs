//! The terminating gateways of this node in a reconciliation.
//!
//! Owns: the plan of each linked service, which is that of a sidecar with instances outside the mesh in place of an
//! application. The gateway itself has none.
//! Never: finds the instances ([`crate::gateway`] does).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use weft_catalog::config_entry::gateway::LinkedService;
use weft_catalog::mesh::registration::ProxyRegistration;
use weft_local::LocalService;
use weft_proto::v1;
use weft_proxy::config::{PlaintextPolicy, TcpOrUnixAddress};
use weft_proxy::plan::ServicePlan;

use super::{MeshReconciler, inherited_plan};
use crate::compile::compiled_mesh::{CompiledMesh, RunningTerminatingGateway};
use crate::compile::settings;
use crate::gateway::{self, LinkInputs, TerminatingGateway, TerminatingGatewayCompiler};
use crate::inputs::reader::CatalogInputs;
use crate::problem::ProxyProblem;
use crate::state::ProxyRequests;

/// In place of an application: connections to it fail.
const NO_APPLICATION: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

impl MeshReconciler {
    /// The terminating gateways that this agent runs, with the services that they are linked to.
    pub(super) fn terminating_gateways(
        &self,
        services: &BTreeMap<String, Arc<LocalService>>,
        requests: &ProxyRequests,
        made: &mut CompiledMesh,
    ) -> Vec<TerminatingGateway> {
        let merged = self.merged_gateways(services, requests, made, gateway::is_terminating);
        let gateways = merged.into_iter().map(|service| {
            let (mut problems, bind) = (Vec::new(), self.inputs.config.bind);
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

    /// Compiles the plans of a gateway's services and adds them to the snapshot. `registered`: the gateway's registration
    /// without the settings of config entries.
    pub(super) fn compile_terminating(
        &mut self,
        (registered, gateway): (&v1::Service, &TerminatingGateway),
        seen: &CatalogInputs,
        made: &mut CompiledMesh,
    ) {
        let id = gateway.service.id.as_str();
        let before = self
            .applied
            .iter()
            .flat_map(|(was, _)| &was.snapshot.services);
        let before = before.filter(|plan| plan.registration() == id && plan.id != id);
        let before: Vec<Arc<ServicePlan>> = before.cloned().collect();
        self.inputs.catalog.take_unconfirmed();
        let mut problems = gateway.problems.clone();
        let (mut unknown, mut plans) = (BTreeSet::new(), Vec::new());
        match &gateway.links {
            None => {
                unknown.insert("the services that the gateway is linked to".to_owned());
                plans.clone_from(&before);
            }
            Some(links) => {
                for link in links {
                    let mut was = before.iter();
                    let was = was.find(|was| was.name.eq_ignore_ascii_case(&link.name));
                    let known = (registered, gateway, link, was);
                    let index = &mut made.snapshot.index;
                    plans.extend(self.linked_plan(known, seen, index, &mut unknown, &mut problems));
                }
            }
        }
        let is_doubtful = self.inputs.catalog.take_unconfirmed() || seen.is_trust_unconfirmed;
        if !before.is_empty() && self.keeps_inherited(registered, is_doubtful) {
            let kept = before.iter().map(|was| {
                let now = plans.iter().find(|now| now.id == was.id);
                now.map_or_else(|| was.clone(), |now| inherited_plan(was, now))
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
            made.problems.insert(id.to_owned(), problems);
        }
        let running = RunningTerminatingGateway {
            name: gateway.service.name.clone(),
            ports: match plans.is_empty() {
                true => Vec::new(),
                false => gateway.ports.clone(),
            },
        };
        made.terminating.insert(id.to_owned(), running);
        made.snapshot.services.extend(plans);
    }

    /// The plan of a linked service; `None`: the gateway cannot serve it now. `was`: the one in force.
    fn linked_plan(
        &self,
        (registered, gateway, link, was): (
            &v1::Service,
            &TerminatingGateway,
            &LinkedService,
            Option<&Arc<ServicePlan>>,
        ),
        seen: &CatalogInputs,
        index: &mut u64,
        unknown: &mut BTreeSet<String>,
        problems: &mut Vec<ProxyProblem>,
    ) -> Option<Arc<ServicePlan>> {
        let service = self.inputs.linked_service(registered, &link.name);
        let registration = ProxyRegistration::from_service(&service);
        let registration = registration
            .map_err(|why| {
                let what = format!("{}: {why}", link.name);
                problems.push(ProxyProblem::new("proxy.registration", what));
            })
            .ok()?;
        let (plan, found) = self.plan((&service, &registration, &[]), seen, index);
        problems.extend(found);
        let mut plan = ServicePlan::clone(&plan);
        // After a restart of the agent, the certificate in use is valid until the agent has one again.
        let leaf = plan.leaf.take();
        let leaf = leaf.or_else(|| was.and_then(|was| was.leaf.clone()));
        // A plan without one would be a fault, for which others wait.
        plan.leaf = Some(leaf?);
        let inbound = plan.inbound.as_mut()?;
        let before = was.and_then(|was| was.inbound.as_ref()?.external.as_ref());
        let known = LinkInputs {
            gateway,
            link,
            is_http: inbound.http.is_some(),
            before,
        };
        let external = self
            .terminating
            .external_plan(&self.inputs, &known, unknown, problems)?;
        inbound.bind = *external.ports.first()?;
        inbound.application = TcpOrUnixAddress::Tcp(NO_APPLICATION);
        inbound.plaintext = PlaintextPolicy::NotCaptured;
        if let Some(http) = &mut inbound.http {
            // The identity of the caller stays in the mesh.
            http.hides_caller = true;
        }
        inbound.external = Some(external);
        plan.captured = None;
        let same = was.filter(|was| ***was == plan).cloned();
        Some(same.unwrap_or_else(|| Arc::new(plan)))
    }
}

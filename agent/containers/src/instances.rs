//! Decides what each running container becomes: which registrations, and whether it is captured or closed.
//!
//! Owns: addresses and ports of instances, and the former addresses of services.
//! Never: does any IO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_capture::CaptureRules;
use weft_config::definition::{
    CheckKind, ContainerNetwork, ContainerOrigin, ContainerProject, PROJECT_META,
    ServiceDefinition, UnknownKeys,
};
use weft_proto::service_name::{ServiceName, key_in};
use weft_proto::v1;

use crate::container::{Container, RunningContainer};
use crate::declarations::{ContainerEntries, DeclarationResults, HostDeclarations, NameClaim};
use crate::labels::{self, LabelledService};
use crate::placement::{Placement, Placements};
use crate::registrator;

/// An instance turns critical if the engine has said nothing about it for this long.
const HEALTH_TTL: &str = "1m";
const CHECK_INTERVAL: &str = "2s";
/// Maximum number of former addresses that are remembered.
const FORMER_ADDRESSES_MAX: usize = 1_024;

/// What a running container becomes.
#[derive(Debug, Default)]
pub(crate) struct PlannedContainer {
    pub(crate) instances: Vec<ServiceDefinition>,
    pub(crate) asks_for_mesh: bool,
    /// `None`: it is closed if it asks for the mesh.
    pub(crate) capture: Option<CaptureRules>,
    /// Why it has no instance.
    pub(crate) refusal: Option<String>,
    /// What does not work, although it has one.
    pub(crate) warnings: Vec<String>,
}

/// Key of the check that has the health from the engine.
pub(crate) fn health_check_id(instance: &v1::Service) -> String {
    key_in(
        &instance.namespace,
        &format!("container:{}", instance.short_id()),
    )
}

/// Key of the check of a port that the image does not expose.
pub(crate) fn port_check_id(instance: &v1::Service) -> String {
    format!("{}:port", health_check_id(instance))
}

/// The running containers, oldest first.
pub(crate) type PlannedContainers<'a> =
    Vec<(&'a Container, &'a RunningContainer, PlannedContainer)>;

/// A container with the services that its labels ask for.
struct LabelledContainer<'a> {
    container: &'a Container,
    /// In the form of a namespace; empty: none.
    project: String,
    services: Result<Vec<LabelledService>, String>,
}

impl LabelledContainer<'_> {
    /// The service that needs a placement. Only weft's labels ask for one, and they declare a single service.
    fn claim(&self) -> Option<ServiceName<'_>> {
        let service = self.services.iter().flatten().next()?;
        (!service.is_shared && !self.project.is_empty())
            .then(|| ServiceName::new(&self.project, &service.name))
    }
}

pub(crate) struct InstancePlanner {
    helper: PathBuf,
    mirrors_projects: bool,
    /// The key and the project of the service of the mesh that an address has last belonged to. Programs such as nginx look a name up only once.
    services_by_address: BTreeMap<IpAddr, (String, Option<String>)>,
    /// Where an earlier agent has registered containers, by their id.
    inherited: BTreeMap<String, Placement>,
}

impl InstancePlanner {
    /// `registered`: the instances that an earlier agent has made of containers.
    pub(crate) fn new<'a>(
        helper: PathBuf,
        mirrors_projects: bool,
        registered: impl IntoIterator<Item = (&'a v1::Service, &'a ContainerOrigin)>,
    ) -> Self {
        let (mut services_by_address, mut inherited) = (BTreeMap::new(), BTreeMap::new());
        for (service, origin) in registered {
            let placement = match service.namespace.is_empty() {
                true => Placement::Default,
                false => Placement::Namespace,
            };
            inherited.insert(origin.id.clone(), placement);
            let project = service.meta.get(PROJECT_META).map(ToString::to_string);
            for address in origin.network.iter().flat_map(|network| &network.addresses) {
                services_by_address.insert(*address, (service.name.clone(), project.clone()));
            }
        }
        Self {
            helper,
            mirrors_projects,
            services_by_address,
            inherited,
        }
    }

    /// Plans the running containers by the `results` of earlier declarations, and returns the current ones. `token`: that of their
    /// registrations.
    pub(crate) fn plan<'a>(
        &mut self,
        containers: &'a [Container],
        results: &DeclarationResults,
        token: &str,
    ) -> (PlannedContainers<'a>, HostDeclarations) {
        let labelled = containers.iter().map(|container| LabelledContainer {
            container,
            project: container.project(),
            services: wanted_services(container),
        });
        let mut all: Vec<_> = labelled.collect();
        all.sort_by_key(|one| (one.container.created, &one.container.name));
        let host = self.declarations(&all);
        let running = all
            .iter()
            .filter_map(|one| Some((one, one.container.running.as_ref()?)));
        let mut taken = BTreeSet::new();
        for (one, state) in running.clone() {
            let in_mesh = one
                .services
                .iter()
                .flatten()
                .find(|service| service.mesh.is_some());
            let key = in_mesh.zip(self.namespace(one, &results.placements));
            let key = key.map(|(service, namespace)| key_in(namespace, &service.name));
            for address in &state.addresses {
                taken.insert(*address);
                match &key {
                    Some(key) => {
                        let owner = one.claim().map(|_| one.project.clone());
                        self.services_by_address
                            .insert(*address, (key.clone(), owner))
                    }
                    None => self.services_by_address.remove(address),
                };
            }
        }
        if self.services_by_address.len() > taken.len() + FORMER_ADDRESSES_MAX {
            self.services_by_address
                .retain(|address, _| taken.contains(address));
        }
        let planned = running.map(|(one, state)| {
            let services = one.services.as_ref().map_err(Clone::clone);
            let planned = services.and_then(|services| {
                let name = services.first().map_or("", |service| &service.name);
                let problems = results.problems.get(&key_in(&one.project, name));
                let problems = problems.cloned().unwrap_or_default();
                let Some(namespace) = self.namespace(one, &results.placements) else {
                    return waiting(services, state, problems);
                };
                let project = self.project(one, &host, &results.placements);
                let mut planned =
                    self.plan_one((one, state), (namespace, project), &taken, token)?;
                planned.warnings.extend(problems);
                Ok(planned)
            });
            let planned = planned.unwrap_or_else(|why| PlannedContainer {
                refusal: Some(why),
                ..PlannedContainer::default()
            });
            let asks_for_mesh = labels::asks_for_mesh(&one.container.labels);
            (
                one.container,
                state,
                PlannedContainer {
                    asks_for_mesh,
                    ..planned
                },
            )
        });
        (planned.collect(), host)
    }

    fn declarations(&self, all: &[LabelledContainer<'_>]) -> HostDeclarations {
        let mut host = HostDeclarations::default();
        for one in all {
            // Registrator's services have no project, and declare nothing.
            let first = one.services.iter().flatten().next();
            let Some(labelled) =
                first.filter(|service| service.mesh.is_some() || !service.is_shared)
            else {
                continue;
            };
            let service = key_in(&one.project, &labelled.name);
            let state = one.container.running.as_ref();
            let is_running = state.is_some_and(|state| check_network(labelled, state).is_ok());
            host.projects.insert(one.project.clone());
            if let Some((_, declared)) = labelled.mesh.as_ref().filter(|_| is_running) {
                host.entries.push(ContainerEntries {
                    service: service.clone(),
                    is_claimed: one.claim().is_some(),
                    declared: declared.clone(),
                });
            }
            if one.claim().is_some() {
                let inherited = self.inherited.get(&one.container.id).copied();
                host.claims.push(NameClaim {
                    service,
                    is_running,
                    inherited,
                });
            } else {
                host.shared.insert(service);
            }
        }
        host
    }

    /// The namespace of a container's services; `None`: not decided yet.
    fn namespace<'c>(
        &self,
        one: &'c LabelledContainer<'_>,
        placements: &Placements,
    ) -> Option<&'c str> {
        let Some(service) = one.claim() else {
            return Some("");
        };
        let inherited = self.inherited.get(&one.container.id).copied();
        match placements.get(service).or(inherited)? {
            Placement::Default => Some(""),
            Placement::Namespace => Some(&one.project),
            Placement::FormerlyNamespace => None,
        }
    }

    fn project(
        &self,
        one: &LabelledContainer<'_>,
        host: &HostDeclarations,
        placements: &Placements,
    ) -> Option<ContainerProject> {
        let claimed = host
            .claims
            .iter()
            .map(|claim| ServiceName::parse(&claim.service));
        // In `default`, a service of the project and one of a machine with its name are the same.
        let in_namespace = claimed.filter(|service| {
            service.is_in(&one.project)
                && (self.mirrors_projects || placements.get(*service) == Some(Placement::Namespace))
        });
        (!one.project.is_empty()).then(|| ContainerProject {
            name: one.project.clone(),
            namespace: one.project.clone(),
            services: in_namespace
                .map(|service| service.name().to_owned())
                .collect(),
            is_shared: one.claim().is_none(),
        })
    }

    fn plan_one(
        &self,
        (one, state): (&LabelledContainer<'_>, &RunningContainer),
        (namespace, project): (&str, Option<ContainerProject>),
        taken: &BTreeSet<IpAddr>,
        token: &str,
    ) -> Result<PlannedContainer, String> {
        let (container, services) = (one.container, one.services.as_ref()?);
        let owner = one.claim().map(ServiceName::namespace);
        let mut planned = PlannedContainer::default();
        for service in services {
            check_network(service, state)?;
            let suffix = service
                .port
                .filter(|_| services.len() > 1)
                .map(|port| format!("-{port}"))
                .unwrap_or_default();
            let id = service
                .id
                .clone()
                .unwrap_or_else(|| format!("docker-{}{suffix}", container.name));
            let mut body = registration(&id, service, state, token);
            if !namespace.is_empty() {
                body["Namespace"] = namespace.into();
            }
            if let Some(owner) = owner {
                body["Meta"][PROJECT_META] = owner.into();
            }
            let mut definition = ServiceDefinition::parse(&body, UnknownKeys::Ignore)
                .map_err(|why| why.to_string())?;
            let mut origin = ContainerOrigin {
                id: container.id.clone(),
                network: None,
            };
            if let (Some((rules, entries)), Some(namespace)) = (&service.mesh, &state.namespace) {
                let former = self
                    .services_by_address
                    .iter()
                    .filter(|(address, (key, of))| {
                        *key == definition.service.name
                            && of.as_deref().is_none_or(|of| Some(of) == owner)
                            && !taken.contains(address)
                    });
                let addresses = state
                    .addresses
                    .iter()
                    .chain(former.map(|(address, _)| address))
                    .copied()
                    .collect();
                origin.network = Some(ContainerNetwork {
                    helper: self.helper.clone(),
                    namespace: namespace.clone(),
                    resolver: state.resolver,
                    addresses,
                    project: project.clone(),
                    pod: None,
                });
                planned.capture = Some(capture_rules(rules, state));
                if definition.service.port == 0
                    && (entries.route.is_some()
                        || entries
                            .allowed
                            .as_ref()
                            .is_some_and(|callers| !callers.is_empty()))
                {
                    planned
                        .warnings
                        .push("it has callers, but no port: add expose or weft.port".to_owned());
                }
                let closed = state
                    .ports
                    .iter()
                    .filter(|(port, outer)| outer.is_some() && !rules.public_ports.contains(port));
                planned.warnings.extend(closed.map(|(port, _)| format!("its published port {port} refuses all callers, because they have no certificate: weft.public={port} opens it")));
            }
            definition.container = Some(Arc::new(origin));
            if let Some(sidecar) = &mut definition.sidecar {
                sidecar.container.clone_from(&definition.container);
                // Other machines have no route to the container: the proxy has a port of the host.
                sidecar.service.address.clear();
                sidecar.service.tagged_addresses.clear();
                sidecar.checks.retain(|check| {
                    definition.service.port != 0 || !matches!(check.kind, CheckKind::Tcp(_))
                });
            }
            planned.instances.push(definition);
        }
        Ok(planned)
    }
}

/// A container whose service is not placed yet. In the mesh it is held like one that waits for its proxy.
fn waiting(
    services: &[LabelledService],
    state: &RunningContainer,
    problems: Vec<String>,
) -> Result<PlannedContainer, String> {
    services
        .iter()
        .try_for_each(|service| check_network(service, state))?;
    let mesh = services.iter().find_map(|service| service.mesh.as_ref());
    match problems.into_iter().next() {
        Some(why) => Err(why),
        None => Ok(PlannedContainer {
            capture: mesh.map(|(rules, _)| capture_rules(rules, state)),
            ..PlannedContainer::default()
        }),
    }
}

fn capture_rules(labelled: &CaptureRules, state: &RunningContainer) -> CaptureRules {
    CaptureRules {
        resolver: state.resolver,
        ..labelled.clone()
    }
}

fn check_network(service: &LabelledService, state: &RunningContainer) -> Result<(), String> {
    match service.mesh.is_some() && (state.namespace.is_none() || state.addresses.is_empty()) {
        true => Err("the mesh needs a container with a network and an address of its own: remove its network_mode".to_owned()),
        false => Ok(()),
    }
}

fn wanted_services(container: &Container) -> Result<Vec<LabelledService>, String> {
    match (labels::parse(&container.labels)?, &container.running) {
        (Some(service), _) => Ok(vec![service]),
        (None, Some(state)) => registrator::parse(&container.labels, state),
        (None, None) => Ok(Vec::new()),
    }
}

/// The body that would register the instance by the API.
fn registration(
    id: &str,
    service: &LabelledService,
    state: &RunningContainer,
    token: &str,
) -> Value {
    let published = state
        .ports
        .iter()
        .find(|(_, outer)| outer.is_some())
        .map(|(port, _)| port);
    let own = service
        .port
        .or(published.or(state.ports.keys().next()).copied())
        .unwrap_or_default();
    let outer = state
        .ports
        .get(&own)
        .copied()
        .flatten()
        .filter(|outer| service.mesh.is_none() && !outer.ip().is_loopback());
    let address = match outer {
        Some(outer) => Some(outer.ip()).filter(|ip| !ip.is_unspecified()),
        None => state.addresses.first().copied(),
    };
    let port = outer.map_or(own, |outer| outer.port());
    let target = std::net::SocketAddr::new(address.unwrap_or([127, 0, 0, 1].into()), port);
    let interval = service.check_interval.as_deref().unwrap_or(CHECK_INTERVAL);
    let mut checks =
        vec![json!({"CheckID": format!("container:{id}"), "Name": "Container", "TTL": HEALTH_TTL})];
    if let Some(path) = &service.check_path {
        let url = format!("http://{target}/{}", path.trim_start_matches('/'));
        checks.push(json!({"CheckID": format!("container:{id}:http"), "Name": "HTTP", "HTTP": url, "Interval": interval}));
    }
    if service.checks_port || (service.port.is_some() && !state.ports.contains_key(&own)) {
        checks.push(json!({"CheckID": format!("container:{id}:port"), "Name": "Port", "TCP": target.to_string(), "Interval": interval}));
    }
    let address = address
        .map(|address| address.to_string())
        .unwrap_or_default();
    let mut body = json!({"ID": id, "Name": service.name, "Address": address, "Port": port, "Tags": service.tags, "Meta": service.meta, "Checks": checks, "Token": token});
    if service.mesh.is_some() {
        // Not its loopback address, whose callers programs such as PostgreSQL trust.
        body["Connect"] = json!({"SidecarService": {"Proxy": {"Mode": "transparent", "LocalServiceAddress": address, "Config": {"builtin_proxy": true}}}});
        let ports: BTreeSet<_> = state.ports.keys().chain([&own]).collect();
        if ports.len() > 1 {
            body["Port"] = 0.into();
            body["Ports"] = ports.into_iter().map(|port| json!({"Name": format!("port-{port}"), "Port": port, "Default": *port == own})).collect();
        }
    }
    body
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::labels::written;

    pub(crate) fn container(number: u8, labels: &str, ports: &[(u16, &str)]) -> Container {
        Container {
            id: format!("id{number}"),
            name: format!("c{number}"),
            created: number.into(),
            labels: written(labels),
            networks: BTreeSet::new(),
            running: Some(RunningContainer {
                namespace: Some(format!("/run/netns/{number}").into()),
                addresses: vec![[172, 18, 0, number].into()],
                ports: ports
                    .iter()
                    .map(|(port, outer)| (*port, outer.parse().ok()))
                    .collect(),
                ..RunningContainer::default()
            }),
        }
    }

    pub(crate) fn plan(
        planner: &mut InstancePlanner,
        containers: &[Container],
    ) -> Vec<PlannedContainer> {
        planner
            .plan(containers, &DeclarationResults::default(), "")
            .0
            .into_iter()
            .map(|(.., planned)| planned)
            .collect()
    }

    fn planner() -> InstancePlanner {
        InstancePlanner::new(PathBuf::new(), false, [])
    }

    #[test]
    fn an_instance_has_the_address_at_which_others_reach_it() {
        for (labels, ports, expected) in [
            ("", &[(80, ""), (443, "")][..], "172.18.0.2:80"),
            ("", &[(80, ""), (443, "0.0.0.0:8443")], ":8443"),
            ("", &[(80, "10.0.0.1:8080")], "10.0.0.1:8080"),
            ("", &[(80, "127.0.0.1:8080")], "172.18.0.2:80"),
            ("weft.port=9000", &[(80, "0.0.0.0:8080")], "172.18.0.2:9000"),
            (
                "weft.mesh=true",
                &[(80, "0.0.0.0:8080"), (81, "")],
                "172.18.0.2:80",
            ),
            ("weft.mesh=true", &[], "172.18.0.2:0"),
        ] {
            let planned = plan(
                &mut planner(),
                &[container(2, &format!("weft.service=web {labels}"), ports)],
            )
            .remove(0);
            assert_eq!(planned.refusal, None);
            let service = &planned.instances[0].service;
            assert_eq!(
                format!("{}:{}", service.address, service.port),
                expected,
                "{labels} {ports:?}"
            );
        }
    }

    #[test]
    fn a_container_of_a_project_is_held_until_its_service_is_placed() {
        let labels = "weft.service=db weft.mesh=true weft.port=1 com.docker.compose.project=shop";
        let containers = [container(2, labels, &[])];
        let waiting = plan(&mut planner(), &containers).remove(0);
        assert!(
            waiting.instances.is_empty() && waiting.capture.is_some() && waiting.refusal.is_none()
        );
        let mut results = DeclarationResults::default();
        results
            .placements
            .set(ServiceName::parse("shop/db"), Placement::Namespace);
        let (planned, _) = planner().plan(&containers, &results, "");
        let ServiceDefinition {
            service,
            checks,
            container,
            ..
        } = &planned[0].2.instances[0];
        assert_eq!(
            (&*service.id, &*service.name),
            ("shop/docker-c2", "shop/db")
        );
        assert_eq!(
            service
                .meta
                .get(PROJECT_META)
                .map(ToString::to_string)
                .unwrap(),
            "shop"
        );
        let ids: Vec<_> = checks.iter().map(|check| check.id.clone()).collect();
        assert_eq!(ids, [health_check_id(service), port_check_id(service)]);
        let project = container
            .as_ref()
            .unwrap()
            .network
            .clone()
            .unwrap()
            .project
            .unwrap();
        assert_eq!(project.services, ["db".to_owned()].into());
    }

    #[test]
    fn an_address_leads_to_its_former_service_until_another_container_has_it() {
        let db = |number| container(number, "weft.service=db weft.mesh=true", &[(5432, "")]);
        let addresses = |planned: Vec<PlannedContainer>| {
            planned[0].instances[0]
                .container
                .as_ref()
                .unwrap()
                .network
                .as_ref()
                .unwrap()
                .addresses
                .len()
        };
        let mut planner = planner();
        assert_eq!(addresses(plan(&mut planner, &[db(2), db(3)])), 1);
        assert_eq!(addresses(plan(&mut planner, &[db(2)])), 2);
        assert_eq!(
            addresses(plan(&mut planner, &[db(2), container(3, "", &[])])),
            1
        );
        assert_eq!(addresses(plan(&mut planner, &[db(2)])), 1);
    }
}

//! Decides what each running container becomes: which registrations, and whether it is captured or closed.
//!
//! Owns: addresses and ports of instances, which project a name belongs to, and the former addresses of services.
//! Never: does any IO.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_capture::CaptureRules;
use weft_config::definition::{
    CheckKind, ContainerNetwork, ContainerOrigin, ServiceDefinition, UnknownKeys,
};

use crate::container::{Container, RunningContainer};
use crate::labels::{self, DeclaredEntries, LabelledService};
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
    pub(crate) entries: Option<(String, DeclaredEntries)>,
    /// Why it has no instance.
    pub(crate) refusal: Option<String>,
    /// What does not work, although it has one.
    pub(crate) warnings: Vec<String>,
}

/// Id of the check that has the health from the engine.
pub(crate) fn health_check_id(instance: &str) -> String {
    format!("container:{instance}")
}

/// Id of the check of a port that the image does not expose.
pub(crate) fn port_check_id(instance: &str) -> String {
    format!("container:{instance}:port")
}

pub(crate) struct InstancePlanner {
    helper: PathBuf,
    /// The service of the mesh that an address has last belonged to. Programs such as nginx look a name up only once.
    services_by_address: BTreeMap<IpAddr, String>,
    /// The Compose project that a service name belongs to.
    owners: BTreeMap<String, String>,
    /// Ids of the containers that an earlier agent has registered. Their projects keep their names.
    inherited: BTreeSet<String>,
}

impl InstancePlanner {
    /// `known`: the addresses of the services that an earlier agent has registered.
    pub(crate) fn new(
        helper: PathBuf,
        known: BTreeMap<IpAddr, String>,
        inherited: BTreeSet<String>,
    ) -> Self {
        Self {
            helper,
            services_by_address: known,
            owners: BTreeMap::new(),
            inherited,
        }
    }

    /// Plans the running containers, oldest first. `token`: that of their registrations.
    pub(crate) fn plan<'a>(
        &mut self,
        containers: &'a [Container],
        token: &str,
    ) -> Vec<(&'a Container, &'a RunningContainer, PlannedContainer)> {
        let mut all: Vec<_> = containers
            .iter()
            .map(|container| (container, wanted_services(container)))
            .collect();
        all.sort_by_key(|(container, _)| (container.created, &container.name));
        self.choose_owners(&all);
        let mut running = Vec::new();
        for (container, wanted) in all {
            let Some(state) = &container.running else {
                continue;
            };
            let wanted = wanted.and_then(|services| self.admit(container, state, services));
            let in_mesh = wanted
                .iter()
                .flatten()
                .find(|service| service.mesh.is_some());
            for address in &state.addresses {
                match in_mesh {
                    Some(service) => self
                        .services_by_address
                        .insert(*address, service.name.clone()),
                    None => self.services_by_address.remove(address),
                };
            }
            running.push((container, state, wanted));
        }
        let taken: BTreeSet<_> = running
            .iter()
            .flat_map(|(_, state, _)| state.addresses.iter().copied())
            .collect();
        if self.services_by_address.len() > taken.len() + FORMER_ADDRESSES_MAX {
            self.services_by_address
                .retain(|address, _| taken.contains(address));
        }
        let planned = running.into_iter().map(|(container, state, wanted)| {
            let planned = wanted
                .and_then(|services| self.plan_one((container, state), &services, &taken, token));
            let planned = planned.unwrap_or_else(|why| PlannedContainer {
                refusal: Some(why),
                ..PlannedContainer::default()
            });
            (
                container,
                state,
                PlannedContainer {
                    asks_for_mesh: labels::asks_for_mesh(&container.labels),
                    ..planned
                },
            )
        });
        planned.collect()
    }

    /// A name stays with its project as long as that has a container for it, also a stopped one; then the oldest running one gets it.
    fn choose_owners(&mut self, all: &[(&Container, Result<Vec<LabelledService>, String>)]) {
        let claims = all.iter().flat_map(|(container, wanted)| {
            wanted
                .iter()
                .flatten()
                .map(move |service| (*container, service))
        });
        let mut claims: Vec<_> = claims
            .filter(|(container, service)| !service.is_shared && !container.project().is_empty())
            .collect();
        claims.sort_by_key(|(container, _)| !self.inherited.contains(&container.id));
        self.owners.retain(|name, project| {
            claims
                .iter()
                .any(|(container, service)| service.name == *name && container.project() == project)
        });
        for (container, service) in claims
            .into_iter()
            .filter(|(container, _)| container.running.is_some())
        {
            self.owners
                .entry(service.name.clone())
                .or_insert_with(|| container.project().to_owned());
        }
    }

    fn admit(
        &self,
        container: &Container,
        state: &RunningContainer,
        services: Vec<LabelledService>,
    ) -> Result<Vec<LabelledService>, String> {
        for service in &services {
            let project = container.project();
            if let Some(owner) = self
                .owners
                .get(&service.name)
                .filter(|owner| *owner != project && !project.is_empty() && !service.is_shared)
            {
                return Err(format!(
                    "the name {} belongs to the project {owner}: choose another weft.service, or set weft.shared=true",
                    service.name
                ));
            }
            if service.mesh.is_some() && (state.namespace.is_none() || state.addresses.is_empty()) {
                return Err("the mesh needs a container with a network and an address of its own: remove its network_mode".to_owned());
            }
        }
        Ok(services)
    }

    fn plan_one(
        &self,
        (container, state): (&Container, &RunningContainer),
        services: &[LabelledService],
        taken: &BTreeSet<IpAddr>,
        token: &str,
    ) -> Result<PlannedContainer, String> {
        let mut planned = PlannedContainer::default();
        for service in services {
            let suffix = service
                .port
                .filter(|_| services.len() > 1)
                .map(|port| format!("-{port}"))
                .unwrap_or_default();
            let id = service
                .id
                .clone()
                .unwrap_or_else(|| format!("docker-{}{suffix}", container.name));
            let mut definition = ServiceDefinition::parse(
                &registration(&id, service, state, token),
                UnknownKeys::Ignore,
            )
            .map_err(|why| why.to_string())?;
            let mut origin = ContainerOrigin {
                id: container.id.clone(),
                network: None,
            };
            if let (Some((rules, entries)), Some(namespace)) = (&service.mesh, &state.namespace) {
                let former = self
                    .services_by_address
                    .iter()
                    .filter(|(address, name)| **name == service.name && !taken.contains(address));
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
                    pod: None,
                });
                planned.capture = Some(CaptureRules {
                    resolver: state.resolver,
                    ..rules.clone()
                });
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
                planned.entries = Some((service.name.clone(), entries.clone()));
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
        vec![json!({"CheckID": health_check_id(id), "Name": "Container", "TTL": HEALTH_TTL})];
    if let Some(path) = &service.check_path {
        let url = format!("http://{target}/{}", path.trim_start_matches('/'));
        checks.push(json!({"CheckID": format!("container:{id}:http"), "Name": "HTTP", "HTTP": url, "Interval": interval}));
    }
    if service.checks_port || (service.port.is_some() && !state.ports.contains_key(&own)) {
        checks.push(json!({"CheckID": port_check_id(id), "Name": "Port", "TCP": target.to_string(), "Interval": interval}));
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
mod tests {
    use super::*;
    use crate::labels::written;

    fn container(number: u8, labels: &str, ports: &[(u16, &str)]) -> Container {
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

    fn plan(planner: &mut InstancePlanner, containers: &[Container]) -> Vec<PlannedContainer> {
        planner
            .plan(containers, "")
            .into_iter()
            .map(|(.., planned)| planned)
            .collect()
    }

    fn planner() -> InstancePlanner {
        InstancePlanner::new(PathBuf::new(), BTreeMap::new(), BTreeSet::new())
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
    fn a_name_stays_with_its_project_while_that_replaces_its_containers() {
        let of = |number, project: &str| {
            container(
                number,
                &format!("weft.service=db weft.mesh=true com.docker.compose.project={project}"),
                &[],
            )
        };
        let refused = |planned: Vec<PlannedContainer>| {
            planned
                .iter()
                .map(|one| one.asks_for_mesh && one.capture.is_none() && one.instances.is_empty())
                .collect::<Vec<_>>()
        };
        let mut planner = planner();
        assert_eq!(
            refused(plan(&mut planner, &[of(2, "shop"), of(3, "mail")])),
            [false, true]
        );
        assert_eq!(
            refused(plan(
                &mut planner,
                &[
                    Container {
                        running: None,
                        ..of(2, "shop")
                    },
                    of(3, "mail")
                ]
            )),
            [true]
        );
        assert_eq!(
            refused(plan(&mut planner, &[of(3, "mail"), of(4, "shop")])),
            [true, false]
        );
        assert_eq!(refused(plan(&mut planner, &[of(3, "mail")])), [false]);
        let mut restarted =
            InstancePlanner::new(PathBuf::new(), BTreeMap::new(), ["id4".to_owned()].into());
        assert_eq!(
            refused(plan(&mut restarted, &[of(3, "mail"), of(4, "shop")])),
            [true, false]
        );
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

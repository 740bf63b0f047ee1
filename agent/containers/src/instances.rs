//! Plans the registrations of each running container, and whether its traffic is captured or blocked.
//!
//! Determines each container's namespace, project and capture rules. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use weft_capture::{CaptureRules, HostPorts};
use weft_config::definition::{
    AddressOwner, ContainerNetwork, ContainerOrigin, ContainerProject, PROJECT_META,
    PUBLISHED_META, ServiceDefinition, UnknownKeys,
};
use weft_proto::service_name::{ServiceName, key_in};
use weft_proto::service_scope::{SCOPE_META, ServiceScope};
use weft_proto::v1;

use crate::container::{Container, NetworkMode, RunningContainer, published};
use crate::declarations::DeclarationResults;
use crate::former_addresses::AddressOwners;
use crate::host_declarations::{ContainerEntries, HostDeclarations, NameClaim};
use crate::labels::{self, DeclaredEntries, LabelledService};
use crate::placement::{Placement, Placements};
use crate::registration::{instance_id, registration};
use crate::{registrator, shared_network};

/// The planned registrations and network rules for a running container.
#[derive(Debug, Default)]
pub(crate) struct PlannedContainer {
    pub(crate) instances: Vec<ServiceDefinition>,
    pub(crate) requests_mesh: bool,
    /// Key of the service that the container is meant to belong to, even if the container cannot be registered.
    pub(crate) declared_service: String,
    /// The network namespace in which the container's rules are installed. It may belong to another container.
    pub(crate) namespace: Option<PathBuf>,
    /// Capture rules to install. If `None`, a container that requests the mesh has its traffic blocked.
    pub(crate) capture: Option<CaptureRules>,
    /// Reason why the container was not registered.
    pub(crate) refusal: Option<String>,
    /// Problems that do not prevent the container from being registered.
    pub(crate) warnings: Vec<String>,
}

/// The running containers, oldest first.
pub(crate) type PlannedContainers<'a> =
    Vec<(&'a Container, &'a RunningContainer, PlannedContainer)>;

/// The services of a project that have a container on this host, with their scopes.
type HostServices = BTreeMap<String, Option<ServiceScope>>;

/// Maximum number of ports in [`PUBLISHED_META`]. A published range could exceed the size limit of a metadata value.
const LISTED_PORTS_MAX: usize = 8;

/// A container and the services that its labels declare.
struct LabelledContainer<'a> {
    container: &'a Container,
    /// The Compose project as a namespace name, or empty if the container has no project.
    project: String,
    services: Result<Vec<LabelledService>, String>,
}

impl LabelledContainer<'_> {
    /// Returns the service that needs a placement, if any. Only `weft.*` labels require a placement, and they declare a
    /// single service.
    fn claim(&self) -> Option<ServiceName<'_>> {
        let service = self.services.iter().flatten().next()?;
        (!service.is_shared && !self.project.is_empty())
            .then(|| ServiceName::new(&self.project, &service.name))
    }

    /// Returns the key of the container's service in its project. Falls back to the Compose service if the labels are
    /// invalid.
    fn declared_service(&self) -> String {
        match self.services.iter().flatten().next() {
            Some(service) if service.is_shared => service.name.clone(),
            Some(service) => key_in(&self.project, &service.name),
            None => key_in(&self.project, self.container.compose_label("service")),
        }
    }
}

pub(crate) struct InstancePlanner {
    helper: PathBuf,
    mirrors_projects: bool,
    default_scope: Option<ServiceScope>,
    addresses: AddressOwners,
    /// Placements used by the previous agent process, by container ID.
    inherited: BTreeMap<String, Placement>,
}

impl InstancePlanner {
    /// Creates a planner. `registered` contains the container instances that a previous agent process registered.
    pub(crate) fn new<'a>(
        helper: PathBuf,
        mirrors_projects: bool,
        registered: impl IntoIterator<Item = (&'a v1::Service, &'a ContainerOrigin)>,
    ) -> Self {
        let mut addresses = AddressOwners::default();
        let mut inherited = BTreeMap::new();
        for (service, origin) in registered {
            let placement = if service.namespace.is_empty() {
                Placement::Default
            } else {
                Placement::Namespace
            };
            inherited.insert(origin.id.clone(), placement);
            let project = service.meta.get(PROJECT_META).map(ToString::to_string);
            let owner = AddressOwner {
                service: service.name.clone(),
                project,
                scope: origin.network.as_ref().and_then(|network| network.scope),
            };
            if let Some(network) = &origin.network {
                addresses.0.extend(network.former_addresses.clone());
                addresses.0.extend(
                    network
                        .addresses
                        .iter()
                        .map(|address| (*address, owner.clone())),
                );
            }
        }
        Self {
            helper,
            mirrors_projects,
            default_scope: None,
            addresses,
            inherited,
        }
    }

    /// Sets the scope of the projects' services that have no `weft.scope` label.
    pub(crate) fn with_default_scope(mut self, scope: Option<ServiceScope>) -> Self {
        self.default_scope = scope;
        // The previous agent process may have recorded the addresses of stopped containers without the setting.
        for owner in self
            .addresses
            .0
            .values_mut()
            .filter(|owner| owner.project.is_some())
        {
            owner.scope = owner.scope.or(scope);
        }
        self
    }

    /// Returns the scope of a container's service. The default scope does not apply to services without a project.
    fn scope(&self, one: &LabelledContainer<'_>) -> Option<ServiceScope> {
        match one.services.iter().flatten().next() {
            Some(service) => service.scope.or(one.claim().and(self.default_scope)),
            None => self.default_scope,
        }
    }

    /// Returns the names of each project's services on this host. If containers disagree about a scope, the newest
    /// container decides.
    fn host_services<'c>(
        &self,
        all: &'c [LabelledContainer<'_>],
    ) -> BTreeMap<&'c str, HostServices> {
        let mut projects = BTreeMap::<_, HostServices>::new();
        for one in all.iter().filter(|one| !one.container.is_one_off()) {
            let labelled = one
                .services
                .iter()
                .flatten()
                .map(|service| service.name.clone());
            let names =
                labelled.chain([one.container.compose_label("service").to_ascii_lowercase()]);
            let scope = self.scope(one);
            let services = projects.entry(one.project.as_str()).or_default();
            services.extend(names.map(|name| (name, scope)));
        }
        projects
    }

    /// Plans the running containers using the `results` of earlier declarations, and also returns the current
    /// declarations. `token` is the ACL token for the registrations.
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
        let host_services = self.host_services(&all);
        let running = all
            .iter()
            .filter_map(|one| Some((one, one.container.running.as_ref()?)));
        let owners = running
            .clone()
            .filter(|(_, state)| state.namespace.is_some());
        let owners: Vec<_> = owners
            .map(|(one, state)| (state, self.address_owner(one, &results.placements)))
            .collect();
        let mut former = self.addresses.update(&owners, &results.placements);
        let in_mesh = running
            .clone()
            .filter(|(one, _)| labels::requests_mesh(&one.container.labels));
        let mesh_addresses: Vec<_> = in_mesh
            .flat_map(|(_, state)| state.addresses.clone())
            .collect();
        let planned = running.map(|(one, state)| {
            let services = one.services.as_ref().map_err(Clone::clone);
            let planned = services.and_then(|services| {
                let name = services.first().map_or("", |service| &service.name);
                let problems = results.problems.get(&key_in(&one.project, name));
                let problems = problems.cloned().unwrap_or_default();
                let Some(namespace) = self.namespace(one, &results.placements) else {
                    return waiting(services, state, problems);
                };
                let project = self.project(
                    one,
                    &host,
                    &results.placements,
                    host_services.get(one.project.as_str()),
                );
                let mut planned =
                    self.plan_one(one, state, namespace, project, &mut former, token)?;
                planned.warnings.extend(problems);
                Ok(planned)
            });
            let mut planned = planned.unwrap_or_else(|why| PlannedContainer {
                refusal: Some(why),
                ..PlannedContainer::default()
            });
            planned.requests_mesh = labels::requests_mesh(&one.container.labels);
            planned.declared_service = one.declared_service();
            planned.namespace.clone_from(&state.namespace);
            if let Some(owner) = shared_network::owner_of(one.container, containers)
                .filter(|_| planned.requests_mesh)
            {
                planned.namespace = owner
                    .running
                    .as_ref()
                    .and_then(|state| state.namespace.clone());
                planned
                    .warnings
                    .extend(shared_network::problem(one.container, owner));
            }
            if let Some(rules) = &mut planned.capture
                && !(rules.excluded_ports.is_empty() && rules.excluded_networks.is_empty())
            {
                rules.mesh_addresses.extend(
                    mesh_addresses
                        .iter()
                        .filter(|address| state.is_neighbour(**address)),
                );
            }
            (one.container, state, planned)
        });
        (planned.collect(), host)
    }

    /// Returns the service that owns the container's addresses, or `None` if the container is not a mesh instance.
    fn address_owner(
        &self,
        one: &LabelledContainer<'_>,
        placements: &Placements,
    ) -> Option<AddressOwner> {
        let service = one
            .services
            .iter()
            .flatten()
            .find(|service| service.mesh.is_some() && !one.container.is_one_off())?;
        Some(AddressOwner {
            service: key_in(self.namespace(one, placements)?, &service.name),
            project: one.claim().map(|_| one.project.clone()),
            scope: self.scope(one),
        })
    }

    fn declarations(&self, all: &[LabelledContainer<'_>]) -> HostDeclarations {
        let mut host = HostDeclarations::default();
        for one in all {
            // Skip Registrator services, which have no project and declare no config entries.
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
            if keeps_project_audited(one, labelled, all) {
                host.audited.insert(one.project.clone());
            }
            if state.is_none() && !one.container.is_one_off() {
                host.stopped_scopes
                    .extend(self.scope(one).map(|scope| (service.clone(), scope)));
            }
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

    /// Returns the namespace of a container's services, or `None` if the placement is not decided yet.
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
        host_services: Option<&HostServices>,
    ) -> Option<ContainerProject> {
        let claimed = host
            .claims
            .iter()
            .map(|claim| ServiceName::parse(&claim.service));
        // List only services placed in the project's namespace. In `default`, a project's service is indistinguishable
        // from a machine's service of the same name.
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
            host_services: host_services.cloned().unwrap_or_default(),
            default_scope: self.default_scope,
        })
    }

    /// Plans a single container. The oldest mesh container in a subnet takes over all of the subnet's `former`
    /// addresses, so that a change rewrites only one registration.
    fn plan_one(
        &self,
        one: &LabelledContainer<'_>,
        state: &RunningContainer,
        namespace: &str,
        project: Option<ContainerProject>,
        former: &mut BTreeMap<IpAddr, AddressOwner>,
        token: &str,
    ) -> Result<PlannedContainer, String> {
        let container = one.container;
        let services = one.services.as_ref()?;
        let owner = one.claim().map(ServiceName::namespace);
        let mut planned = PlannedContainer::default();
        for service in services {
            check_network(service, state)?;
            planned.warnings.extend_from_slice(&service.warnings);
            let id = instance_id(container, service, services);
            let mut body = registration(&id, service, state, token);
            if !namespace.is_empty() {
                body["Namespace"] = namespace.into();
            }
            if let Some(owner) = owner {
                body["Meta"][PROJECT_META] = owner.into();
            }
            let scope = self.scope(one).filter(|_| service.mesh.is_some());
            if let Some(scope) = scope {
                body["Meta"][SCOPE_META] = scope.as_str().into();
            }
            let published_ports = service
                .mesh
                .as_ref()
                .map(|(rules, _)| closed_bindings(rules, state))
                .unwrap_or_default();
            if !published_ports.is_empty() {
                let ports: BTreeSet<_> = published_ports.keys().map(SocketAddr::port).collect();
                let ports = ports.iter().take(LISTED_PORTS_MAX).map(u16::to_string);
                body["Meta"][PUBLISHED_META] = Vec::from_iter(ports).join(",").into();
            }
            let mut definition = ServiceDefinition::parse(&body, UnknownKeys::Ignore)
                .map_err(|why| why.to_string())?;
            let mut origin = ContainerOrigin {
                id: container.id.clone(),
                network: None,
                is_one_off: container.is_one_off(),
            };
            if let (Some((rules, entries)), Some(namespace)) = (&service.mesh, &state.namespace) {
                origin.network = Some(ContainerNetwork {
                    helper: self.helper.clone(),
                    namespace: namespace.clone(),
                    resolver: state.resolver,
                    addresses: state.addresses.clone(),
                    subnets: state.subnets.clone(),
                    former_addresses: former
                        .extract_if(.., |address, _| state.is_neighbour(*address))
                        .collect(),
                    is_stopping: state.is_stopping,
                    compose_service: container.compose_label("service").to_ascii_lowercase(),
                    scope,
                    published_ports,
                    project: project.clone(),
                    pod: None,
                });
                planned.capture = Some(capture_rules(rules, state));
                planned.warnings.extend(port_warnings(
                    &definition.service,
                    service,
                    rules,
                    entries,
                    state,
                ));
            }
            definition.container = Some(Arc::new(origin));
            if let Some(sidecar) = &mut definition.sidecar {
                sidecar.container.clone_from(&definition.container);
                // Other hosts have no route to the container, so the proxy is advertised on a host port instead.
                sidecar.service.address.clear();
                sidecar.service.tagged_addresses.clear();
                if container.is_one_off() {
                    sidecar.checks.clear();
                    definition.checks.clear();
                }
            }
            planned.instances.push(definition);
        }
        Ok(planned)
    }
}

/// Returns `true` if the container has `weft.audit`, and is running or may be restarting. A stopped container is left
/// over from audit mode if it is a one-off container, or if the running containers of its project were all created later.
fn keeps_project_audited(
    one: &LabelledContainer<'_>,
    service: &LabelledService,
    all: &[LabelledContainer<'_>],
) -> bool {
    let container = one.container;
    let is_contemporary = |other: &LabelledContainer<'_>| {
        other.project == one.project
            && other.container.running.is_some()
            && labels::requests_mesh(&other.container.labels)
            && other.container.created <= container.created
    };
    service.mesh.iter().any(|(_, declared)| declared.is_audited)
        && (container.running.is_some()
            || (!container.is_one_off() && all.iter().any(is_contemporary)))
}

/// Plans a container whose service has no placement yet. A mesh container is held at the gate, as if it were waiting
/// for its proxy.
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
        host_ports: HostPorts {
            host: state.gateways.clone(),
            tcp: published(&state.ports, true).collect(),
            udp: published(&state.udp_ports, true).collect(),
        },
        ..labelled.clone()
    }
}

/// Returns the published TCP ports that containers can address, but that reject callers without an identity.
fn closed_bindings(rules: &CaptureRules, state: &RunningContainer) -> BTreeMap<SocketAddr, u16> {
    let mut bindings = state.bindings.clone();
    bindings.retain(|outer, port| !outer.ip().is_loopback() && !rules.public_ports.contains(port));
    bindings
}

fn port_warnings(
    instance: &v1::Service,
    service: &LabelledService,
    rules: &CaptureRules,
    entries: &DeclaredEntries,
    state: &RunningContainer,
) -> Vec<String> {
    let open: BTreeSet<_> = published(&state.ports, false)
        .chain(published(&state.udp_ports, false))
        .collect();
    let closed = open
        .into_iter()
        .filter(|port| !rules.public_ports.contains(port));
    let mut warnings: Vec<_> = closed
        .map(|port| {
            format!(
                "its published port {port} refuses callers outside the mesh and on other hosts: \
                 weft.public={port} opens it"
            )
        })
        .collect();
    if instance.port == 0 && (entries.route.is_some() || entries.protocol.is_some()) {
        warnings.push("its route or protocol has no port: add expose or weft.port".to_owned());
    }
    if instance.port == 0 && service.scope == Some(ServiceScope::Cluster) {
        warnings
            .push("weft.scope=cluster has no port to balance: add expose or weft.port".to_owned());
    }
    warnings
}

fn check_network(service: &LabelledService, state: &RunningContainer) -> Result<(), String> {
    if service.mesh.is_some() && (state.namespace.is_none() || state.addresses.is_empty()) {
        Err("the mesh needs a container with a network and an address of its own: remove its network_mode".to_owned())
    } else {
        Ok(())
    }
}

fn wanted_services(container: &Container) -> Result<Vec<LabelledService>, String> {
    // In the mesh, a container that shares another container's network is part of that container's service. One-off
    // containers are registered only in the mesh, where they need an identity.
    let has_none = if labels::requests_mesh(&container.labels) {
        matches!(container.network_mode, NetworkMode::Container(_))
    } else {
        container.is_one_off()
    };
    if has_none {
        return Ok(Vec::new());
    }
    match (labels::parse(&container.labels)?, &container.running) {
        (Some(service), _) => Ok(vec![service]),
        (None, Some(state)) => registrator::parse(&container.labels, state),
        (None, None) => Ok(Vec::new()),
    }
}

#[cfg(test)]
pub(crate) mod tests;

//! Reports container status through the `/v1/agent/containers` endpoint, a metric and the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};
use weft_api::agent::containers::{
    AgentContainersResponse, LabeledContainerEntry, ProjectContainerEntry,
};
use weft_proto::service_scope::ServiceScope;
use weft_proto::v1;

use crate::container::{Container, NetworkMode, RunningContainer, published};
use crate::instances::PlannedContainer;

const STATES: [&str; 6] = [
    "registered",
    "refused",
    "starting",
    "captured",
    "closed",
    "unprotected",
];
/// Maximum number of closed containers, and of stopped services, in a report to the servers.
const REPORTED_MAX: usize = 256;

/// A running container with weft's labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerStatus {
    pub id: String,
    pub name: String,
    pub services: Vec<String>,
    /// Key of the service that the labels declare, which may not be registered. Empty for a pod.
    pub declared_service: String,
    /// One of `STATES`.
    pub state: &'static str,
    pub problems: Vec<String>,
}

/// Builds the status of a container. Returns `None` if the container belongs to no Compose project.
pub(crate) fn project_container(
    container: &Container,
    state: &RunningContainer,
    planned: &PlannedContainer,
) -> Option<ProjectContainerEntry> {
    let project = Some(container.compose_label("project")).filter(|name| !name.is_empty())?;
    let mut labels = container.labels.clone();
    labels.retain(|name, _| name.starts_with("weft."));
    Some(ProjectContainerEntry {
        name: container.name.clone(),
        project: project.to_owned(),
        compose_service: container.compose_label("service").to_owned(),
        service: planned
            .instances
            .first()
            .map(|one| one.service.name.clone())
            .unwrap_or_default(),
        in_mesh: planned.requests_mesh,
        labels,
        published_ports: published(&state.ports, false)
            .chain(published(&state.udp_ports, false))
            .collect(),
        udp_ports: state.udp_ports.keys().copied().collect(),
        network_mode: match container.network_mode {
            NetworkMode::Own => "",
            NetworkMode::Host => "host",
            NetworkMode::Container(_) => "container",
        }
        .to_owned(),
    })
}

/// The container statuses last reported by the watcher. Clones share the same state.
#[derive(Clone, Default)]
pub struct ContainerStatuses {
    /// The per-container statuses, and the problems that affect the whole host.
    last: Arc<Mutex<(Vec<ContainerStatus>, Vec<String>)>>,
    projects: Arc<Mutex<Vec<ProjectContainerEntry>>>,
    stopped_scopes: Arc<Mutex<BTreeMap<String, ServiceScope>>>,
    counts: Family<[(&'static str, &'static str); 1], Gauge>,
}

impl ContainerStatuses {
    pub fn register_metrics(&self, registry: &mut Registry) {
        registry.register(
            "weft_containers",
            "Running containers with labels of weft, by state",
            self.counts.clone(),
        );
    }

    #[must_use]
    pub fn to_json(&self) -> Value {
        let (containers, problems) = &*self.last.lock();
        let containers = containers.iter().map(|container| LabeledContainerEntry {
            id: container.id.clone(),
            name: container.name.clone(),
            services: container.services.clone(),
            state: container.state.to_owned(),
            problems: container.problems.clone(),
        });
        let response = AgentContainersResponse {
            enabled: true,
            containers: containers.collect(),
            problems: problems.clone(),
            projects: Some(self.projects.lock().clone()),
        };
        json!(response)
    }

    /// Returns the containers that are closed because of a problem, up to a limit.
    #[must_use]
    pub fn closed(&self) -> Vec<v1::ClosedContainer> {
        let (containers, _) = &*self.last.lock();
        let closed = containers.iter().filter(|one| one.state == "closed");
        let closed = closed.filter_map(|one| {
            Some(v1::ClosedContainer {
                name: one.name.clone(),
                service: one
                    .services
                    .first()
                    .unwrap_or(&one.declared_service)
                    .clone(),
                problem: one.problems.first()?.clone(),
            })
        });
        closed.take(REPORTED_MAX).collect()
    }

    /// Returns the scope of each service that has a stopped container, by `PROJECT/NAME`, up to a limit.
    #[must_use]
    pub fn stopped_scopes(&self) -> Vec<(String, String)> {
        let scopes = self.stopped_scopes.lock();
        let scopes = scopes.iter().take(REPORTED_MAX);
        scopes
            .map(|(key, scope)| (key.clone(), scope.as_str().to_owned()))
            .collect()
    }

    pub(crate) fn set_stopped_scopes(&self, scopes: &BTreeMap<String, ServiceScope>) {
        self.stopped_scopes.lock().clone_from(scopes);
    }

    pub(crate) fn set_projects(&self, containers: Vec<ProjectContainerEntry>) {
        *self.projects.lock() = containers;
    }

    /// Replaces all statuses, and logs state changes and new problems.
    pub fn set(&self, containers: Vec<ContainerStatus>, problems: Vec<String>) {
        let mut last = self.last.lock();
        for problem in problems.iter().filter(|problem| !last.1.contains(problem)) {
            tracing::warn!(reason = "container.host", error = %problem, "containers cannot be followed or protected");
        }
        for container in &containers {
            let was = last.0.iter().find(|was| was.id == container.id);
            if was.is_none_or(|was| was.state != container.state) {
                tracing::info!(container.name = %container.name, container.state = container.state, "a container has changed its state");
            }
            for problem in container
                .problems
                .iter()
                .filter(|problem| was.is_none_or(|was| !was.problems.contains(problem)))
            {
                tracing::warn!(reason = "container.problem", container.name = %container.name, error = %problem, "the labels of a container are not fully applied");
            }
        }
        for state in STATES {
            let count = containers
                .iter()
                .filter(|container| container.state == state)
                .count();
            self.counts
                .get_or_create(&[("state", state)])
                .set(i64::try_from(count).unwrap_or(i64::MAX));
        }
        *last = (containers, problems);
    }
}

//! What the agent shows about its containers: the response of `/v1/agent/containers`, a metric, and the log.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use serde_json::{Value, json};

const STATES: [&str; 6] = [
    "registered",
    "refused",
    "starting",
    "captured",
    "closed",
    "unprotected",
];

/// A running container with weft's labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerStatus {
    pub id: String,
    pub name: String,
    pub services: Vec<String>,
    /// One of `STATES`.
    pub state: &'static str,
    pub problems: Vec<String>,
}

/// The containers as the watcher has last seen them. Clones share them.
#[derive(Clone, Default)]
pub struct ContainerStatuses {
    /// With what concerns all of them.
    last: Arc<Mutex<(Vec<ContainerStatus>, Vec<String>)>>,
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
        let containers: Vec<_> = containers.iter().map(|one| json!({"ID": one.id, "Name": one.name, "Services": one.services, "State": one.state, "Problems": one.problems})).collect();
        json!({"Enabled": true, "Containers": containers, "Problems": problems})
    }

    /// Replaces all, and logs what is new.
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
                tracing::warn!(reason = "container.problem", container.name = %container.name, error = %problem, "a container does not get what its labels ask for");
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

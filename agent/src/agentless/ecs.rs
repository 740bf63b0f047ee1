//! Turns the metadata of an ECS task into a health check of the sidecar's service.

use std::time::Duration;

use weft_config::definition::CheckStatus;
use weft_discovery::{DiscoveryContext, EcsContainer, EcsContainerStatus, EcsHealth, EcsTask};
use weft_local::LocalState;

/// ECS stops the application before the sidecar, so a stopping task must be noticed quickly.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The containers of a task that determine the service's health.
pub(super) struct WatchedContainers {
    /// Name of the sidecar's container.
    pub(super) own: String,
    /// If empty, all other containers with a health check are watched.
    pub(super) named: Vec<String>,
}

impl WatchedContainers {
    /// Updates the TTL check `check_id` from the task metadata. If the metadata is unavailable, the check keeps its
    /// status until the TTL expires. Never returns.
    pub(super) async fn report(
        &self,
        cloud: &DiscoveryContext,
        local: &LocalState,
        check_id: &str,
    ) {
        let mut is_failing = false;
        loop {
            match weft_discovery::ecs_task(cloud).await {
                Ok(task) => {
                    is_failing = false;
                    let problem = task.and_then(|task| self.problem(&task));
                    let (status, output) = match &problem {
                        Some(problem) => (CheckStatus::Critical, problem.as_str()),
                        None => (CheckStatus::Passing, "the task is healthy"),
                    };
                    // This cannot fail, because the check exists and is not saved.
                    let _ = local.update_ttl(check_id, status, output).await;
                }
                Err(error) if !std::mem::replace(&mut is_failing, true) => {
                    tracing::warn!(reason = "sidecar.ecs", %error, "cannot read the metadata of the ECS task; retrying");
                }
                Err(_) => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the reason that the task must not receive requests, if there is a reason.
    fn problem(&self, task: &EcsTask) -> Option<String> {
        if task.is_stopping {
            return Some("ECS is stopping the task".to_owned());
        }
        if self.named.is_empty() {
            let others = task.containers.iter().filter(|one| one.name != self.own);
            // An init container that has finished is normal.
            let running = others.filter(|one| one.exit_code != Some(0));
            return running
                .filter(|one| one.health.is_some())
                .find_map(container_problem);
        }
        self.named.iter().find_map(|name| {
            match task.containers.iter().find(|one| one.name == *name) {
                Some(container) => container_problem(container),
                None => Some(format!(
                    "the task has no container {name} (WEFT_SIDECAR_ECS_CONTAINERS)"
                )),
            }
        })
    }
}

fn container_problem(container: &EcsContainer) -> Option<String> {
    let problem = match (&container.status, &container.health) {
        (EcsContainerStatus::Pending, _) => "has not started",
        (EcsContainerStatus::Stopped, _) => "has stopped",
        (_, Some(EcsHealth::Unknown)) => "has not passed its health check yet",
        (_, Some(EcsHealth::Unhealthy)) => "is unhealthy",
        (_, Some(EcsHealth::Healthy) | None) => return None,
    };
    Some(format!("the container {} {problem}", container.name))
}

#[cfg(test)]
mod tests {
    use EcsContainerStatus::{Pending, Running, Stopped};
    use EcsHealth::{Healthy, Unhealthy, Unknown};

    use super::*;

    fn container(
        name: &str,
        status: EcsContainerStatus,
        health: Option<EcsHealth>,
    ) -> EcsContainer {
        EcsContainer {
            name: name.to_owned(),
            exit_code: matches!(status, Stopped).then_some(0),
            status,
            health,
            health_output: String::new(),
        }
    }

    #[test]
    fn watched_containers_determine_the_health() {
        for (named, status, health, is_stopping, expected) in [
            (None, Running, Some(Healthy), false, None),
            (
                None,
                Running,
                Some(Healthy),
                true,
                Some("ECS is stopping the task"),
            ),
            (
                None,
                Running,
                Some(Unhealthy),
                false,
                Some("app is unhealthy"),
            ),
            (None, Pending, None, false, None),
            (None, Stopped, Some(Unknown), false, None),
            (Some("app"), Running, None, false, None),
            (
                Some("app"),
                Pending,
                None,
                false,
                Some("app has not started"),
            ),
            (
                Some("app"),
                Stopped,
                Some(Healthy),
                false,
                Some("app has stopped"),
            ),
            (
                Some("ap"),
                Running,
                None,
                false,
                Some("has no container ap"),
            ),
        ] {
            let task = EcsTask {
                arn: String::new(),
                id: String::new(),
                cluster: String::new(),
                family: String::new(),
                revision: String::new(),
                availability_zone: None,
                address: None,
                is_stopping,
                containers: vec![
                    container("weft", Running, Some(Unknown)),
                    container("app", status, health),
                ],
            };
            let watched = WatchedContainers {
                own: "weft".to_owned(),
                named: named.map(str::to_owned).into_iter().collect(),
            };
            let problem = watched.problem(&task);
            assert_eq!(problem.is_some(), expected.is_some(), "{problem:?}");
            assert!(
                problem
                    .unwrap_or_default()
                    .contains(expected.unwrap_or_default())
            );
        }
    }
}

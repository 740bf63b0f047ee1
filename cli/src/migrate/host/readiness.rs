//! Waits until the catalog shows a host with the same services and health as before its migration.

use std::collections::BTreeMap;
use std::process::Child;
use std::time::Duration;

use weft_proto::migration::{AGENT_CHECK, MIRRORED_AGENT_CHECK};

use crate::client::AgentHttpClient;
use crate::failure::{CliExit, CliFailure, CliResult};
use crate::migrate::api::get;
use crate::migrate::nodes::{NodeRequest, send_all};
use crate::migrate::responses::{AgentDescription, ListedCheck, ListedService, ServicesOfNode};
use crate::migrate::state::UNDO_REASON;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct ExpectedNode {
    pub(super) name: String,
    pub(super) runs_weft: bool,
    /// True if the node is expected to appear as a mirror node in the other cluster's catalog.
    pub(super) is_mirror: bool,
    pub(super) services: Vec<String>,
    pub(super) checks: Vec<String>,
    /// Ids of the checks that must not be critical.
    pub(super) healthy: Vec<String>,
}

impl ExpectedNode {
    pub(super) fn of_consul(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Waits until the catalog shows the expected node. `started` is the agent process, if it is a child of this
    /// process. The agent is considered dead only once its exit status is available.
    pub(super) async fn wait(
        &self,
        agent: &AgentHttpClient,
        mut started: Option<Child>,
        timeout: Duration,
    ) -> CliResult {
        let mut lacking = "the agent does not respond".to_owned();
        let waiting = async {
            loop {
                match self.read_difference(agent).await {
                    Ok(None) => return Ok(()),
                    Ok(Some(why)) => lacking = why,
                    Err(why) => lacking = why.to_string(),
                }
                if let Some(status) = started.as_mut().and_then(|child| child.try_wait().ok()?) {
                    return Err(CliFailure::new(
                        CliExit::Negative,
                        format!("the agent has ended ({status})"),
                    ));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let result = tokio::time::timeout(timeout, waiting).await;
        result.unwrap_or_else(|_| {
            Err(CliFailure::new(
                CliExit::Timeout,
                format!("the host is not registered as before after {timeout:?}: {lacking}"),
            ))
        })
    }

    async fn read_difference(&self, agent: &AgentHttpClient) -> Result<Option<String>, CliFailure> {
        let description: AgentDescription = get(agent, AgentDescription::PATH, &[]).await?;
        if description.is_weft() != self.runs_weft {
            return Ok(Some(
                "the previous agent still responds; something has restarted that agent".to_owned(),
            ));
        }
        let checks: Vec<ListedCheck> =
            get(agent, &format!("/v1/health/node/{}", self.name), &[]).await?;
        if self.runs_weft && checks.iter().any(|check| check.notes == UNDO_REASON) {
            // An interrupted rollback left the node in maintenance mode, so disable maintenance mode.
            agent
                .put("/v1/agent/maintenance", &[("enable", "false")], "")
                .await?;
        }
        // Consul's agent just served a catalog read, so it has joined the cluster and can be marked alive.
        if !self.runs_weft && !checks.iter().any(|check| check.id == AGENT_CHECK) {
            send_all(agent, &[NodeRequest::mark_alive(&description.member)]).await?;
        }
        let listed: ServicesOfNode<ListedService> =
            get(agent, &format!("/v1/catalog/node/{}", self.name), &[]).await?;
        Ok(self.difference(&listed.services, &checks))
    }

    fn difference(
        &self,
        services: &BTreeMap<String, ListedService>,
        checks: &[ListedCheck],
    ) -> Option<String> {
        let find = |id: &str| checks.iter().find(|check| check.id == id);
        let agent_check = if self.is_mirror {
            MIRRORED_AGENT_CHECK
        } else {
            AGENT_CHECK
        };
        if find(agent_check).is_none_or(ListedCheck::is_critical) {
            return Some("the catalog has no live node with this name".to_owned());
        }
        let missing_service = self.services.iter().find(|id| !services.contains_key(*id));
        if let Some(id) = missing_service.or_else(|| {
            self.checks
                .iter()
                .chain(&self.healthy)
                .find(|id| find(id).is_none())
        }) {
            return Some(format!("{id} is not in the catalog"));
        }
        let failing = self
            .healthy
            .iter()
            .filter_map(|id| find(id))
            .find(|check| check.is_critical())?;
        Some(format!(
            "the check {} is critical: {:?}",
            failing.id, failing.output
        ))
    }
}

pub(super) async fn local_checks(
    agent: &AgentHttpClient,
) -> Result<BTreeMap<String, ListedCheck>, CliFailure> {
    get(agent, "/v1/agent/checks", &[]).await
}

/// Returns the IDs of the checks that must also be healthy under the new agent. TTL checks are excluded, because the
/// agent does not control their status.
pub(super) fn healthy_checks<'c>(checks: impl Iterator<Item = &'c ListedCheck>) -> Vec<String> {
    checks
        .filter(|check| !check.is_critical() && check.kind != "ttl")
        .map(|check| check.id.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;
    use crate::client::ClientArgs;

    #[test]
    fn host_is_ready_once_previously_healthy_checks_recover() {
        let expected = ExpectedNode {
            checks: vec!["down".into()],
            healthy: vec!["up".into()],
            ..ExpectedNode::of_consul("h1")
        };
        for (checks, difference) in [
            (
                "weft-migrate-agent=passing up=passing down=critical",
                "no live node",
            ),
            (
                "serfHealth=passing up=passing",
                "down is not in the catalog",
            ),
            (
                "serfHealth=passing up=critical down=critical",
                "up is critical",
            ),
            ("serfHealth=passing up=warning down=critical", "none"),
        ] {
            let pairs = checks.split(' ').filter_map(|pair| pair.split_once('='));
            let checks: Vec<_> = pairs
                .map(|(id, status)| ListedCheck {
                    id: id.into(),
                    status: status.into(),
                    ..ListedCheck::default()
                })
                .collect();
            let found = expected
                .difference(&BTreeMap::new(), &checks)
                .unwrap_or("none".into());
            assert!(found.contains(difference), "{found}");
        }
    }

    #[tokio::test]
    async fn wait_distinguishes_unresponsive_agent_from_exited_agent() {
        let directory = tempfile::tempdir().unwrap();
        let http_addr = Some(format!("unix://{}/none", directory.path().display()));
        let agent = AgentHttpClient::new(&ClientArgs {
            http_addr,
            ..ClientArgs::default()
        })
        .unwrap();
        for (program, timeout, expected) in [
            ("cat", 3 * POLL_INTERVAL, "not registered"),
            ("false", Duration::from_mins(1), "has ended"),
        ] {
            let child = Command::new(program).stdin(Stdio::piped()).spawn().ok();
            let why = ExpectedNode::of_consul("h1")
                .wait(&agent, child, timeout)
                .await
                .unwrap_err();
            assert!(why.to_string().contains(expected), "{why}");
        }
    }
}

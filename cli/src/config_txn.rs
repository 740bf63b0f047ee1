//! Several changes of config entries at once, by `/v1/txn/config`.

use http::{Method, StatusCode};
use serde_json::Value;

use super::client::{AgentHttpClient, AgentResponse};
use super::failure::{CliFailure, CliResult};
use super::output::field_text;
use super::proxy_wait::{ProxyRollout, ProxyWaitArgs};

/// What the operations would do.
pub(super) async fn plan(
    client: &AgentHttpClient,
    operations: &[Value],
) -> Result<Value, CliFailure> {
    send(client, operations, &[("dry-run", "")]).await?.json()
}

/// Writes all or none. Returns the response, and how far the proxies are.
pub(super) async fn write(
    client: &AgentHttpClient,
    operations: &[Value],
    wait: &ProxyWaitArgs,
) -> Result<(Value, Option<ProxyRollout>), CliFailure> {
    let answer = send(client, operations, &Vec::from_iter(wait.query())).await?;
    let outcome = wait.outcome(&answer)?;
    Ok((
        serde_json::from_str(&outcome.result).unwrap_or_default(),
        outcome.proxies,
    ))
}

async fn send(
    client: &AgentHttpClient,
    operations: &[Value],
    query: &[(&str, &str)],
) -> Result<AgentResponse, CliFailure> {
    let answer = client
        .without_namespace()
        .send(
            Method::PUT,
            "/v1/txn/config",
            query,
            Value::from(operations).to_string().into(),
        )
        .await?;
    check_status(&answer)?;
    Ok(answer)
}

fn check_status(answer: &AgentResponse) -> CliResult {
    match answer.status {
        StatusCode::OK => Ok(()),
        StatusCode::NOT_FOUND => Err(answer
            .failure_of_status()
            .hint("the agent and the servers need this version of weft")),
        _ => Err(answer.failure_of_status()),
    }
}

/// The action and the name of each entry that changes.
pub(super) struct EntryActions(Vec<(String, String)>);

impl EntryActions {
    pub(super) fn of(response: &Value) -> Self {
        let changes = response["Changes"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|change| change["Action"] != "none");
        Self(
            changes
                .map(|change| {
                    (
                        field_text(change, "Action"),
                        format!(
                            "{}/{}",
                            field_text(change, "Kind"),
                            field_text(change, "Name")
                        ),
                    )
                })
                .collect(),
        )
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn count(&self, action: &str) -> usize {
        self.0.iter().filter(|(known, _)| known == action).count()
    }

    pub(super) fn lines(&self) -> Vec<String> {
        self.0
            .iter()
            .map(|(action, name)| format!("{action} {name}"))
            .collect()
    }

    /// `2 created, 1 deleted`.
    pub(super) fn summary(&self) -> String {
        let counts = ["create", "update", "delete"].map(|action| (self.count(action), action));
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        counts
            .map(|(count, action)| format!("{count} {action}d"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

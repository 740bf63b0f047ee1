//! Applies multiple config entry changes atomically through `/v1/txn/config`.

use http::{Method, StatusCode};
use serde_json::Value;
use weft_api::config_entries::{ConfigChangeResponse, ConfigEntryChange};

use super::client::{AgentHttpClient, AgentResponse, decode};
use super::failure::{CliExit, CliFailure, CliResult};
use super::proxy_wait::{ProxyRollout, ProxyWaitArgs};

const CONCURRENT_WRITE: &str = "another client changed the same entries; nothing was written";

/// The response to a dry run.
pub(super) struct ConfigDryRun {
    /// Raw JSON response, used for structured output.
    pub(super) json: Value,
    pub(super) response: ConfigChangeResponse,
}

impl ConfigDryRun {
    pub(super) fn new(json: Value) -> Result<Self, CliFailure> {
        let response = decode(&json)?;
        Ok(Self { json, response })
    }
}

/// Performs a dry run of the operations and returns their effects.
pub(super) async fn plan(
    client: &AgentHttpClient,
    operations: &[Value],
) -> Result<ConfigDryRun, CliFailure> {
    ConfigDryRun::new(send(client, operations, &[("dry-run", "")]).await?.json()?)
}

/// Applies the operations atomically. Returns the response and the proxy rollout status.
pub(super) async fn write(
    client: &AgentHttpClient,
    operations: &[Value],
    wait: &ProxyWaitArgs,
) -> Result<(ConfigChangeResponse, Option<ProxyRollout>), CliFailure> {
    write_with(client, operations, wait, &[]).await
}

/// Like [`write()`], but with additional query parameters.
pub(super) async fn write_with(
    client: &AgentHttpClient,
    operations: &[Value],
    wait: &ProxyWaitArgs,
    query: &[(&str, &str)],
) -> Result<(ConfigChangeResponse, Option<ProxyRollout>), CliFailure> {
    let query = Vec::from_iter(query.iter().copied().chain(wait.query()));
    let response = send(client, operations, &query).await?;
    let outcome = wait.outcome(&response)?;
    let result = serde_json::from_str(&outcome.result).unwrap_or_default();
    Ok((decode(&result)?, outcome.proxies))
}

async fn send(
    client: &AgentHttpClient,
    operations: &[Value],
    query: &[(&str, &str)],
) -> Result<AgentResponse, CliFailure> {
    let response = client
        .without_namespace()
        .send(
            Method::PUT,
            "/v1/txn/config",
            query,
            Value::from(operations).to_string().into(),
        )
        .await?;
    check_status(&response)?;
    Ok(response)
}

fn check_status(response: &AgentResponse) -> CliResult {
    match response.status {
        StatusCode::OK => Ok(()),
        StatusCode::NOT_FOUND => Err(response
            .failure_of_status()
            .hint("the agent and the servers need this version of weft")),
        StatusCode::CONFLICT if response.reason_id() == Some("config.txn.changed") => {
            Err(CliFailure::new(CliExit::Conflict, CONCURRENT_WRITE).hint("try again"))
        }
        // Consul's API returns 500 for invalid entries. Reword the error so that it does not look like an agent
        // failure.
        StatusCode::INTERNAL_SERVER_ERROR if is_refusal(response) => Err(CliFailure::new(
            CliExit::Negative,
            format!("the servers rejected the change: {}", response.text()),
        )),
        _ => Err(response.failure_of_status()),
    }
}

/// Returns `true` if the transaction failed because an entry was modified concurrently.
pub(super) fn is_concurrent_write(failure: &CliFailure) -> bool {
    failure.message() == CONCURRENT_WRITE
}

/// The action and the name of each entry that changes.
pub(super) struct EntryActions(Vec<ConfigEntryChange>);

impl EntryActions {
    pub(super) fn of(response: &ConfigChangeResponse) -> Self {
        let changes = response.changes.iter().filter(|change| change.has_effect());
        Self(changes.cloned().collect())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn count(&self, action: &str) -> usize {
        self.0.iter().filter(|one| one.action == action).count()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &ConfigEntryChange> {
        self.0.iter()
    }

    /// Returns a summary such as `2 created, 1 deleted`.
    pub(super) fn summary(&self) -> String {
        let counts = ["create", "update", "delete"].map(|action| (self.count(action), action));
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        counts
            .map(|(count, action)| format!("{count} {action}d"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// Returns `true` if the response rejects the entry as invalid, as opposed to reporting a request or server error.
pub(super) fn is_refusal(response: &AgentResponse) -> bool {
    response.status != StatusCode::FORBIDDEN
        && response
            .reason_id()
            .is_some_and(|reason| reason.starts_with("config.") || reason == "namespace.unknown")
}

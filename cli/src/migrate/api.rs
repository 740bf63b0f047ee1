//! Helpers for sending requests with a timeout to either the Consul or the weft cluster.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use weft_catalog::acl::MANAGEMENT_POLICY;

use super::responses::{ListedKey, TokenSummary};
use crate::client::{AgentHttpClient, AgentResponse, QueryParameters};
use crate::failure::{CliExit, CliFailure};

/// Response timeout, including the wait time of a blocking query.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum number of items listed in a message to the operator.
const LISTED_MAX: usize = 50;
/// Substrings of the errors that Consul returns when a feature is disabled or not supported by its version. Most of
/// these errors use status 500.
const ABSENT_FEATURE_ERRORS: [&str; 4] = [
    "ACL support disabled",
    "Connect must be enabled",
    "peering must be enabled",
    "invalid config entry kind",
];

/// Sends a request with a timeout. If `body` is `null`, the request has no body.
pub(super) async fn send(
    client: &AgentHttpClient,
    method: Method,
    path: &str,
    query: QueryParameters<'_>,
    body: &Value,
) -> Result<AgentResponse, CliFailure> {
    let body = if body.is_null() {
        Bytes::new()
    } else {
        body.to_string().into()
    };
    send_bytes(client, method, path, query, body).await
}

pub(super) async fn send_bytes(
    client: &AgentHttpClient,
    method: Method,
    path: &str,
    query: QueryParameters<'_>,
    body: Bytes,
) -> Result<AgentResponse, CliFailure> {
    let response =
        tokio::time::timeout(RESPONSE_TIMEOUT, client.send(method, path, query, body)).await;
    let host = client.host().unwrap_or("the agent");
    response.map_err(|_| {
        CliFailure::new(
            CliExit::Timeout,
            format!("{host} did not respond to {path} within {RESPONSE_TIMEOUT:?}"),
        )
    })?
}

/// Returns `true` if a request failed because the feature is disabled or unsupported, which means that there is nothing
/// to migrate.
pub(super) fn is_feature_absent(response: &AgentResponse) -> bool {
    !response.status.is_success() && {
        let text = response.text();
        ABSENT_FEATURE_ERRORS
            .iter()
            .any(|error| text.contains(error))
    }
}

/// Deserializes a successful response. `null` yields the default value, because Consul sends `null` for some empty
/// lists.
pub(super) fn parse<T: DeserializeOwned + Default>(
    response: &AgentResponse,
) -> Result<T, CliFailure> {
    if response.status != StatusCode::OK {
        return Err(response.failure_of_status());
    }
    let content: Option<T> = serde_json::from_slice(&response.body).map_err(|why| {
        CliFailure::new(
            CliExit::Internal,
            format!("the agent's response cannot be read: {why}"),
        )
    })?;
    Ok(content.unwrap_or_default())
}

pub(super) async fn get<T: DeserializeOwned + Default>(
    client: &AgentHttpClient,
    path: &str,
    query: QueryParameters<'_>,
) -> Result<T, CliFailure> {
    Ok(get_with_index(client, path, query).await?.0)
}

pub(super) async fn get_with_index<T: DeserializeOwned + Default>(
    client: &AgentHttpClient,
    path: &str,
    query: QueryParameters<'_>,
) -> Result<(T, u64), CliFailure> {
    let response = send(client, Method::GET, path, query, &Value::Null).await?;
    let has_no_keys = response.status == StatusCode::NOT_FOUND
        && path.starts_with("/v1/kv/")
        && response.body.is_empty();
    let content = if has_no_keys {
        T::default()
    } else {
        parse(&response)?
    };
    Ok((content, index_of(&response)))
}

/// Sends a write request. Returns an error for any status other than 200.
pub(super) async fn write(
    client: &AgentHttpClient,
    method: Method,
    path: &str,
    query: QueryParameters<'_>,
    body: &Value,
) -> Result<AgentResponse, CliFailure> {
    let response = send(client, method, path, query, body).await?;
    if response.status != StatusCode::OK {
        return Err(response.failure_of_status());
    }
    Ok(response)
}

/// Sends a write request. Returns `Ok(Some(reason))` if the cluster rejects this particular write, and `Err` for
/// failures that would affect all requests.
pub(super) async fn change(
    client: &AgentHttpClient,
    method: Method,
    path: &str,
    query: QueryParameters<'_>,
    body: &Value,
) -> Result<Option<String>, CliFailure> {
    let is_deletion = method == Method::DELETE;
    let response = send(client, method, path, query, body).await?;
    let text = response.text();
    match response.status.as_u16() {
        200 => Ok(None),
        404 if is_deletion => Ok(None),
        400 | 404 | 409 | 413 | 500 if !text.contains("No cluster leader") => {
            Ok(Some(text.split_whitespace().collect::<Vec<_>>().join(" ")))
        }
        _ => Err(response.failure_of_status()),
    }
}

/// Returns the `X-Consul-Index` of a response, for use in the next blocking query.
pub(super) fn index_of(response: &AgentResponse) -> u64 {
    let index = response.headers.get("x-consul-index");
    index
        .and_then(|index| index.to_str().ok()?.parse().ok())
        .unwrap_or_default()
}

/// Checks the client's permissions, and returns `true` if the cluster has ACLs enabled. Fails if the token is not a
/// management token, because listings could then be incomplete.
pub(super) async fn require_management_token(
    client: &AgentHttpClient,
    cluster: &str,
) -> Result<bool, CliFailure> {
    let response = send(client, Method::GET, "/v1/acl/token/self", &[], &Value::Null)
        .await
        .map_err(|why| why.context(cluster))?;
    let denied = |why: String| {
        CliFailure::new(CliExit::Denied, format!("{cluster}: {why}"))
            .hint("the token needs the policy global-management")
    };
    match response.status {
        StatusCode::UNAUTHORIZED => Ok(false),
        StatusCode::OK
            if parse::<TokenSummary>(&response)?
                .policies
                .iter()
                .any(|policy| policy.id == MANAGEMENT_POLICY) =>
        {
            Ok(true)
        }
        StatusCode::OK => Err(denied("the token is not a management token".into())),
        StatusCode::FORBIDDEN => Err(denied(response.failure_of_status().to_string())),
        _ => Err(response.failure_of_status().context(cluster)),
    }
}

/// Fetches the client's token. Returns `None` if ACLs are disabled or the token does not exist.
pub(super) async fn own_token(
    client: &AgentHttpClient,
) -> Result<Option<TokenSummary>, CliFailure> {
    let response = send(client, Method::GET, "/v1/acl/token/self", &[], &Value::Null).await?;
    match response.status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Ok(None),
        _ => parse(&response),
    }
}

/// Fetches a KV key and parses its value as JSON.
pub(super) async fn json_key<T: DeserializeOwned>(
    client: &AgentHttpClient,
    name: &str,
) -> Result<Option<(ListedKey, T)>, CliFailure> {
    let mut keys: Vec<ListedKey> = get(client, &format!("/v1/kv/{name}"), &[]).await?;
    keys.pop()
        .map(|key| key.json().map(|content| (key, content)))
        .transpose()
}

/// Builds the error for a migration step that was aborted before making any changes.
pub(super) fn refusal(why: impl std::fmt::Display) -> CliFailure {
    CliFailure::new(CliExit::Negative, format!("{why}; nothing was changed"))
}

/// Returns an error if `obstacles` is not empty. The message lists the obstacles under the heading `what`.
pub(super) fn require_none(
    what: &str,
    obstacles: impl IntoIterator<Item = String>,
    hint: &str,
) -> Result<(), CliFailure> {
    let lines = shortened(obstacles.into_iter().collect());
    if lines.is_empty() {
        return Ok(());
    }
    Err(CliFailure::new(
        CliExit::Conflict,
        format!("{what}:\n  {}", lines.join("\n  ")),
    )
    .hint(hint))
}

pub(super) fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if let Some(more @ 1..) = lines.len().checked_sub(LISTED_MAX) {
        lines.truncate(LISTED_MAX);
        lines.push(format!("and {more} more"));
    }
    lines
}

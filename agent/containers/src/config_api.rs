//! Reads and writes config entries through the agent's HTTP API, and recognizes the entries generated from labels.

use http::{Method, StatusCode};
use serde_json::{Value, json};

use crate::api::{AgentHttpApi, lacks_namespaces};

/// Metadata key and value that mark a config entry as generated from labels.
pub(crate) const META_MARK: (&str, &str) = ("weft-applied-by", "container-labels");

pub(crate) async fn send(
    api: &dyn AgentHttpApi,
    service: &str,
    operations: Vec<Value>,
) -> Result<(), String> {
    if operations.is_empty() {
        return Ok(());
    }
    let body = Value::from(operations).to_string();
    match api.send(Method::PUT, "/v1/txn/config", body).await? {
        (status, _) if status.is_success() => {
            tracing::info!(
                service.name = service,
                "wrote the config entries that the labels of a container declare"
            );
            Ok(())
        }
        (status, body) => Err(refusal(status, &body)),
    }
}

/// Reads a config entry, returning `Null` if it does not exist. If `is_optional` is true, also returns `Null` if the
/// token may not read the entry, because it cannot have been generated from labels in that case.
pub(crate) async fn read(
    api: &dyn AgentHttpApi,
    path: &str,
    is_optional: bool,
) -> Result<Value, String> {
    match api
        .send(Method::GET, &format!("/v1/config/{path}"), String::new())
        .await?
    {
        (StatusCode::OK, body) => serde_json::from_str(&body).map_err(|error| error.to_string()),
        (StatusCode::NOT_FOUND, _) => Ok(Value::Null),
        (StatusCode::FORBIDDEN, _) if is_optional => Ok(Value::Null),
        (status, _) if is_optional && lacks_namespaces(path, status) => Ok(Value::Null),
        (status, body) => Err(refusal(status, &body)),
    }
}

fn refusal(status: StatusCode, body: &str) -> String {
    let remedy = if status == StatusCode::FORBIDDEN {
        "; run weft namespace grant for this host, or set docker.token to a token with these permissions, or remove these labels and use weft apply"
    } else {
        ""
    };
    format!("{}{remedy}", body.trim())
}

pub(crate) fn is_from_labels(entry: &Value) -> bool {
    entry["Meta"][META_MARK.0] == META_MARK.1
}

/// Builds a check-and-set operation for `/v1/txn/config`. The operation fails if the stored entry has changed since it
/// was read as `was`.
pub(crate) fn operation(verb: &str, entry: Value, was: &Value) -> Value {
    json!({"Verb": verb, "Entry": entry, "Index": was["ModifyIndex"].as_u64().unwrap_or_default()})
}

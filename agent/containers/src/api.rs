//! Client helpers for the local agent's HTTP API.

use std::collections::BTreeSet;

use async_trait::async_trait;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_config::definition::PROJECT_META;
use weft_proto::service_name::ServiceName;

/// An authenticated client for the agent's HTTP API.
#[async_trait]
pub trait AgentHttpApi: Send + Sync {
    /// Sends a request and returns the response status and body. `path` is not percent-encoded, and may end in
    /// `?NAME=VALUE`.
    async fn send(
        &self,
        method: Method,
        path: &str,
        body: String,
    ) -> Result<(StatusCode, String), String>;

    /// Replaces the token's cached permissions with its current permissions.
    async fn refresh_permissions(&self) {}
}

/// Formats a service key as the last segment of a URL path, adding `?ns=` for a non-default namespace.
pub(crate) fn in_path(key: &str) -> String {
    match ServiceName::parse(key) {
        name if name.is_in_default() => key.to_owned(),
        name => format!("{}?ns={}", name.name(), name.namespace()),
    }
}

/// Returns `true` if the response indicates that the server is too old to support namespaced reads.
pub(crate) fn lacks_namespaces(path: &str, status: StatusCode) -> bool {
    status == StatusCode::BAD_REQUEST && path.contains("?ns=")
}

impl dyn AgentHttpApi + '_ {
    /// Fetches `path` as JSON. Returns `Null` if the resource does not exist or the token may not read it.
    pub(crate) async fn read(&self, path: &str) -> Result<Value, String> {
        match self.send(Method::GET, path, String::new()).await? {
            (StatusCode::OK, body) => serde_json::from_str(&body).map_err(|why| why.to_string()),
            (StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, _) => Ok(Value::Null),
            (status, _) if lacks_namespaces(path, status) => Ok(Value::Null),
            (_, body) => Err(body.trim().to_owned()),
        }
    }

    /// Returns the Compose projects of a service's instances across the datacenter. An empty string represents
    /// instances without a project.
    pub(crate) async fn projects_of(&self, key: &str) -> Result<BTreeSet<String>, String> {
        let instances = self
            .read(&format!("/v1/catalog/service/{}", in_path(key)))
            .await?;
        let instances = instances.as_array().into_iter().flatten();
        let projects = instances.map(|one| one["ServiceMeta"][PROJECT_META].as_str());
        Ok(projects
            .map(|project| project.unwrap_or_default().to_owned())
            .collect())
    }

    pub(crate) async fn has_namespace(&self, name: &str) -> Result<bool, String> {
        Ok(!self.read(&format!("/v1/namespace/{name}")).await?.is_null())
    }

    /// Creates a namespace unless it exists.
    pub(crate) async fn create_namespace(&self, name: &str) -> Result<(), String> {
        if self.has_namespace(name).await? {
            return Ok(());
        }
        let body = json!({"Name": name, "Description": "Compose project"}).to_string();
        let why = match self.send(Method::PUT, "/v1/namespace", body).await? {
            (status, _) if status.is_success() => return Ok(()),
            // Another host may have created the namespace concurrently.
            _ if self.has_namespace(name).await? => return Ok(()),
            (StatusCode::FORBIDDEN, _) => format!(
                "the token for containers lacks the permission; set docker.token to a token that may write all services in it, or run weft namespace create -name {name}"
            ),
            (StatusCode::NOT_FOUND, _) => {
                "that needs cluster version 6: upgrade the servers".to_owned()
            }
            (_, body) => body.trim().to_owned(),
        };
        Err(format!("cannot create the namespace {name}: {why}"))
    }

    /// Returns `true` if ACLs deny the token the given access to `service`. Returns `false` if the check itself fails.
    pub(crate) async fn is_denied(&self, access: &str, service: ServiceName<'_>) -> bool {
        let right = json!([{"Resource": "service", "Namespace": service.namespace(), "Segment": service.name(), "Access": access}]);
        let path = "/v1/internal/acl/authorize";
        let response = self.send(Method::POST, path, right.to_string()).await;
        let decided = response
            .ok()
            .and_then(|(_, body)| serde_json::from_str::<Value>(&body).ok());
        decided.is_some_and(|rights| rights[0]["Allow"] == false)
    }
}

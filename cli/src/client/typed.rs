//! Deserializes responses into the types of [`weft_api`].

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{AgentHttpClient, AgentResponse, QueryParameters};
use crate::failure::{CliExit, CliFailure};

/// Deserializes a JSON response as `T`. For `-o json`, commands should print the original JSON, because the types omit
/// some fields.
pub fn decode<T: DeserializeOwned + Default>(response: &Value) -> Result<T, CliFailure> {
    weft_api::decode(response).map_err(|error| {
        CliFailure::new(
            CliExit::Internal,
            format!("cannot read the agent's response: {error}"),
        )
        .hint(
            "check that the address is that of a weft or Consul agent, and use a weft binary at \
             least as new as the agent",
        )
    })
}

impl AgentHttpClient {
    /// Sends a GET request and deserializes the response as `T`. Returns an error for a non-2xx status.
    pub async fn get_as<T: DeserializeOwned + Default>(
        &self,
        path: &str,
        query: QueryParameters<'_>,
    ) -> Result<T, CliFailure> {
        decode(&self.get(path, query).await?)
    }

    /// Sends a GET request that depends on `parameter`, which Consul and older servers would ignore.
    pub(crate) async fn get_applying(
        &self,
        parameter: &str,
        path: &str,
        query: QueryParameters<'_>,
    ) -> Result<AgentResponse, CliFailure> {
        let response = self.send(Method::GET, path, query, Bytes::new()).await?;
        response.require_applied(parameter)
    }

    /// Fetches a list and returns each item with its original JSON. Used by commands that filter or sort their output.
    pub(crate) async fn get_items<T: DeserializeOwned>(
        &self,
        path: &str,
        query: QueryParameters<'_>,
    ) -> Result<Vec<(T, Value)>, CliFailure> {
        let response = self.get(path, query).await?;
        let items: Vec<T> = decode(&response)?;
        let originals = response.as_array().into_iter().flatten().cloned();
        Ok(items.into_iter().zip(originals).collect())
    }
}

impl AgentResponse {
    /// Returns `true` if the agent reports that ACLs filtered items out of the response. For requests without a token,
    /// the agent reports this only on `/v1/internal/ui/` endpoints.
    pub(crate) fn is_filtered_by_acls(&self) -> bool {
        let header = self.headers.get("x-consul-results-filtered-by-acls");
        header.is_some_and(|value| value == "true")
    }

    /// Returns `true` if the response confirms that `parameter` was honoured.
    pub(crate) fn has_applied(&self, parameter: &str) -> bool {
        let header = self.headers.get(weft_api::APPLIED_HEADER);
        let names = header
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default();
        names.split(',').any(|name| name.trim() == parameter)
    }

    /// Returns the response if it is successful and confirms that `parameter` was honoured.
    pub(crate) fn require_applied(self, parameter: &str) -> Result<Self, CliFailure> {
        let is_missing_key = self.status == StatusCode::NOT_FOUND && self.reason_id().is_none();
        let is_ignored = self.status.is_success() || is_missing_key;
        if is_ignored && !self.has_applied(parameter) {
            let message = format!("the servers do not support ?{parameter}; nothing was changed");
            return Err(CliFailure::new(CliExit::Negative, message).hint(
                "upgrade all servers to weft 0.3 or later, and finish any migration from Consul",
            ));
        }
        if self.status.is_success() {
            Ok(self)
        } else {
            Err(self.failure_of_status())
        }
    }

    /// Returns the value of `X-Consul-Index`.
    pub(crate) fn index(&self) -> Option<u64> {
        self.headers
            .get("x-consul-index")?
            .to_str()
            .ok()?
            .parse()
            .ok()
    }

    /// Returns the reason ID of an error response. Consul does not send this header.
    pub(crate) fn reason_id(&self) -> Option<&str> {
        self.headers.get("x-weft-reason")?.to_str().ok()
    }

    /// Deserializes the body as `T`.
    pub fn decode<T: DeserializeOwned + Default>(&self) -> Result<T, CliFailure> {
        decode(&self.json()?)
    }
}

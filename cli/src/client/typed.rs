//! Reads responses into the types of [`weft_api`].

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{AgentHttpClient, AgentResponse, QueryParameters};
use crate::failure::{CliExit, CliFailure};

/// Reads the JSON of a response as `T`. A command that also prints the response with `-o json` keeps the JSON, because
/// the types omit fields.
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
    /// Sends a GET request and reads the response as `T`. Any status except success is an error.
    pub async fn get_as<T: DeserializeOwned + Default>(
        &self,
        path: &str,
        query: QueryParameters<'_>,
    ) -> Result<T, CliFailure> {
        decode(&self.get(path, query).await?)
    }

    /// Reads a list, and returns each item with its original JSON, for commands that filter or sort what they print.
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
    /// Whether the agent reports that ACLs have removed items from the response. It does not report that to requests
    /// without a token, except below `/v1/internal/ui/`.
    pub(crate) fn is_filtered_by_acls(&self) -> bool {
        let header = self.headers.get("x-consul-results-filtered-by-acls");
        header.is_some_and(|value| value == "true")
    }

    /// The reason id of an error. Consul sends none.
    pub(crate) fn reason_id(&self) -> Option<&str> {
        self.headers.get("x-weft-reason")?.to_str().ok()
    }

    /// Reads the body as `T`.
    pub fn decode<T: DeserializeOwned + Default>(&self) -> Result<T, CliFailure> {
        decode(&self.json()?)
    }
}

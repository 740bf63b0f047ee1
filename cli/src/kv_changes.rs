//! Follows the changes under a prefix with incremental reads.

use serde_json::Value;
use weft_api::kv::KvChangesResponse;

use super::client::{AgentHttpClient, AgentResponse, decode};
use super::failure::{CliExit, CliFailure};

/// The position of a client in the changes of a prefix.
pub(super) struct KeyChangeFeed {
    path: String,
    /// Index of the last response, or 0 before the first response.
    since: u64,
    permissions: String,
}

impl KeyChangeFeed {
    /// Creates a feed for a copy of `prefix` that is current as of the index `since`. With 0, the first response
    /// contains all keys.
    pub(super) fn new(prefix: &str, since: u64) -> Self {
        Self {
            path: format!("/v1/kv/{prefix}"),
            since,
            permissions: String::new(),
        }
    }

    pub(super) const fn index(&self) -> u64 {
        self.since
    }

    /// Requests the next changes. If `blocks` is set, the server waits until there are changes.
    pub(super) async fn request(
        &self,
        client: &AgentHttpClient,
        blocks: bool,
    ) -> Result<AgentResponse, CliFailure> {
        let since = self.since.to_string();
        let mut query = vec![
            ("recurse", ""),
            ("deletions", ""),
            ("since", &since),
            ("permissions", &self.permissions),
        ];
        if blocks {
            query.extend([("index", since.as_str()), ("wait", "5m")]);
        }
        client
            .send(http::Method::GET, &self.path, &query, bytes::Bytes::new())
            .await
    }

    /// Advances the feed past `response`, and returns the changes with their original JSON.
    pub(super) fn advance(
        &mut self,
        response: AgentResponse,
    ) -> Result<(KvChangesResponse, Value), CliFailure> {
        let response = response.require_applied("deletions")?;
        let json = response.json()?;
        let changes: KvChangesResponse = decode(&json)?;
        self.since = response.index().ok_or_else(|| {
            CliFailure::new(
                CliExit::Internal,
                "the agent's response has no X-Consul-Index",
            )
        })?;
        self.permissions.clone_from(&changes.permissions);
        Ok((changes, json))
    }
}

//! Interface to the agent that is being checked.

use async_trait::async_trait;
use serde_json::Value;

/// The HTTP API of an agent.
#[async_trait]
pub trait FactSource: Send + Sync {
    /// Sends a GET request. `path` and `query` are passed unescaped.
    ///
    /// Returns a human-readable error for any non-success status. The message includes the status code, as in `the
    /// agent answered 403: Permission denied`.
    async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, String>;

    /// Returns `true` if the agent runs on this machine, so that its addresses can be tested locally.
    fn is_local(&self) -> bool;
}

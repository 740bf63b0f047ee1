//! `-register`: keeps a proxy or gateway that is defined by flags registered while the command runs, and sends
//! heartbeats for its TTL check.
//!
//! See `-register` in Consul docs, "Commands: Connect Proxy" and "Commands: Connect Envoy".

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use weft_cli::client::AgentHttpClient;
use weft_cli::failure::CliFailure;

/// TTL of the heartbeat check. The check becomes critical if no heartbeat arrives within this time.
const TTL: &str = "30s";
const HEARTBEAT: Duration = Duration::from_secs(10);

/// A registration that this process maintains.
pub(super) struct ProxyRegistrationKeeper {
    client: AgentHttpClient,
    /// Service ID without the namespace. The namespace is set on `client`.
    id: String,
    body: String,
}

impl ProxyRegistrationKeeper {
    /// Creates a keeper for a proxy, converting `registration` from the agent's response format to its request format.
    pub(super) fn new(client: &AgentHttpClient, registration: &Value) -> Self {
        let id = registration["ID"].as_str().unwrap_or_default().to_owned();
        let client = in_namespace_of(client, registration);
        let mut proxy = registration["Proxy"].clone();
        // Disable the agent's built-in proxy, because this process runs the proxy.
        proxy["Config"] = json!({"builtin_proxy": false});
        let body = json!({
            "Kind": registration["Kind"],
            "ID": id,
            "Name": registration["Service"],
            "Address": registration["Address"],
            "Port": registration["Port"],
            "Proxy": proxy,
            "Check": heartbeat_check(&id, "proxy heartbeat", "weft connect proxy"),
        });
        Self {
            client,
            id,
            body: body.to_string(),
        }
    }

    /// Creates a keeper for a gateway that is run by the agent. `deregister_after` is how long the registration remains
    /// if this process is killed.
    pub(super) fn of_gateway(
        client: &AgentHttpClient,
        registration: &Value,
        deregister_after: &str,
    ) -> Self {
        let id = registration["ID"].as_str().unwrap_or_default().to_owned();
        let client = in_namespace_of(client, registration);
        let mut body = registration.clone();
        body["Check"] = heartbeat_check(&id, "gateway heartbeat", "weft connect envoy");
        body["Check"]["DeregisterCriticalServiceAfter"] = json!(deregister_after);
        Self {
            client,
            id,
            body: body.to_string(),
        }
    }

    pub(super) async fn register(&self) -> Result<(), CliFailure> {
        let body = Bytes::from(self.body.clone());
        let put = self.client.put("/v1/agent/service/register", &[], body);
        put.await.map(drop)
    }

    /// Sends heartbeats. Never returns.
    pub(super) async fn send_heartbeats(&self) {
        loop {
            tokio::time::sleep(HEARTBEAT).await;
            let path = format!("/v1/agent/check/pass/{}-ttl", self.id);
            if self.client.put(&path, &[], Bytes::new()).await.is_ok() {
                continue;
            }
            // Register again, because the agent may have lost the registration or been unreachable.
            if let Err(failure) = self.register().await {
                tracing::warn!(proxy.id = %self.id, error = %failure, "the registration could not be renewed");
            }
        }
    }

    pub(super) async fn deregister(&self) {
        let path = format!("/v1/agent/service/deregister/{}", self.id);
        if let Err(failure) = self.client.put(&path, &[], Bytes::new()).await {
            tracing::warn!(proxy.id = %self.id, error = %failure, "could not deregister the service");
        }
    }
}

/// Returns a client scoped to the registration's namespace. An older agent then rejects the request instead of
/// registering the service in `default`.
pub(super) fn in_namespace_of(client: &AgentHttpClient, registration: &Value) -> AgentHttpClient {
    client.in_namespace(registration["Namespace"].as_str().unwrap_or_default())
}

/// Builds a TTL check that becomes critical if `command` stops sending heartbeats.
fn heartbeat_check(id: &str, name: &str, command: &str) -> Value {
    json!({
        "CheckID": format!("{id}-ttl"),
        "Name": name,
        "Notes": format!("{command} renews this for as long as it runs."),
        "TTL": TTL,
        "Status": "passing",
    })
}

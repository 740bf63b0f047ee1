//! `-register`: registers a proxy or gateway that is described by flags while the command runs.
//!
//! Owns: the registration, and the heartbeat of its TTL check.
//! Source: Consul docs, "Commands: Connect Proxy" and "Commands: Connect Envoy", `-register`.

use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use weft_cli::client::AgentHttpClient;
use weft_cli::failure::CliFailure;

/// Time without a heartbeat after which the check becomes critical.
const TTL: &str = "30s";
const HEARTBEAT: Duration = Duration::from_secs(10);

/// A registration that this process maintains.
pub(super) struct ProxyRegistrationKeeper {
    client: AgentHttpClient,
    /// Without the namespace, which is that of the client.
    id: String,
    body: String,
}

impl ProxyRegistrationKeeper {
    /// Converts a registration from the agent's output format to its input format.
    pub(super) fn new(client: &AgentHttpClient, registration: &Value) -> Self {
        let id = registration["ID"].as_str().unwrap_or_default().to_owned();
        let client = in_namespace_of(client, registration);
        let mut proxy = registration["Proxy"].clone();
        // The agent must not run a proxy for it, because this process does.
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

    /// Keeps a gateway, which the agent runs. `deregister_after`: how long its registration stays if this process was
    /// killed.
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
            // An agent that lost the registration or was unreachable gets it again.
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

/// The client that registers a service. An older agent refuses its namespace, instead of registering in `default`.
pub(super) fn in_namespace_of(client: &AgentHttpClient, registration: &Value) -> AgentHttpClient {
    client.in_namespace(registration["Namespace"].as_str().unwrap_or_default())
}

/// The check that is critical when `command` has not sent a heartbeat in time.
fn heartbeat_check(id: &str, name: &str, command: &str) -> Value {
    json!({
        "CheckID": format!("{id}-ttl"),
        "Name": name,
        "Notes": format!("{command} renews this for as long as it runs."),
        "TTL": TTL,
        "Status": "passing",
    })
}

//! Claims a proxy for this process, so that the agent does not also run it.
//!
//! This module acquires, renews and releases the claim. Consul agents do not run proxies and do not support claims.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use weft_cli::client::AgentHttpClient;

/// Time after which an unrenewed claim expires and the agent takes over the proxy.
///
/// The TTL is short because no connections are accepted between a crash of this process and the takeover. A premature
/// takeover is harmless: the agent cannot bind the ports, and gives up the proxy at the next renewal.
const TTL: &str = "1s";
const RENEWAL_INTERVAL: Duration = Duration::from_millis(300);

/// This process's claim on a proxy.
pub(super) struct AgentProxyClaim {
    client: Arc<AgentHttpClient>,
    path: String,
    holder: String,
}

/// Settings that the agent returns to the process that claims a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AgentProxyDefaults {
    /// Default bind address for proxies.
    pub(super) bind: Option<IpAddr>,
    /// Region and zone of the agent's node, or null if not configured.
    pub(super) locality: Value,
}

/// State of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClaimState {
    /// This process holds the claim.
    Claimed(AgentProxyDefaults),
    /// Another process has taken over the claim.
    TakenOver,
    /// The agent does not support claims, or is unreachable.
    Unsupported,
}

impl AgentProxyClaim {
    pub(super) fn new(client: Arc<AgentHttpClient>, id: &str) -> Self {
        Self {
            client,
            path: format!("/v1/agent/connect/proxies/hold/{id}"),
            holder: format!("weft connect proxy, process {}", std::process::id()),
        }
    }

    /// Claims the proxy, even if another process currently holds the claim.
    pub(super) async fn claim(&self) -> ClaimState {
        self.send_claim(false).await
    }

    /// Renews the claim periodically. Returns when another process takes over the claim.
    pub(super) async fn renew_until_taken(&self) {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if self.send_claim(true).await == ClaimState::TakenOver {
                return;
            }
        }
    }

    async fn send_claim(&self, renews: bool) -> ClaimState {
        let body = json!({"Holder": self.holder, "TTL": TTL, "Renew": renews});
        let request = self
            .client
            .send(Method::PUT, &self.path, &[], Bytes::from(body.to_string()));
        match request.await {
            Ok(answer) if answer.status.is_success() => {
                let answer = answer.json().unwrap_or_default();
                let bind = answer["BindAddress"].as_str();
                ClaimState::Claimed(AgentProxyDefaults {
                    bind: bind.and_then(|text| text.parse().ok()),
                    locality: answer["Locality"].clone(),
                })
            }
            Ok(answer) if answer.status == StatusCode::CONFLICT => ClaimState::TakenOver,
            // Do not log here, because `AgentFeed` already reports when the agent is unreachable.
            _ => ClaimState::Unsupported,
        }
    }

    /// Releases the claim, so that the agent runs the proxy again.
    pub(super) async fn release(&self) {
        let query = [("holder", self.holder.as_str())];
        // Best effort: if this request fails, the claim expires after its TTL.
        let _ = self
            .client
            .send(Method::DELETE, &self.path, &query, Bytes::new())
            .await;
    }
}

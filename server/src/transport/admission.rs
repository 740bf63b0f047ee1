//! Which client agents this server serves: none of another cluster, and none that was revoked.
//!
//! Owns: that decision, for new connections and for open ones.
//! Never: verifies a certificate, or checks a token.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::v1;

use crate::state_machine::published::PublishedState;

/// Reason id with which a revoked machine is refused.
pub const REVOKED_REASON: &str = "rpc.revoked";

/// Pause between two checks of an open connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a verified certificate says about a client agent.
#[derive(Clone, Debug, Default)]
pub struct AgentCertificate {
    /// The node that it was issued for; `None`: it names none.
    pub node: Option<String>,
    /// SHA-256 of its public key.
    pub key_hash: Vec<u8>,
}

/// Decides by the newest state.
#[derive(Clone)]
pub(crate) struct AgentAdmission(Arc<PublishedState>);

impl AgentAdmission {
    pub(crate) const fn new(published: Arc<PublishedState>) -> Self {
        Self(published)
    }

    /// Reason id and text, if the agent is refused.
    pub(super) fn refusal(
        &self,
        greeting: &v1::AgentGreeting,
        certificate: Option<&AgentCertificate>,
    ) -> Option<(&'static str, String)> {
        let state = self.0.load();
        let (theirs, ours) = (&greeting.cluster_id, state.cluster_id());
        if !theirs.is_empty() && !ours.is_empty() && theirs != ours {
            let text = format!(
                "the agent {:?} belongs to cluster {theirs}, this server to {ours}",
                greeting.node_name
            );
            return Some(("rpc.wrong_cluster", text));
        }
        // The name in the greeting proves nothing, but certificates of operators may have no other.
        let named = certificate.and_then(|certificate| certificate.node.as_deref());
        let key_hash = certificate.map(|certificate| &certificate.key_hash[..]);
        let mut names = named.into_iter().chain([greeting.node_name.as_str()]);
        let node = names.find(|node| state.is_revoked(node, key_hash))?;
        let text = format!(
            "the machine {node:?} was revoked; to admit it again, start it with a new join token (`weft join-token create`)"
        );
        Some((REVOKED_REASON, text))
    }

    /// Resolves when an agent that was admitted no longer is.
    pub(super) async fn until_refused(
        self,
        greeting: v1::AgentGreeting,
        certificate: Option<AgentCertificate>,
    ) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some((reason, error)) = self.refusal(&greeting, certificate.as_ref()) {
                return tracing::warn!(reason, node.name = %greeting.node_name, error, "closing the connection of an agent");
            }
        }
    }
}

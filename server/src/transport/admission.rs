//! Which client agents this server serves: none of another cluster, none that was revoked or replaced, and none without a
//! certificate or a token that stands in for it.
//!
//! Owns: that decision, for new connections and for open ones.
//! Never: verifies a certificate, or authorizes a request.

use std::sync::Arc;
use std::time::Duration;

use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::{TableTopic, TopicSet, WatchTopic};
use weft_proto::clock::Clock;
use weft_proto::v1;

use crate::state_machine::published::PublishedState;
use crate::time::agent_ticks::AgentTicks;
use crate::token_permissions::TokenPermissionReader;

/// Reason id with which a revoked machine is refused.
pub const REVOKED_REASON: &str = "rpc.revoked";
/// Reason id with which an agent is refused whose token cannot replace a certificate.
pub const AGENT_TOKEN_REASON: &str = "rpc.agent_token";

/// Pause between two checks of an open connection.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What authenticates a client agent.
#[derive(Clone, Debug, Default)]
pub enum AgentCredential {
    /// Nothing: the port does not verify its clients.
    #[default]
    NotRequired,
    /// A verified certificate.
    Certificate {
        /// The node that it was issued for; `None`: it names none.
        node: Option<String>,
        /// SHA-256 of its public key.
        key_hash: Vec<u8>,
    },
    /// The ACL token in its greeting, which must have write access to its node (`auto_encrypt`).
    Token,
}

/// Decides by the newest state.
#[derive(Clone)]
pub(crate) struct AgentAdmission {
    published: Arc<PublishedState>,
    tokens: Arc<TokenPermissionReader>,
    ticks: Arc<AgentTicks>,
}

impl AgentAdmission {
    pub(crate) fn new(
        published: Arc<PublishedState>,
        tokens: Arc<TokenPermissionReader>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            published,
            tokens,
            ticks: Arc::new(AgentTicks::new(clock)),
        }
    }

    /// Reason id and text, if the agent is refused.
    pub(super) fn refusal(
        &self,
        greeting: &v1::AgentGreeting,
        credential: &AgentCredential,
    ) -> Option<(&'static str, String)> {
        let state = self.published.load();
        let (theirs, ours) = (&greeting.cluster_id, state.cluster_id());
        if !theirs.is_empty() && !ours.is_empty() && theirs != ours {
            let text = format!(
                "the agent {:?} belongs to cluster {theirs}, this server to {ours}",
                greeting.node_name
            );
            return Some(("rpc.wrong_cluster", text));
        }
        let (named, key_hash) = match credential {
            AgentCredential::NotRequired => (None, None),
            AgentCredential::Certificate { node, key_hash } => {
                (node.as_deref(), Some(&key_hash[..]))
            }
            AgentCredential::Token => {
                let (permissions, node) = (
                    self.tokens.permissions(&greeting.token),
                    &greeting.node_name,
                );
                if !permissions.allows(AclResource::Node, node, AclAccess::Write) {
                    let why = permissions.refusal(AclResource::Node, node, AclAccess::Write);
                    return Some((
                        AGENT_TOKEN_REASON,
                        format!(
                            "an agent without a certificate needs auto_encrypt.tls, and an acl.tokens.agent that may write its node: {why}"
                        ),
                    ));
                }
                (None, None)
            }
        };
        if let Some((node, key_hash)) = named.zip(key_hash)
            && state.is_replaced(node, key_hash)
        {
            let text = format!(
                "another machine has taken over the name {node:?}; start this one with a new join token (`weft join-token create -node`)"
            );
            return Some((REVOKED_REASON, text));
        }
        // The name in the greeting proves nothing, but certificates of operators may have no other.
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
        credential: AgentCredential,
    ) {
        // A revocation must not wait for the next check: the agent would register again, and replace its leaf certificates.
        let mut revocations = TopicSet::default();
        revocations.add(WatchTopic::Table(TableTopic::Operator));
        let ticks = self.ticks.join();
        loop {
            let changed = self.published.hub().watch(&revocations);
            if let Some((reason, error)) = self.refusal(&greeting, &credential) {
                return tracing::warn!(reason, node.name = %greeting.node_name, error, "closing the connection of an agent");
            }
            let _ = tokio::time::timeout(ticks.until_next(CHECK_INTERVAL), changed).await;
        }
    }
}

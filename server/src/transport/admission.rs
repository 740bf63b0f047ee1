//! Admission control for client agents, applied to both new and open connections.
//!
//! Rejects agents of another cluster, revoked and replaced machines, certificates issued for another node or
//! datacenter, and agents that have neither a certificate nor a suitable ACL token. TLS has already verified the
//! certificate, and each request is authorized separately.

use std::sync::Arc;
use std::time::Duration;

use weft_base::ShellCommand;
use weft_catalog::acl::{AclAccess, AclResource};
use weft_catalog::revocation::{CREDENTIALS_MIN_VERSION, CertificateRefusal, MachineCertificate};
use weft_catalog::{CatalogState, TableTopic, TopicSet, WatchTopic};
use weft_cluster::sidecar_node;
use weft_proto::clock::Clock;
use weft_proto::v1;

use crate::state_machine::published::PublishedState;
use crate::time::agent_ticks::AgentTicks;
use crate::token_permissions::TokenPermissionReader;

/// Reason id for rejecting a revoked machine.
pub const REVOKED_REASON: &str = "rpc.revoked";
/// Reason id for rejecting an agent that uses the certificate of another node or datacenter.
pub const WRONG_NODE_REASON: &str = "rpc.wrong_node";
/// Reason id for rejecting an agent that has no certificate and an insufficient ACL token.
pub const AGENT_TOKEN_REASON: &str = "rpc.agent_token";

/// Interval at which the admission of an open connection is rechecked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The credential that authenticates a client agent.
#[derive(Clone, Debug, Default)]
pub enum AgentCredential {
    /// No credential is required, because the port does not verify clients.
    #[default]
    NotRequired,
    /// A verified certificate that was issued to one node in exchange for a join token.
    Machine(MachineCertificate),
    /// A verified certificate without a node name.
    Certificate {
        /// SHA-256 hash of the certificate's public key.
        key_hash: Vec<u8>,
    },
    /// The ACL token in the agent's greeting, which must have write access to the agent's node (`auto_encrypt`).
    Token,
}

/// The kind of program at the other end of an admitted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgentKind {
    /// A client agent, or a server of another datacenter.
    Full,
    /// An agentless sidecar, whose requests are restricted.
    Sidecar,
}

/// Decides whether to admit a client agent, based on the latest state.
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

    /// Returns the reason id and error message if the agent must be rejected.
    pub(super) fn refusal(
        &self,
        greeting: &v1::AgentGreeting,
        credential: &AgentCredential,
    ) -> Option<(&'static str, String)> {
        let state = self.published.load();
        let theirs = &greeting.cluster_id;
        let ours = state.cluster_id();
        if !theirs.is_empty() && !ours.is_empty() && theirs != ours {
            let text = format!(
                "the agent {:?} belongs to cluster {theirs}, this server to {ours}",
                greeting.node_name
            );
            return Some(("rpc.wrong_cluster", text));
        }
        let key_hash = match credential {
            AgentCredential::NotRequired => None,
            AgentCredential::Machine(certificate) => {
                return self.machine_refusal(&state, &greeting.node_name, certificate);
            }
            AgentCredential::Certificate { key_hash } => Some(&key_hash[..]),
            AgentCredential::Token => {
                let permissions = self.tokens.permissions(&greeting.token);
                let node = &greeting.node_name;
                if !permissions.allows(AclResource::Node, node, AclAccess::Write) {
                    let why = permissions.refusal(AclResource::Node, node, AclAccess::Write);
                    return Some((
                        AGENT_TOKEN_REASON,
                        format!(
                            "an agent without a certificate needs auto_encrypt.tls, and an acl.tokens.agent that may write its node: {why}"
                        ),
                    ));
                }
                None
            }
        };
        // The node name in the greeting is unauthenticated, but it is the only name available for this agent.
        let node = &greeting.node_name;
        state.is_revoked(node, key_hash).then(|| revoked(node))
    }

    /// Returns the reason id and error message if a sidecar must be rejected. Its token is checked for each request,
    /// because a sidecar that logs in has no token yet.
    pub(super) fn sidecar_refusal(
        &self,
        greeting: &v1::AgentGreeting,
    ) -> Option<(&'static str, String)> {
        let node = &greeting.node_name;
        if !sidecar_node::is_name_of(node, &greeting.node_id) {
            let text = format!("the node {node:?} does not belong to this sidecar");
            return Some((WRONG_NODE_REASON, text));
        }
        self.refusal(greeting, &AgentCredential::NotRequired)
    }

    fn machine_refusal(
        &self,
        state: &CatalogState,
        claimed_node: &str,
        certificate: &MachineCertificate,
    ) -> Option<(&'static str, String)> {
        let node = &certificate.node;
        let key_hash = &certificate.key_hash;
        let is_from_here = self.is_from_here(certificate);
        if is_from_here {
            match state.certificate_refusal(node, key_hash, certificate.joined_millis) {
                Some(CertificateRefusal::Revoked) => return Some(revoked(node)),
                Some(CertificateRefusal::Replaced) => {
                    let text = format!(
                        "another machine has taken over the name {node:?}; start this machine with a new join token (`weft join-token create -node`)"
                    );
                    return Some((REVOKED_REASON, text));
                }
                None => {}
            }
        }
        let mismatch = self.name_mismatch(claimed_node, certificate)?;
        if state.is_revoked(claimed_node, Some(key_hash)) {
            return Some(revoked(claimed_node));
        }
        // Older versions admitted agents with a mismatched certificate, so keep admitting them until the upgrade is
        // finalized.
        (state.cluster_version() >= CREDENTIALS_MIN_VERSION)
            .then_some((WRONG_NODE_REASON, mismatch))
    }

    fn is_from_here(&self, certificate: &MachineCertificate) -> bool {
        certificate
            .datacenter
            .eq_ignore_ascii_case(self.tokens.datacenter())
    }

    /// Returns an error message if the certificate was issued for another node or datacenter. They must match, because
    /// revocation and renewal are based on the names in the certificate.
    fn name_mismatch(
        &self,
        claimed_node: &str,
        certificate: &MachineCertificate,
    ) -> Option<String> {
        let is_own =
            self.is_from_here(certificate) && certificate.node.eq_ignore_ascii_case(claimed_node);
        (!is_own).then(|| {
            format!(
                "the agent {claimed_node:?} has the certificate of {:?} in datacenter {:?}; start \
                 it with a join token of its own (`{}`)",
                certificate.node,
                certificate.datacenter,
                ShellCommand::new("weft join-token create").flag("node", claimed_node)
            )
        })
    }

    /// Returns the token that this datacenter delegates to the greeting's target datacenter in place of the agent's
    /// local token.
    pub(super) fn delegated_token(
        &self,
        greeting: &v1::AgentGreeting,
        credential: &AgentCredential,
    ) -> Option<v1::DelegatedToken> {
        let AgentCredential::Machine(certificate) = credential else {
            return None;
        };
        self.published.load().delegate_token(
            &certificate.node,
            &certificate.key_hash,
            self.tokens.datacenter(),
            &greeting.datacenter,
        )
    }

    /// Resolves when [`Self::delegated_token`] no longer matches the token in the greeting. The agent must then
    /// reconnect, so that the other datacenter receives the new token.
    pub(super) async fn until_delegation_changes(
        self,
        greeting: v1::AgentGreeting,
        credential: AgentCredential,
    ) {
        let ticks = self.ticks.join();
        let mut checked = None;
        loop {
            let version = Some(self.tokens.version());
            if version != checked
                && self.delegated_token(&greeting, &credential) != greeting.delegated_token
            {
                return;
            }
            checked = version;
            tokio::time::sleep(ticks.until_next(CHECK_INTERVAL)).await;
        }
    }

    /// Resolves when a connected agent is no longer allowed, for example after a revocation.
    pub(super) async fn until_refused(
        self,
        greeting: v1::AgentGreeting,
        credential: AgentCredential,
    ) {
        // Watch for revocations instead of waiting for the next check. Otherwise the agent could register again and
        // renew its leaf certificates.
        let mut revocations = TopicSet::default();
        revocations.add(WatchTopic::Table(TableTopic::Operator));
        if let AgentCredential::Machine(certificate) = &credential
            && let Some(error) = self.name_mismatch(&greeting.node_name, certificate)
        {
            tracing::warn!(reason = WRONG_NODE_REASON, node.name = %greeting.node_name, error, "this agent will be refused once the upgrade is finalized");
        }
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

fn revoked(node: &str) -> (&'static str, String) {
    let text = format!(
        "the machine {node:?} was revoked; to admit it again, start it with a new join token (`weft join-token create`)"
    );
    (REVOKED_REASON, text)
}

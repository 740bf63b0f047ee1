//! Token delegation, which lets a machine discover services in a remote datacenter even though its ACL token is local
//! (ADR 70).
//!
//! The server that connects the machine to the remote datacenter declares the token's read permissions. The remote
//! datacenter accepts them only with proof that both datacenters share their ACLs, so an independent datacenter still
//! enforces its own rules.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use crate::acl::MANAGEMENT_POLICY;
use crate::keys::{self, FoldedName};
use crate::state::{AclLink, CatalogState};

impl CatalogState {
    /// Builds the delegated token that the local datacenter `origin` sends to `target` for the machine with this node
    /// name and key. Returns `None` if the machine has no ACL token issued through a join token, or if there is no
    /// global management token to derive the proof from.
    #[must_use]
    pub fn delegate_token(
        &self,
        node: &str,
        key_hash: &[u8],
        origin: &str,
        target: &str,
    ) -> Option<v1::DelegatedToken> {
        let identities = &self.machine(node)?.identities;
        // Fall back to the newest identity, because machines that joined before cluster version 6 have no recorded key.
        let identity = identities
            .iter()
            .rfind(|identity| identity.key_hash == key_hash)
            .or(identities.last())?;
        let token = self.acl.tokens.get(&*keys::fold(&identity.accessor_id))?;
        // Use the oldest management token, because it is the most likely to have been replicated.
        let shared = self
            .global_management_tokens()
            .min_by_key(|token| token.created_millis)?;
        Some(v1::DelegatedToken {
            secret_hash: token.secret_hash.clone(),
            accessor_id: token.accessor_id.clone(),
            rules: discovery_rules(self.token_rules(token, target)),
            proof_accessor_id: shared.accessor_id.clone(),
            proof: proof(shared, origin, target),
        })
    }

    /// Resolves the permissions of a token that `origin` has delegated to the local datacenter `target`. Returns `None`
    /// if the proof is invalid.
    #[must_use]
    pub fn resolve_delegated(
        &self,
        delegated: &v1::DelegatedToken,
        origin: &str,
        target: &str,
    ) -> Option<v1::AclResolvedToken> {
        let shared = self
            .acl
            .tokens
            .get(&*keys::fold(&delegated.proof_accessor_id))
            .filter(|token| is_global_management(token))?;
        // Compare hashes of the proofs, so that timing does not reveal the expected bytes.
        let expected = Sha256::digest(proof(shared, origin, target));
        (expected == Sha256::digest(&delegated.proof)).then(|| v1::AclResolvedToken {
            accessor_id: delegated.accessor_id.clone(),
            sources: vec![v1::AclRuleSource {
                name: format!("agent token of a machine in {origin:?}"),
                role: String::new(),
                rules: discovery_rules(delegated.rules.clone()),
            }],
            index: self.acl_index(),
            ..v1::AclResolvedToken::default()
        })
    }

    fn global_management_tokens(&self) -> impl Iterator<Item = &v1::AclToken> {
        let first = (
            AclLink::TokenPolicy,
            FoldedName::from(MANAGEMENT_POLICY),
            FoldedName::from(""),
        );
        self.acl
            .links
            .range(first..)
            .take_while(|(link, policy, _)| {
                *link == AclLink::TokenPolicy && **policy == *MANAGEMENT_POLICY
            })
            .filter_map(|(_, _, accessor_id)| self.acl.tokens.get(accessor_id))
            .map(|token| &**token)
            .filter(|token| is_global_management(token))
    }
}

fn is_global_management(token: &v1::AclToken) -> bool {
    !token.local && token.policy_ids.iter().any(|id| id == MANAGEMENT_POLICY)
}

/// Computes the proof that two datacenters share a management token. The proof includes both datacenter names, so that
/// a recipient cannot replay it to another datacenter.
fn proof(shared: &v1::AclToken, origin: &str, target: &str) -> Bytes {
    let mut hasher = Sha256::new();
    hasher.update(format!("weft delegation {origin:?} {target:?}"));
    hasher.update(&shared.secret_hash);
    hasher.finalize().to_vec().into()
}

/// Reduces `rules` to read permissions for nodes, services and prepared queries. Rules covered by a broader rule are
/// omitted, because the result must fit in the connection handshake.
fn discovery_rules(rules: Vec<v1::AclRule>) -> Vec<v1::AclRule> {
    let mut reads: Vec<v1::AclRule> = Vec::new();
    for mut rule in rules {
        if rule.access() == AclRuleAccess::Write {
            rule.set_access(AclRuleAccess::Read);
        }
        if rule.intentions() == AclRuleAccess::Write {
            rule.set_intentions(AclRuleAccess::Read);
        }
        let is_about_discovery = matches!(
            rule.resource(),
            AclRuleResource::Node
                | AclRuleResource::Service
                | AclRuleResource::NamespacedService
                | AclRuleResource::NodeGlob
                | AclRuleResource::ServiceGlob
                | AclRuleResource::NamespacedServiceGlob
                | AclRuleResource::Query
        );
        if is_about_discovery && !reads.contains(&rule) {
            reads.push(rule);
        }
    }
    let denies =
        |rule: &v1::AclRule| [rule.access(), rule.intentions()].contains(&AclRuleAccess::Deny);
    if reads.iter().any(denies) {
        return reads;
    }
    let is_covered = |rule: &v1::AclRule| {
        let for_all_names = v1::AclRule {
            label: String::new(),
            prefix: true,
            ..rule.clone()
        };
        *rule != for_all_names && reads.contains(&for_all_names)
    };
    reads
        .iter()
        .filter(|rule| !is_covered(rule))
        .cloned()
        .collect()
}

//! Checks the credentials of a machine against the record of its revocation (ADR 70).
//!
//! A machine has three kinds of credentials: its certificate, its ACL tokens, and the leaf certificates of its services.
//! One record per node name decides about all three. This module only reads that record; `apply::revoke` changes it.

use std::collections::BTreeMap;

use prost::Message as _;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use crate::acl::ANONYMOUS_ACCESSOR;
use crate::keys;
use crate::leaf_holders::written_service;
use crate::state::CatalogState;

/// Lowest cluster version in which a revocation records the machine's tokens and leaf certificates, and in which a
/// machine's certificate is bound to its node name.
pub const CREDENTIALS_MIN_VERSION: u32 = 7;

/// What a verified certificate from a join token states about its machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineCertificate {
    pub node: String,
    pub datacenter: String,
    /// SHA-256 of the public key.
    pub key_hash: Vec<u8>,
    /// Cluster time at which the machine joined; 0: unknown.
    pub joined_millis: u64,
}

impl MachineCertificate {
    /// `grant`: the encoded [`v1::MachineGrant`] in the certificate, or empty.
    #[must_use]
    pub fn new(node: &str, datacenter: &str, key_hash: &[u8], grant: &[u8]) -> Self {
        let grant = v1::MachineGrant::decode(grant).unwrap_or_default();
        Self {
            node: node.to_owned(),
            datacenter: datacenter.to_owned(),
            key_hash: key_hash.to_vec(),
            joined_millis: joined_millis(&grant),
        }
    }
}

/// Why the certificate of a machine is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateRefusal {
    Revoked,
    /// Another machine has taken over the node name.
    Replaced,
}

impl CatalogState {
    /// The record of the revoked machines with this node name.
    #[must_use]
    pub fn revocation(&self, node: &str) -> Option<&v1::RevokedNode> {
        self.revoked_nodes.get(&*keys::fold(node)).map(|row| &**row)
    }

    /// Changes whenever the record of a revoked machine does.
    #[must_use]
    pub fn revocations_digest(&self) -> u64 {
        self.revoked_nodes.sum()
    }

    /// Whether the machine with this name is locked out. `key_hash`: SHA-256 of the public key in its certificate; `None`
    /// checks the name, which is free again once another machine has joined with it.
    #[must_use]
    pub fn is_revoked(&self, node: &str, key_hash: Option<&[u8]>) -> bool {
        self.revocation(node).is_some_and(|row| {
            row.successor_key.is_empty() || key_hash.is_some_and(|hash| *hash != *row.successor_key)
        })
    }

    /// Checks a certificate that this datacenter has issued for `node`. `joined_millis`: as in [`MachineCertificate`].
    #[must_use]
    pub fn certificate_refusal(
        &self,
        node: &str,
        key_hash: &[u8],
        joined_millis: u64,
    ) -> Option<CertificateRefusal> {
        if self.is_unrecorded_successor(node, joined_millis) {
            None
        } else if self.is_revoked(node, Some(key_hash)) {
            Some(CertificateRefusal::Revoked)
        } else {
            self.is_replaced(node, key_hash)
                .then_some(CertificateRefusal::Replaced)
        }
    }

    /// Whether a machine joined under a revoked name after the restored archive was saved. Its next renewal records it.
    pub(crate) fn is_unrecorded_successor(&self, node: &str, joined_millis: u64) -> bool {
        self.revocation(node).is_some_and(|row| {
            row.from_archive && row.successor_key.is_empty() && joined_millis > row.revoked_millis
        })
    }

    /// The revocation that deleted the token whose secret has this hash.
    #[must_use]
    pub fn revocation_of_secret(&self, secret_hash: &[u8]) -> Option<&v1::RevokedNode> {
        self.revoked_nodes.with_secret_hash(secret_hash)
    }

    /// Whether a token belongs to a revoked machine of `datacenter`. A restore or the primary datacenter may bring back
    /// tokens that had already been deleted at the time of the revocation, so their age counts as well.
    #[must_use]
    pub fn is_revoked_token(&self, token: &v1::AclToken, datacenter: &str) -> bool {
        let revocation = identity_node(token, datacenter).and_then(|node| self.revocation(node));
        self.revocation_of_secret(&token.secret_hash).is_some()
            || revocation.is_some_and(|row| token.created_millis < row.revoked_millis)
    }

    /// The tokens that are evidently meant for the agent of `node`: they may write this node and no other, and they
    /// cannot administer the cluster. Besides node identities, this finds Consul's usual policy for an agent.
    #[must_use]
    pub fn agent_tokens(&self, node: &str, datacenter: &str) -> Vec<&v1::AclToken> {
        let is_for_node = |token: &v1::AclToken| {
            if !token.node_identities.is_empty() {
                return identity_node(token, datacenter)
                    .is_some_and(|named| named.eq_ignore_ascii_case(node));
            }
            let mut rules = self.token_rules(token, datacenter);
            rules.retain(|rule| {
                rule.access() == AclRuleAccess::Write
                    && matches!(
                        rule.resource(),
                        AclRuleResource::Node | AclRuleResource::Acl | AclRuleResource::Operator
                    )
            });
            !rules.is_empty()
                && rules
                    .iter()
                    .all(|rule| !rule.prefix && rule.label.eq_ignore_ascii_case(node))
        };
        let tokens = self.acl.tokens.values().map(|token| &**token);
        tokens
            .filter(|token| token.accessor_id != ANONYMOUS_ACCESSOR && is_for_node(token))
            .collect()
    }

    /// Whether a token may request leaf certificates for services that its rules do not name one by one.
    #[must_use]
    pub fn writes_unnamed_services(&self, token: &v1::AclToken, datacenter: &str) -> bool {
        self.token_rules(token, datacenter).iter().any(|rule| {
            rule.access() == AclRuleAccess::Write
                && matches!(
                    rule.resource(),
                    AclRuleResource::Service | AclRuleResource::NamespacedService
                )
                && written_service(rule).is_none()
        })
    }

    /// The cut-offs that the revocations of `datacenter` require at the wall-clock time `now`: for each datacenter and
    /// service, the time up to which its leaf certificates are refused.
    #[must_use]
    pub fn revocation_cut_offs<'a>(
        &'a self,
        datacenter: &'a str,
        now: UnixMillis,
    ) -> BTreeMap<(&'a str, &'a str), u64> {
        let mut cut_offs = BTreeMap::new();
        for row in self.revoked_nodes.values() {
            if now.get() >= row.cut_off_ends_millis {
                continue;
            }
            for identity in cut_off_identities(row, datacenter) {
                let time = cut_offs.entry(identity).or_default();
                *time = row.cut_off_millis.max(*time);
            }
        }
        cut_offs
    }
}

/// The datacenter and the service of each identity whose leaf certificates a revoked machine of `datacenter` may have.
pub fn cut_off_identities<'a>(
    row: &'a v1::RevokedNode,
    datacenter: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let own = row.services.iter();
    let remote = row.remote_services.iter();
    own.map(move |service| (datacenter, service.as_str()))
        .chain(remote.map(|remote| (remote.datacenter.as_str(), remote.service.as_str())))
}

/// Only a machine with an ACL token notices that the servers have forgotten it, and renews its certificate at once. The
/// time at which any other machine joined is therefore not used.
pub(crate) fn joined_millis(grant: &v1::MachineGrant) -> u64 {
    if grant.accessor_id.is_empty() {
        0
    } else {
        grant.joined_millis
    }
}

/// The node of `datacenter` that all node identities of a token name.
#[must_use]
pub fn identity_node<'a>(token: &'a v1::AclToken, datacenter: &str) -> Option<&'a str> {
    let node = &token.node_identities.first()?.node_name;
    let is_only_node = token.node_identities.iter().all(|identity| {
        identity.node_name.eq_ignore_ascii_case(node) && identity.datacenter == datacenter
    });
    is_only_node.then_some(node)
}

//! Checks a machine's credentials against its revocation record (ADR 70).
//!
//! A machine has three kinds of credentials: its certificate, its ACL tokens, and the leaf certificates of its
//! services. A single record per node name covers all three. This module only reads the record; `apply::revoke`
//! modifies it.

use std::collections::BTreeMap;

use prost::Message as _;
use weft_proto::ids::UnixMillis;
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use crate::acl::ANONYMOUS_ACCESSOR;
use crate::keys;
use crate::state::CatalogState;

/// Minimum cluster version in which revocations include a machine's tokens and leaf certificates, and machine
/// certificates are bound to the node name.
pub const CREDENTIALS_MIN_VERSION: u32 = 7;

/// The machine identity from a verified certificate that was issued through a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineCertificate {
    pub node: String,
    pub datacenter: String,
    /// SHA-256 of the public key.
    pub key_hash: Vec<u8>,
    /// Cluster time at which the machine joined, or 0 if unknown.
    pub joined_millis: u64,
}

impl MachineCertificate {
    /// Builds the identity from certificate fields. `grant` is the encoded [`v1::MachineGrant`] from the certificate,
    /// or empty if there is no grant.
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

/// Reason for rejecting a machine's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateRefusal {
    Revoked,
    /// Another machine has taken over the node name.
    Replaced,
}

impl CatalogState {
    /// Returns the revocation record for a node name.
    #[must_use]
    pub fn revocation(&self, node: &str) -> Option<&v1::RevokedNode> {
        self.revoked_nodes.get(&*keys::fold(node)).map(|row| &**row)
    }

    /// Returns a digest that changes whenever a revocation record changes.
    #[must_use]
    pub fn revocations_digest(&self) -> u64 {
        self.revoked_nodes.sum()
    }

    /// Returns `true` if the machine with this node name is revoked.
    ///
    /// `key_hash` is the SHA-256 hash of the public key in the machine's certificate. If it is `None`, only the name is
    /// checked. A name stops being revoked once another machine has joined with that name.
    #[must_use]
    pub fn is_revoked(&self, node: &str, key_hash: Option<&[u8]>) -> bool {
        self.revocation(node).is_some_and(|row| {
            row.successor_key.is_empty() || key_hash.is_some_and(|hash| *hash != *row.successor_key)
        })
    }

    /// Returns the reason to reject a certificate that this datacenter issued for `node`, or `None` if it is
    /// acceptable. See [`MachineCertificate`] for `joined_millis`.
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

    /// Returns `true` if a machine joined under a revoked name, but the join is missing from the state because an older
    /// archive was restored. The machine is recorded again at its next certificate renewal.
    pub(crate) fn is_unrecorded_successor(&self, node: &str, joined_millis: u64) -> bool {
        self.revocation(node).is_some_and(|row| {
            row.from_archive && row.successor_key.is_empty() && joined_millis > row.revoked_millis
        })
    }

    /// Looks up a revocation by the secret hash of a token that it deleted.
    #[must_use]
    pub fn revocation_of_secret(&self, secret_hash: &[u8]) -> Option<&v1::RevokedNode> {
        self.revoked_nodes.with_secret_hash(secret_hash)
    }

    /// Returns `true` if a token belongs to a revoked machine in `datacenter`.
    ///
    /// A restore or replication from the primary datacenter can reintroduce tokens that were deleted before the
    /// revocation. Tokens for the node that were created before the revocation are therefore also treated as revoked.
    #[must_use]
    pub fn is_revoked_token(&self, token: &v1::AclToken, datacenter: &str) -> bool {
        let revocation = identity_node(token, datacenter).and_then(|node| self.revocation(node));
        self.revocation_of_secret(&token.secret_hash).is_some()
            || revocation.is_some_and(|row| token.created_millis < row.revoked_millis)
    }

    /// Returns the tokens that appear to be agent tokens for `node`: they have write access to this node only, and no
    /// ACL or operator write access. This matches tokens with a node identity, and tokens with the conventional Consul
    /// agent policy.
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
                        AclRuleResource::Node
                            | AclRuleResource::NodeGlob
                            | AclRuleResource::Acl
                            | AclRuleResource::Operator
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

    /// Returns the certificate cut-off times for the revocations in `datacenter` that are active at wall-clock time
    /// `now`. The map is keyed by datacenter and service. Leaf certificates issued up to the cut-off time are rejected.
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

/// Returns the (datacenter, service) pairs for which a revoked machine in `datacenter` may hold leaf certificates.
pub fn cut_off_identities<'a>(
    row: &'a v1::RevokedNode,
    datacenter: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let own = row.services.iter();
    let remote = row.remote_services.iter();
    own.map(move |service| (datacenter, service.as_str()))
        .chain(remote.map(|remote| (remote.datacenter.as_str(), remote.service.as_str())))
}

/// Returns the join time from a grant, or 0 if the machine has no ACL token.
///
/// The join time is only used for machines with an ACL token, because only they detect that the servers have lost their
/// record and renew their certificate immediately.
pub(crate) fn joined_millis(grant: &v1::MachineGrant) -> u64 {
    if grant.accessor_id.is_empty() {
        0
    } else {
        grant.joined_millis
    }
}

/// Returns the token's node name if all of its node identities refer to the same node in `datacenter`.
#[must_use]
pub fn identity_node<'a>(token: &'a v1::AclToken, datacenter: &str) -> Option<&'a str> {
    let node = &token.node_identities.first()?.node_name;
    let is_only_node = token.node_identities.iter().all(|identity| {
        identity.node_name.eq_ignore_ascii_case(node) && identity.datacenter == datacenter
    });
    is_only_node.then_some(node)
}

//! Tracks the services for which each machine may hold a valid leaf certificate, so that the certificates can be
//! revoked even after the machine has left (ADR 70).
//!
//! Services are recorded in two ways. The leader records each certificate that it signs for a machine. In addition,
//! when a machine's ACL token is changed or removed, the token's services are recorded, because the token could have
//! been used to fetch certificates from other agents.

use std::sync::Arc;

use weft_proto::ids::UnixMillis;
use weft_proto::service_name::ServiceName;
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use crate::keys;
use crate::machine::MACHINE_RECORDS_MAX;
use crate::revocation::CREDENTIALS_MIN_VERSION;
use crate::state::{CatalogState, MESH_CA_KEY};

/// Maximum number of services that are tracked for one machine.
const HELD_LEAVES_MAX: usize = 4_096;
/// Margin added to a certificate's lifetime, to allow for clock skew between cluster time and the proxies.
const EXPIRY_MARGIN_MILLIS: u64 = 3_600_000;
/// Leaf certificate lifetime assumed if the CA record does not specify one. Equal to the default `LeafCertTTL`.
const DEFAULT_LEAF_TTL_MILLIS: u64 = 72 * 3_600_000;

impl CatalogState {
    /// Returns the services for which `node` may hold an unexpired leaf certificate.
    pub fn held_leaf_services(&self, node: &str) -> impl Iterator<Item = &str> {
        let now = self.cluster_time();
        let holder = self.leaf_holders.get(&*keys::fold(node));
        holder
            .into_iter()
            .flat_map(|holder| &holder.leaves)
            .filter(move |leaf| !has_expired(leaf, now))
            .map(|leaf| leaf.service.as_str())
    }

    /// Records a certificate. Returns `false` if the table or the machine's record is full.
    pub(crate) fn add_held_leaf(&mut self, node: &str, leaf: &v1::HeldLeaf) -> bool {
        let key = keys::name(node);
        let now = self.cluster_time();
        let mut leaves = match self.leaf_holders.get(&key) {
            Some(holder) => holder.leaves.clone(),
            None if self.leaf_holders.len() >= MACHINE_RECORDS_MAX => return false,
            None => Vec::new(),
        };
        leaves.retain(|known| !has_expired(known, now));
        match leaves.binary_search_by(|known| known.service.cmp(&leaf.service)) {
            Ok(at) => {
                leaves[at].expires_millis = leaves[at].expires_millis.max(leaf.expires_millis)
            }
            Err(_) if leaves.len() >= HELD_LEAVES_MAX => return false,
            Err(at) => leaves.insert(at, leaf.clone()),
        }
        let node = node.to_owned();
        self.leaf_holders
            .insert(key, Arc::new(v1::LeafHolder { node, leaves }));
        true
    }

    /// Returns an agent token's node name, and the leaf certificates that could have been fetched with the token.
    pub(crate) fn fetchable_leaves(
        &self,
        token: &v1::AclToken,
    ) -> Option<(String, Vec<v1::HeldLeaf>)> {
        let [identity] = &token.node_identities[..] else {
            return None;
        };
        if self.cluster_version() < CREDENTIALS_MIN_VERSION {
            return None;
        }
        let roots = &self.mesh_ca.get(MESH_CA_KEY)?.roots;
        let longest = roots.iter().map(|root| root.leaf_ttl_max_millis).max();
        let lifetime = longest
            .filter(|millis| *millis > 0)
            .unwrap_or(DEFAULT_LEAF_TTL_MILLIS);
        let expires_millis = self.cluster_time().get().saturating_add(lifetime);
        let leaves = self
            .written_services(token, &identity.datacenter)
            .into_iter()
            .map(|service| v1::HeldLeaf {
                service,
                expires_millis,
            });
        Some((identity.node_name.clone(), leaves.collect()))
    }

    /// Returns the services on which the token has write permission by exact name. Write permission includes requesting
    /// certificates for the service.
    #[must_use]
    pub fn written_services(&self, token: &v1::AclToken, datacenter: &str) -> Vec<String> {
        let rules = self.token_rules(token, datacenter);
        rules.iter().filter_map(written_service).collect()
    }

    /// Returns `true` if a token can request leaf certificates through a prefix or glob rule, rather than only for
    /// explicitly named services.
    #[must_use]
    pub fn writes_unnamed_services(&self, token: &v1::AclToken, datacenter: &str) -> bool {
        self.token_rules(token, datacenter).iter().any(|rule| {
            rule.access() == AclRuleAccess::Write
                && matches!(
                    rule.resource(),
                    AclRuleResource::Service
                        | AclRuleResource::NamespacedService
                        | AclRuleResource::ServiceGlob
                        | AclRuleResource::NamespacedServiceGlob
                )
                && written_service(rule).is_none()
        })
    }

    /// Returns the nodes that hold only expired certificates at cluster time `now`.
    pub(crate) fn expired_leaf_holders(&self, now: UnixMillis) -> impl Iterator<Item = &str> {
        self.leaf_holders
            .values()
            .filter(move |holder| holder.leaves.iter().all(|leaf| has_expired(leaf, now)))
            .map(|holder| holder.node.as_str())
    }
}

fn has_expired(leaf: &v1::HeldLeaf, now: UnixMillis) -> bool {
    leaf.expires_millis.saturating_add(EXPIRY_MARGIN_MILLIS) <= now.get()
}

/// Returns the qualified service name if the rule grants write permission on exactly one service.
fn written_service(rule: &v1::AclRule) -> Option<String> {
    if rule.access() != AclRuleAccess::Write || rule.prefix || rule.namespace_prefix {
        return None;
    }
    let namespace = match rule.resource() {
        AclRuleResource::Service => "",
        AclRuleResource::NamespacedService => &rule.namespace,
        _ => return None,
    };
    Some(ServiceName::new(namespace, &rule.label).to_string())
}

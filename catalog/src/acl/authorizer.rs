//! The permissions of one token.
//!
//! Owns: [`TokenAuthorizer`], which applies the token's rules and, where there are none, the default policy.
//! Never: checks whether the token has expired or still exists.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use weft_proto::v1;

use super::merged_rules::RuleTables;
use super::merged_rules::{LabelRule, MergedRules};
use super::policy_pool::{PolicyPool, SHARED_RULES_MIN, SharedPolicy};
use super::{AclAccess, AclDecision, AclDefaults, AclResource, Authorizer};

/// The permissions of one token, compiled from the rules of all its policies, roles and identities.
pub struct TokenAuthorizer {
    /// Without the rules of the sources in `shared`.
    token: Arc<v1::AclResolvedToken>,
    /// By position among the token's sources.
    shared: Vec<(usize, Arc<SharedPolicy>)>,
    defaults: AclDefaults,
    rules: MergedRules,
    fingerprint: u64,
}

impl TokenAuthorizer {
    /// Compiles the rules of `token`. Decisions then cost no allocation.
    #[must_use]
    pub fn new(token: Arc<v1::AclResolvedToken>, defaults: AclDefaults) -> Self {
        Self::with_shared(token, Vec::new(), defaults)
    }

    /// As [`Self::new`], for an authorizer that is kept: its large policies are those in `pool`.
    #[must_use]
    pub fn sharing(
        mut token: v1::AclResolvedToken,
        defaults: AclDefaults,
        pool: &PolicyPool,
    ) -> Self {
        let large = token
            .sources
            .iter_mut()
            .enumerate()
            .filter(|(_, source)| source.rules.len() >= SHARED_RULES_MIN);
        let shared = large
            .map(|(at, source)| (at, pool.share(std::mem::take(&mut source.rules))))
            .collect();
        Self::with_shared(Arc::new(token), shared, defaults)
    }

    fn with_shared(
        token: Arc<v1::AclResolvedToken>,
        shared: Vec<(usize, Arc<SharedPolicy>)>,
        defaults: AclDefaults,
    ) -> Self {
        let own = RuleTables::new(token.sources.iter().flat_map(|source| &source.rules));
        let mut layers: Vec<_> = shared
            .iter()
            .map(|(_, policy)| policy.tables.clone())
            .collect();
        layers.sort_by_key(|layer| layer.digest);
        layers.dedup_by_key(|layer| layer.digest);
        layers.push(Arc::new(own));
        let rules = MergedRules::new(layers, defaults.allow);
        let fingerprint = fingerprint(&rules, defaults);
        Self {
            token,
            shared,
            defaults,
            rules,
            fingerprint,
        }
    }

    /// The token's policies and identities, each with its rules. The `rules` of the sources themselves may be missing.
    pub fn sources(&self) -> impl Iterator<Item = (&v1::AclRuleSource, &[v1::AclRule])> {
        self.token.sources.iter().enumerate().map(|(at, source)| {
            let shared = self.shared.iter().find(|(place, _)| *place == at);
            (
                source,
                shared.map_or(&source.rules[..], |(_, policy)| &policy.rules[..]),
            )
        })
    }

    /// The rule that decides about a request. `None`: the default policy does, or every token may list keys.
    pub(super) fn deciding_rule(
        &self,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        if self.may_everybody_list(resource, access) {
            return None;
        }
        self.rules.deciding(resource, name, access)
    }

    /// Whether this is a list of keys that every token may request, because it sees only keys that it may read.
    fn may_everybody_list(&self, resource: AclResource, access: AclAccess) -> bool {
        resource == AclResource::KeyPrefix
            && access != AclAccess::Write
            && !self.defaults.key_list_policy
    }

    /// Tokens, policies and snapshots need a rule: the default policy never permits to change permissions.
    fn decision(
        &self,
        resource: AclResource,
        rule: Option<LabelRule<'_>>,
        access: AclAccess,
    ) -> AclDecision {
        match rule {
            Some(rule) => by_rule(rule.gives(access)),
            None => AclDecision {
                allowed: self.defaults.allow && resource != AclResource::Acl,
                reason: "acl.default_policy",
                by_default: true,
            },
        }
    }
}

impl Authorizer for TokenAuthorizer {
    fn allows(&self, resource: AclResource, name: &[u8], access: AclAccess) -> AclDecision {
        if self.may_everybody_list(resource, access) {
            return by_rule(true);
        }
        // Reading all keys with a prefix is listing them.
        let access = match (resource, access) {
            (AclResource::KeyPrefix, AclAccess::Read) => AclAccess::List,
            _ => access,
        };
        let rule = self.rules.deciding(resource, name, access);
        self.decision(resource, rule, access)
    }

    fn allows_any_in(&self, namespace: &str, resource: AclResource, access: AclAccess) -> bool {
        let rule = self.rules.any_in(namespace, resource, access);
        self.decision(resource, rule, access).allowed
    }

    fn allows_all_in(&self, namespace: &str, resource: AclResource, access: AclAccess) -> bool {
        let rule = self.rules.all_in(namespace, resource, access);
        self.decision(resource, rule, access).allowed
    }

    fn reads_keys_below(&self, prefix: &[u8]) -> (bool, bool) {
        let rules = self.rules.about(AclResource::Key);
        let read = AclAccess::Read;
        let covering = self
            .decision(AclResource::Key, rules.longest_prefix(prefix), read)
            .allowed;
        let has_exception = rules.below(prefix).any(|rule| rule.gives(read) != covering);
        (covering || has_exception, covering && !has_exception)
    }

    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn token(&self) -> Option<&v1::AclResolvedToken> {
        Some(&self.token)
    }
}

const fn by_rule(allowed: bool) -> AclDecision {
    AclDecision {
        allowed,
        reason: "acl.rule",
        by_default: false,
    }
}

/// Hash of everything that decisions depend on. It is cryptographic, because cached responses are shared between tokens
/// with the same fingerprint, and users choose labels. Never 0, which is the fingerprint of disabled ACLs.
fn fingerprint(rules: &MergedRules, defaults: AclDefaults) -> u64 {
    let mut hasher = Sha256::new();
    hasher.update([u8::from(defaults.allow), u8::from(defaults.key_list_policy)]);
    for layer in &rules.layers {
        hasher.update(layer.digest);
    }
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(hasher.finalize());
    u64::from_le_bytes([a, b, c, d, e, f, g, h]).max(1)
}

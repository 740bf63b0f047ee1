//! Evaluates the permissions of a single ACL token.
//!
//! [`TokenAuthorizer`] applies the token's rules and falls back to the default policy if no rule matches. It does not
//! check whether the token has expired or still exists.

use std::sync::Arc;

use sha2::{Digest as _, Sha256};
use weft_proto::v1;

use super::glob_rule::GlobTable;
use super::merged_rules::RuleTables;
use super::merged_rules::{LabelRule, MergedRules};
use super::policy_pool::{PolicyPool, SHARED_RULES_MIN, SharedPolicy};
use super::token_rules::TokenRules;
use super::{AclAccess, AclDecision, AclDefaults, AclResource, Authorizer};

/// The permissions of one token, compiled from the rules of all its policies, roles and identities.
pub struct TokenAuthorizer {
    /// The resolved token. The rules of large policies are moved out of the token into `shared`.
    token: Arc<v1::AclResolvedToken>,
    /// Large policies shared with other tokens, each paired with its index in the token's `sources`.
    shared: Vec<(usize, Arc<SharedPolicy>)>,
    defaults: AclDefaults,
    rules: TokenRules,
    fingerprint: u64,
}

impl TokenAuthorizer {
    /// Compiles the rules of `token`, so that later access checks do not allocate.
    #[must_use]
    pub fn new(token: Arc<v1::AclResolvedToken>, defaults: AclDefaults) -> Self {
        Self::with_shared(token, Vec::new(), defaults)
    }

    /// Like [`Self::new`], but shares large compiled policies with other tokens through `pool`. Intended for long-lived
    /// authorizers.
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
        let own = || token.sources.iter().flat_map(|source| &source.rules);
        let mut layers: Vec<_> = shared
            .iter()
            .map(|(_, policy)| policy.tables.clone())
            .collect();
        layers.sort_by_key(|layer| layer.digest);
        layers.dedup_by_key(|layer| layer.digest);
        layers.push(Arc::new(RuleTables::new(own())));
        let globs = shared.iter().filter_map(|(_, policy)| policy.globs.clone());
        let rules = TokenRules {
            labels: MergedRules::new(layers, defaults.allow),
            globs: globs.chain(GlobTable::new(own()).map(Arc::new)).collect(),
        };
        let fingerprint = fingerprint(&rules, defaults);
        Self {
            token,
            shared,
            defaults,
            rules,
            fingerprint,
        }
    }

    /// Returns the token's policies and identities, each paired with its rules. Use the paired slice rather than the
    /// source's `rules` field, which is empty for shared policies.
    pub fn sources(&self) -> impl Iterator<Item = (&v1::AclRuleSource, &[v1::AclRule])> {
        self.token.sources.iter().enumerate().map(|(at, source)| {
            let shared = self.shared.iter().find(|(place, _)| *place == at);
            (
                source,
                shared.map_or(&source.rules[..], |(_, policy)| &policy.rules[..]),
            )
        })
    }

    /// Returns the rule that decides a request. Returns `None` if the default policy applies, or if the request is a
    /// key listing that needs no permission.
    pub(super) fn deciding_rule(
        &self,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        if self.is_unrestricted_listing(resource, access) {
            return None;
        }
        self.rules.deciding(resource, name, access)
    }

    /// Returns `true` if the request is a key listing that needs no permission. Such a listing returns only the keys
    /// that the token may read.
    fn is_unrestricted_listing(&self, resource: AclResource, access: AclAccess) -> bool {
        resource == AclResource::KeyPrefix
            && access != AclAccess::Write
            && !self.defaults.key_list_policy
    }

    /// Builds the decision from the matching rule, or from the default policy if there is no rule. The default policy
    /// never grants the `acl` permission, so access to tokens, policies and snapshots needs an explicit rule.
    fn decision(
        &self,
        resource: AclResource,
        rule: Option<LabelRule<'_>>,
        access: AclAccess,
    ) -> AclDecision {
        match rule {
            Some(rule) => by_rule(rule.grants(access)),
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
        if self.is_unrestricted_listing(resource, access) {
            return by_rule(true);
        }
        // Reading all keys under a prefix requires `list` access.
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
        let read = AclAccess::Read;
        let for_all = self.rules.all_keys_below(prefix, read);
        (
            self.rules.may_read_key_below(prefix),
            self.decision(AclResource::Key, for_all, read).allowed,
        )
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

/// Hashes all inputs that affect access decisions. The hash is cryptographic because tokens with the same fingerprint
/// share cached responses, and rule labels are user-controlled. Never returns 0, which is reserved for disabled ACLs.
fn fingerprint(rules: &TokenRules, defaults: AclDefaults) -> u64 {
    let mut hasher = Sha256::new();
    hasher.update([u8::from(defaults.allow), u8::from(defaults.key_list_policy)]);
    for layer in &rules.labels.layers {
        hasher.update(layer.digest);
    }
    for table in &rules.globs {
        hasher.update(b"globs");
        hasher.update(table.digest);
    }
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(hasher.finalize());
    u64::from_le_bytes([a, b, c, d, e, f, g, h]).max(1)
}

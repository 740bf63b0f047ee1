//! Combines a token's glob rules with its exact and prefix rules (ADR 88).
//!
//! Glob rules have no precedence among themselves. A name is decided by the first of these that exists:
//!
//! 1. a matching glob rule that denies,
//! 2. the exact or prefix rule for the name, if it denies or grants the access,
//! 3. a matching glob rule that grants the access,
//! 4. the exact or prefix rule for the name, which grants too little, or else the default policy.
//!
//! Questions about many names never overstate the token's permissions, except for [`TokenRules::may_read_key_below`].

use std::sync::Arc;

use weft_proto::service_name::{DEFAULT_NAMESPACE, WILDCARD, is_default};

use super::glob_rule::{GlobRule, GlobTable};
use super::merged_rules::{ALL_SERVICES, LabelRule, MergedRules, NamespaceBlock, split_name};
use super::{AclAccess, AclResource};

/// A byte that occurs in no label, because it is not valid in UTF-8. Only wildcards and prefixes match it.
const FILLER: u8 = 0xff;

/// All compiled rules of a token. Each method returns the deciding rule, or `None` if the default policy applies.
pub(super) struct TokenRules {
    /// The exact and prefix rules.
    pub(super) labels: MergedRules,
    pub(super) globs: Vec<Arc<GlobTable>>,
}

impl TokenRules {
    /// Returns the rule that decides `access` to `name`.
    pub(super) fn deciding(
        &self,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        let name = resource.fold_name(name);
        let (namespace, name) = split_name(resource, &name);
        match (resource, access) {
            (AclResource::KeyPrefix, AclAccess::Write) => self.all_keys_below(name, access),
            (AclResource::Intention, AclAccess::Write) if name == ALL_SERVICES => {
                self.all_in(namespace, resource, access)
            }
            (AclResource::Intention, _) if name == ALL_SERVICES => {
                self.any_in(namespace, resource, access)
            }
            _ => self.for_name(namespace, resource, name, access),
        }
    }

    fn for_name(
        &self,
        namespace: &str,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        let by_label = self.labels.for_name(namespace, resource, name, access);
        if self.globs.is_empty() {
            return by_label;
        }
        let mut granting = None;
        for glob in self.globs_about(resource) {
            if glob.covers(namespace) && glob.pattern.matches(name) {
                let effect = glob.effect(resource);
                if effect.denies() {
                    return Some(effect);
                }
                granting = granting.or(effect.grants(access).then_some(effect));
            }
        }
        // Outside `default`, a top-level rule only takes the place of the default policy.
        let is_explicit = |rule: &LabelRule<'_>| rule.block.is_some() || is_default(namespace);
        by_label
            .filter(|rule| is_explicit(rule) && (rule.denies() || rule.grants(access)))
            .or(granting)
            .or(by_label)
            .or_else(|| self.denial_of_all_services(resource))
    }

    /// Returns the rule that decides whether `access` is granted to every key that starts with `prefix`.
    pub(super) fn all_keys_below(&self, prefix: &[u8], access: AclAccess) -> Option<LabelRule<'_>> {
        let key = AclResource::Key;
        if let Some(denial) = self.denying(key, |glob| glob.pattern.matches_any_below(prefix)) {
            return Some(denial);
        }
        let labels = self.labels.about(key);
        match self.granting(key, access, |glob| glob.pattern.matches_all_below(prefix)) {
            Some(granting) => {
                let mut affecting = labels.below(prefix).chain(labels.longest_prefix(prefix));
                affecting.find(|rule| rule.denies()).or(Some(granting))
            }
            None => labels.find_for_tree(prefix, access),
        }
    }

    /// Returns `false` if the token may read no key that starts with `prefix`. The result can be `true` although several
    /// deny rules together cover all readable keys, so callers must still check each key.
    pub(super) fn may_read_key_below(&self, prefix: &[u8]) -> bool {
        let key = AclResource::Key;
        let read = AclAccess::Read;
        let denial = self.denying(key, |glob| glob.pattern.matches_all_below(prefix));
        let granting = self.granting(key, read, |glob| glob.pattern.matches_any_below(prefix));
        let labels = self.labels.about(key);
        let by_default = self.labels.allows_by_default || granting.is_some();
        let covering = labels.longest_prefix(prefix);
        denial.is_none()
            && (covering.map_or(by_default, |rule| rule.grants(read))
                || labels.below(prefix).any(|rule| rule.grants(read)))
    }

    /// Returns the rule that decides whether `access` is granted to at least one name in `namespace`. Pass `*` to
    /// search all namespaces.
    pub(super) fn any_in(
        &self,
        namespace: &str,
        resource: AclResource,
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        if self.globs_about(resource).next().is_none() {
            return self.labels.any_in(namespace, resource, access);
        }
        // A deny glob can cancel a granting rule entirely, so a rule counts only if access to one of its names is
        // really granted.
        let decide = |block: Option<&NamespaceBlock>, name: &[u8]| match block {
            _ if !resource.has_namespaces() => {
                self.for_name(DEFAULT_NAMESPACE, resource, name, access)
            }
            _ if namespace != WILDCARD => self.for_name(namespace, resource, name, access),
            Some(block) => self.for_name(&block.example(), resource, name, access),
            None => self.for_name(DEFAULT_NAMESPACE, resource, name, access),
        };
        let labels = self.labels.rules_in(namespace, resource);
        let of_labels = labels.filter(|rule| rule.grants(access)).map(|rule| {
            let mut name = rule.label.to_vec();
            name.extend(rule.prefix.then_some(FILLER));
            decide(rule.block, &name)
        });
        let of_globs = self
            .globs_about(resource)
            .filter(|glob| glob.effect(resource).grants(access))
            .map(|glob| decide(glob.block.as_ref(), &glob.pattern.example(FILLER)));
        let mut decisions = of_labels.chain(of_globs).flatten();
        decisions
            .find(|rule| rule.grants(access))
            .or_else(|| decide(None, &[FILLER]))
    }

    /// Returns the rule that decides whether `access` is granted to every name in `namespace`. Pass `*` to check all
    /// namespaces.
    pub(super) fn all_in(
        &self,
        namespace: &str,
        resource: AclResource,
        access: AclAccess,
    ) -> Option<LabelRule<'_>> {
        let covers = |glob: &GlobRule| !resource.has_namespaces() || glob.covers(namespace);
        let denial = self.denying(resource, |glob| namespace == WILDCARD || covers(glob));
        if denial.is_some() {
            return denial;
        }
        let by_label = self.labels.all_in(namespace, resource, access);
        if by_label.is_some_and(|rule| rule.grants(access)) {
            return by_label;
        }
        let is_for_all = |glob: &GlobRule| covers(glob) && glob.pattern.matches_all_below(b"");
        match self.granting(resource, access, is_for_all) {
            Some(granting) => {
                let mut labels = self.labels.rules_in(namespace, resource);
                labels.find(|rule| rule.denies()).or(Some(granting))
            }
            None => by_label.or_else(|| self.denial_of_all_services(resource)),
        }
    }

    /// Returns a top-level `service_glob "**"` that denies. Like `service_prefix ""`, it overrides the default policy
    /// `allow` in other namespaces too.
    fn denial_of_all_services(&self, resource: AclResource) -> Option<LabelRule<'_>> {
        self.denying(resource, |glob| {
            self.labels.allows_by_default
                && glob.block.is_none()
                && glob.pattern.matches_all_below(b"")
        })
    }

    fn denying(
        &self,
        resource: AclResource,
        applies: impl Fn(&GlobRule) -> bool,
    ) -> Option<LabelRule<'_>> {
        self.globs_about(resource)
            .find(|glob| glob.effect(resource).denies() && applies(glob))
            .map(|glob| glob.effect(resource))
    }

    fn granting(
        &self,
        resource: AclResource,
        access: AclAccess,
        applies: impl Fn(&GlobRule) -> bool,
    ) -> Option<LabelRule<'_>> {
        self.globs_about(resource)
            .find(|glob| glob.effect(resource).grants(access) && applies(glob))
            .map(|glob| glob.effect(resource))
    }

    fn globs_about(&self, resource: AclResource) -> impl Iterator<Item = &GlobRule> {
        let all = self.globs.iter().flat_map(|table| &table.rules);
        all.filter(move |glob| glob.is_about(resource))
    }
}

//! Explains ACL decisions for `weft acl why`.
//!
//! Lists the matching rules in order of precedence, each with its source. [`TokenAuthorizer::explain`] does not make
//! the decision itself; it finds the source of the rule that the authorizer selected.

use std::cmp::Reverse;

use weft_proto::service_name::{WILDCARD, is_default};
use weft_proto::v1::{self, AclRuleAccess};

use super::glob_rule::GlobRule;
use super::merged_rules::{
    LabelRule, NamespaceBlock, granted_access, intention_access, split_name, subject,
};
use super::{AclAccess, AclResource, Authorizer as _, TokenAuthorizer, glob_resource, rule_text};

/// Explanation of why a request is allowed or denied.
#[derive(Clone, Debug, PartialEq)]
pub struct DecisionPath {
    pub allowed: bool,
    /// True if no rule matched and the default policy was applied.
    pub by_default: bool,
    /// The rule that decided the request. `None` if `by_default` is true. Also `None` for key listings, which need no
    /// permission unless `acl.enable_key_list_policy` is set.
    pub deciding: Option<MatchedRule>,
    /// The remaining rules that match the requested name, highest precedence first.
    pub others: Vec<MatchedRule>,
}

/// A rule that matches a request, together with the policy or identity that it comes from.
#[derive(Clone, Debug, PartialEq)]
pub struct MatchedRule {
    /// The policy or identity that contains the rule, for example `policy "kv-ro"`.
    pub source: String,
    /// Name of the role that provides `source`. Empty if the source is attached directly to the token.
    pub role: String,
    pub rule: v1::AclRule,
}

impl MatchedRule {
    /// Formats the rule as a single line, for example `key_prefix "app/" { policy = "read" }`.
    #[must_use]
    pub fn text(&self) -> String {
        rule_text::one_line(&self.rule)
    }
}

impl TokenAuthorizer {
    /// Explains why a request is allowed or denied. Returns the deciding rule with its source, and the matching rules
    /// that it overrides.
    #[must_use]
    pub fn explain(&self, resource: AclResource, name: &[u8], access: AclAccess) -> DecisionPath {
        let decision = self.allows(resource, name, access);
        let deciding = self.deciding_rule(resource, name, access);
        let mut rules = self.matching_rules(resource, name, access, deciding);
        let place = deciding.and_then(|deciding| {
            rules
                .iter()
                .position(|matched| is_part_of(&matched.rule, deciding, resource))
        });
        DecisionPath {
            allowed: decision.allowed,
            by_default: decision.by_default,
            deciding: place.map(|place| rules.remove(place)),
            others: rules,
        }
    }

    /// Returns the rules from all sources that match a request, highest precedence first.
    fn matching_rules(
        &self,
        resource: AclResource,
        name: &[u8],
        access: AclAccess,
        deciding: Option<LabelRule<'_>>,
    ) -> Vec<MatchedRule> {
        let mut rules: Vec<MatchedRule> = self
            .sources()
            .flat_map(|(source, rules)| rules.iter().map(move |rule| (source, rule)))
            .filter(|(_, rule)| {
                // Always include the deciding rule: a rule for all services in `default` can also deny access to
                // services in other namespaces.
                let has_decided = resource.has_namespaces()
                    && deciding.is_some_and(|deciding| is_part_of(rule, deciding, resource));
                has_decided || applies(rule, resource, name, access)
            })
            .map(|(source, rule)| MatchedRule {
                source: source.name.clone(),
                role: source.role.clone(),
                rule: rule.clone(),
            })
            .collect();
        rules.sort_by_key(|matched| {
            let block = NamespaceBlock::of(&matched.rule);
            // Deny globs precede all other rules, and granting globs follow them.
            let rank = match GlobRule::of(&matched.rule) {
                Some(glob) if glob.effect(resource).denies() => 2,
                None => 1,
                Some(_) => 0,
            };
            Reverse((
                rank,
                block.is_none(),
                block,
                precedence(&matched.rule, resource),
            ))
        });
        rules
    }
}

/// Returns `true` if `rule` is relevant to the request.
fn applies(rule: &v1::AclRule, resource: AclResource, name: &[u8], access: AclAccess) -> bool {
    let name = resource.fold_name(name);
    let (namespace, name) = split_name(resource, &name);
    let is_covered =
        NamespaceBlock::of(rule).map_or(is_default(namespace), |block| block.covers(namespace));
    if !is_covered && namespace != WILDCARD {
        return false;
    }
    if let Some(glob) = GlobRule::of(rule) {
        return glob.is_about(resource)
            && match (resource, access) {
                (AclResource::KeyPrefix, AclAccess::Write) => glob.pattern.matches_any_below(name),
                (AclResource::Intention, _) if name == b"*" => true,
                _ => glob.pattern.matches(name),
            };
    }
    let Some((about, prefix, label)) = subject(rule) else {
        return false;
    };
    let label = label.as_bytes();
    let is_related = match resource {
        AclResource::KeyPrefix => about == AclResource::Key,
        AclResource::Intention => about == AclResource::Service,
        AclResource::Mesh | AclResource::Peering => {
            about == resource || about == AclResource::Operator
        }
        _ => about == resource,
    };
    // A request that covers many names is also affected by the rules for the individual names.
    let is_included = match (resource, access) {
        (AclResource::KeyPrefix, AclAccess::Write) => label.starts_with(name),
        (AclResource::Intention, _) => name == b"*",
        _ => false,
    };
    is_related && (is_included || name == label || (prefix && name.starts_with(label)))
}

/// Returns the sort key for rule precedence. The criteria are, in order: the rule is for the requested resource kind,
/// its label is exact, its label is longer, its access level is stronger.
fn precedence(
    rule: &v1::AclRule,
    resource: AclResource,
) -> (bool, bool, usize, AclRuleAccess, AclRuleAccess) {
    let is_own = subject(rule).is_some_and(|(about, ..)| about == resource);
    let intentions = match resource {
        AclResource::Intention => rule.intentions(),
        _ => AclRuleAccess::Unspecified,
    };
    let access = granted_access(rule);
    (is_own, !rule.prefix, rule.label.len(), intentions, access)
}

/// Returns `true` if `rule` supplied the label and access level of the merged rule `deciding`.
fn is_part_of(rule: &v1::AclRule, deciding: LabelRule<'_>, resource: AclResource) -> bool {
    let access = match resource {
        AclResource::Intention => intention_access(granted_access(rule), rule.intentions()),
        _ => granted_access(rule),
    };
    let target = if deciding.is_glob {
        glob_resource(rule).map(|about| (about, false, rule.pattern.as_str().into()))
    } else {
        subject(rule)
    };
    target.is_some_and(|(about, prefix, label)| {
        prefix == deciding.prefix
            && *label.as_bytes() == *deciding.label
            && (!resource.has_namespaces() || about == AclResource::Service)
    }) && access == deciding.access
        && NamespaceBlock::of(rule).as_ref() == deciding.block
}

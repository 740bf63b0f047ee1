//! Explains a decision to operators: `weft acl why`.
//!
//! Owns: the order in which rules are presented, and their sources.
//! Never: decides: [`TokenAuthorizer::explain`] looks for the source of the rule that already decided.

use std::cmp::Reverse;

use weft_proto::service_name::{WILDCARD, is_default};
use weft_proto::v1::{self, AclRuleAccess};

use super::merged_rules::{
    LabelRule, NamespaceBlock, given_access, intention_access, split_name, subject,
};
use super::{AclAccess, AclResource, Authorizer as _, TokenAuthorizer, rule_text};

/// Why a request is allowed or denied.
#[derive(Clone, Debug, PartialEq)]
pub struct DecisionPath {
    pub allowed: bool,
    /// No rule applies, so the default policy decided.
    pub by_default: bool,
    /// The rule that decided. `None` with `by_default`, and for lists of keys, which every token may request unless
    /// `acl.enable_key_list_policy` is set.
    pub deciding: Option<MatchedRule>,
    /// The other rules about the same name, those that take precedence first.
    pub others: Vec<MatchedRule>,
}

/// A rule that applies to a request, and where the token has it from.
#[derive(Clone, Debug, PartialEq)]
pub struct MatchedRule {
    /// For example `policy "kv-ro"`.
    pub source: String,
    /// Name of the role with this source; empty: the token itself.
    pub role: String,
    pub rule: v1::AclRule,
}

impl MatchedRule {
    /// The rule in one line, for example `key_prefix "app/" { policy = "read" }`.
    #[must_use]
    pub fn text(&self) -> String {
        rule_text::one_line(&self.rule)
    }
}

impl TokenAuthorizer {
    /// Why a request is allowed or denied: the rule that decided, with its source, and those that lost against it.
    #[must_use]
    pub fn explain(&self, resource: AclResource, name: &[u8], access: AclAccess) -> DecisionPath {
        let decision = self.allows(resource, name, access);
        let deciding = self.deciding_rule(resource, name, access);
        let mut rules = self.rules_about(resource, name, access, deciding);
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

    /// The rules of all sources that apply to a request, those that take precedence first.
    fn rules_about(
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
                // A rule for all services in `default` can deny those of another namespace.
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
            Reverse((block.is_none(), block, precedence(&matched.rule, resource)))
        });
        rules
    }
}

/// Whether a rule is considered for a request.
fn applies(rule: &v1::AclRule, resource: AclResource, name: &[u8], access: AclAccess) -> bool {
    let Some((about, prefix, label)) = subject(rule) else {
        return false;
    };
    let label = label.as_bytes();
    let name = resource.fold_name(name);
    let (namespace, name) = split_name(resource, &name);
    let is_covered =
        NamespaceBlock::of(rule).map_or(is_default(namespace), |block| block.covers(namespace));
    if !is_covered && namespace != WILDCARD {
        return false;
    }
    let is_related = match resource {
        AclResource::KeyPrefix => about == AclResource::Key,
        AclResource::Intention => about == AclResource::Service,
        AclResource::Mesh | AclResource::Peering => {
            about == resource || about == AclResource::Operator
        }
        _ => about == resource,
    };
    // Rules about single names also decide about requests for many of them.
    let is_included = match (resource, access) {
        (AclResource::KeyPrefix, AclAccess::Write) => label.starts_with(name),
        (AclResource::Intention, _) => name == b"*",
        _ => false,
    };
    is_related && (is_included || name == label || (prefix && name.starts_with(label)))
}

/// Orders rules: those about the resource itself, exact labels, long labels, strong access.
fn precedence(
    rule: &v1::AclRule,
    resource: AclResource,
) -> (bool, bool, usize, AclRuleAccess, AclRuleAccess) {
    let is_own = subject(rule).is_some_and(|(about, ..)| about == resource);
    let intentions = match resource {
        AclResource::Intention => rule.intentions(),
        _ => AclRuleAccess::Unspecified,
    };
    let access = given_access(rule);
    (is_own, !rule.prefix, rule.label.len(), intentions, access)
}

/// Whether the merged rule `deciding` has its label and access from `rule`.
fn is_part_of(rule: &v1::AclRule, deciding: LabelRule<'_>, resource: AclResource) -> bool {
    let access = match resource {
        AclResource::Intention => intention_access(given_access(rule), rule.intentions()),
        _ => given_access(rule),
    };
    subject(rule).is_some_and(|(about, prefix, label)| {
        prefix == deciding.prefix
            && *label.as_bytes() == *deciding.label
            && (!resource.has_namespaces() || about == AclResource::Service)
    }) && access == deciding.access
        && NamespaceBlock::of(rule).as_ref() == deciding.block
}

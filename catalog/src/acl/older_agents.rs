//! Expresses deny globs as exact and prefix rules, for agents and datacenters before cluster version 7 (ADR 88).
//!
//! Those versions ignore glob rules. Ignoring a granting glob is safe, but ignoring a deny glob is not. The substitutes
//! deny every name that starts with the text before the pattern's first wildcard, and they override each more specific
//! rule that the pattern could match. They deny more than the glob, and never less.

use std::collections::BTreeSet;

use weft_proto::service_name::DEFAULT_NAMESPACE;
use weft_proto::v1::{self, AclRuleAccess, AclRuleResource};

use super::glob_rule::GlobRule;
use super::merged_rules::{NamespaceBlock, subject};
use super::{AclResource, glob_resource, has_glob_rules, identity};

/// Name of the rule source with the substitutes. Older agents print it when they deny a request.
const SOURCE_NAME: &str = "a deny glob, which this agent can only approximate until it is upgraded";

/// The names that an exact or prefix rule applies to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RuleTarget {
    resource: AclResource,
    block: Option<NamespaceBlock>,
    prefix: bool,
    label: String,
}

/// Adds substitutes for the deny globs of a token that is sent to an agent.
///
/// Every agent receives them, and current agents skip them. An agent stores its tokens on disk, so the substitutes also
/// take effect if that agent is rolled back.
pub fn add_substitutes(token: &mut v1::AclResolvedToken) {
    let rules = || token.sources.iter().flat_map(|source| &source.rules);
    let globs = deny_globs(rules());
    if globs.is_empty() {
        return;
    }
    let targets = rules().filter_map(RuleTarget::of).collect();
    let rules = substitutes(&globs, &targets).map(|rule| v1::AclRule {
        only_for_older_agents: true,
        ..rule
    });
    token.sources.push(v1::AclRuleSource {
        name: SOURCE_NAME.to_owned(),
        role: String::new(),
        rules: rules.collect(),
    });
}

/// Replaces the glob rules in the policies that are replicated to an older datacenter. Returns `true` if there were any.
///
/// That datacenter can combine any policies in a token, so the substitutes override the rules of all policies, and of
/// the identities of all replicated tokens and roles.
pub fn replace_glob_rules(rows: &mut v1::AclRows) -> bool {
    if !rows.policies.iter().any(|one| has_glob_rules(&one.parsed)) {
        return false;
    }
    let targets = replicated_targets(rows);
    for policy in &mut rows.policies {
        let globs = deny_globs(policy.parsed.iter());
        policy.parsed.retain(|rule| glob_resource(rule).is_none());
        policy.parsed.extend(substitutes(&globs, &targets));
    }
    true
}

fn deny_globs<'a>(rules: impl Iterator<Item = &'a v1::AclRule>) -> Vec<GlobRule> {
    let globs = rules.filter_map(GlobRule::of);
    globs.filter(GlobRule::denies_anything).collect()
}

fn replicated_targets(rows: &v1::AclRows) -> BTreeSet<RuleTarget> {
    let of_tokens = rows.tokens.iter().flat_map(|token| {
        identity_rules(
            &token.service_identities,
            &token.node_identities,
            &token.templated_policies,
        )
    });
    let of_roles = rows.roles.iter().flat_map(|role| {
        identity_rules(
            &role.service_identities,
            &role.node_identities,
            &role.templated_policies,
        )
    });
    let of_identities = of_tokens.chain(of_roles);
    let of_policies = rows.policies.iter().flat_map(|policy| &policy.parsed);
    of_policies
        .filter_map(RuleTarget::of)
        .chain(of_identities.filter_map(|rule| RuleTarget::of(&rule)))
        .collect()
}

fn identity_rules(
    services: &[v1::AclServiceIdentity],
    nodes: &[v1::AclNodeIdentity],
    templates: &[v1::AclTemplatedPolicy],
) -> Vec<v1::AclRule> {
    let services = services
        .iter()
        .map(|one| identity::service_rules(&one.service_name));
    let nodes = nodes.iter().map(|one| identity::node_rules(&one.node_name));
    let templates = templates
        .iter()
        .filter_map(|one| identity::template_rules(&one.template_name, &one.variable_name));
    services.chain(nodes).chain(templates).flatten().collect()
}

/// Returns deny rules that cover `globs`, and that take precedence over rules with any of the `targets`.
fn substitutes(
    globs: &[GlobRule],
    targets: &BTreeSet<RuleTarget>,
) -> impl Iterator<Item = v1::AclRule> + use<> {
    let mut denied = BTreeSet::new();
    for glob in globs {
        let start = RuleTarget {
            resource: glob.resource,
            block: glob.block.clone(),
            prefix: glob.pattern.has_wildcard(),
            label: glob.pattern.literal_start(),
        };
        for target in targets.iter().filter(|target| target.competes_with(glob)) {
            // Any rule in a block with higher precedence would win, even if its prefix is shorter.
            if target.block != start.block {
                denied.insert(RuleTarget {
                    block: target.block.clone(),
                    ..start.clone()
                });
            }
            if target.label.starts_with(&start.label) && target.overlaps(glob) {
                denied.insert(target.clone());
            }
        }
        denied.insert(start);
    }
    denied.into_iter().map(RuleTarget::into_denial)
}

impl RuleTarget {
    fn of(rule: &v1::AclRule) -> Option<Self> {
        let (resource, prefix, label) = subject(rule)?;
        Some(Self {
            resource,
            block: NamespaceBlock::of(rule),
            prefix,
            label: label.into_owned(),
        })
    }

    /// Returns `true` if the target is in the block of `glob`, or in a block that is consulted before that block.
    fn competes_with(&self, glob: &GlobRule) -> bool {
        self.resource == glob.resource
            && match (&self.block, &glob.block) {
                (None, _) => glob.covers(DEFAULT_NAMESPACE),
                (Some(own), Some(other)) => own >= other && other.covers(&own.label),
                (Some(_), None) => false,
            }
    }

    fn overlaps(&self, glob: &GlobRule) -> bool {
        if self.prefix {
            glob.pattern.matches_any_below(self.label.as_bytes())
        } else {
            glob.pattern.matches(self.label.as_bytes())
        }
    }

    fn into_denial(self) -> v1::AclRule {
        let mut rule = v1::AclRule {
            label: self.label,
            prefix: self.prefix,
            access: AclRuleAccess::Deny.into(),
            ..v1::AclRule::default()
        };
        rule.set_resource(match (self.resource, &self.block) {
            (AclResource::Key, _) => AclRuleResource::Key,
            (AclResource::Node, _) => AclRuleResource::Node,
            (_, None) => AclRuleResource::Service,
            (_, Some(_)) => AclRuleResource::NamespacedService,
        });
        if self.resource == AclResource::Service {
            // Otherwise, `intentions = "write"` in another rule with this label would still apply.
            rule.set_intentions(AclRuleAccess::Deny);
        }
        if let Some(block) = self.block {
            rule.namespace = block.label.into();
            rule.namespace_prefix = !block.is_exact;
        }
        rule
    }
}

//! Determines why a token is allowed or denied a permission.
//!
//! Each common misconfiguration has a dedicated explanation. This module does not access the HTTP request.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_base::ShellCommand;
use weft_catalog::acl::{
    AclAccess, AclResource, Authorizer as _, MatchedRule, TokenAuthorizer, glob_resource,
};
use weft_catalog::{ReadTrace, StateReader};
use weft_proto::clock::rfc3339;
use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::command::{
    EXPORT_TOKEN_COMMAND, add_datacenter, grant, grant_node_reads, is_replaceable,
    recreate_token_command, remove_rule, rule_resource,
};
use super::{AccessExplanation, DecisionFacts, RequestedPermission, TokenOrigin};

/// Maximum number of other datacenters for which the decision is evaluated.
const DATACENTERS_MAX: usize = 16;

/// Builds the explanation for a token that does not exist.
pub(super) fn of_unknown_token(
    permission: &RequestedPermission,
    origin: TokenOrigin,
    datacenter: &str,
) -> AccessExplanation {
    let token = match origin {
        TokenOrigin::Accessor => "token with this accessor id",
        TokenOrigin::Request => "token with this secret",
        TokenOrigin::AgentDefault => "token with the secret of the agent's `default` token",
        TokenOrigin::Missing => "anonymous token",
    };
    AccessExplanation {
        cause: format!(
            "This cluster (datacenter {datacenter}) has no {token}: it was deleted, has expired, or belongs to another cluster."
        ),
        fix: grant(permission, None, v1::AclRuleAccess::Read, datacenter),
    }
}

pub(super) fn explain(facts: &DecisionFacts<'_>) -> AccessExplanation {
    if facts.is_expired() {
        return expired(facts);
    }
    if facts.path.allowed {
        return allowed(facts);
    }
    if let Some(explanation) = explain_missing_token(facts) {
        return explanation;
    }
    let mut explanation = limited_to_other_datacenter(facts)
        .or_else(|| explain_deny_glob(facts))
        .or_else(|| explain_missing_intention_rule(facts))
        .or_else(|| explain_insufficient_rule(facts))
        .unwrap_or_else(|| explain_no_matching_rule(facts));
    if facts.is_forwarded && facts.origin == TokenOrigin::Request {
        let agent = facts.agent;
        explanation.cause += &format!(
            " If the request was sent without a token, this is the `default` token of agent {agent}."
        );
    }
    explanation
}

fn expired(facts: &DecisionFacts<'_>) -> AccessExplanation {
    let at = rfc3339(UnixMillis(facts.token.expires_millis));
    let trace = ReadTrace::off();
    let reader = facts.state.read(&trace);
    let fix = match facts.token.auth_method.as_str() {
        "" => recreate_token_command(reader, &facts.token.accessor_id),
        method => ShellCommand::new("weft login")
            .flag("method", method)
            .into(),
    };
    AccessExplanation {
        cause: format!("The token expired at {at}."),
        fix,
    }
}

fn allowed(facts: &DecisionFacts<'_>) -> AccessExplanation {
    let permission = facts.permission;
    let Some(rule) = &facts.path.deciding else {
        return AccessExplanation {
            cause: format!(
                "No rule of the token covers {permission}. It is allowed only because default_policy is \"allow\"."
            ),
            fix: grant_to_token(facts),
        };
    };
    let cause = format!("{} allows it.", describe(rule));
    let reads_service =
        permission.resource == AclResource::Service && permission.access == AclAccess::Read;
    let reads_nodes = facts
        .authorizer
        .allows_any(AclResource::Node, AclAccess::Read);
    if !reads_service || reads_nodes {
        return AccessExplanation {
            cause,
            fix: String::new(),
        };
    }
    AccessExplanation {
        cause: format!(
            "{cause} But health and catalog endpoints list an instance only if the token may also read its node, and this token may read no node."
        ),
        fix: grant_node_reads(&facts.token.accessor_id),
    }
}

/// Explains a denial that occurred because the client sent no token. Returns `None` if a token was specified.
fn explain_missing_token(facts: &DecisionFacts<'_>) -> Option<AccessExplanation> {
    let permission = facts.permission;
    let cause = match facts.origin {
        TokenOrigin::Accessor | TokenOrigin::Request => return None,
        TokenOrigin::Missing => format!(
            "The request had no token, so it had the permissions of the anonymous token. These do not include {permission}."
        ),
        TokenOrigin::AgentDefault => format!(
            "The request had the `default` token of agent {}, which the agent uses for requests without a token. Its permissions do not include {permission}.",
            facts.agent
        ),
    };
    let fix = EXPORT_TOKEN_COMMAND.to_owned();
    Some(AccessExplanation { cause, fix })
}

/// Explains a denial where a policy or identity would grant the permission, but is restricted to other datacenters.
fn limited_to_other_datacenter(facts: &DecisionFacts<'_>) -> Option<AccessExplanation> {
    let trace = ReadTrace::off();
    let reader = facts.state.read(&trace);
    let accessor = &facts.token.accessor_id;
    let token = reader.acl_token(accessor).rows?;
    let others = datacenters(reader, token).into_iter();
    let others = others.filter(|other| other != facts.datacenter);
    let (rule, other) = others.take(DATACENTERS_MAX).find_map(|other| {
        let there = facts.state.resolve_accessor(accessor, &other)?;
        let authorizer = TokenAuthorizer::new(Arc::new(there), facts.defaults);
        let path = facts.permission.decide(&authorizer);
        if path.allowed {
            Some((path.deciding?, other))
        } else {
            None
        }
    })?;
    let here = facts.datacenter;
    Some(AccessExplanation {
        cause: format!(
            "{} would allow it, but is valid in datacenter {other} and not in {here}.",
            describe(&rule)
        ),
        fix: add_datacenter(reader, &rule.source, here).unwrap_or_else(|| grant_to_token(facts)),
    })
}

/// Returns all datacenters listed in the policies and identities of the token and its roles.
fn datacenters(reader: StateReader<'_>, token: &v1::AclToken) -> BTreeSet<String> {
    let roles = token.role_ids.iter();
    let roles: Vec<_> = roles.filter_map(|id| reader.acl_role(id).rows).collect();
    let mut found = BTreeSet::new();
    let role_policies = roles.iter().flat_map(|role| &role.policy_ids);
    for id in token.policy_ids.iter().chain(role_policies) {
        let policy = reader.acl_policy(id).rows;
        found.extend(policy.iter().flat_map(|policy| policy.datacenters.clone()));
    }
    let role_services = roles.iter().flat_map(|role| &role.service_identities);
    for service in token.service_identities.iter().chain(role_services) {
        found.extend(service.datacenters.iter().cloned());
    }
    let role_nodes = roles.iter().flat_map(|role| &role.node_identities);
    for node in token.node_identities.iter().chain(role_nodes) {
        found.insert(node.datacenter.clone());
    }
    let role_templated = roles.iter().flat_map(|role| &role.templated_policies);
    for policy in token.templated_policies.iter().chain(role_templated) {
        found.extend(policy.datacenters.iter().cloned());
    }
    found
}

/// Explains a denial by a glob rule. No additional rule can override it, so the only remedy is to remove the rule.
fn explain_deny_glob(facts: &DecisionFacts<'_>) -> Option<AccessExplanation> {
    let deciding = facts.path.deciding.as_ref();
    let deciding = deciding.filter(|deciding| glob_resource(&deciding.rule).is_some())?;
    let permission = facts.permission;
    let is_tree =
        permission.resource == AclResource::KeyPrefix && permission.access == AclAccess::Write;
    let what = if is_tree {
        "keys that could be under this prefix"
    } else {
        "it"
    };
    let trace = ReadTrace::off();
    Some(AccessExplanation {
        cause: format!(
            "{} denies {what}. A glob that denies has precedence over all other rules.",
            describe(deciding)
        ),
        fix: remove_rule(facts.state.read(&trace), deciding).unwrap_or_default(),
    })
}

/// Explains a denial where the token has write access to a service but not to that service's intentions.
fn explain_missing_intention_rule(facts: &DecisionFacts<'_>) -> Option<AccessExplanation> {
    let permission = facts.permission;
    let changes_intentions =
        permission.resource == AclResource::Intention && permission.access == AclAccess::Write;
    if !changes_intentions || !token_allows(facts, AclResource::Service, AclAccess::Write) {
        return None;
    }
    Some(AccessExplanation {
        cause: format!(
            "The token has service:write on {:?}, which includes reading its intentions. Changing them needs `intentions = \"write\"` in a rule for the service.",
            permission.name
        ),
        fix: grant_to_token(facts),
    })
}

/// Explains a denial where a rule matches the name, but either denies access or grants a lower access level.
fn explain_insufficient_rule(facts: &DecisionFacts<'_>) -> Option<AccessExplanation> {
    let deciding = facts.path.deciding.as_ref()?;
    let denies = deciding.rule.access() == v1::AclRuleAccess::Deny;
    let mut cause = describe(deciding);
    if denies {
        cause += " denies it.";
    } else {
        cause += &format!(
            " does not give {} access.",
            facts.permission.access.as_str()
        );
    }
    let mut others = facts.path.others.iter();
    if let Some(loser) =
        others.find(|other| grants_sufficient_access(&other.rule, facts.permission))
    {
        let same_label =
            loser.rule.label == deciding.rule.label && loser.rule.prefix == deciding.rule.prefix;
        let precedence = if glob_resource(&loser.rule).is_some() {
            "a glob cannot override a rule that denies"
        } else if same_label {
            "deny has precedence over any other access"
        } else if deciding.rule.prefix {
            "the rule with the longer prefix has precedence"
        } else {
            "a rule for the exact name has precedence over one for a prefix"
        };
        cause += &format!(" {} would allow it, but {precedence}.", describe(loser));
    }
    let removal = if denies && !is_replaceable(&deciding.rule, facts.permission) {
        let trace = ReadTrace::off();
        remove_rule(facts.state.read(&trace), deciding)
    } else {
        None
    };
    Some(AccessExplanation {
        cause,
        fix: removal.unwrap_or_else(|| grant_to_token(facts)),
    })
}

/// Explains a denial where no rule matches the name.
fn explain_no_matching_rule(facts: &DecisionFacts<'_>) -> AccessExplanation {
    let permission = facts.permission;
    let mut cause =
        format!("No rule of the token covers {permission}, and default_policy is \"deny\".");
    let sources = &facts.token.sources;
    let mut rules = sources
        .iter()
        .flat_map(|source| source.rules.iter().map(move |rule| (source, rule)));
    let is_beginning = |rule: &v1::AclRule| {
        let label = &rule.label;
        !rule.prefix && !label.is_empty() && permission.name.starts_with(label.as_str())
    };
    let exact = rules.find(|(_, rule)| {
        is_beginning(rule)
            && covers_resource(rule, permission)
            && grants_sufficient_access(rule, permission)
    });
    let has_identity = sources
        .iter()
        .any(|source| source.name.starts_with("service identity"));
    let of_identity = matches!(
        permission.resource,
        AclResource::Service | AclResource::Node | AclResource::Intention
    );
    if let Some((source, rule)) = exact {
        let label = &rule.label;
        cause += &format!(
            " The rule for {label:?} in {} is for exactly that name; only a prefix rule includes longer names.",
            source.name
        );
    } else if has_identity && !of_identity {
        cause += &format!(
            " A service identity grants permissions on its service and read access to services and nodes, but no permissions on {} resources.",
            permission.resource.as_str()
        );
    }
    AccessExplanation {
        cause,
        fix: grant_to_token(facts),
    }
}

/// Returns `true` if `rule` applies to the resource type of the requested permission.
fn covers_resource(rule: &v1::AclRule, permission: &RequestedPermission) -> bool {
    rule_resource(permission.resource) == rule.resource()
}

/// Returns `true` if the rule's access level is sufficient for the requested permission, ignoring rule precedence.
fn grants_sufficient_access(rule: &v1::AclRule, permission: &RequestedPermission) -> bool {
    let given = if permission.resource == AclResource::Intention {
        rule.intentions()
    } else {
        rule.access()
    };
    match given {
        v1::AclRuleAccess::Write => true,
        v1::AclRuleAccess::List => permission.access != AclAccess::Write,
        v1::AclRuleAccess::Read => permission.access == AclAccess::Read,
        v1::AclRuleAccess::Deny | v1::AclRuleAccess::Unspecified => false,
    }
}

/// Returns `true` if the token has the given permission on the name that is being explained.
fn token_allows(facts: &DecisionFacts<'_>, resource: AclResource, access: AclAccess) -> bool {
    let name = facts.permission.name.as_bytes();
    facts.authorizer.allows(resource, name, access).allowed
}

fn grant_to_token(facts: &DecisionFacts<'_>) -> String {
    // An exact-match service rule overrides prefix rules, so it must preserve the token's current access level.
    let service_access = if token_allows(facts, AclResource::Service, AclAccess::Write) {
        v1::AclRuleAccess::Write
    } else {
        v1::AclRuleAccess::Read
    };
    let accessor = Some(facts.token.accessor_id.as_str());
    grant(facts.permission, accessor, service_access, facts.datacenter)
}

/// Formats a rule and its source for the start of a sentence, e.g. ``Policy "kv-ro" (`key "a" { policy = "read" }`)``.
fn describe(rule: &MatchedRule) -> String {
    let role = if rule.role.is_empty() {
        String::new()
    } else {
        format!(" of role {:?}", rule.role)
    };
    let mut source = rule.source.clone();
    if let Some(first) = source.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    format!("{source}{role} (`{}`)", rule.text())
}

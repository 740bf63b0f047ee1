//! Checks for ACL records that are intended to restrict access by namespace but have no such effect.

use serde_json::Value;
use weft_api::acl::{AclBindingRuleRecord, template_name_variable};
use weft_config::acl_rules;
use weft_proto::service_name::ServiceName;
use weft_proto::v1::{AclRuleAccess, AclRuleResource};

use super::require_acls;
use crate::diagnostic_check::DiagnosticCheck;
use crate::facts::{AgentCheck, CheckFacts};
use crate::verdict::{CheckResult, CheckVerdict, pass_if_empty};

/// Common names of the variable that provides the namespace in Consul's `NamespaceRules`. Nomad's setup uses
/// `consul_namespace`.
const NAMESPACE_VARIABLES: [&str; 3] = ["consul_namespace", "namespace", "ns"];

/// These checks read every auth method and policy, so only `weft check` runs them.
pub(crate) const CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "acl.login_namespace",
        condition: "the binding rules of an auth method use the namespace that the auth method reads from a claim",
        hint: "put the variable into BindName, as in ${value.ns}/${value.service}, or into Selector; if it is not needed, remove it from ClaimMappings",
        evaluate: login_namespace,
    },
    DiagnosticCheck {
        id: "acl.namespace_rules",
        condition: "rules that limit access to a service in a namespace are in the block of that namespace",
        hint: "write namespace \"shop\" { service \"db\" { … } } instead of service \"shop/db\" { … }",
        evaluate: namespace_rules,
    },
];

/// Warns if an auth method maps a claim to a namespace variable that no binding rule uses.
///
/// This happens when an auth method is written with `NamespaceRules`, because those rules are dropped while the claim
/// mapping is stored.
fn login_namespace(facts: &CheckFacts) -> CheckResult {
    require_acls(facts)?;
    let rules = facts.binding_rules();
    let methods = facts.auth_methods()?.iter();
    // Collect before using `?`, so that all auth methods are requested concurrently.
    let methods: Vec<_> = methods
        .map(|method| facts.auth_method(&method.name))
        .collect();
    let rules = rules?;
    let mut problems = Vec::new();
    for method in methods {
        let method = method?;
        let name = &method.name;
        let own: Vec<_> = rules
            .iter()
            .filter(|rule| rule.auth_method.eq_ignore_ascii_case(name))
            .collect();
        let variables = method.config.claim_mappings.values();
        let unused = variables.filter_map(Value::as_str).filter(|variable| {
            NAMESPACE_VARIABLES.contains(variable)
                && !own.is_empty()
                && !own.iter().any(|rule| uses_variable(rule, variable))
        });
        problems.extend(unused.map(|variable| {
            format!(
                "no binding rule of {name} uses value.{variable}, so logins from all namespaces \
                 get the same permissions"
            )
        }));
    }
    pass_if_empty(problems, CheckVerdict::Warning)
}

fn uses_variable(rule: &AclBindingRuleRecord, variable: &str) -> bool {
    let template_name = template_name_variable(&rule.bind_vars);
    let mut words = [rule.selector.as_str(), &rule.bind_name, &template_name]
        .into_iter()
        .flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.'));
    words.any(|word| word.strip_prefix("value.") == Some(variable))
}

/// Warns about rules such as `service "shop/db"` outside a `namespace` block.
///
/// Such a rule has no effect. It refers to a service in the `default` namespace, where that name cannot exist while
/// there is a namespace `shop`.
fn namespace_rules(facts: &CheckFacts) -> CheckResult {
    require_acls(facts)?;
    let namespaces = facts.namespaces()?;
    if namespaces.len() < 2 {
        return Ok(CheckVerdict::passed());
    }
    let is_in_namespace = |label: &str| {
        let name = ServiceName::parse(label);
        let mut names = namespaces.iter().map(|namespace| &namespace.name);
        !name.is_in_default() && names.any(|namespace| name.is_in(namespace))
    };
    let policies = facts.policies()?.iter();
    let policies: Vec<_> = policies.map(|policy| facts.policy(&policy.id)).collect();
    let mut problems = Vec::new();
    for policy in policies {
        let policy = policy?;
        let rules = acl_rules::parse(&policy.rules).unwrap_or_default();
        let without_effect = rules.iter().filter(|rule| {
            rule.resource() == AclRuleResource::Service
                && rule.access() != AclRuleAccess::Write
                && is_in_namespace(&rule.label)
        });
        problems.extend(without_effect.map(|rule| {
            let name = &policy.name;
            format!(
                "the rule for {:?} in the policy {name} has no effect",
                rule.label
            )
        }));
    }
    pass_if_empty(problems, CheckVerdict::Warning)
}

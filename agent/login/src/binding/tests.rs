use std::collections::BTreeMap;

use serde_json::json;

use super::*;
use crate::claims::ClaimMappings;

fn rule(bind_type: &str, bind_name: &str, selector: &str) -> v1::AclBindingRule {
    v1::AclBindingRule {
        id: "r1".into(),
        auth_method: "ci".into(),
        selector: selector.into(),
        bind_type: bind_type.into(),
        bind_name: bind_name.into(),
        ..v1::AclBindingRule::default()
    }
}

fn templated(template: &str, variables: &[(&str, &str)]) -> v1::AclBindingRule {
    let variables = variables.iter();
    v1::AclBindingRule {
        bind_vars: variables
            .map(|(name, value)| ((*name).into(), (*value).into()))
            .collect(),
        ..rule("templated-policy", template, "")
    }
}

/// Returns the claims for a login with team `pay` and service `Web-1`.
fn login() -> LoginClaims {
    let names = ["team", "service", "node"].map(|name| (name.to_owned(), name.to_owned()));
    let mappings = ClaimMappings::new(names.into(), BTreeMap::new()).unwrap();
    let claims = json!({"team": "pay", "service": "Web-1"});
    LoginClaims::from_token_claims(&claims, &mappings, BTreeMap::new()).unwrap()
}

fn grants(rules: Vec<v1::AclBindingRule>) -> Result<LoginGrants, LoginError> {
    let rules: Vec<_> = rules.into_iter().map(Arc::new).collect();
    bind(&login(), &rules)
}

#[test]
fn grants_from_matching_rules_are_merged_without_duplicates() {
    let granted = grants(vec![
        rule("role", "team-${value.team}", "value.team == pay"),
        rule("role", "team-${ value.team }", ""),
        rule("role", "admins", "value.team == ops"),
        rule("policy", "KV-ro", ""),
        rule("service", "${value.service}", ""),
        rule("node", "vm-7", ""),
        templated("builtin/service", &[("Name", "${value.service}")]),
        templated("builtin/dns", &[]),
    ])
    .unwrap();
    assert_eq!(granted.roles, ["team-pay"]);
    assert_eq!(granted.policies, ["KV-ro"]);
    assert_eq!(granted.service_identities[0].service_name, "web-1");
    assert_eq!(granted.node_identities[0].node_name, "vm-7");
    let templates = granted.templated_policies.iter();
    let templates: Vec<_> = templates
        .map(|policy| (policy.template_name.as_str(), policy.variable_name.as_str()))
        .collect();
    assert_eq!(
        templates,
        [("builtin/service", "web-1"), ("builtin/dns", "")]
    );
}

#[test]
fn login_without_matching_rule_is_granted_nothing() {
    assert!(grants(Vec::new()).unwrap().is_empty());
    let others = vec![rule("role", "admins", "value.team == ops")];
    assert!(grants(others).unwrap().is_empty());
    // A rule with an invalid selector also grants nothing.
    assert!(
        grants(vec![rule("role", "admins", "value.team ==")])
            .unwrap()
            .is_empty()
    );
}

#[test]
fn login_is_denied_when_rule_produces_invalid_name() {
    for broken in [
        // The token has no `node` claim, so the name is empty.
        rule("node", "${value.node}", ""),
        rule("service", "${value.service}-", ""),
        rule("role", "${value.unknown}", ""),
        templated("builtin/node", &[("Name", "${value.node}")]),
    ] {
        let error = grants(vec![rule("role", "admins", ""), broken]).unwrap_err();
        assert_eq!(error.reason(), "login.bind_name");
        assert!(error.to_string().contains("r1"), "{error}");
    }
}

#[test]
fn validation_rejects_malformed_binding_rules() {
    for (rule, expected) in [
        (
            rule("role", "team-${value.team}", "\"a\" in list.groups"),
            "",
        ),
        (
            rule(
                "service",
                "${serviceaccount.name}",
                "serviceaccount.namespace == prod",
            ),
            "",
        ),
        (
            templated("builtin/service", &[("Name", "${value.service}")]),
            "",
        ),
        (rule("", "x", ""), "no BindType is set"),
        (rule("role", "", ""), "no BindName is set"),
        (rule("group", "x", ""), "unknown BindType \"group\""),
        (rule("role", "x", "team == pay"), "Selector is invalid"),
        (rule("role", "x", "value.team =="), "Selector is invalid"),
        (
            rule("role", "x", "value.a == b and serviceaccount.name == c"),
            "Selector is invalid",
        ),
        (rule("service", "Web", ""), "invalid BindName"),
        (rule("role", "a b", ""), "invalid BindName"),
        (rule("role", "${value.team", ""), "invalid BindName"),
        (
            rule("role", "${team}", ""),
            "unknown variable accessed: team",
        ),
        (rule("policy", &"x".repeat(129), ""), "invalid BindName"),
        (
            rule("templated-policy", "builtin/nothing", ""),
            "no templated policy",
        ),
        (templated("builtin/service", &[]), "needs a \"Name\""),
        (
            templated("builtin/service", &[("Team", "x")]),
            "no variable \"Team\"",
        ),
    ] {
        let checked = check_binding_rule(&rule);
        match checked {
            Ok(()) => assert_eq!(expected, "", "{rule:?}"),
            Err(error) => {
                assert_eq!(error.reason(), "login.rule");
                let text = error.to_string();
                assert!(!expected.is_empty() && text.contains(expected), "{text}");
            }
        }
    }
}

#[test]
fn selectors_and_variables_are_validated_against_auth_method() {
    let config = json!({
        "JWKSURL": "https://login.example/keys", "ClaimMappings": {"team": "team"},
    });
    let method = v1::AclAuthMethod {
        name: "ci".into(),
        r#type: "jwt".into(),
        config_json: config.to_string(),
        ..v1::AclAuthMethod::default()
    };
    let check = |rule: v1::AclBindingRule| check_binding_rule_of_method(&rule, &method);
    assert!(check(rule("role", "${value.team}", "value.team == pay")).is_ok());
    let error = check(rule("role", "${value.tema}", "")).unwrap_err();
    assert!(error.to_string().contains("value.tema"), "{error}");
    assert!(check(rule("role", "x", "serviceaccount.name == web")).is_err());
}

//! Tests for `key_glob`, `node_glob` and `service_glob` rules.

use weft_catalog::acl::identity::rules_text;

use super::*;

#[test]
fn glob_rules_are_parsed_and_survive_printing() {
    let rules = parse(
        r#"
        key_glob "apps/*/\\*/**" { policy = "list" }
        node_glob "*.db" { policy = "deny" }
        service "web-*" { policy = "read" }
        service_glob "web-*" { policy = "write" intentions = "deny" }
        namespace_prefix "team-" { service_glob "web-*" { policy = "deny" } }
        namespace "shop" { service_glob "web-*" { policy = "read" } }
        "#,
    )
    .unwrap();
    let found = rules
        .iter()
        .map(|rule| (rule.resource(), &*rule.pattern, &*rule.namespace));
    assert_eq!(
        Vec::from_iter(found),
        [
            (AclRuleResource::KeyGlob, r"apps/*/\*/**", ""),
            (AclRuleResource::NodeGlob, "*.db", ""),
            (AclRuleResource::Service, "", ""),
            (AclRuleResource::ServiceGlob, "web-*", ""),
            (AclRuleResource::NamespacedServiceGlob, "web-*", "team-"),
            (AclRuleResource::NamespacedServiceGlob, "web-*", "shop"),
        ]
    );
    assert_eq!(parse(&rules_text(&rules)).unwrap(), rules);
    let json = parse(r#"{"node_glob": {"*.db": {"policy": "deny"}}}"#).unwrap();
    assert_eq!(json, rules[1..2]);
}

#[test]
fn invalid_glob_rules_are_rejected() {
    let many = (0..=GLOB_RULES_MAX).map(|n| format!("key_glob \"{n}/*\" {{ policy = \"read\" }}"));
    for (text, expected) in [
        (
            r#"key_glob "**/a" { policy = "deny" }"#,
            "1:10: Invalid key_glob pattern: ** is allowed only at the end",
        ),
        (
            r#"node_glob "" { policy = "read" }"#,
            "Invalid node_glob pattern: it is empty",
        ),
        (
            r#"node_glob "*" { policy = "list" }"#,
            "not an access level here",
        ),
        (
            r#"key_glob "*" { policy = "read" intentions = "read" }"#,
            "has no setting",
        ),
        (
            r#"agent_glob "*" { policy = "read" }"#,
            "only key_glob, node_glob and service_glob",
        ),
        (
            r#"key_glob_prefix "*" { policy = "read" }"#,
            "there are no rules for",
        ),
        (
            r#"key_globs "*" { policy = "read" }"#,
            "did you mean \"key_glob\"?",
        ),
        (
            r#"namespace "shop" { key_glob "*" { policy = "deny" } }"#,
            "only services are in namespaces",
        ),
        (
            &Vec::from_iter(many).join("\n"),
            "257:10: a policy can have at most 256 glob rules",
        ),
    ] {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

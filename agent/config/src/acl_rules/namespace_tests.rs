//! Tests for namespace blocks, from parsing the policy to the authorization decision.

use std::sync::Arc;

use weft_catalog::acl::{
    AclAccess, AclDefaults, AclResource, Authorizer as _, TokenAuthorizer, identity,
};
use weft_proto::v1;

use super::parse;

const NAMES: [&str; 6] = [
    "db",
    "default/shop/db",
    "shop/db",
    "shop/web",
    "shop-2/db",
    "mail/db",
];

fn authorizer(rules: Vec<v1::AclRule>, allow: bool) -> TokenAuthorizer {
    let source = v1::AclRuleSource {
        rules,
        ..v1::AclRuleSource::default()
    };
    let token = v1::AclResolvedToken {
        sources: vec![source],
        ..v1::AclResolvedToken::default()
    };
    let key_list_policy = false;
    TokenAuthorizer::new(
        Arc::new(token),
        AclDefaults {
            allow,
            key_list_policy,
        },
    )
}

/// Returns one character per entry in [`NAMES`]: `w` for write access, `r` for read access, or `-` for no access.
fn access_summary(rules: Vec<v1::AclRule>, allow: bool) -> String {
    let authorizer = authorizer(rules, allow);
    let letter = |name: &str| {
        let may = |access| {
            let decision = authorizer.allows(AclResource::Service, name.as_bytes(), access);
            let path = authorizer.explain(AclResource::Service, name.as_bytes(), access);
            assert_eq!(path.deciding.is_none(), decision.by_default, "{name}");
            decision.allowed
        };
        match (may(AclAccess::Write), may(AclAccess::Read)) {
            (true, _) => 'w',
            (_, true) => 'r',
            _ => '-',
        }
    };
    NAMES.map(letter).iter().collect()
}

#[test]
fn most_specific_matching_namespace_block_takes_precedence() {
    for (text, expected) in [
        (r#"service_prefix "" { policy = "write" }"#, "ww----"),
        (r#"service "shop/db" { policy = "write" }"#, "-w----"),
        (
            r#"namespace "default" { service "db" { policy = "read" } }"#,
            "r-----",
        ),
        (
            r#"namespace "Shop" { service "db" { policy = "write" } }"#,
            "--w---",
        ),
        (r#"namespace "shop" { policy = "write" }"#, "--ww--"),
        (
            r#"namespace "shop" { policy = "write" service_prefix "" { policy = "read" } }"#,
            "--rr--",
        ),
        (
            r#"namespace "shop" { service_prefix "" { policy = "deny" } policy = "write" }"#,
            "------",
        ),
        (
            r#"namespace "shop" { policy = "read" }
               namespace "shop" { service_prefix "" { policy = "write" } }"#,
            "--ww--",
        ),
        (
            r#"namespace "default" { policy = "write" } service_prefix "" { policy = "read" }"#,
            "rr----",
        ),
        (
            r#"namespace_prefix "shop" { service_prefix "" { policy = "read" } }"#,
            "--rrr-",
        ),
        (
            r#"{"namespace": {"shop": {"service": {"db": {"policy": "read"}}}}}"#,
            "--r---",
        ),
        (
            r#"namespace_prefix "" { service_prefix "" { policy = "write" } }
               namespace_prefix "shop-" { service_prefix "" { policy = "read" } }
               namespace "shop" { service "db" { policy = "deny" } }
               service "db" { policy = "read" }"#,
            "rw-wrw",
        ),
    ] {
        let rules = parse(text).unwrap();
        assert_eq!(
            parse(&identity::rules_text(&rules))
                .map(|rules| access_summary(rules, false))
                .unwrap(),
            expected
        );
        assert_eq!(access_summary(rules, false), expected, "{text}");
    }
}

#[test]
fn restriction_on_all_services_applies_to_every_namespace() {
    for (text, expected) in [
        ("", "wwwwww"),
        (r#"service_prefix "" { policy = "deny" }"#, "------"),
        (r#"service_prefix "" { policy = "read" }"#, "rrrrrr"),
        (r#"service "db" { policy = "deny" }"#, "-wwwww"),
    ] {
        assert_eq!(
            access_summary(parse(text).unwrap(), true),
            expected,
            "{text}"
        );
    }
}

#[test]
fn only_namespaced_identity_grants_access_to_namespace() {
    assert_eq!(
        access_summary(identity::service_rules("shop/db"), false),
        "rrwr--"
    );
    let names_no_namespace =
        |template: &&identity::TemplateInfo| !template.template.contains("namespace");
    for template in identity::TEMPLATES.iter().filter(names_no_namespace) {
        let rules = identity::template_rules(template.name, "db").unwrap();
        assert!(
            access_summary(rules, false).ends_with("----"),
            "{}",
            template.name
        );
    }
}

#[test]
fn wildcard_intentions_require_permission_on_all_matching_services() {
    let all = r#"service_prefix "" { policy = "read" intentions = "write" }"#;
    for (text, expected) in [
        (all.to_owned(), [true, false, false]),
        (
            format!(r#"namespace "shop" {{ {all} }}"#),
            [false, true, false],
        ),
        (
            format!(r#"namespace_prefix "" {{ {all} }}"#),
            [true, true, true],
        ),
        (
            format!(
                r#"namespace_prefix "" {{ {all} }} namespace "mail" {{ service "db" {{ policy = "read" }} }}"#
            ),
            [true, true, false],
        ),
    ] {
        let authorizer = authorizer(parse(&text).unwrap(), false);
        let may = |name: &str, access| {
            authorizer
                .allows(AclResource::Intention, name.as_bytes(), access)
                .allowed
        };
        assert_eq!(
            ["*", "shop/*", "*/*"].map(|name| may(name, AclAccess::Write)),
            expected,
            "{text}"
        );
        assert!(may("*/*", AclAccess::Read), "{text}");
    }
}

#[test]
fn invalid_rules_in_namespace_blocks_are_rejected() {
    let keys = r#"key_prefix "" { policy = "read" }"#;
    for head in [r#"namespace "default""#, r#"namespace_prefix """#] {
        assert_eq!(parse(&format!("{head} {{ {keys} }}")), parse(keys));
    }
    for (text, why) in [
        (
            format!(r#"namespace "shop" {{ {keys} }}"#),
            "only services are in namespaces",
        ),
        (
            r#"namespace "shop" { acl = "write" }"#.to_owned(),
            "only services are in namespaces",
        ),
        (
            r#"namespace "shop" { policy = "read" service_prefix "" { policy = "read" } }
               namespace "shop" { service_prefix "" { policy = "write" } }"#
                .to_owned(),
            "two rules",
        ),
        (
            r#"namespace "*" { policy = "read" }"#.to_owned(),
            "invalid namespace",
        ),
        (
            r#"namespace "a" { namespace "b" { policy = "read" } }"#.to_owned(),
            "outside other blocks",
        ),
    ] {
        let error = parse(&text).unwrap_err().message;
        assert!(error.contains(why), "{text}: {error}");
    }
}

//! Table-driven tests of ACL decisions. Each case has rules, a request and the expected result.

mod glob_properties;
mod globs;

use std::sync::Arc;

use weft_proto::v1::{self, AclRule, AclRuleAccess, AclRuleResource};

use super::identity::{TEMPLATES, rules_text, template_rules};
use super::*;

const DENY: AclDefaults = AclDefaults {
    allow: false,
    key_list_policy: false,
};
const ALLOW: AclDefaults = AclDefaults {
    allow: true,
    key_list_policy: false,
};
const DENY_LISTS: AclDefaults = AclDefaults {
    allow: false,
    key_list_policy: true,
};

/// Parses a rule from a shorthand such as `service_prefix web- read`, `service web read intentions=write` or `operator
/// write`. `-` represents the empty label. `shop: RULE` is in a `namespace` block, and `sh*: RULE` in a
/// `namespace_prefix` block.
fn rule(text: &str) -> AclRule {
    if let Some((block, inner)) = text.split_once(": ") {
        let inner = rule(inner);
        let resource = match inner.resource() {
            AclRuleResource::ServiceGlob => AclRuleResource::NamespacedServiceGlob,
            _ => AclRuleResource::NamespacedService,
        };
        return AclRule {
            resource: resource.into(),
            namespace: block.trim_end_matches('*').to_owned(),
            namespace_prefix: block.ends_with('*'),
            ..inner
        };
    }
    let words: Vec<&str> = text.split(' ').collect();
    let access = |word: &str| match word {
        "read" => AclRuleAccess::Read,
        "list" => AclRuleAccess::List,
        "write" => AclRuleAccess::Write,
        "deny" => AclRuleAccess::Deny,
        other => panic!("{other:?} in {text:?}"),
    };
    let kind = words[0].trim_end_matches("_prefix");
    let resource =
        AclRuleResource::from_str_name(&format!("ACL_RULE_RESOURCE_{}", kind.to_ascii_uppercase()))
            .unwrap();
    let mut rule = AclRule {
        resource: resource.into(),
        prefix: kind != words[0],
        ..AclRule::default()
    };
    if let [_, label, given, ref more @ ..] = words[..] {
        rule.label = if label == "-" { "" } else { label }.to_owned();
        if glob_resource(&rule).is_some() {
            rule.pattern = std::mem::take(&mut rule.label);
        }
        rule.set_access(access(given));
        if let Some(given) = more.first() {
            rule.set_intentions(access(given.trim_start_matches("intentions=")));
        }
    } else {
        rule.set_access(access(words[1]));
    }
    rule
}

/// Builds a token with one policy per rule. The policies are named `policy "0"`, `policy "1"`, and so on.
fn token(rules: &[&str]) -> Arc<v1::AclResolvedToken> {
    let source = |(number, text): (usize, &&str)| v1::AclRuleSource {
        name: format!("policy \"{number}\""),
        rules: vec![rule(text)],
        ..v1::AclRuleSource::default()
    };
    Arc::new(v1::AclResolvedToken {
        accessor_id: "a".into(),
        sources: rules.iter().enumerate().map(source).collect(),
        ..v1::AclResolvedToken::default()
    })
}

fn authorizer(rules: &[&str], defaults: AclDefaults) -> TokenAuthorizer {
    TokenAuthorizer::new(token(rules), defaults)
}

/// Parses a request such as `service:read web`. The resource name `tree` maps to `AclResource::KeyPrefix`.
fn request(text: &str) -> (AclResource, &[u8], AclAccess) {
    let (what, name) = text.split_once(' ').unwrap_or((text, ""));
    let (resource, access) = what.split_once(':').unwrap();
    let resource = match resource {
        "key" => AclResource::Key,
        "tree" => AclResource::KeyPrefix,
        "node" => AclResource::Node,
        "service" => AclResource::Service,
        "intention" => AclResource::Intention,
        "agent" => AclResource::Agent,
        "acl" => AclResource::Acl,
        "operator" => AclResource::Operator,
        "mesh" => AclResource::Mesh,
        "peering" => AclResource::Peering,
        other => panic!("{other:?}"),
    };
    let access = match access {
        "read" => AclAccess::Read,
        "list" => AclAccess::List,
        "write" => AclAccess::Write,
        other => panic!("{other:?}"),
    };
    (resource, name.as_bytes(), access)
}

/// Evaluates each request against `rules` and asserts the expected result: `yes`, `no`, or `default` if no rule
/// matches. Also asserts that the explanation agrees with the decision.
fn check(rules: &[&str], requests: &[(&str, &str)]) {
    for defaults in [DENY, ALLOW] {
        let authorizer = authorizer(rules, defaults);
        for (text, expected) in requests {
            let (resource, name, access) = request(text);
            let decision = authorizer.allows(resource, name, access);
            let wanted = match *expected {
                "default" => (defaults.allow, true, "acl.default_policy"),
                given => (given == "yes", false, "acl.rule"),
            };
            let found = (decision.allowed, decision.by_default, decision.reason);
            assert_eq!(found, wanted, "{text} with {rules:?}");
            let path = authorizer.explain(resource, name, access);
            assert_eq!((path.allowed, path.by_default), (found.0, found.1));
            let everybody_lists = resource == AclResource::KeyPrefix && access != AclAccess::Write;
            assert_eq!(
                path.deciding.is_none(),
                path.by_default || everybody_lists,
                "{text} with {rules:?}: {path:?}"
            );
        }
    }
}

#[test]
fn disabled_acls_allow_all_access_with_acl_disabled_reason() {
    for access in [AclAccess::Read, AclAccess::List, AclAccess::Write] {
        let decision = AllowAll.allows(AclResource::Operator, b"", access);
        assert_eq!(
            decision,
            AclDecision {
                allowed: true,
                reason: "acl.disabled",
                by_default: false,
            }
        );
        assert!(AllowAll.allows_any(AclResource::Service, access));
        assert!(AllowAll.allows_all(AclResource::Service, access));
    }
    assert_eq!(AllowAll.token(), None);
}

#[test]
fn exact_match_or_longest_prefix_takes_precedence() {
    check(
        &[
            "key_prefix - read",
            "key_prefix app/ write",
            "key_prefix app/secret/ deny",
            "key app/secret/public read",
            "key app deny",
        ],
        &[
            ("key:read other", "yes"),
            ("key:write other", "no"),
            ("key:read app", "no"),
            ("key:write app/color", "yes"),
            ("key:write app/", "yes"),
            ("key:read app/secret/key", "no"),
            ("key:read app/secret/public", "yes"),
            ("key:write app/secret/public", "no"),
            ("key:read app/secret/public2", "no"),
        ],
    );
}

#[test]
fn strongest_access_level_wins_for_same_label() {
    for (rules, read, list, write) in [
        (["key a read", "key a list"], "yes", "yes", "no"),
        (["key a write", "key a list"], "yes", "yes", "yes"),
        (["key a write", "key a deny"], "no", "no", "no"),
        (["key a deny", "key a read"], "no", "no", "no"),
        (["key_prefix a deny", "key a read"], "yes", "no", "no"),
    ] {
        check(
            &rules,
            &[
                ("key:read a", read),
                ("key:list a", list),
                ("key:write a", write),
            ],
        );
    }
}

#[test]
fn default_policy_applies_when_no_rule_matches() {
    check(
        &["service web write", "node_prefix db- read"],
        &[
            ("service:read api", "default"),
            ("node:read db", "default"),
            ("node:read db-1", "yes"),
            ("key:read a", "default"),
            ("operator:write", "default"),
        ],
    );
}

#[test]
fn mesh_and_peering_permissions_fall_back_to_operator_rule() {
    check(
        &["operator write"],
        &[("mesh:write", "yes"), ("peering:write", "yes")],
    );
    check(
        &["operator write", "mesh read", "peering deny"],
        &[
            ("mesh:write", "no"),
            ("mesh:read", "yes"),
            ("peering:read", "no"),
            ("operator:write", "yes"),
        ],
    );
}

#[test]
fn intention_permission_is_derived_from_service_rule() {
    check(
        &[
            "service web write",
            "service api read intentions=write",
            "service db deny",
            "service_prefix - read intentions=deny",
        ],
        &[
            ("intention:read web", "yes"),
            ("intention:write web", "no"),
            ("intention:write api", "yes"),
            ("service:write api", "no"),
            ("intention:read db", "no"),
            ("intention:read other", "no"),
            ("service:read other", "yes"),
        ],
    );
    // An explicit `intentions` permission applies even if another policy denies access to the service.
    check(
        &["service web deny", "service web read intentions=read"],
        &[("intention:read web", "yes"), ("service:read web", "no")],
    );
}

#[test]
fn writing_wildcard_intention_requires_permission_on_all_services() {
    check(
        &["service web read intentions=write"],
        &[
            ("intention:read *", "yes"),
            ("intention:write *", "default"),
        ],
    );
    check(
        &["service_prefix - write intentions=write", "service db read"],
        &[("intention:read *", "yes"), ("intention:write *", "no")],
    );
    check(
        &["service_prefix - write intentions=write"],
        &[("intention:write *", "yes")],
    );
}

#[test]
fn recursive_delete_is_denied_when_nested_rule_forbids_write() {
    check(
        &["key_prefix app/ write", "key app/locked read"],
        &[
            ("tree:write app/", "no"),
            ("tree:write app/web/", "yes"),
            ("tree:write app/lock", "no"),
            ("tree:write app/locked/", "yes"),
            ("tree:write a", "no"),
            ("tree:write b", "default"),
            ("tree:list anything", "yes"),
            ("tree:read anything", "yes"),
        ],
    );
    check(
        &["key_prefix - read", "key_prefix app/ write"],
        &[("tree:write app/", "yes"), ("tree:write ", "no")],
    );
    // A `write` rule overrides a `read` rule for the same label.
    check(
        &["key_prefix app/ write", "key app/a read", "key app/a write"],
        &[("tree:write app/", "yes")],
    );
}

#[test]
fn key_list_policy_requires_list_permission() {
    let rules = [
        "key_prefix a/ read",
        "key_prefix b/ list",
        "key_prefix c/ write",
    ];
    let authorizer = authorizer(&rules, DENY_LISTS);
    for (name, allowed) in [("a/", false), ("b/", true), ("c/x", true), ("d/", false)] {
        for access in [AclAccess::Read, AclAccess::List] {
            let decision = authorizer.allows(AclResource::KeyPrefix, name.as_bytes(), access);
            assert_eq!(decision.allowed, allowed, "{name}");
        }
    }
}

#[test]
fn allows_any_and_allows_all_evaluate_service_rules() {
    let cases: [(&[&str], &str, &str); 6] = [
        (&[], "default", "default"),
        (&["service web write"], "yes", "default"),
        (&["service web deny"], "default", "no"),
        (&["service_prefix - read"], "no", "yes"),
        (&["service_prefix - read", "service a deny"], "no", "no"),
        (&["service_prefix - deny", "service a write"], "yes", "no"),
    ];
    for (rules, write_any, read_all) in cases {
        for defaults in [DENY, ALLOW] {
            let authorizer = authorizer(rules, defaults);
            let expected = |text: &str| text == "yes" || (text == "default" && defaults.allow);
            let found = [
                authorizer.allows_any(AclResource::Service, AclAccess::Write),
                authorizer.allows_all(AclResource::Service, AclAccess::Read),
            ];
            assert_eq!(found, [write_any, read_all].map(expected), "{rules:?}");
        }
    }
}

#[test]
fn unknown_access_level_or_resource_grants_no_access() {
    let mut unknown_access = rule("service web read");
    unknown_access.access = 99;
    let mut unknown_resource = rule("service web write");
    unknown_resource.resource = 99;
    let token = v1::AclResolvedToken {
        sources: vec![v1::AclRuleSource {
            rules: vec![unknown_access, unknown_resource],
            ..v1::AclRuleSource::default()
        }],
        ..v1::AclResolvedToken::default()
    };
    let authorizer = TokenAuthorizer::new(Arc::new(token), ALLOW);
    let decision = authorizer.allows(AclResource::Service, b"web", AclAccess::Read);
    assert!(!decision.allowed && !decision.by_default);
}

#[test]
fn explanation_lists_deciding_rule_and_overridden_rules() {
    let authorizer = authorizer(
        &[
            "service_prefix - read",
            "service web write",
            "service web deny",
            "service api write",
        ],
        DENY,
    );
    let path = authorizer.explain(AclResource::Service, b"web", AclAccess::Write);
    let deciding = path.deciding.unwrap();
    assert_eq!(deciding.source, "policy \"2\"");
    assert_eq!(deciding.text(), r#"service "web" { policy = "deny" }"#);
    let others: Vec<_> = path.others.iter().map(|rule| &*rule.source).collect();
    assert_eq!(others, ["policy \"1\"", "policy \"0\""]);
    // Without a `mesh` rule, the `operator` rule decides mesh requests.
    let path = self::authorizer(&["operator read"], DENY).explain(
        AclResource::Mesh,
        b"",
        AclAccess::Write,
    );
    assert_eq!(path.deciding.unwrap().text(), r#"operator = "read""#);
}

#[test]
fn fingerprint_depends_only_on_effective_permissions() {
    let fingerprint = |rules: &[&str], defaults| authorizer(rules, defaults).fingerprint();
    let first = fingerprint(&["service web read", "node a write"], DENY);
    let same = fingerprint(&["node a write", "node a read", "service web read"], DENY);
    assert_eq!(first, same);
    assert_ne!(
        first,
        fingerprint(&["service web read", "node a write"], ALLOW)
    );
    assert_ne!(
        first,
        fingerprint(&["service web read", "node_prefix a write"], DENY)
    );
    assert_ne!(fingerprint(&[], DENY), AllowAll.fingerprint());
}

#[test]
fn template_text_matches_generated_rules() {
    for info in TEMPLATES {
        let rules = template_rules(info.name, "web").unwrap();
        assert_eq!(
            rules_text(&rules),
            info.template.replace("{{.Name}}", "web")
        );
        assert_eq!(info.needs_name, info.template.contains("{{.Name}}"));
        assert_eq!(info.needs_name, template_rules(info.name, "").is_none());
    }
    assert_eq!(template_rules("builtin/unknown", "web"), None);
}

#[test]
fn labels_are_escaped_in_rendered_rules() {
    let mut odd = rule("service a read intentions=write");
    odd.label = "a\"b\\".into();
    assert_eq!(
        super::rule_text::one_line(&odd),
        r#"service "a\"b\\" { policy = "read", intentions = "write" }"#
    );
}

#[test]
fn service_rules_ignore_case_but_key_rules_do_not() {
    check(
        &[
            "service Secret deny",
            "service_prefix - write",
            "key_prefix App/ write",
        ],
        &[
            ("service:read secret", "no"),
            ("service:write SECRET", "no"),
            ("service:write Web", "yes"),
            ("key:write App/a", "yes"),
            ("key:write app/a", "default"),
        ],
    );
}

#[test]
fn default_policy_never_grants_acl_permission() {
    for defaults in [DENY, ALLOW] {
        let unused = authorizer(&[], defaults);
        for access in [AclAccess::Read, AclAccess::Write] {
            let decision = unused.allows(AclResource::Acl, b"", access);
            assert!(!decision.allowed && decision.by_default);
            assert!(!unused.allows_any(AclResource::Acl, access));
        }
    }
}

/// Builds a token with policies that are large enough to be shared.
fn with_large_policies(rules: &[&str]) -> v1::AclResolvedToken {
    let mut token = Arc::unwrap_or_clone(token(rules));
    for source in &mut token.sources {
        let filler =
            (0..policy_pool::SHARED_RULES_MIN).map(|n| rule(&format!("agent other-{n} read")));
        source.rules.extend(filler);
    }
    token
}

#[test]
fn tokens_with_same_large_policy_share_allocation() {
    let pool = PolicyPool::default();
    let [first, second] = [(); 2]
        .map(|()| TokenAuthorizer::sharing(with_large_policies(&["key a read"]), DENY, &pool));
    let place = |token: &TokenAuthorizer| token.sources().next().unwrap().1.as_ptr();
    assert_eq!(place(&first), place(&second));
}

proptest::proptest! {
    #[test]
    fn shared_and_merged_policies_produce_same_decisions(
        rules in proptest::collection::vec(
            "(key|service)(_prefix)? (-|a|ab|b) (read|write|deny)|service(_prefix)? (-|a) read intentions=(write|deny)|(operator|mesh) (read|write|deny)",
            0..7,
        ),
    ) {
        let token = with_large_policies(&rules.iter().map(String::as_str).collect::<Vec<_>>());
        let shared = TokenAuthorizer::sharing(token.clone(), DENY, &PolicyPool::default());
        let merged = TokenAuthorizer::new(Arc::new(token), DENY);
        for resource in ["key", "tree", "service", "intention", "mesh"] {
            for rest in ["read", "write", "read a", "write a", "read ab", "write abc", "read *", "write *"] {
                let text = format!("{resource}:{rest}");
                let (resource, name, access) = request(&text);
                let [shared, merged] = [&shared, &merged].map(|token| (token.allows(resource, name, access).allowed, token.allows_all(resource, access)));
                assert_eq!(shared, merged, "{text}");
            }
        }
    }
}

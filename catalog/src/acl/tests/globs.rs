//! Tests of glob rules, with one case for each way in which they combine with other rules.

use super::*;

#[test]
fn deny_glob_wins_over_every_other_rule() {
    check(
        &[
            "key_glob apps/*/secret/** deny",
            "key apps/a/secret/x write",
            "key_prefix apps/b/secret/deep/ write",
            "key_glob apps/** write",
            "node_glob *.DB.example deny",
            "node n1.db.example write",
        ],
        &[
            ("key:read apps/a/secret/x", "no"),
            ("key:write apps/b/secret/deep/x", "no"),
            ("key:write apps/a/public", "yes"),
            ("key:write apps/a/b/secret/x", "yes"),
            ("key:read other", "default"),
            ("node:read N1.db.example", "no"),
            ("node:read n1.web.example", "default"),
            ("service:read n1.db.example", "default"),
        ],
    );
}

#[test]
fn granting_glob_adds_rights_unless_name_is_denied() {
    check(
        &[
            "key_glob apps/*/env write",
            "key_prefix apps/ read",
            "key_prefix apps/bank/ deny",
            "key_glob logs/* read",
            "key logs/mine write",
        ],
        &[
            ("key:write apps/shop/env", "yes"),
            ("key:write apps/shop/other", "no"),
            ("key:read apps/bank/env", "no"),
            ("key:write logs/mine", "yes"),
            ("key:read logs/other", "yes"),
            ("key:write logs/other", "default"),
        ],
    );
}

#[test]
fn recursive_delete_is_refused_if_deny_glob_could_match_below() {
    check(
        &["key_prefix - write", "key_glob apps/*/secret deny"],
        &[
            ("tree:write ", "no"),
            ("tree:write app", "no"),
            ("tree:write apps/shop/", "no"),
            ("tree:write apps/shop/sec", "no"),
            ("tree:write apps/shop/env/", "yes"),
            ("tree:write apps/shop/secret/", "yes"),
        ],
    );
}

#[test]
fn recursive_delete_needs_glob_that_covers_whole_tree() {
    check(
        &[
            "key_glob apps/*/tmp/** write",
            "key_glob cache/* write",
            "key apps/a/tmp/readme read",
            "key apps/b/tmp/keep deny",
        ],
        &[
            ("tree:write apps/a/tmp/", "yes"),
            ("tree:write apps/b/tmp/", "no"),
            ("tree:write apps/c/tmp", "default"),
            ("tree:write cache/", "default"),
        ],
    );
}

#[test]
fn listings_follow_globs() {
    let rules = ["key_glob apps/*/env/** list", "key_glob apps/bank/** deny"];
    let token = authorizer(&rules, DENY_LISTS);
    for (prefix, may_list, reads) in [
        ("", false, (true, false)),
        ("apps/shop/env/", true, (true, true)),
        ("apps/shop/other/", false, (false, false)),
        ("apps/bank/env/", false, (false, false)),
    ] {
        let prefix = prefix.as_bytes();
        let decision = token.allows(AclResource::KeyPrefix, prefix, AclAccess::List);
        assert_eq!(decision.allowed, may_list);
        assert_eq!(token.reads_keys_below(prefix), reads);
    }
}

#[test]
fn intentions_are_derived_from_service_globs() {
    check(
        &[
            "service_prefix - write intentions=write",
            "service shop-admin write intentions=write",
            "service_glob *-admin deny",
            "service_glob pay* read intentions=deny",
        ],
        &[
            ("intention:read shop-admin", "no"),
            ("intention:write web", "yes"),
            ("intention:write *", "no"),
            ("intention:read *", "yes"),
            ("intention:read payments", "no"),
            ("service:write payments", "yes"),
        ],
    );
    check(
        &[
            "service_glob web-* write",
            "service_glob db-* read intentions=write",
        ],
        &[
            ("intention:read web-1", "yes"),
            ("intention:write web-1", "default"),
            ("intention:write db-1", "yes"),
        ],
    );
}

#[test]
fn service_globs_apply_in_their_namespaces() {
    check(
        &[
            "team-*: service_glob *-admin deny",
            "team-a: service db-admin write",
            "team-a: service_glob db* write",
            "service_glob web* read",
        ],
        &[
            ("service:read team-a/db-admin", "no"),
            ("service:write team-a/db", "yes"),
            ("service:write team-b/db", "default"),
            ("service:read db-admin", "default"),
            ("service:read team-a/web", "default"),
        ],
    );
    let token = authorizer(&["service_glob ** deny"], ALLOW);
    let decision = token.allows(AclResource::Service, b"shop/db", AclAccess::Read);
    assert!(!decision.allowed);
}

#[test]
fn shortcuts_for_any_and_all_services_follow_globs() {
    for (rules, any, all) in [
        (
            &["service_prefix - write", "service_glob *-admin deny"][..],
            true,
            false,
        ),
        (&["service web write", "service_glob w* deny"], false, false),
        (&["service_glob web-* write"], true, false),
        (
            &["service_glob web-* write", "service_prefix web deny"],
            false,
            false,
        ),
        (&["service_glob ** write", "service db read"], true, true),
        (&["service_glob ** write", "service db deny"], true, false),
        (&["shop: service_glob db* write"], true, false),
    ] {
        let token = authorizer(rules, DENY);
        let found = (
            token.allows_any(AclResource::Service, AclAccess::Write),
            token.allows_all(AclResource::Service, AclAccess::Write),
        );
        assert_eq!(found, (any, all), "{rules:?}");
    }
}

#[test]
fn globs_of_shared_policy_apply_and_change_fingerprint() {
    let pool = PolicyPool::default();
    let with = |last: &str| {
        let mut rules = vec![rule("key_prefix - write"); 40];
        rules.push(rule(last));
        let token = v1::AclResolvedToken {
            sources: vec![v1::AclRuleSource {
                rules,
                ..v1::AclRuleSource::default()
            }],
            ..v1::AclResolvedToken::default()
        };
        TokenAuthorizer::sharing(token, DENY, &pool)
    };
    let first = with("key_glob a* deny");
    assert!(
        !first
            .allows(AclResource::Key, b"ab", AclAccess::Read)
            .allowed
    );
    assert_eq!(first.fingerprint(), with("key_glob a* deny").fingerprint());
    assert_ne!(first.fingerprint(), with("key_glob b* deny").fingerprint());
}

#[test]
fn pattern_of_later_version_fails_closed() {
    check(&["key_glob **/a write"], &[("key:read x/a", "default")]);
    check(
        &["key_prefix - write", "key_glob **/a deny"],
        &[("key:read b", "no")],
    );
}

#[test]
fn replicated_policy_overrides_other_policies_and_identities() {
    let policy = |rules: &[&str]| v1::AclPolicy {
        parsed: rules.iter().map(|text| rule(text)).collect(),
        ..v1::AclPolicy::default()
    };
    let unaffected = policy(&["service db-admin write", "service db-main write"]);
    let mut rows = v1::AclRows {
        policies: vec![
            policy(&["service_glob db-*min deny", "key_glob a/* read"]),
            unaffected.clone(),
        ],
        roles: vec![v1::AclRole {
            service_identities: vec![v1::AclServiceIdentity {
                service_name: "db-min".into(),
                datacenters: Vec::new(),
            }],
            ..v1::AclRole::default()
        }],
        ..v1::AclRows::default()
    };
    assert!(older_agents::replace_glob_rules(&mut rows));
    let expected = policy(&[
        "service db-admin deny intentions=deny",
        "service db-min deny intentions=deny",
        "service_prefix db- deny intentions=deny",
    ]);
    assert_eq!(rows.policies, [expected, unaffected]);
    assert!(!older_agents::replace_glob_rules(&mut rows));
}

#[test]
fn deny_rules_that_only_look_like_patterns_are_reported() {
    for (text, expected) in [
        (
            "key_prefix apps/*/secret deny",
            r#"key_prefix "apps/*/secret" denies only names with a literal *; to match a pattern, write key_glob "apps/*/secret**""#,
        ),
        ("node *.db deny", r#"write node_glob "*.db""#),
        (
            "service * read intentions=deny",
            r#"write service_prefix """#,
        ),
        ("key **/a deny", "write a key_glob rule"),
        ("agent *-db deny", "rules for agent cannot have patterns"),
        ("key_glob apps/{a,b} deny", "with a literal {"),
        ("key_glob apps/*/env/ deny", "append **"),
        ("key_glob /apps/** deny", "remove the leading slash"),
        ("key_prefix /apps/ deny", "remove the leading slash"),
        ("service_glob shop/* deny", "namespace block"),
    ] {
        let warnings = rule_warnings(&[rule(text)]);
        assert!(
            warnings.len() == 1 && warnings[0].contains(expected),
            "{warnings:?}"
        );
    }
    let harmless = ["key a/* read", "key a deny", "key_glob a/* deny"].map(rule);
    assert_eq!(rule_warnings(&harmless), [""; 0]);
}

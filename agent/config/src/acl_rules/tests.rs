use std::fmt::Write as _;

use proptest::prelude::*;

use super::*;

/// Asserts that `text` parses to the `expected` rules, each rendered as one line.
#[track_caller]
fn check(text: &str, expected: &[&str]) {
    let rules = parse(text).unwrap_or_else(|error| panic!("{text}\n{error}"));
    let shown: Vec<String> = rules.iter().map(render).collect();
    assert_eq!(shown, expected, "{text}");
}

#[track_caller]
fn check_error(text: &str, expected: &str) {
    let error = parse(text).expect_err(text).to_string();
    assert_eq!(error, expected, "{text}");
}

/// Renders a rule as a single line of HCL.
fn render(rule: &AclRule) -> String {
    let resource = AclRuleResource::try_from(rule.resource).unwrap();
    let word = |access: i32| {
        let mut levels = ACCESS_LEVELS.iter();
        levels
            .find(|(_, known)| i32::from(*known) == access)
            .map_or("", |(word, _)| *word)
    };
    let access = word(rule.access);
    if let Some((name, _)) = UNLABELLED.iter().find(|(_, known)| *known == resource) {
        return format!("{name} = \"{access}\"");
    }
    let (name, _) = LABELLED
        .iter()
        .find(|(_, known)| *known == resource)
        .unwrap();
    let suffix = if rule.prefix { "_prefix" } else { "" };
    let label = rule.label.replace('\\', "\\\\").replace('"', "\\\"");
    let mut text = format!("{name}{suffix} \"{label}\" {{ policy = \"{access}\"");
    if rule.intentions != 0 {
        write!(text, " intentions = \"{}\"", word(rule.intentions)).unwrap();
    }
    text + " }"
}

#[test]
fn parses_rule_syntax_from_consul_documentation() {
    check(
        "# everything of one team\n\
         key_prefix \"team-a/\" {\n  policy = \"list\"\n}\n\
         key \"team-a/frozen\" { policy = \"deny\" }\n\
         service \"web\" { policy = \"write\" intentions = \"read\" }\n\
         service_prefix \"\" { policy = \"read\" }\n\
         operator = \"read\"\nacl = \"write\"",
        &[
            "key_prefix \"team-a/\" { policy = \"list\" }",
            "key \"team-a/frozen\" { policy = \"deny\" }",
            "service \"web\" { policy = \"write\" intentions = \"read\" }",
            "service_prefix \"\" { policy = \"read\" }",
            "operator = \"read\"",
            "acl = \"write\"",
        ],
    );
    for (name, _) in LABELLED {
        let rule = format!("{name}_prefix \"a\" {{ policy = \"write\" }}");
        check(&rule, &[&rule]);
    }
    for (name, _) in UNLABELLED {
        let rule = format!("{name} = \"deny\"");
        check(&rule, &[&rule]);
    }
}

#[test]
fn json_and_legacy_syntax_produce_same_rules() {
    let both = [
        "key_prefix \"\" { policy = \"read\" }",
        "key_prefix \"a\" { policy = \"write\" }",
    ];
    for text in [
        r#"{"key_prefix": {"": {"policy": "read"}, "a": {"policy": "write"}}}"#,
        r#"{"key_prefix": [{"": {"policy": "read"}}, {"a": [{"policy": "write"}]}], "operator": null}"#,
        "key_prefix = { \"\" = { policy = \"read\" }, a = { policy = \"write\" } }",
        "key_prefix { \"\" { policy = \"read\" } } key_prefix { a { policy = \"write\" } }",
        "Key_Prefix \"\" { Policy = \"READ\" }\nkey_prefix \"a\" { policy = \"Write\" }",
    ] {
        check(text, &both);
    }
    // An empty label matched every key before Consul 1.4. It now matches only the key with an empty name.
    check(
        "key \"\" { policy = \"write\" }",
        &["key \"\" { policy = \"write\" }"],
    );
    for empty in ["", " \n# nothing yet\n", "{}", "operator = \"\""] {
        check(empty, &[]);
    }
}

#[test]
fn intentions_in_identity_rules_are_ignored() {
    check(
        "identity \"web\" { policy = \"write\" intentions = \"write\" }",
        &["identity \"web\" { policy = \"write\" }"],
    );
}

#[test]
fn errors_include_position_and_suggestion() {
    for (text, expected) in [
        (
            "operator = \"read\"\n  servce \"web\" { policy = \"read\" }",
            "2:3: there are no rules for \"servce\"; did you mean \"service\"?",
        ),
        (
            "web { policy = \"read\" }",
            "1:1: there are no rules for \"web\"; rules look like service \"web\" { policy = \"read\" } or operator = \"read\"",
        ),
        (
            "key_prefix \"a\" {\n  policy = \"raed\"\n}",
            "2:12: Invalid key_prefix policy: \"raed\" is not an access level here; did you mean \"read\"?",
        ),
        (
            "service \"web\" { policy = \"list\" }",
            "1:26: Invalid service policy: \"list\" is not an access level here; write one of: read, write, deny",
        ),
        (
            "service \"web\" { policy = \"read\" intentions = \"all\" }",
            "1:46: Invalid service intentions policy: \"all\" is not an access level here; write one of: read, write, deny",
        ),
        (
            "service \"web\" { intentions = \"read\" }",
            "1:15: Invalid service policy: there is none; add policy = \"read\"",
        ),
        (
            "node \"a\" { policy = true }",
            "1:21: Invalid node policy: expected a string such as \"read\", not a boolean",
        ),
        (
            "node \"a\" { policy = \"read\" intentions = \"read\" }",
            "1:28: node has no setting \"intentions\"; it can only have policy",
        ),
        (
            "key { policy = \"read\" }",
            "1:7: key needs a name: write key \"NAME\" { policy = \"read\" }",
        ),
        (
            "key = \"read\"",
            "1:1: key needs a name: write key \"NAME\" { policy = \"read\" }",
        ),
        (
            "key \"a\" \"b\" { policy = \"read\" }",
            "1:9: key has no setting \"b\"; it can only have policy",
        ),
        (
            "partition \"default\" { acl = \"read\" }",
            "1:1: partition belongs to Consul Enterprise and is not supported: write its rules at the top level, because weft has one partition",
        ),
        (
            "key \"a\" { policy = \"write\" sentinel { code = \"main = rule { true }\" } }",
            "1:28: sentinel belongs to Consul Enterprise and is not supported: remove it",
        ),
        (
            "service \"web\" { policy = \"read\"",
            "1:32: expected \"}\", found the end of the text",
        ),
    ] {
        check_error(text, expected);
    }
    let long = parse(&" ".repeat(RULES_SIZE_MAX_BYTES + 1)).unwrap_err();
    assert!(long.message.contains("at most 524288"), "{long}");
}

#[test]
fn duplicate_rules_are_rejected_unless_identical() {
    let rule = "key \"a\" { policy = \"deny\" }";
    check(&[rule, rule].join("\n"), &[rule]);
    for (text, expected) in [
        (
            "key \"a\" { policy = \"deny\" }\nkey \"a\" { policy = \"write\" }",
            "2:9: there are two rules for key \"a\": keep one of them",
        ),
        (
            "operator = \"deny\"\noperator = \"write\"",
            "2:1: \"operator\" is set twice, in lines 1 and 2; keep one",
        ),
        (
            "key \"a\" { policy = \"deny\" policy = \"write\" }",
            "1:27: \"policy\" is set twice in line 1; keep one",
        ),
        (
            r#"{"key": {"a": {"policy": "deny"}, "a": {"policy": "write"}}}"#,
            "1:35: \"a\" is set twice in line 1; keep one",
        ),
    ] {
        check_error(text, expected);
    }
    let different = [
        "key \"a\" { policy = \"deny\" }",
        "key_prefix \"a\" { policy = \"write\" }",
    ];
    check(&different.join("\n"), &different);
}

fn any_access() -> impl Strategy<Value = i32> {
    let levels = vec![
        AclRuleAccess::Read,
        AclRuleAccess::Write,
        AclRuleAccess::Deny,
    ];
    prop::sample::select(levels).prop_map(i32::from)
}

fn any_rule() -> impl Strategy<Value = AclRule> {
    let with_label = (
        prop::sample::select(LABELLED.to_vec()),
        "[a-z0-9/\"\\\\ é.-]{0,8}",
        any::<bool>(),
        any_access(),
        prop::option::of(any_access()),
    );
    let with_label = with_label.prop_map(|((_, resource), label, prefix, access, intentions)| {
        let intentions = intentions.filter(|_| resource == AclRuleResource::Service);
        AclRule {
            resource: resource.into(),
            label,
            prefix,
            access,
            intentions: intentions.unwrap_or_default(),
            ..AclRule::default()
        }
    });
    let without_label = (prop::sample::select(UNLABELLED.to_vec()), any_access());
    let without_label = without_label.prop_map(|((_, resource), access)| AclRule {
        resource: resource.into(),
        access,
        ..AclRule::default()
    });
    prop_oneof![with_label, without_label]
}

proptest! {
    #[test]
    fn rules_round_trip_through_hcl(rules in prop::collection::vec(any_rule(), 0..12)) {
        let identity = |rule: &AclRule| (rule.resource, rule.prefix, rule.label.clone());
        let mut rules = rules;
        rules.sort_by_key(identity);
        rules.dedup_by(|one, other| identity(one) == identity(other));
        let text: Vec<String> = rules.iter().map(render).collect();
        // Sort before comparing, because the parser groups rules by key.
        let mut read = parse(&text.join("\n")).unwrap();
        read.sort_by_key(identity);
        prop_assert_eq!(read, rules);
    }

    #[test]
    fn parser_does_not_panic_on_arbitrary_input(text in "(key|service_prefix|acl|policy|\"a\"|\"read\"|[={}\\[\\], \n]){0,40}") {
        let _ = parse(&text);
    }
}

//! Fuzz checks for the parsers in `weft_config`: configuration files, service and check definitions, ACL rules, cloud
//! auto-join, and address templates.

use std::sync::Arc;

use serde_json::Value;
use weft_catalog::acl::{
    AclAccess, AclDefaults, AclResource, Authorizer as _, MatchedRule, TokenAuthorizer,
};
use weft_config::cloud_join::CloudJoinQuery;
use weft_config::definition::check_parse::parse_check;
use weft_config::definition::{
    CheckDefinition, CheckKind, ServiceDefinition, UnknownKeys, check_json, service_parse,
};
use weft_config::hcl::tree::{EntrySyntax, HclNode, HclValue, SourceText};
use weft_config::hcl::{self, ConfigFormat, SyntaxError};
use weft_config::{ConfigSources, MachineFacts, address_template};
use weft_proto::v1;

/// Maximum number of rules per input for which access decisions are checked.
const RULES_MAX: usize = 8;
/// Substrings of the config keys that accept labelled blocks.
const DEFINITION_KEYS: [&str; 4] = ["service", "check", "watches", "tokens"];
/// Settings added to every input. Without them, nearly every configuration would be rejected.
const REQUIRED_KEYS: &str = r#"data_dir = "data""#;
/// Upper bound on the size of an expanded template. Several times the longest possible expansion with the test
/// interfaces.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// Checks that JSON is accepted if and only if `serde_json` accepts it, that the HCL parser yields the same value for
/// JSON input, and that errors have a valid position.
pub fn hcl(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let source = SourceText::text("input", text);
    let read = |format| hcl::read_with_duplicates(&source, format).map(|document| document.root);
    let [json, hcl] = [ConfigFormat::Json, ConfigFormat::Hcl].map(read);
    for error in [&json, &hcl]
        .into_iter()
        .filter_map(|read| read.as_ref().err())
    {
        let start = error.span.start;
        let end = error.span.end;
        assert!(start <= end && source.text.is_char_boundary(start));
        assert!(!error.message.is_empty());
    }
    // Skip the known differences: `serde_json` allows deeper nesting and rejects byte-order marks.
    if !json.as_ref().is_err_and(is_too_deep) && !text.contains('\u{feff}') {
        let reference: Result<Value, _> = serde_json::from_str(text);
        let is_object = reference.is_ok_and(|value| value.is_object());
        assert_eq!(json.is_ok(), is_object, "{text:?}");
    }
    if let Ok(json) = &json {
        let same = hcl.as_ref().map(|hcl| hcl.to_json());
        assert_eq!(same, Ok(json.to_json()));
    }
    let Ok(value) = hcl.map(|hcl| hcl.to_json()) else {
        return;
    };
    let printed = SourceText::text("printed", value.to_string());
    match hcl::read(&printed, ConfigFormat::Json) {
        Ok(again) => assert_eq!(again.to_json(), value),
        // Printing as JSON adds outer braces, which may exceed the nesting limit.
        Err(error) => assert!(is_too_deep(&error), "{error}: {}", printed.text),
    }
}

fn is_too_deep(error: &SyntaxError) -> bool {
    error.message.starts_with("nested deeper")
}

/// Checks that a configuration loads identically from HCL and from the equivalent JSON.
pub fn agent_config(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(node) = hcl::read(&SourceText::text("-hcl", text), ConfigFormat::Hcl) else {
        return;
    };
    let machine = MachineFacts {
        resolve: None,
        host_name: "n1".to_owned(),
        ..MachineFacts::default()
    };
    let json = node.to_json().to_string();
    let [hcl, json] = [text, &json].map(|text| {
        let sources = ConfigSources {
            hcl: vec![REQUIRED_KEYS.to_owned(), text.to_owned()],
            ..ConfigSources::default()
        };
        weft_config::load(&sources, &machine)
    });
    // Skip numbers that JSON cannot spell the same way, such as `0.` or `0660`, because a string setting keeps a
    // number's original spelling.
    if has_number_spelled_differently(&node) {
        return;
    }
    match (hcl, json) {
        (Ok(mut hcl), Ok(mut json)) => {
            // Ignore warnings, because they contain source positions, which differ between the formats.
            hcl.warnings.clear();
            json.warnings.clear();
            assert_eq!(hcl, json);
        }
        (Err(problems), Err(_)) => assert!(!problems.to_string().is_empty()),
        (Ok(_), Err(_)) if has_labelled_definition(&node, false) => {}
        (hcl, json) => panic!("HCL: {:?}\nJSON: {:?}", hcl.err(), json.err()),
    }
}

fn has_number_spelled_differently(node: &HclNode) -> bool {
    match &node.value {
        HclValue::Int(_) | HclValue::Float(_) => {
            let printed = node.to_json().to_string();
            printed != node.span.source_text()
        }
        HclValue::List(items) => items.iter().any(has_number_spelled_differently),
        HclValue::Object(object) => {
            let mut entries = object.entries();
            entries.any(|entry| has_number_spelled_differently(&entry.node))
        }
        _ => false,
    }
}

/// Returns `true` if a definition is named by a block label, as in `service "web" { … }`. JSON has no labels, so `web`
/// would be an unknown key there.
fn has_labelled_definition(node: &HclNode, is_definition: bool) -> bool {
    match &node.value {
        HclValue::List(items) => items
            .iter()
            .any(|item| has_labelled_definition(item, is_definition)),
        HclValue::Object(object) => {
            let mut entries = object.entries();
            let has_only_blocks = entries.clone().all(|it| it.form == EntrySyntax::Block);
            (is_definition && has_only_blocks && !object.is_empty())
                || entries.any(|entry| {
                    let key = entry.key.to_ascii_lowercase();
                    let is_definition = DEFINITION_KEYS.iter().any(|part| key.contains(part));
                    has_labelled_definition(&entry.node, is_definition)
                })
        }
        _ => false,
    }
}

/// Checks that service and check definitions round-trip through the JSON form in which they are persisted.
pub fn definition(bytes: &[u8]) {
    let Ok(value) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    if let Ok(definition) = ServiceDefinition::parse(&value, UnknownKeys::Ignore) {
        let saved = service_parse::to_value(&definition.service, &definition.token);
        match ServiceDefinition::parse(&saved, UnknownKeys::Ignore) {
            Ok(again) => assert_eq!(again.service, definition.service),
            Err(error) => panic!("{error}: {saved}"),
        }
        definition.checks.iter().for_each(check_is_restored);
    }
    if let Ok(check) = CheckDefinition::parse(&value, UnknownKeys::Ignore) {
        check_is_restored(&check);
    }
}

fn check_is_restored(check: &CheckDefinition) {
    // Skip maintenance checks, which are created only by operators and are never parsed.
    if check.kind == CheckKind::Maintenance {
        return;
    }
    let saved = check_json::to_value(check);
    match parse_check("", &saved, UnknownKeys::Ignore) {
        Ok(again) => assert_eq!(again, *check),
        Err(error) => panic!("{error}: {saved}"),
    }
}

/// Checks that ACL rules round-trip through their printed form, and that write access implies read access.
pub fn acl_rules(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(rules) = weft_config::acl_rules::parse(text) else {
        return;
    };
    let printed: Vec<String> = rules.iter().map(printed_rule).collect();
    let printed = printed.join("\n");
    match weft_config::acl_rules::parse(&printed) {
        Ok(again) => assert_eq!(
            sorted_rules(again),
            sorted_rules(rules.clone()),
            "{printed}"
        ),
        Err(error) => panic!("{error}: {printed}"),
    }
    let labels: Vec<String> = rules.iter().map(|rule| rule.label.clone()).collect();
    let source = v1::AclRuleSource {
        rules,
        ..v1::AclRuleSource::default()
    };
    let token = Arc::new(v1::AclResolvedToken {
        sources: vec![source],
        ..v1::AclResolvedToken::default()
    });
    for allow in [false, true] {
        let defaults = AclDefaults {
            allow,
            key_list_policy: true,
        };
        let authorizer = TokenAuthorizer::new(Arc::clone(&token), defaults);
        for label in labels.iter().take(RULES_MAX) {
            for resource in [
                AclResource::Key,
                AclResource::KeyPrefix,
                AclResource::Service,
                AclResource::Intention,
                AclResource::Node,
                AclResource::Operator,
                AclResource::Mesh,
            ] {
                let may = |access| {
                    authorizer
                        .allows(resource, label.as_bytes(), access)
                        .allowed
                };
                let is_monotonic = !may(AclAccess::Write) || may(AclAccess::Read);
                assert!(is_monotonic, "{resource:?} {label:?} of {printed}");
            }
        }
    }
}

/// Sorts rules for comparison. The parser groups rules by the spelling of their keys, and their order has no effect on
/// access.
fn sorted_rules(mut rules: Vec<v1::AclRule>) -> Vec<v1::AclRule> {
    rules.sort_by_key(|rule| {
        (
            rule.resource,
            rule.prefix,
            rule.label.clone(),
            rule.pattern.clone(),
        )
    });
    rules
}

fn printed_rule(rule: &v1::AclRule) -> String {
    let matched = MatchedRule {
        source: String::new(),
        role: String::new(),
        rule: rule.clone(),
    };
    matched.text()
}

/// Checks that a `retry_join` entry round-trips through its printed form, except for redacted secrets.
pub fn retry_join(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let Ok(query) = CloudJoinQuery::parse(text) else {
        return;
    };
    let printed = query.to_string();
    match CloudJoinQuery::parse(&printed) {
        Ok(again) if printed.contains("=hidden") => assert_eq!(again.to_string(), printed),
        Ok(again) => assert_eq!(again, query),
        Err(error) => panic!("{error}: {printed}"),
    }
}

/// Checks that a template expands to a trimmed string of bounded size, and that input without a template is only
/// trimmed.
pub fn address_template(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    let interface = |name: &str, address: [u8; 4], has_default_route| {
        let address = address.into();
        address_template::InterfaceAddress {
            link_flags: Default::default(),
            name: name.to_owned(),
            address,
            prefix: 24,
            up: true,
            has_default_route,
        }
    };
    let interfaces = [
        interface("lo", [127, 0, 0, 1], false),
        interface("eth0", [192, 0, 2, 1], true),
        interface("eth1", [10, 0, 0, 1], false),
    ];
    let Ok(expanded) = address_template::expand(text, &interfaces) else {
        return;
    };
    assert_eq!(expanded.trim(), expanded);
    assert!(expanded.len() <= EXPANDED_BYTES_MAX);
    if !text.contains("{{") {
        assert_eq!(expanded, text.trim());
    }
    if let Some(network) = address_template::parse_network(&expanded) {
        assert!(network.contains(&network.addr()));
    }
}

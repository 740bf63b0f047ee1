//! Tests for duplicate keys in agent configuration files.

use super::{errors, load_files, ok};
use crate::{ProblemCode, RuntimeConfig};

fn duplicates(config: &RuntimeConfig) -> Vec<&str> {
    let duplicates = config.duplicate_keys();
    duplicates.map(|problem| problem.message.as_str()).collect()
}

#[test]
fn duplicate_key_uses_last_value_and_warns_with_line_numbers() {
    let config = ok("datacenter = \"a\"\n\ndatacenter = \"b\"");
    assert_eq!(config.datacenter, "b");
    let expected = "key \"datacenter\" is set twice, in lines 1 and 3; only one value takes effect";
    assert_eq!(duplicates(&config), [expected]);
}

#[test]
fn duplicates_are_detected_across_spellings_and_sections() {
    for (text, key) in [
        ("datacenter = \"a\"\nDatacenter = \"b\"", "datacenter"),
        ("ports { http = 1 }\nports { http = 2 }", "ports.http"),
        ("retry_join = [\"a\"]\nretry_join = [\"b\"]", "retry_join"),
        ("node_meta { a = 1 }\nnode_meta { a = 2 }", "node_meta.a"),
        (
            "{\"service\": {\"name\": \"a\"},\n\"service\": {\"name\": \"b\"}}",
            "service",
        ),
        (
            "service { name = \"a\" enable_tag_override = true\nEnableTagOverride = false }",
            "service.enable_tag_override",
        ),
        (
            "service { name = \"a\" check { ttl = \"5s\" }\ncheck { notes = \"b\" } }",
            "service.check",
        ),
        (
            "check { name = \"a\" ttl = \"5s\" id = \"b\"\ncheck_id = \"c\" }",
            "check.id",
        ),
        (
            "service { name = \"a\" locality { region = \"b\"\nRegion = \"c\" } }",
            "service.locality.region",
        ),
        (
            "config_entries { bootstrap { kind = \"service-defaults\" name = \"a\" protocol = \"tcp\"\nProtocol = \"http\" } }",
            "config_entries.bootstrap.protocol",
        ),
    ] {
        let config = ok(text);
        let expected = format!("key \"{key}\" is set twice, in lines 1 and 2");
        assert!(
            matches!(duplicates(&config)[..], [only] if only.starts_with(&expected)),
            "{text}: {:?}",
            duplicates(&config)
        );
    }
}

#[test]
fn repeated_keys_are_allowed_when_no_value_is_overwritten() {
    for text in [
        "service { name = \"a\" port = 1 }\nservice { name = \"b\" port = 2 }",
        "ports { http = 1 }\nports { dns = 2 }",
        "node_meta { a = 1 A = 2 }",
        r#"{"//": "first", "//": "second", "_comment": "a", "_comment": "b"}"#,
        "acl_down_policy = \"deny\"\nacl { down_policy = \"allow\" }",
    ] {
        assert_eq!(duplicates(&ok(text)), [""; 0], "{text}");
    }
    let files = [
        ("a.hcl", "acl { enabled = true }"),
        ("b.hcl", "acl { enabled = false }"),
    ];
    let config = load_files(&files, &[("data_dir", "/d"), ("data_dir", "/e")])
        .0
        .unwrap();
    assert_eq!(duplicates(&config), [""; 0]);
}

#[test]
fn duplicate_key_that_drops_security_setting_is_rejected() {
    for (text, setting) in [
        (
            "acl = { enabled = true }\nacl = { tokens { agent = \"a\" } }",
            "acl.enabled",
        ),
        (
            "acl { enabled = true }\nacl { enabled = false }",
            "acl.enabled",
        ),
        ("acl { enabled = true\nEnabled = false }", "acl.enabled"),
        (
            "{\"acl\": {\"enabled\": true},\n\"acl\": null}",
            "acl.enabled",
        ),
        (
            "acl_default_policy = \"deny\"\nacl_default_policy = \"allow\"",
            "acl.default_policy",
        ),
        (
            "acl_default_policy = \"allow\"\nACL_default_policy = \"deny\"",
            "acl.default_policy",
        ),
        (
            "verify_incoming = true\nverify_incoming = false",
            "tls.defaults.verify_incoming",
        ),
        (
            "allow_open_http = false\nallow_open_http = true",
            "allow_open_http",
        ),
        ("ports = { http = -1 }\nports = { dns = 53 }", "ports.http"),
        (
            "http_config { block_endpoints = [\"/v1/acl\"]\nblock_endpoints = [\"/v1/kv\"] }",
            "http_config.block_endpoints",
        ),
        (
            "config_entries { bootstrap { kind = \"service-intentions\" name = \"a\" sources { name = \"b\" action = \"deny\"\naction = \"allow\" } } }",
            "config_entries.bootstrap",
        ),
    ] {
        let message = errors(text);
        let expected = format!("in lines 1 and 2; this drops the security setting \"{setting}\"");
        assert!(message.starts_with("error[WFT2009]: a.hcl:"), "{message}");
        assert!(message.contains(&expected), "{message}");
    }
}

#[test]
fn duplicate_key_only_warns_when_security_is_not_weakened() {
    for text in [
        "acl { enabled = true enabled = true }",
        "acl { enabled = false enabled = true }",
        "acl = { enabled = true }\nacl = { enabled = true default_policy = \"deny\" }",
        "acl { default_policy = \"allow\" default_policy = \"deny\" }",
        "acl { token_ttl = \"1s\" token_ttl = \"2s\" }",
        "enable_script_checks = true enable_script_checks = false",
    ] {
        assert_eq!(duplicates(&ok(text)).len(), 1, "{text}");
    }
}

#[test]
fn duplicate_warning_limit_does_not_hide_security_errors() {
    let many = "datacenter = \"a\"\n".repeat(500);
    assert_eq!(duplicates(&ok(&many)).len(), 50);
    let text = format!("{many}acl {{ enabled = true enabled = false }}");
    let problems = load_files(&[("a.hcl", &text)], &[("data_dir", "/d")])
        .0
        .unwrap_err();
    assert_eq!(problems.0[0].code, ProblemCode::DuplicateKey);
}

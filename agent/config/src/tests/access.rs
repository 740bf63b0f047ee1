//! Tests for the ACL, audit log and sealing key settings.

use std::time::Duration;

use weft_catalog::intention::DefaultPolicy;
use weft_identity::Secret;

use super::{check_error, errors, load_files, machine, ok};
use crate::runtime::{
    AclDefaultPolicy, AclDownPolicy, AclTokensConfig, AuditConfig, AuditOnFull, AuditPath,
    AuditSinkConfig,
};
use crate::{
    ConfigSources, RuntimeConfig, config_changes, exposed_listeners, exposure_warnings, load,
};

fn shown(token: &Option<Secret<String>>) -> &str {
    token.as_ref().map_or("", |token| token.reveal().as_str())
}

fn warns(config: &RuntimeConfig, expected: &str) -> bool {
    let mut warnings = config.warnings.iter();
    warnings.any(|warning| warning.message.contains(expected))
}

#[test]
fn acl_defaults_match_consul() {
    let acl = ok("acl { enabled = true }").acl;
    assert!(acl.enabled && !acl.key_list_policy && !acl.token_persistence);
    assert_eq!(
        (acl.default_policy, acl.down_policy),
        (AclDefaultPolicy::Allow, AclDownPolicy::ExtendCache)
    );
    assert_eq!(
        [acl.token_ttl, acl.policy_ttl, acl.role_ttl],
        [Duration::from_secs(30); 3]
    );
    assert_eq!(acl.tokens, AclTokensConfig::default());
    assert!(!ok("").acl.enabled);
}

#[test]
fn consul_acl_settings_are_parsed_and_validated() {
    let acl = ok(
        "acl { enabled = true default_policy = \"deny\" down_policy = \"async-cache\" token_ttl = \
         \"5s\"\nenable_key_list_policy = true enable_token_persistence = true \
         enable_token_replication = true\ntokens { agent = \
         \"8a1ef2ba-3c3c-4b0f-9d3a-2d1f6c7e5b4a\" dns = \"any-text\" replication = \"\" } }",
    )
    .acl;
    assert!(acl.key_list_policy && acl.token_persistence && acl.token_replication);
    assert_eq!(
        (acl.default_policy, acl.down_policy, acl.token_ttl.as_secs()),
        (AclDefaultPolicy::Deny, AclDownPolicy::AsyncCache, 5)
    );
    assert_eq!(
        shown(&acl.tokens.agent),
        "8a1ef2ba-3c3c-4b0f-9d3a-2d1f6c7e5b4a"
    );
    assert_eq!(shown(&acl.tokens.dns), "any-text");
    assert_eq!(acl.tokens.replication, None);
    for (text, expected) in [
        (
            "acl { default_policy = \"block\" }",
            "acl.default_policy \"block\" is not one of: allow, deny",
        ),
        (
            "acl { down_policy = \"cache\" }",
            "acl.down_policy \"cache\" is not one of: allow, deny, extend-cache, async-cache",
        ),
        (
            "acl { tokens { agnt = \"a\" } }",
            "unknown key \"acl.tokens.agnt\"",
        ),
    ] {
        check_error(text, expected);
    }
}

#[test]
fn deprecated_acl_keys_are_still_applied() {
    let config = ok(
        "acl_datacenter = \"DC1\" acl_default_policy = \"deny\" acl_down_policy = \"deny\" acl_ttl = \"7s\"\n\
         acl_token = \"one\" acl_agent_token = \"two\" acl_agent_master_token = \"three\" acl_master_token = \"four\"\n\
         acl_replication_token = \"five\" acl_enable_key_list_policy = true",
    );
    let acl = &config.acl;
    let tokens = &config.acl.tokens;
    assert!(acl.enabled && acl.key_list_policy);
    assert_eq!(config.primary_datacenter, "dc1");
    assert_eq!(
        (acl.default_policy, acl.down_policy, acl.token_ttl.as_secs()),
        (AclDefaultPolicy::Deny, AclDownPolicy::Deny, 7)
    );
    let found = [
        &tokens.default,
        &tokens.agent,
        &tokens.agent_recovery,
        &tokens.initial_management,
        &tokens.replication,
    ];
    assert_eq!(found.map(shown), ["one", "two", "three", "four", "five"]);
    assert!(warns(&config, "key \"acl_token\" is an old name"));
    assert!(warns(&config, "acl_datacenter enables ACLs"));

    let config = ok("acl { tokens { master = \"one\" agent_master = \"two\" } }");
    let tokens = &config.acl.tokens;
    assert_eq!(
        [&tokens.initial_management, &tokens.agent_recovery].map(shown),
        ["one", "two"]
    );
    assert!(warns(
        &config,
        "key \"acl.tokens.agent_master\" is an old name"
    ));
}

#[test]
fn current_key_overrides_deprecated_key_in_same_file() {
    for text in [
        "acl { tokens { initial_management = \"new\" master = \"old\" } }",
        "acl { tokens { master = \"old\" initial_management = \"new\" } }",
        "acl { tokens { initial_management = \"new\" } }\nacl_master_token = \"old\"",
    ] {
        let tokens = ok(text).acl.tokens;
        assert_eq!(shown(&tokens.initial_management), "new", "{text}");
    }
    let files = [
        ("1.hcl", "acl { tokens { default = \"first\" } }"),
        ("2.hcl", "acl_token = \"second\""),
    ];
    let (result, _) = load_files(&files, &[("data_dir", "/d")]);
    assert_eq!(shown(&result.unwrap().acl.tokens.default), "second");
}

#[test]
fn token_secrets_are_redacted_in_errors_and_debug_output() {
    let check = |text: &str, expected: &str| {
        let all = errors(text);
        assert!(all.contains(expected) && !all.contains("s3cret"), "{all}");
    };
    check(
        "acl {\n  tokens {\n    default = \"s3cret word\"\n  }\n}",
        "a.hcl:3:5 acl.tokens.default is not a token: it must have at most 256 characters and no spaces\n  3 |     default = …",
    );
    check(
        "acl {\n  tokens {\n    agent = 1-s3cret\n  }\n}",
        "a.hcl:3:13 \"…\" is not a number",
    );
    check(
        "acl {\n  tokens {\n    agent = as3cret\n  }\n}",
        "found the bare word …; put text in double quotes",
    );
    check(
        "{\"acl\": {\"tokens\": {\"default\": \"s3cret\"}}, \"prts\": {}}",
        "unknown key \"prts\"",
    );
    check(
        "encrypt \"s3cret=\"",
        "expected \"{\" after the label, or \"=\" before it",
    );
    let long = format!("acl {{ tokens {{ dns = \"{}\" }} }}", "x".repeat(257));
    check(&long, "acl.tokens.dns is not a token");
    let config = ok("acl { tokens { agent = \"s3cret\" initial_management = \"s3cret\" } }");
    assert!(!format!("{config:?}").contains("s3cret"));
    // Lines without secrets are not redacted.
    let all = errors("service { name = \"token-shop\" prt = 1 }\nports {\n  htp = 1\n}");
    assert!(
        all.contains("prt = 1 }") && all.contains("htp = 1"),
        "{all}"
    );
}

#[test]
fn initial_tokens_are_configured_with_secret_hashes() {
    let id = "accessor_id = \"6B9E7C1A-0000-4000-8000-000000000001\"";
    let hash = format!("secret_sha256 = \"{}\"", "ab".repeat(32));
    let acl = |rest: &str| format!("acl {{ enabled = true\ninitial_tokens = [{{ {rest} }}] }}");
    let text = acl(&format!(
        "{id} {hash} description = \"agent of s1\" policies = [\"global-management\"]\n\
         node_identities = [{{ node_name = \"s1\" }}] templated_policies = [\"builtin/dns\"]"
    ));
    let tokens = ok(&text).acl.initial_tokens;
    let [token] = &tokens[..] else {
        panic!("{tokens:?}")
    };
    assert_eq!(token.accessor_id, "6B9E7C1A-0000-4000-8000-000000000001");
    assert_eq!(token.secret_hash[..], [0xab; 32]);
    assert_eq!(
        token.policy_ids,
        [weft_catalog::acl::MANAGEMENT_POLICY.to_owned()]
    );
    assert_eq!(token.node_identities[0].datacenter, "dc1");
    assert_eq!(token.templated_policies[0].template_name, "builtin/dns");

    for (rest, expected) in [
        (hash.clone(), "accessor_id is not a UUID"),
        (id.to_owned(), "secret_sha256 is not a hash"),
        (
            format!("{id} {hash} policies = [\"kv\"]"),
            "policy \"kv\" is not built in",
        ),
        (
            format!("{id} {hash} templated_policies = [\"builtin/service\"]"),
            "templated policy \"builtin/service\" does not exist or needs a name",
        ),
        (
            format!("{id} {hash} node_identities = [{{ datacenter = \"dc1\" }}]"),
            "an entry of node_identities has no node_name",
        ),
        (
            format!("{id} secret = \"a\""),
            "unknown key \"acl.initial_tokens.secret\"",
        ),
    ] {
        check_error(&acl(&rest), expected);
    }
}

#[test]
fn ineffective_security_settings_produce_warnings() {
    let unused = "acl.default_policy has no effect: ACLs are disabled";
    assert!(warns(&ok("acl { default_policy = \"deny\" }"), unused));
    let open_port = "ACLs do not protect the server port";
    let server = ok("server = true acl { enabled = true default_policy = \"deny\" }");
    assert!(warns(&server, open_port) && !warns(&server, unused));
    let with_certificates = ok("server = true acl { enabled = true }\n\
         tls { internal_rpc { ca_file = \"a\" cert_file = \"b\" key_file = \"c\" verify_incoming = true } }");
    assert!(!warns(&with_certificates, open_port));
    assert!(!warns(&ok("acl { enabled = true }"), open_port));
    assert!(warns(
        &ok("sealing_key_file = \"/d/key\""),
        "sealing_key_file is in data_dir"
    ));
}

#[test]
fn non_loopback_plain_http_requires_default_deny_policy() {
    let with = |policy: &str| {
        ok(&format!(
            "client_addr = \"0.0.0.0\" acl {{ enabled = true default_policy = \"{policy}\" }}"
        ))
    };
    assert_eq!(exposed_listeners(&with("allow")).len(), 1);
    assert_eq!(exposed_listeners(&with("deny")), []);
    let expected =
        "the HTTP API would be in clear text on 0.0.0.0:8500, with the tokens of its requests";
    let warnings = exposure_warnings(&with("deny"));
    assert!(warnings[0].message.starts_with(expected), "{warnings:?}");
}

#[test]
fn intention_policy_defaults_to_acl_default_policy() {
    for (text, expected) in [
        (
            "acl { enabled = true default_policy = \"deny\" }",
            DefaultPolicy::Deny,
        ),
        ("acl { enabled = true }", DefaultPolicy::Allow),
        ("acl { default_policy = \"deny\" }", DefaultPolicy::Allow),
        (
            "acl { enabled = true default_policy = \"deny\" } default_intention_policy = \"allow\"",
            DefaultPolicy::Allow,
        ),
    ] {
        assert_eq!(ok(text).default_intention_policy, expected, "{text}");
    }
}

#[test]
fn agent_token_is_reloadable_but_other_acl_keys_need_restart() {
    let old = ok("acl { enabled = true tokens { agent = \"a\" initial_management = \"a\" } }");
    let new = ok(
        "acl { enabled = true token_ttl = \"5s\" tokens { agent = \"b\" initial_management = \"b\" } }",
    );
    let found = config_changes(&old, &new);
    assert_eq!(found.reloadable, ["acl.tokens.agent"]);
    assert_eq!(
        found.needs_restart,
        ["acl.token_ttl", "acl.tokens.initial_management"]
    );
}

#[test]
fn audit_section_accepts_consul_enterprise_syntax() {
    let expected = AuditConfig {
        enabled: true,
        sink: AuditSinkConfig {
            path: AuditPath::File("/tmp/audit.json".into()),
            mode: 0o640,
            on_full: AuditOnFull::Refuse,
            rotate_bytes: 1_000,
            rotate_duration: Duration::from_secs(43_200),
            rotate_max_files: 15,
        },
    };
    for text in [
        "audit {\n  enabled = true\n  sink \"My sink\" {\n    type = \"file\"\n    format = \"json\"\n    path = \"/tmp/audit.json\"\n\
         mode = \"0640\"\n    delivery_guarantee = \"guaranteed\"\n    rotate_duration = \"12h\"\n    rotate_max_files = 15\n    rotate_bytes = 1000\n  }\n}",
        r#"{"audit": {"enabled": true, "sink": {"My sink": {"type": "file", "format": "json", "path": "/tmp/audit.json",
            "mode": "0640", "delivery_guarantee": "guaranteed", "rotate_duration": "12h", "rotate_max_files": 15,
            "rotate_bytes": 1000}}}}"#,
    ] {
        assert_eq!(ok(text).audit.as_ref(), Some(&expected), "{text}");
    }
    let sink = ok("audit { enabled = true sink \"a\" { type = \"stdout\" } }").audit;
    let sink = sink.unwrap().sink;
    assert_eq!((sink.path, sink.mode), (AuditPath::Stdout, 0o600));
    assert_eq!(
        (sink.on_full, sink.rotate_bytes, sink.rotate_max_files),
        (AuditOnFull::Drop, 25_165_824, usize::MAX)
    );
    assert_eq!(ok("audit { sink \"a\" { path = \"b\" } }").audit, None);
}

#[test]
fn invalid_audit_settings_are_rejected() {
    for (text, expected) in [
        ("audit { enabled = true }", "needs a sink"),
        (
            "audit { sink \"a\" { type = \"file\" } }",
            "audit.sink.a has no path",
        ),
        (
            "audit { sink \"a\" { path = \"b\" } sink \"b\" { path = \"c\" } }",
            "audit has 2 sinks; only one is supported",
        ),
        (
            "audit { sink \"a\" { pth = \"b\" } }",
            "1:20 unknown key \"audit.sink.a.pth\"",
        ),
        (
            "audit { sink { type = \"file\" } }",
            "key \"audit.sink.type\" must be a block, not a string",
        ),
        (
            "audit { sink \"a\" { path = \"b\" format = \"text\" } }",
            "audit.sink.a.format \"text\" is not one of: json",
        ),
    ] {
        check_error(text, expected);
    }
}

#[test]
fn sealing_key_file_defaults_to_systemd_credential() {
    let directory = tempfile::tempdir().unwrap();
    let key_file = |rest: &str| {
        let credentials = directory.path().display().to_string();
        let request = ConfigSources {
            hcl: vec![format!("data_dir = \"/d\" {rest}")],
            env: vec![("CREDENTIALS_DIRECTORY".into(), credentials)],
            ..ConfigSources::default()
        };
        load(&request, &machine()).unwrap().sealing_key_file
    };
    assert_eq!(key_file(""), None);
    let credential = directory.path().join("weft-sealing-key");
    std::fs::write(&credential, "key").unwrap();
    assert_eq!(key_file(""), Some(credential));
    assert_eq!(
        key_file("sealing_key_file = \"/etc/key\""),
        Some("/etc/key".into())
    );
}

#[test]
fn allowed_hosts_must_be_host_names() {
    let config = ok("http_config { allowed_hosts = [\"Consul.Example.com.\", \"weft\"] }");
    assert_eq!(config.http.allowed_hosts, ["consul.example.com", "weft"]);
    check_error(
        "http_config { allowed_hosts = [\"https://consul.example.com:8501\"] }",
        "http_config.allowed_hosts: \"https://consul.example.com:8501\" is not a host name",
    );
}

//! Tests for configuration errors and warnings, including their messages.

use super::{check_error, errors, load_files, machine, ok};
use crate::runtime::RaftLogstoreBackend;
use crate::{ConfigSources, load};

#[test]
fn unknown_key_error_shows_line_caret_and_suggestion() {
    let expected = "error[WFT2004]: a.hcl:2:3 unknown key \"retry_jion\"\n\
                    \x20 2 |   retry_jion = [\"10.0.0.11\"]\n\
                    \x20   |   ^^^^^^^^^^ did you mean \"retry_join\"?";
    assert!(errors("server = false\n  retry_jion = [\"10.0.0.11\"]\n").starts_with(expected));
}

#[test]
fn every_error_is_reported_at_once() {
    let all = errors(
        "servr = true\nports { htpp = 1 }\nbind_addr = true\nretry_interval = \"30\"\nservice { nam = \"a\" }\n",
    );
    for expected in [
        "1:1 unknown key \"servr\"",
        "2:9 unknown key \"ports.htpp\"",
        "did you mean \"http\"?",
        "3:13 key \"bind_addr\" must be a string, not a boolean",
        "4:18 key \"retry_interval\": time: missing unit in duration \"30\"",
        "5:11 unknown key \"service.nam\"",
    ] {
        assert!(all.contains(expected), "{expected}\n{all}");
    }
}

#[test]
fn errors_in_json_files_include_position() {
    let (result, directory) = load_files(
        &[(
            "a.json",
            "{\n  \"data_dir\": \"/d\",\n  \"serverr\": true\n}",
        )],
        &[],
    );
    let text = result.unwrap_err().to_string().replace(&directory, "");
    assert!(
        text.contains("a.json:3:3 unknown key \"serverr\""),
        "{text}"
    );
}

#[test]
fn gossip_key_is_redacted_in_errors_and_debug_output() {
    let all = errors("encrypt = \"c2VjcmV0\"\nports { http = \"x\" }");
    assert!(
        all.contains("encrypt is not a gossip key") && !all.contains("c2VjcmV0"),
        "{all}"
    );
    assert!(
        !format!(
            "{:?}",
            ok("encrypt = \"pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=\"")
        )
        .contains("pUqJ")
    );
}

#[test]
fn invalid_flag_error_includes_flag_name() {
    let (result, _) = load_files(&[], &[("data_dir", "/d"), ("ports.http", "eighty")]);
    let text = result.unwrap_err().to_string();
    assert!(
        text.starts_with(
            "error[WFT2003]: flag -ports.http key \"ports.http\" must be a whole number, not a string"
        ),
        "{text}"
    );
}

/// Invalid configurations, each with a substring of the expected error.
const INVALID_VALUES: &[(&str, &str)] = &[
    (
        "bootstrap_expect = 3",
        "bootstrap_expect requires server = true",
    ),
    (
        "server = true bootstrap = true bootstrap_expect = 3",
        "mutually exclusive",
    ),
    (
        "ports { http = 70000 }",
        "ports.http is 70000; it must be between -1 and 65535",
    ),
    (
        "ports { serf_lan = -1 }",
        "ports.serf_lan cannot be disabled",
    ),
    (
        "ports { http = 8600 }",
        "ports.http and ports.dns both use 127.0.0.1:8600",
    ),
    (
        "datacenter = \"a b\"",
        "datacenter \"a b\" may only have letters",
    ),
    (
        "bind_addr = \"10.0.0.1 10.0.0.2\"",
        "bind_addr must be exactly one address",
    ),
    (
        "bind_addr = \"{{ GetIt }}\"",
        "bind_addr: GetIt is not a function",
    ),
    (
        "advertise_addr = \"0.0.0.0\"",
        "must not be the unspecified address",
    ),
    (
        "client_addr = \"here\"",
        "client_addr \"here\" is neither an IP address nor unix:///path",
    ),
    (
        "addresses { dns = \"unix:///x\" }",
        "DNS cannot listen on a Unix socket",
    ),
    ("encrypt = \"aGk=\"", "weft keygen"),
    (
        "connect { ca_provider = \"aws-pca\" }",
        "connect.ca_provider \"aws-pca\" is not supported",
    ),
    (
        "log_level = \"loud\"",
        "log_level \"loud\" is not one of: TRACE, DEBUG, INFO, WARN, ERR, ERROR",
    ),
    ("node_id = \"x\"", "node_id is not a UUID"),
    (
        "locality { zone = \"a\" }",
        "locality.zone cannot be set without locality.region",
    ),
    (
        "node_meta { consul-x = \"y\" }",
        "the prefix \"consul-\" is reserved",
    ),
    (
        "performance { raft_multiplier = 11 }",
        "performance.raft_multiplier is 11; it must be between 1 and 10",
    ),
    (
        "raft_logstore { backend = \"files\" }",
        "raft_logstore.backend \"files\" is not one of: wal, sled, default",
    ),
    (
        "retry_join = [\"provider=aws tag_key=a\"]",
        "retry_join: provider=aws needs tag_key and tag_value",
    ),
    (
        "retry_join = [\"exec=list-servers\"]",
        "commands that print addresses are not supported",
    ),
    (
        "tls { defaults { verify_incoming = true } }",
        "verify_incoming is set, but there is no ca_file",
    ),
    (
        "tls { https { cert_file = \"a\" } }",
        "tls.https has only one of cert_file and key_file",
    ),
    (
        "service { name = \"a\" check { script = \"x\" interval = \"5s\" } }",
        "script is no longer supported, because a shell interpreted its value",
    ),
    (
        "check { name = \"a\" alias_service = \"b\" ttl = \"5s\" }",
        "TTL must be not be set for Alias checks",
    ),
    (
        "service { name = \"a\" connect { sidecar_service { id = \"b\" } } }",
        "A SidecarService cannot specify an ID",
    ),
    (
        "service { name = \"a\" connect { sidecar_service { prot = 1 } } }",
        "1:50 unknown key \"service.connect.sidecar_service.prot\"",
    ),
    (
        "ports { sidecar_min_port = 9 sidecar_max_port = 8 }",
        "ports.sidecar_min_port 9 is greater than ports.sidecar_max_port 8",
    ),
    (
        "unix_sockets { mode = \"rw\" }",
        "unix_sockets.mode \"rw\" is not an octal mode",
    ),
    (
        "ui_config { content_path = \"/v1/ui\" }",
        "ui_config.content_path must not begin with /v1",
    ),
    (
        "ui_config { dashboard_url_templates { service = \"javascript:alert(1)\" } }",
        "must begin with https:// or http://",
    ),
    ("service { port = 80 }", "service: "),
    ("check { ttl = \"5s\" }", "check: Missing check name"),
    (
        "default_query_time = \"20m\"",
        "default_query_time 20m0s is greater than max_query_time 10m0s",
    ),
    ("a = [", "expected a value, found the end of the text"),
];

#[test]
fn invalid_values_are_rejected() {
    for (text, expected) in INVALID_VALUES {
        check_error(text, expected);
    }
    let (result, _) = load_files(&[], &[]);
    assert!(
        result
            .unwrap_err()
            .to_string()
            .contains("data_dir is not set\n  fix: add -data-dir")
    );
    // Missing settings are not reported while a file fails to parse, because that file may define them.
    let (result, _) = load_files(&[("a.hcl", "data_dir = "), ("b.hcl", "sarver = true")], &[]);
    let all = result.unwrap_err().to_string();
    assert!(
        all.contains("WFT2002") && all.contains("did you mean"),
        "{all}"
    );
    assert!(
        !all.contains("data_dir is not set") && !all.contains("bind_addr"),
        "{all}"
    );
}

#[test]
fn ignored_and_deprecated_keys_warn_once_each() {
    let config = ok(
        "bind_addr = \"127.0.0.1\" reporting = {}\nacl { disabled_ttl = \"1m\" }\n\
                     segments = null\ndisable_update_check = true\nca_file = \"/ca\"\n\
                     raft_logstore { backend = \"boltdb\" }",
    );
    let text: Vec<_> = config.warnings.iter().map(|w| w.message.clone()).collect();
    assert_eq!(
        text,
        [
            "key \"reporting\" has no effect in this version",
            "key \"acl.disabled_ttl\" has no effect in this version",
            "key \"ca_file\" is an old name",
            "raft_logstore.backend \"boltdb\" is not supported; weft's write-ahead log is used instead",
        ]
    );
    assert_eq!(config.tls.https.ca_file, Some("/ca".into()));
    assert_eq!(config.raft.backend, RaftLogstoreBackend::Wal);
}

#[test]
fn unreadable_files_and_unknown_extensions_are_reported() {
    let request = |path: &str| ConfigSources {
        paths: vec![path.into()],
        ..ConfigSources::default()
    };
    let text = load(&request("/nonexistent/a.hcl"), &machine())
        .unwrap_err()
        .to_string();
    assert!(
        text.contains("WFT2001") && text.contains("/nonexistent/a.hcl: No such file"),
        "{text}"
    );
    let text = load(&request("/etc/hostname"), &machine())
        .unwrap_err()
        .to_string();
    assert!(
        text.contains("the file name does not end in .hcl or .json"),
        "{text}"
    );
}

proptest::proptest! {
    #[test]
    fn load_does_not_panic_on_arbitrary_input(text in "(server|ports|http|bind_addr|service|check|name|tls|encrypt|[={}\\[\\]\", \n0-9a-c]){0,40}") {
        let _ = load_files(&[("a.hcl", &text)], &[]);
    }
}

#[test]
fn invalid_auto_config_and_auto_encrypt_settings_are_reported() {
    for (text, refusal) in [
        (
            "auto_config { enabled = true intro_token = \"eyJhbGciOi.x.y\" }",
            "intro_token is a JWT",
        ),
        ("auto_config { enabled = true }", "needs intro_token"),
        ("auto_encrypt { tls = true }", "no ca_file"),
        (
            "join_token = \"a\" auto_config { enabled = true intro_token = \"b\" }",
            "the token of auto_config cannot be combined",
        ),
        (
            "server = true bootstrap = true auto_config { enabled = true intro_token = \"b\" }",
            "auto_config.enabled is for client agents",
        ),
        (
            "server = true bootstrap = true auto_encrypt { tls = true }",
            "auto_encrypt.tls is for client agents",
        ),
        (
            "auto_encrypt { allow_tls = true }",
            "allow_tls is for servers",
        ),
        ("auto_encrypt { tls = true alow_tls = true }", "unknown key"),
        ("auto_config { intro_tokn = \"x\" }", "unknown key"),
        (
            "telemetry { prefix_filter = [\"consul.raft\"] }",
            "must begin with",
        ),
        (
            "telemetry { statsd_address = \"localhost\" }",
            "is not an address",
        ),
    ] {
        let found = errors(&format!("data_dir = \"d\" {text}"));
        assert!(found.contains(refusal), "{text}: {found}");
    }
    for (text, advice) in [
        ("reconnect_timeout = \"1h\"", "weft uses its minimum, 8h"),
        ("reporting = {}", "has no effect"),
    ] {
        let config = ok(&format!("data_dir = \"d\" {text}"));
        let warned = config
            .warnings
            .iter()
            .any(|one| one.message.contains(advice));
        assert!(warned, "{text}: {:?}", config.warnings);
    }
    let joined = ok("bind_addr = \"127.0.0.1\" join_token = \"a\" auto_encrypt { tls = true }");
    assert_eq!(joined.warnings, []);
}

#[test]
fn misspelled_or_abbreviated_key_produces_suggestion() {
    for (key, meant) in [
        ("deregister_after", "deregister_critical_service_after"),
        (
            "DeregisterCriticalServiceAfer",
            "deregister_critical_service_after",
        ),
        ("TlsSkipVerfy", "tls_skip_verify"),
        ("intervall", "interval"),
    ] {
        check_error(
            &format!("check {{ name = \"a\" ttl = \"5s\" {key} = \"1m\" }}"),
            &format!("did you mean \"{meant}\"?"),
        );
    }
}

#[test]
fn long_source_lines_are_truncated_in_errors() {
    let long = "x".repeat(400_000);
    for text in [
        format!("node_meta {{ a = \"{long}\" }} bind_adr = 1 domain = \"{long}\""),
        format!("{long} = 1"),
        format!("datacenter = {long}"),
        format!("datacenter = \"{}\"", "a b ".repeat(100_000)),
    ] {
        let message = super::errors(&text);
        assert!(message.len() < 2_000, "{}", message.len());
    }
    let message = super::errors(&format!(
        "node_meta {{ a = \"x\" }} {} bind_adr = 1",
        " ".repeat(500)
    ));
    let lines: Vec<&str> = message.lines().collect();
    let column = |line: &str, text: &str| line[..line.find(text).unwrap()].chars().count();
    assert_eq!(column(lines[1], "bind_adr"), column(lines[2], "^^^^^^^^"));
}

//! Tests for default values and for the conversion of keys to runtime settings.

use std::path::PathBuf;

use super::{check_error, load_files, machine, ok};
use crate::runtime::{BootstrapSetting, ListenAddr, MinimumLogLevel, TlsVersion};
use crate::{ConfigSources, config_changes, exposed_listeners, exposure_warnings, load};

#[test]
fn defaults_match_documentation() {
    let config = ok("# nothing is set");
    assert_eq!(
        (config.datacenter.as_str(), config.domain.as_str()),
        ("dc1", "consul")
    );
    assert_eq!(
        (config.node.name.as_str(), config.alt_domain.as_deref()),
        ("vm-7", Some("weft"))
    );
    assert_eq!(
        (config.server, config.bootstrap, config.raft.multiplier),
        (false, BootstrapSetting::Join, 1)
    );
    assert_eq!(
        config.network.http,
        [ListenAddr::Ip("127.0.0.1:8500".parse().unwrap())]
    );
    assert_eq!(config.network.dns, ["127.0.0.1:8600".parse().unwrap()]);
    assert_eq!(
        (config.network.https.len(), config.network.grpc.len()),
        (0, 0)
    );
    assert_eq!(config.network.serf_lan, "127.0.0.1:8301".parse().unwrap());
    assert_eq!(
        (config.leave.on_terminate, config.leave.skip_on_interrupt),
        (true, false)
    );
    assert_eq!(config.data_dir, Some(PathBuf::from("/d")));
    assert_eq!(config.warnings.len(), 1, "{:?}", config.warnings);
    let server = ok("server = true");
    assert_eq!(
        (server.leave.on_terminate, server.leave.skip_on_interrupt),
        (false, true)
    );
}

#[test]
fn connect_ca_config_is_passed_through_as_json() {
    let given = |text: &str| ok(text).mesh_ca.map(|json| json.reveal().clone());
    assert_eq!(
        given("bind_addr = \"127.0.0.1\" connect { enabled = true }"),
        None
    );
    let text = "bind_addr = \"127.0.0.1\" connect { ca_provider = \"consul\" ca_config { leaf_cert_ttl = \"2h\" csr_max_per_second = 7 } }";
    assert_eq!(
        given(text).as_deref(),
        Some(r#"{"Provider":"consul","csr_max_per_second":7,"leaf_cert_ttl":"2h"}"#)
    );
}

#[test]
fn legacy_tls_keys_apply_to_matching_protocols() {
    let config = ok(
        "ca_file = \"ca\" cert_file = \"c\" key_file = \"k\" verify_incoming_rpc = true verify_outgoing = true\n\
                     tls { https { cert_file = \"web\" } }",
    );
    assert!(config.tls.internal_rpc.verify_incoming && !config.tls.https.verify_incoming);
    assert_eq!(
        (config.tls.https.cert_file, config.tls.https.key_file),
        (Some("web".into()), Some("k".into()))
    );
    assert!(config.tls.grpc.verify_outgoing);
}

#[test]
fn dev_mode_runs_single_server_with_overridable_defaults() {
    let load_dev = |hcl: &str| {
        load(
            &ConfigSources {
                dev: true,
                hcl: vec![hcl.into()],
                ..ConfigSources::default()
            },
            &machine(),
        )
    };
    let config = load_dev("ports { http = 9500 }").unwrap();
    assert!(config.server && config.data_dir.is_none());
    assert_eq!(
        (config.bootstrap, config.log.level),
        (BootstrapSetting::SingleServer, MinimumLogLevel::Debug)
    );
    assert_eq!(config.network.http[0].to_string(), "127.0.0.1:9500");
    assert_eq!(config.network.grpc[0].to_string(), "127.0.0.1:8502");
    assert!(config.warnings.is_empty(), "{:?}", config.warnings);
    let one = load_dev("bootstrap_expect = 1").unwrap();
    assert_eq!(one.bootstrap, BootstrapSetting::SingleServer);
    assert!(
        load_dev("bootstrap_expect = 3")
            .unwrap_err()
            .to_string()
            .contains("not allowed with -dev")
    );
    assert!(
        load_dev("server = false")
            .unwrap_err()
            .to_string()
            .contains("-dev is always a server")
    );
    let open = load_dev("client_addr = \"0.0.0.0\"").unwrap();
    assert_eq!(exposed_listeners(&open), []);
    assert_eq!(exposure_warnings(&open).len(), 2);
    // Test containers typically start this way. Gossip, server RPC, the HTTP API and gRPC are all exposed, each with a
    // warning.
    let open = load_dev("bind_addr = \"0.0.0.0\" client_addr = \"0.0.0.0\"").unwrap();
    assert_eq!(exposed_listeners(&open), []);
    assert_eq!(exposure_warnings(&open).len(), 4);
}

#[test]
fn config_changes_are_classified_as_reloadable_or_restart() {
    let old = ok(
        "log_level = \"info\" datacenter = \"a\" limits { rpc_max_calls = 1 } discard_check_output = true tls { https { ca_file = \"x\" } }",
    );
    let new = ok(
        "log_level = \"warn\" datacenter = \"b\" limits { rpc_max_calls = 2 } tls { https { ca_file = \"y\" } } service { name = \"s\" }",
    );
    let found = config_changes(&old, &new);
    assert_eq!(
        found.reloadable,
        ["log_level", "service", "tls.https.ca_file"]
    );
    assert_eq!(
        found.needs_restart,
        ["datacenter", "discard_check_output", "limits.rpc_max_calls"]
    );
    assert!(config_changes(&old, &old.clone()).is_empty());
}

#[test]
fn every_supported_schema_key_has_raw_config_field() {
    use crate::schema::{KeyEffect, ValueKind, walk};
    for (path, key) in walk() {
        let parents_honoured = path.match_indices('.').all(|(at, _)| {
            crate::schema::lookup(&path[..at])
                .is_some_and(|parent| parent.effect == KeyEffect::Honoured)
        });
        if key.effect != KeyEffect::Honoured || !parents_honoured {
            continue;
        }
        let sample = match key.kind {
            ValueKind::Bool => "true",
            ValueKind::Int | ValueKind::Float => "3",
            ValueKind::Duration => "\"9h\"",
            ValueKind::TextList => "[\"a\"]",
            ValueKind::Text => "\"a\"",
            ValueKind::TextMap if path == "dns_config.service_ttl" => "{ k = \"1s\" }",
            ValueKind::TextMap => "{ k = \"v\" }",
            _ => continue,
        };
        let text = path.rsplit('.').fold(String::new(), |inner, part| {
            if inner.is_empty() {
                format!("{part} = {sample}")
            } else {
                format!("{part} {{ {inner} }}")
            }
        });
        let (result, _) = load_files(&[("a.hcl", &text)], &[]);
        let all = result.err().map(|p| p.to_string()).unwrap_or_default();
        assert!(
            !all.contains("unknown field")
                && !all.contains("WFT2004")
                && !all.contains("invalid type"),
            "{text}\n{all}"
        );
    }
}

#[test]
fn discovery_max_stale_and_kv_key_validation_are_configurable() {
    let (plain, _) = load_files(&[("a.hcl", "data_dir = \"/tmp/x\"")], &[]);
    let plain = plain.unwrap();
    assert!(plain.validate_kv_keys && plain.discovery_max_stale.is_zero());
    let text =
        "data_dir = \"/tmp/x\"\ndisable_kv_key_validation = true\ndiscovery_max_stale = \"5s\"";
    let (configured, _) = load_files(&[("a.hcl", text)], &[]);
    let configured = configured.unwrap();
    assert!(!configured.validate_kv_keys);
    assert_eq!(
        configured.discovery_max_stale,
        std::time::Duration::from_secs(5)
    );
    assert!(
        configured.warnings.iter().all(|warning| {
            let text = &warning.message;
            !text.contains("discovery_max_stale") && !text.contains("disable_kv_key_validation")
        }),
        "both are honoured"
    );
}

#[test]
fn web_ui_is_enabled_by_default_only_in_dev_mode() {
    let dev = |hcl: &str| {
        let sources = ConfigSources {
            dev: true,
            hcl: vec![hcl.into()],
            ..ConfigSources::default()
        };
        load(&sources, &machine()).unwrap().ui
    };
    assert!(dev("").enabled && !dev("ui = false").enabled);
    let plain = ok("bind_addr = \"127.0.0.1\"").ui;
    assert_eq!(
        (plain.enabled, plain.content_path.as_str()),
        (false, "/ui/")
    );
    assert!(ok("ui = true").ui.enabled);
    assert!(!ok("ui = true ui_config { enabled = false }").ui.enabled);
    let config = ok(
        "bind_addr = \"127.0.0.1\" ui_config { enabled = true content_path = \"console\" dir = \"/p\"\n\
         dashboard_url_templates { service = \"https://g.example/{{Service.Name}}\" } }",
    );
    assert_eq!(config.warnings, []);
    let ui = config.ui;
    assert_eq!(
        (ui.enabled, ui.content_path.as_str(), ui.dir),
        (true, "/console/", Some("/p".into()))
    );
    let template = &ui.dashboard_url_templates["service"];
    assert_eq!(template, "https://g.example/{{Service.Name}}");
}

#[test]
fn auto_config_is_translated_to_join_token_settings() {
    let config = ok(
        "data_dir = \"d\" retry_join = [\"a\"] auto_config { enabled = true intro_token = \"abc\" server_addresses = [\"10.0.0.1:8300\", \"s.example\"] }",
    );
    assert_eq!(config.enrolment.token.as_deref(), Some("abc"));
    assert_eq!(config.join.retry_join, ["a", "10.0.0.1", "s.example"]);
    let config = ok("data_dir = \"d\" auto_config { enabled = true intro_token_file = \"/t\" }");
    assert_eq!(
        config.enrolment.token_file.as_deref(),
        Some(std::path::Path::new("/t"))
    );
    let off = ok("bind_addr = \"127.0.0.1\" auto_config { enabled = false intro_token = \"abc\" }");
    assert_eq!(off.enrolment.token, None);
    assert_eq!(off.warnings, []);
}

#[test]
fn bootstrap_expect_one_is_equivalent_to_bootstrap() {
    for text in [
        "server = true bootstrap = true bootstrap_expect = 1",
        "server = true bootstrap_expect = 1",
        "server = true bootstrap = true bootstrap_expect = 0",
    ] {
        assert_eq!(ok(text).bootstrap, BootstrapSetting::SingleServer, "{text}");
    }
    check_error(
        "bootstrap_expect = 1",
        "bootstrap_expect requires server = true",
    );
}

#[test]
fn read_replica_ignores_bootstrap_expect_and_joins_cluster() {
    let replica = ok("server = true bootstrap_expect = 3 read_replica = true");
    assert!(replica.read_replica);
    assert_eq!(replica.bootstrap, BootstrapSetting::Join);
    assert!(ok("server = true non_voting_server = true").read_replica);
    for (text, why) in [
        ("read_replica = true", "without server = true"),
        (
            "server = true bootstrap = true read_replica = true",
            "forms a cluster alone",
        ),
    ] {
        let config = ok(text);
        assert!(!config.read_replica, "{text}");
        let mut warnings = config.warnings.iter();
        assert!(warnings.any(|one| one.message.contains(why)), "{text}");
    }
}

#[test]
fn integers_may_use_decimal_point_or_exponent() {
    let config = ok(
        "ports { http = 9500.0 dns = \"9600.0\" serf_lan = 9.301e3 } limits { kv_max_value_size = 1e+07 }",
    );
    assert_eq!(config.network.http[0].to_string(), "127.0.0.1:9500");
    assert_eq!(config.network.dns[0].port(), 9_600);
    assert_eq!(config.network.serf_lan.port(), 9_301);
    assert_eq!(config.limits.kv_max_value_bytes, 10_000_000);
    for (number, shown) in [("8500.5", "8500.5"), ("1e300", "1e300")] {
        let expected = format!("key \"ports.http\" must be a whole number, not {shown}");
        check_error(&format!("ports {{ http = {number} }}"), &expected);
    }
}

#[test]
fn numbers_in_string_fields_are_preserved_as_written() {
    let config =
        ok("node_meta { version = 1.10 build = 007 hex = 0x1F } unix_sockets { mode = 0660 }");
    let meta: Vec<&str> = config.node.meta.values().map(String::as_str).collect();
    assert_eq!(meta, ["007", "0x1F", "1.10"]);
    assert_eq!(config.unix_sockets.mode, Some(0o660));
}

#[test]
fn locality_is_added_to_node_metadata() {
    let config = ok("locality { region = \"eu\" zone = \"a\" } node_meta { rack = \"r1\" }");
    let meta = config.node.meta.iter();
    let meta: Vec<String> = meta.map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(meta, ["rack=r1", "weft-region=eu", "weft-zone=a"]);
}

#[test]
fn empty_duration_string_selects_default() {
    let config = ok(
        "retry_interval = \"\" gossip_lan { probe_interval = \"\" } dns_config { node_ttl = \"\" }\n\
         service { name = \"a\" check { ttl = \"5s\" deregister_critical_service_after = \"\" } }",
    );
    assert_eq!(config.join.retry_interval.as_secs(), 30);
    assert_eq!(config.gossip.probe_interval.as_millis(), 700);
    assert!(config.dns.node_ttl.is_zero());
}

#[test]
fn negative_limits_and_legacy_tls_versions_are_accepted() {
    let config = ok(
        "limits { http_max_conns_per_client = -1 rpc_max_conns_per_client = -1 rpc_rate = -1 }\n\
         tls { defaults { tls_min_version = \"TLS_AUTO\" } https { tls_min_version = \"tls11\" } }",
    );
    let limits = &config.limits;
    let unlimited = (
        limits.http_max_conns_per_client,
        limits.rpc_max_conns_per_client,
    );
    assert_eq!(unlimited, (0, 0));
    assert_eq!(config.tls.https.min_version, TlsVersion::V12);
    let mut warnings = config.warnings.iter();
    assert!(warnings.any(|one| one.message.contains("TLS 1.2 and newer only")));
}

#[test]
fn zero_selects_default_as_in_consul() {
    let config = ok("performance { raft_multiplier = 0 } http_config { max_header_bytes = 0 }");
    assert_eq!(config.raft.multiplier, 1);
    assert_eq!(config.http.max_header_bytes, 65_536);
}

#[test]
fn bootstrap_config_entries_are_appended_and_validated() {
    let config = ok(
        r#"config_entries { bootstrap = [{ kind = "proxy-defaults" name = "global" config { protocol = "http" } }] }
        config_entries { bootstrap { kind = "service-intentions" name = "*" sources = [{ name = "*" action = "deny" }] } }"#,
    );
    let [first, second] = &config.first_entries[..] else {
        panic!("two entries")
    };
    assert!(first.reveal().contains("global") && second.reveal().contains("deny"));
    let why = super::errors(
        r#"config_entries { bootstrap { kind = "service-defaults" name = "a" protocl = "http" } }"#,
    );
    assert!(
        why.contains("config_entries.bootstrap") && why.contains("protocl"),
        "{why}"
    );
}

//! Tests for settings on platforms that lack Linux-specific features.

use weft_base::platform::PlatformFeature;

use super::{load_files_on, machine, ok};
use crate::{AgentConfigProblems, MachineFacts, RuntimeConfig};

fn load_without_features(text: &str) -> Result<RuntimeConfig, AgentConfigProblems> {
    let machine = MachineFacts {
        unsupported_features: PlatformFeature::MISSING_ON_WINDOWS,
        ..machine()
    };
    load_files_on(&machine, &[("a.hcl", text)], &[("data_dir", "/d")]).0
}

#[test]
fn unsupported_settings_are_rejected_with_key_in_error() {
    for (text, expected) in [
        (
            "docker { enabled = true }",
            "docker.enabled: capturing the traffic of containers",
        ),
        (
            r#"kubernetes { cluster = "a" }"#,
            "kubernetes.cluster: capturing the traffic of containers",
        ),
        ("server = true", "server: a server with a data directory"),
        ("enable_syslog = true", "enable_syslog: syslog"),
        (
            r#"addresses { http = "unix:///a.sock" }"#,
            "addresses.http: a Unix socket",
        ),
        (
            r#"unix_sockets { mode = "0600" }"#,
            "unix_sockets: a Unix socket",
        ),
        (
            r#"telemetry { dogstatsd_addr = "unix:///d.sock" }"#,
            "telemetry.dogstatsd_addr: a Unix socket",
        ),
        (
            r#"service { name = "web" port = 80 connect { sidecar_service { proxy { upstreams = [{ destination_name = "db" local_bind_socket_path = "/db.sock" }] } } } }"#,
            r#"service "web": proxy.upstreams.local_bind_socket_path: a Unix socket"#,
        ),
        (
            r#"enable_local_script_checks = true check { name = "c" docker_container_id = "a" args = ["x"] interval = "9s" }"#,
            r#"check "c": docker_container_id: a Docker check"#,
        ),
        (
            "proxy { in_process = false }",
            "proxy.in_process: a separate proxy process",
        ),
        (
            r#"proxy { socket = "/p.sock" }"#,
            "proxy.socket: a separate proxy process",
        ),
        (
            r#"proxy { user = "weft" }"#,
            "proxy.user: a separate proxy process",
        ),
        (
            r#"service { name = "web" port = 80 connect { sidecar_service { proxy { mode = "transparent" } } } }"#,
            r#"service "web": proxy.mode = "transparent": transparent capture"#,
        ),
        (
            r#"service { name = "p" kind = "connect-proxy" port = 81 proxy { destination_service_name = "web" mode = "transparent" } }"#,
            r#"service "p": proxy.mode = "transparent": transparent capture"#,
        ),
    ] {
        ok(text);
        let shown = load_without_features(text).expect_err(text).to_string();
        assert!(
            shown.contains("WFT2007") && shown.contains(expected),
            "{shown}"
        );
    }
}

#[test]
fn proxies_run_in_process_when_separate_process_is_unsupported() {
    for text in [
        "",
        "docker { enabled = false }",
        "proxy { in_process = true }",
    ] {
        assert!(
            load_without_features(text).unwrap().proxy.in_process,
            "{text}"
        );
    }
    assert!(!ok("").proxy.in_process);
}

#[test]
fn service_defaults_apply_only_to_unset_paths() {
    let machine = MachineFacts {
        default_data_dir: Some("data".into()),
        default_log_file: Some("weft.log".into()),
        ..machine()
    };
    let load = |text| load_files_on(&machine, &[("a.hcl", text)], &[]).0.unwrap();

    let config = load("");
    assert_eq!(config.data_dir, Some("data".into()));
    assert_eq!(config.log.file, Some("weft.log".into()));
    assert_eq!(config.log.rotate_bytes, Some(10 << 20));
    assert_eq!(config.log.rotate_max_files, Some(10));

    let config = load(r#"data_dir = "own" log_file = "own.log""#);
    assert_eq!(config.data_dir, Some("own".into()));
    assert_eq!(config.log.file, Some("own.log".into()));
    assert_eq!(config.log.rotate_max_files, None);
}

#[test]
fn unescaped_backslashes_in_path_are_rejected() {
    ok(r#"log_file = "C:\\temp\\new.log" pid_file = "C:/temp/new.pid""#);
    for text in [
        r#"log_file = "C:\temp\new.log""#,
        r#"tls { defaults { ca_file = "D:\tls" } }"#,
    ] {
        let shown = load_without_features(text).expect_err(text).to_string();
        assert!(shown.contains("a backslash starts an escape"), "{shown}");
    }
}

//! Tests for settings on platforms that lack Linux-specific features.

use weft_base::platform::PlatformFeature;

use super::{load_files_on, machine, ok};
use crate::{AgentConfigProblems, MachineFacts, RuntimeConfig};

fn load_without_features(text: &str) -> Result<RuntimeConfig, AgentConfigProblems> {
    let machine = MachineFacts {
        unsupported_features: &PlatformFeature::ALL,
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

//! Tests `weft migrate` against a fake Consul that has some features disabled. Migrations from a real Consul are tested
//! in `tests/migrate/`.

use std::process::{Command, Output};

use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text, weft};

/// Starts a fake Consul with ACLs, Connect and peering disabled. If `query_error` is set, listing prepared queries
/// returns that error.
fn consul(query_error: Option<(u16, &'static str)>) -> FakeAgent {
    FakeAgent::start(move |request| {
        let (status, body) = match request.trim_start_matches("GET /v1/") {
            "agent/self" => (200, r#"{"Config": {"Version": "1.13.9"}}"#),
            "agent/services" => (200, "{}"),
            "peerings" => (
                500,
                "rpc error: code = FailedPrecondition desc = peering must be enabled to use this endpoint",
            ),
            "query" => query_error.unwrap_or((200, "[{}]")),
            path if path.starts_with("acl/") => (401, "ACL support disabled"),
            path if path.starts_with("connect/") => {
                (500, "Connect must be enabled in order to use this endpoint")
            }
            path if path.starts_with("config/") => (500, "invalid config entry kind: mesh"),
            _ => (200, "[]"),
        };
        Some((status, body.to_owned()))
    })
}

fn scan(consul: &FakeAgent) -> Output {
    let arguments = ["migrate", "scan", "-http-addr", consul.address()];
    Command::new(weft()).args(arguments).output().unwrap()
}

#[test]
fn scan_skips_disabled_features() {
    let output = scan(&consul(None));
    let text = output_text(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("prepared queries: 1"), "{text}");
}

#[test]
fn scan_fails_on_error_and_mentions_token_only_for_403() {
    for (status, error) in [(500, "disk is full"), (403, "Permission denied")] {
        let output = scan(&consul(Some((status, error))));
        let text = output_text(&output);
        assert!(!output.status.success(), "{text}");
        assert!(text.contains("/v1/query") && text.contains(error), "{text}");
        assert_eq!(text.contains("token"), status == 403, "{text}");
    }
}

#[test]
fn migrate_acls_is_no_op_when_source_has_acls_disabled() {
    let w = World::servers(1).start();
    let consul = consul(None);
    let token_file = w.path("consul.token");
    std::fs::write(&token_file, "unused").unwrap();
    let token_file = token_file.to_str().unwrap();
    let output = w.cli(
        1,
        &[
            "migrate",
            "acls",
            "-from",
            consul.address(),
            "-from-token-file",
            token_file,
        ],
    );
    let text = output_text(&output);
    assert!(output.status.success(), "{text}");
    assert!(text.contains("has ACLs disabled"), "{text}");
}

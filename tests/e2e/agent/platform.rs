//! Tests how a build with the `portable` feature handles Linux-only settings and commands.
#![cfg(feature = "portable")]

use weft_harness::{World, output_text};

#[test]
fn linux_only_settings_abort_startup_with_setting_name() {
    for (setting, name) in [
        ("docker { enabled = true }", "docker.enabled"),
        ("proxy { in_process = false }", "proxy.in_process"),
        (
            r#"service { name = "web" port = 80 connect { sidecar_service { proxy { mode = "transparent" } } } }"#,
            r#"service "web": proxy.mode"#,
        ),
    ] {
        let mut w = World::servers(1);
        w.argument(1, &format!("-hcl={setting}"));
        let (status, printed) = w.run_to_end(1);
        assert_eq!(status.code(), Some(78), "{printed}");
        assert!(printed.contains(name), "{printed}");
        assert!(printed.contains("is not supported on"), "{printed}");
        assert!(!w.data_dir(1).join("node-id").exists());
    }
}

#[test]
fn linux_only_commands_and_registrations_are_rejected() {
    let w = World::servers(1).start();
    for (command, options) in [
        ("capture", &[][..]),
        ("proxy run", &[]),
        ("connect redirect-traffic", &["-proxy-id=web"]),
        ("migrate host", &["-dry-run"]),
    ] {
        let arguments: Vec<_> = command.split(' ').chain(options.iter().copied()).collect();
        let output = w.cli(1, &arguments);
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(78), "{printed}");
        assert!(printed.contains(&format!("weft {command}: ")), "{printed}");
    }

    let transparent = r#"{"Name": "web", "Port": 80, "Connect": {"SidecarService": {"Proxy": {"Mode": "transparent"}}}}"#;
    let reply = w
        .at(1)
        .put("/v1/agent/service/register", transparent)
        .unwrap();
    assert_eq!(reply.status, 400);
    assert!(reply.text().contains("Proxy.Mode: transparent capture"));
    assert_eq!(
        w.at(1).get("/v1/agent/services").unwrap().json(),
        serde_json::json!({})
    );
}

#[test]
fn transparent_mode_from_config_entry_is_reported_as_unsupported() {
    let w = World::servers(1).start();
    let defaults = r#"{"Kind": "proxy-defaults", "Name": "global", "Mode": "transparent"}"#;
    w.at(1).put("/v1/config", defaults).unwrap().ok();
    let service = r#"{"Name": "web", "Port": 80, "Connect": {"SidecarService": {}}}"#;
    w.at(1)
        .put("/v1/agent/service/register", service)
        .unwrap()
        .ok();
    w.until("the proxy to report the mode", || {
        let status = output_text(&w.cli(1, &["proxy", "status"]));
        status
            .contains("transparent capture is not supported")
            .then_some(())
    });
}

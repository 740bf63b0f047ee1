//! Tests that a failed startup exits with a reason and a suggested fix, and does not affect other agents.

use std::net::TcpListener;
use std::process::Command;

use weft_harness::{World, output_text, weft};

#[test]
fn two_processes_cannot_share_data_dir() {
    let mut w = World::servers(1).start();
    w.at(1).kv_put("color", "red");
    let pid = std::fs::read_to_string(w.data_dir(1).join("weft.lock"))
        .unwrap()
        .trim()
        .to_owned();
    w.add(2);
    let data_dir = w.data_dir(1);
    w.keep_data_in(2, &data_dir);
    let (status, printed) = w.run_to_end(2);
    assert!(!status.success());
    for expected in [
        data_dir.to_str().unwrap(),
        "in use by another weft process",
        &format!("(pid {pid})"),
        "stop that process",
    ] {
        assert!(
            printed.contains(expected),
            "{expected:?} is missing: {printed}"
        );
    }
    assert_eq!(
        w.at(1).kv_get("color", "").as_deref(),
        Some("red"),
        "the first goes on"
    );
    w.at(1).kv_put("color", "blue");
}

#[test]
fn startup_error_reports_port_already_in_use() {
    for (port, part) in [
        (8300, "server"),
        (8301, "gossip"),
        (8500, "HTTP"),
        (8600, "DNS"),
    ] {
        let mut w = World::servers(1);
        let taken = format!("{}:{port}", w.address(1));
        let _held = TcpListener::bind(&taken).unwrap();
        let (status, printed) = w.run_to_end(1);
        assert!(!status.success(), "{part}");
        assert!(
            printed.contains(&taken),
            "{part}: the address is missing: {printed}"
        );
        assert!(
            printed.to_lowercase().contains("in use"),
            "{part}: {printed}"
        );
    }
}

#[test]
fn server_with_data_from_other_cluster_is_rejected() {
    let mut ours = World::plain(3).start();
    let mut theirs = World::plain(1).start();
    ours.at(1).kv_put("color", "red");
    theirs.at(1).kv_put("color", "green");
    theirs.kill(1);
    // Start a server with the other cluster's data directory and have it join this cluster.
    ours.add(4);
    let data_dir = theirs.data_dir(1);
    ours.keep_data_in(4, &data_dir);
    ours.launch(4);
    ours.until("the reason in the log of either side", || {
        let both: String = ours.names().into_iter().map(|n| ours.log(n)).collect();
        // Gossip rejects the server if both sides already have their cluster ID. Otherwise the servers reject it later.
        (both.contains("reason=gossip.cluster") || both.contains("another cluster")).then_some(())
    });
    assert_eq!(ours.at(1).kv_get("color", "").as_deref(), Some("red"));
    let servers = ours.raft_servers(1);
    assert_eq!(servers.len(), 3, "{servers:?}");
}

#[test]
fn binding_public_address_without_security_settings_fails() {
    for (arguments, reasons) in [
        (
            &["-bind=0.0.0.0"][..],
            &["exposure.gossip", "exposure.rpc"][..],
        ),
        (&["-bind=127.0.0.1", "-client=0.0.0.0"], &["exposure.http"]),
    ] {
        let w = World::servers(1);
        let mut command = Command::new(weft());
        command
            .args(["agent", "-server", "-bootstrap-expect=1", "-node=s1"])
            .arg(format!("-data-dir={}", w.data_dir(1).display()));
        let output = command.args(arguments).output().unwrap();
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(78), "{printed}");
        for expected in reasons.iter().chain(&["fix:"]) {
            assert!(
                printed.contains(expected),
                "{expected:?} is missing: {printed}"
            );
        }
        assert!(!w.data_dir(1).exists(), "nothing was made");
    }
}

#[test]
fn config_errors_include_location_and_suggested_fix() {
    let w = World::servers(1);
    let file = w.path("agent.hcl");
    for (text, expected) in [
        (
            "datacenter = \"dc1\"\nserver = true\nbind_adr = \"127.0.0.1\"\n",
            &["agent.hcl:3:1", "bind_adr", "did you mean \"bind_addr\"?"][..],
        ),
        (
            "server = true\nbootstrap_expect = \"many\"\n",
            &["agent.hcl:2", "bootstrap_expect"],
        ),
        ("server = true\nports {\n  http = 8500\n", &["agent.hcl:"]),
        (
            "server = true\ncheck {\n  name = \"disk\"\n  args = [\"df\"]\n  interval = \"5s\"\n}\n",
            &["agent.hcl:2", "disk", "enable_local_script_checks"],
        ),
        (
            "bootstrap_expect = 3\n",
            &["bootstrap_expect", "server = true"],
        ),
    ] {
        std::fs::write(&file, text).unwrap();
        let mut command = Command::new(weft());
        let output = command
            .arg("agent")
            .arg(format!("-config-file={}", file.display()))
            .arg(format!("-data-dir={}", w.data_dir(1).display()))
            .output()
            .unwrap();
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(78), "{text}: {printed}");
        for word in expected {
            assert!(printed.contains(word), "{word:?} is missing: {printed}");
        }
        let validated = w.cli(1, &["validate", file.to_str().unwrap()]);
        assert_eq!(validated.status.code(), Some(78), "validate: {text}");
    }
}

#[test]
fn validate_rejects_unprotected_ports_unless_join_token_provides_keys() {
    let w = World::plain(0);
    let file = w.path("agent.hcl");
    for (more, expected, text) in [
        ("", 78, "exposure.gossip"),
        ("allow_unencrypted = true", 0, "is valid"),
        (
            "client_addr = \"0.0.0.0\"",
            78,
            "all of this, add this line: allow_open_http = true, allow_unencrypted = true",
        ),
        ("join_token_file = \"token\"", 78, "cannot read token"),
        (
            "join_token_file = \"token\" client_addr = \"0.0.0.0\"",
            78,
            "exposure.http",
        ),
    ] {
        std::fs::write(
            &file,
            format!("data_dir = \"d\" bind_addr = \"192.0.2.1\" {more}"),
        )
        .unwrap();
        let output = Command::new(weft())
            .arg("validate")
            .arg(&file)
            .output()
            .unwrap();
        assert_eq!(
            output.status.code(),
            Some(expected),
            "{more}: {}",
            output_text(&output)
        );
        assert!(
            output_text(&output).contains(text),
            "{}",
            output_text(&output)
        );
    }
}

#[test]
fn closed_stderr_does_not_change_cli_exit_code() {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let wrong = Command::new(weft())
        .args(["kv", "no-such-verb"])
        .stderr(writer)
        .status()
        .unwrap();
    assert_eq!(wrong.code(), Some(2));
}

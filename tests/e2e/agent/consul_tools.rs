//! Tests compatibility with scripts, files and test suites that were written for Consul and invoke weft as `consul`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Output};

use rustix::process::Signal;
use serde_json::{Value, json};
use weft_harness::{World, output_text, weft};

/// Creates a symlink named `consul` to the weft binary and returns its path.
fn consul(w: &World) -> PathBuf {
    let path = w.path("consul");
    std::os::unix::fs::symlink(weft(), &path).unwrap();
    path
}

#[test]
fn server_starts_with_config_from_consul_go_test_library() {
    let mut w = World::servers(1);
    let consul = consul(&w);
    let file = w.path("config.json");
    let address = w.address(1);
    // The config includes the zero values that the Go library writes.
    let config = json!({
        "node_name": "here", "node_id": "3b1ffd26-1aa5-4a07-9c8c-6ac4c10e4f34",
        "performance": {"raft_multiplier": 1}, "bootstrap": true, "server": true, "data_dir": w.data_dir(1),
        "segments": null, "disable_update_check": true, "log_level": "debug",
        "bind_addr": address, "client_addr": address, "addresses": {},
        "ports": {"dns": 8600, "http": 8500, "https": 8501, "serf_lan": 8301, "serf_wan": 8302, "server": 8300,
            "grpc": 8502, "grpc_tls": 8503},
        "acl": {"tokens": {}}, "skip_leave_on_interrupt": true, "peering": {"enabled": true},
        "connect": {"ca_config": {"cluster_id": "11111111-2222-3333-4444-555555555555"}, "enabled": true},
    });
    std::fs::write(&file, config.to_string()).unwrap();
    let mut command = Command::new(consul);
    command.args(["agent", "-config-file"]).arg(&file);
    w.launch_as(1, command);

    // Other test runners wait for one of these log lines before they call the API.
    for line in [
        "cluster leadership acquired",
        "New leader elected: payload=here",
        "Consul agent running!",
        "Synced node info",
    ] {
        w.until(line, || w.log(1).contains(line).then_some(()));
    }
    let written = w.at(1).put("/v1/kv/color", "red").unwrap();
    assert_eq!(written.ok().text(), "true");

    let domain = w.until("the mesh's first root", || {
        let roots = w.at(1).get("/v1/connect/ca/roots").ok()?;
        let domain = roots.json()["TrustDomain"].as_str()?.to_owned();
        (!domain.is_empty()).then_some(domain)
    });
    assert_eq!(domain, "11111111-2222-3333-4444-555555555555.consul");

    let log = w.log(1);
    let about = log.lines().find(|line| line.contains("weft agent starts"));
    let about = about.expect("a line about the agent");
    for part in [
        format!("version={}", env!("CARGO_PKG_VERSION")),
        "node.name=here".to_owned(),
        format!("http.addr={address}:8500"),
        format!("dns.addr={address}:8600"),
        format!("rpc.addr={address}:8300"),
        format!("gossip.addr={address}:8301"),
    ] {
        assert!(about.contains(&part), "{part} is missing: {about}");
    }
    assert!(log.contains("HTTPS is off"), "{log}");

    w.signal(1, Signal::INT);
    assert!(w.wait_exit(1).success(), "{}", w.log(1));
}

#[test]
fn first_server_can_list_itself_as_join_address() {
    let mut w = World::servers(1);
    let address = w.address(1);
    w.argument(1, format!("-join={address}"));
    let w = w.start();
    assert_eq!(w.leader(), 1);
}

fn run(program: &std::path::Path, arguments: &[&str]) -> Output {
    Command::new(program).args(arguments).output().unwrap()
}

#[test]
fn binary_invoked_as_consul_reports_consul_version() {
    let w = World::plain(0);
    let consul = consul(&w);
    for arguments in [["--version"], ["-version"], ["-v"], ["version"]] {
        let output = run(&consul, &arguments);
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "{arguments:?}");
        let version = text.lines().next().unwrap().strip_prefix("Consul v1.");
        let rest: Vec<_> = version.unwrap_or_default().split('.').collect();
        let is_number = |part: &&str| part.parse::<u32>().is_ok();
        assert!(rest.len() == 2 && rest.iter().all(is_number), "{text}");
    }
    let output = run(&consul, &["version", "-format=json"]);
    let version: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(version["Version"].as_str().unwrap().starts_with("1."));

    for arguments in [["--version"], ["-v"], ["-V"]] {
        let output = run(weft().as_ref(), &arguments);
        let text = String::from_utf8(output.stdout).unwrap();
        assert_eq!(text, concat!("weft ", env!("CARGO_PKG_VERSION"), "\n"));
    }
}

#[test]
fn cli_and_agent_report_git_revision() {
    let revision = env!("WEFT_REVISION");
    let is_checkout = std::path::Path::new(".git").exists();
    assert!(!is_checkout || !revision.is_empty());
    let text = String::from_utf8(run(weft().as_ref(), &["version"]).stdout).unwrap();
    let expected = format!("weft v{}\nRevision {revision}", env!("CARGO_PKG_VERSION"));
    assert!(text.starts_with(&expected), "{text}");
    let output = run(weft().as_ref(), &["version", "-format=json"]);
    let version: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(version["Revision"], revision);
    let w = World::dev().start();
    let about = w.at(1).get("/v1/agent/self").unwrap().ok().json();
    assert_eq!(about["Config"]["Revision"], revision);
}

#[test]
fn unsupported_consul_command_suggests_alternative() {
    for (line, expected) in [
        (
            "troubleshoot upstreams -envoy-admin-endpoint=127.0.0.1:19000",
            &["weft check"][..],
        ),
        ("connect envoy", &["-sidecar-for", "-proxy-id"]),
        (
            "exec -service=web uptime",
            &["no commands on other machines"],
        ),
    ] {
        let arguments: Vec<_> = line.split(' ').collect();
        let output = run(weft().as_ref(), &arguments);
        let printed = output_text(&output);
        assert_eq!(output.status.code(), Some(2), "{line}: {printed}");
        for word in expected {
            assert!(
                printed.contains(word),
                "{line}: {word:?} is missing: {printed}"
            );
        }
        assert!(!printed.contains("unrecognized"), "{line}: {printed}");
    }
}

#[test]
fn services_commands_change_nothing_if_any_file_is_invalid() {
    let w = World::servers(1).start();
    let registered = || {
        let services = w.at(1).get("/v1/agent/services").unwrap().ok().json();
        let names = services.as_object().unwrap().keys().cloned();
        names.collect::<Vec<_>>()
    };
    let write = |name: &str, text: &str| std::fs::write(w.path(name), text).unwrap();
    write(
        "web.json",
        r#"{"Service": {"ID": "web-1", "Name": "web", "Port": 8080.0, "Check": {"TTL": "30s"}}}"#,
    );
    write(
        "wrong.json",
        r#"{"service": {"name": "db", "prot": 5432, "check": {"ttl": "30s", "deregister_after": "30m"}}}"#,
    );
    for verb in ["register", "deregister"] {
        let both = w.cli(1, &["services", verb, "web.json", "wrong.json"]);
        let printed = output_text(&both);
        assert_eq!(both.status.code(), Some(1), "{printed}");
        for expected_text in [
            "service.prot",
            "did you mean \"port\"?",
            "did you mean \"deregister_critical_service_after\"?",
        ] {
            assert!(
                printed.contains(expected_text),
                "{expected_text:?} is missing: {printed}"
            );
        }
        // The command must fail before it registers or deregisters the service from the valid file.
        let expected: &[&str] = if verb == "register" { &[] } else { &["web-1"] };
        assert_eq!(registered(), expected, "{verb}");
        let one = w.cli(1, &["services", verb, "web.json"]);
        assert!(one.status.success(), "{}", output_text(&one));
        let expected: &[&str] = if verb == "register" { &["web-1"] } else { &[] };
        assert_eq!(registered(), expected, "{verb}");
    }
    let both = w.cli(1, &["services", "register", "-port=1", "web.json"]);
    assert!(
        output_text(&both).contains("not both"),
        "{}",
        output_text(&both)
    );

    let info = w.cli(1, &["info"]);
    let info = String::from_utf8(info.stdout).unwrap();
    let build = info.split_once("build:\n").expect("a section build").1;
    let version = build
        .lines()
        .find(|line| line.starts_with("\tversion = 1."));
    assert!(version.is_some(), "{info}");
    // The output must contain the sections of `consul info` and the keys that scripts commonly parse.
    for line in [
        "agent:",
        "consul:",
        "raft:",
        "runtime:",
        "serf_lan:",
        "\tprerelease = ",
        "\tversion_metadata = ",
        "\tfsm_pending = ",
        "\tlatest_configuration = [{Suffrage:Voter ID:",
        "\thealth_score = 0",
        "\tmembers = 1",
        "\tos = linux",
    ] {
        let has = info.lines().any(|own| own.starts_with(line));
        assert!(has, "{line:?} is missing:\n{info}");
    }
}

#[test]
fn log_monitor_sends_first_line_immediately() {
    let w = World::plain(1).start();
    for (query, begin) in [("", "20"), ("?logjson", "{\"@level\":\"info\"")] {
        let address = format!("{}:8500", w.address(1));
        let mut stream = TcpStream::connect(address).unwrap();
        stream
            .set_read_timeout(Some(weft_harness::TIME_LIMIT))
            .unwrap();
        let head = format!("GET /v1/agent/monitor{query} HTTP/1.0\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        // Another thread may log between the subscription and its confirmation.
        let confirmation = lines
            .find(|line| line.contains("a client is streaming the log"))
            .expect("a line");
        assert!(confirmation.starts_with(begin), "{query}: {confirmation}");
    }
}

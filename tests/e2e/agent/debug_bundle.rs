//! Tests that `weft debug` captures a bundle, even from an unresponsive agent.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use rustix::process::Signal;
use serde_json::{Value, json};
use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text, weft};

#[test]
fn debug_bundle_contains_requested_parts_and_no_secrets() {
    let token = "11111111-2222-3333-4444-555555555555";
    let gossip_key = "c2l4dGVlbiBieXRlcyEhIQ==";
    let hook_token = "the-hooks-own";
    // Port 1 is closed, so the watch handler fails and the agent logs its URL.
    let watch = format!(
        "watches = [{{ type = \"key\", key = \"poke\", handler_type = \"http\", http_handler_config {{ \
         path = \"http://127.0.0.1:1/hook?token={hook_token}&from={token}\" }} }}]"
    );
    let w = World::plain(1)
        .with(format!("-encrypt={gossip_key}"))
        .with(format!("-node-meta=owner:{token}"))
        .with(format!("-hcl={watch}"))
        .start();
    let out = w.path("incident");
    let flag = format!("-output={}/", out.display());
    let address = format!("-http-addr={}:8500", w.address(1));
    let mut recording = Command::new(weft())
        .args([
            "debug",
            "-duration=1h",
            "-interval=1s",
            &flag,
            &address,
            "-token",
            token,
        ])
        .args(["-o", "json"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let size = |name: &str| std::fs::metadata(out.join(name)).map_or(0, |meta| meta.len());
    w.until("a sample of metrics", || {
        (size("metrics.ndjson") > 0).then_some(())
    });
    // Trigger the watch to produce a log line that contains secrets.
    let mut pokes = 0;
    w.until("a line of the log about the hook", || {
        pokes += 1;
        w.at(1).kv_put("poke", pokes.to_string());
        let log = std::fs::read_to_string(out.join("agent.log")).unwrap_or_default();
        log.contains("/hook?").then_some(())
    });
    for secret in [token, hook_token] {
        assert!(
            w.log(1).contains(secret),
            "{secret} is not what the agent logs"
        );
    }
    rustix::process::kill_process(rustix::process::Pid::from_child(&recording), Signal::INT)
        .unwrap();
    assert_eq!(
        recording.wait().unwrap().code(),
        Some(0),
        "an early end is no failure"
    );
    assert!(!out.exists(), "the directory became the archive");

    let archive = out.with_extension("tar.gz");
    assert_eq!(
        std::fs::metadata(&archive).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let unpacked = Command::new("tar")
        .arg("xzf")
        .arg(&archive)
        .arg("-C")
        .arg(w.path(""))
        .status();
    assert!(unpacked.unwrap().success());
    let read = |name: &str| std::fs::read_to_string(out.join(name)).unwrap();
    let index: Value = serde_json::from_str(&read("index.json")).unwrap();
    assert_eq!(
        (&index["Node"], &index["Interrupted"]),
        (&json!("s1"), &json!(true))
    );
    let named = |list: &str, key: &str, name: &str| {
        index[list]
            .as_array()
            .unwrap()
            .iter()
            .any(|one| one[key] == name)
    };
    for (target, file) in [
        ("agent", "agent.json"),
        ("host", "host.json"),
        ("config", "config.json"),
        ("members", "members.json"),
        ("raft", "raft.json"),
        ("raft", "autopilot.json"),
        ("metrics", "metrics.ndjson"),
        ("logs", "agent.log"),
    ] {
        let there = out.join(file).exists();
        let missing = named("Missing", "Target", target);
        assert!(
            there || missing,
            "{file} is neither there nor said to be missing"
        );
        assert_eq!(there, named("Files", "Name", file), "{file}");
    }
    assert!(read("members.json").contains("\"s1\""));
    for file in std::fs::read_dir(&out).unwrap() {
        let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
        for secret in [token, hook_token, gossip_key] {
            assert!(!text.contains(secret), "{secret} in {text}");
        }
    }
    let log = read("agent.log");
    assert!(
        log.contains("/hook?token=<redacted>&from=<redacted>"),
        "{log}"
    );
    let about: Value = serde_json::from_str(&read("config.json")).unwrap();
    assert_eq!(about["NodeMeta"]["owner"], "<redacted>");
    assert!(index["Masked"].as_u64().unwrap() >= 3, "{index}");
}

/// Builds a `weft debug` command that targets a fake agent and leaves the bundle unarchived.
fn record(agent: &FakeAgent, out: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(weft());
    command
        .args(["debug", "-archive=false"])
        .arg(format!("-http-addr={}", agent.address()))
        .arg(format!("-output={}", out.display()))
        .args(arguments)
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command
}

/// Runs the command to completion, subject to the standard test timeout.
fn finish(w: &World, mut command: Command) -> Output {
    let mut running = command.spawn().unwrap();
    w.until("its end", || running.try_wait().unwrap());
    running.wait_with_output().unwrap()
}

fn index_of(out: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(out.join("index.json")).unwrap()).unwrap()
}

#[test]
fn debug_can_be_interrupted_while_agent_hangs() {
    let w = World::plain(0);
    let hanging = FakeAgent::start(|_| None);
    let half = FakeAgent::start(|request| {
        let about = json!({"Config": {"NodeName": "half"}}).to_string();
        request
            .starts_with("GET /v1/agent/self")
            .then_some((200, about))
    });
    // Each case lists the agent, the endpoint that hangs, the capture targets, the expected exit code and the expected
    // missing targets.
    for (nth, (agent, hangs_at, capture, code, missing)) in [
        (&hanging, "self", "agent", 1, None),
        (
            &half,
            "host",
            "agent,host,members,metrics",
            0,
            Some(json!(["host", "members", "metrics"])),
        ),
        (&half, "monitor", "agent,logs", 0, Some(json!([]))),
        (
            &half,
            "metrics",
            "agent,metrics",
            0,
            Some(json!(["metrics"])),
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let out = w.path(&nth.to_string());
        let path = format!("GET /v1/agent/{hangs_at}");
        let before = agent.requests(&path);
        let capture = format!("-capture={capture}");
        let mut recording = record(agent, &out, &[&capture, "-duration=1h"])
            .spawn()
            .unwrap();
        w.until(&path, || (agent.requests(&path) > before).then_some(()));
        let requested_at = w.now();
        let process = rustix::process::Pid::from_child(&recording);
        rustix::process::kill_process(process, Signal::INT).unwrap();
        let status = w.until("its end", || recording.try_wait().unwrap());
        assert_eq!(status.code(), Some(code), "{hangs_at}");
        // The command must exit before the request timeout would have expired.
        assert!((w.now() - requested_at).as_secs() < 8, "{hangs_at}");
        assert_eq!(out.exists(), missing.is_some(), "{hangs_at}");
        let Some(missing) = missing else { continue };
        let index = index_of(&out);
        let names: Vec<_> = index["Missing"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| &one["Target"])
            .collect();
        assert_eq!(
            (json!(names), &index["Interrupted"]),
            (missing, &json!(true))
        );
        assert!(out.join("agent.json").exists());
    }
}

#[test]
fn debug_times_out_when_agent_hangs() {
    let w = World::plain(0);
    let agent = FakeAgent::start(|_| None);
    let output = finish(&w, record(&agent, &w.path("out"), &[]));
    assert_eq!(output.status.code(), Some(7), "{}", output_text(&output));
    let printed = output_text(&output);
    assert!(
        printed.contains("/v1/agent/self: no response within 10s"),
        "{printed}"
    );
    assert!(!w.path("out").exists());

    let agent = FakeAgent::start(|request| {
        let about = json!({"Config": {"NodeName": "half"}}).to_string();
        request
            .starts_with("GET /v1/agent/self")
            .then_some((200, about))
    });
    let out = w.path("out");
    let arguments = ["-capture=logs,metrics", "-duration=1s", "-interval=1s"];
    let output = finish(&w, record(&agent, &out, &arguments));
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    let index = index_of(&out);
    let reasons = index["Missing"].to_string();
    for path in ["/v1/agent/monitor", "/v1/agent/metrics"] {
        assert!(
            reasons.contains(&format!("{path}: no response within 10s")),
            "{reasons}"
        );
    }
}

#[test]
fn metrics_are_reported_missing_only_if_all_samples_fail() {
    let w = World::plain(0);
    for (failing, missing) in [(1, false), (usize::MAX, true)] {
        let requested = AtomicUsize::new(0);
        let agent = FakeAgent::start(move |request| {
            let failed = request.starts_with("GET /v1/agent/metrics")
                && requested.fetch_add(1, Ordering::Relaxed) < failing;
            Some(if failed {
                (500, "not now".to_owned())
            } else {
                (200, "{}".to_owned())
            })
        });
        let out = w.path(if missing { "none" } else { "some" });
        let arguments = ["-capture=metrics", "-duration=4s", "-interval=1s"];
        let output = record(&agent, &out, &arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
        let index = index_of(&out);
        let failed = index["MetricsFailed"].as_u64().unwrap();
        assert!(if missing { failed >= 1 } else { failed == 1 }, "{index}");
        assert!(
            index["MetricsFailedReason"]
                .as_str()
                .unwrap()
                .contains("not now"),
            "{index}"
        );
        assert_eq!(index["Missing"] != json!([]), missing, "{index}");
        assert_eq!(!out.join("metrics.ndjson").exists(), missing);
    }
}

#[test]
fn debug_prints_weft_version() {
    let w = World::plain(1).start();
    let output = format!("-output={}", w.path("bundle").display());
    let text = output_text(&w.cli(1, &["debug", "-capture=agent", &output]));
    let expected = concat!(
        "Version: weft ",
        env!("CARGO_PKG_VERSION"),
        " (Consul API 1."
    );
    assert!(text.contains(expected), "{text}");
}

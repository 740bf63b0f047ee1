//! Tests script checks with real processes, and the policy that allows them to run.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use weft_config::definition::{
    CheckKind, CheckStatus, RegistrationSource, ScriptCheckPolicy, ScriptsRefused,
};

use super::world::{API, TokioClock, check, node, open, service, until};
use crate::check::run_result::RunResult;
use crate::check::script;
use crate::{LocalConfig, LocalError, LocalState};

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

async fn run(script: &str, limit: Duration, output_max: usize) -> RunResult {
    let body = json!({"Name": "c", "Args": ["/bin/sh", "-c", script], "Interval": "1s"});
    let CheckKind::Script(check) = check(body).kind else {
        panic!("not a script check")
    };
    script::run(&check, limit, output_max, ()).await
}

#[tokio::test]
async fn exit_code_determines_status_and_output_order_is_preserved() {
    let cases = [
        (
            "echo a; echo b >&2; echo c",
            CheckStatus::Passing,
            "a\nb\nc\n",
        ),
        ("echo hm; exit 1", CheckStatus::Warning, "hm\n"),
        ("exit 2", CheckStatus::Critical, ""),
        ("exit 255", CheckStatus::Critical, ""),
        (
            "kill -9 $$",
            CheckStatus::Critical,
            "Captured 8 of 18 bytes\n...\nsignal 9",
        ),
        // Stdin is empty, and the environment is the agent's.
        ("cat; test -n \"$PATH\"", CheckStatus::Passing, ""),
        (
            "printf 123456789",
            CheckStatus::Passing,
            "Captured 8 of 9 bytes\n...\n23456789",
        ),
    ];
    for (script, status, output) in cases {
        let expected = RunResult::of(status, output.to_owned());
        assert_eq!(run(script, LONG_TIMEOUT, 8).await, expected, "{script}");
    }
}

#[tokio::test]
async fn missing_command_is_critical() {
    let body = json!({"Name": "c", "Args": ["/nonexistent/probe"], "Interval": "1s"});
    let CheckKind::Script(check) = check(body).kind else {
        panic!("not a script check")
    };
    let result = script::run(&check, LONG_TIMEOUT, 8, ()).await;
    assert_eq!(result.status, CheckStatus::Critical);
    assert!(
        result
            .output
            .starts_with("cannot run \"/nonexistent/probe\": No such file")
    );
}

/// Returns `true` if any process has `word` in its command line.
fn runs(word: &str) -> bool {
    let processes = std::fs::read_dir("/proc").unwrap();
    processes.flatten().any(|entry| {
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&line)
            .split('\0')
            .any(|arg| arg == word)
    })
}

#[tokio::test]
async fn timeout_kills_command_and_child_processes() {
    // Cover a background child, and a child that keeps the pipe open after the shell has exited.
    for (n, script) in [
        "sleep 864N & echo hello; sleep 864N",
        "echo hello; sleep 864N &",
    ]
    .iter()
    .enumerate()
    {
        let word = format!("864{n}{}", std::process::id());
        let result = run(
            &script.replace("864N", &word),
            Duration::from_millis(500),
            64,
        )
        .await;
        let reported = "Timed out (500ms) running check\n\nhello\n";
        assert_eq!(result, RunResult::timed_out(reported.to_owned()));
        until("nothing is left", || !runs(&word)).await;
    }
}

#[tokio::test]
async fn cancelled_run_kills_child_processes() {
    let word = format!("8650{}", std::process::id());
    let script = format!("sleep {word} & sleep {word}");
    let task = tokio::spawn(async move { run(&script, LONG_TIMEOUT, 64).await });
    until("it runs", || runs(&word)).await;
    task.abort();
    until("nothing is left", || !runs(&word)).await;
}

#[tokio::test]
async fn command_is_killed_when_output_exceeds_limit() {
    let result = run("yes", LONG_TIMEOUT, 16).await;
    assert_eq!(
        (result.status, result.timed_out),
        (CheckStatus::Critical, false)
    );
    let head = "Killed: wrote more than 64 MiB of output\n\nCaptured 16 of 67";
    assert!(result.output.starts_with(head), "{}", result.output);
    assert!(result.output.ends_with("\ny\ny\n") && result.output.len() < 120);
}

fn open_with(script_checks: ScriptCheckPolicy, dir: Option<&std::path::Path>) -> LocalState {
    let config = LocalConfig {
        script_checks,
        data_dir: dir.map(Into::into),
        ..LocalConfig::in_memory(node())
    };
    LocalState::open(config, Arc::new(TokioClock::new())).unwrap()
}

#[tokio::test]
async fn script_checks_are_rejected_unless_enabled() {
    let scripts = [
        json!({"Name": "c", "Args": ["true"], "Interval": "1s"}),
        json!({"Name": "c", "DockerContainerID": "x", "Args": ["true"], "Interval": "1s"}),
    ];
    let cases = [
        (
            ScriptCheckPolicy::Disabled,
            RegistrationSource::Api,
            Some(LocalError::Scripts(ScriptsRefused::DisabledRemotely)),
        ),
        (
            ScriptCheckPolicy::Disabled,
            RegistrationSource::File,
            Some(LocalError::Scripts(ScriptsRefused::Disabled)),
        ),
        (
            ScriptCheckPolicy::ConfigFilesOnly,
            RegistrationSource::Api,
            Some(LocalError::Scripts(ScriptsRefused::DisabledRemotely)),
        ),
        (
            ScriptCheckPolicy::ConfigFilesOnly,
            RegistrationSource::File,
            None,
        ),
        (ScriptCheckPolicy::Enabled, RegistrationSource::Api, None),
        (ScriptCheckPolicy::Enabled, RegistrationSource::File, None),
    ];
    for (allowed, source, refused) in cases {
        for body in &scripts {
            let local = open_with(allowed, None);
            let result = local.register_check(check(body.clone()), source).await;
            assert_eq!(result.err(), refused, "{allowed:?} {source:?}");
            let web = service(json!({"Name": "web", "Check": body}));
            let options = crate::RegisterOptions { source, ..API };
            let result = local.register_service(web, options).await;
            assert_eq!(result.err(), refused, "{allowed:?} {source:?}");
            assert_eq!(local.services().is_empty(), refused.is_some());
        }
    }
    for error in [
        LocalError::Scripts(ScriptsRefused::Disabled),
        LocalError::Scripts(ScriptsRefused::DisabledRemotely),
    ] {
        assert!(
            error.to_string().contains("'enable_script_checks'"),
            "{error}"
        );
    }
    // Checks that run no user-defined command need no permission.
    let local = open(None);
    let systemd = json!({"Name": "c", "OSService": "cron", "Interval": "1s"});
    local
        .register_check(check(systemd), RegistrationSource::Api)
        .await
        .unwrap();
}

#[tokio::test]
async fn saved_script_check_is_not_restored_when_disallowed() {
    let dir = tempfile::tempdir().unwrap();
    let saved = json!({"Name": "c", "Args": ["true"], "Interval": "1s"});
    let local = open_with(ScriptCheckPolicy::Enabled, Some(dir.path()));
    local
        .register_check(check(saved), RegistrationSource::Api)
        .await
        .unwrap();
    drop(local);
    assert_eq!(
        open_with(ScriptCheckPolicy::ConfigFilesOnly, Some(dir.path()))
            .counts()
            .checks,
        0
    );
    assert_eq!(
        open_with(ScriptCheckPolicy::Enabled, Some(dir.path()))
            .counts()
            .checks,
        1
    );
}

#[tokio::test]
async fn script_check_runs_are_recorded_in_metrics() {
    let local = open_with(ScriptCheckPolicy::Enabled, None);
    local.start_checks(None);
    let warns =
        json!({"Name": "c", "Args": ["/bin/sh", "-c", "echo so so; exit 1"], "Interval": "1s"});
    local
        .register_check(check(warns), RegistrationSource::Api)
        .await
        .unwrap();
    until("it warns", || local.counts().warning == 1).await;
    let record = local.check("c").unwrap().record;
    assert_eq!(
        (record.r#type.as_str(), record.output.as_str()),
        ("script", "so so\n")
    );
    let mut registry = prometheus_client::registry::Registry::default();
    local.metrics().register(&mut registry, &local);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in [
        "weft_agent_check_runs_total{type=\"script\",outcome=\"warning\"} ",
        "weft_agent_check_duration_seconds_count{type=\"script\"} ",
        "weft_agent_checks_waiting 0",
    ] {
        assert!(text.contains(line), "{text} lacks {line}");
    }
}

#[tokio::test]
async fn scripts_wait_when_concurrency_limit_is_reached() {
    let local = open_with(ScriptCheckPolicy::Enabled, None);
    local.start_checks(None);
    let word = format!("8660{}", std::process::id());
    for n in 0..70 {
        let sleeps = json!({"Name": format!("c{n}"), "Args": ["sleep", word], "Interval": "1s"});
        local
            .register_check(check(sleeps), RegistrationSource::Api)
            .await
            .unwrap();
    }
    let waiting = || {
        let mut registry = prometheus_client::registry::Registry::default();
        local.metrics().register(&mut registry, &local);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text.contains("weft_agent_checks_waiting 6\n")
    };
    until("64 run and 6 wait", waiting).await;
    // Other types of check do not wait for scripts.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tcp =
        json!({"Name": "tcp", "TCP": listener.local_addr().unwrap().to_string(), "Interval": "1s"});
    local
        .register_check(check(tcp), RegistrationSource::Api)
        .await
        .unwrap();
    until("the other passes", || local.counts().passing == 1).await;
    for n in 0..70 {
        local.deregister_check(&format!("c{n}")).await.unwrap();
    }
    until("nothing is left", || !runs(&word)).await;
}

#[tokio::test(start_paused = true)]
async fn first_check_runs_are_spread_over_interval() {
    let config = LocalConfig {
        script_checks: ScriptCheckPolicy::Enabled,
        // This value makes the check fail without any I/O, which would take real time while tokio's clock is paused.
        docker_host: "tcp://nowhere".to_owned(),
        ..LocalConfig::in_memory(node())
    };
    let local = LocalState::open(config, Arc::new(TokioClock::new())).unwrap();
    local.start_checks(None);
    for n in 0..1_000 {
        let body = json!({"Name": format!("c{n}"), "DockerContainerID": "x", "Args": ["true"], "Interval": "100s"});
        local
            .register_check(check(body), RegistrationSource::Api)
            .await
            .unwrap();
    }
    let ran = || {
        let checks = local.checks();
        checks
            .values()
            .filter(|check| !check.record.output.is_empty())
            .count()
    };
    for tenth in 1..=9 {
        tokio::time::sleep(Duration::from_secs(10)).await;
        let expected = tenth * 100;
        assert!(
            ran().abs_diff(expected) < 60,
            "{} ran in {tenth} tenths",
            ran()
        );
    }
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(ran(), 1_000);
}

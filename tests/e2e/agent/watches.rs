//! Tests `weft watch` with and without a handler command, and watches configured in the agent.

use std::process::{Child, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use weft_harness::{World, output_text};

const AGENT: usize = 11;
const READS_APP: &str = r#"key_prefix "app/" { policy = "read" }"#;
const READS_NODES: &str = r#"node_prefix "" { policy = "read" }"#;

fn cluster() -> World {
    World::servers(1).clients(1).start()
}

/// Spawns `weft watch` in the test directory, with a token that has only the given rules.
fn watch(w: &World, rules: &str, arguments: &[&str]) -> Child {
    let agent = w.at(AGENT).with_rules(rules);
    let mut command = w.cli_command(AGENT, agent.token(), &[&["watch"], arguments].concat());
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command.spawn().unwrap()
}

fn send(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

fn text(w: &World, name: &str) -> String {
    std::fs::read_to_string(w.path(name)).unwrap_or_default()
}

/// Returns the JSON input of each run of a handler that appends its stdin to the file `name`.
fn runs(w: &World, name: &str) -> Vec<Value> {
    let text = text(w, name);
    text.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

#[test]
fn watch_without_handler_prints_first_result() {
    let w = cluster();
    w.at(1).kv_put("app/a", "1");
    let reader = w.at(AGENT).with_rules(concat!(
        r#"key_prefix "" { policy = "read" } service_prefix "" { policy = "read" } "#,
        r#"node "s1" { policy = "read" }"#,
    ));
    let shown = |arguments: &[&str]| {
        let output = w.cli_with(AGENT, reader.token(), &[&["watch"], arguments].concat());
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            output_text(&output)
        );
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let key = shown(&["-type=key", "-key=app/a"]);
    assert_eq!(
        (&key["Value"], &key["Session"]),
        (&json!("MQ=="), &json!(""))
    );
    assert_eq!(shown(&["-type=key", "-key=nope"]), Value::Null);
    assert_eq!(
        shown(&["-type=keyprefix", "-prefix=app/"])[0]["Key"],
        "app/a"
    );
    assert_eq!(shown(&["-type=services"]), json!({"consul": []}));
    assert_eq!(shown(&["-type", "nodes"])[0]["Node"], "s1");
    assert_eq!(shown(&["-type=nodes", "-filter=Node == other"]), json!([]));
    let service = ["-type=service", "-service=consul", "-passingonly=true"];
    assert_eq!(shown(&service)[0]["Node"]["Node"], "s1");
    assert_eq!(shown(&["-type=checks", "-state=critical"]), json!([]));
    assert_eq!(shown(&["-type=checks"])[0]["CheckID"], "serfHealth");
    assert_eq!(shown(&["-type=checks", "-service=nope"]), json!([]));
}

#[test]
fn watch_runs_handler_on_each_change_until_handler_fails() {
    let mut w = cluster();
    let at = w.at(1);
    at.kv_put("app/a", "1");
    let handler = "cat >>told; echo $CONSUL_INDEX >>indexes; ! grep -q QQ== told";
    let mut child = watch(&w, READS_APP, &["-type=key", "-key=app/a", handler]);
    let values = |w: &World| -> Vec<String> {
        let all = runs(w, "told");
        all.iter()
            .map(|run| run["Value"].as_str().unwrap_or("-").to_owned())
            .collect()
    };
    w.until("the first run", || (values(&w) == ["MQ=="]).then_some(()));
    // Writing another key or rewriting the same value must not trigger the handler.
    at.kv_put("other", "x");
    at.kv_put("app/a", "1");
    at.kv_put("app/a", "2");
    w.until("the second run", || {
        (values(&w) == ["MQ==", "Mg=="]).then_some(())
    });
    at.delete("/v1/kv/app/a").unwrap().ok();
    w.until("the run for what is gone", || {
        (runs(&w, "told").len() == 3).then_some(())
    });
    assert_eq!(runs(&w, "told")[2], Value::Null);

    // After an agent restart, the watch reconnects and does not repeat the last result.
    w.kill(AGENT);
    w.restart(AGENT);
    w.at(1).kv_put("app/a", "A");
    // The value `A` (`QQ==` in Base64) makes the handler fail.
    let status = w.until("the end of the watch", || child.try_wait().unwrap());
    let stderr = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
    assert_eq!(status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("Error executing handler: exit status 1"),
        "{stderr}"
    );
    assert!(stderr.contains("Retrying in"), "{stderr}");
    assert_eq!(values(&w), ["MQ==", "Mg==", "-", "QQ=="]);
    let indexes: Vec<u64> = text(&w, "indexes")
        .lines()
        .map(|line| line.parse().unwrap())
        .collect();
    assert!(indexes.len() == 4 && indexes.is_sorted(), "{indexes:?}");
}

#[test]
fn each_event_is_delivered_to_handler_once() {
    let w = cluster();
    let fire = |name: &str, payload: &str| {
        let fired = w.cli(AGENT, &["event", "-name", name, payload]);
        assert!(fired.status.success(), "{}", output_text(&fired));
    };
    fire("deploy", "one");
    let rules = r#"event "deploy" { policy = "read" }"#;
    let mut child = watch(&w, rules, &["-type=event", "-name=deploy", "cat >>told"]);
    let payloads = |w: &World| -> Vec<String> {
        let runs = runs(w, "told");
        let events = runs.iter().flat_map(|run| run.as_array().unwrap());
        events
            .map(|event| event["Payload"].as_str().unwrap().to_owned())
            .collect()
    };
    w.until("what was there", || {
        (payloads(&w) == ["b25l"]).then_some(())
    });
    fire("other", "x");
    fire("deploy", "two");
    w.until("the second", || {
        (payloads(&w) == ["b25l", "dHdv"]).then_some(())
    });
    fire("deploy", "three");
    w.until("the third", || {
        (payloads(&w) == ["b25l", "dHdv", "dGhyZWU="]).then_some(())
    });
    send(&child, Signal::TERM);
    assert_eq!(
        w.until("the end", || child.try_wait().unwrap()).code(),
        Some(0)
    );
}

#[test]
fn watch_forwards_signals_to_handler_and_exits() {
    let w = cluster();
    // Send signals while the handler is running.
    let handler = "trap 'echo usr1 >>seen' USR1; trap 'echo int >>seen; exit 9' INT; echo up >>seen; \
                   while :; do sleep 0.05; done";
    let mut child = watch(&w, READS_NODES, &["-type=nodes", handler]);
    w.until("the command", || {
        text(&w, "seen").contains("up").then_some(())
    });
    send(&child, Signal::USR1);
    w.until("the first signal", || {
        text(&w, "seen").contains("usr1").then_some(())
    });
    assert!(child.try_wait().unwrap().is_none(), "SIGUSR1 ends nothing");
    send(&child, Signal::INT);
    let status = w.until("the end", || child.try_wait().unwrap());
    assert_eq!(text(&w, "seen"), "up\nusr1\nint\n");
    assert_eq!(status.code(), Some(0), "whoever asked for the end gets it");

    // Send a signal while no handler is running.
    let mut child = watch(
        &w,
        READS_NODES,
        &["-type=nodes", "-shell=false", "touch", "idle"],
    );
    w.until("the run", || w.path("idle").exists().then_some(()));
    std::thread::sleep(Duration::from_millis(100));
    send(&child, Signal::TERM);
    let status = w.until("the end", || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));

    // If the first connection fails, the watch exits instead of retrying, because the address may be wrong.
    let unused = w.cli(
        1,
        &["watch", "-type=nodes", "-http-addr=127.0.0.1:1", "true"],
    );
    assert_eq!(unused.status.code(), Some(5), "{}", output_text(&unused));
    let bad = w.cli(1, &["watch", "-type=nodes", "-filter=x ==", "true"]);
    assert_eq!(bad.status.code(), Some(1), "{}", output_text(&bad));
}

#[test]
fn agent_runs_configured_watches_and_applies_changes_on_reload() {
    let mut w = World::servers(1).start();
    let reader = w.at(1).with_rules(r#"key_prefix "" { policy = "read" }"#);
    let token = reader.token();
    let config = w.path("watches.json");
    let script = |prefix: &str, file: &str| {
        let line = format!("cat >>{}", w.path(file).display());
        json!({"type": "keyprefix", "prefix": prefix, "token": token, "args": ["/bin/sh", "-c", line]})
    };
    let app = script("app/", "app");
    let cache = script("cache/", "cache");
    let line = "printf %0100000d 0; echo the end; exit 4";
    let loud =
        json!({"type": "key", "key": "loud", "token": token, "args": ["/bin/sh", "-c", line]});
    let write = |watches: &[&Value]| {
        let config_text = json!({"enable_local_script_checks": true, "watches": watches});
        std::fs::write(&config, config_text.to_string()).unwrap();
    };
    write(&[&app, &loud]);
    w.add_client(AGENT);
    w.argument(AGENT, format!("-config-file={}", config.display()));
    w.restart(AGENT);
    let at = w.at(AGENT);
    w.until("the first run", || {
        (runs(&w, "app") == [Value::Null]).then_some(())
    });
    at.kv_put("app/a", "1");
    w.until("the change", || (runs(&w, "app").len() == 2).then_some(()));
    assert_eq!(runs(&w, "app")[1][0]["Key"], "app/a");
    // A failed handler is logged with the tail of its output.
    w.until("the failure", || {
        w.log(AGENT).contains("watch handler failed").then_some(())
    });
    let line = w.log(AGENT);
    let line = line
        .lines()
        .find(|line| line.contains("watch handler failed"))
        .unwrap()
        .to_owned();
    assert!(
        line.contains("exit code 4") && line.contains("the end") && line.len() < 10_000,
        "{line}"
    );

    // Reload with one watch removed, one added and one unchanged. The unchanged watch must not fire again.
    write(&[&app, &cache]);
    w.signal(AGENT, Signal::HUP);
    w.until("the new watch", || {
        (runs(&w, "cache") == [Value::Null]).then_some(())
    });
    at.kv_put("cache/a", "1");
    w.until("its change", || {
        (runs(&w, "cache").len() == 2).then_some(())
    });
    assert_eq!(runs(&w, "app").len(), 2, "told again");
    at.kv_put("app/b", "1");
    w.until("the change", || (runs(&w, "app").len() == 3).then_some(()));

    let metrics = || {
        at.get("/v1/agent/metrics?format=prometheus")
            .unwrap()
            .ok()
            .text()
    };
    assert!(metrics().contains("weft_watch_running 2"), "{}", metrics());
    assert!(
        metrics().contains(r#"weft_watch_handler_runs_total{handler="script",outcome="failed"} 1"#)
    );

    // An invalid config file leaves the running watches unchanged.
    let bad = json!({"watches": [{"type": "nodes", "args": ["true"]}]});
    std::fs::write(&config, bad.to_string()).unwrap();
    let refused = w.cli(AGENT, &["reload"]);
    assert!(
        output_text(&refused).contains("enable_local_script_checks"),
        "{}",
        output_text(&refused)
    );
    at.kv_put("app/c", "1");
    w.until("the change after it", || {
        (runs(&w, "app").len() == 4).then_some(())
    });
}

#[test]
fn script_watch_requires_script_checks_to_be_enabled() {
    let mut w = World::servers(1);
    w.argument(1, "-hcl=watches = [{ type = \"nodes\" args = [\"true\"] }]");
    let (status, log) = w.run_to_end(1);
    assert_eq!(status.code(), Some(78), "{log}");
    assert!(log.contains("enable_local_script_checks"), "{log}");
}

//! Tests `weft lock` as a mutex and as a semaphore, including signal forwarding and terminating the child when the lock
//! is lost.

use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use weft_harness::fake::FakeAgent;
use weft_harness::{World, output_text, weft};

/// Spawns `weft lock` against server 1, in the test directory.
fn lock(w: &World, arguments: &[&str]) -> Child {
    let mut command = Command::new(weft());
    command
        .arg("lock")
        .args(arguments)
        .env("CONSUL_HTTP_ADDR", format!("{}:8500", w.address(1)))
        .env_remove("SHELL")
        .current_dir(w.path(""))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.spawn().unwrap()
}

/// Waits until the file `name` contains `text`.
fn wait_for(w: &World, name: &str, text: &str) {
    w.until(&format!("{text:?} in {name}"), || {
        let read = std::fs::read_to_string(w.path(name)).unwrap_or_default();
        read.contains(text).then_some(())
    });
}

fn end(w: &World, child: &mut Child) -> (i32, String) {
    let status = w.until("the end of weft lock", || child.try_wait().unwrap());
    let stderr = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
    (status.code().unwrap(), stderr)
}

/// Returns the keys under `prefix`.
fn keys(w: &World, prefix: &str) -> Vec<Value> {
    let reply = w.at(1).get(&format!("/v1/kv/{prefix}?keys")).unwrap();
    if reply.status == 404 {
        Vec::new()
    } else {
        reply.ok().json().as_array().unwrap().clone()
    }
}

#[test]
fn lock_is_exclusive_and_cleans_up_after_release() {
    let w = World::plain(1).start();
    let first = "echo in >>order; while [ ! -e go ]; do sleep 0.05; done; echo out >>order";
    let mut holder = lock(&w, &["job", first]);
    wait_for(&w, "order", "in");
    let refused = w.cli(1, &["lock", "-try=1s", "job", "echo never >>order"]);
    assert_eq!(refused.status.code(), Some(1), "{}", output_text(&refused));
    assert!(
        output_text(&refused).contains("Lock acquisition failed"),
        "{}",
        output_text(&refused)
    );
    let mut second = lock(&w, &["job", "echo second $CONSUL_LOCK_HELD >>order"]);
    std::fs::write(w.path("go"), "").unwrap();
    assert_eq!(end(&w, &mut holder), (0, String::new()));
    assert_eq!(end(&w, &mut second), (0, String::new()));
    let order = std::fs::read_to_string(w.path("order")).unwrap();
    assert_eq!(order, "in\nout\nsecond true\n");
    assert_eq!(keys(&w, "job"), Vec::<Value>::new());
    assert_eq!(
        w.at(1).get("/v1/session/list").unwrap().ok().text().trim(),
        "[]"
    );

    // An existing key that is not a lock must not be used as a lock.
    w.at(1).kv_put("taken/.lock", "mine");
    let taken = w.cli(1, &["lock", "taken", "true"]);
    assert_eq!(taken.status.code(), Some(6), "{}", output_text(&taken));
}

#[test]
fn semaphore_enforces_limit_set_at_creation() {
    let w = World::plain(1).start();
    let hold = |name: &str| {
        let line = format!("echo {name} >>in; while [ ! -e go ]; do sleep 0.05; done");
        lock(&w, &["-n=2", "pool", &line])
    };
    let mut a = hold("a");
    let mut b = hold("b");
    wait_for(&w, "in", "a");
    wait_for(&w, "in", "b");
    let third = w.cli(1, &["lock", "-n=2", "-try=1s", "pool", "true"]);
    assert_eq!(third.status.code(), Some(1), "{}", output_text(&third));
    assert_eq!(
        keys(&w, "pool").len(),
        3,
        "the document and two contenders: the third left nothing"
    );
    let other = w.cli(1, &["lock", "-n=3", "-try=1s", "pool", "true"]);
    assert_eq!(other.status.code(), Some(6), "{}", output_text(&other));
    std::fs::write(w.path("go"), "").unwrap();
    assert_eq!(end(&w, &mut a), (0, String::new()));
    assert_eq!(end(&w, &mut b), (0, String::new()));
    assert_eq!(keys(&w, "pool"), Vec::<Value>::new());
}

#[test]
fn child_receives_signals_and_is_terminated_when_lock_is_lost() {
    let w = World::plain(1).start();
    let child = "trap 'echo hup >>seen' HUP; trap 'echo term >>seen; exit 7' TERM; echo up >>seen; \
                 while :; do sleep 0.05; done";
    let mut holder = lock(&w, &["-child-exit-code", "job", child]);
    wait_for(&w, "seen", "up");
    let send = |child: &Child, signal| kill_process(Pid::from_child(child), signal).unwrap();
    send(&holder, Signal::HUP);
    wait_for(&w, "seen", "hup");
    send(&holder, Signal::TERM);
    let (code, stderr) = end(&w, &mut holder);
    assert_eq!(code, 2, "{stderr}");
    assert!(stderr.contains("exit status 7"), "{stderr}");
    assert_eq!(
        std::fs::read_to_string(w.path("seen")).unwrap(),
        "up\nhup\nterm\n"
    );
    assert_eq!(
        keys(&w, "job"),
        Vec::<Value>::new(),
        "it was given back at once"
    );

    // Destroy the holder's session externally.
    let mut holder = lock(&w, &["other", "echo on >>lost; exec sleep 1000"]);
    wait_for(&w, "lost", "on");
    let sessions = w.at(1).get("/v1/session/list").unwrap().ok().json();
    let id = sessions[0]["ID"].as_str().unwrap().to_owned();
    w.at(1)
        .put(&format!("/v1/session/destroy/{id}"), "")
        .unwrap()
        .ok();
    let (code, stderr) = end(&w, &mut holder);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("Lock lost"), "{stderr}");

    // A contender that is still waiting for the lock has no child, so a signal makes it exit immediately.
    let mut holder = lock(&w, &["job", "echo held >>seen; exec sleep 1000"]);
    wait_for(&w, "seen", "held");
    let mut waiting = lock(&w, &["job", "true"]);
    w.until("a second session", || {
        let sessions = w.at(1).get("/v1/session/list").unwrap().ok().json();
        (sessions.as_array()?.len() == 2).then_some(())
    });
    send(&waiting, Signal::INT);
    let (code, stderr) = end(&w, &mut waiting);
    assert!(code == 1 && stderr.contains("SIGINT"), "{code} {stderr}");
    send(&holder, Signal::TERM);
    end(&w, &mut holder);
}

#[test]
fn child_receives_stdin_and_arguments_unchanged() {
    let w = World::plain(1).start();
    let mut child = Command::new(weft())
        .args([
            "lock",
            "-pass-stdin",
            "-shell=false",
            "job",
            "sh",
            "-c",
            "cat >got; echo \"$0 $1\" >>got",
            "a b",
            "-n",
        ])
        .env("CONSUL_HTTP_ADDR", format!("{}:8500", w.address(1)))
        .current_dir(w.path(""))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"input\n").unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(
        std::fs::read_to_string(w.path("got")).unwrap(),
        "input\na b -n\n"
    );
    let missing = w.cli(1, &["lock", "-shell=false", "job", "/does/not/exist"]);
    assert_eq!(missing.status.code(), Some(1), "{}", output_text(&missing));
    let failed = w.cli(1, &["lock", "job", "exit 3"]);
    assert_eq!(
        failed.status.code(),
        Some(0),
        "only with -child-exit-code it counts"
    );
}

#[test]
fn lock_is_lost_when_session_renewal_fails() {
    let w = World::plain(1).start();
    // Use a very high `-monitor-retry`, so that a failing watch cannot be the cause of losing the lock.
    let line = "echo on >>held; exec sleep 1000";
    let mut holder = lock(&w, &["-monitor-retry=1000000", "job", line]);
    wait_for(&w, "held", "on");
    w.pause(1);
    let (code, stderr) = end(&w, &mut holder);
    w.resume(1);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("Lock lost"), "{stderr}");
}

/// Starts a fake agent that grants the lock and renews the session, but never responds to any other request.
fn silent_once_held() -> FakeAgent {
    let held = AtomicBool::new(false);
    FakeAgent::start(move |request| {
        let printed = |value: Value| Some((200, value.to_string()));
        let pair =
            json!([{"Session": "me", "Flags": 3_304_740_253_564_472_344_u64, "ModifyIndex": 5}]);
        match request.split_once("/v1/").unwrap().1 {
            "session/create" => printed(json!({"ID": "me"})),
            "session/renew/me" => printed(json!([])),
            acquire if acquire.starts_with("kv/job/.lock?acquire=") => {
                held.store(true, Ordering::Relaxed);
                printed(json!(true))
            }
            "kv/job/.lock?consistent" if held.load(Ordering::Relaxed) => printed(pair),
            "kv/job/.lock?consistent" => Some((404, String::new())),
            _ => None,
        }
    })
}

#[test]
fn lock_is_lost_when_watch_gets_no_response() {
    let w = World::plain(0);
    let agent = silent_once_held();
    let address = format!("-http-addr={}", agent.address());
    let mut holder = Command::new(weft())
        .args([
            "lock",
            &address,
            "-monitor-retry=0",
            "job",
            "exec sleep 1000",
        ])
        .env("SHELL", "/bin/sh")
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (code, stderr) = end(&w, &mut holder);
    assert_eq!(code, 1, "{stderr}");
    assert!(stderr.contains("Lock lost"), "{stderr}");
    assert!(agent.requests("PUT /v1/session/renew/") > 0);
    for cleanup_path in ["kv/job/.lock?release=", "session/destroy/"] {
        assert_eq!(
            agent.requests(&format!("PUT /v1/{cleanup_path}")),
            1,
            "{cleanup_path}"
        );
    }
}

#[test]
fn lock_cleanup_times_out_when_agent_hangs() {
    let w = World::plain(0);
    let agent = silent_once_held();
    let address = format!("-http-addr={}", agent.address());
    let mut holder = Command::new(weft())
        .args(["lock", &address, "job", "true"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (code, stderr) = end(&w, &mut holder);
    assert_eq!(code, 7, "{stderr}");
    assert!(stderr.contains("was not destroyed within 10s"), "{stderr}");
}

#[test]
#[ignore = "needs script of util-linux"]
fn child_on_same_terminal_receives_each_ctrl_c_once() {
    let w = World::plain(1).start();
    let child = "trap \"echo int >>seen\" INT; echo up >>seen; while [ ! -e go ]; do :; done";
    let address = format!("{}:8500", w.address(1));
    let weft = weft();
    let line = format!(
        "exec {weft} lock -pass-stdin -shell=false -http-addr={address} job sh -c '{child}'"
    );
    let mut terminal = Command::new("script")
        .args(["-qec", &line, "/dev/null"])
        .env("SHELL", "/bin/sh")
        .current_dir(w.path(""))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    wait_for(&w, "seen", "up");
    let received = || {
        let seen = std::fs::read_to_string(w.path("seen")).unwrap();
        seen.matches("int").count()
    };
    let keys = terminal.stdin.as_mut().unwrap();
    for nth in 1..=5 {
        keys.write_all(b"\x03").unwrap();
        w.until("the signal", || (received() >= nth).then_some(()));
        // Wait to confirm that no duplicate signal arrives.
        std::thread::sleep(Duration::from_millis(300));
        assert_eq!(received(), nth);
    }
    std::fs::write(w.path("go"), "").unwrap();
    let status = w.until("the end", || terminal.try_wait().unwrap());
    assert!(status.success(), "{status}");
}

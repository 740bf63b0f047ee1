//! Tests signals that arrive while a command or the agent is starting: no state may be leaked and no reload may be
//! lost.

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use weft_harness::fake::FakeAgent;
use weft_harness::{World, weft};

const LOCK: [&str; 3] = ["lock", "job", "touch started"];
const CREATE_SESSION: &str = "PUT /v1/session/create";
const REGISTER: &str = "PUT /v1/agent/service/register";

fn spawn(w: &World, agent: &FakeAgent, arguments: &[&str]) -> Child {
    let mut command = Command::new(weft());
    command
        .args(arguments)
        .env("CONSUL_HTTP_ADDR", agent.address())
        .current_dir(w.path(""))
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    command.spawn().unwrap()
}

/// Waits for the command to exit. Returns its exit code (`None` if it was killed by a signal) and its stderr.
fn end(w: &World, mut child: Child) -> (Option<i32>, String) {
    let status = w.until("the end of the command", || child.try_wait().unwrap());
    let stderr = std::io::read_to_string(child.stderr.take().unwrap()).unwrap();
    (status.code(), stderr)
}

/// Runs a command and sends it SIGINT after the agent has received `request` but before the agent responds.
fn interrupt_during(
    w: &World,
    request: &'static str,
    arguments: &[&str],
) -> (FakeAgent, Option<i32>, String) {
    let flags = Arc::new([AtomicBool::new(false), AtomicBool::new(false)]);
    let shared = Arc::clone(&flags);
    let agent = FakeAgent::start(move |query| {
        let [is_received, is_interrupted] = &*shared;
        if query.starts_with(request) {
            is_received.store(true, Ordering::SeqCst);
            while !is_interrupted.load(Ordering::SeqCst) {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        let status = if query.starts_with("GET") { 404 } else { 200 };
        Some((status, r#"{"ID":"me"}"#.to_owned()))
    });
    let [is_received, is_interrupted] = &*flags;
    let child = spawn(w, &agent, arguments);
    w.until(request, || is_received.load(Ordering::SeqCst).then_some(()));
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    is_interrupted.store(true, Ordering::SeqCst);
    let (code, stderr) = end(w, child);
    (agent, code, stderr)
}

#[test]
fn lock_destroys_session_when_interrupted_during_creation() {
    let w = World::plain(0);
    let (agent, code, stderr) = interrupt_during(&w, CREATE_SESSION, &LOCK);
    assert!(code == Some(1) && stderr.contains("SIGINT"), "{stderr}");
    assert_eq!(agent.requests("PUT /v1/session/destroy/me"), 1);
    assert!(!w.path("started").exists());
}

#[test]
fn proxy_and_gateway_deregister_when_interrupted_during_registration() {
    let w = World::plain(0);
    for line in [
        "connect proxy -service=web -service-addr=127.0.0.1:1 -listen=127.0.0.1:2 -register",
        "connect envoy -gateway=ingress -service=edge -address=127.0.0.1:2 -register",
    ] {
        let arguments: Vec<&str> = line.split(' ').collect();
        let (agent, code, stderr) = interrupt_during(&w, REGISTER, &arguments);
        assert_eq!(code, Some(0), "{line}: {stderr}");
        assert_eq!(
            agent.requests("PUT /v1/agent/service/deregister/"),
            1,
            "{line}"
        );
    }
}

#[test]
fn command_exits_on_sigterm_when_agent_is_unresponsive() {
    let w = World::plain(0);
    let agent = FakeAgent::start(|_| None);
    let child = spawn(&w, &agent, &LOCK);
    w.until("the request", || {
        (agent.requests(CREATE_SESSION) == 1).then_some(())
    });
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    let (code, stderr) = end(&w, child);
    assert_eq!(code, Some(1), "{stderr}");
    assert!(
        stderr.contains("SIGTERM before the agent responded"),
        "{stderr}"
    );
}

#[test]
fn sighup_during_startup_triggers_reload() {
    let mut w = World::servers(1);
    // Use a FIFO as the PID file, so that startup blocks until the test reads it.
    let pid_file = w.path("pid");
    let made = Command::new("mkfifo").arg(&pid_file).status().unwrap();
    assert!(made.success());
    w.argument(1, format!("-pid-file={}", pid_file.display()));
    w.launch(1);
    w.until("the API", || w.at(1).get("/v1/status/leader").ok());
    w.signal(1, Signal::HUP);
    // Read on a separate thread, because the read blocks forever if the agent has exited.
    std::thread::spawn(move || std::fs::read(pid_file));
    w.until("the reload", || {
        w.log(1).contains("configuration reloaded").then_some(())
    });
}

//! Tests that lock-delays, session TTLs and join tokens last at least their configured duration across leader changes,
//! even if an interim leader was restarted after an idle period.
//!
//! Only lower bounds are asserted: nothing may expire *earlier* than configured, measured from before the request.

use std::process::Stdio;
use std::time::Duration;

use weft_harness::{Api, World, times};

/// The server that is restarted in each round, after no writes for [`QUIET`].
const RESTARTED: usize = 1;
/// The server that is never restarted.
const STEADY: usize = 2;
const QUIET: Duration = Duration::from_secs(6);
/// Disables coordinate updates, so that an idle cluster makes no background writes.
const NO_COORDINATES: &str = "disable_coordinates = true";

#[test]
fn lock_delays_and_ttls_do_not_expire_early_after_leader_restart() {
    let delay = Duration::from_secs(7);
    let ttl = Duration::from_secs(4);
    let mut w = World::servers(3)
        .with(format!("-hcl={NO_COORDINATES}"))
        .with("-hcl=session_ttl_min = \"1s\"")
        .start();
    for round in 1..=times(2, 20) {
        restart_after_idle_period(&mut w);
        let at = w.at(RESTARTED);
        // Disable node checks, so that the sessions cannot be invalidated by a health check.
        let holder = session(&at, r#"{"LockDelay":"7s","NodeChecks":[]}"#);
        let rival = session(&at, r#"{"LockDelay":"0s","NodeChecks":[]}"#);
        assert!(acquire(&at, "lock", &holder));
        let begun = w.now();
        let expiring = session(&at, r#"{"TTL":"4s","NodeChecks":[]}"#);
        let destroyed = at.put(&format!("/v1/session/destroy/{holder}"), "");
        destroyed.unwrap().ok();

        transfer_leadership(&w, STEADY);
        let at = w.at(STEADY);
        let mut freed = None;
        let mut ended = None;
        w.until("the lock to be free and the session to end", || {
            if freed.is_none() && acquire(&at, "lock", &rival) {
                freed = Some(w.now() - begun);
            }
            if ended.is_none() && !session_exists(&at, &expiring) {
                ended = Some(w.now() - begun);
            }
            freed.zip(ended)
        });
        println!("round {round}: lock after {freed:?}, session ended after {ended:?}");
        assert!(freed >= Some(delay), "the lock was free after {freed:?}");
        assert!(ended >= Some(ttl), "the session ended after {ended:?}");
        let destroyed = at.put(&format!("/v1/session/destroy/{rival}"), "");
        destroyed.unwrap().ok();
    }
}

#[test]
fn join_token_does_not_expire_early_after_leader_change() {
    let ttl = Duration::from_secs(10);
    let mut w = World::servers(3)
        .with(format!("-hcl={NO_COORDINATES}"))
        .start();
    restart_after_idle_period(&mut w);
    let begun = w.now();
    let body = r#"{"Node":"web-1","TTL":"10s"}"#;
    let made = w.at(RESTARTED).put("/v1/operator/join-token", body);
    let token = made.unwrap().ok().json()["Token"]
        .as_str()
        .unwrap()
        .to_owned();
    transfer_leadership(&w, STEADY);

    w.add_client(11);
    let mut machine = std::process::Command::new(weft_harness::weft())
        .args(["agent", &format!("-join-token={token}")])
        .arg(format!("-data-dir={}", w.path("web-1").display()))
        .arg(format!("-bind={}", w.address(11)))
        .arg(format!("-client={}", w.address(11)))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let certificate = w.path("web-1").join("identity/agent.pem");
    let joined = w.until("a certificate or a refusal", || {
        let refused = machine.try_wait().unwrap().is_some();
        (refused || certificate.exists()).then_some(!refused)
    });
    let took = w.now() - begun;
    let _ = machine.kill();
    machine.wait().unwrap();
    assert!(joined || took >= ttl, "refused after {took:?}");
}

/// Leaves the cluster idle, then restarts [`RESTARTED`] and makes it the leader without writing anything.
fn restart_after_idle_period(w: &mut World) {
    if w.leader() == RESTARTED {
        transfer_leadership(w, STEADY);
    }
    std::thread::sleep(QUIET);
    w.kill(RESTARTED);
    w.restart(RESTARTED);
    transfer_leadership(w, RESTARTED);
}

/// Transfers leadership to server `n`.
fn transfer_leadership(w: &World, n: usize) {
    let name = w.node(n);
    w.until(&format!("{name} to lead"), || {
        let leader = w.leader();
        if leader == n {
            return Some(());
        }
        let at = w.at(leader);
        let servers = at.get("/v1/operator/raft/configuration").ok()?.json();
        let servers = servers["Servers"].as_array()?;
        let id = servers.iter().find(|server| server["Node"] == *name)?["ID"].as_str()?;
        // Ignore the response, because the next iteration checks which server is the leader.
        let path = format!("/v1/operator/raft/transfer-leader?id={id}");
        let _ = at.request("POST", &path, b"");
        None
    });
}

fn session_exists(at: &Api, session: &str) -> bool {
    let info = at.get(&format!("/v1/session/info/{session}")).unwrap();
    info.ok().json() != serde_json::json!([])
}

fn session(at: &Api, body: &str) -> String {
    let made = at.put("/v1/session/create", body).unwrap().ok().json();
    made["ID"].as_str().unwrap().to_owned()
}

fn acquire(at: &Api, key: &str, session: &str) -> bool {
    let path = format!("/v1/kv/{key}?acquire={session}");
    at.put(&path, "held").unwrap().ok().text() == "true"
}

//! Tests session TTLs, locks and lock-delays, including across leader failures.
//!
//! Nothing may expire earlier than configured, measured from before the request. Upper bounds include slack for slow
//! machines.

use std::time::Duration;

use weft_harness::{Api, World, times};

#[test]
fn expired_session_releases_lock_after_ttl_and_lock_delay() {
    let ttl = Duration::from_secs(2);
    let delay = Duration::from_secs(3);
    let w = World::servers(3)
        .with("-hcl=session_ttl_min = \"1s\"")
        .start();
    let at = w.at(w.follower());
    let begun = w.now();
    let first = session(&at, r#"{"TTL":"2s","LockDelay":"3s"}"#);
    assert!(acquire(&at, "lock", &first));
    let second = session(&at, r#"{"LockDelay":"0s"}"#);
    assert!(!acquire(&at, "lock", &second), "it is held");

    w.until("the lock to be free", || {
        holder(&at, "lock").is_none().then_some(())
    });
    let freed = w.now() - begun;
    assert!(freed >= ttl, "freed after {freed:?}");
    assert_eq!(
        at.get(&format!("/v1/session/info/{first}"))
            .unwrap()
            .ok()
            .json(),
        serde_json::json!([]),
        "the session is gone"
    );
    assert_eq!(
        at.kv_get("lock", "").as_deref(),
        Some("held"),
        "behavior release keeps the key"
    );

    w.until("the lock to be taken", || {
        acquire(&at, "lock", &second).then_some(())
    });
    let taken = w.now() - begun;
    assert!(taken >= ttl + delay, "taken after {taken:?}");
    assert_eq!(holder(&at, "lock"), Some(second));
}

#[test]
fn renewal_extends_session_and_expiry_deletes_held_keys() {
    let w = World::servers(1)
        .with("-hcl=session_ttl_min = \"1s\"")
        .start();
    let at = w.at(1);
    let ttl = Duration::from_secs(5);
    let id = session(&at, r#"{"TTL":"5s","Behavior":"delete","LockDelay":"0s"}"#);
    assert!(acquire(&at, "lock", &id));
    let begun = w.now();
    let mut last_renewal = begun;
    // Keep renewing for more than twice the TTL, by which time an unrenewed session would have expired.
    while w.now() - begun < Duration::from_secs(12) {
        last_renewal = w.now();
        let renewed = at
            .put(&format!("/v1/session/renew/{id}"), "")
            .unwrap()
            .ok()
            .json();
        assert_eq!(renewed[0]["ID"], id.as_str());
        assert_eq!(holder(&at, "lock").as_deref(), Some(id.as_str()));
        std::thread::sleep(Duration::from_millis(500));
    }
    w.until("the key to go", || {
        at.kv_get("lock", "").is_none().then_some(())
    });
    let lived = w.now() - last_renewal;
    assert!(lived >= ttl, "ended {lived:?} after the last renewal");
    // A leader that was paused restarts the TTL, so a session may live for twice as long.
    let latest = 2 * ttl + Duration::from_secs(10);
    assert!(lived < latest, "ended {lived:?} after the last renewal");
    assert_eq!(
        at.put(&format!("/v1/session/renew/{id}"), "")
            .unwrap()
            .status,
        404
    );
}

#[test]
fn lock_survives_leader_failure() {
    let mut w = World::servers(3)
        .with("-hcl=session_ttl_min = \"1s\"")
        .start();
    let client = w.follower();
    let at = w.at(client);
    // Disable node checks, so that only the TTL can invalidate the session.
    let id = session(&at, r#"{"TTL":"10s","LockDelay":"0s","NodeChecks":[]}"#);
    assert!(acquire(&at, "lock", &id));
    for _ in 0..2 {
        let leader = w.leader();
        if leader == client {
            break;
        }
        w.kill(leader);
        w.settle();
        let renewed = at.put(&format!("/v1/session/renew/{id}"), "").unwrap();
        assert_eq!(
            renewed.status,
            200,
            "a new leader counts the whole TTL again: {}",
            renewed.text()
        );
        assert_eq!(holder(&at, "lock").as_deref(), Some(id.as_str()));
        w.restart(leader);
    }
    let rival = session(&at, r#"{"LockDelay":"0s"}"#);
    assert!(!acquire(&at, "lock", &rival));
    // The session must still expire under the new leader.
    w.until("the rival to get the lock", || {
        acquire(&at, "lock", &rival).then_some(())
    });
}

#[test]
fn node_failure_invalidates_its_sessions() {
    let mut w = World::servers(3).start();
    let victim = w.follower();
    let id = session(&w.at(victim), r#"{"LockDelay":"0s"}"#);
    assert!(acquire(&w.at(victim), "lock", &id));
    w.kill(victim);
    let other = w.at(w.leader());
    w.until("the dead node's lock to be free", || {
        holder(&other, "lock").is_none().then_some(())
    });
    assert_eq!(
        other
            .get(&format!("/v1/session/info/{id}"))
            .unwrap()
            .ok()
            .json(),
        serde_json::json!([])
    );
}

#[test]
fn session_created_after_agent_data_loss_stays_valid() {
    let mut w = World::servers(3).clients(1).start();
    let node_id = |w: &World| {
        let node = w.at(1).get("/v1/catalog/node/c11").unwrap().ok().json();
        node["Node"]["ID"].as_str().map(str::to_owned)
    };
    for _ in 0..times(2, 10) {
        let old = node_id(&w).unwrap();
        let before = session(&w.at(11), r#"{"LockDelay":"0s"}"#);
        assert!(acquire(&w.at(11), "before", &before));
        w.kill(11);
        std::fs::remove_dir_all(w.data_dir(11)).unwrap();
        w.restart(11);
        let at = w.at(11);
        // At this point the catalog still has the old node ID.
        let after = session(&at, r#"{"LockDelay":"0s"}"#);
        assert!(acquire(&at, "after", &after));
        w.until("the catalog to have the new machine", || {
            node_id(&w).filter(|id| *id != old)
        });
        assert_eq!(holder(&at, "before"), None, "what was there has ended");
        w.wait_passing(11);
        assert_eq!(holder(&at, "after").as_deref(), Some(after.as_str()));
        at.put(&format!("/v1/session/destroy/{after}"), "")
            .unwrap()
            .ok();
    }
}

fn session(at: &Api, body: &str) -> String {
    at.put("/v1/session/create", body).unwrap().ok().json()["ID"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn acquire(at: &Api, key: &str, session: &str) -> bool {
    at.put(&format!("/v1/kv/{key}?acquire={session}"), "held")
        .unwrap()
        .ok()
        .text()
        == "true"
}

fn holder(at: &Api, key: &str) -> Option<String> {
    at.get(&format!("/v1/kv/{key}")).unwrap().ok().json()[0]["Session"]
        .as_str()
        .map(str::to_owned)
}

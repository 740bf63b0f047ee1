//! Tests that short pauses and planned maintenance do not cause lost locks, failed writes or missing DNS records.

use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

use serde_json::json;
use weft_harness::{Api, World, check_duration, dns, output_text};

/// Runs `work` while three clients write continuously. No write may fail.
pub(super) fn while_writing(api: &Api, work: impl FnOnce()) {
    thread::scope(|scope| {
        // Dropping these senders stops the writers, even if `work` panics.
        let _running = ["a", "b", "c"].map(|key| {
            let (running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.try_recv() == Err(TryRecvError::Empty) {
                    api.kv_put(key, "written");
                    thread::sleep(Duration::from_millis(10));
                }
            });
            running
        });
        work();
    });
}

fn resolves_db(w: &World, n: usize) -> bool {
    !dns::udp(&w.address(n), "db.service.consul", dns::A, None)
        .answers
        .is_empty()
}

/// Starts a server and a client agent that has a healthy `db` service.
fn cluster_with_db() -> World {
    let w = World::servers(1).clients(1).start();
    let db = w.at(11).as_service("db");
    db.register(&json!({"Name": "db", "Port": 5432, "Check": {"TTL": "1h"}}));
    db.put("/v1/agent/check/pass/service:db", "").unwrap().ok();
    w.until("the name", || {
        (resolves_db(&w, 1) && resolves_db(&w, 11)).then_some(())
    });
    w
}

#[test]
fn lock_survives_agent_pause_but_not_agent_crash() {
    let mut w = cluster_with_db();
    let session = w
        .at(11)
        .put("/v1/session/create", "{}")
        .unwrap()
        .ok()
        .json()["ID"]
        .clone();
    w.at(11)
        .put(
            &format!("/v1/kv/lock?acquire={}", session.as_str().unwrap()),
            "",
        )
        .unwrap()
        .ok();
    let server = w.at(1);
    let is_held = || server.try_json("/v1/kv/lock").unwrap()[0]["Session"] == session;
    w.pause(11);
    let paused = w.now();
    while w.now() < paused + Duration::from_secs(5) {
        assert!(resolves_db(&w, 1));
        thread::sleep(Duration::from_millis(50));
    }
    w.resume(11);
    w.wait_all_alive();
    assert!(is_held() && resolves_db(&w, 1));

    w.kill(11);
    let killed = w.now();
    w.until("the machine to be out", || {
        (!is_held() && !resolves_db(&w, 1)).then_some(())
    });
    check_duration(
        "the removal of a dead machine",
        w.now().saturating_sub(killed),
        Duration::from_secs(12),
    );
}

#[test]
fn writes_succeed_during_rolling_restart() {
    let mut w = World::servers(3).clients(1).start();
    while_writing(&w.at(11), || {
        for n in [1, 2, 3] {
            w.stop(n);
            w.restart(n);
            w.wait_all_alive();
        }
    });
}

#[test]
fn check_status_survives_agent_restart_but_not_reboot() {
    let mut w = cluster_with_db();
    let agent = w.at(11);
    let status = || agent.try_json("/v1/agent/checks").unwrap()["service:db"]["Status"].clone();
    w.kill(11);
    w.restart(11);
    assert_eq!(status(), "passing");
    w.kill(11);
    let mut command = w.command(11);
    command.env("SYSTEM_BOOT_ID", "another");
    w.launch_as(11, command);
    w.wait_ready(11);
    assert_eq!(status(), "critical");
    w.until("the name to go", || (!resolves_db(&w, 1)).then_some(()));
    agent
        .put("/v1/agent/check/pass/service:db", "")
        .unwrap()
        .ok();
    w.until("the name to return", || resolves_db(&w, 1).then_some(()));
}

#[test]
fn agents_keep_views_until_replacement_server_is_restored() {
    let mut w = cluster_with_db();
    let file = w.path("backup.snap");
    let snapshot = |w: &World, verb| {
        let done = w.cli(1, &["snapshot", verb, file.to_str().unwrap()]);
        assert!(done.status.success(), "{}", output_text(&done));
    };
    snapshot(&w, "save");
    w.kill(1);
    std::fs::remove_dir_all(w.data_dir(1)).unwrap();
    w.restart(1);
    w.until("the agent to meet the new server", || {
        let has_met = w.log(11).contains("restore their snapshot");
        assert!(resolves_db(&w, 11));
        has_met.then_some(())
    });
    let refusals = || w.at(11).metric("weft_view_refused_total");
    w.until("the new server to refuse the views", || {
        (refusals() > Some(0.0)).then_some(())
    });
    assert!(resolves_db(&w, 11));
    snapshot(&w, "restore");
    w.wait_ready(11);
    w.at(11)
        .put("/v1/agent/check/fail/service:db", "")
        .unwrap()
        .ok();
    w.until("the views to follow again", || {
        (!resolves_db(&w, 11)).then_some(())
    });
}

#[test]
fn renaming_server_and_datacenter_updates_catalog_and_raft() {
    let mut w = World::plain(1).start();
    w.stop(1);
    w.argument(1, "-node=renamed");
    w.argument(1, "-datacenter=north");
    w.restart(1);
    w.until("the new names", || {
        let node = w.at(1).try_json("/v1/catalog/node/renamed")?;
        (node["Node"]["Datacenter"] == "north" && w.raft_servers(1)[0]["Node"] == "renamed")
            .then_some(())
    });
}

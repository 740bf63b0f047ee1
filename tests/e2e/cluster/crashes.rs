//! Tests that acknowledged writes survive `kill -9`, paused leaders and a crash of the whole cluster.

use std::time::Duration;

use weft_harness::load::Load;
use weft_harness::{World, times};

#[test]
fn acknowledged_writes_survive_repeated_leader_kills() {
    let mut w = World::servers(3).start();
    let load = Load::start(&w, 4);
    for kill in 1..=times(3, 50) {
        let writes = load.acknowledged();
        let reads = load.reads();
        w.until("writes and reads to flow", || {
            (load.acknowledged() > writes + 50 && load.reads() > reads + 50).then_some(())
        });
        let leader = w.leader();
        println!("kill {kill}: s{leader}");
        w.kill(leader);
        let next = w.leader();
        assert_ne!(next, leader);
        let acknowledged = load.acknowledged();
        w.until("writes without the old leader", || {
            (load.acknowledged() > acknowledged + 10).then_some(())
        });
        w.restart(leader);
    }
    load.finish(&w).assert_consistent();
}

#[test]
fn paused_leader_does_not_serve_stale_reads_after_resuming() {
    let w = World::servers(3).start();
    let load = Load::start(&w, 4);
    for _ in 0..times(1, 5) {
        let writes = load.acknowledged();
        let reads = load.reads();
        w.until("writes and reads to flow", || {
            (load.acknowledged() > writes + 50 && load.reads() > reads + 50).then_some(())
        });
        let leader = w.leader();
        w.pause(leader);
        std::thread::sleep(Duration::from_secs(u64::from(times(2, 5))));
        // The remaining servers must make progress while the old leader is still paused.
        let writes = load.acknowledged();
        let reads = load.reads();
        w.until("writes and reads without the frozen leader", || {
            (load.acknowledged() > writes + 50 && load.reads() > reads + 50).then_some(())
        });
        w.resume(leader);
        w.settle();
    }
    load.finish(&w).assert_consistent();
}

#[test]
fn acknowledged_writes_survive_crash_of_all_servers() {
    let mut w = World::servers(3).start();
    let load = Load::start(&w, 3);
    for _ in 0..times(2, 10) {
        let writes = load.acknowledged();
        w.until("writes to flow", || {
            (load.acknowledged() > writes + 50).then_some(())
        });
        for n in w.names() {
            w.kill(n);
        }
        for n in w.names() {
            w.launch(n);
        }
        w.settle();
    }
    load.finish(&w).assert_consistent();
}

#[test]
fn cluster_recovers_after_all_server_addresses_change() {
    let mut w = World::servers(3).start();
    w.at(w.follower()).kv_put("color", "red");
    let ids = raft_ids(&w);
    for n in w.names() {
        w.stop(n);
    }
    for n in w.names() {
        w.move_to(n, n + 10);
    }
    for n in w.names() {
        w.launch(n);
    }
    w.settle();
    for n in w.names() {
        assert_eq!(w.at(n).kv_get("color", "").as_deref(), Some("red"));
    }
    assert_eq!(raft_ids(&w), ids, "a server's Raft id is not its address");
    w.until("the configuration to name the new addresses", || {
        let configuration = w.at(1).get("/v1/operator/raft/configuration").ok()?.json();
        let addresses: Vec<_> = configuration["Servers"]
            .as_array()?
            .iter()
            .filter_map(|server| server["Address"].as_str())
            .map(str::to_owned)
            .collect();
        w.names()
            .iter()
            .all(|n| addresses.contains(&format!("{}:8300", w.address(*n))))
            .then_some(())
    });
    w.at(1).kv_put("color", "blue");
}

#[test]
fn server_with_lost_disk_rejoins_as_learner_then_becomes_voter() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    let before = raft_ids(&w);
    let lost = w.follower();
    w.kill(lost);
    std::fs::remove_dir_all(w.data_dir(lost)).unwrap();
    w.at(w.leader()).kv_put("size", "large");
    w.restart(lost);
    assert_eq!(w.at(lost).kv_get("color", "").as_deref(), Some("red"));
    w.until("it to be a voter under a new id", || {
        let now = raft_ids(&w);
        (now.len() == 3
            && now[&format!("s{lost}")].1
            && now[&format!("s{lost}")].0 != before[&format!("s{lost}")].0)
            .then_some(())
    });
    // A committed write after the membership change proves that a quorum has persisted the change.
    w.at(w.leader()).kv_put("voters", "three");
    // The rejoined server counts towards quorum again, so the cluster survives the loss of another server.
    let other = w.names().into_iter().find(|n| *n != lost).unwrap();
    w.kill(other);
    w.settle();
    assert_eq!(w.at(lost).kv_get("size", "").as_deref(), Some("large"));
    w.at(lost).kv_put("size", "small");
}

/// Returns each server's Raft ID and voter status, keyed by node name.
fn raft_ids(w: &World) -> std::collections::BTreeMap<String, (String, bool)> {
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let servers = w.raft_servers(w.leader());
    servers
        .iter()
        .map(|s| (text(&s["Node"]), (text(&s["ID"]), s["Voter"] == true)))
        .collect()
}

//! Tests recovery from permanent loss of quorum: the surviving server keeps all its data, and new servers can then join
//! it.

use std::process::{Command, Output};

use serde_json::Value;
use weft_harness::{World, output_text, weft};

/// Runs `weft recover` on the files of server `n`.
fn recover(w: &World, n: usize, arguments: &[&str]) -> Output {
    Command::new(weft())
        .arg("recover")
        .arg(format!("-data-dir={}", w.data_dir(n).display()))
        .arg(format!("-config-dir={}", w.config_dir(n).display()))
        .args(arguments)
        .env_clear()
        .output()
        .unwrap()
}

fn report(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", output_text(output)))
}

#[track_caller]
fn refused(output: &Output, reason: &str) -> String {
    assert!(!output.status.success(), "{}", output_text(output));
    let printed = output_text(output);
    assert!(printed.contains(reason), "{printed}");
    printed
}

/// Returns the name and voter status of each Raft member, as reported by server `n`.
fn peers(w: &World, n: usize) -> Vec<(String, bool)> {
    let configuration = w.at(n).get("/v1/operator/raft/configuration?stale");
    let Ok(reply) = configuration else {
        return Vec::new();
    };
    if reply.status != 200 {
        return Vec::new();
    }
    let configuration = reply.json();
    let servers = configuration["Servers"].as_array().unwrap().iter();
    let mut peers: Vec<_> = servers
        .map(|s| (s["Node"].as_str().unwrap().to_owned(), s["Voter"] == true))
        .collect();
    peers.sort();
    peers
}

fn all_vote(w: &World, n: usize, names: &[&str]) {
    w.until(&format!("{names:?} to vote"), || {
        let found = peers(w, n);
        let voters: Vec<_> = found
            .iter()
            .filter(|(_, votes)| *votes)
            .map(|(name, _)| name.as_str())
            .collect();
        (voters == names && found.len() == names.len()).then_some(())
    });
}

fn index_of(w: &World, n: usize, key: &str) -> u64 {
    let path = format!("/v1/kv/{key}?consistent");
    w.until("a consistent read", || {
        w.at(n).get(&path).ok().filter(|reply| reply.status == 200)
    })
    .index()
}

#[test]
fn recovery_from_single_survivor_keeps_acknowledged_writes() {
    let mut w = World::servers(3)
        .with("-hcl=autopilot { server_stabilization_time = \"1s\" }")
        .start();
    for n in 0..50 {
        w.at(1 + n % 3).kv_put(&format!("k{n}"), n.to_string());
    }
    let before = index_of(&w, 1, "k49");
    let printed = refused(&recover(&w, 1, &[]), "recover.running");
    assert!(
        printed.contains("in use by another weft process"),
        "{printed}"
    );

    // With only one server down, recovery is refused because the other two still form a quorum.
    w.kill(1);
    refused(&recover(&w, 1, &["-yes"]), "recover.quorum_alive");
    w.restart(1);
    w.until("all of it on s1", || {
        w.at(1).kv_get("k49", "stale").filter(|value| value == "49")
    });

    for n in w.names() {
        w.kill(n);
    }
    for n in [2, 3] {
        std::fs::rename(w.data_dir(n), w.path(&format!("lost-s{n}"))).unwrap();
    }
    let dry = recover(&w, 1, &["-o", "json"]);
    assert!(dry.status.success(), "{}", output_text(&dry));
    let dry = report(&dry);
    assert_eq!(
        (&dry["node"], &dry["recovered"], &dry["holds"]["keys"]),
        (&"s1".into(), &false.into(), &50.into())
    );
    let states: Vec<_> = dry["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| m["state"].as_str().unwrap())
        .collect();
    assert_eq!(
        states.iter().filter(|state| **state == "silent").count(),
        2,
        "{dry}"
    );
    let again = report(&recover(&w, 1, &["-o", "json", "-dry-run"]));
    assert_eq!(again, dry, "a dry run changes nothing");
    let shown = output_text(&recover(&w, 1, &[]));
    for expected in ["50 keys", "Nothing was changed", "s2", "s3", "this server"] {
        assert!(shown.contains(expected), "{expected:?} is missing: {shown}");
    }

    let done = recover(&w, 1, &["-yes"]);
    assert!(done.status.success(), "{}", output_text(&done));
    assert!(
        output_text(&done).contains("Recovered: s1"),
        "{}",
        output_text(&done)
    );
    refused(&recover(&w, 1, &["-yes"]), "recover.alone");
    w.restart(1);
    for n in 0..50 {
        assert_eq!(w.at(1).kv_get(&format!("k{n}"), ""), Some(n.to_string()));
    }
    let after = index_of(&w, 1, "k49");
    assert!(
        after > before,
        "the index ran back from {before} to {after}"
    );
    w.at(1).kv_put("after", "the loss");
    assert_eq!(peers(&w, 1), [("s1".to_owned(), true)]);

    // Start two empty servers with the names of the lost servers.
    for n in [2, 3] {
        w.launch(n);
    }
    all_vote(&w, 1, &["s1", "s2", "s3"]);
    w.settle();
    assert_eq!(w.at(3).kv_get("k7", "").as_deref(), Some("7"));
    // The new servers are voters, so the cluster stays available without s1.
    w.kill(1);
    w.at(w.leader()).kv_put("more", "of it");
    w.restart(1);
    assert_eq!(w.at(1).kv_get("more", "").as_deref(), Some("of it"));
}

#[test]
fn lost_server_with_old_data_cannot_rejoin_recovered_cluster() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    for n in w.names() {
        w.kill(n);
    }
    assert!(recover(&w, 1, &["-yes"]).status.success());
    w.restart(1);
    w.at(1).kv_put("color", "blue");
    // A single lost server has no quorum on its own, and the recovered cluster rejects it.
    let (status, printed) = w.run_to_end(2);
    assert_eq!(status.code(), Some(70), "{printed}");
    assert!(printed.contains("recover.superseded"), "{printed}");
    // Both lost servers must exit too, although together they form a quorum of the old membership.
    w.launch(2);
    w.launch(3);
    for n in [2, 3] {
        assert_eq!(w.wait_exit(n).code(), Some(70));
        assert!(w.log(n).contains("recover.superseded"), "{}", w.log(n));
    }
    assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("blue"));
    assert_eq!(peers(&w, 1).len(), 1);
    // As the error message suggests, deleting the `raft` folder lets the server join as a new member.
    std::fs::remove_dir_all(w.data_dir(2).join("raft")).unwrap();
    w.restart(2);
    assert_eq!(w.at(2).kv_get("color", "").as_deref(), Some("blue"));
}

#[test]
fn mistaken_recovery_does_not_shut_down_working_quorum() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    for n in w.names() {
        w.kill(n);
    }
    assert!(recover(&w, 1, &["-yes"]).status.success());
    // The other servers were not actually lost. They form a quorum again, and s1 later restarts with a diverged
    // history.
    w.launch(2);
    w.launch(3);
    w.settle();
    w.at(2).kv_put("color", "blue");
    // Wait long enough for the two servers to count as an established quorum rather than as just restarted.
    std::thread::sleep(std::time::Duration::from_secs(15));
    w.launch(1);
    for n in [2, 3] {
        w.until("the recovery to be heard of", || {
            let log = w.log(n);
            let printed = log.contains("recover.superseded") && log.contains("working quorum");
            printed.then_some(())
        });
    }
    w.at(2).kv_put("color", "green");
    assert_eq!(w.at(3).kv_get("color", "").as_deref(), Some("green"));
    w.until("s1 to go on by itself", || {
        w.at(1).kv_get("color", "").filter(|value| value == "red")
    });
}

#[test]
fn recovery_requires_survivor_with_newest_log() {
    let mut w = World::servers(5).start();
    w.at(1).kv_put("color", "red");
    w.until("it on all servers", || {
        let all = w
            .names()
            .into_iter()
            .all(|n| w.at(n).kv_get("color", "stale").is_some());
        all.then_some(())
    });
    let leader = w.leader();
    let behind = w.names().into_iter().find(|n| *n != leader).unwrap();
    w.kill(behind);
    w.at(leader).kv_put("color", "blue");
    for n in w.running() {
        w.kill(n);
    }
    let file = |n: usize| w.path(&format!("s{n}.json"));
    for n in [leader, behind] {
        std::fs::write(file(n), recover(&w, n, &["-o", "json"]).stdout).unwrap();
    }
    let compare = |n: usize| format!("-compare={}", file(n).display());
    let printed = refused(
        &recover(&w, behind, &[&compare(leader), "-yes"]),
        "recover.not_newest",
    );
    assert!(printed.contains(&format!("s{leader}")), "{printed}");
    let done = recover(&w, leader, &[&compare(behind), "-yes"]);
    assert!(done.status.success(), "{}", output_text(&done));
    w.restart(leader);
    assert_eq!(w.at(leader).kv_get("color", "").as_deref(), Some("blue"));
}

#[test]
fn consul_peers_json_triggers_recovery() {
    let mut w = World::servers(3).start();
    w.at(1).kv_put("color", "red");
    let servers = w.raft_servers(1);
    let entry = |n: usize| {
        let server = servers
            .iter()
            .find(|s| s["Node"] == format!("s{n}"))
            .unwrap();
        serde_json::json!({"id": server["ID"], "address": server["Address"], "non_voter": false})
    };
    let list = serde_json::json!([entry(1), entry(2)]).to_string();
    let before = index_of(&w, 1, "color");
    for n in w.names() {
        w.kill(n);
    }
    let folders: Vec<_> = (1..=2).map(|n| w.data_dir(n).join("raft")).collect();
    let file = |n: usize| folders[n - 1].join("peers.json");
    std::fs::write(file(1), "[\"10.9.9.9:8300\"]").unwrap();
    let (status, printed) = w.run_to_end(1);
    assert!(
        !status.success() && printed.contains("recover.peers_file"),
        "{printed}"
    );
    assert!(file(1).exists(), "a file that is refused stays");

    std::fs::write(file(1), &list).unwrap();
    w.launch(1);
    w.until("s1 to take it up", || (!file(1).exists()).then_some(()));
    w.kill(1);
    // Recreate the file on s1, as if power had failed before it was deleted. This must count as the same recovery as on
    // s2.
    for n in [1, 2] {
        std::fs::write(file(n), &list).unwrap();
        w.launch(n);
    }
    all_vote(&w, 1, &["s1", "s2"]);
    w.settle();
    assert_eq!(w.at(2).kv_get("color", "").as_deref(), Some("red"));
    assert!(index_of(&w, 1, "color") > before);
    assert!(
        !file(1).exists() && !file(2).exists(),
        "it is taken up once"
    );
    w.at(2).kv_put("color", "blue");
    assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("blue"));
    // Each recovery bumps all indexes, so equal indexes show that both servers applied the same number of recoveries.
    let changed = |n: usize| {
        let rows = w.at(n).get("/v1/kv/color?stale").unwrap().ok().json();
        rows[0]["ModifyIndex"].as_u64().unwrap()
    };
    assert_eq!(changed(1), changed(2));
}

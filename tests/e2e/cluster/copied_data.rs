//! Tests that an agent with a data directory copied from another machine refuses to start and reports the reason.

use std::path::Path;
use std::process::Command;

use weft_harness::World;
use weft_harness::load::Load;

fn copy(from: &Path, to: &Path) {
    let done = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(done.unwrap().success());
}

/// Starts node `n` at a different address with a copy of node `of`'s data, and asserts that it exits with an error.
#[track_caller]
fn refused(w: &mut World, of: usize, n: usize) {
    let to = w.path(&format!("copy-{n}"));
    copy(&w.data_dir(of), &to);
    w.keep_data_in(n, &to);
    let (status, printed) = w.run_to_end(n);
    assert_eq!(status.code(), Some(78), "{printed}");
    for expected in [
        &w.address(of),
        &w.address(n),
        "is a copy",
        "remove this data_dir",
        "node_name",
    ] {
        assert!(
            printed.contains(expected),
            "{expected:?} is missing: {printed}"
        );
    }
}

#[test]
fn copied_server_fails_to_start_without_disrupting_cluster() {
    let mut w = World::plain(3).start();
    let load = Load::start(&w, 2);
    let writes = load.acknowledged();
    w.until("writes to flow", || {
        (load.acknowledged() > writes + 20).then_some(())
    });
    for of in [w.follower(), w.leader()] {
        let n = 3 + of;
        w.add(n);
        refused(&mut w, of, n);
        let writes = load.acknowledged();
        w.until("writes to go on", || {
            (load.acknowledged() > writes + 20).then_some(())
        });
        assert_eq!(w.raft_servers(of).len(), 3, "the copy counts for nothing");
    }
    load.finish(&w).assert_consistent();
}

#[test]
fn moved_server_replaces_dead_original_and_blocks_its_restart() {
    let mut w = World::plain(3).start();
    w.at(1).kv_put("color", "red");
    let of = w.follower();
    w.kill(of);
    w.add(7);
    let to = w.path("moved");
    copy(&w.data_dir(of), &to);
    w.keep_data_in(7, &to);
    w.restart(7);
    assert_eq!(w.at(7).kv_get("color", "").as_deref(), Some("red"));
    w.until("its new address in the membership", || {
        let reply = w.at(7).get("/v1/operator/raft/configuration").ok()?;
        let there = format!("{}:8300", w.address(7));
        let servers = reply.json()["Servers"].clone();
        let servers = servers.as_array()?;
        let is_there = servers.iter().any(|one| one["Address"] == there.as_str());
        (is_there && servers.len() == 3).then_some(())
    });
    // The original server is now treated as the copy.
    let (status, printed) = w.run_to_end(of);
    assert_eq!(status.code(), Some(78), "{printed}");
    assert!(printed.contains(&w.address(7)), "{printed}");
    assert_eq!(w.at(7).kv_get("color", "").as_deref(), Some("red"));
}

#[test]
fn copied_client_agent_fails_to_start() {
    let mut w = World::plain(1).clients(1).start();
    let service = r#"{"Name": "web", "Port": 80}"#;
    w.at(11)
        .put("/v1/agent/service/register", service)
        .unwrap()
        .ok();
    w.add_client(12);
    refused(&mut w, 11, 12);
    w.wait_passing(11);
    let services = w.at(11).get("/v1/catalog/service/web").unwrap().ok().json();
    assert_eq!(services.as_array().unwrap().len(), 1, "{services}");
    assert_eq!(services[0]["Address"], w.address(11).as_str());
}

#[test]
fn one_copy_exits_when_both_copies_start_concurrently() {
    let mut w = World::plain(3).start();
    w.at(1).kv_put("color", "red");
    let of = w.follower();
    w.kill(of);
    w.add(7);
    let to = w.path("twin");
    copy(&w.data_dir(of), &to);
    w.keep_data_in(7, &to);
    w.launch(of);
    w.launch(7);
    let begun = w.now();
    let (ended, code) = loop {
        let ended = [of, 7].into_iter().find_map(|n| Some((n, w.ended(n)?)));
        if let Some((n, status)) = ended {
            break (n, status.code());
        }
        assert!(w.now() - begun < weft_harness::TIME_LIMIT, "both stay");
        std::thread::sleep(std::time::Duration::from_millis(50));
    };
    // The exit code depends on whether the conflict is detected during startup or later, when the two copies meet.
    assert!([Some(78), Some(70)].contains(&code), "{code:?}");
    assert!(w.log(ended).contains("is a copy"), "{}", w.log(ended));
    let stays = if ended == of { 7 } else { of };
    w.settle();
    assert_eq!(w.at(stays).kv_get("color", "").as_deref(), Some("red"));
    w.until("three voters", || {
        (w.raft_servers(stays).len() == 3).then_some(())
    });
}

//! Tests saving a snapshot and restoring it into the same cluster, an older cluster and a younger cluster.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use weft_harness::{Api, World, acl, output_text, times};

#[test]
fn restore_reverts_to_saved_state() {
    let mut w = World::servers(3).clients(1).start();
    let at = w.at(1);
    at.kv_put("color", "red");
    at.put("/v1/kv/flagged?flags=42", "x").unwrap().ok();
    let body = r#"{"Node":"web1","Address":"10.0.0.9","Service":{"Service":"web","Port":80},"Check":{"Name":"alive","Status":"passing"}}"#;
    at.put("/v1/catalog/register", body).unwrap().ok();
    let session = at
        .put(
            "/v1/session/create",
            r#"{"Name":"holder","LockDelay":"0s"}"#,
        )
        .unwrap()
        .ok()
        .json()["ID"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(
        at.put(&format!("/v1/kv/lock?acquire={session}"), "mine")
            .unwrap()
            .ok()
            .text(),
        "true"
    );

    let file = w.path("backup.snap");
    save(&w, 11, &file);
    at.kv_put("color", "blue");
    at.kv_put("later", "yes");
    at.delete("/v1/kv/flagged").unwrap().ok();
    at.put("/v1/catalog/deregister", r#"{"Node":"web1"}"#)
        .unwrap()
        .ok();
    at.put(&format!("/v1/session/destroy/{session}"), "")
        .unwrap()
        .ok();
    let before = at.get("/v1/kv/color").unwrap().index();

    let watchers: Vec<_> = w
        .names()
        .into_iter()
        .map(|n| Watcher::start(w.at(n), "/v1/kv/color"))
        .collect();
    restore(&w, 11, &file);
    for n in w.names() {
        let at = w.at(n);
        assert_eq!(at.kv_get("color", "").as_deref(), Some("red"), "s{n}");
        assert_eq!(at.kv_get("later", ""), None, "s{n}");
        assert_eq!(
            at.get("/v1/kv/flagged").unwrap().ok().json()[0]["Flags"],
            42
        );
        assert_eq!(
            at.get("/v1/kv/lock").unwrap().ok().json()[0]["Session"],
            session.as_str()
        );
        let web = at
            .get("/v1/health/service/web?passing")
            .unwrap()
            .ok()
            .json();
        assert_eq!(web[0]["Node"]["Node"], "web1", "{web}");
        assert!(
            at.get("/v1/kv/color").unwrap().index() > before,
            "the index never runs back"
        );
    }
    for watcher in watchers {
        watcher.wait_for(&w, "red");
    }
    // The restored state must survive a crash of all nodes.
    for n in w.names() {
        w.kill(n);
    }
    for n in w.names() {
        w.launch(n);
    }
    w.settle();
    assert_eq!(w.at(2).kv_get("color", "").as_deref(), Some("red"));
    assert_eq!(w.at(2).kv_get("later", ""), None);
    w.at(3).kv_put("later", "now");
}

#[test]
fn indexes_increase_when_restoring_snapshot_from_other_cluster() {
    let old = World::servers(1).start();
    let young = World::servers(3).start();
    for n in 0..300 {
        old.at(1).kv_put(&format!("filler/{n}"), "x");
    }
    old.at(1).kv_put("color", "old");
    young.at(1).kv_put("color", "young");
    // The watchers send no token, so allow anonymous reads of this key in both clusters.
    for at in [old.at(1), young.at(1)] {
        let policy = acl::policy(&at, r#"key "color" { policy = "read" }"#);
        let anonymous = serde_json::json!({"Policies": [{"Name": policy}]});
        let path = "/v1/acl/token/00000000-0000-0000-0000-000000000002";
        at.put(path, anonymous.to_string()).unwrap().ok();
    }
    let of_old = old.path("old.snap");
    let of_young = young.path("young.snap");
    save(&old, 1, &of_old);
    save(&young, 1, &of_young);

    // A snapshot also restores the ACL tokens of its source cluster.
    let old_token = old.token().to_owned();
    let young_token = young.token().to_owned();
    for (world, file, token, expected) in [
        (&young, &of_old, &old_token, "old"),
        (&old, &of_young, &young_token, "young"),
    ] {
        let before = world.at(1).get("/v1/kv/color").unwrap().index();
        let watcher = Watcher::start(world.at(1).with_token(""), "/v1/kv/color");
        restore(world, 1, file);
        let at = |n| world.at(n).with_token(token);
        assert_eq!(at(1).kv_get("color", "").as_deref(), Some(expected));
        assert!(at(1).get("/v1/kv/color").unwrap().index() > before);
        watcher.wait_for(world, expected);
        at(1).kv_put("color", "afterwards");
        for n in world.names() {
            assert_eq!(at(n).kv_get("color", "").as_deref(), Some("afterwards"));
        }
    }
    let young = young.with_token(&old_token);
    // The young cluster keeps its three servers, because a snapshot restores state but not Raft membership.
    let servers = young.raft_servers(1);
    assert_eq!(servers.len(), 3, "{servers:?}");
}

#[test]
fn corrupt_snapshot_is_rejected_and_state_is_unchanged() {
    let w = World::servers(1).start();
    for n in 0..50 {
        w.at(1)
            .kv_put(&format!("filler/{n}"), "some value of some length");
    }
    w.at(1).kv_put("color", "saved");
    let file = w.path("backup.snap");
    save(&w, 1, &file);
    w.at(1).kv_put("color", "current");
    let index = w.at(1).get("/v1/kv/?recurse").unwrap().index();
    let good = std::fs::read(&file).unwrap();
    let mut damaged: Vec<(String, Vec<u8>)> = vec![
        ("nothing".into(), Vec::new()),
        ("no archive".into(), b"this is no archive".to_vec()),
        ("half of it".into(), good[..good.len() / 2].to_vec()),
        (
            "the last byte is missing".into(),
            good[..good.len() - 1].to_vec(),
        ),
    ];
    for eighth in 1..8 {
        let mut bytes = good.clone();
        let at = bytes.len() * eighth / 8;
        // Flip four bytes, because a single bit flip may be harmless: within tar's zero padding, a different gzip
        // back-reference distance yields the same bytes.
        for byte in &mut bytes[at..at + 4] {
            *byte ^= 0xff;
        }
        damaged.push((
            format!("four bytes at {at} of {} are turned over", bytes.len()),
            bytes,
        ));
    }
    for (what, bytes) in damaged {
        let answer = w.at(1).put("/v1/snapshot", &bytes).unwrap();
        assert!(
            answer.status >= 400,
            "{what}: {} {}",
            answer.status,
            answer.text()
        );
        assert!(!answer.text().is_empty(), "{what}: a reason");
        assert_eq!(
            w.at(1).kv_get("color", "").as_deref(),
            Some("current"),
            "{what}"
        );
        assert_eq!(
            w.at(1).get("/v1/kv/?recurse").unwrap().index(),
            index,
            "{what}: state is untouched"
        );
        let bad = w.path("bad.snap");
        std::fs::write(&bad, &bytes).unwrap();
        let refused = w.cli(1, &["snapshot", "restore", bad.to_str().unwrap()]);
        assert!(
            !refused.status.success(),
            "{what}: {}",
            output_text(&refused)
        );
    }
    restore(&w, 1, &file);
    assert_eq!(w.at(1).kv_get("color", "").as_deref(), Some("saved"));
}

#[test]
fn restore_reports_correct_outcome_when_leader_crashes() {
    let mut w = World::servers(3).start();
    // Write enough data that the restore takes about twenty Raft log entries.
    for n in 0..24 {
        w.at(1).kv_put(&format!("filler/{n}"), vec![b'x'; 400_000]);
    }
    w.at(1).kv_put("color", "saved");
    let file = w.path("backup.snap");
    save(&w, 1, &file);
    let archive = std::fs::read(&file).unwrap();
    let begun = w.now();
    w.at(w.follower())
        .put("/v1/snapshot", &archive)
        .unwrap()
        .ok();
    let usual = w.now() - begun;
    for round in 0..times(2, 20) {
        let leader = w.leader();
        let follower = w.follower();
        w.at(follower).kv_put("color", "current");
        let at = w.at(follower);
        let archive = archive.clone();
        let restoring = std::thread::spawn(move || at.put("/v1/snapshot", &archive).unwrap());
        // Kill the leader near the end of the restore, when the last step may be committed but not yet acknowledged.
        std::thread::sleep(usual * (17 + round * 2 % 5) / 20);
        w.kill(leader);
        let answer = restoring.join().unwrap();
        w.settle();
        let color = w.at(follower).kv_get("color", "consistent");
        let reason = answer.header("x-weft-reason").unwrap_or_default();
        println!("round {round}: {} {reason}, then {color:?}", answer.status);
        match (answer.status, reason) {
            (200, _) => assert_eq!(color.as_deref(), Some("saved")),
            (_, "raft.outcome_unknown") => {}
            _ => assert_eq!(color.as_deref(), Some("current"), "{}", answer.text()),
        }
        w.restart(leader);
    }
}

#[test]
fn snapshot_inspect_counts_records_by_kind_and_key_prefix() {
    let w = World::servers(1).start();
    for n in 0..20 {
        w.at(1).kv_put(&format!("app/web/{n}"), "x".repeat(1000));
        w.at(1).kv_put(&format!("app/db/{n}"), "y");
    }
    w.at(1).kv_put("top", "z");
    let file = w.path("counted.snap");
    save(&w, 1, &file);
    let path = file.to_str().unwrap();
    let inspect = |more: &[&str]| {
        let arguments = [&["snapshot", "inspect", "-o", "json"], more, &[path]].concat();
        let output = w.cli(1, &arguments);
        assert!(output.status.success(), "{}", output_text(&output));
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    let counts = |report: &serde_json::Value, list: &str| -> Vec<(String, u64)> {
        let all = report[list].as_array().unwrap().iter();
        all.map(|one| {
            (
                one["Name"].as_str().unwrap().to_owned(),
                one["Count"].as_u64().unwrap(),
            )
        })
        .collect()
    };
    let plain = inspect(&[]);
    assert!(
        counts(&plain, "Stats").contains(&("KVS".to_owned(), 41)),
        "{plain}"
    );
    assert!(
        counts(&plain, "Stats").contains(&("Node".to_owned(), 1)),
        "{plain}"
    );
    assert!(plain["StatsKV"].is_null());
    let named = |all: &[(&str, u64)]| -> Vec<(String, u64)> {
        all.iter()
            .map(|(name, count)| ((*name).to_owned(), *count))
            .collect()
    };
    // Key prefixes are sorted by size, largest first.
    let keys = |more: &[&str]| counts(&inspect(&[&["-kvdetails"], more].concat()), "StatsKV");
    assert_eq!(
        keys(&[]),
        named(&[("app/web", 20), ("app/db", 20), ("top", 1)])
    );
    assert_eq!(keys(&["-kvdepth=1"]), named(&[("app", 40), ("top", 1)]));
    assert_eq!(keys(&["-kvfilter=app/d"]), named(&[("app/db", 20)]));
    let alone = w.cli(1, &["snapshot", "inspect", "-kvdepth=1", path]);
    assert_eq!(alone.status.code(), Some(2), "{}", output_text(&alone));
}

#[test]
fn snapshot_save_verifies_archives_and_keeps_only_newest() {
    let w = World::servers(1).start();
    w.at(1).kv_put("color", "red");
    let folder = w.path("backups");
    std::fs::create_dir(&folder).unwrap();
    let mine = folder.join("mine.snap");
    save(&w, 1, &mine);
    let folder_text = folder.to_str().unwrap();
    let names = || {
        let mut names: Vec<_> = std::fs::read_dir(&folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .filter(|path| *path != mine)
            .collect();
        names.sort();
        names
    };
    let mut seen = Vec::new();
    for _ in 0..3 {
        let saved = w.cli(1, &["snapshot", "save", "-verify", "-keep=2", folder_text]);
        assert!(saved.status.success(), "{}", output_text(&saved));
        seen.push(names().pop().unwrap());
    }
    assert_eq!(names(), seen[1..], "the two youngest stay");
    assert!(mine.exists(), "what somebody else has named is left alone");

    let restored = w.cli(
        1,
        &[
            "snapshot",
            "verify",
            "-o",
            "json",
            seen[2].to_str().unwrap(),
        ],
    );
    let restored: serde_json::Value = serde_json::from_slice(&restored.stdout).unwrap();
    assert_eq!(restored["restored"]["keys"], 1, "{restored}");

    let refused = w.cli(1, &["snapshot", "save", "-keep=2", mine.to_str().unwrap()]);
    assert!(
        output_text(&refused).contains("is not one"),
        "{}",
        output_text(&refused)
    );
}

#[test]
fn snapshot_commands_use_stdio_without_writable_temp_dir() {
    let w = World::servers(1).start();
    let run = |verb: &str, input: &[u8]| {
        std::fs::write(w.path("input"), input).unwrap();
        let mut command = w.cli_command(1, w.token(), &["snapshot", verb, "-"]);
        command.stdin(std::fs::File::open(w.path("input")).unwrap());
        command.env("TMPDIR", w.path("missing")).output().unwrap()
    };
    w.at(1).kv_put("color", "red");
    let saved = run("save", b"");
    assert!(String::from_utf8_lossy(&saved.stderr).contains("Saved and verified"));
    assert!(saved.status.success() && !w.path("-").exists());
    w.at(1).kv_put("color", "blue");
    for verb in ["inspect", "verify", "restore"] {
        for length in [0, 100] {
            let torn = run(verb, &saved.stdout[..length]);
            assert!(!torn.status.success() && output_text(&torn).contains("standard input"));
        }
        let whole = run(verb, &saved.stdout);
        assert!(whole.status.success(), "{}", output_text(&whole));
    }
    assert_eq!(w.cli(1, &["kv", "get", "color"]).stdout, b"red\n");

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut unread = w.cli_command(1, w.token(), &["snapshot", "save", "-"]);
    assert!(!unread.stdout(writer).output().unwrap().status.success());
}

fn save(w: &World, n: usize, file: &Path) {
    let saved = w.cli(n, &["snapshot", "save", file.to_str().unwrap()]);
    assert!(saved.status.success(), "{}", output_text(&saved));
    let inspected = w.cli(n, &["snapshot", "inspect", file.to_str().unwrap()]);
    assert!(inspected.status.success(), "{}", output_text(&inspected));
}

fn restore(w: &World, n: usize, file: &Path) {
    // Pass `-without-keys`, because the archive may come from a cluster with a different recovery key.
    let restored = w.cli(
        n,
        &[
            "snapshot",
            "restore",
            "-without-keys",
            file.to_str().unwrap(),
        ],
    );
    assert!(restored.status.success(), "{}", output_text(&restored));
}

/// Watches a key with blocking queries, like a Consul client.
struct Watcher {
    stop: Arc<AtomicBool>,
    seen: Arc<std::sync::Mutex<Vec<(u64, String)>>>,
    thread: JoinHandle<()>,
}

impl Watcher {
    /// Starts the watcher. Returns after the initial read, when the watcher is about to block for changes.
    fn start(api: Api, path: &'static str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::new(std::sync::Mutex::new(Vec::new()));
        let first = api.get(&format!("{path}?raw")).unwrap().ok();
        let mut index = first.index();
        let thread = std::thread::spawn({
            let stop = stop.clone();
            let seen = seen.clone();
            move || {
                while !stop.load(Ordering::SeqCst) {
                    let Ok(reply) = api.get(&format!("{path}?raw&index={index}&wait=5s")) else {
                        continue;
                    };
                    if reply.status == 200 {
                        assert!(
                            reply.index() >= index,
                            "the index ran back from {index} to {}",
                            reply.index()
                        );
                        index = reply.index();
                        seen.lock().unwrap().push((index, reply.text()));
                    }
                }
            }
        });
        Self { stop, seen, thread }
    }

    /// Waits until the watcher has observed `value`.
    fn wait_for(self, w: &World, value: &str) {
        w.until(&format!("the watcher to see {value:?}"), || {
            self.seen
                .lock()
                .unwrap()
                .iter()
                .any(|(_, text)| text == value)
                .then_some(())
        });
        self.stop.store(true, Ordering::SeqCst);
        self.thread.join().expect("no index ran back");
    }
}

#[test]
fn small_writes_to_large_state_do_not_trigger_snapshot() {
    let w = World::servers(1)
        .with("-hcl=raft_snapshot_threshold = 50")
        .with(r#"-hcl=raft_snapshot_interval = "1h""#)
        .start();
    let at = w.at(1);
    let snapshot_bytes = || -> f64 {
        let metrics = at.get("/v1/agent/metrics?format=prometheus").unwrap().ok();
        let text = metrics.text();
        let mut lines = text.lines();
        let size = lines.find_map(|line| line.strip_prefix("weft_raft_snapshot_size_bytes "));
        size.unwrap().parse().unwrap()
    };
    let put_small = |prefix: &str| (0..60).for_each(|n| at.kv_put(&format!("{prefix}/{n}"), "x"));

    at.kv_put("large/1", "x".repeat(400_000));
    put_small("before");
    let first = w.until("a snapshot with the large value", || {
        Some(snapshot_bytes()).filter(|size| *size > 400_000.0)
    });

    put_small("after");
    // The server checks five times per second whether a snapshot is due.
    std::thread::sleep(std::time::Duration::from_secs(1));
    assert_eq!(snapshot_bytes(), first);

    at.kv_put("large/2", "x".repeat(300_000));
    w.until("a snapshot after enough bytes in entries", || {
        (snapshot_bytes() > 700_000.0).then_some(())
    });
}

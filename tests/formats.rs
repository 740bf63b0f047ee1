//! Data of every released format opens whole: `tests/data/v*/`, each made by its release with `tests/data/make.sh`.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::support::{World, said};

/// Fields that follow the address of the agent, its own re-registration, the time at which it renews something, or the
/// stored form of a config entry.
const VOLATILE: [&str; 7] = [
    "Address",
    "ServiceAddress",
    "TaggedAddresses",
    "ServiceTaggedAddresses",
    "CreateIndex",
    "ModifyIndex",
    "Hash",
];

fn formats() -> Vec<PathBuf> {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
    let mut found: Vec<_> = std::fs::read_dir(data)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .collect();
    found.sort();
    assert!(!found.is_empty(), "the first format is version 1");
    found
}

/// What the release answered: a path and a body a line.
fn answers(file: &Path) -> Vec<(String, Value)> {
    let lines = std::fs::read_to_string(file).unwrap();
    lines
        .lines()
        .map(|line| {
            let (path, body) = line.split_once(' ').unwrap();
            (path.to_owned(), serde_json::from_str(body).unwrap())
        })
        .collect()
}

/// Whether `now` has all that `before` had. Later versions may add fields.
fn holds(before: &Value, now: &Value) -> bool {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => before.iter().all(|(name, value)| {
            VOLATILE.contains(&name.as_str()) || now.get(name).is_some_and(|now| holds(value, now))
        }),
        (Value::Array(before), Value::Array(now)) => {
            before.len() == now.len() && before.iter().zip(now).all(|(a, b)| holds(a, b))
        }
        _ => before == now,
    }
}

#[track_caller]
fn compare(w: &World, expected: &[(String, Value)]) {
    for (path, before) in expected {
        let mut now = Value::Null;
        w.until(&format!("{path} to answer {before}"), || {
            now = w.at(1).get(path).ok()?.ok().json();
            holds(before, &now).then_some(())
        });
    }
}

#[test]
fn data_directories_open_whole() {
    for format in formats() {
        for store in ["wal", "sled"] {
            let mut w =
                World::servers(1).with(format!("-hcl=raft_logstore {{ backend = \"{store}\" }}"));
            let dir = w.path(store);
            std::fs::create_dir(&dir).unwrap();
            let archive = format.join(format!("{store}.tar.gz"));
            let unpacked = Command::new("tar")
                .arg("-xzf")
                .arg(&archive)
                .arg("-C")
                .arg(&dir)
                .status();
            assert!(unpacked.unwrap().success(), "{}", archive.display());
            w.keep_data_in(1, &dir);
            let w = w.start();
            compare(&w, &answers(&format.join(format!("{store}.answers"))));
        }
    }
}

#[test]
fn snapshots_restore_whole() {
    for format in formats() {
        let w = World::servers(1).start();
        let archive = format.join("snapshot.tgz");
        let restored = w.cli(1, &["snapshot", "restore", archive.to_str().unwrap()]);
        assert!(restored.status.success(), "{}", said(&restored));
        // The agent's own services came from its data directory, and a cluster keeps the CA that it has.
        let elsewhere = ["/v1/agent/", "/service/web", "/v1/connect/"];
        let replicated: Vec<_> = answers(&format.join("wal.answers"))
            .into_iter()
            .filter(|(path, _)| !elsewhere.iter().any(|part| path.contains(part)))
            .collect();
        assert!(replicated.len() >= 10, "{}", archive.display());
        compare(&w, &replicated);
    }
}

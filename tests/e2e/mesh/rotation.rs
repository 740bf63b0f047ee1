//! Tests that leaf renewal and root rotation do not disrupt mesh traffic.
//!
//! Leaves are valid for 6 s (`UnsafeShortTTL`) and the root is rotated repeatedly. Meanwhile, connections are opened
//! continuously by an application through its proxy, and by a TLS client that records the certificate of the
//! destination proxy.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use weft_harness::mesh::{Application, ask, intend, proxy, register};
use weft_harness::peer::{Leaf, Peer};
use weft_harness::{World, times};

const LEAF_TTL: Duration = Duration::from_secs(6);

fn roots(w: &World) -> Value {
    let answer = w.at(1).get("/v1/connect/ca/roots").unwrap();
    answer.ok().json()
}

#[test]
fn connections_succeed_during_leaf_and_root_rotation() {
    let w = World::servers(1).clients(2).start();
    let settings = json!({"Provider": "consul", "Config": {
        "LeafCertTTL": "6s", "IntermediateCertTTL": "1h", "RootCertTTL": "1h", "UnsafeShortTTL": true,
    }});
    w.until("the CA", || {
        let answer = w
            .at(1)
            .put("/v1/connect/ca/configuration", settings.to_string());
        (answer.ok()?.status == 200).then_some(())
    });
    // Retire the first root explicitly. It was created with a leaf TTL of three days and would be kept that long,
    // although it has signed no leaves.
    let first = roots(&w)["ActiveRootID"].as_str().unwrap().to_owned();
    w.at(1).put("/v1/operator/ca/rotate", "").unwrap().ok();
    let retire = format!("/v1/operator/ca/retire/{first}");
    w.at(1).put(&retire, "").unwrap().ok();
    let web = w.at(11);
    let db = w.at(12);
    intend(&web, "web", "db", "allow");
    let as_web = web.as_service("web");
    let application = Application::start("db", &format!("{}:5432", w.address(12)));
    let caller = Application::start("web", &format!("{}:8080", w.address(11)));
    let upstream = format!("{}:9191", w.address(11));
    let there = proxy("db", 21_000, application.address(), &[]);
    register(&db, application.address(), &there);
    let here = proxy("web", 21_000, caller.address(), &[("db", &upstream)]);
    register(&web, caller.address(), &here);
    let there = format!("{}:21000", w.address(12));
    w.until("the first call through the mesh", || ask(&upstream).ok());

    let lifetimes = times(15, 100);
    let mut serials = BTreeSet::new();
    let mut active = BTreeSet::new();
    let mut calls = 0_u32;
    let mut rotations = 0_u32;
    let begun = w.now();
    let mut peer = Peer::knowing(&as_web, "db");
    let mut learned = begun;
    while w.now() < begun + LEAF_TTL * lifetimes {
        let lifetime_number = (w.now() - begun).as_secs() / LEAF_TTL.as_secs();
        // Rotate the root every three leaf lifetimes, by which time the previous root has been retired.
        if lifetime_number >= u64::from(rotations + 1) * 3 {
            let answer = w.at(1).put("/v1/operator/ca/rotate", "").unwrap().ok();
            active.insert(answer.json()["ActiveRootID"].to_string());
            rotations += 1;
        }
        // Refresh the client's roots only once per leaf lifetime, to verify that a peer with stale roots keeps working.
        if w.now() >= learned + LEAF_TTL {
            peer = Peer::knowing(&as_web, "db");
            learned = w.now();
        }
        ask(&upstream)
            .unwrap_or_else(|why| panic!("call {calls} in lifetime {lifetime_number}: {why}"));
        let serial = peer
            .ask(&there, &Leaf::of(&as_web, "web"))
            .unwrap_or_else(|why| panic!("handshake {calls} in lifetime {lifetime_number}: {why}"));
        serials.insert(serial);
        calls += 1;
        std::thread::sleep(Duration::from_millis(20));
    }
    println!(
        "{calls} calls through the mesh and as many handshakes, {} leaves seen on the wire, {rotations} roots",
        serials.len()
    );
    assert!(
        serials.len() as u32 >= lifetimes,
        "{} leaves",
        serials.len()
    );
    assert_eq!(active.len() as u32, rotations);
    let trusted = roots(&w)["Roots"].as_array().unwrap().len();
    assert!(trusted <= 3, "{trusted} roots: old ones retire");
    for agent in [&web, &db] {
        let metrics = agent
            .get("/v1/agent/metrics?format=prometheus")
            .unwrap()
            .ok();
        let refused: Vec<String> = metrics
            .text()
            .lines()
            .filter(|line| line.starts_with("weft_proxy_handshakes_refused_total{"))
            .map(str::to_owned)
            .collect();
        assert!(refused.is_empty(), "{refused:#?}");
    }
}

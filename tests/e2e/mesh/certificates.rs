//! Tests mesh certificates: a shared root on all servers, leaf certificates on every agent, and rotation without
//! disruption.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};
use weft_harness::{Api, World, output_text, times};
use weft_identity::ca::{TrustDomain, verify_client_chain};
use weft_proto::clock::{Clock as _, SystemClock};

fn roots(at: &Api) -> Value {
    at.get("/v1/agent/connect/ca/roots").unwrap().ok().json()
}

fn leaf(at: &Api, service: &str) -> Value {
    let path = format!("/v1/agent/connect/ca/leaf/{service}");
    at.get(&path).unwrap().ok().json()
}

/// Verifies a leaf certificate against `roots`. Returns its SPIFFE ID and serial number.
fn verify_leaf(leaf: &Value, roots: &Value) -> Result<String, String> {
    let domain = TrustDomain::parse(roots["TrustDomain"].as_str().unwrap()).unwrap();
    let pems: Vec<&str> = roots["Roots"]
        .as_array()
        .unwrap()
        .iter()
        .map(|root| root["RootCert"].as_str().unwrap())
        .collect();
    let chain = leaf["CertPEM"].as_str().unwrap();
    let peer = verify_client_chain(&domain, &pems, chain, SystemClock::new().wall());
    peer.map(|peer| format!("{} {}", peer.id, peer.serial))
        .map_err(|why| why.to_string())
}

/// Waits until the agent returns at least one CA root, and returns the roots.
fn ready(w: &World, at: &Api) -> Value {
    w.until("a root of the mesh", || {
        let answer = at.get("/v1/agent/connect/ca/roots").ok()?;
        let roots = (answer.status == 200).then(|| answer.json())?;
        (!roots["Roots"].as_array()?.is_empty()).then_some(roots)
    })
}

#[test]
fn leaf_verifies_against_roots_and_survives_outage_and_restart() {
    let mut w = World::servers(3).clients(1).start();
    let agent = w.at(11);
    let known = ready(&w, &agent);
    let web = agent.as_service("web");
    let first = leaf(&web, "web");
    let identity = verify_leaf(&first, &known).unwrap();
    let uri = first["ServiceURI"].as_str().unwrap();
    assert_eq!(
        identity,
        format!("{uri} {}", first["SerialNumber"].as_str().unwrap())
    );
    assert!(uri.ends_with("/ns/default/dc/dc1/svc/web"), "{uri}");
    // Requests for the same service on the same agent share one leaf. Other services and other agents get separate
    // leaves.
    assert_eq!(leaf(&web, "web")["SerialNumber"], first["SerialNumber"]);
    assert_ne!(leaf(&agent, "db")["SerialNumber"], first["SerialNumber"]);
    assert_ne!(leaf(&w.at(1), "web")["SerialNumber"], first["SerialNumber"]);
    for n in [1, 2, 3] {
        let there = roots(&w.at(n));
        assert_eq!(there["ActiveRootID"], known["ActiveRootID"], "s{n}");
    }
    let refused = agent.get("/v1/agent/connect/ca/leaf/a%20b").unwrap();
    assert_eq!(refused.status, 400);
    assert_eq!(
        refused.header("x-weft-reason"),
        Some("identity.spiffe.segment")
    );

    // Save a snapshot and kill all servers. The agent must keep serving the same leaf, even after it restarts.
    let saved = w.path("state.snap");
    let output = w.cli(1, &["snapshot", "save", saved.to_str().unwrap()]);
    assert!(output.status.success(), "{}", output_text(&output));
    for n in [1, 2, 3] {
        w.kill(n);
    }
    assert_eq!(leaf(&web, "web"), first);
    w.stop(11);
    w.launch(11);
    let again = w.until("the leaf after the restart", || {
        let answer = web.get("/v1/agent/connect/ca/leaf/web").ok()?;
        (answer.status == 200).then(|| answer.json())
    });
    assert_eq!(again["SerialNumber"], first["SerialNumber"]);
    assert_eq!(again["PrivateKeyPEM"], first["PrivateKeyPEM"]);
    let there = w.until("the roots after the restart", || {
        let answer = agent.get("/v1/agent/connect/ca/roots").ok()?;
        (answer.status == 200).then(|| answer.json())
    });
    verify_leaf(&again, &there).unwrap();
}

#[test]
fn leaves_stay_valid_during_root_rotation() {
    let w = World::servers(3).clients(1).start();
    let agent = w.at(11);
    let before = ready(&w, &agent);
    let config =
        json!({"Provider": "consul", "Config": {"LeafCertTTL": "1h", "CSRMaxPerSecond": 0}});
    let put = agent.put("/v1/connect/ca/configuration", config.to_string());
    put.unwrap().ok();
    // A leaf includes at most four cross-signed certificates, so it chains back through at most four rotations.
    let rotations = times(2, 4);
    let done = AtomicBool::new(false);
    let serials = std::thread::scope(|scope| {
        let asking = scope.spawn(|| {
            let mut serials = BTreeSet::new();
            let mut request = 0;
            while !done.load(Ordering::Relaxed) || request < 20 {
                let leaf = leaf(&agent, &format!("svc-{request}"));
                // A peer that trusts only the original root must still accept the newest leaf.
                verify_leaf(&leaf, &before).unwrap();
                assert!(serials.insert(leaf["SerialNumber"].as_str().unwrap().to_owned()));
                request += 1;
            }
            serials
        });
        for n in 0..rotations {
            let drill = w.cli(1, &["ca", "drill"]);
            assert!(
                output_text(&drill).contains("proven: "),
                "{}",
                output_text(&drill)
            );
            let rotated = w.cli(w.leader(), &["ca", "rotate"]);
            assert!(rotated.status.success(), "{}", output_text(&rotated));
            w.until("the new root at the agent", || {
                let count = roots(&agent)["Roots"].as_array()?.len();
                (count == n as usize + 2).then_some(())
            });
        }
        done.store(true, Ordering::Relaxed);
        asking.join().unwrap()
    });
    assert!(serials.len() >= 20);
    let after = roots(&agent);
    assert_ne!(after["ActiveRootID"], before["ActiveRootID"]);
    // Exactly one root is active after the rotations.
    let index = after["Roots"].as_array().unwrap();
    let active = index.iter().filter(|root| root["Active"] == true).count();
    assert_eq!(active, 1);
    let status = w.cli(1, &["ca", "status"]);
    assert!(
        output_text(&status).contains("Trust domain: "),
        "{}",
        output_text(&status)
    );
    // A forced rotation skips cross-signing, so a peer that trusts only older roots rejects new leaves.
    let forced = w.cli(1, &["ca", "rotate", "-force"]);
    assert!(forced.status.success(), "{}", output_text(&forced));
    let leaf = leaf(&w.at(2), "after-force");
    assert!(
        verify_leaf(&leaf, &before)
            .unwrap_err()
            .contains("not signed by a root")
    );
}

#[test]
fn leaves_renew_automatically_and_rate_limit_error_names_setting() {
    let w = World::servers(1).clients(1).start();
    let at = w.at(11);
    let web = at.as_service("web");
    ready(&w, &at);
    let short = json!({"Config": {"LeafCertTTL": "6s", "IntermediateCertTTL": "1h", "RootCertTTL": "87600h", "UnsafeShortTTL": true}});
    at.put("/v1/connect/ca/configuration", short.to_string())
        .unwrap()
        .ok();
    let mut seen = leaf(&web, "web");
    let known = roots(&at);
    for _ in 0..times(3, 100) {
        let index = seen["ModifyIndex"].as_u64().unwrap();
        let next = w.until("the next leaf", || {
            let path = format!("/v1/agent/connect/ca/leaf/web?index={index}&wait=30s");
            let next = web.get(&path).ok()?.ok().json();
            (next["ModifyIndex"].as_u64()? > index).then_some(next)
        });
        assert_ne!(next["SerialNumber"], seen["SerialNumber"]);
        verify_leaf(&next, &known).unwrap();
        seen = next;
    }
    let slow = json!({"Config": {"CSRMaxPerSecond": 0.001}});
    at.put("/v1/connect/ca/configuration", slow.to_string())
        .unwrap()
        .ok();
    let refused = w.until("a refusal", || {
        let answer = at
            .get(&format!(
                "/v1/agent/connect/ca/leaf/n{}",
                w.now().as_nanos()
            ))
            .ok()?;
        (answer.status == 429).then_some(answer)
    });
    assert_eq!(refused.header("x-weft-reason"), Some("ca.csr.rate"));
    assert!(
        refused.text().contains("CSRMaxPerSecond"),
        "{}",
        refused.text()
    );
}

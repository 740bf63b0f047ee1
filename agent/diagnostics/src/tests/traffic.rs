//! Fault cases for the checks that use mesh-wide agent reports.

use serde_json::json;

use super::{Fault, NOW, at, healthy_facts, verdicts};
use crate::facts::CheckFacts;
use crate::paths;

fn anomaly(facts: &mut CheckFacts, id: &str) {
    at(facts, paths::ANOMALIES)["Anomalies"] =
        json!([{"ID": id, "Source": "web", "Destination": "db"}]);
}

pub(super) const FAULTS: &[Fault] = &[
    (&["calls.failing"], |facts| anomaly(facts, "calls.failing")),
    (&["calls.retried"], |facts| anomaly(facts, "calls.retried")),
    (&["calls.denied"], |facts| anomaly(facts, "calls.denied")),
    (&["calls.protocol"], |facts| {
        anomaly(facts, "calls.protocol")
    }),
    (&["calls.refused"], |facts| anomaly(facts, "calls.refused")),
    (&["calls.connections"], |facts| {
        anomaly(facts, "calls.connections")
    }),
    (&["calls.responses"], |facts| {
        anomaly(facts, "calls.responses")
    }),
    (&["gateways.handshakes"], |facts| {
        anomaly(facts, "gateways.handshakes")
    }),
    (&["gateways.routing"], |facts| {
        anomaly(facts, "gateways.routing")
    }),
    (&["calls.status"], |facts| anomaly(facts, "calls.status")),
    (&["calls.slow"], |facts| anomaly(facts, "calls.slow")),
    (&["calls.stopped"], |facts| anomaly(facts, "calls.stopped")),
    (&["proxies.behind"], |facts| {
        at(facts, paths::MESH_PROXIES)["Proxies"][1]["BehindMillis"] = 12_000.into();
    }),
    (&["proxies.expiring"], |facts| {
        let soon = NOW.get() + 60_000;
        at(facts, paths::MESH_PROXIES)["Proxies"][1]["LeafExpiresMillis"] = soon.into();
    }),
    (&["proxies.upstreams"], |facts| {
        let upstreams = json!([{"Name": "wbe", "Endpoints": []}]);
        at(facts, paths::MESH_PROXIES)["Proxies"][1]["Upstreams"] = upstreams;
    }),
    (&["proxies.loopback"], |facts| {
        let upstreams = json!([{"Name": "web", "Endpoints": ["127.0.0.1:21007"]}]);
        at(facts, paths::MESH_PROXIES)["Proxies"][1]["Upstreams"] = upstreams;
    }),
    (&["others.silent"], |facts| {
        at(facts, paths::FINDINGS)["Nodes"]["Missing"] = json!(["n3"])
    }),
    (&["others.failures"], |facts| {
        let finding =
            json!({"Node": "n3", "ID": "mesh.listens", "Status": "critical", "Detail": "closed"});
        at(facts, paths::FINDINGS)["Findings"] = json!([finding]);
    }),
    (&["others.warnings"], |facts| {
        at(facts, paths::FINDINGS)["Findings"] = json!([
            {"Node": "n3", "ID": "mesh.services", "Status": "warning", "Detail": "db does not accept connections"},
            {"Node": "c1", "ID": "agent.disk", "Status": "warning", "Detail": "this agent's own"},
        ]);
    }),
];

fn verdict(facts: &CheckFacts, check: &str) -> crate::CheckVerdict {
    verdicts(facts)
        .into_iter()
        .find(|(id, _)| *id == check)
        .unwrap()
        .1
}

#[test]
fn consequence_suspects_call_that_causes_it() {
    let mut facts = healthy_facts();
    at(&mut facts, paths::ANOMALIES)["Anomalies"] = json!([
        {"ID": "calls.connections", "Source": "web", "Destination": "db", "Evidence": {"Confidence": "medium"}},
        {"ID": "calls.failing", "Source": "edge", "Destination": "web", "Outage": true, "CausedBy": 0},
    ]);
    let [cause, effect] = ["calls.connections", "calls.failing"].map(|id| verdict(&facts, id));
    assert_eq!([cause.status(), effect.status()], ["warning", "critical"]);
    let [cause, effect] = [&cause.problems()[0], &effect.problems()[0]];
    assert_eq!(effect.suspects.first(), cause.subject.as_ref());
    assert_eq!(cause.evidence.as_ref().unwrap().confidence, "medium");
}

#[test]
fn check_that_cannot_judge_says_so() {
    let mut facts = healthy_facts();
    at(&mut facts, paths::ANOMALIES)["NotEnoughData"] =
        json!([{"Source": "web", "Destination": "db"}]);
    assert_eq!(
        verdict(&facts, "calls.slow").detail(),
        "not enough data for 1 call"
    );
    // A server of version 0.2 does not evaluate failures.
    at(&mut facts, paths::ANOMALIES)["NotEnoughData"] = json!(null);
    let statuses = ["calls.failing", "calls.slow"].map(|id| verdict(&facts, id).status());
    assert_eq!(statuses, ["skipped", "passing"]);
}

//! Faults that the agents of the whole mesh report.

use serde_json::json;

use super::{Fault, NOW, at};
use crate::facts::{self, CheckFacts};

/// Adds a request that was refused for this reason, and one that is too old to matter.
fn refused(facts: &mut CheckFacts, reason: &str) {
    let row = |millis_ago: u64| json!({"AtMillis": NOW.get() - millis_ago, "Source": "web", "Destination": "db", "Reason": reason, "Skipped": 2});
    at(facts, facts::REFUSALS)["Refusals"] = json!([row(1_000), row(90_000)]);
}

pub(super) const FAULTS: &[Fault] = &[
    (&["calls.failing"], |facts| {
        let call = &mut at(facts, facts::TRAFFIC)["Calls"][0];
        call["Failures"] = 10.into();
        call["Reasons"] = json!({"proxy.connect": 9, "proxy.timeout": 1});
        refused(facts, "proxy.connect");
    }),
    (&["calls.retried"], |facts| {
        at(facts, facts::TRAFFIC)["Calls"][0]["Retries"] = 100.into();
    }),
    (&["calls.denied"], |facts| {
        refused(facts, "intention.denied");
    }),
    (&["calls.protocol"], |facts| {
        refused(facts, "proxy.wrong_protocol");
    }),
    (&["calls.refused"], |facts| refused(facts, "proxy.limit")),
    (&["proxies.behind"], |facts| {
        at(facts, facts::MESH_PROXIES)["Proxies"][1]["BehindMillis"] = 12_000.into();
    }),
    (&["proxies.expiring"], |facts| {
        let soon = NOW.get() + 60_000;
        at(facts, facts::MESH_PROXIES)["Proxies"][1]["LeafExpiresMillis"] = soon.into();
    }),
    (&["proxies.upstreams"], |facts| {
        let upstreams = json!([{"Name": "wbe", "Endpoints": []}]);
        at(facts, facts::MESH_PROXIES)["Proxies"][1]["Upstreams"] = upstreams;
    }),
    (&["proxies.loopback"], |facts| {
        let upstreams = json!([{"Name": "web", "Endpoints": ["127.0.0.1:21007"]}]);
        at(facts, facts::MESH_PROXIES)["Proxies"][1]["Upstreams"] = upstreams;
    }),
    (&["others.silent"], |facts| {
        at(facts, facts::FINDINGS)["Nodes"]["Missing"] = json!(["n3"])
    }),
    (&["others.failures"], |facts| {
        let finding =
            json!({"Node": "n3", "ID": "mesh.listens", "Status": "critical", "Detail": "closed"});
        at(facts, facts::FINDINGS)["Findings"] = json!([finding]);
    }),
    (&["others.warnings"], |facts| {
        at(facts, facts::FINDINGS)["Findings"] = json!([
            {"Node": "n3", "ID": "mesh.services", "Status": "warning", "Detail": "db does not accept connections"},
            {"Node": "c1", "ID": "agent.disk", "Status": "warning", "Detail": "this agent's own"},
        ]);
    }),
];

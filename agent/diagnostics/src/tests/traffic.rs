//! Fault cases for the checks that use mesh-wide agent reports.

use serde_json::json;

use super::{Fault, NOW, at, healthy_facts, reporting};
use crate::facts::CheckFacts;
use crate::paths;

/// Adds two requests that were rejected with `reason`: a recent request, and a request too old to be reported.
fn refused(facts: &mut CheckFacts, reason: &str) {
    let row = |millis_ago: u64| json!({"AtMillis": NOW.get() - millis_ago, "Source": "web", "Destination": "db", "Reason": reason, "Skipped": 2});
    at(facts, paths::REFUSALS)["Refusals"] = json!([row(1_000), row(90_000)]);
}

fn anomaly(facts: &mut CheckFacts, id: &str) {
    at(facts, paths::ANOMALIES)["Anomalies"] =
        json!([{"ID": id, "Source": "web", "Destination": "db"}]);
}

pub(super) const FAULTS: &[Fault] = &[
    (&["calls.failing"], |facts| {
        let call = &mut at(facts, paths::TRAFFIC)["Calls"][0];
        call["Failures"] = 10.into();
        call["Reasons"] = json!({"proxy.connect": 9, "proxy.timeout": 1});
        refused(facts, "proxy.connect");
    }),
    (&["calls.retried"], |facts| {
        at(facts, paths::TRAFFIC)["Calls"][0]["Retries"] = 100.into();
    }),
    (&["calls.denied"], |facts| {
        refused(facts, "intention.denied");
    }),
    (&["calls.protocol"], |facts| {
        refused(facts, "proxy.wrong_protocol");
    }),
    (&["calls.refused"], |facts| refused(facts, "proxy.limit")),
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

#[test]
fn explicit_denials_and_client_errors_are_not_reported() {
    for (mut row, is_gateway, is_found) in [
        (
            json!({"Reason": "intention.deny", "Rule": "web => db"}),
            false,
            false,
        ),
        (
            json!({"Reason": "intention.deny", "Rule": "* => db"}),
            false,
            true,
        ),
        (
            json!({"Reason": "gateway.no_route", "Status": 404}),
            true,
            false,
        ),
        (
            json!({"Reason": "http.version", "Status": 505}),
            true,
            false,
        ),
        (json!({"Reason": "jwt.missing", "Status": 401}), true, false),
        (json!({"Reason": "jwt.missing", "Status": 401}), false, true),
        (json!({"Reason": "jwt.issuer", "Status": 401}), true, true),
        (
            json!({"Reason": "proxy.client_gone", "TookMicros": 20_000}),
            true,
            false,
        ),
        (
            json!({"Reason": "proxy.client_gone", "TookMicros": 2_000_000}),
            true,
            true,
        ),
    ] {
        let mut facts = healthy_facts();
        row["Source"] = "web".into();
        row["Destination"] = "db".into();
        row["AtMillis"] = (NOW.get() - 3_000).into();
        at(&mut facts, paths::REFUSALS)["Refusals"] = vec![row.clone(); 20].into();
        let traffic = at(&mut facts, paths::TRAFFIC);
        traffic["Calls"][0]["LastSuccessMillis"] = (NOW.get() - 20_000).into();
        traffic["Clients"] = json!([{"Destination": if is_gateway { "web" } else { "edge" }}]);
        assert_eq!(
            reporting(&facts),
            Vec::from_iter(is_found.then_some("calls.failing")),
            "{row}"
        );
    }
}

#[test]
fn past_failure_burst_is_ignored_but_recurring_failures_are_reported() {
    for (seconds_ago, is_found) in [
        ([12, 13, 14], false),
        ([12, 13, 48], false),
        ([2, 3, 4], true),
        ([12, 30, 48], true),
    ] {
        let mut facts = healthy_facts();
        let rows = seconds_ago.map(|ago: u64| {
            json!({"AtMillis": NOW.get() - ago * 1_000, "Source": "web", "Destination": "db",
                   "Reason": "proxy.no_endpoint"})
        });
        at(&mut facts, paths::REFUSALS)["Refusals"] = json!(rows);
        let call = &mut at(&mut facts, paths::TRAFFIC)["Calls"][0];
        call["Failures"] = 50.into();
        call["LastSuccessMillis"] = NOW.get().into();
        assert_eq!(!reporting(&facts).is_empty(), is_found, "{seconds_ago:?}");
    }
}

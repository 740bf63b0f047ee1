//! Fault cases for the proxy checks.

use serde_json::json;

use super::{Fault, at, counted, fails};
use crate::local_test::LocalTest;
use crate::mesh::GRPC_REJECTIONS;
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["mesh.problems"], |facts| {
        let problem = json!([{"Reason": "proxy.listen", "Detail": "in use"}]);
        at(facts, paths::PROXIES)[0]["Problems"] = problem;
    }),
    (&["mesh.grpc_ca"], |facts| {
        counted(facts, GRPC_REJECTIONS, json!({}), 1);
    }),
    (&["mesh.settings"], |facts| {
        at(facts, paths::ENTRIES)[0]["ExternalSNI"] = "a".into();
    }),
    (&["mesh.listens"], |facts| {
        let proxy = LocalTest::Connect("10.0.0.2:21000".into());
        fails(facts, |test| *test == proxy);
    }),
    (&["mesh.services"], |facts| {
        let application = LocalTest::Connect("127.0.0.1:80".into());
        fails(facts, |test| *test == application);
        super::repeat(facts, paths::HISTORY, paths::LATER_HISTORY);
    }),
    (&["mesh.applied"], |facts| {
        at(facts, paths::PROXIES)[0]["AppliedIndex"] = 6.into();
    }),
    (&["mesh.certificates"], |facts| {
        at(facts, paths::PROXIES)[0]["LeafExpires"] = "2026-05-31T23:59:59Z".into();
    }),
    (&["mesh.intentions"], |facts| {
        at(facts, paths::PROXIES)[0]["IntentionsKnown"] = false.into();
    }),
    (&["mesh.upstreams"], |facts| {
        at(facts, paths::PROXIES)[0]["Upstreams"][0]["Endpoints"] = json!([]);
    }),
    (&["mesh.turned_away"], |facts| {
        let labels = json!({"destination": "web", "reason": "identity.expired"});
        counted(facts, "weft_proxy_handshakes_refused_total", labels, 2);
    }),
    (&["mesh.steady"], |facts| {
        counted(facts, "weft_proxy_process_restarts_total", json!({}), 1);
    }),
    (&["mesh.replaced"], |facts| {
        at(facts, paths::PROXIES)[0]["Process"] = json!({"Version": "0.0.9"});
    }),
    (&["mesh.replaced"], |facts| {
        at(facts, paths::PROXIES)[0]["Process"] =
            json!({"Version": env!("CARGO_PKG_VERSION"), "UptimeSeconds": 600});
        counted(facts, "weft_proxy_process_not_replaced_total", json!({}), 1);
    }),
    (&["mesh.sidecars"], |facts| {
        at(facts, paths::SERVICES)["p"]["Proxy"]["DestinationServiceID"] = "gone".into();
        at(facts, paths::SERVICES)["web"]["Address"] = "10.0.0.7".into();
    }),
    (&["mesh.access_log"], |facts| {
        counted(facts, "weft_proxy_access_log_lost_total", json!({}), 1);
    }),
    (&["mesh.traces"], |facts| {
        counted(facts, "weft_proxy_spans_lost_total", json!({}), 1);
    }),
];

#[test]
fn port_conflict_is_attributed_to_envoy_only_after_tls_rejection() {
    for (rejections, expected) in [(0, "ss -lntp"), (1, "-grpc-ca-file")] {
        let mut facts = super::healthy_facts();
        let problem = json!([{"Reason": "proxy.listen", "Detail": "Address already in use"}]);
        at(&mut facts, paths::PROXIES)[0]["Problems"] = problem;
        counted(&mut facts, GRPC_REJECTIONS, json!({}), rejections);
        let mut verdicts = super::verdicts(&facts).into_iter();
        let (_, verdict) = verdicts.find(|(id, _)| *id == "mesh.problems").unwrap();
        let remedy = &verdict.problems()[0].remedy;
        assert!(remedy.contains(expected), "{remedy}");
    }
}

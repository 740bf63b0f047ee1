//! Faults of services and locks in the catalog.

use serde_json::json;

use super::{Fault, NOW, at};
use crate::facts;

pub(super) const FAULTS: &[Fault] = &[
    (&["containers.labels"], |facts| {
        at(facts, facts::CONTAINERS)["Containers"][0]["Problems"] =
            json!(["there is no label weft.alow"]);
    }),
    (&["services.healthy"], |facts| {
        let services = &mut at(facts, facts::OVERVIEW)["Services"];
        services[0]["Critical"] = 2.into();
        services[2] = json!({"Name": "db-sidecar-proxy", "Total": 2, "Critical": 2});
    }),
    (&["services.timeouts"], |facts| {
        *at(facts, facts::CRITICAL_CHECKS) = json!([
            {"Name": "alive", "ServiceName": "db", "Node": "n3", "Output": "Timed out (30s) running check"},
            {"Name": "port", "ServiceName": "db", "Node": "n4", "Output": "connection refused"},
        ]);
    }),
    (&["services.flapping"], |facts| {
        let change = |minutes_ago: u64| {
            json!({
                "AtMillis": NOW.get() - minutes_ago * 60_000, "Kind": "check", "Name": "db", "Node": "n3",
                "After": {"CheckID": "alive"},
            })
        };
        let changes: Vec<_> = (0..7).map(change).collect();
        at(facts, facts::CHECK_CHANGES)["Changes"] = changes.into();
    }),
    (&["locks.failed_nodes"], |facts| {
        *at(facts, facts::CRITICAL_CHECKS) = json!([{"Node": "n3", "CheckID": "serfHealth"}]);
        *at(facts, facts::SESSIONS) = json!([
            {"ID": "a", "Name": "backup", "Node": "n3", "TTL": "", "NodeChecks": []},
            {"ID": "b", "Name": "cron", "Node": "n3", "TTL": "30s", "NodeChecks": []},
        ]);
    }),
    (&["locks.endless"], |facts| {
        *at(facts, facts::SESSIONS) = json!([
            {"ID": "a", "Node": "c1", "TTL": "", "NodeChecks": [], "ServiceChecks": null},
        ]);
    }),
];

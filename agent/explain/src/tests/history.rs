//! Tests for faults that are detected by comparison with earlier observations.

use std::sync::Arc;

use serde_json::json;
use weft_cluster::{CatalogChange, ChangedKind};

use super::world::{NOW_MILLIS, TestWorld};
use crate::ExplainVerdict::{Degraded, Fails, Unknown, Works};

/// Builds a catalog change on `n2`: an instance deregistration or a check failure, depending on `kind`.
fn change(kind: ChangedKind, name: &str, seconds_ago: u64) -> Arc<CatalogChange> {
    let check = |status| json!({"Name": "ready", "ServiceID": name, "Status": status}).to_string();
    Arc::new(CatalogChange {
        index: 1,
        at_millis: NOW_MILLIS - seconds_ago * 1_000,
        kind,
        name: name.to_owned(),
        node: "n2".to_owned(),
        is_node_check: false,
        accessor: String::new(),
        summary: String::new(),
        before: check("passing"),
        after: if kind == ChangedKind::Check {
            check("critical")
        } else {
            String::new()
        },
    })
}

#[test]
fn recently_removed_service_is_reported_as_deregistered() {
    let mut world = TestWorld::healthy();
    world.unregister("db");
    world.changes = vec![change(ChangedKind::Service, "db", 40)];
    world.expect(Fails, "deregistered 40s ago, and n2 has left the cluster");
}

#[test]
fn unregistered_job_between_runs_is_not_reported_as_failure() {
    let mut world = TestWorld::healthy();
    world.caller = "backup";
    world.expect(Fails, "no service is registered");
    world.entry(json!({"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "backup", "Action": "allow"}]}));
    world.expect(Unknown, "a job between runs");
    world.changes = vec![change(ChangedKind::Service, "backup", 5)];
    world.expect(Unknown, "deregistered 5s ago");
}

#[test]
fn flapping_check_is_reported_unless_service_was_redeployed() {
    let mut world = TestWorld::healthy();
    world.succeeds(0);
    world.changes = [20, 50]
        .map(|ago| change(ChangedKind::Check, "db", ago))
        .into();
    assert!(world.expect(Degraded, "is flapping").is_failing());
    world
        .changes
        .insert(1, change(ChangedKind::Service, "db", 45));
    world.expect(Works, "gets responses");
}

#[test]
fn failures_recurring_after_success_are_reported_as_intermittent() {
    let mut world = TestWorld::healthy();
    world.succeeds(25_000);
    world.succeeds(0);
    world.traffic(1, 12, 12);
    world.fails("web-proxy", "").began_millis -= 10_000;
    world.expect(Works, "12 of 32 calls failed");
    world.fails("web-proxy", "").began_millis -= 35_000;
    assert!(world.expect(Degraded, "intermittently: 37 %").is_failing());
}

#[test]
fn failed_node_is_described_as_running_while_agent_still_reports() {
    let mut world = TestWorld::healthy();
    world.node_check("n2", "serfHealth");
    world.expect(Fails, "the agent on n2 is running");
    world.finding("n2", "agent.address", "its address is now 10.0.0.9");
    world.expect(Fails, "10.0.0.9");
}

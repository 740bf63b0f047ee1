//! Fault cases for the server checks.

use serde_json::json;

use super::{Fault, NOW, at, counted, sampled, set_gauge};
use crate::local_test::{LocalTest, LocalTestOutput};
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["servers.reachable", "views.served"], |facts| {
        super::set_gauge(facts, "weft_autonomy_seconds", 9);
        at(facts, paths::MEMBERS)[0]["Tags"]["port"] = "8300".into();
        facts.tests.insert(
            crate::local_test::LocalTest::ConnectServer("10.0.0.1:8300".into()),
            Err("no answer".into()),
        );
    }),
    (&["servers.known"], |facts| {
        at(facts, paths::MEMBERS)[0]["Status"] = 3.into();
    }),
    (&["servers.leader"], |facts| {
        *at(facts, paths::LEADER) = "".into();
    }),
    (&["servers.quorum"], |facts| {
        let refusal = Err("No cluster leader".to_owned());
        facts
            .responses
            .insert(paths::CONFIRMED_READ.into(), refusal);
    }),
    (&["servers.healthy"], |facts| {
        at(facts, paths::SERVERS)["Servers"]["2"]["Healthy"] = false.into();
    }),
    (&["servers.tolerance"], |facts| {
        at(facts, paths::SERVERS)["FailureTolerance"] = 0.into();
    }),
    (&["servers.odd", "servers.vote"], |facts| {
        at(facts, paths::SERVERS)["Servers"]["2"]["NodeType"] = "non-voter".into();
    }),
    (&["servers.vote"], |facts| {
        at(facts, paths::SERVERS)["Servers"]["4"] =
            json!({"Name": "s4", "Healthy": true, "NodeType": "non-voter"});
    }),
    (&["servers.vote"], |facts| {
        at(facts, paths::MEMBERS)[0]["Tags"]["read_replica"] = "1".into();
    }),
    (&["servers.version"], |facts| {
        let members = at(facts, paths::MEMBERS).as_array_mut().unwrap();
        let mut older = members[0].clone();
        older["Name"] = "s2".into();
        older["Tags"]["build"] = "1.22.0:weft-0.0.9".into();
        members.push(older);
    }),
    (&["servers.disk"], |facts| {
        set_gauge(facts, "weft_disk_available_bytes", 3 << 30);
    }),
    (&["servers.same_state"], |facts| {
        counted(facts, "weft_server_state_mismatch_total", json!({}), 1);
    }),
    (&["servers.admitted"], |facts| {
        let members = at(facts, paths::MEMBERS).as_array_mut().unwrap();
        let mut outside = members[0].clone();
        outside["Name"] = "s9".into();
        members.push(outside);
    }),
    (&["servers.spread"], |facts| {
        at(facts, paths::SERVERS)["Servers"]["2"]["Address"] = "10.0.1.1:8400".into();
    }),
    (&["servers.slow_disk"], |facts| {
        sampled(facts, "weft_raft_log_write_duration_seconds", 400);
    }),
    (&["servers.slow_network"], |facts| {
        sampled(facts, "weft_raft_commit_duration_seconds", 1_000);
    }),
    (&["servers.elections"], |facts| {
        counted(facts, "weft_raft_leader_changes_total", json!({}), 9);
    }),
    (&["servers.overloaded"], |facts| {
        let labels = json!({"outcome": "overloaded"});
        counted(facts, "weft_raft_proposals_total", labels, 2);
    }),
    (&["servers.overloaded"], |facts| {
        counted(facts, "weft_http_writes_refused_total", json!({}), 2);
    }),
    (&["servers.connections"], |facts| {
        counted(facts, "weft_server_connections_refused_total", json!({}), 2);
    }),
    (&["servers.views"], |facts| {
        let labels = json!({"reason": "subscribe.too_many_topics"});
        counted(facts, "weft_subscribe_refused_total", labels, 2);
    }),
    (&["servers.tombstones"], |facts| {
        set_gauge(facts, "weft_catalog_rows", 900_000);
    }),
    (&["servers.snapshots"], |facts| {
        let tests = facts.tests.iter_mut();
        let mut snapshots = tests.filter(|(test, _)| matches!(test, LocalTest::NewestFile { .. }));
        let three_days = 3 * 86_400_000;
        *snapshots.next().unwrap().1 = Ok(LocalTestOutput::ModifiedAt {
            millis: NOW.get() - three_days,
        });
    }),
    (&["servers.lease_reads"], |facts| {
        let labels = json!({"outcome": "expired"});
        counted(facts, "weft_server_lease_reads_total", labels, 1_000);
    }),
    (&["servers.calls"], |facts| {
        let labels = json!({"reason": "not_sent"});
        counted(facts, "weft_rpc_client_failures_total", labels, 100);
    }),
];

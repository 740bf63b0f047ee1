//! Normal events and resolved faults, which must not trigger any check.

use serde_json::json;

use super::services::{changed, db_check, db_fails, db_has_empty_instance_list, flaps, removed};
use super::{add_increases, at, counted, fails, healthy_facts, repeat, reporting, set_gauge};
use crate::facts::CheckFacts;
use crate::local_test::LocalTest;
use crate::paths;

const HANDSHAKES: &str = "weft_proxy_handshakes_refused_total";

type HarmlessEvent = (&'static str, fn(&mut CheckFacts));

const EVENTS: &[HarmlessEvent] = &[
    ("only a template variable uses the namespace", |facts| {
        let rule = &mut at(facts, paths::BINDING_RULES)[0];
        rule["BindName"] = "builtin/service".into();
        rule["BindVars"] = json!({"name": "${value.ns}/${value.service}"});
    }),
    ("an instance starts", |facts| {
        db_fails(facts, &db_check());
        changed(facts, &db_check(), 20, ["", "critical"]);
        at(facts, paths::PROXIES)[0]["Upstreams"][0]["Endpoints"] = json!([]);
        web_is_down(facts);
        at(facts, paths::HISTORY)["StartingInstances"] = json!(["web"]);
    }),
    ("a registration is being written", |facts| {
        set_gauge(facts, "weft_agent_out_of_sync", 2);
        at(facts, paths::HISTORY)["IsSyncWorking"] = true.into();
    }),
    ("an instance drains", |facts| {
        let mut check = db_check();
        check["Output"] = "the container is stopping".into();
        db_fails(facts, &check);
        changed(facts, &check, 5, ["passing", "critical"]);
        at(facts, paths::CHECKS)["db"] = check;
    }),
    ("an instance starts between two requests", |facts| {
        let mut check = db_check();
        check["CreateIndex"] = 8.into();
        db_fails(facts, &check);
        at(facts, paths::CHECK_CHANGES)["Index"] = 7.into();
    }),
    (
        "an instance begins to drain between two requests",
        |facts| {
            let mut check = db_check();
            check["Output"] = "the container is stopping".into();
            check["ModifyIndex"] = 8.into();
            db_fails(facts, &check);
            at(facts, paths::CHECK_CHANGES)["Index"] = 7.into();
        },
    ),
    ("an instance is registered after the history", |facts| {
        web_is_down(facts);
        repeat(facts, paths::CHECKS, paths::LATER_CHECKS);
        repeat(facts, paths::HISTORY, paths::LATER_HISTORY);
        at(facts, paths::LATER_HISTORY)["StartingInstances"] = json!(["web"]);
    }),
    ("an instance first passes before the history", |facts| {
        repeat(facts, paths::CHECKS, paths::LATER_CHECKS);
        repeat(facts, paths::HISTORY, paths::LATER_HISTORY);
        at(facts, paths::CHECKS)["web"]["Status"] = "critical".into();
    }),
    ("a job ends between two requests", |facts| {
        db_has_empty_instance_list(facts);
        at(facts, paths::LATER_OVERVIEW)["Services"] = json!([]);
    }),
    ("five deployments", |facts| {
        for age in [50, 40, 30, 20, 10] {
            changed(facts, &db_check(), age, ["passing", "critical"]);
            changed(facts, &db_check(), age - 1, ["", "critical"]);
            changed(facts, &db_check(), age - 2, ["critical", "passing"]);
        }
    }),
    ("a restart", |facts| removed(facts, "db", 5)),
    ("a finished job", |facts| removed(facts, "web", 60)),
    ("a service is retired with its caller", |facts| {
        removed(facts, "db", 30);
        removed(facts, "web", 30);
    }),
    ("maintenance of one instance", |facts| {
        web_is_down(facts);
        at(facts, paths::CHECKS)["m"] = json!({"CheckID": "_service_maintenance:web", "ServiceID": "web", "Status": "critical"});
    }),
    ("flapping has ended", |facts| {
        flaps(facts, &db_check(), 9, 70)
    }),
    ("restarts of agents and servers", |facts| {
        at(facts, paths::HISTORY)["HasJustStarted"] = true.into();
        at(facts, paths::VIEWS)[0]["State"] = "stale".into();
        add_increases(
            facts,
            "weft_rpc_client_failures_total",
            json!({}),
            &[40, 30],
        );
        add_increases(
            facts,
            "weft_raft_leader_changes_total",
            json!({}),
            &[1, 1, 1],
        );
        add_increases(facts, "weft_proxy_process_restarts_total", json!({}), &[1]);
        at(facts, paths::MEMBERS)[0]["Why"] =
            json!({"Since": "2s", "ProbedAgo": "4s", "Answered": false});
        at(facts, paths::MEMBERS)[1]["Why"] =
            json!({"Since": "1h", "Suspected": true, "Refutations": 0, "Answered": false});
    }),
    ("a member has missed one probe", |facts| {
        at(facts, paths::MEMBERS)[1]["Why"]["Answered"] = false.into();
        at(facts, paths::MEMBERS)[1]["Why"]["MissedProbes"] = 1.into();
    }),
    ("a failed member has returned", |facts| {
        counted(facts, "weft_gossip_sync_failures_total", json!({}), 3);
        at(facts, paths::MEMBERS)[0]["Why"]["Since"] = "6s".into();
    }),
    ("scans", |facts| {
        for reason in ["tls.not_tls", "tls.no_word", "tls.no_certificate"] {
            counted(
                facts,
                HANDSHAKES,
                json!({"destination": "web", "reason": reason}),
                50,
            );
        }
        add_increases(
            facts,
            crate::REFUSED_GOSSIP,
            json!({"cause": "clear_text", "sender": "10.9.9.9"}),
            &[9],
        );
    }),
    ("clients of a gateway", |facts| {
        at(facts, paths::PROXIES)[0]["GatewayAddresses"] = json!(["10.0.0.2:21000"]);
        counted(
            facts,
            HANDSHAKES,
            json!({"destination": "web", "reason": "identity.expired"}),
            5,
        );
    }),
    ("a machine without DNS forwarding", |facts| {
        at(facts, paths::HISTORY)["ResolverHasForwarded"] = false.into();
        fails(facts, |test| matches!(test, LocalTest::Resolve(_)));
    }),
];

fn web_is_down(facts: &mut CheckFacts) {
    at(facts, paths::CHECKS)["web"] = json!({"ServiceID": "web", "Status": "critical"});
    fails(facts, |test| {
        *test == LocalTest::Connect("127.0.0.1:80".into())
    });
}

#[test]
fn harmless_events_cause_no_finding() {
    for (name, event) in EVENTS {
        let mut facts = healthy_facts();
        event(&mut facts);
        assert_eq!(reporting(&facts), [""; 0], "{name}");
    }
}

//! Fault cases for the gossip membership checks.

use serde_json::json;

use super::{Fault, add_dropped_gossip, at, counted, set_gauge};
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["gossip.protections"], |facts| {
        at(facts, paths::UPGRADE)["Members"][0]["IgnoresProtections"] = true.into();
    }),
    (&["gossip.failed"], |facts| {
        at(facts, paths::MEMBERS)[1]["Status"] = 4.into();
    }),
    (&["gossip.suspects"], |facts| {
        at(facts, paths::MEMBERS)[1]["Why"]["Suspected"] = true.into();
        at(facts, paths::MEMBERS)[1]["Why"]["Refutations"] = 5.into();
    }),
    (&["gossip.answers"], |facts| {
        at(facts, paths::MEMBERS)[1]["Why"]["Answered"] = false.into();
        at(facts, paths::MEMBERS)[1]["Why"]["MissedProbes"] = 2.into();
    }),
    (&["gossip.names"], |facts| {
        at(facts, paths::MEMBERS)[1]["Why"]["Rivals"] = json!(["10.0.0.9:8301"]);
    }),
    (&["gossip.clocks"], |facts| {
        at(facts, paths::MEMBERS)[1]["Why"]["ClockAhead"] = "-10m3s".into();
    }),
    (&["gossip.keys", "gossip.old_keys"], |facts| {
        at(facts, paths::KEYRING)[0]["Keys"]["bmV3"] = 3.into();
    }),
    (&["gossip.other_keys"], |facts| {
        add_dropped_gossip(facts, "key");
    }),
    (&["gossip.clear_text"], |facts| {
        add_dropped_gossip(facts, "clear_text");
    }),
    (&["gossip.other_datacenter"], |facts| {
        add_dropped_gossip(facts, "datacenter");
    }),
    (&["gossip.starved"], |facts| {
        set_gauge(facts, "weft_gossip_health_score", 5)
    }),
    (&["gossip.old_keys"], |facts| {
        at(facts, paths::KEYRING)[0]["Keys"]["bmV3"] = 4.into();
    }),
    (&["gossip.versions"], |facts| {
        at(facts, paths::MEMBERS)[1]["Tags"]["build"] = "1.22.0:weft-0.0.9".into();
    }),
    (&["gossip.addresses"], |facts| {
        at(facts, paths::MEMBERS)[1]["Addr"] = "127.0.0.1".into();
    }),
    (&["gossip.flapping"], |facts| {
        super::services::flaps(facts, &json!({"Node": "n3", "CheckID": "serfHealth"}), 4, 0);
    }),
    (&["gossip.tcp"], |facts| {
        counted(facts, "weft_gossip_sync_failures_total", json!({}), 40);
    }),
    (&["gossip.full"], |facts| {
        counted(facts, "weft_gossip_members_refused_total", json!({}), 1);
    }),
];

#[test]
fn node_with_unknown_gossip_key_is_reported_until_it_joins() {
    let mut facts = super::healthy_facts();
    add_dropped_gossip(&mut facts, "key");
    let member = json!({"Name": "vm4", "Addr": "10.0.0.9", "Status": 3, "Why": {"Since": "2s"}});
    at(&mut facts, paths::MEMBERS)
        .as_array_mut()
        .unwrap()
        .push(member);
    let problem = super::services::problem(&facts, "gossip.other_keys");
    assert!(problem.remedy.starts_with("on vm4, set encrypt"));
    assert_eq!(problem.subject.unwrap().name, "vm4");
    at(&mut facts, paths::MEMBERS)[2]["Status"] = 1.into();
    assert!(super::reporting(&facts).is_empty());
}

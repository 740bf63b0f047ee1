//! Faults of the membership.

use serde_json::json;

use super::{Fault, at, counted, measured, refused_lately};
use crate::facts;

pub(super) const FAULTS: &[Fault] = &[
    (&["gossip.protections"], |facts| {
        at(facts, facts::UPGRADE)["Members"][0]["IgnoresProtections"] = true.into();
    }),
    (&["gossip.failed"], |facts| {
        at(facts, facts::MEMBERS)[1]["Status"] = 4.into();
    }),
    (&["gossip.suspects"], |facts| {
        at(facts, facts::MEMBERS)[1]["Why"]["Suspected"] = true.into();
    }),
    (&["gossip.answers"], |facts| {
        at(facts, facts::MEMBERS)[1]["Why"]["Answered"] = false.into();
    }),
    (&["gossip.names"], |facts| {
        at(facts, facts::MEMBERS)[1]["Why"]["Rivals"] = json!(["10.0.0.9:8301"]);
    }),
    (&["gossip.clocks"], |facts| {
        at(facts, facts::MEMBERS)[1]["Why"]["ClockAhead"] = "-10m3s".into();
    }),
    (&["gossip.keys", "gossip.old_keys"], |facts| {
        at(facts, facts::KEYRING)[0]["Keys"]["bmV3"] = 3.into();
    }),
    (&["gossip.other_keys"], |facts| {
        refused_lately(facts, "key");
    }),
    (&["gossip.clear_text"], |facts| {
        refused_lately(facts, "clear_text");
    }),
    (&["gossip.other_datacenter"], |facts| {
        refused_lately(facts, "datacenter");
    }),
    (&["gossip.starved"], |facts| {
        measured(facts, "weft_gossip_health_score", 5)
    }),
    (&["gossip.old_keys"], |facts| {
        at(facts, facts::KEYRING)[0]["Keys"]["bmV3"] = 4.into();
    }),
    (&["gossip.versions"], |facts| {
        at(facts, facts::MEMBERS)[1]["Tags"]["build"] = "1.22.0:weft-0.0.9".into();
    }),
    (&["gossip.addresses"], |facts| {
        at(facts, facts::MEMBERS)[1]["Addr"] = "127.0.0.1".into();
    }),
    (&["gossip.flapping"], |facts| {
        let labels = json!({"event": "flapped"});
        counted(facts, "weft_gossip_member_events_total", labels, 9);
    }),
    (&["gossip.tcp"], |facts| {
        measured(facts, "weft_gossip_sync_failures_total", 40);
    }),
    (&["gossip.full"], |facts| {
        measured(facts, "weft_gossip_members_refused_total", 1);
    }),
];

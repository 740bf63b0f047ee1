//! Fault cases for limits that are nearly reached.

use serde_json::{Value, json};
use weft_cluster::CapacityLimit;

use super::{Fault, at, healthy_facts};
use crate::agent::limits::CHECKS;
use crate::facts::CheckFacts;
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[(&["agent.limits"], |facts| {
    for limit in CapacityLimit::ALL {
        add(facts, gauges(limit.name(), "east", 80, 100));
    }
})];

pub(super) fn gauges(limit: &str, subject: &str, used: u64, max: u64) -> [Value; 2] {
    let labels = json!({"limit": limit, "subject": subject});
    [("weft_limit_used", used), ("weft_limit_max", max)]
        .map(|(name, value)| json!({"Name": name, "Labels": labels, "Value": value}))
}

fn add(facts: &mut CheckFacts, gauges: [Value; 2]) {
    at(facts, paths::METRICS)["Gauges"]
        .as_array_mut()
        .unwrap()
        .extend(gauges);
}

#[test]
fn finding_includes_limit_name_and_usage() {
    let mut facts = healthy_facts();
    add(&mut facts, gauges("imported_instances", "north", 1, 200));
    add(&mut facts, gauges("imported_instances", "east", 161, 200));
    add(&mut facts, gauges("of_a_later_version", "", 5, 5));
    assert_eq!(
        CHECKS[0].verdict(&facts).detail(),
        "80 % of the limit on instances imported from the peer east is in use: 161 of 200; \
         100 % of the limit on of_a_later_version is in use: 5 of 5"
    );
}

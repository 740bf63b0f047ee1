//! Fault cases for the config entry checks.

use serde_json::{Value, json};

use super::{Fault, at};
use crate::facts::CheckFacts;
use crate::paths;

fn entry(facts: &mut CheckFacts, entry: Value) {
    let entries = at(facts, paths::ENTRIES).as_array_mut();
    entries.unwrap().push(entry);
}

pub(super) const FAULTS: &[Fault] = &[
    (&["config.status"], |facts| {
        let status = json!({"Conditions": [{"Type": "Accepted", "Status": "False", "Reason": "NoUpstreamServicesTargeted"}]});
        let listeners = json!([{"Name": "web", "Port": 80, "Protocol": "http"}]);
        entry(
            facts,
            json!({"Kind": "api-gateway", "Name": "edge", "Listeners": listeners, "Status": status}),
        );
    }),
    (&["config.intentions"], |facts| {
        let source = json!({"Name": "wbe", "Action": "allow"});
        entry(
            facts,
            json!({"Kind": "service-intentions", "Name": "web", "Sources": [source]}),
        );
    }),
    (&["config.references"], |facts| {
        entry(
            facts,
            json!({"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "wbe"}}),
        );
    }),
    (&["config.subsets"], |facts| {
        let chain = at(facts, "/v1/internal/ui/chain/db");
        chain["Routes"][0]["Shares"][1]["Instances"] = json!([]);
    }),
    (&["config.audit_mode"], |facts| {
        entry(
            facts,
            json!({"Kind": "mesh", "Name": "mesh", "Meta": {"weft-mode": "audit"}}),
        );
    }),
];

#[test]
fn label_intention_warns_only_on_misspelled_caller_of_running_service() {
    for (name, caller, expected) in [
        ("gone", "wbe", &[][..]),
        ("web", "wbe", &["config.intentions"]),
        ("web", "nightly-job", &[]),
    ] {
        let mut facts = super::healthy_facts();
        let source = json!({"Name": caller, "Action": "allow", "Description": weft_config::definition::LABELS_MARK});
        entry(
            &mut facts,
            json!({"Kind": "service-defaults", "Name": "gone"}),
        );
        entry(
            &mut facts,
            json!({"Kind": "service-intentions", "Name": name, "Sources": [source]}),
        );
        assert_eq!(super::reporting(&facts), expected);
    }
}

//! Tests that a response that cannot be decoded skips the checks that depend on it.

use serde_json::{Value, json};

use super::{at, healthy_facts, reporting};
use crate::facts::CheckFacts;
use crate::groups::GROUPS;
use crate::paths;
use crate::verdict::CheckVerdict;

fn evaluate(facts: &CheckFacts, id: &str) -> CheckVerdict {
    let mut checks = GROUPS.iter().flat_map(|group| group.checks);
    let check = checks.find(|check| check.id == id).unwrap();
    facts.evaluate(check).unwrap()
}

#[test]
fn check_is_skipped_when_its_response_is_malformed() {
    for (path, response, id) in [
        (
            paths::SELF,
            json!({"Config": {"Server": "yes"}}),
            "agent.answers",
        ),
        (
            paths::MEMBERS,
            json!([{"Status": "failed"}]),
            "gossip.failed",
        ),
        (paths::LEADER, json!({}), "servers.leader"),
        (paths::ENTRIES, json!({}), "mesh.settings"),
        (paths::CONTAINERS, json!([]), "containers.labels"),
        (paths::HISTORY, Value::Null, "agent.connections"),
        // These checks continue without the response if the request fails.
        (paths::OWN_TOKENS, json!([{"State": 1}]), "dns.answers"),
        (paths::ANOMALIES, json!({"Anomalies": 1}), "calls.failing"),
    ] {
        let mut facts = healthy_facts();
        assert_eq!(evaluate(&facts, id).status(), "passing", "{id}");
        *at(&mut facts, path) = response;
        let verdict = evaluate(&facts, id);
        assert_eq!(verdict.status(), "skipped", "{id}");
        assert!(verdict.detail().contains(path), "{verdict:?}");
        assert_eq!(evaluate(&facts, "agent.memory").status(), "passing");
    }
}

#[test]
fn malformed_response_causes_no_finding() {
    for path in healthy_facts().responses.into_keys() {
        let mut facts = healthy_facts();
        *at(&mut facts, &path) = json!(true);
        assert_eq!(reporting(&facts), [""; 0], "{path}");
    }
}

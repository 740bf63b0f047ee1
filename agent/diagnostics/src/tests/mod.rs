//! Tests that every check passes on a healthy cluster, and that each injected fault triggers exactly the expected
//! checks.

mod access;
mod agent;
mod certificates;
mod dns;
mod entries;
mod gossip;
mod harmless;
mod healthy;
mod limits;
mod malformed;
mod mesh;
mod runs;
mod servers;
mod services;
mod snapshots;
mod traffic;
mod views;

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_proto::ids::UnixMillis;

use super::facts::{self, CheckFacts, CheckScope};
use super::groups::{GROUPS, check_descriptions};
use super::local_test::LocalTest;
use super::paths;
use super::verdict::CheckVerdict;

/// Fixed current time for the tests: 2026-06-01T00:00:00Z.
const NOW: UnixMillis = UnixMillis(1_780_272_000_000);

/// A test case: the IDs of the checks that must trigger (primary check first), and a function that injects the fault.
type Fault = (&'static [&'static str], fn(&mut CheckFacts));

const FAULTS: &[&[Fault]] = &[
    agent::FAULTS,
    limits::FAULTS,
    servers::FAULTS,
    gossip::FAULTS,
    certificates::FAULTS,
    dns::FAULTS,
    views::FAULTS,
    mesh::FAULTS,
    access::FAULTS,
    services::FAULTS,
    entries::FAULTS,
    traffic::FAULTS,
];

/// Returns the facts of a healthy agent in a three-server cluster with one mesh service. The agent is a server but also
/// exports client metrics, so that every check applies.
fn healthy_facts() -> CheckFacts {
    let mut facts = CheckFacts::new(CheckScope::Command);
    facts.now = NOW;
    facts.is_complete = true;
    let responses = healthy::responses().into_iter();
    facts.responses = responses
        .map(|(path, response)| (path.to_owned(), Ok(response.into())))
        .collect();
    let tests = healthy::tests().into_iter();
    facts.tests = tests.map(|(test, result)| (test, Ok(result))).collect();
    facts
}

fn verdicts(facts: &CheckFacts) -> Vec<(&'static str, CheckVerdict)> {
    let checks = GROUPS.iter().flat_map(|group| group.checks);
    checks
        .map(|check| (check.id, check.verdict(facts)))
        .collect()
}

/// Returns the IDs of the checks that report a warning or a failure.
fn reporting(facts: &CheckFacts) -> Vec<&'static str> {
    let mut verdicts = verdicts(facts);
    verdicts.retain(|(_, verdict)| !verdict.problems().is_empty());
    verdicts.into_iter().map(|(id, _)| id).collect()
}

/// Returns a mutable reference to the response for `path`.
fn at<'a>(facts: &'a mut CheckFacts, path: &str) -> &'a mut Value {
    facts
        .responses
        .get_mut(path)
        .unwrap()
        .as_mut()
        .unwrap()
        .json_mut()
}

/// Copies the current response for `earlier` to the path `later`.
fn repeat(facts: &mut CheckFacts, earlier: &str, later: &str) {
    let response = at(facts, earlier).clone();
    facts
        .responses
        .insert(later.to_owned(), Ok(response.into()));
}

/// Sets the value of a gauge.
fn set_gauge(facts: &mut CheckFacts, name: &str, value: i64) {
    let gauges = at(facts, paths::METRICS)["Gauges"].as_array_mut().unwrap();
    let gauge = gauges.iter_mut().find(|one| one["Name"] == name).unwrap();
    gauge["Value"] = value.into();
}

/// Adds `count` events to a counter in each of the last three intervals.
fn counted(facts: &mut CheckFacts, name: &str, labels: Value, count: u32) {
    add_increases(facts, name, labels, &[count; 3]);
}

/// Adds the increases of a counter, newest first.
fn add_increases(facts: &mut CheckFacts, name: &str, labels: Value, increases: &[u32]) {
    let counter = json!({"Series": {"Name": name, "Labels": labels}, "Increases": increases});
    at(facts, paths::HISTORY)["Counters"]
        .as_array_mut()
        .unwrap()
        .push(counter);
}

/// Adds `seconds` per interval to the sum of a histogram that has 1,000 samples per interval.
fn sampled(facts: &mut CheckFacts, name: &str, seconds: u32) {
    counted(facts, &format!("{name}_sum"), json!({}), seconds);
}

/// Records recently dropped gossip messages with the given cause.
fn add_dropped_gossip(facts: &mut CheckFacts, cause: &str) {
    counted(
        facts,
        crate::REFUSED_GOSSIP,
        json!({"cause": cause, "sender": "10.0.0.9"}),
        1,
    );
}

/// Marks the local tests that match the predicate as failed.
fn fails(facts: &mut CheckFacts, should_fail: impl Fn(&LocalTest) -> bool) {
    let tests = facts.tests.iter_mut().filter(|(test, _)| should_fail(test));
    let mut failed = 0;
    for (_, result) in tests {
        *result = Err("no answer".to_owned());
        failed += 1;
    }
    assert!(failed > 0);
}

#[test]
fn every_check_passes_on_a_healthy_cluster() {
    let mut others = verdicts(&healthy_facts());
    others.retain(|(_, verdict)| !matches!(verdict, CheckVerdict::Passed(_)));
    assert!(others.is_empty(), "{others:?}");
}

#[test]
fn each_fault_triggers_exactly_the_expected_checks() {
    let faults = || FAULTS.iter().flat_map(|faults| faults.iter());
    for (expected, inject) in faults() {
        let mut facts = healthy_facts();
        inject(&mut facts);
        assert_eq!(reporting(&facts), *expected);
    }
    // `agent.own_findings` requires a rejected token and is tested in the `runs` module.
    let meant: BTreeSet<&str> = faults()
        .map(|(ids, _)| ids[0])
        .chain(["agent.own_findings"])
        .collect();
    let all: BTreeSet<&str> = check_descriptions().map(|check| check.id).collect();
    assert_eq!(meant, all, "a check without a fault, or the reverse");
    assert_eq!(all.len(), check_descriptions().count(), "an id twice");
    assert!(all.len() >= 90);
}

/// Injects each fault in turn and returns all resulting problems with the checks that found them.
fn injected_problems() -> Vec<(&'static facts::AgentCheck, crate::CheckProblem)> {
    let mut problems = Vec::new();
    for (_, inject) in FAULTS.iter().copied().flatten() {
        let mut facts = healthy_facts();
        facts.machine_checks = crate::groups::machine_checks();
        inject(&mut facts);
        for check in GROUPS.iter().flat_map(|group| group.checks) {
            let verdict = facts
                .evaluate(check)
                .unwrap_or_else(|| check.verdict(&facts));
            problems.extend(
                verdict
                    .problems()
                    .iter()
                    .map(|problem| (check, problem.clone())),
            );
        }
    }
    problems
}

#[test]
fn remedies_contain_no_uppercase_placeholders() {
    const ACRONYMS: &str =
        "ACL ACME API CA CPU DNS HTTP HTTPS JWT NAT PEM PROXY RES SNI SSD TCP TLS TTL UDP UI URL";
    for (check, problem) in injected_problems() {
        let text = format!("{} {}", check.hint, problem.remedy);
        let words = text.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
        for word in words
            .filter(|word| word.len() > 1 && word.bytes().all(|letter| letter.is_ascii_uppercase()))
        {
            assert!(
                ACRONYMS.split(' ').any(|known| known == word),
                "{}: {text}",
                check.id
            );
        }
    }
}

#[test]
fn node_service_and_config_problems_have_subject() {
    for (check, problem) in injected_problems() {
        let groups = ["config.", "dns.", "locks.", "mesh.", "services.", "views."];
        assert!(
            problem.subject.is_some() || !groups.iter().any(|group| check.id.starts_with(group)),
            "{problem:?}"
        );
    }
}

#[test]
fn every_ineffective_setting_is_reported() {
    let mut facts = healthy_facts();
    let mut entries: Vec<Value> = (0..9)
        .map(|n| {
            let services = json!([{"Name": "a", "SDS": {"ClusterName": "c"}}]);
            let name = format!("p{n}");
            json!({"Kind": "terminating-gateway", "Name": name, "ModifyIndex": 9,
                   "Services": services})
        })
        .collect();
    entries.push(json!({"Kind": "service-defaults", "Name": "web", "ExternalSNI": "a", "Expose": {"Checks": true}}));
    entries.push(json!({"Kind": "service-resolver", "Name": "api", "Redirect": {"Service": "web", "Datacenter": "dc1"}}));
    entries.push(json!({"Kind": "of a newer version", "Name": "x"}));
    *at(&mut facts, paths::ENTRIES) = entries.into();
    let mut verdicts = verdicts(&facts).into_iter();
    let settings = verdicts.find(|(id, _)| *id == "mesh.settings");
    let Some((_, CheckVerdict::Warning(named))) = settings else {
        panic!("no warning");
    };
    assert_eq!(named.len(), 11, "{named:?}");
    for expected in [
        "terminating-gateway p8: Services[0].SDS has no effect: ",
        "service-defaults web: Expose.Checks has no effect: ",
        "service-defaults web: ExternalSNI has no effect: ",
    ] {
        assert!(
            named.iter().any(|one| one.text.starts_with(expected)),
            "{named:?}"
        );
    }
}

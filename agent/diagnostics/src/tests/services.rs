//! Fault cases for the service and lock checks.

use serde_json::{Value, json};

use super::{Fault, NOW, at};
use crate::CheckProblem;
use crate::facts::CheckFacts;
use crate::paths;

pub(super) const FAULTS: &[Fault] = &[
    (&["containers.labels"], |facts| {
        at(facts, paths::CONTAINERS)["Containers"][0]["Problems"] =
            json!(["there is no label weft.alow"]);
    }),
    (&["containers.scope"], |facts| {
        *at(facts, paths::UNSCOPED_SERVICES) = json!({"shop/db": []});
        let instances = ["n1", "n2"].map(|node| json!({"Node": {"Node": node}, "Service": {"Service": "db", "Meta": {"weft-project": "shop"}}}));
        let path = format!("{}shop/db", paths::INSTANCES);
        facts.responses.insert(path, Ok(json!(instances).into()));
    }),
    (&["services.healthy"], |facts| {
        let services = &mut at(facts, paths::OVERVIEW)["Services"];
        services[0]["Critical"] = 2.into();
        services[2] = json!({"Name": "db-sidecar-proxy", "Total": 2, "Critical": 2});
    }),
    // The instance list is empty because the token is not allowed to read it.
    (&["services.healthy"], db_has_empty_instance_list),
    (&["services.timeouts"], |facts| {
        *at(facts, paths::CRITICAL_CHECKS) = json!([
            {"Name": "alive", "ServiceName": "db", "Node": "n3", "Output": "Timed out (30s) running check"},
            {"Name": "port", "ServiceName": "db", "Node": "n4", "Output": "connection refused"},
        ]);
    }),
    (&["services.flapping"], |facts| {
        flaps(facts, &db_check(), 3, 0);
    }),
    // The health check never passes, even after the instance restarts.
    (&["services.healthy"], |facts| {
        db_fails(facts, &db_check());
        changed(facts, &db_check(), 70, ["", "critical"]);
        changed(facts, &db_check(), 2, ["", "critical"]);
    }),
    (&["services.healthy"], |facts| {
        db_fails(facts, &db_check());
        changed(facts, &db_check(), 9, ["", "critical"]);
        changed(facts, &db_check(), 8, ["critical", "passing"]);
        changed(facts, &db_check(), 2, ["passing", "critical"]);
    }),
    (&["agent.maintenance"], |facts| {
        db_fails(
            facts,
            &json!({"Node": "n3", "CheckID": "_node_maintenance", "Status": "critical"}),
        );
    }),
    (&["services.gone"], |facts| removed(facts, "db", 30)),
    (&["services.gone"], |facts| {
        removed(facts, "blog", 30);
        let route = json!({"Kind": "http-route", "Name": "blog", "Rules": [{"Services": [{"Name": "blog"}]}]});
        at(facts, paths::ENTRIES)
            .as_array_mut()
            .unwrap()
            .push(route);
    }),
    (&["locks.failed_nodes"], |facts| {
        *at(facts, paths::CRITICAL_CHECKS) = json!([{"Node": "n3", "CheckID": "serfHealth"}]);
        *at(facts, paths::SESSIONS) = json!([
            {"ID": "a", "Name": "backup", "Node": "n3", "TTL": "", "NodeChecks": []},
            {"ID": "b", "Name": "cron", "Node": "n3", "TTL": "30s", "NodeChecks": []},
        ]);
    }),
    (&["locks.endless"], |facts| {
        *at(facts, paths::SESSIONS) = json!([
            {"ID": "a", "Node": "c1", "TTL": "", "NodeChecks": [], "ServiceChecks": null},
        ]);
    }),
];

pub(super) fn db_check() -> Value {
    json!({"Node": "n3", "CheckID": "alive", "ServiceID": "db-1", "ServiceName": "db", "Status": "critical"})
}

/// Makes `check` fail for all instances of `db`.
pub(super) fn db_fails(facts: &mut CheckFacts, check: &Value) {
    at(facts, paths::OVERVIEW)["Services"][0]["Critical"] = 2.into();
    facts.responses.insert(
        format!("{}db", paths::INSTANCES),
        Ok(json!([{"Checks": [check]}]).into()),
    );
}

/// Marks `db` as unhealthy in both reads of the catalog overview, and empties its instance list.
pub(super) fn db_has_empty_instance_list(facts: &mut CheckFacts) {
    db_fails(facts, &db_check());
    *at(facts, &format!("{}db", paths::INSTANCES)) = json!([]);
    let overview = at(facts, paths::OVERVIEW).clone();
    facts
        .responses
        .insert(paths::LATER_OVERVIEW.to_owned(), Ok(overview.into()));
}

/// Records a status change as the newest change of a health check. An empty status means that the check does not exist
/// before or after the change.
pub(super) fn changed(
    facts: &mut CheckFacts,
    check: &Value,
    seconds_ago: u64,
    statuses: [&str; 2],
) {
    let [before, after] = statuses.map(|status| {
        let mut check = check.clone();
        check["Status"] = status.into();
        (!status.is_empty()).then_some(check)
    });
    let change = json!({"AtMillis": NOW.get() - seconds_ago * 1_000, "Name": "db", "Before": before, "After": after});
    at(facts, paths::CHECK_CHANGES)["Changes"]
        .as_array_mut()
        .unwrap()
        .insert(0, change);
}

pub(super) fn flaps(facts: &mut CheckFacts, check: &Value, times: u64, seconds_ago: u64) {
    for age in (0..times).rev().map(|round| seconds_ago + 10 * round) {
        changed(facts, check, age + 4, ["passing", "critical"]);
        changed(facts, check, age, ["critical", "passing"]);
    }
}

/// Removes the last instance of a service.
pub(super) fn removed(facts: &mut CheckFacts, name: &str, seconds_ago: u64) {
    at(facts, paths::OVERVIEW)["Services"]
        .as_array_mut()
        .unwrap()
        .retain(|service| !service["Name"].as_str().unwrap().starts_with(name));
    let change = json!({"AtMillis": NOW.get() - seconds_ago * 1_000, "Name": name, "Node": "n3", "Who": "ci", "Before": {"ID": "one"}});
    at(facts, paths::SERVICE_CHANGES)["Changes"]
        .as_array_mut()
        .unwrap()
        .insert(0, change);
}

pub(super) fn problem(facts: &CheckFacts, id: &str) -> CheckProblem {
    let (_, verdict) = super::verdicts(facts)
        .into_iter()
        .find(|(other, _)| *other == id)
        .unwrap();
    verdict.problems()[0].clone()
}

#[test]
fn node_is_suspected_when_service_is_down_or_deregistered() {
    let mut facts = super::healthy_facts();
    db_fails(&mut facts, &db_check());
    let suspects = problem(&facts, "services.healthy").suspects;
    assert_eq!(
        Vec::from_iter(suspects.iter().map(|one| &one.name)),
        ["db", "n3"]
    );
    removed(&mut facts, "db", 130);
    let gone = problem(&facts, "services.gone");
    assert_eq!(gone.suspects[0].name, "n3");
    assert!(gone.text.ends_with("called by web: its last instance, one on n3, was deregistered 2 min ago with the token \"ci\""));
}

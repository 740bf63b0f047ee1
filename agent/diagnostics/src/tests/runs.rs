//! Tests complete check runs against a mock agent with canned responses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde_json::{Value, json};
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use super::{NOW, at, healthy_facts, set_gauge};
use crate::facts::CheckFacts;
use crate::paths;
use crate::{AGENT_ANSWERS, CheckVerdict, FactSource, findings, run_checks};

/// Mock of an agent on another machine.
struct RemoteAgent {
    responses: BTreeMap<String, Result<Value, String>>,
    requested: Mutex<BTreeSet<String>>,
}

impl RemoteAgent {
    fn new(facts: CheckFacts) -> Self {
        let responses = facts.responses.into_iter();
        Self {
            responses: responses
                .map(|(path, response)| (path, response.map(|response| response.json().clone())))
                .collect(),
            requested: Mutex::default(),
        }
    }

    fn requested(&self) -> Vec<String> {
        self.requested.lock().iter().cloned().collect()
    }
}

#[async_trait]
impl FactSource for RemoteAgent {
    async fn get(&self, path: &str, _: &[(&str, &str)]) -> Result<Value, String> {
        self.requested.lock().insert(path.to_owned());
        let response = self.responses.get(path).cloned();
        response.unwrap_or_else(|| Err("the agent returned 404: not found".to_owned()))
    }

    fn is_local(&self) -> bool {
        false
    }
}

/// A clock that is frozen at [`NOW`].
struct FrozenTestClock;

impl Clock for FrozenTestClock {
    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }

    fn wall(&self) -> UnixMillis {
        NOW
    }
}

/// Runs the checks with IDs that start with `only` and returns their verdicts.
async fn run(agent: &RemoteAgent, only: &str) -> Vec<(&'static str, CheckVerdict)> {
    let reports = run_checks(agent, &FrozenTestClock, &|id| id.starts_with(only)).await;
    let outcomes = reports.into_iter().flat_map(|report| report.outcomes);
    outcomes
        .map(|outcome| (outcome.id, outcome.verdict))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn only_necessary_requests_are_sent() {
    let agent = RemoteAgent::new(healthy_facts());
    let leader = CheckVerdict::Passed("10.0.0.1:8300".to_owned());
    assert_eq!(
        run(&agent, "servers.leader").await,
        [("servers.leader", leader)]
    );
    assert_eq!(agent.requested(), [paths::SELF, paths::LEADER]);
}

#[tokio::test(start_paused = true)]
async fn unreachable_agent_is_reported_regardless_of_check_filter() {
    let mut facts = healthy_facts();
    let unreachable_error = Err("connection refused".to_owned());
    facts
        .responses
        .insert(paths::SELF.to_owned(), unreachable_error);
    let agent = RemoteAgent::new(facts);
    let verdicts = run(&agent, "dns.answers").await;
    let failed = CheckVerdict::failed("connection refused");
    let skipped = CheckVerdict::skipped("connection refused");
    assert_eq!(
        verdicts,
        [(AGENT_ANSWERS, failed), ("dns.answers", skipped)]
    );
    assert_eq!(agent.requested(), [paths::SELF]);
}

#[tokio::test(start_paused = true)]
async fn permissions_check_lists_requests_denied_for_other_checks() {
    let mut facts = healthy_facts();
    let refusal = "the agent returned 403: Permission denied".to_owned();
    facts
        .responses
        .insert(paths::ROOTS.to_owned(), Err(refusal));
    let verdicts = run(&RemoteAgent::new(facts), "").await;
    let mut permissions = verdicts.iter().filter(|(id, _)| *id == "agent.permissions");
    let missing = CheckVerdict::warning("no permission to read /v1/connect/ca/roots");
    assert_eq!(permissions.next(), Some(&("agent.permissions", missing)));
}

#[tokio::test(start_paused = true)]
async fn only_leader_reports_cluster_wide_problems() {
    let faulty = |is_leader: bool| {
        let mut facts = healthy_facts();
        at(&mut facts, paths::MEMBERS)[0]["Status"] = 4.into();
        set_gauge(&mut facts, "weft_agent_held_entries", 2);
        let gauges = at(&mut facts, paths::METRICS)["Gauges"].as_array_mut();
        let leads = json!({"Name": "weft_raft_is_leader", "Value": u8::from(is_leader)});
        gauges.unwrap().push(leads);
        RemoteAgent::new(facts)
    };
    for (is_leader, expected) in [
        (false, &["agent.lost_registrations"][..]),
        (
            true,
            &["agent.lost_registrations", "servers.known", "gossip.failed"],
        ),
    ] {
        let agent = faulty(is_leader);
        let found = findings(&agent, &FrozenTestClock, crate::FindingScope::Passive).await;
        let ids: Vec<&str> = found.iter().map(|finding| finding.id.as_str()).collect();
        assert_eq!(ids, expected);
        assert!(found.iter().all(|finding| !finding.hint.is_empty()));
        let requested = agent.requested();
        let beyond = requested
            .iter()
            .filter(|path| !path.starts_with("/v1/agent/"));
        assert_eq!(beyond.count() > 0, is_leader, "{requested:?}");
        assert!(!requested.iter().any(|path| path == paths::KEYRING));
    }
}

#[tokio::test(start_paused = true)]
async fn missing_token_and_unreachable_servers_have_distinct_messages() {
    for (error, cause) in [
        (
            "the agent returned 403: Permission denied: anonymous token lacks permission",
            "you have no token",
        ),
        (
            "the agent returned 500: the token could not be checked: no server could resolve it",
            "the agent cannot reach a server",
        ),
    ] {
        let mut facts = healthy_facts();
        facts
            .responses
            .insert(paths::SELF.to_owned(), Err(error.to_owned()));
        let own = json!({"Findings": [{"ID": "views.served", "Status": "critical", "Detail": "outdated", "Hint": "reconnect"}]});
        facts
            .responses
            .insert(paths::OWN_FINDINGS.to_owned(), Ok(own.into()));
        let mut verdicts = run(&RemoteAgent::new(facts), "").await;
        verdicts.retain(|(_, verdict)| !verdict.problems().is_empty());
        let ids: Vec<_> = verdicts.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, ["agent.permissions", "agent.own_findings"]);
        assert!(verdicts[0].1.detail().starts_with(cause), "{verdicts:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn keyring_is_not_requested_when_gossip_is_unencrypted() {
    let mut facts = healthy_facts();
    at(&mut facts, paths::SELF)["Stats"] = json!({"serf_lan": {"encrypted": "false"}});
    let agent = RemoteAgent::new(facts);
    run(&agent, "gossip").await;
    assert!(!agent.requested().iter().any(|path| path == paths::KEYRING));
}

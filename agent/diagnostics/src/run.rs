//! Runs the checks, either for the command line or for an agent's reports.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use weft_proto::clock::Clock;
use weft_proto::v1;

use super::agent::ANSWERS;
use super::diagnostic_check::CheckGroupReport;
use super::facts::{AgentCheck, CheckFacts, CheckScope};
use super::groups::GROUPS;
use super::paths::{METRICS, SELF};
use super::source::FactSource;
use super::verdict::CheckVerdict;
use crate::agent::WITHOUT_ACCESS;

/// Maximum number of rounds of fetching missing facts. Several rounds are needed when one response reveals the need for
/// another request.
const ROUNDS_MAX: usize = 8;
/// Delay before a failed check is repeated for confirmation. Filters out transient failures, such as during a
/// registration or an election.
const CONFIRMATION_DELAY: Duration = Duration::from_secs(2);

/// Runs the checks selected by `is_wanted` and returns the results by group. An unreachable agent or a rejected token
/// is always reported.
pub fn run_checks<'a>(
    source: &'a dyn FactSource,
    clock: &'a dyn Clock,
    is_wanted: &'a (dyn Fn(&str) -> bool + Sync),
) -> BoxFuture<'a, Vec<CheckGroupReport>> {
    Box::pin(async move {
        run(
            source,
            clock,
            CheckFacts::new(CheckScope::Command),
            &|_, id| is_wanted(id),
        )
        .await
    })
}

/// Selects the findings that an agent collects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingScope {
    /// Findings about the agent's own machine, for the agent's reports.
    Machine,
    /// Findings about the cluster and the whole mesh, computed on the queried server. Requests a report from every
    /// agent.
    Cluster,
    /// Findings about the agent's own machine and, on the leader, about the cluster. Skips tests that other programs
    /// can observe.
    Passive,
}

/// Runs the checks in the `wanted` scope and returns one finding per problem. Unless the scope is
/// [`FindingScope::Passive`], failed checks are repeated after a short delay for confirmation.
pub fn findings<'a>(
    source: &'a dyn FactSource,
    clock: &'a dyn Clock,
    wanted: FindingScope,
) -> BoxFuture<'a, Vec<v1::ObservedFinding>> {
    Box::pin(async move {
        let scope = match wanted {
            FindingScope::Cluster => CheckScope::Mesh,
            FindingScope::Passive if is_leader(source, clock).await => CheckScope::Cluster,
            FindingScope::Machine | FindingScope::Passive => CheckScope::Agent,
        };
        let facts = || {
            let mut facts = CheckFacts::new(scope);
            facts.is_passive = wanted == FindingScope::Passive;
            facts
        };
        let is_in_scope =
            |of: CheckScope| wanted != FindingScope::Cluster || of != CheckScope::Agent;
        let mut reports = run(source, clock, facts(), &|of, _| is_in_scope(of)).await;
        let failures = reports
            .iter()
            .flat_map(|report| &report.outcomes)
            .filter(|outcome| matches!(outcome.verdict, CheckVerdict::Failed(_)));
        let failed: BTreeSet<&str> = failures.map(|outcome| outcome.id).collect();
        if !failed.is_empty() && wanted != FindingScope::Passive {
            tokio::time::sleep(CONFIRMATION_DELAY).await;
            reports.iter_mut().for_each(|report| {
                report
                    .outcomes
                    .retain(|outcome| !failed.contains(outcome.id))
            });
            reports.extend(run(source, clock, facts(), &|_, id| failed.contains(id)).await);
        }
        reports
            .iter()
            .flat_map(CheckGroupReport::findings)
            .map(|found| found.finding)
            .collect()
    })
}

/// Returns `true` if the agent is the Raft leader.
async fn is_leader(source: &dyn FactSource, clock: &dyn Clock) -> bool {
    let mut facts = CheckFacts::new(CheckScope::Agent);
    if facts.require_response(METRICS).is_err() {
        facts.fetch_missing(source, clock).await;
    }
    let leads = facts.metric("weft_raft_is_leader");
    leads.is_ok_and(|leads| leads > 0.0)
}

/// Returns the IDs of the cluster-wide checks.
fn cluster_checks() -> BTreeSet<&'static str> {
    let groups = GROUPS.iter();
    let groups = groups.filter(|group| group.scope == CheckScope::Cluster);
    let checks = groups.flat_map(|group| group.checks);
    checks.map(|check| check.id).collect()
}

async fn run(
    source: &dyn FactSource,
    clock: &dyn Clock,
    mut facts: CheckFacts,
    is_wanted: &(dyn Fn(CheckScope, &str) -> bool + Sync),
) -> Vec<CheckGroupReport> {
    let scope = facts.scope;
    facts.cluster_checks = cluster_checks();
    facts.machine_checks = super::groups::machine_checks();
    // Fetch `/v1/agent/self` first, because the other requests are pointless if the agent does not respond.
    if facts.require_response(SELF).is_err() {
        facts.fetch_missing(source, clock).await;
    }
    let is_unreachable = facts.unreachable_error().is_some();
    let is_token_rejected = facts.access_error().is_some();
    let groups = GROUPS.iter().filter(|group| group.scope <= scope);
    let checks = groups.flat_map(|group| {
        let checks = group.checks.iter().filter(move |check| {
            is_wanted(group.scope, check.id)
                || (is_unreachable && check.id == ANSWERS)
                || (is_token_rejected && WITHOUT_ACCESS.contains(&check.id))
        });
        checks.map(move |check| (group.heading, check))
    });
    let checks: Vec<(&'static str, &'static AgentCheck)> = checks.collect();
    let mut verdicts: BTreeMap<&'static str, CheckVerdict> = BTreeMap::new();
    for _ in 0..ROUNDS_MAX {
        for (_, check) in &checks {
            if !verdicts.contains_key(check.id)
                && let Some(verdict) = facts.evaluate(check)
            {
                verdicts.insert(check.id, verdict);
            }
        }
        if verdicts.len() == checks.len() {
            break;
        }
        facts.fetch_missing(source, clock).await;
    }
    let mut reports: Vec<CheckGroupReport> = Vec::new();
    for (group, check) in checks {
        let verdict = verdicts.remove(check.id);
        let verdict =
            verdict.unwrap_or_else(|| CheckVerdict::skipped("the check needs too many requests"));
        let outcome = check.outcome(verdict);
        match reports.last_mut().filter(|report| report.group == group) {
            Some(report) => report.outcomes.push(outcome),
            None => reports.push(CheckGroupReport {
                group,
                outcomes: vec![outcome],
            }),
        }
    }
    reports
}

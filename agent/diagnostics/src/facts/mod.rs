//! Collects the facts that checks evaluate: responses from the agent's API and results of tests on its host.
//!
//! Tracks which facts are still missing, and fetches them with a timeout.

mod fetched_response;
mod typed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::Deserialize as _;
use serde_json::Value;
use weft_api::observation::ObservationCoverage;
use weft_base::saturating_millis;
use weft_proto::clock::{Clock, rfc3339};
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::{ServiceName, WILDCARD};

use self::fetched_response::FetchedResponse;
use super::diagnostic_check::DiagnosticCheck;
use super::local_test::{LocalTest, LocalTestResult};
use super::namespaces;
use super::paths::{
    ANOMALIES, CHECK_CHANGES, CONFIRMED_READ, ENTRIES, FINDINGS, INSTANCES, KEYRING, MEMBERS,
    MESH_PROXIES, OWN_FINDINGS, SELF, SERVICE_CHANGES, TRAFFIC,
};
use super::source::FactSource;
use super::verdict::CheckVerdict;

/// Maximum number of concurrent requests to the agent. A check may read thousands of policies, and the agent limits the
/// connections per client.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// Timeout of a request to the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// Endpoints that collect a report from every agent.
const REPORTS: [&str; 4] = [ANOMALIES, TRAFFIC, MESH_PROXIES, FINDINGS];
/// Delay before retrying a request when some agents' reports are missing.
const REPORTS_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of retries for missing reports. Some agents may never report.
const REPORTS_REPEATED_MAX: usize = 6;
/// Maximum number of retries while reporting agents are still running their checks.
const PENDING_REPEATED_MAX: usize = 20;

/// Substring of the error message returned when no server can resolve the request's token.
pub(crate) const UNRESOLVED: &str = "the token could not be checked";

/// A check of a running agent.
pub(crate) type AgentCheck = DiagnosticCheck<CheckFacts>;

/// The context in which a check runs, ordered from narrowest to widest. A run does not send requests that require a
/// wider scope.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckScope {
    /// Runs on every agent, also for the web UI. Uses only the agent's local state.
    Agent,
    /// Runs on a single server for the web UI, because every agent would find the same problem.
    Cluster,
    /// Runs on a single server for the web UI, and collects reports from all agents.
    Mesh,
    /// Runs only in `weft check`, because the check concerns the user's invocation or detects short-lived conditions.
    #[default]
    Command,
}

/// A request that has query parameters or a non-default scope.
struct FactRequest {
    path: &'static str,
    query: &'static [(&'static str, &'static str)],
    scope: CheckScope,
}

/// Requests with special handling. Requests not listed here have no parameters, and [`scope_of`] determines their
/// scope.
const REQUESTS: &[FactRequest] = &[
    FactRequest {
        path: FINDINGS,
        query: &[("agents", "")],
        scope: CheckScope::Mesh,
    },
    FactRequest {
        path: OWN_FINDINGS,
        query: &[],
        scope: CheckScope::Command,
    },
    FactRequest {
        path: MEMBERS,
        query: &[("why", "1")],
        scope: CheckScope::Agent,
    },
    FactRequest {
        path: CONFIRMED_READ,
        query: &[("consistent", "")],
        scope: CheckScope::Cluster,
    },
    FactRequest {
        path: crate::paths::UNSCOPED_SERVICES,
        query: &[(
            "filter",
            r#"ServiceKind == "" and "weft-container" in ServiceMeta and "weft-project" in ServiceMeta and "weft-scope" not in ServiceMeta"#,
        )],
        scope: CheckScope::Command,
    },
    FactRequest {
        path: KEYRING,
        query: &[],
        scope: CheckScope::Command,
    },
    FactRequest {
        path: SERVICE_CHANGES,
        query: &[("kind", "service"), ("limit", "500")],
        scope: CheckScope::Cluster,
    },
    FactRequest {
        path: CHECK_CHANGES,
        query: &[("kind", "check"), ("limit", "500")],
        scope: CheckScope::Cluster,
    },
];

/// Responses of the agent, and results of tests on its machine.
#[derive(Default)]
pub(crate) struct CheckFacts {
    /// Responses by path, or error messages.
    pub(crate) responses: BTreeMap<String, Result<FetchedResponse, String>>,
    pub(crate) tests: BTreeMap<LocalTest, LocalTestResult>,
    pub(crate) now: UnixMillis,
    /// True if all facts that the other checks depend on were collected.
    pub(crate) is_complete: bool,
    /// Ids of the checks with the scope [`CheckScope::Cluster`].
    pub(crate) cluster_checks: BTreeSet<&'static str>,
    /// IDs of the checks with the scope [`CheckScope::Agent`]. Their problems are attributed to the agent's node by
    /// default.
    pub(crate) machine_checks: BTreeSet<&'static str>,
    /// Whether to skip tests that other programs can observe.
    pub(crate) is_passive: bool,
    pub(crate) scope: CheckScope,
    /// True if local tests cannot run, because the agent is on another machine or does not respond.
    is_remote: bool,
    missing: Mutex<MissingFacts>,
}

/// Facts that checks have requested but that have not been fetched yet.
#[derive(Default)]
struct MissingFacts {
    paths: BTreeSet<String>,
    tests: BTreeSet<LocalTest>,
    /// True if the most recently evaluated check requested a missing fact.
    needs_more_facts: bool,
    /// The error, if the most recently evaluated check read a response that cannot be decoded.
    decode_error: Option<String>,
}

impl CheckFacts {
    /// Creates an empty set of facts for checks with the given scope.
    pub(crate) fn new(scope: CheckScope) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    /// Evaluates a check. Returns `None` if the check needs facts that [`CheckFacts::fetch_missing`] must fetch first.
    pub(crate) fn evaluate(&self, check: &AgentCheck) -> Option<CheckVerdict> {
        self.missing.lock().needs_more_facts = false;
        self.missing.lock().decode_error = None;
        let mut verdict = check.verdict(self);
        // Some checks continue without an optional response. They must not pass if that response was malformed.
        if let CheckVerdict::Passed(_) = verdict
            && let Some(error) = self.missing.lock().decode_error.take()
        {
            verdict = CheckVerdict::Skipped(error);
        }
        if let CheckVerdict::Warning(problems) | CheckVerdict::Failed(problems) = &mut verdict
            && self.machine_checks.contains(check.id)
            && let Ok(node) = self.node_name()
        {
            for problem in problems
                .iter_mut()
                .filter(|problem| problem.subject.is_none())
            {
                *problem = std::mem::take(problem).about("node", node);
            }
        }
        (!self.missing.lock().needs_more_facts).then_some(verdict)
    }

    /// Fetches the missing facts that checks have requested.
    pub(crate) async fn fetch_missing(&mut self, source: &dyn FactSource, clock: &dyn Clock) {
        let missing = std::mem::take(self.missing.get_mut());
        self.now = clock.wall();
        self.is_complete = missing.paths.is_empty() && missing.tests.is_empty();
        let unreachable_error = self.unreachable_error();
        let locked = self.access_error().cloned();
        let scope = self.scope;
        let responses = missing.paths.into_iter().map(|path| {
            // Skip requests if the token is unusable, because list endpoints would return misleading empty results
            // instead of an error.
            let unreachable_error = unreachable_error
                .clone()
                .or_else(|| locked.clone().filter(|_| path != OWN_FINDINGS));
            async move {
                let response = match unreachable_error {
                    Some(why) => Err(why),
                    None => request(source, &path, scope).await,
                };
                (path, response.map(FetchedResponse::from))
            }
        });
        let responses = futures::stream::iter(Vec::from_iter(responses));
        let responses: Vec<_> = responses
            .buffer_unordered(CONCURRENT_REQUESTS_MAX)
            .collect()
            .await;
        self.responses.extend(responses);
        self.is_remote = !source.is_local() || self.unreachable_error().is_some();
        if !self.is_remote {
            let results = missing.tests.into_iter().map(|test| async move {
                let result = test.run().await;
                (test, result)
            });
            self.tests.extend(join_all(results).await);
        }
    }

    /// Returns the error if the agent is unreachable, or `None` if it responds.
    pub(crate) fn unreachable_error(&self) -> Option<String> {
        let why = self.responses.get(SELF)?.as_ref().err()?;
        self.access_error().is_none().then(|| why.clone())
    }

    /// Returns the error if the token is denied or no server can resolve it.
    pub(crate) fn access_error(&self) -> Option<&String> {
        let why = self.responses.get(SELF)?.as_ref().err();
        why.filter(|why| is_denied(why) || why.contains(UNRESOLVED))
    }

    /// Checks that the agent has responded to `path`, without decoding the response. If the response is unavailable,
    /// returns a "skipped" verdict as the error.
    pub(crate) fn require_response(&self, path: &str) -> Result<(), CheckVerdict> {
        self.response(path).map(|_| ())
    }

    /// Returns the agent's response for `path`, and schedules the request if it has not been sent yet.
    fn response(&self, path: &str) -> Result<&FetchedResponse, CheckVerdict> {
        match self.responses.get(path) {
            Some(Ok(response)) => Ok(response),
            Some(Err(why)) => Err(CheckVerdict::skipped(why)),
            None => {
                let mut missing = self.missing.lock();
                missing.paths.insert(path.to_owned());
                missing.needs_more_facts = true;
                Err(CheckVerdict::skipped("not requested"))
            }
        }
    }

    /// Returns the result of a local test. Skips the check if the agent runs on another machine.
    pub(crate) fn test(&self, test: LocalTest) -> Result<&LocalTestResult, CheckVerdict> {
        if let Some(result) = self.tests.get(&test) {
            return Ok(result);
        }
        if self.is_passive && test.is_observable() {
            return Err(CheckVerdict::skipped(
                "the test would affect other programs",
            ));
        }
        if !self.is_remote {
            let mut missing = self.missing.lock();
            missing.tests.insert(test);
            missing.needs_more_facts = true;
        }
        Err(CheckVerdict::skipped("the agent is on another machine"))
    }

    /// Returns the results of several tests, each paired with its associated value.
    pub(crate) fn test_all<T>(
        &self,
        tests: impl Iterator<Item = (T, LocalTest)>,
    ) -> Result<Vec<(T, &LocalTestResult)>, CheckVerdict> {
        // Collect before using `?`, so that all missing tests are scheduled in the same round.
        let results: Vec<_> = tests.map(|(of, test)| (of, self.test(test))).collect();
        let results = results.into_iter();
        results.map(|(of, result)| Ok((of, result?))).collect()
    }

    /// Defers the calling check until the facts for all other checks have been collected.
    pub(crate) fn defer_until_facts_complete(&self) -> Result<(), CheckVerdict> {
        if self.is_complete {
            return Ok(());
        }
        self.missing.lock().needs_more_facts = true;
        Err(CheckVerdict::skipped("other checks were not complete"))
    }

    /// Returns the time `days` days from now as an RFC 3339 string. The agent uses the same format, which sorts
    /// chronologically.
    pub(crate) fn in_days(&self, days: u64) -> String {
        self.time_after(Duration::from_hours(24 * days))
    }

    /// Returns the time `duration` from now as an RFC 3339 string.
    pub(crate) fn time_after(&self, duration: Duration) -> String {
        let millis = saturating_millis(duration);
        rfc3339(UnixMillis(self.now.get().saturating_add(millis)))
    }

    /// Returns the current time minus `duration`, as Unix time in milliseconds.
    pub(crate) fn millis_before(&self, duration: Duration) -> u64 {
        let millis = saturating_millis(duration);
        self.now.get().saturating_sub(millis)
    }
}

/// Returns `true` if `error` reports an HTTP 403 response.
pub(crate) fn is_denied(error: &str) -> bool {
    error.contains(" 403")
}

async fn request(source: &dyn FactSource, path: &str, scope: CheckScope) -> Result<Value, String> {
    let known = REQUESTS.iter().find(|one| one.path == path);
    if known.map_or_else(|| scope_of(path), |one| one.scope) > scope {
        return Err("only weft check sends this request".to_owned());
    }
    let query = known.map_or(&[][..], |one| one.query);
    let mut answer = send(source, path, query).await?;
    // Poll until the reports are complete. The first request triggers the agents' reports, and most arrive within a
    // second.
    for round in 0..PENDING_REPEATED_MAX {
        if !REPORTS.contains(&path) || !expects_more_reports(&answer, round) {
            break;
        }
        tokio::time::sleep(REPORTS_INTERVAL).await;
        answer = send(source, path, query).await?;
    }
    // An agent always lists itself as a member, so an empty list means that ACLs filtered the result.
    if path == MEMBERS && answer.as_array().is_some_and(Vec::is_empty) {
        return Err("the agent lists no members, which is treated as status 403".to_owned());
    }
    Ok(answer)
}

/// Returns `true` if the response lacks reports that may arrive before the next retry.
fn expects_more_reports(response: &Value, round: usize) -> bool {
    ObservationCoverage::deserialize(response).is_ok_and(|ObservationCoverage { nodes, .. }| {
        !nodes.pending.is_empty() || (!nodes.missing.is_empty() && round < REPORTS_REPEATED_MAX)
    })
}

/// Returns the scope of a request that is not listed in [`REQUESTS`].
fn scope_of(path: &str) -> CheckScope {
    if path.starts_with("/v1/agent/") {
        CheckScope::Agent
    } else if REPORTS.contains(&path) {
        CheckScope::Mesh
    } else {
        CheckScope::Cluster
    }
}

/// Sends a request. List endpoints that support namespaces are queried across all namespaces.
async fn send(
    source: &dyn FactSource,
    path: &str,
    query: &[(&str, &str)],
) -> Result<Value, String> {
    if let Some(name) = path.strip_prefix(INSTANCES).map(ServiceName::parse)
        && !name.is_in_default()
    {
        let path = format!("{INSTANCES}{}", name.name());
        return send_unchanged(source, &path, &[("ns", name.namespace())]).await;
    }
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    if !namespaces::LISTS.contains(&path) {
        return send_unchanged(source, path, query).await;
    }
    match send_unchanged(source, path, &[query, &[("ns", WILDCARD)]].concat()).await {
        Ok(mut answer) => {
            if path == ENTRIES {
                namespaces::qualify_entries(&mut answer);
            }
            Ok(answer)
        }
        // Retry without the `ns` parameter, which older agents and servers reject.
        Err(why) if why.contains(" 400") => send_unchanged(source, path, query).await,
        Err(why) => Err(why),
    }
}

async fn send_unchanged(
    source: &dyn FactSource,
    path: &str,
    query: &[(&str, &str)],
) -> Result<Value, String> {
    let answer = tokio::time::timeout(REQUEST_TIMEOUT, source.get(path, query)).await;
    answer.unwrap_or_else(|_| Err(format!("no response to {path} within {REQUEST_TIMEOUT:?}")))
}

//! Input of the checks: the agent's responses, and results of tests on its machine.
//!
//! Owns: the requests, their timeouts, and which facts are still missing.
//! Never: evaluates the facts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::Value;
use weft_base::saturating_millis;
use weft_proto::clock::{Clock, rfc3339};
use weft_proto::ids::UnixMillis;
use weft_proto::service_name::{ServiceName, WILDCARD};

use super::diagnostic_check::DiagnosticCheck;
use super::local_test::{LocalTest, LocalTestResult};
use super::namespaces;
use super::source::FactSource;
use super::text::field_text;
use super::verdict::CheckVerdict;

/// A check may read each of thousands of policies, and the agent limits the connections of a client.
const CONCURRENT_REQUESTS_MAX: usize = 64;
/// Timeout of a request to the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) const SELF: &str = "/v1/agent/self";
pub(crate) const MEMBERS: &str = "/v1/agent/members";
pub(crate) const METRICS: &str = "/v1/agent/metrics";
pub(crate) const HOST: &str = "/v1/agent/host";
pub(crate) const CHECKS: &str = "/v1/agent/checks";
pub(crate) const SERVICES: &str = "/v1/agent/services";
pub(crate) const VIEWS: &str = "/v1/agent/views";
pub(crate) const CONTAINERS: &str = "/v1/agent/containers";
pub(crate) const PROXIES: &str = "/v1/agent/connect/proxies";
pub(crate) const OWN_TOKENS: &str = "/v1/agent/own-tokens";
pub(crate) const HISTORY: &str = "/v1/agent/history";
/// What the agent finds itself. It needs neither a token nor a server.
pub(crate) const OWN_FINDINGS: &str = "/v1/agent/findings";
/// Config entries of all kinds.
pub(crate) const ENTRIES: &str = "/v1/config/";
pub(crate) const LEADER: &str = "/v1/status/leader";
pub(crate) const SERVERS: &str = "/v1/operator/autopilot/state";
pub(crate) const UPGRADE: &str = "/v1/operator/upgrade";
pub(crate) const KEYRING: &str = "/v1/operator/keyring";
pub(crate) const ROOTS: &str = "/v1/connect/ca/roots";
pub(crate) const CA_PROVIDER: &str = "/v1/operator/ca/provider";
pub(crate) const AUTH_METHODS: &str = "/v1/acl/auth-methods";
/// One auth method; its name follows.
pub(crate) const AUTH_METHOD: &str = "/v1/acl/auth-method/";
pub(crate) const BINDING_RULES: &str = "/v1/acl/binding-rules";
pub(crate) const POLICIES: &str = "/v1/acl/policies";
/// One policy with its rules; its id follows.
pub(crate) const POLICY: &str = "/v1/acl/policy/";
pub(crate) const NAMESPACES: &str = "/v1/namespaces";
/// A small read that the leader must confirm; there is no such node.
pub(crate) const CONFIRMED_READ: &str = "/v1/session/node/weft-check";
/// Number of instances by service and status.
pub(crate) const OVERVIEW: &str = "/v1/internal/ui/catalog-overview";
/// The overview once more, after the instances were read. The part after `?` only makes the key unique.
pub(crate) const LATER_OVERVIEW: &str = "/v1/internal/ui/catalog-overview?later";
/// The history and the agent's checks once more, in this order, after an instance looked faulty.
pub(crate) const LATER_HISTORY: &str = "/v1/agent/history?later";
pub(crate) const LATER_CHECKS: &str = "/v1/agent/checks?later";
pub(crate) const CRITICAL_CHECKS: &str = "/v1/health/state/critical";
/// Recent changes of the status of checks.
pub(crate) const CHECK_CHANGES: &str = "/v1/internal/ui/changes";
/// Recent registrations and removals of instances. The part after `?` only makes the key unique.
pub(crate) const SERVICE_CHANGES: &str = "/v1/internal/ui/changes?kind=service";
/// Instances of a service with their checks; its name follows.
pub(crate) const INSTANCES: &str = "/v1/health/service/";
pub(crate) const SESSIONS: &str = "/v1/session/list";
pub(crate) const ACL_TOKENS: &str = "/v1/acl/tokens";
/// Routes of a service; its name follows.
pub(crate) const CHAIN: &str = "/v1/internal/ui/chain/";
/// Calls of the last minute in the whole mesh.
pub(crate) const TRAFFIC: &str = "/v1/internal/ui/traffic";
/// Failed and refused requests in the whole mesh.
pub(crate) const REFUSALS: &str = "/v1/internal/ui/refusals";
/// Calls that differ from the minutes before.
pub(crate) const ANOMALIES: &str = "/v1/internal/ui/anomalies";
/// Proxies of the whole mesh.
pub(crate) const MESH_PROXIES: &str = "/v1/internal/ui/proxies";
/// Findings of all agents.
pub(crate) const FINDINGS: &str = "/v1/internal/ui/diagnostics";

/// Requests that make all agents report.
const REPORTS: [&str; 5] = [ANOMALIES, TRAFFIC, REFUSALS, MESH_PROXIES, FINDINGS];
/// Pause before such a request is repeated because reports are missing.
const REPORTS_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of repetitions. Some agents may not report at all.
const REPORTS_REPEATED_MAX: usize = 6;
/// Maximum number of repetitions while agents that report have not finished their checks.
const PENDING_REPEATED_MAX: usize = 20;

/// In the error of a request whose token no server can resolve.
pub(crate) const UNRESOLVED: &str = "the token could not be checked";

/// A check of a running agent.
pub(crate) type AgentCheck = DiagnosticCheck<CheckFacts>;

/// Where a check runs. Requests of a later scope than that of the run are not sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CheckScope {
    /// On every agent, also for the web UI: it needs only what the agent knows itself.
    Agent,
    /// For the web UI, on one server: every agent would find the same problem.
    Cluster,
    /// For the web UI, on one server, and it makes all agents report.
    Mesh,
    /// Only in `weft check`: it concerns the user's request, or finds what lasts for moments.
    #[default]
    Command,
}

/// A request with parameters, or one that not every agent sends.
struct FactRequest {
    path: &'static str,
    query: &'static [(&'static str, &'static str)],
    scope: CheckScope,
}

/// All others have no parameters, and the scope of [`scope_of`].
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
    pub(crate) responses: BTreeMap<String, Result<Value, String>>,
    pub(crate) tests: BTreeMap<LocalTest, LocalTestResult>,
    pub(crate) now: UnixMillis,
    /// All facts are there that other checks need.
    pub(crate) is_complete: bool,
    /// Ids of the checks with the scope [`CheckScope::Cluster`].
    pub(crate) cluster_checks: BTreeSet<&'static str>,
    /// Ids of the checks with the scope [`CheckScope::Agent`]. By default, their problems are about the agent's node.
    pub(crate) machine_checks: BTreeSet<&'static str>,
    /// Tests that another program would notice are skipped.
    pub(crate) is_passive: bool,
    pub(crate) scope: CheckScope,
    /// Nothing can be tested here, because the agent runs on another machine or does not answer.
    is_remote: bool,
    missing: Mutex<MissingFacts>,
}

/// Facts that checks needed and did not find.
#[derive(Default)]
struct MissingFacts {
    paths: BTreeSet<String>,
    tests: BTreeSet<LocalTest>,
    /// The last evaluated check needs more facts.
    is_noted: bool,
}

impl CheckFacts {
    /// No facts yet, for checks of this scope.
    pub(crate) fn new(scope: CheckScope) -> Self {
        Self {
            scope,
            ..Self::default()
        }
    }

    /// The verdict of a check; `None` if it needs facts that [`CheckFacts::fetch_missing`] has to fetch first.
    pub(crate) fn evaluate(&self, check: &AgentCheck) -> Option<CheckVerdict> {
        self.missing.lock().is_noted = false;
        let mut verdict = check.verdict(self);
        if let CheckVerdict::Warning(problems) | CheckVerdict::Failed(problems) = &mut verdict
            && self.machine_checks.contains(check.id)
            && let Ok(node) = self.node_name()
        {
            for problem in problems
                .iter_mut()
                .filter(|problem| problem.subject.is_none())
            {
                *problem = std::mem::take(problem).about("node", &node);
            }
        }
        (!self.missing.lock().is_noted).then_some(verdict)
    }

    /// Fetches the facts that checks needed and did not find.
    pub(crate) async fn fetch_missing(&mut self, source: &dyn FactSource, clock: &dyn Clock) {
        let missing = std::mem::take(self.missing.get_mut());
        self.now = clock.wall();
        self.is_complete = missing.paths.is_empty() && missing.tests.is_empty();
        let silence = self.silence();
        let locked = self.access_error().cloned();
        let scope = self.scope;
        let responses = missing.paths.into_iter().map(|path| {
            // Without a usable token, lists would be empty instead of refused.
            let silence = silence
                .clone()
                .or_else(|| locked.clone().filter(|_| path != OWN_FINDINGS));
            async move {
                let response = match silence {
                    Some(why) => Err(why),
                    None => request(source, &path, scope).await,
                };
                (path, response)
            }
        });
        let responses = futures::stream::iter(Vec::from_iter(responses));
        let responses: Vec<_> = responses
            .buffer_unordered(CONCURRENT_REQUESTS_MAX)
            .collect()
            .await;
        self.responses.extend(responses);
        self.is_remote = !source.is_local() || self.silence().is_some();
        if !self.is_remote {
            let results = missing.tests.into_iter().map(|test| async move {
                let result = test.run().await;
                (test, result)
            });
            self.tests.extend(join_all(results).await);
        }
    }

    /// Why the agent does not answer; `None` if it does.
    pub(crate) fn silence(&self) -> Option<String> {
        let why = self.responses.get(SELF)?.as_ref().err()?;
        self.access_error().is_none().then(|| why.clone())
    }

    /// Why the agent does not accept the token: it is refused, or no server can resolve it.
    pub(crate) fn access_error(&self) -> Option<&String> {
        let why = self.responses.get(SELF)?.as_ref().err();
        why.filter(|why| is_denied(why) || why.contains(UNRESOLVED))
    }

    /// The agent's response to `path`. Without one, the check is skipped.
    pub(crate) fn response(&self, path: &str) -> Result<&Value, CheckVerdict> {
        match self.responses.get(path) {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(why)) => Err(CheckVerdict::skipped(why)),
            None => {
                let mut missing = self.missing.lock();
                missing.paths.insert(path.to_owned());
                missing.is_noted = true;
                Err(CheckVerdict::skipped("not requested"))
            }
        }
    }

    pub(crate) fn node_name(&self) -> Result<String, CheckVerdict> {
        Ok(field_text(&self.response(SELF)?["Config"], "NodeName"))
    }

    /// The items of a list, or the values of an object.
    pub(crate) fn rows(&self, path: &str) -> Result<Vec<&Value>, CheckVerdict> {
        Ok(match self.response(path)? {
            Value::Object(rows) => rows.values().collect(),
            rows => rows.as_array().into_iter().flatten().collect(),
        })
    }

    /// The result of a test on this machine. On another machine than the agent's, the check is skipped.
    pub(crate) fn test(&self, test: LocalTest) -> Result<&LocalTestResult, CheckVerdict> {
        if let Some(result) = self.tests.get(&test) {
            return Ok(result);
        }
        if self.is_passive && test.is_noticeable() {
            return Err(CheckVerdict::skipped(
                "the test would affect other programs",
            ));
        }
        if !self.is_remote {
            let mut missing = self.missing.lock();
            missing.tests.insert(test);
            missing.is_noted = true;
        }
        Err(CheckVerdict::skipped("the agent is on another machine"))
    }

    /// The results of several tests, each with the value beside it.
    pub(crate) fn test_all<T>(
        &self,
        tests: impl Iterator<Item = (T, LocalTest)>,
    ) -> Result<Vec<(T, &LocalTestResult)>, CheckVerdict> {
        // Notes all of them before the first one ends the check.
        let results: Vec<_> = tests.map(|(of, test)| (of, self.test(test))).collect();
        let results = results.into_iter();
        results.map(|(of, result)| Ok((of, result?))).collect()
    }

    /// Ends a check until all facts are there that other checks need.
    pub(crate) fn wait_for_others(&self) -> Result<(), CheckVerdict> {
        if self.is_complete {
            return Ok(());
        }
        self.missing.lock().is_noted = true;
        Err(CheckVerdict::skipped("other checks were not complete"))
    }

    /// The time in `days` days, in the agent's format, which sorts like the times.
    pub(crate) fn in_days(&self, days: u64) -> String {
        self.time_after(Duration::from_hours(24 * days))
    }

    /// The time after this duration, in the same format.
    pub(crate) fn time_after(&self, duration: Duration) -> String {
        let millis = saturating_millis(duration);
        rfc3339(UnixMillis(self.now.get().saturating_add(millis)))
    }

    /// Unix time in milliseconds, this duration ago.
    pub(crate) fn millis_before(&self, duration: Duration) -> u64 {
        let millis = saturating_millis(duration);
        self.now.get().saturating_sub(millis)
    }
}

/// Whether the agent answered, but refused to show something.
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
    // The first request makes agents report, and most reports arrive within a second.
    for round in 0..PENDING_REPEATED_MAX {
        let lacks = |list: &str| {
            answer["Nodes"][list]
                .as_array()
                .is_some_and(|nodes| !nodes.is_empty())
        };
        if !REPORTS.contains(&path)
            || !(lacks("Pending") || (lacks("Missing") && round < REPORTS_REPEATED_MAX))
        {
            break;
        }
        tokio::time::sleep(REPORTS_INTERVAL).await;
        answer = send(source, path, query).await?;
    }
    // An agent is always a member of its own pool.
    if path == MEMBERS && answer.as_array().is_some_and(Vec::is_empty) {
        return Err("the agent lists no members, which is treated as status 403".to_owned());
    }
    Ok(answer)
}

/// The scope of a request that is not in [`REQUESTS`].
fn scope_of(path: &str) -> CheckScope {
    if path.starts_with("/v1/agent/") {
        CheckScope::Agent
    } else if REPORTS.contains(&path) {
        CheckScope::Mesh
    } else {
        CheckScope::Cluster
    }
}

/// Sends a request, for all namespaces if it has any.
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
            namespaces::use_keys(path, &mut answer);
            Ok(answer)
        }
        // Older agents and servers refuse the parameter.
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

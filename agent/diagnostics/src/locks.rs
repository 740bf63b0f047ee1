//! Diagnostic checks for sessions and the locks they hold.

use std::collections::BTreeSet;
use std::time::Duration;

use weft_api::sessions::SessionEntry;
use weft_base::ShellCommand;
use weft_proto::duration;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::verdict::{CheckProblem, CheckResult, CheckVerdict, pass_if_no_problems};

/// ID of the node health check that the leader updates when a member fails.
const MEMBER_CHECK: &str = "serfHealth";
/// Sessions of a failed node are not reported if their TTL is at most this long, because they expire soon enough.
const TTL_MAX: Duration = Duration::from_mins(10);

pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "locks.failed_nodes",
        condition: "no failed machine keeps a lock",
        hint: "make sure that the program has ended, then free its locks with weft session destroy",
        evaluate: failed_nodes,
    },
    DiagnosticCheck {
        id: "locks.endless",
        condition: "every lock is freed if its holder fails",
        hint: "create the session with a TTL, as weft lock does; weft session destroy frees the locks of the existing session",
        evaluate: non_expiring,
    },
];

/// Returns all sessions, each with a flag that is true if the session's node has failed.
fn sessions(facts: &CheckFacts) -> Result<Vec<(&SessionEntry, bool)>, CheckVerdict> {
    let sessions = facts.sessions();
    let failed_nodes: BTreeSet<&str> = facts
        .critical_checks()?
        .iter()
        .filter(|check| check.check_id == MEMBER_CHECK)
        .map(|check| check.node.as_str())
        .collect();
    let sessions = sessions?
        .iter()
        .map(|session| (session, failed_nodes.contains(session.node.as_str())));
    Ok(sessions.collect())
}

/// Returns the session's TTL, or zero if it has no TTL.
fn ttl(session: &SessionEntry) -> Duration {
    duration::parse(&session.ttl).unwrap_or_default()
}

fn describe_session(session: &SessionEntry) -> String {
    let id = &session.id;
    match session.name.as_str() {
        "" => format!("the session {id}"),
        name => format!("the session {id} ({name})"),
    }
}

/// Warns about sessions that still hold locks after their node has failed. This only affects sessions that are not tied
/// to the node's health check.
fn failed_nodes(facts: &CheckFacts) -> CheckResult {
    let left = sessions(facts)?
        .into_iter()
        .filter(|(session, has_failed)| {
            let ttl = ttl(session);
            *has_failed && (ttl.is_zero() || ttl > TTL_MAX)
        });
    let left = left.map(|(session, _)| {
        let subject = describe_session(session);
        let node = &session.node;
        CheckProblem::new(format!(
            "{subject} of the failed node {node} still holds its locks"
        ))
        .with_remedy(format!(
            "make sure that the program has stopped, then run {}",
            ShellCommand::new("weft session destroy").arg(&session.id)
        ))
        .about("node", node)
        .suspecting("node", node)
    });
    pass_if_no_problems(left, CheckVerdict::Warning)
}

fn non_expiring(facts: &CheckFacts) -> CheckResult {
    let has_checks = |session: &SessionEntry| {
        session
            .node_checks
            .as_ref()
            .is_some_and(|checks| !checks.is_empty())
            || session
                .service_checks
                .as_ref()
                .is_some_and(|checks| !checks.is_empty())
    };
    let non_expiring = sessions(facts)?
        .into_iter()
        .filter(|(session, has_failed)| {
            !has_failed && ttl(session).is_zero() && !has_checks(session)
        });
    let non_expiring = non_expiring.map(|(session, _)| {
        let subject = describe_session(session);
        let node = &session.node;
        CheckProblem::new(format!(
            "{subject} of {node} has no TTL and no checks, so it never expires"
        ))
        .with_remedy(format!(
            "create sessions with a TTL; to release the locks of this session, run {}",
            ShellCommand::new("weft session destroy").arg(&session.id)
        ))
        .about("node", node)
    });
    pass_if_no_problems(non_expiring, CheckVerdict::Warning)
}

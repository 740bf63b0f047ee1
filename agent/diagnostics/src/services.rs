//! Checks of the services in the catalog, on all machines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;
use weft_base::shell_word;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CHECK_CHANGES, CRITICAL_CHECKS, CheckFacts, OVERVIEW};
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};
use crate::verdict::{CheckProblem, pass_without};

/// Texts in the output of a check that was too slow, before the timeout.
const TIMEOUT_MARKS: [&str; 3] = [
    "no answer within the timeout of ",
    "i/o timeout after ",
    "Timed out (",
];
/// Period in which changes of a check's status are counted.
const FLAPPING_PERIOD: Duration = Duration::from_mins(10);
/// Changes in that period above which a check is unsteady. A restart needs two.
const CHANGES_MAX: usize = 5;
/// End of the name of most sidecars.
const SIDECAR_SUFFIX: &str = "-sidecar-proxy";

pub(crate) const CLUSTER_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "services.healthy",
        condition: "every service has a healthy instance",
        hint: "the checks have the reason: curl -s localhost:8500/v1/health/checks/SERVICE",
        evaluate: healthy,
    },
    DiagnosticCheck {
        id: "services.timeouts",
        condition: "services answer their health checks in time",
        hint: "let the service answer sooner, or raise `timeout` of the check",
        evaluate: timeouts,
    },
    DiagnosticCheck {
        id: "services.flapping",
        condition: "services do not fail and recover all the time",
        hint: "find the reason in the service's log; success_before_passing and failures_before_critical make the check calmer",
        evaluate: flapping,
    },
];

/// Names of services without a healthy instance. A sidecar fails with its service, and is not named.
pub(crate) fn services_without_instances(
    facts: &CheckFacts,
) -> Result<BTreeSet<&str>, CheckVerdict> {
    let services = facts.response(OVERVIEW)?["Services"].as_array();
    let down = services.into_iter().flatten().filter(|service| {
        let number = |name: &str| service[name].as_u64().unwrap_or_default();
        number("Total") > 0 && number("Critical") == number("Total")
    });
    let down: BTreeSet<&str> = down
        .filter_map(|service| service["Name"].as_str())
        .collect();
    let is_sidecar = |name: &str| {
        let service = name.strip_suffix(SIDECAR_SUFFIX);
        service.is_some_and(|service| down.contains(service))
    };
    Ok(down
        .iter()
        .copied()
        .filter(|name| !is_sidecar(name))
        .collect())
}

fn healthy(facts: &CheckFacts) -> CheckResult {
    let down = services_without_instances(facts)?.into_iter();
    let down = down.map(|name| {
        let problem =
            CheckProblem::new(format!("{name} has no healthy instance")).about("service", name);
        problem.with_remedy(format!("weft explain health {}", shell_word(name)))
    });
    pass_without(down, CheckVerdict::Warning)
}

/// The timeout that a check has exceeded, as its output shows it.
fn exceeded_timeout(output: &str) -> Option<&str> {
    let mut after = TIMEOUT_MARKS
        .iter()
        .filter_map(|mark| output.split_once(mark));
    let (_, timeout) = after.next()?;
    timeout.split([' ', ')', '\n']).next()
}

fn timeouts(facts: &CheckFacts) -> CheckResult {
    let checks = facts.rows(CRITICAL_CHECKS)?.into_iter();
    let late = checks.filter_map(|check| {
        let timeout = exceeded_timeout(check["Output"].as_str()?)?;
        let subject = describe_check(check);
        Some(format!(
            "{subject} had no answer within its timeout of {timeout}"
        ))
    });
    pass_if_empty(late.collect(), CheckVerdict::Warning)
}

/// Check, service and node of a row.
fn describe_check(check: &Value) -> String {
    let (name, node) = (field_text(check, "Name"), field_text(check, "Node"));
    match field_text(check, "ServiceName") {
        service if service.is_empty() => format!("the check {name:?} of {node}"),
        service => format!("the check {name:?} of {service} on {node}"),
    }
}

fn flapping(facts: &CheckFacts) -> CheckResult {
    let since = facts.millis_before(FLAPPING_PERIOD);
    let changes = facts.response(CHECK_CHANGES)?["Changes"].as_array();
    let mut counts: BTreeMap<(String, String, String), usize> = BTreeMap::new();
    for change in changes.into_iter().flatten() {
        let is_recent = change["AtMillis"].as_u64().is_some_and(|at| at >= since);
        if change["Kind"] == "check" && is_recent {
            let check = field_text(&change["After"], "CheckID");
            let subject = (
                field_text(change, "Name"),
                field_text(change, "Node"),
                check,
            );
            *counts.entry(subject).or_default() += 1;
        }
    }
    let unsteady = counts.into_iter().filter(|(_, count)| *count > CHANGES_MAX);
    let unsteady = unsteady.map(|((name, node, _), count)| {
        format!("{name} on {node} has changed its status {count} times in 10 minutes")
    });
    pass_if_empty(unsteady.collect(), CheckVerdict::Warning)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_a_slow_check_names_its_timeout() {
        for (output, timeout) in [
            (
                "Get \"http://a/\": no answer within the timeout of 10s",
                Some("10s"),
            ),
            (
                "dial tcp 10.0.0.1:80: i/o timeout after 500ms",
                Some("500ms"),
            ),
            ("Timed out (30s) running check\n\nhalf of it", Some("30s")),
            ("dial tcp 10.0.0.1:80: connection refused", None),
        ] {
            assert_eq!(exceeded_timeout(output), timeout, "{output}");
        }
    }
}

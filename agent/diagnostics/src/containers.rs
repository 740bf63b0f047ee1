//! Diagnostic checks for the containers that the agent watches.

use std::net::IpAddr;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

pub(crate) const CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "containers.labels",
    condition: "the labels of all containers are valid and in effect",
    hint: "weft containers shows the state of each container",
    evaluate: labels,
}];

/// Skips the calling check if the mesh only covers the containers of a single host. No other machine can join such a
/// mesh, so advice for clusters does not apply.
pub(crate) fn skip_on_single_host(facts: &CheckFacts) -> Result<(), CheckVerdict> {
    let agent = facts.agent();
    let report = facts.containers();
    let address = agent
        .ok()
        .and_then(|agent| agent.member.addr.parse::<IpAddr>().ok());
    if address.is_some_and(|address| address.is_loopback())
        && report.is_ok_and(|report| report.enabled)
    {
        Err(CheckVerdict::skipped(
            "this mesh covers only the containers of one host",
        ))
    } else {
        Ok(())
    }
}

fn labels(facts: &CheckFacts) -> CheckResult {
    let report = facts.containers()?;
    let of_containers = report.containers.iter().flat_map(|container| {
        container.problems.iter().map(|problem| {
            format!(
                "the container {} is {}: {problem}",
                container.name, container.state
            )
        })
    });
    pass_if_empty(
        report
            .problems
            .iter()
            .cloned()
            .chain(of_containers)
            .collect(),
        CheckVerdict::Failed,
    )
}

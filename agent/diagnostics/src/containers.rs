//! Diagnostic checks for the containers that the agent watches.

use std::net::IpAddr;

use serde_json::Value;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CONTAINERS, CheckFacts, SELF};
use super::text::field_text;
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
    let about = facts.response(SELF);
    let report = facts.response(CONTAINERS);
    let address = about
        .ok()
        .and_then(|about| about["Member"]["Addr"].as_str()?.parse::<IpAddr>().ok());
    if address.is_some_and(|address| address.is_loopback())
        && report.is_ok_and(|report| report["Enabled"] == true)
    {
        Err(CheckVerdict::skipped(
            "this mesh covers only the containers of one host",
        ))
    } else {
        Ok(())
    }
}

fn labels(facts: &CheckFacts) -> CheckResult {
    let report = facts.response(CONTAINERS)?;
    let containers = report["Containers"].as_array().into_iter().flatten();
    let of_containers = containers.flat_map(|container| {
        problems(container).map(|problem| {
            format!(
                "the container {} is {}: {problem}",
                field_text(container, "Name"),
                field_text(container, "State")
            )
        })
    });
    pass_if_empty(
        problems(report)
            .map(str::to_owned)
            .chain(of_containers)
            .collect(),
        CheckVerdict::Failed,
    )
}

fn problems(object: &Value) -> impl Iterator<Item = &str> {
    object["Problems"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
}

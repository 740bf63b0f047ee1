//! Checks of the containers that this agent follows.

use serde_json::Value;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CONTAINERS, CheckFacts};
use super::text::field_text;
use super::verdict::{CheckResult, CheckVerdict, pass_if_empty};

pub(crate) const CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "containers.labels",
    condition: "containers get what their labels ask for",
    hint: "weft containers shows the state of each",
    evaluate: labels,
}];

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

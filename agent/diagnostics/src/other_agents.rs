//! Reports the findings of other agents, which run the same checks.

use std::collections::BTreeMap;

use serde_json::Value;
use weft_base::{ShellCommand, shell_comment};
use weft_proto::v1;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts, FINDINGS, SELF};
use super::text::{field_text, listed};
use super::verdict::{
    CheckProblem, CheckResult, CheckVerdict, NodeFinding, fail_if_marked, pass_if_no_problems,
};

/// IDs of checks that are ignored in other agents' findings, because an equivalent mesh-wide check exists.
const COVERED: [&str; 1] = ["mesh.upstreams"];

pub(crate) const MESH_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "others.silent",
    condition: "every live agent reports its findings",
    hint: "run weft check on that machine",
    evaluate: silent,
}];

pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[
    DiagnosticCheck {
        id: "others.failures",
        condition: "no other agent reports a failure",
        hint: "run weft check on that machine",
        evaluate: |facts| findings(facts, "critical"),
    },
    DiagnosticCheck {
        id: "others.warnings",
        condition: "no other agent reports a warning",
        hint: "run weft check on that machine",
        evaluate: |facts| findings(facts, "warning"),
    },
];

fn silent(facts: &CheckFacts) -> CheckResult {
    let nodes = &facts.response(FINDINGS)?["Nodes"];
    let named = |list: &str| {
        nodes[list]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
            .collect::<Vec<_>>()
    };
    let missing = named("Missing").into_iter().map(|node| {
        let text = format!(
            "the agent on {node} does not report, although gossip lists it as alive: it has just \
             stopped, or it cannot reach a server"
        );
        (
            true,
            CheckProblem::new(text)
                .with_remedy(ShellCommand::new("weft check").comment(format_args!("on {node}")))
                .about("node", node)
                .suspecting("node", node),
        )
    });
    let pending = named("Pending").into_iter().map(|node| {
        (
            false,
            CheckProblem::new(format!("the checks on {node} have not finished yet"))
                .about("node", node),
        )
    });
    fail_if_marked(missing.chain(pending))
}

fn findings(facts: &CheckFacts, status: &str) -> CheckResult {
    let node = field_text(&facts.response(SELF)?["Config"], "NodeName");
    let rows = facts.response(FINDINGS)?["Findings"].as_array();
    let is_new = |finding: &&Value| {
        let id = finding["ID"].as_str().unwrap_or_default();
        // Drop cluster-wide findings, which an older leader also reports and which would duplicate this run's results.
        let is_of_own_node =
            finding["Subject"]["Kind"] == "node" && finding["Subject"]["Name"] == finding["Node"];
        (is_of_own_node || !facts.cluster_checks.contains(id)) && !COVERED.contains(&id)
    };
    let found = rows.into_iter().flatten().filter(is_new);
    let found = found.filter(|one| one["Status"] == status && one["Node"] != node.as_str());
    let mut merged: BTreeMap<_, NodeFinding> = BTreeMap::new();
    for row in found {
        let finding = parse_finding(row);
        let same = merged.entry((finding.id.clone(), finding.detail.clone()));
        same.or_insert(NodeFinding {
            finding,
            nodes: Vec::new(),
        })
        .nodes
        .push(field_text(row, "Node"));
    }
    let found = merged.into_values().map(|mut one| {
        let nodes = listed(&one.nodes);
        let finding = &mut one.finding;
        if !finding.hint.contains("# on ") {
            finding.hint = format!("{} {}", finding.hint, shell_comment(&format!("on {nodes}")));
        }
        let problem = CheckProblem::new(format!("{nodes}: {} ({})", finding.detail, finding.id))
            .with_remedy(&finding.hint);
        CheckProblem {
            reported: Some(Box::new(one)),
            ..problem
        }
    });
    pass_if_no_problems(
        found,
        if status == "critical" {
            CheckVerdict::Failed
        } else {
            CheckVerdict::Warning
        },
    )
}

fn parse_finding(row: &Value) -> v1::ObservedFinding {
    let subject = |value: &Value| v1::FindingSubject {
        kind: field_text(value, "Kind"),
        name: field_text(value, "Name"),
        source: field_text(value, "Source"),
    };
    v1::ObservedFinding {
        id: field_text(row, "ID"),
        status: field_text(row, "Status"),
        detail: field_text(row, "Detail"),
        hint: field_text(row, "Hint"),
        subject: Some(subject(&row["Subject"])),
        suspects: row["Suspects"]
            .as_array()
            .into_iter()
            .flatten()
            .map(subject)
            .collect(),
        ..v1::ObservedFinding::default()
    }
}

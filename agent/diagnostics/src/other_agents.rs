//! Reports the findings of other agents, which run the same checks.

use std::collections::BTreeMap;

use weft_api::agent::findings::{ClusterFindingEntry, FindingSubjectEntry};
use weft_base::{ShellCommand, shell_comment};
use weft_proto::v1;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::text::listed;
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
    let nodes = &facts.cluster_findings()?.coverage.nodes;
    let missing = nodes.missing.iter().map(|node| {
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
    let pending = nodes.pending.iter().map(|node| {
        (
            false,
            CheckProblem::new(format!("the checks on {node} have not finished yet"))
                .about("node", node),
        )
    });
    fail_if_marked(missing.chain(pending))
}

fn findings(facts: &CheckFacts, status: &str) -> CheckResult {
    let node = facts.node_name()?;
    let is_new = |finding: &&ClusterFindingEntry| {
        let id = finding.id.as_str();
        // Drop cluster-wide findings, which an older leader also reports and which would duplicate this run's results.
        let is_of_own_node = finding.subject.kind == "node" && finding.subject.name == finding.node;
        (is_of_own_node || !facts.cluster_checks.contains(id)) && !COVERED.contains(&id)
    };
    let found = facts.cluster_findings()?.findings.iter().filter(is_new);
    let found = found.filter(|finding| finding.status == status && finding.node != node);
    let mut merged: BTreeMap<_, NodeFinding> = BTreeMap::new();
    for row in found {
        let finding = observed_finding(row);
        let same = merged.entry((finding.id.clone(), finding.detail.clone()));
        same.or_insert(NodeFinding {
            finding,
            nodes: Vec::new(),
        })
        .nodes
        .push(row.node.clone());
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

pub(crate) fn subject(entry: &FindingSubjectEntry) -> v1::FindingSubject {
    v1::FindingSubject {
        kind: entry.kind.clone(),
        name: entry.name.clone(),
        source: entry.source.clone(),
    }
}

fn observed_finding(row: &ClusterFindingEntry) -> v1::ObservedFinding {
    v1::ObservedFinding {
        id: row.id.clone(),
        status: row.status.clone(),
        detail: row.detail.clone(),
        hint: row.hint.clone(),
        subject: Some(subject(&row.subject)),
        suspects: row.suspects.iter().map(subject).collect(),
        ..v1::ObservedFinding::default()
    }
}

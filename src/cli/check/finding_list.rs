//! Formats the findings of `weft check`. Each root cause is printed with its suggested fix, followed by its
//! consequences.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use weft_cli::status::OpenFinding;
use weft_diagnostics::{CheckGroupReport, NodeFinding};
use weft_explain::{CauseGroup, evidence_entry, group_by_cause};

/// Display limits without `-v`: the number of causes per check, and the number of consequences per cause.
const CAUSES_SHOWN: usize = 10;
const CONSEQUENCES_SHOWN: usize = 5;
/// Maximum number of nodes listed by name for one finding.
const NODES_SHOWN: usize = 3;

pub(super) struct GroupedFindings {
    findings: Vec<NodeFinding>,
    groups: Vec<CauseGroup>,
}

impl GroupedFindings {
    pub(super) fn of(reports: &[CheckGroupReport]) -> Self {
        Self::new(reports.iter().flat_map(CheckGroupReport::findings))
    }

    fn new(all: impl IntoIterator<Item = NodeFinding>) -> Self {
        let mut findings: Vec<NodeFinding> = Vec::new();
        for found in all {
            let is_same = |known: &&mut NodeFinding| {
                known.finding.id == found.finding.id && known.finding.detail == found.finding.detail
            };
            match findings.iter_mut().find(is_same) {
                Some(_) if found.nodes.is_empty() => {}
                Some(own) => own.nodes = [vec!["this agent".to_owned()], found.nodes].concat(),
                None => findings.push(found),
            }
        }
        let groups = group_by_cause(
            &findings
                .iter()
                .map(|found| &found.finding)
                .collect::<Vec<_>>(),
        );
        Self { findings, groups }
    }

    /// Returns the number of failures if `is_critical` is true, or the number of warnings otherwise. Only root causes
    /// are counted.
    pub(super) fn count(&self, is_critical: bool) -> usize {
        self.groups
            .iter()
            .filter(|group| group.is_critical == is_critical)
            .count()
    }

    /// Returns the root causes, without their consequences.
    pub(super) fn causes(&self) -> Vec<OpenFinding> {
        let cause = |group: &CauseGroup| {
            let found = &self.findings[group.cause];
            OpenFinding {
                id: found.finding.id.clone(),
                is_critical: group.is_critical,
                detail: headline(found),
                hint: found.finding.hint.clone(),
            }
        };
        self.groups.iter().map(cause).collect()
    }

    /// Returns the evidence of a group's cause, if the cause is a finding about traffic.
    fn evidence(&self, group: &CauseGroup) -> Option<&weft_proto::v1::FindingEvidence> {
        self.findings[group.cause].finding.evidence.as_ref()
    }

    pub(super) fn lines(&self, is_verbose: bool) -> Vec<String> {
        let mut lines = Vec::new();
        let mut by_check = BTreeMap::<_, usize>::new();
        let mut hidden = 0;
        for group in &self.groups {
            let cause = &self.findings[group.cause];
            let seen = by_check.entry(&cause.finding.id).or_default();
            *seen += 1;
            if *seen > CAUSES_SHOWN && !is_verbose {
                hidden += 1;
                continue;
            }
            lines.push(format!(
                "{}  {}",
                if group.is_critical { "FAIL" } else { "WARN" },
                headline(cause)
            ));
            lines.push(format!(
                "      {}: {}",
                cause.finding.id, cause.finding.hint
            ));
            let evidence = self
                .evidence(group)
                .map(|evidence| weft_cli::evidence::lines(&evidence_entry(evidence)));
            lines.extend(
                evidence
                    .into_iter()
                    .flatten()
                    .map(|line| format!("      {line}")),
            );
            let shown = if is_verbose {
                usize::MAX
            } else {
                CONSEQUENCES_SHOWN
            };
            lines.extend(
                group
                    .consequences
                    .first()
                    .map(|_| "      As a result:".to_owned()),
            );
            for found in group
                .consequences
                .iter()
                .take(shown)
                .map(|at| &self.findings[*at])
            {
                lines.push(format!(
                    "      - {} ({})",
                    headline(found),
                    found.finding.id
                ));
            }
            if let more @ 1.. = group.consequences.len().saturating_sub(shown) {
                lines.push(format!("      - {more} more; -v shows all"));
            }
        }
        lines.extend(
            (hidden > 0).then(|| format!("{hidden} more of the same checks; -v shows all")),
        );
        lines
            .iter()
            .map(|line| weft_config::stderr::printable_line(line))
            .collect()
    }

    pub(super) fn as_json(&self) -> Value {
        let row = |at: &usize| {
            let NodeFinding { finding, nodes } = &self.findings[*at];
            let evidence = finding.evidence.as_ref().map(evidence_entry);
            json!({"ID": finding.id, "Status": finding.status, "Detail": finding.detail, "Hint": finding.hint, "Nodes": nodes, "Evidence": evidence})
        };
        let groups = self.groups.iter().map(|group| {
            let mut cause = row(&group.cause);
            cause["Status"] = if group.is_critical {
                "critical"
            } else {
                "warning"
            }
            .into();
            cause["Consequences"] = group.consequences.iter().map(row).collect();
            cause
        });
        groups.collect()
    }
}

/// Formats a finding, prefixed with the nodes that reported it. The prefix is omitted if the message already includes
/// the node name.
fn headline(NodeFinding { finding, nodes }: &NodeFinding) -> String {
    let detail = &finding.detail;
    let node = finding
        .subject
        .as_ref()
        .filter(|subject| subject.kind == "node")
        .map(|subject| &subject.name);
    let is_named = |name: &String| detail.split([' ', ',', ':']).any(|word| word == name);
    match nodes.len() {
        _ if nodes.iter().all(is_named) || node.is_some_and(is_named) => detail.clone(),
        ..=NODES_SHOWN => format!("{}: {detail}", nodes.join(", ")),
        count => format!("{count} nodes: {detail}"),
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::v1;

    use super::*;

    fn found(status: &str, id: &str, detail: &str, node: Option<&str>) -> NodeFinding {
        let db = v1::FindingSubject {
            kind: "service".to_owned(),
            name: "db".to_owned(),
            source: String::new(),
        };
        let [status, id, detail, hint] = [status, id, detail, "fix it"].map(str::to_owned);
        let suspects = Vec::from_iter(id.starts_with("calls.").then(|| db.clone()));
        NodeFinding {
            finding: v1::ObservedFinding {
                status,
                id,
                detail,
                hint,
                suspects,
                subject: Some(db),
                ..Default::default()
            },
            nodes: node.into_iter().map(str::to_owned).collect(),
        }
    }

    #[test]
    fn root_cause_is_listed_first_and_counted_as_single_failure() {
        let list = GroupedFindings::new([
            found("warning", "agent.secrets", "secrets are not sealed", None),
            found("critical", "calls.failing", "calls to db fail", None),
            found(
                "warning",
                "agent.maintenance",
                "db on vm1 is in maintenance",
                Some("vm1"),
            ),
            found(
                "warning",
                "agent.secrets",
                "secrets are not sealed",
                Some("vm1"),
            ),
        ]);
        let expected = [
            "FAIL  db on vm1 is in maintenance",
            "      agent.maintenance: fix it",
            "      As a result:",
            "      - calls to db fail (calls.failing)",
            "WARN  this agent, vm1: secrets are not sealed",
            "      agent.secrets: fix it",
        ];
        assert_eq!(list.lines(false), expected);
        assert_eq!((list.count(true), list.count(false)), (1, 1));
        assert_eq!(list.as_json()[0]["Consequences"][0]["ID"], "calls.failing");
    }
}

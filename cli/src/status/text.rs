//! Text output of `weft status`.

use weft_base::counted;
use weft_base::terminal::printable_line;

use super::servers::QuorumStatus;
use super::{ClusterCondition, OpenFinding, StatusPart, StatusReport};
use crate::inventory::{NodeCondition, NodeSummary};
use crate::output::{abbreviated_list, aligned, row};
use crate::service_list::{ServiceWithTraffic, service_rows};
use crate::traffic_rates::TrafficRates;

/// Display limits that keep the report within 24 lines.
const SERVICES_SHOWN: usize = 7;
const FINDINGS_SHOWN: usize = 4;
const NAMES_SHOWN: usize = 3;
const FINDING_CHARACTERS_MAX: usize = 110;

/// Renders the report without a trailing newline. If `is_wide` is set, all services and findings are listed.
pub(super) fn render(report: &StatusReport, is_wide: bool) -> String {
    let mut sections = vec![format!(
        "{}\n{}",
        headline(report),
        summary(report).trim_end()
    )];
    if let Some(services) = report
        .services
        .as_ref()
        .filter(|services| !services.is_empty())
    {
        sections.push(service_table(services, is_wide));
    }
    let mut closing_lines = finding_lines(report.findings.as_deref().unwrap_or_default(), is_wide);
    if report.is_restricted {
        closing_lines.push("For a complete report, set WEFT_HTTP_TOKEN or -token-file to a token that may read everything.".to_owned());
    }
    if !closing_lines.is_empty() {
        sections.push(closing_lines.join("\n"));
    }
    sections.join("\n\n")
}

fn headline(report: &StatusReport) -> String {
    let subject = match &report.datacenter {
        Some(name) => format!("datacenter {}", printable_line(name)),
        None => "cluster".to_owned(),
    };
    match report.condition() {
        ClusterCondition::Healthy => match report.findings.as_ref().map_or(0, Vec::len) {
            0 => format!("The {subject} is healthy."),
            warnings => format!(
                "The {subject} is healthy, with {}.",
                counted(warnings, "warning")
            ),
        },
        ClusterCondition::Degraded => format!("The {subject} is degraded."),
        ClusterCondition::Unhealthy => format!("The {subject} is unhealthy."),
        ClusterCondition::Unknown => format!("The health of the {subject} is unknown."),
    }
}

fn summary(report: &StatusReport) -> String {
    let parts = [
        (StatusPart::Leader, leader_text(report)),
        (StatusPart::Quorum, report.quorum.as_ref().map(quorum_text)),
        (StatusPart::Nodes, report.nodes.as_deref().map(nodes_text)),
        (
            StatusPart::Services,
            report.services.as_deref().map(services_text),
        ),
        (StatusPart::Traffic, report.traffic.map(traffic_text)),
        (
            StatusPart::Findings,
            report.findings.as_deref().map(findings_text),
        ),
    ];
    let rows = parts.map(|(part, text)| {
        let text = match (text, report.unknown.get(&part)) {
            (Some(text), None) => text,
            (Some(text), Some(reason)) => format!("{text} (incomplete: {reason})"),
            (None, reason) => format!("unknown: {}", reason.map_or("", String::as_str)),
        };
        row([&format!("  {part:?}"), &text])
    });
    aligned(&rows, 2)
}

fn leader_text(report: &StatusReport) -> Option<String> {
    let name = report
        .quorum
        .as_ref()
        .and_then(|quorum| quorum.leader_name.as_ref());
    match (&report.leader, name) {
        (Some(address), Some(name)) => Some(format!("{name} ({address})")),
        (Some(address), None) => Some(address.clone()),
        (None, _) if report.unknown.contains_key(&StatusPart::Leader) => None,
        (None, _) => {
            Some("none; writes fail, and the nodes and services below may be outdated".to_owned())
        }
    }
}

fn quorum_text(quorum: &QuorumStatus) -> String {
    let mut text = format!(
        "{}/{} voters healthy, {} required; tolerates {}",
        quorum.healthy_voters,
        quorum.voters,
        quorum.required_voters,
        counted(quorum.failure_tolerance, "failure")
    );
    if !quorum.unhealthy_servers.is_empty() {
        text.push_str(&format!(
            "; unhealthy: {}",
            abbreviated_list(&quorum.unhealthy_servers, NAMES_SHOWN)
        ));
    }
    text
}

fn nodes_text(nodes: &[NodeSummary]) -> String {
    let with_status = |status: NodeCondition| -> Vec<&str> {
        let matching = nodes.iter().filter(|node| node.status == status);
        matching.map(|node| node.name.as_str()).collect()
    };
    let mut text = format!(
        "{}/{} healthy",
        with_status(NodeCondition::Healthy).len(),
        nodes.len()
    );
    for status in [
        NodeCondition::Failed,
        NodeCondition::Critical,
        NodeCondition::Maintenance,
        NodeCondition::Warning,
        NodeCondition::Unchecked,
    ] {
        let names = with_status(status);
        if !names.is_empty() {
            text.push_str(&format!(
                "; {}: {}",
                status.name(),
                abbreviated_list(&names, NAMES_SHOWN)
            ));
        }
    }
    text
}

fn services_text(services: &[ServiceWithTraffic]) -> String {
    let healthy: usize = services
        .iter()
        .map(|service| service.summary.healthy_instances)
        .sum();
    let total: usize = services
        .iter()
        .map(|service| service.summary.total_instances)
        .sum();
    format!(
        "{}, with {healthy}/{total} instances healthy",
        services.len()
    )
}

fn traffic_text(traffic: TrafficRates) -> String {
    if traffic.requests == 0 {
        return "no requests in the mesh in the last minute".to_owned();
    }
    let [rate, failed, denied] = traffic.cells();
    format!("{rate} requests/s in the last minute, {failed} failed, {denied} denied")
}

fn findings_text(findings: &[OpenFinding]) -> String {
    let failures = findings
        .iter()
        .filter(|finding| finding.is_critical)
        .count();
    match (failures, findings.len() - failures) {
        (0, 0) => "none".to_owned(),
        (0, warnings) => counted(warnings, "warning"),
        (failures, 0) => counted(failures, "failure"),
        (failures, warnings) => format!(
            "{}, {}",
            counted(failures, "failure"),
            counted(warnings, "warning")
        ),
    }
}

fn service_table(services: &[ServiceWithTraffic], is_wide: bool) -> String {
    let shown = if is_wide {
        services.len()
    } else {
        services.len().min(SERVICES_SHOWN)
    };
    let mut table = aligned(&service_rows(&services[..shown], is_wide), 2);
    if shown < services.len() {
        table.push_str(&format!(
            "and {} more; `weft services list` shows all services",
            services.len() - shown
        ));
    }
    table.trim_end().to_owned()
}

fn finding_lines(findings: &[OpenFinding], is_wide: bool) -> Vec<String> {
    let shown = if is_wide {
        findings.len()
    } else {
        findings.len().min(FINDINGS_SHOWN)
    };
    let line = |finding: &OpenFinding| {
        let mut detail = printable_line(&finding.detail);
        if let Some((end, _)) = detail
            .char_indices()
            .nth(FINDING_CHARACTERS_MAX)
            .filter(|_| !is_wide)
        {
            detail.replace_range(end.., "…");
        }
        format!(
            "{}  {detail}",
            if finding.is_critical { "FAIL" } else { "WARN" }
        )
    };
    let mut lines: Vec<String> = findings[..shown].iter().map(line).collect();
    if !findings.is_empty() {
        lines.push("`weft check` shows all findings with their remedies.".to_owned());
    }
    lines
}

#[cfg(test)]
mod tests {
    use weft_api::catalog::ServiceInstanceEntry;

    use super::*;
    use crate::inventory::{ClusterInventory, sample_nodes};
    use crate::traffic_rates::ClusterTraffic;

    fn report_of(inventory: ClusterInventory) -> StatusReport {
        let mut report = StatusReport {
            datacenter: Some("dc1".to_owned()),
            leader: Some("10.0.0.1:8300".to_owned()),
            quorum: Some(QuorumStatus {
                voters: 3,
                healthy_voters: 3,
                required_voters: 2,
                failure_tolerance: 1,
                unhealthy_servers: Vec::new(),
                leader_name: Some("s1".to_owned()),
            }),
            findings: Some(Vec::new()),
            has_token: true,
            ..StatusReport::default()
        };
        report.add_inventory(Ok(inventory), Some(ClusterTraffic::default()));
        report
    }

    fn finding(is_critical: bool) -> OpenFinding {
        OpenFinding {
            id: "services.instances".to_owned(),
            is_critical,
            detail: "long ".repeat(100),
            hint: String::new(),
        }
    }

    #[test]
    fn least_healthy_services_are_listed_first() {
        let report = report_of(ClusterInventory {
            nodes: sample_nodes(),
            is_filtered: false,
            is_outdated: false,
        });
        let expected = "\
The datacenter dc1 is degraded.
  Leader    s1 (10.0.0.1:8300)
  Quorum    3/3 voters healthy, 2 required; tolerates 1 failure
  Nodes     2/3 healthy; failed: vm2
  Services  4, with 3/5 instances healthy
  Traffic   no requests in the mesh in the last minute
  Findings  none

Service  Status    Instances  Requests/s  Failed  Denied
shop/db  critical  0/1        -           -       -
web      degraded  1/2        0           -       -
consul   healthy   1/1        -           -       -
job      healthy   1/1        0           -       -";
        assert_eq!(render(&report, false), expected);
    }

    #[test]
    fn report_for_large_cluster_fits_in_24_lines() {
        let mut nodes = sample_nodes();
        nodes[0]
            .services
            .extend((0..500).map(|number| ServiceInstanceEntry {
                service: format!("service-{number}"),
                ..ServiceInstanceEntry::default()
            }));
        let mut report = report_of(ClusterInventory {
            nodes,
            is_filtered: false,
            is_outdated: false,
        });
        report.findings = Some((0..50).map(|_| finding(true)).collect());
        let text = render(&report, false);
        assert!(text.lines().count() <= 24, "{text}");
        assert!(
            text.lines().all(|line| line.chars().count() <= 120),
            "{text}"
        );
        assert!(
            text.contains("and 497 more") && text.contains("50 failures"),
            "{text}"
        );
        assert!(render(&report, true).lines().count() > 550);
    }

    #[test]
    fn status_is_unknown_when_acls_filter_results() {
        let hidden = report_of(ClusterInventory {
            nodes: Vec::new(),
            is_filtered: true,
            is_outdated: false,
        });
        assert_eq!(hidden.condition(), ClusterCondition::Unknown);
        assert!(render(&hidden, false).contains("Nodes     unknown: ACLs may hide"));
        let partial = report_of(ClusterInventory {
            nodes: sample_nodes()[..1].to_vec(),
            is_filtered: true,
            is_outdated: false,
        });
        assert_eq!(partial.condition(), ClusterCondition::Unknown);
        assert!(render(&partial, false).contains("1/1 healthy (incomplete: ACLs may hide"));
    }

    #[test]
    fn failure_rate_above_threshold_marks_cluster_degraded() {
        let mut report = report_of(ClusterInventory {
            nodes: sample_nodes()[..1].to_vec(),
            is_filtered: false,
            is_outdated: false,
        });
        for (failures, expected) in [
            (5, ClusterCondition::Healthy),
            (6, ClusterCondition::Degraded),
        ] {
            report.traffic = Some(TrafficRates {
                requests: 100,
                failures,
                ..TrafficRates::default()
            });
            assert_eq!(report.condition(), expected);
        }
    }

    #[test]
    fn cluster_is_unhealthy_only_on_critical_finding_or_missing_leader() {
        let mut report = report_of(ClusterInventory {
            nodes: sample_nodes()[..1].to_vec(),
            is_filtered: false,
            is_outdated: false,
        });
        report.findings = Some(vec![finding(false)]);
        assert_eq!(report.condition(), ClusterCondition::Healthy);
        report.findings = Some(vec![finding(true)]);
        assert_eq!(report.condition(), ClusterCondition::Unhealthy);
        report.findings = None;
        report.leader = None;
        assert_eq!(report.condition(), ClusterCondition::Unhealthy);
    }
}

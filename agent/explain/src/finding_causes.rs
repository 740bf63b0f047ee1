//! Groups findings under the finding that caused them (ADR 67).
//!
//! Defines which checks can be causes, and the order of findings in `weft check` and the web UI. No finding is dropped,
//! and two findings are linked only if a check relates them through a subject.

use std::collections::BTreeMap;

use weft_proto::v1;

/// IDs of the checks that can be the cause of other findings, most fundamental first. A finding can only be caused by a
/// check listed earlier, except that call findings can cause each other.
const CAUSES: &[&str] = &[
    "agent.answers",
    "agent.permissions",
    "agent.address",
    "gossip.other_keys",
    "gossip.clear_text",
    "gossip.other_datacenter",
    "gossip.clocks",
    "servers.disk",
    "gossip.failed",
    "servers.reachable",
    "servers.known",
    "servers.leader",
    "servers.quorum",
    "servers.healthy",
    "others.silent",
    "gossip.flapping",
    "ca.provider",
    "ca.gateways",
    "agent.maintenance",
    "services.gone",
    "config.status",
    "gateways.handshakes",
    "gateways.routing",
    "mesh.grpc_ca",
    "mesh.problems",
    "mesh.listens",
    "services.timeouts",
    "services.healthy",
    "services.flapping",
    "mesh.services",
    "config.references",
    "config.subsets",
    "mesh.upstreams",
    "proxies.upstreams",
];
/// ID prefix of the call checks, which rank after all [`CAUSES`].
const CALLS: &str = "calls.";
/// Checks that fail on every node while any check in [`SERVER_FAULTS`] fails.
const NEED_SERVERS: &[&str] = &[
    "agent.in_sync",
    "ca.leaves",
    "mesh.applied",
    "mesh.intentions",
    "others.silent",
    "proxies.behind",
    "servers.calls",
    "servers.elections",
    "servers.healthy",
    "servers.leader",
    "servers.quorum",
    "servers.tolerance",
    "views.current",
    "views.served",
];
/// Checks that report failing health checks, which a finding about a service's dependency can explain.
const HEALTH_CHECKS: [&str; 3] = ["services.healthy", "services.timeouts", "services.flapping"];
/// The check that reports the fault of a proxy process once for each of its proxies.
const PROXY_PROBLEMS: &str = "mesh.problems";
const SERVER_FAULTS: [&str; 3] = ["servers.known", "servers.leader", "servers.quorum"];

/// A finding and the findings that it caused, as indices into the input of [`group_by_cause`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CauseGroup {
    pub cause: usize,
    /// Indices of the resulting findings, with critical findings first.
    pub consequences: Vec<usize>,
    /// True if the cause or any of its consequences is critical.
    pub is_critical: bool,
}

/// Kind, name and source of a subject. The kind `check` matches every finding of the named check.
type SubjectKey<'a> = (&'a str, String, String);

fn key(subject: &v1::FindingSubject) -> SubjectKey<'_> {
    (
        &subject.kind,
        subject.name.to_ascii_lowercase(),
        subject.source.to_ascii_lowercase(),
    )
}

fn check_key<'a>(id: &str) -> SubjectKey<'a> {
    ("check", id.to_owned(), String::new())
}

fn depth(finding: &v1::ObservedFinding) -> usize {
    let listed = CAUSES.iter().position(|id| *id == finding.id);
    listed.unwrap_or(CAUSES.len() + usize::from(!finding.id.starts_with(CALLS)))
}

/// Groups findings by cause. Critical groups are sorted first, starting with the groups that make calls fail.
#[must_use]
pub fn group_by_cause(findings: &[&v1::ObservedFinding]) -> Vec<CauseGroup> {
    let is_critical = |at: usize| findings[at].status == "critical";
    let depths: Vec<usize> = findings.iter().map(|finding| depth(finding)).collect();
    let mut order: Vec<usize> = (0..findings.len()).collect();
    order.sort_by_key(|at| (depths[*at], !is_critical(*at)));
    let mut causes: BTreeMap<SubjectKey<'_>, usize> = BTreeMap::new();
    for at in order
        .iter()
        .filter(|at| depths[**at] <= CAUSES.len() && can_explain(findings[**at]))
    {
        let finding = findings[*at];
        for key in finding
            .subject
            .iter()
            .map(key)
            .chain([check_key(&finding.id)])
        {
            causes.entry(key).or_insert(*at);
        }
    }
    let mut parents: Vec<usize> = (0..findings.len()).collect();
    for &at in &order {
        let finding = findings[at];
        let servers = SERVER_FAULTS
            .iter()
            .filter(|_| NEED_SERVERS.contains(&&*finding.id))
            .map(|id| check_key(id));
        let suspects = finding.suspects.iter().map(key).chain(servers);
        let found = suspects.filter_map(|suspect| causes.get(&suspect).copied());
        // Services can call each other in a cycle, so reject links that would create a cycle of causes.
        let found = found.filter(|cause| {
            depths[*cause] < depths[at]
                || depths[at] == CAUSES.len()
                || finding.id == PROXY_PROBLEMS && findings[*cause].id == PROXY_PROBLEMS
        });
        let dependencies = (0..findings.len()).filter(|_| HEALTH_CHECKS.contains(&&*finding.id));
        let dependencies = dependencies.filter(|cause| {
            let mut unhealthy = findings[*cause].unhealthy_services.iter();
            unhealthy.any(|service| {
                finding.subject.as_ref().is_some_and(|subject| {
                    subject.kind == "service" && subject.name.eq_ignore_ascii_case(service)
                })
            })
        });
        let found = found
            .chain(dependencies)
            .filter(|cause| root(&parents, *cause) != at);
        parents[at] = found.min_by_key(|cause| depths[*cause]).unwrap_or(at);
    }
    let mut groups: BTreeMap<usize, CauseGroup> = BTreeMap::new();
    order.sort_by_key(|at| !is_critical(*at));
    for at in order {
        let cause = root(&parents, at);
        let group = groups.entry(cause).or_insert(CauseGroup {
            cause,
            consequences: Vec::new(),
            is_critical: false,
        });
        group.is_critical |= is_critical(at);
        group.consequences.extend((at != cause).then_some(at));
    }
    let mut groups: Vec<CauseGroup> = groups.into_values().collect();
    groups.sort_by_cached_key(|group| {
        // Sort failing calls after other critical findings. Even if no rule links them, such a finding is more likely
        // the cause of a failing call than its consequence.
        let is_symptom = group.is_critical && depths[group.cause] == CAUSES.len();
        let breaks_calls = group
            .consequences
            .iter()
            .any(|at| depths[*at] == CAUSES.len());
        (
            !group.is_critical,
            is_symptom,
            !breaks_calls,
            depths[group.cause],
            std::cmp::Reverse(group.consequences.len()),
        )
    });
    groups
}

/// Returns `true` if `finding` can be the cause of other findings. Advance warnings, such as an expiring certificate or
/// a filling disk, cannot.
fn can_explain(finding: &v1::ObservedFinding) -> bool {
    const ONLY_AS_FAILURE: [&str; 6] = [
        "ca.gateways",
        "ca.provider",
        "gossip.clocks",
        "mesh.problems",
        "others.silent",
        "servers.disk",
    ];
    finding.status == "critical" || !ONLY_AS_FAILURE.contains(&&*finding.id)
}

fn root(parents: &[usize], mut at: usize) -> usize {
    while parents[at] != at {
        at = parents[at];
    }
    at
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses and groups findings. Each line contains a status, an ID, the subject and any suspects. Subjects and
    /// suspects have the form `kind:name:source`.
    fn groups(lines: &[&str]) -> Vec<(bool, usize, Vec<usize>)> {
        let subject = |text: &str| {
            let mut parts = text.split(':').map(str::to_owned);
            let [kind, name, source] = std::array::from_fn(|_| parts.next().unwrap_or_default());
            v1::FindingSubject { kind, name, source }
        };
        let findings = lines.iter().map(|line| {
            let mut words = line.split(' ');
            v1::ObservedFinding {
                status: words.next().unwrap().to_owned(),
                id: words.next().unwrap().to_owned(),
                subject: words.next().map(subject),
                suspects: words.map(subject).collect(),
                ..v1::ObservedFinding::default()
            }
        });
        let findings: Vec<_> = findings.collect();
        let groups = group_by_cause(&findings.iter().collect::<Vec<_>>()).into_iter();
        groups
            .map(|group| (group.is_critical, group.cause, group.consequences))
            .collect()
    }

    #[test]
    fn transitive_consequences_are_grouped_under_root_cause() {
        let found = groups(&[
            "warning agent.secrets node:vm2",
            "critical calls.failing call:web:edge service:web call:db:web",
            "critical calls.failing call:db:web service:db",
            "warning services.healthy service:db node:VM2",
            "warning gossip.failed node:vm2 node:vm2",
            "warning gossip.other_keys node:vm2",
            "warning services.healthy service:blog node:vm3",
        ]);
        assert_eq!(
            found,
            [
                (true, 5, vec![1, 2, 4, 3]),
                (false, 6, vec![]),
                (false, 0, vec![])
            ]
        );
    }

    #[test]
    fn health_check_is_grouped_under_dependency_that_makes_it_fail() {
        let finding = |id: &str, service: &str, unhealthy: &[&str]| v1::ObservedFinding {
            id: id.to_owned(),
            subject: Some(v1::FindingSubject {
                kind: "service".to_owned(),
                name: service.to_owned(),
                source: String::new(),
            }),
            unhealthy_services: unhealthy.iter().map(|name| (*name).to_owned()).collect(),
            ..v1::ObservedFinding::default()
        };
        let findings = [
            finding("services.healthy", "web", &[]),
            finding("services.healthy", "blog", &[]),
            finding("calls.connections", "db", &["web"]),
        ];
        let groups = group_by_cause(&Vec::from_iter(&findings));
        let groups = Vec::from_iter(
            groups
                .into_iter()
                .map(|group| (group.cause, group.consequences)),
        );
        assert_eq!(groups, [(1, vec![]), (2, vec![0])]);
    }

    #[test]
    fn proxies_of_one_hung_process_form_single_group() {
        let found = groups(&[
            "critical mesh.problems service:web service:web",
            "critical mesh.problems service:db service:web",
            "critical calls.failing call:db:job service:db",
        ]);
        assert_eq!(found, [(true, 0, vec![1, 2])]);
    }

    #[test]
    fn cyclic_call_failures_form_single_group() {
        let found = groups(&[
            "critical calls.failing call:a:b call:b:a",
            "critical calls.failing call:b:a call:a:b",
        ]);
        assert_eq!(found, [(true, 1, vec![0])]);
    }

    #[test]
    fn certificate_finding_causes_handshake_failures_only_when_critical() {
        let handshakes = "critical gateways.handshakes service:edge check:ca.gateways";
        assert_eq!(groups(&[handshakes, "warning ca.gateways"]).len(), 2);
        assert_eq!(
            groups(&[handshakes, "critical ca.gateways"]),
            [(true, 1, vec![0])]
        );
    }
}

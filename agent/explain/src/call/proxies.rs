//! Checks that the proxies of both services are running, with valid certificates and the latest configuration.

use weft_base::ShellCommand;
use weft_proto::v1;

use super::upstream::{free_port, listen_fault};
use super::{CallCase, combined, gateway, terminating};
use crate::explanation::{ExplainStep, StepVerdict};
use crate::facts::ClusterFacts;
use crate::instance_fault;
use crate::presence::{RegisteredProxy, ServicePresence};
use crate::remedy::on_node;
use crate::step_kind::{CERTIFICATE, PROXIES};

/// Reason IDs of certificate-related proxy problems.
const CERTIFICATE_PROBLEMS: [&str; 4] = [
    "proxy.leaf_unknown",
    "proxy.leaf",
    "proxy.roots_unknown",
    "proxy.roots",
];
/// Severity of problems that stop traffic.
const CRITICAL: &str = "critical";

/// Message for an agent that is alive but sends no reports.
pub(super) const AGENT_DISCONNECTED: &str =
    "its agent cannot reach the servers, so it receives no changes";

/// Returns the remedy that reconnects the agent on `node` to the servers.
pub(super) fn reconnect(node: &str) -> String {
    format!("allow TCP from {node} to port 8300 of the servers; weft check on {node} tests that")
}

/// Returns the proxies of both services that their agents have reported. Externally run proxies are excluded, because
/// they manage their own certificates.
fn observed<'c>(
    case: &'c CallCase<'_>,
) -> impl Iterator<Item = (&'c RegisteredProxy<'c>, &'c v1::ObservedProxy)> {
    let services = [&case.caller, &case.destination];
    let proxies = services.into_iter().flat_map(|service| &service.proxies);
    let proxies = proxies.filter_map(move |proxy| {
        let observed = case.facts.cluster.proxy(proxy.node(), proxy.id())?;
        Some((proxy, observed))
    });
    proxies.filter(|(_, observed)| observed.reports())
}

pub(super) fn certificates(case: &CallCase<'_>) -> ExplainStep {
    let cluster = &case.facts.cluster;
    let served = observed(case)
        .flat_map(|(proxy, observed)| observed.certificates.iter().map(move |one| (proxy, one)));
    if let Some((gateway, expired)) = served
        .into_iter()
        .find(|(_, one)| one.not_after < cluster.now_seconds())
    {
        let text = format!(
            "{} on {} serves the {}, which has expired, so its clients refuse it",
            gateway.id(),
            cluster.node_name(gateway.node()),
            expired.source
        );
        let step = CERTIFICATE
            .failed(text)
            .because("gateway.certificate")
            .with_remedy(format!("put a new certificate into the {}", expired.source));
        return step.observed().partly(case.traffic.succeeded_since_probe);
    }
    let steps: Vec<ExplainStep> = observed(case)
        .map(|(proxy, observed)| certificate(cluster, proxy, observed))
        .collect();
    let has_reports = !steps.is_empty();
    match (
        combined(steps).filter(|step| !step.reason.is_empty()),
        skewed_clock(case),
    ) {
        // Servers do not sign certificates for a node with a skewed clock, so report the skew as the cause.
        (Some(step), Some(clock)) => {
            return ExplainStep {
                verdict: step.verdict,
                is_partial: step.is_partial,
                ..clock
            };
        }
        (Some(step), None) | (None, Some(step)) => return step,
        (None, None) => {}
    }
    if has_reports {
        CERTIFICATE.ok("the proxies have valid mesh certificates")
    } else {
        CERTIFICATE.unknown("no agent has reported the certificates of these proxies")
    }
}

fn certificate(
    cluster: &ClusterFacts<'_>,
    proxy: &RegisteredProxy<'_>,
    observed: &v1::ObservedProxy,
) -> ExplainStep {
    let node = cluster.node_name(proxy.node());
    let place = format!("{} on {node}", proxy.id());
    let mut problems = observed.problems.iter();
    let problem = problems.find(|problem| CERTIFICATE_PROBLEMS.contains(&problem.reason.as_str()));
    if let Some(problem) = problem {
        let mut problems = observed.problems.iter();
        if let Some(warming) = problems.find(|problem| problem.reason == "proxy.warming") {
            return CERTIFICATE
                .failed(format!("{place} is starting: {}", warming.detail))
                .because("proxy.warming")
                .with_remedy(cluster.at_agent("weft check -only=views -only=servers", &node));
        }
        let detail = &problem.detail;
        let remedy = certificate_remedy(cluster, &observed.service, detail, &node);
        return CERTIFICATE
            .failed(format!("{place} has no usable certificate: {detail}"))
            .because(&*problem.reason)
            .with_remedy(remedy);
    }
    let expires = observed.leaf_not_after;
    if expires == 0 {
        return CERTIFICATE
            .failed(format!("{place} has no certificate yet"))
            .because("proxy.leaf_unknown")
            .with_remedy(cluster.at_agent("weft ca status", &node));
    }
    let late = cluster.now_seconds() - expires;
    if late > 0 {
        let text = format!(
            "the certificate of {place} expired {} ago",
            weft_proto::duration::format(std::time::Duration::from_secs(late.unsigned_abs()))
        );
        return CERTIFICATE
            .failed(text)
            .because("identity.expired")
            .with_remedy(cluster.at_agent("weft check -only=ca -only=servers", &node));
    }
    CERTIFICATE.ok(format!("{place} has a valid certificate"))
}

/// Returns the remedy for a certificate problem on `node`, chosen by the problem's detail message.
fn certificate_remedy(
    cluster: &ClusterFacts<'_>,
    service: &str,
    detail: &str,
    node: &str,
) -> String {
    let detail = detail.to_ascii_lowercase();
    if detail.contains("permission denied") || detail.contains("acl") {
        ShellCommand::new("weft acl token create")
            .flag("for-service", service)
            .comment("then register the service with this token")
            .into()
    } else if detail.contains("clock") {
        on_node("timedatectl set-ntp true", node)
    } else {
        cluster.at_agent("weft check -only=servers -only=ca", node)
    }
}

/// Returns a warning if clock skew could break certificate validation. Uses both the skew between agents and their
/// server, and the skew between gossip members.
pub(super) fn skewed_clock(case: &CallCase<'_>) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let mut findings = cluster.findings("gossip.clocks");
    let services = [&case.caller, &case.destination];
    if let Some(step) = reported_skew(
        cluster,
        services
            .iter()
            .flat_map(|service| &service.proxies)
            .map(|proxy| proxy.node()),
    ) {
        return Some(step);
    }
    findings.find_map(|(_, finding)| {
        let proxies = services.iter().flat_map(|service| &service.proxies);
        let mut nodes = proxies.map(|proxy| proxy.node());
        let node = nodes.find(|node| finding.detail.contains(&format!("clock of {node} ")))?;
        (cluster.shows_node)(node).then(|| {
            CERTIFICATE
                .warning(&*finding.detail)
                .because("clock.skew")
                .with_remedy(on_node("timedatectl set-ntp true", node))
        })
    })
}

/// Returns a warning for the node with the largest clock skew relative to its server, if that skew is significant.
pub(super) fn reported_skew<'n>(
    cluster: &ClusterFacts<'_>,
    nodes: impl Iterator<Item = &'n str>,
) -> Option<ExplainStep> {
    let reports = nodes
        .filter(|node| (cluster.shows_node)(node))
        .filter_map(|node| cluster.report(node));
    let report = reports.max_by_key(|report| report.clock_ahead_millis.unsigned_abs())?;
    let step = CERTIFICATE
        .warning(crate::clock_fault(report)?)
        .because("clock.skew");
    Some(step.with_remedy(on_node("timedatectl set-ntp true", &report.node_name)))
}

pub(super) fn proxies(case: &CallCase<'_>) -> ExplainStep {
    let of = |service: &ServicePresence<'_>, is_caller: bool| {
        let proxies = service.proxies.iter();
        let proxies = proxies.filter(|proxy| proxy.registration.is_some());
        let steps = proxies.map(|proxy| one_proxy(case, service, proxy, is_caller));
        combined(steps.collect())
    };
    let gateway = gateway::gateway_not_listening(case);
    let both = [
        gateway.or_else(|| of(&case.caller, true)),
        of(&case.destination, false),
        terminating::gateway_problem(case),
    ];
    // A fault that affects all proxies of either service breaks every call, so it ranks first.
    let rank = |step: &ExplainStep| match step.verdict {
        StepVerdict::Failed if !step.is_partial => 0,
        StepVerdict::Failed => 1,
        StepVerdict::Warning => 2,
        StepVerdict::Unknown => 3,
        StepVerdict::Ok | StepVerdict::Skipped => 4,
    };
    let worst = both.into_iter().flatten().min_by_key(rank);
    worst.unwrap_or_else(|| PROXIES.skipped("these services have no proxies"))
}

fn one_proxy(
    case: &CallCase<'_>,
    service: &ServicePresence<'_>,
    proxy: &RegisteredProxy<'_>,
    is_caller: bool,
) -> ExplainStep {
    let cluster = &case.facts.cluster;
    let node = cluster.node_name(proxy.node());
    let id = proxy.id();
    let Some(report) = cluster.report(proxy.node()) else {
        return missing_report_step(cluster, service, proxy, is_caller);
    };
    let Some(observed) = cluster.proxy(proxy.node(), id) else {
        let text = format!(
            "the agent on {node} does not run {id}, because it was registered only in the catalog"
        );
        let remedy = format!(
            "register {} with the agent on {node} instead of the catalog",
            service.name
        );
        return PROXIES
            .failed(text)
            .because("call.proxy_missing")
            .with_remedy(remedy);
    };
    if let Some(fault) = instance_fault::of_external_proxy(cluster, proxy) {
        if instance_fault::fails_listening_check(proxy) {
            return PROXIES
                .failed(fault.text)
                .because(fault.reason)
                .with_remedy(fault.remedy);
        }
        return PROXIES.ok(format!("{id} on {node} is run by {}", observed.run_by));
    }
    if let Some(step) = problem(case, proxy, observed, is_caller) {
        return step;
    }
    // While any of its proxies has a port conflict, the agent cannot determine which configuration the other proxies
    // have applied.
    let has_conflict = observed.problems.iter().any(is_port_conflict);
    if observed.applied_index < observed.wanted_index && !has_conflict {
        let text = format!(
            "{id} on {node} uses the configuration {}, but the newest is {}",
            observed.applied_index, observed.wanted_index
        );
        return PROXIES
            .warning(text)
            .because("call.proxy_behind")
            .with_remedy(cluster.at_agent("systemctl restart weft-proxy", &node));
    }
    PROXIES.ok(format!(
        "the proxies run with the newest configuration (weft {})",
        report.version
    ))
}

fn is_port_conflict(problem: &v1::ObservedProblem) -> bool {
    problem.reason == "proxy.listen"
}

/// Builds the step for a proxy on a node that has sent no recent report.
fn missing_report_step(
    cluster: &ClusterFacts<'_>,
    service: &ServicePresence<'_>,
    proxy: &RegisteredProxy<'_>,
    is_caller: bool,
) -> ExplainStep {
    let node = cluster.node_name(proxy.node());
    let fault = instance_fault::of_proxy(cluster, service, proxy);
    let fault = fault.filter(|fault| fault.reason == "instance.node_failed");
    match fault {
        // Failed destination nodes receive no calls and are reported by the instances step, so fail here only for the
        // caller.
        Some(fault) if is_caller => PROXIES
            .failed(fault.text)
            .because(fault.reason)
            .with_remedy(fault.remedy),
        Some(_) => PROXIES
            .unknown(format!("the agent on {node} is unreachable"))
            .because("call.no_report"),
        None => PROXIES
            .warning(format!(
                "the agent on {node} does not report {}: it may be down, or unable to reach the \
                 servers",
                proxy.id()
            ))
            .because("call.no_report")
            .with_remedy(reconnect(&node)),
    }
}

/// Returns a failed step if the proxy reports a problem that blocks this call.
fn problem(
    case: &CallCase<'_>,
    proxy: &RegisteredProxy<'_>,
    observed: &v1::ObservedProxy,
    is_caller: bool,
) -> Option<ExplainStep> {
    let cluster = &case.facts.cluster;
    let node = cluster.node_name(proxy.node());
    let place = format!("{} on {node}", proxy.id());
    if let Some(detail) = listen_fault(cluster, proxy, &observed.listen) {
        let other = format!("set another port for {}", proxy.id());
        return Some(
            PROXIES
                .failed(format!("{place} does not listen: {detail}"))
                .because("proxy.listen")
                .with_remedy(free_port(
                    detail,
                    &observed.listen,
                    proxy.id(),
                    &node,
                    other,
                )),
        );
    }
    let upstream = format!("upstream {}:", case.upstream.to_ascii_lowercase());
    let found = observed.problems.iter().find(|problem| {
        let reason = problem.reason.as_str();
        let detail = problem.detail.to_ascii_lowercase();
        let is_of_call = if detail.starts_with("upstream ") {
            is_caller && detail.starts_with(&upstream)
        } else {
            reason != "proxy.listen"
        };
        problem.severity == CRITICAL && is_of_call && !CERTIFICATE_PROBLEMS.contains(&reason)
    })?;
    let remedy = match found.reason.as_str() {
        "proxy.process" | "proxy.start" => cluster.at_agent("systemctl restart weft-proxy", &node),
        "proxy.endpoints_unknown" => {
            cluster.at_agent("weft check -only=views -only=servers", &node)
        }
        "proxy.local_service_port" => {
            let name = &observed.service;
            format!("set the port of {name}, and register it again")
        }
        _ => format!(
            "correct this setting of {}, and register it again",
            proxy.id()
        ),
    };
    let step = PROXIES
        .failed(format!("{place}: {}", found.detail))
        .because(&*found.reason)
        .with_remedy(remedy);
    // Mark the step as observed, because the traffic counts of an unresponsive process are stale.
    Some(if found.reason == gateway::PROCESS {
        step.observed()
    } else {
        step
    })
}

//! Explains the health of a service's instances and its effect on DNS and the mesh.
//!
//! Describes each instance with its checks. Choosing the root-cause check is delegated to [`crate::instance_fault`].

use weft_base::{ShellCommand, counted};
use weft_catalog::InstanceHealth;
use weft_config::definition::CONTAINER_META;
use weft_proto::v1;

use crate::explanation::{ExplainStep, Explanation, StepVerdict};
use crate::facts::ClusterFacts;
use crate::instance_fault::{self, short_output};
use crate::presence::ServicePresence;
use crate::step_kind::{DNS, INSTANCE, MESH, TARGET};
use crate::{closed_container, history};

/// Maximum number of instances to describe. Unhealthy instances are listed first.
const INSTANCES_MAX: usize = 64;

/// Explains the health of each instance of `service`.
#[must_use]
pub fn explain_health(cluster: &ClusterFacts<'_>, service: &str) -> Explanation {
    let mut presence = ServicePresence::read(cluster.reader, service);
    presence.proxies.retain(|proxy| !proxy.is_worker());
    let name = &presence.name;
    let question = format!("health of {name}");
    if !presence.is_registered() {
        return Explanation::conclude(question, vec![unknown(cluster, name)], false, String::new());
    }
    let (critical, healthy): (Vec<_>, Vec<_>) = presence
        .instances
        .iter()
        .partition(|instance| status(instance) == "critical");
    let mut steps = vec![TARGET.ok(format!(
        "{name} has {}, {} of them critical",
        counted(presence.instances.len(), "instance"),
        critical.len()
    ))];
    let described = critical.iter().chain(&healthy).take(INSTANCES_MAX);
    steps.extend(described.map(|instance| {
        let step = one_instance(cluster, instance);
        let subject = subject(cluster, &presence, instance);
        step.about(subject).partly(!healthy.is_empty())
    }));
    // A closed container of a project matters only to the project's own service, not to a machine's service of that name.
    if is_container(&presence) {
        let closed = closed_container::step(cluster, INSTANCE, name);
        steps.extend(closed.map(|step| step.about("closed").partly(true)));
    }
    steps.extend(history::flapping(cluster, &presence));
    steps.push(in_dns(name, healthy.len()));
    steps.push(in_mesh(cluster, &presence));
    let traffic = traffic_step(cluster, name);
    let (step, evidence) = traffic.unzip();
    steps.extend(step);
    let success = match healthy.len() {
        1 => format!("the only instance of {name} is healthy"),
        healthy => format!("all {healthy} instances of {name} are healthy"),
    };
    Explanation::conclude(question, steps, true, success).with_evidence(evidence)
}

/// Returns the step and the evidence of a finding that health checks do not show, or that explains why they fail. A
/// finding about the service's own calls is only a warning, because its instances may be healthy.
fn traffic_step(
    cluster: &ClusterFacts<'_>,
    service: &str,
) -> Option<(ExplainStep, v1::FindingEvidence)> {
    let is_service = |name: &str| name.eq_ignore_ascii_case(service);
    let findings = || cluster.traffic_findings.iter();
    let as_destination = findings()
        .filter(|finding| !finding.is_stop())
        .find_map(|finding| {
            let is_unhealthy = finding
                .unhealthy_services
                .iter()
                .any(|name| is_service(name));
            // A failure that a proxy recorded concerns one call, and says nothing about the service that is called.
            let mut anomalies = finding
                .anomalies()
                .skip(finding.is_recorded_by_proxy.into());
            let own = anomalies.find(|anomaly| is_service(&anomaly.destination));
            let anomaly = own.or(is_unhealthy.then_some(&finding.cause))?;
            let mut step = crate::traffic_step::step(finding, anomaly).partly(true);
            step.is_root_cause = is_unhealthy;
            // The verdict has the severity that `weft check` gives the finding.
            if !finding.is_outage() && !is_unhealthy {
                step.verdict = StepVerdict::Warning;
            }
            Some((step, finding.evidence.clone()))
        });
    as_destination.or_else(|| {
        findings().find_map(|finding| {
            let anomaly = finding
                .anomalies()
                .find(|anomaly| is_service(&anomaly.source))?;
            let mut step = crate::traffic_step::step(finding, anomaly).partly(true);
            step.verdict = StepVerdict::Warning;
            Some((step, finding.evidence.clone()))
        })
    })
}

fn is_container(service: &ServicePresence<'_>) -> bool {
    let mut instances = service.instances.iter();
    instances.any(|instance| instance.service.meta.contains_key(CONTAINER_META))
}

fn unknown(cluster: &ClusterFacts<'_>, name: &str) -> ExplainStep {
    if let Some(step) = closed_container::step(cluster, TARGET, name) {
        return step;
    }
    if let Some(step) = history::deregistered(cluster, TARGET, name) {
        return step.because("call.unknown_service");
    }
    let similar = cluster.similar_services(name);
    let step = TARGET.failed(if similar.is_empty() {
        format!("no service is registered as {name}")
    } else {
        format!(
            "no service is registered as {name}. Similar names: {}",
            similar.join(", ")
        )
    });
    let remedy = match similar.first() {
        Some(suggestion) => ShellCommand::new("weft explain health").arg(suggestion),
        None => ShellCommand::new("weft services register")
            .flag("name", name)
            .comment("on its machine, with -port"),
    };
    step.because("call.unknown_service").with_remedy(remedy)
}

/// Returns the worst status among the instance's checks.
fn status(instance: &InstanceHealth<'_>) -> &'static str {
    let has = |status: &str| instance.checks.iter().any(|check| check.status == status);
    if has("critical") {
        "critical"
    } else if has("warning") {
        "warning"
    } else {
        "passing"
    }
}

/// Returns the instance ID, qualified with its node if an instance on another node has the same ID.
fn subject(
    cluster: &ClusterFacts<'_>,
    service: &ServicePresence<'_>,
    instance: &InstanceHealth<'_>,
) -> String {
    let id = &instance.service.id;
    let node = &instance.node.name;
    let mut others = service.instances.iter();
    let is_shared = others.any(|other| other.service.id == *id && other.node.name != *node);
    if is_shared && (cluster.shows_node)(node) {
        format!("{id}@{node}")
    } else {
        id.clone()
    }
}

fn one_instance(cluster: &ClusterFacts<'_>, instance: &InstanceHealth<'_>) -> ExplainStep {
    let node = cluster.node_name(&instance.node.name);
    let status = status(instance);
    let mut text = format!("{} on {node} is {status}", instance.service.id);
    if (cluster.shows_node)(&instance.node.name) {
        let checks = instance.checks.iter().map(|check| described(check));
        let checks: Vec<String> = checks.collect();
        text = if checks.is_empty() {
            format!("{text}, because it has no checks")
        } else {
            format!("{text}. {}", checks.join("; "))
        };
    }
    match instance_fault::of_instance(cluster, instance) {
        Some(fault) => INSTANCE
            .failed(format!("{}. {text}", fault.text))
            .because(fault.reason)
            .with_remedy(fault.remedy),
        None if status == "warning" => INSTANCE.warning(text).because("instance.warning"),
        None => INSTANCE.ok(text),
    }
}

/// Describes a check, including its interval, timeout and latest output.
fn described(check: &v1::Check) -> String {
    let mut about = vec![check.r#type.clone()];
    for (name, time) in [("every", &check.interval), ("timeout", &check.timeout)] {
        if !matches!(time.as_str(), "" | "0s") {
            about.push(format!("{name} {time}"));
        }
    }
    about.retain(|word| !word.is_empty());
    let about = if about.is_empty() {
        String::new()
    } else {
        format!(" ({})", about.join(", "))
    };
    let output = match short_output(&check.output) {
        none if none.is_empty() => String::new(),
        output => format!(": {output}"),
    };
    format!("check {:?}{about} is {}{output}", check.name, check.status)
}

fn in_dns(name: &str, healthy: usize) -> ExplainStep {
    match healthy {
        0 => DNS
            .failed(format!(
                "DNS has no answer for {name}, because all instances are critical"
            ))
            .because("dns.nothing_healthy"),
        _ => DNS.ok(format!(
            "DNS returns {} of {name}",
            counted(healthy, "instance")
        )),
    }
}

fn in_mesh(cluster: &ClusterFacts<'_>, service: &ServicePresence<'_>) -> ExplainStep {
    let name = &service.name;
    if service.proxies.is_empty() {
        return MESH.skipped(format!(
            "{name} is not part of the mesh, because it has no sidecar"
        ));
    }
    let proxies = service.proxies.iter();
    let faults = proxies.filter_map(|proxy| instance_fault::of_proxy(cluster, service, proxy));
    let faults: Vec<_> = faults.collect();
    let used = service.proxies.len() - faults.len();
    let sample = match service.proxy_count() {
        all if all > service.proxies.len() => format!(" that were examined; there are {all}"),
        _ => String::new(),
    };
    let text = format!(
        "the mesh calls {used} of {}{sample}",
        counted(service.proxies.len(), "proxy")
    );
    match faults.into_iter().next() {
        None => MESH.ok(text),
        Some(fault) => MESH
            .failed(format!("{text}. {}", fault.text))
            .because(fault.reason)
            .with_remedy(fault.remedy)
            .partly(used > 0),
    }
}

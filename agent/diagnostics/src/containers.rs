//! Diagnostic checks for the containers that the agent watches.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_config::definition::PROJECT_META;
use weft_proto::service_scope::SCOPE_META;

use super::diagnostic_check::DiagnosticCheck;
use super::facts::{AgentCheck, CheckFacts};
use super::verdict::{CheckProblem, CheckResult, CheckVerdict, pass_if_empty};

pub(crate) const CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "containers.labels",
    condition: "the labels of all containers are valid and in effect",
    hint: "weft containers shows the state of each container",
    evaluate: labels,
}];

pub(crate) const COMMAND_CHECKS: &[AgentCheck] = &[DiagnosticCheck {
    id: "containers.scope",
    condition: "no Compose service name reaches another host by accident",
    hint: "add the label weft.scope=failover to each service that other hosts must reach; then add docker { service_scope = \"host\" } to the settings of these hosts, and restart their agents",
    evaluate: scopes,
}];

/// The hosts of a Compose project that run services without a scope.
#[derive(Default)]
struct UnscopedProject<'a> {
    hosts: BTreeSet<&'a str>,
    services: BTreeSet<&'a str>,
    /// All hosts that run these services, including hosts that have set a scope.
    all_hosts: BTreeSet<&'a str>,
}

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

fn scopes(facts: &CheckFacts) -> CheckResult {
    let names = facts.unscoped_services()?.keys();
    // Collect before using `?`, so that all services are requested in the same round.
    let services: Vec<_> = names.map(|name| facts.instances(name)).collect();
    let mut projects = BTreeMap::<&str, UnscopedProject<'_>>::new();
    for instances in services {
        for instance in instances? {
            let Some(project) = instance.service.meta.get(PROJECT_META) else {
                continue;
            };
            let project = projects.entry(project).or_default();
            project.all_hosts.insert(&instance.node.node);
            if !instance.service.meta.contains_key(SCOPE_META) {
                project.hosts.insert(&instance.node.node);
                project.services.insert(&instance.service.service);
            }
        }
    }
    projects.retain(|_, project| project.all_hosts.len() > 1 && !project.hosts.is_empty());
    if projects.is_empty() {
        return Ok(CheckVerdict::passed());
    }
    // The list is not truncated, because the operator has to decide on a scope for every project.
    let problems = projects.into_iter().map(|(name, project)| {
        CheckProblem::new(format!(
            "the project {name} runs on {} hosts, and on {} the names {} can reach \
             the containers of another host",
            project.all_hosts.len(),
            Vec::from_iter(project.hosts).join(", "),
            Vec::from_iter(project.services).join(", "),
        ))
    });
    Ok(CheckVerdict::Warning(problems.collect()))
}

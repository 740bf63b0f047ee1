//! Steps for calls to services outside the mesh, which are reached through a terminating gateway.
//!
//! Such services have no proxies, so these steps replace the regular proxy-based steps.

use weft_base::{ShellCommand, counted};
use weft_catalog::InstanceHealth;

use super::CallCase;
use crate::explanation::ExplainStep;
use crate::observed::ObservedFailure;
use crate::remedy::on_node;
use crate::step_kind::{APPLICATION, DESTINATION, INSTANCES, PROXIES};

/// Reason ID reported when no terminating gateway routes to the service.
const NO_GATEWAY: &str = "egress.no_gateway";
/// Severity of problems that stop traffic.
const CRITICAL: &str = "critical";

/// Checks that a terminating gateway is registered for the destination. Returns `None` if the destination is in the
/// mesh.
pub(super) fn destination(case: &CallCase<'_>) -> Option<ExplainStep> {
    let service = &case.destination;
    let cluster = &case.facts.cluster;
    if !service.is_outside_mesh {
        return None;
    }
    let name = &service.name;
    let Some(gateway) = service.gateways.first() else {
        let text =
            format!("{name} is outside the mesh, and no terminating gateway for it is registered");
        let remedy = "register the gateway on its machine, as a service of the kind terminating-gateway; on Kubernetes, list its name in the chart value terminatingGateways.gateways";
        return Some(
            DESTINATION
                .failed(text)
                .because(NO_GATEWAY)
                .with_remedy(remedy),
        );
    };
    let gateway = cluster.service_name(&gateway.service.name);
    let text = format!("{name} is outside the mesh, and called through the gateway {gateway}");
    Some(DESTINATION.ok(text))
}

/// Returns a failed step if a gateway reports a critical problem with the destination, or `None` if no such problem was
/// reported.
pub(super) fn gateway_problem(case: &CallCase<'_>) -> Option<ExplainStep> {
    let service = &case.destination;
    let cluster = &case.facts.cluster;
    let name = service.name.to_ascii_lowercase();
    let mut faulty = service.gateways.iter().filter_map(|gateway| {
        let observed = cluster.proxy(&gateway.node.name, &gateway.service.id)?;
        let mut problems = observed.problems.iter();
        let problem = problems.find(|problem| {
            let detail = problem.detail.to_ascii_lowercase();
            // Certificate problems mention the service name in quotes.
            let is_of_service = detail.starts_with(&format!("{name}: "))
                || detail.contains(&format!("\"{name}\""))
                || problem.reason.starts_with("gateway.");
            problem.severity == CRITICAL && is_of_service
        })?;
        Some((gateway, problem))
    });
    let (gateway, problem) = faulty.next()?;
    let node = cluster.node_name(&gateway.node.name);
    let text = format!("{} on {node}: {}", gateway.service.id, problem.detail);
    let step = PROXIES
        .failed(text)
        .because(&*problem.reason)
        .with_remedy(on_node("weft proxy status", &node));
    Some(step.partly(service.gateways.len() > 1))
}

/// Checks that at least one gateway is healthy. Returns `None` if the destination is in the mesh or no gateway is
/// registered.
pub(super) fn instances(case: &CallCase<'_>) -> Option<ExplainStep> {
    let service = &case.destination;
    if !service.is_outside_mesh {
        return None;
    }
    let first = service.gateways.first()?;
    let is_healthy = |gateway: &&InstanceHealth<'_>| {
        let mut checks = gateway.checks.iter();
        checks.all(|check| check.status != "critical")
    };
    let healthy = service.gateways.iter().filter(is_healthy).count();
    if healthy > 0 {
        return Some(INSTANCES.ok(format!("{} can be called", counted(healthy, "gateway"))));
    }
    let text = format!("no terminating gateway for {} is healthy", service.name);
    let remedy = ShellCommand::new("weft explain health").arg(&first.service.name);
    Some(
        INSTANCES
            .failed(text)
            .because(NO_GATEWAY)
            .with_remedy(remedy),
    )
}

/// Builds the failed step for a gateway that cannot connect to the service.
pub(super) fn unreachable(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let node = case.facts.cluster.node_name(failure.node);
    let text = format!(
        "the gateway on {node} cannot reach {}. {}",
        case.destination.name, failure.request.detail
    );
    APPLICATION
        .failed(text.trim_end())
        .because(&*failure.request.reason)
        .with_remedy(on_node("weft proxy status", &node))
}

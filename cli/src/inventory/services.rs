//! Groups the instances of all nodes by service, and determines their health.

use std::collections::BTreeMap;

use serde::Serialize;
use weft_api::catalog::ServiceInstanceEntry;
use weft_api::health::{HealthCheckEntry, NodeHealthEntry};
use weft_proto::service_name::ServiceName;

const SIDECAR_KIND: &str = "connect-proxy";

/// The health of a service or of an instance, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ServiceCondition {
    Healthy,
    /// A check has a warning. The instance still receives requests.
    Warning,
    /// Some instances of a service are critical.
    Degraded,
    Critical,
}

impl ServiceCondition {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Warning => "warning",
            Self::Degraded => "degraded",
            Self::Critical => "critical",
        }
    }

    pub(super) fn of_check(check: &HealthCheckEntry) -> Self {
        match check.status.as_str() {
            "passing" => Self::Healthy,
            "warning" => Self::Warning,
            _ => Self::Critical,
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ServiceOverview {
    /// Service name, qualified with its namespace unless the namespace is `default`.
    pub(crate) name: String,
    /// Service kind. Empty for a regular service.
    pub(crate) kind: String,
    pub(crate) status: ServiceCondition,
    pub(crate) healthy_instances: usize,
    pub(crate) total_instances: usize,
    pub(crate) instances: Vec<InstanceSummary>,
}

impl ServiceOverview {
    fn new(name: String, instances: Vec<InstanceSummary>) -> Self {
        let statuses = instances.iter().map(|instance| instance.status);
        let healthy_instances = statuses
            .clone()
            .filter(|status| *status != ServiceCondition::Critical)
            .count();
        let status = match statuses.max().unwrap_or(ServiceCondition::Critical) {
            ServiceCondition::Critical if healthy_instances > 0 => ServiceCondition::Degraded,
            worst => worst,
        };
        Self {
            name,
            kind: instances
                .first()
                .map(|first| first.kind.clone())
                .unwrap_or_default(),
            status,
            healthy_instances,
            total_instances: instances.len(),
            instances,
        }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct InstanceSummary {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) address: String,
    /// Service port, or 0 for a service that only makes outbound calls.
    pub(crate) port: u16,
    pub(crate) status: ServiceCondition,
    /// Name and output of the worst check, or `None` if all checks pass.
    pub(crate) problem: Option<String>,
    pub(crate) has_sidecar: bool,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: BTreeMap<String, String>,
    #[serde(skip)]
    kind: String,
}

/// Summarizes the services on `nodes`, sorted by name. A sidecar's checks affect the health of its instance. If
/// `lists_sidecars` is true, sidecars are also listed as separate services.
pub(crate) fn summarize_services(
    nodes: &[NodeHealthEntry],
    lists_sidecars: bool,
) -> Vec<ServiceOverview> {
    let mut by_name: BTreeMap<String, Vec<InstanceSummary>> = BTreeMap::new();
    let mut add = |namespace: &str, name: &str, instance| {
        let key = ServiceName::new(namespace, name).key().into_owned();
        by_name.entry(key).or_default().push(instance);
    };
    for node in nodes {
        let (sidecars, instances): (Vec<_>, Vec<_>) = node
            .services
            .iter()
            .partition(|service| service.kind == SIDECAR_KIND);
        for instance in &instances {
            let sidecar = sidecars
                .iter()
                .find(|sidecar| belongs_to(sidecar, instance));
            add(
                &instance.namespace,
                &instance.service,
                summarize_instance(node, instance, sidecar.copied()),
            );
        }
        for sidecar in sidecars {
            if lists_sidecars {
                add(
                    &sidecar.namespace,
                    &sidecar.service,
                    summarize_instance(node, sidecar, None),
                );
            }
            // For a worker without a port, only the sidecar is registered in the catalog.
            if !instances
                .iter()
                .any(|instance| belongs_to(sidecar, instance))
            {
                let worker = InstanceSummary {
                    port: 0,
                    kind: String::new(),
                    ..summarize_instance(node, sidecar, Some(sidecar))
                };
                add(
                    &sidecar.namespace,
                    &sidecar.proxy.destination_service_name,
                    worker,
                );
            }
        }
    }
    by_name
        .into_iter()
        .map(|(name, instances)| ServiceOverview::new(name, instances))
        .collect()
}

/// Returns `true` if `sidecar` is the proxy for `instance`. A sidecar without a destination ID matches all instances of
/// its service on the same node.
fn belongs_to(sidecar: &ServiceInstanceEntry, instance: &ServiceInstanceEntry) -> bool {
    let destination = &sidecar.proxy;
    let is_destination = if destination.destination_service_id.is_empty() {
        destination.destination_service_name == instance.service
    } else {
        destination.destination_service_id == instance.id
    };
    is_destination && sidecar.namespace == instance.namespace
}

fn summarize_instance(
    node: &NodeHealthEntry,
    instance: &ServiceInstanceEntry,
    sidecar: Option<&ServiceInstanceEntry>,
) -> InstanceSummary {
    let applies = |check: &&HealthCheckEntry| {
        let is_of = |service: &ServiceInstanceEntry| {
            check.service_id == service.id && check.namespace == service.namespace
        };
        check.service_id.is_empty() || is_of(instance) || sidecar.is_some_and(is_of)
    };
    // On a tie, prefer node and instance checks, because a sidecar's check often just mirrors them.
    let worst = node.checks.iter().filter(applies).max_by_key(|check| {
        (
            ServiceCondition::of_check(check),
            check.service_id.is_empty(),
            check.service_id == instance.id,
        )
    });
    let status = worst.map_or(ServiceCondition::Healthy, ServiceCondition::of_check);
    let address = if instance.address.is_empty() {
        &node.node.address
    } else {
        &instance.address
    };
    InstanceSummary {
        id: instance.id.clone(),
        node: node.node.node.clone(),
        address: address.clone(),
        port: instance.port,
        status,
        problem: worst
            .filter(|_| status != ServiceCondition::Healthy)
            .map(describe_check),
        has_sidecar: sidecar.is_some(),
        tags: instance.tags.clone(),
        meta: instance.meta.clone(),
        kind: instance.kind.clone(),
    }
}

/// Formats a check's name and the first line of its output. Falls back to the notes, where a maintenance check stores
/// its reason.
pub(super) fn describe_check(check: &HealthCheckEntry) -> String {
    match check.output.lines().chain(check.notes.lines()).next() {
        Some(detail) => format!("{}: {detail}", check.name),
        None => check.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inventory::sample_nodes;

    fn overview(nodes: &[NodeHealthEntry], lists_sidecars: bool) -> Vec<String> {
        let describe = |service: &ServiceOverview| {
            format!(
                "{} {} {}/{}",
                service.name,
                service.status.name(),
                service.healthy_instances,
                service.total_instances
            )
        };
        summarize_services(nodes, lists_sidecars)
            .iter()
            .map(describe)
            .collect()
    }

    #[test]
    fn instance_health_includes_instance_and_node_checks() {
        assert_eq!(
            overview(&sample_nodes(), false),
            [
                "consul healthy 1/1",
                "job healthy 1/1",
                "shop/db critical 0/1",
                "web degraded 1/2"
            ]
        );
        let services = summarize_services(&sample_nodes(), false);
        assert_eq!(
            services[2].instances[0].problem.as_deref(),
            Some("TCP: connection refused")
        );
    }

    #[test]
    fn sidecars_are_listed_when_requested() {
        let with_sidecars = overview(&sample_nodes(), true);
        assert!(with_sidecars.contains(&"web-sidecar-proxy healthy 1/1".to_owned()));
        assert_eq!(with_sidecars.len(), 6);
    }

    #[test]
    fn sidecar_check_status_propagates_to_instance() {
        for (status, expected) in [
            ("critical", "web critical 0/1"),
            ("warning", "web warning 1/1"),
        ] {
            let mut node = sample_nodes().remove(1);
            node.checks.push(HealthCheckEntry {
                service_id: "web-1-sidecar-proxy".to_owned(),
                status: status.to_owned(),
                ..HealthCheckEntry::default()
            });
            assert_eq!(overview(&[node], false)[2], expected);
        }
    }

    #[test]
    fn check_does_not_apply_to_same_id_in_other_namespace() {
        let mut node = sample_nodes().remove(1);
        node.services.push(ServiceInstanceEntry {
            id: "db".to_owned(),
            service: "db".to_owned(),
            ..ServiceInstanceEntry::default()
        });
        assert_eq!(overview(&[node], false)[0], "db healthy 1/1");
    }
}

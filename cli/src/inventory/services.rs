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
    /// With its namespace, unless that is `default`.
    pub(crate) name: String,
    /// Empty for an ordinary service.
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
    /// 0 for a service that only calls other services.
    pub(crate) port: u16,
    pub(crate) status: ServiceCondition,
    /// The name and the output of the worst check, unless all checks pass.
    pub(crate) problem: Option<String>,
    pub(crate) has_sidecar: bool,
    pub(crate) tags: Vec<String>,
    pub(crate) meta: BTreeMap<String, String>,
    #[serde(skip)]
    kind: String,
}

/// The services on these nodes, sorted by name. A sidecar's checks count for its instance. With `lists_sidecars`, sidecars
/// are also services of their own.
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
            // A worker without a port has only its sidecar in the catalog.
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

/// A proxy that names no instance belongs to those of its service on the same node.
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
    // A sidecar's check often only mirrors that of its instance or node, so these are reported first.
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

/// The name of a check, with the first line of its output. A maintenance check has its reason in the notes instead.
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
    fn checks_of_the_instance_and_of_its_node_count() {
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
    fn sidecars_are_listed_only_on_request() {
        let with_sidecars = overview(&sample_nodes(), true);
        assert!(with_sidecars.contains(&"web-sidecar-proxy healthy 1/1".to_owned()));
        assert_eq!(with_sidecars.len(), 6);
    }

    #[test]
    fn a_failing_sidecar_makes_its_instance_unhealthy_but_a_warning_does_not() {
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
    fn a_check_does_not_apply_to_the_same_id_in_another_namespace() {
        let mut node = sample_nodes().remove(1);
        node.services.push(ServiceInstanceEntry {
            id: "db".to_owned(),
            service: "db".to_owned(),
            ..ServiceInstanceEntry::default()
        });
        assert_eq!(overview(&[node], false)[0], "db healthy 1/1");
    }
}

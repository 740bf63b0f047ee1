//! Finds the containers of a service that their agent has closed. Such a container usually has no instance in the
//! catalog, so only the agent's report shows it.

use weft_proto::service_name::ServiceName;
use weft_proto::v1;

use crate::explanation::ExplainStep;
use crate::facts::{ClusterFacts, is_current};
use crate::remedy::on_node;
use crate::step_kind::StepKind;

/// A closed container and its host.
pub(crate) struct ClosedOnHost<'a> {
    node: &'a str,
    container: &'a v1::ClosedContainer,
}

impl<'a> ClosedOnHost<'a> {
    /// Returns the closed containers of the service with the key `service`. A key in `default` also matches a project's
    /// service of that name, because the agent may not have decided on the namespace yet.
    pub(crate) fn of_service(
        cluster: &ClusterFacts<'a>,
        service: &str,
    ) -> impl Iterator<Item = Self> {
        let reports = cluster.observations.reports.iter();
        let reports = reports.filter(|report| is_current(report, cluster.now.get()));
        let closed = reports.flat_map(|report| {
            report.closed_containers.iter().map(|container| Self {
                node: &report.node_name,
                container,
            })
        });
        closed.filter(move |closed| {
            let key = closed.container.service.as_str();
            let names = [key, ServiceName::parse(key).name()];
            names.iter().any(|name| name.eq_ignore_ascii_case(service))
                && (cluster.shows_service)(key)
        })
    }

    /// Returns `true` if the container is on `node`, and belongs to `project` or to a service in `default`.
    pub(crate) fn is_on(&self, node: &str, project: &str) -> bool {
        let service = ServiceName::parse(&self.container.service);
        self.node.eq_ignore_ascii_case(node) && (service.is_in_default() || service.is_in(project))
    }

    /// Describes the container and its problem. The details are omitted if the user may not read the node.
    pub(crate) fn description(&self, cluster: &ClusterFacts<'_>) -> String {
        let v1::ClosedContainer {
            name,
            service,
            problem,
        } = self.container;
        if (cluster.shows_node)(self.node) {
            format!(
                "the container {name} of {service} on {} is closed: {problem}",
                self.node
            )
        } else {
            format!("a container of {service} on a hidden node is closed")
        }
    }

    /// Adds the reason and the remedy to a step that reports this container.
    pub(crate) fn explain(&self, cluster: &ClusterFacts<'_>, step: ExplainStep) -> ExplainStep {
        step.because("container.closed")
            .with_remedy(on_node("weft containers", &cluster.node_name(self.node)))
    }
}

/// Returns a failed step if the service has a closed container.
pub(crate) fn step(
    cluster: &ClusterFacts<'_>,
    kind: StepKind,
    service: &str,
) -> Option<ExplainStep> {
    let closed = ClosedOnHost::of_service(cluster, service).next()?;
    Some(closed.explain(cluster, kind.failed(closed.description(cluster))))
}

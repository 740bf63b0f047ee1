//! Pure functions that select the endpoints of a target from a service's instances.

use std::cell::LazyCell;
use std::net::SocketAddr;
use std::sync::Arc;

use weft_catalog::{InstanceHealth, filter};
use weft_config::definition::CONTAINER_META;
use weft_config::definition::supervised::is_worker;
use weft_pod_records::PortProtocol;
use weft_proxy::plan::EndpointPlan;

use crate::chain::locality::of_instance;
use crate::chain::located_endpoints::LocatedEndpoint;
use crate::chain::resolver::DiscoveryTarget;

/// An instance that is eligible to receive traffic.
pub(crate) struct EndpointCandidate {
    pub(crate) endpoint: LocatedEndpoint,
    /// True if the instance only receives traffic when no other instance is available. This applies, for example, to a
    /// container before its first HEALTHCHECK.
    pub(crate) is_last_resort: bool,
}

/// Identifies the proxies that run on the local node.
#[derive(Clone, Copy)]
pub(crate) struct LocalProxies<'a> {
    /// Name of the local node.
    pub(crate) node: &'a str,
    /// Returns `true` for the service IDs of local proxies.
    pub(crate) contains: &'a dyn Fn(&str) -> bool,
}

impl LocalProxies<'_> {
    /// Treats every instance as remote.
    pub(crate) const NONE: Self = Self {
        node: "",
        contains: &|_| false,
    };
}

/// Selects the endpoints of `target` from a service's instances, excluding instances with critical checks.
pub(crate) fn endpoints(
    target: &DiscoveryTarget,
    rows: &[InstanceHealth<'_>],
    local: LocalProxies<'_>,
) -> Vec<LocatedEndpoint> {
    // Prefer sidecars if the service has any, even if it is also linked to a terminating gateway.
    let is_in_mesh = is_in_mesh(rows);
    let rows = rows.iter().filter(|row| !is_in_mesh || !is_gateway(row));
    let (last_resort, preferred): (Vec<_>, Vec<_>) = rows
        .filter_map(candidates(target, local))
        .partition(|one| one.is_last_resort);
    let found = if preferred.is_empty() {
        last_resort
    } else {
        preferred
    };
    let mut found: Vec<_> = found.into_iter().map(|one| one.endpoint).collect();
    found.sort_by_key(|endpoint| endpoint.plan.address);
    found.dedup_by_key(|endpoint| endpoint.plan.address);
    found
}

/// Returns a function that evaluates a single instance as an endpoint candidate.
pub(crate) fn candidates(
    target: &DiscoveryTarget,
    local: LocalProxies<'_>,
) -> impl Fn(&InstanceHealth<'_>) -> Option<EndpointCandidate> {
    let is_in_subset = LazyCell::new(|| subset_filter(&target.filter, target.only_passing));
    move |row| {
        let is = |status: &str| row.checks.iter().any(|check| check.status == status);
        let is_targeted = if is_gateway(row) {
            // Do not filter terminating gateways by subset, because the gateway applies the subset filter itself.
            target.instance.is_empty()
        } else {
            is_in_subset(row) && is_instance(row, &target.instance)
        };
        // If the caller addresses a specific instance by IP, use that instance regardless of its health.
        if !is_targeted || (is("critical") && !has_address(row, &target.instance)) {
            return None;
        }
        Some(EndpointCandidate {
            endpoint: endpoint(row, &target.port, local.node, local.contains)?,
            is_last_resort: row.service.meta.contains_key(CONTAINER_META) && is("warning"),
        })
    }
}

/// Returns `true` if `name` matches the service ID, node or address of a proxy or native instance. An empty `name`
/// matches every instance.
fn is_instance(row: &InstanceHealth<'_>, name: &str) -> bool {
    name.is_empty()
        || has_address(row, name)
        || [
            &row.node.name,
            &row.service.id,
            &weft_catalog::mesh::destination_id(row.service).to_string(),
        ]
        .iter()
        .any(|own| own.eq_ignore_ascii_case(name))
}

fn has_address(row: &InstanceHealth<'_>, address: &str) -> bool {
    !address.is_empty() && row.service.address == address
}

/// Returns a predicate that tests whether an instance belongs to a subset. An empty `expression` matches every
/// instance.
pub(crate) fn subset_filter(
    expression: &str,
    only_passing: bool,
) -> impl Fn(&InstanceHealth<'_>) -> bool {
    // Filters are validated at write time. If a filter is invalid anyway, it matches no instance.
    let filter = (!expression.is_empty()).then(|| filter::parse(expression));
    move |row| {
        let warns = || row.checks.iter().any(|check| check.status == "warning");
        let is_selected = filter
            .as_ref()
            .is_none_or(|filter| filter.as_ref().is_ok_and(|filter| filter.matches(row)));
        is_selected && !is_worker(row.service) && !(only_passing && warns())
    }
}

/// Returns `true` if the service has a sidecar or native instance that accepts inbound traffic.
pub(crate) fn is_in_mesh(rows: &[InstanceHealth<'_>]) -> bool {
    rows.iter()
        .any(|row| !is_gateway(row) && !is_worker(row.service))
}

/// Returns `true` if the row is a terminating gateway linked to the service, rather than an instance of the service
/// itself.
pub(crate) fn is_gateway(row: &InstanceHealth<'_>) -> bool {
    row.service.kind == "terminating-gateway"
}

/// Returns the reason ID and message reported when a service outside the mesh has no healthy terminating gateway.
pub(crate) fn no_gateway_problem(service: &str) -> (&'static str, String) {
    let what =
        format!("{service} is outside the mesh, and no terminating gateway for it is healthy");
    ("egress.no_gateway", what)
}

fn endpoint(
    row: &InstanceHealth<'_>,
    named_port: &str,
    node: &str,
    is_ours: &dyn Fn(&str) -> bool,
) -> Option<LocatedEndpoint> {
    let is = |status: &str| row.checks.iter().any(|check| check.status == status);
    let service = row.service;
    let address = match service.address.as_str() {
        "" => row.node.address.as_str(),
        own => own,
    };
    // Connect to a pod's proxy on the requested port, because network policies refer to that port.
    let tags = [PortProtocol::OfService, PortProtocol::Tcp]
        .into_iter()
        .filter(|_| !named_port.is_empty());
    let tagged = tags
        .map(|protocol| protocol.address_tag(named_port))
        .find_map(|tag| service.tagged_addresses.get(&tag));
    let port = u16::try_from(tagged.map_or(service.port, |tagged| tagged.port))
        .ok()
        .filter(|port| *port != 0)?;
    // Skip host names: endpoints need an IP address, and there is no resolver here.
    let ip = address.parse().ok()?;
    let weights = service.weights.as_ref();
    let weight = if is("warning") {
        weights.map_or(1, |weights| weights.warning)
    } else {
        weights.map_or(1, |weights| weights.passing)
    };
    let is_here = row.node.name.eq_ignore_ascii_case(node) && is_ours(&service.id);
    let plan = EndpointPlan {
        address: SocketAddr::new(ip, port),
        weight,
        local_proxy_id: is_here.then(|| Arc::from(service.id.as_str())),
        instance: None,
        is_plaintext: false,
    };
    Some(LocatedEndpoint {
        plan,
        locality: of_instance(service, row.node),
    })
}

#[cfg(test)]
mod tests {
    use weft_proto::v1;

    use super::*;

    #[test]
    fn container_in_warning_state_is_used_only_as_last_resort() {
        let node = Arc::new(v1::Node {
            address: "10.0.0.9".to_owned(),
            ..v1::Node::default()
        });
        let services = [1, 2].map(|port| {
            Arc::new(v1::Service {
                port,
                meta: [(CONTAINER_META.to_owned(), "true".to_owned())].into(),
                ..v1::Service::default()
            })
        });
        for (statuses, expected) in [(["warning", "passing"], 2), (["warning", "critical"], 1)] {
            let checks = statuses.map(|status| {
                Arc::new(v1::Check {
                    status: status.to_owned(),
                    ..v1::Check::default()
                })
            });
            let rows = [0, 1].map(|at| InstanceHealth {
                node: &node,
                service: &services[at],
                checks: vec![&checks[at]],
            });
            let local = LocalProxies {
                node: "near",
                contains: &|_| false,
            };
            let found = endpoints(&DiscoveryTarget::default(), &rows, local);
            assert_eq!(
                Vec::from_iter(found.iter().map(|one| one.plan.address.port())),
                [expected]
            );
        }
    }
}

//! Filters a plan down to the parts that an external proxy's token may read.
//!
//! The agent compiles plans using all of its tokens, but the operator of an external proxy can see that proxy's
//! configuration. Unauthorized upstreams, mesh gateway routes, taps and keys are therefore removed. The remaining
//! upstreams are not modified.

use std::sync::Arc;

use weft_proto::v1::RequestTap;
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::plan::{ProxySnapshot, ServicePlan, UpstreamPlan};

use crate::problem::ProxyProblem;

/// The service permissions of a token.
pub struct ProxyPermissions<'a> {
    pub may_read: &'a dyn Fn(&str) -> bool,
    /// Checks write permission, which is required to receive a service's private key.
    pub may_write: &'a dyn Fn(&str) -> bool,
}

/// Returns the snapshot without the parts that `permissions` does not permit, and a problem for each removed part.
#[must_use]
pub fn visible_plan(
    snapshot: &ProxySnapshot,
    permissions: &ProxyPermissions<'_>,
) -> (ProxySnapshot, Vec<ProxyProblem>) {
    let mut problems = Vec::new();
    let is_visible = |tap: &&RequestTap| {
        [&tap.source, &tap.destination]
            .iter()
            .all(|name| name.is_empty() || (permissions.may_read)(name))
    };
    let services = snapshot
        .services
        .iter()
        .map(|plan| Arc::new(visible_service(plan, permissions, &mut problems)));
    (
        ProxySnapshot {
            services: services.collect(),
            taps: snapshot.taps.iter().filter(is_visible).cloned().collect(),
            ..snapshot.clone()
        },
        problems,
    )
}

fn visible_service(
    plan: &ServicePlan,
    permissions: &ProxyPermissions<'_>,
    problems: &mut Vec<ProxyProblem>,
) -> ServicePlan {
    let mut report = |what| problems.push(ProxyProblem::new("envoy.upstream_denied", what));
    let mut visible = plan.clone();
    if let Some(name) = plan
        .leaf
        .as_ref()
        .and_then(|leaf| leaf.spiffe.service_name())
        .filter(|name| !(permissions.may_write)(name))
    {
        report(format!(
            "the proxy's token may not obtain the certificate of {name}, so the proxy does not serve it: add service:write"
        ));
        visible.leaf = None;
        visible.inbound = None;
        visible.upstreams = Vec::new();
    }
    visible.upstreams.retain(|upstream| {
        let is_visible = may_read(upstream, plan.is_gateway(), permissions);
        // Do not report implicit upstreams. A transparent proxy gets an upstream for every service, and the report
        // would leak their names.
        let is_offered = match &upstream.bind {
            TcpOrUnixAddress::Tcp(at) => at.port() == 0 && !at.ip().is_unspecified(),
            TcpOrUnixAddress::Unix(..) => false,
        };
        if !is_visible && !is_offered {
            report(format!(
                "the proxy's token may not read the upstream {}, or a service that its routes \
                 point to, so the proxy does not get it: add service:read",
                upstream.service()
            ));
        }
        is_visible
    });
    if let Some(gateway) = &mut visible.passthrough {
        // Routes without instance endpoints point to gateways or servers, and need no service permission.
        gateway.routes.retain(|route| {
            route.endpoints.iter().all(|one| one.instance.is_none())
                || (permissions.may_read)(&route.destination)
        });
    }
    visible
}

/// Returns `true` if the token may read an upstream and its targets. `is_of_gateway` is true if the upstream is named
/// after a gateway host rather than a service.
fn may_read(
    upstream: &UpstreamPlan,
    is_of_gateway: bool,
    permissions: &ProxyPermissions<'_>,
) -> bool {
    // Any service token may read services imported from peers.
    let (imported, own): (Vec<_>, Vec<_>) = upstream
        .branches
        .iter()
        .flat_map(|branch| &branch.targets)
        .partition(|target| target.peer.is_some());
    let name = upstream.service();
    let is_elsewhere = imported.iter().chain(&own).any(|target| {
        name.starts_with(&format!("{}.", target.service))
            && (target.peer.is_some() || name.ends_with(".dc"))
    });
    (is_of_gateway || is_elsewhere || (permissions.may_read)(&name))
        && own
            .iter()
            .all(|target| (permissions.may_read)(&target.service))
}

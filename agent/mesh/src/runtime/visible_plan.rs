//! The part of a plan that the token of an external proxy may have.
//!
//! The agent compiles plans from what all its tokens may read, and the operator of that proxy sees its configuration.
//!
//! Owns: which upstreams, routes of a mesh gateway, taps and keys are left out.
//! Never: changes an upstream that stays.

use std::sync::Arc;

use weft_proto::v1::RequestTap;
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::plan::{ProxySnapshot, ServicePlan, UpstreamPlan};

use crate::problem::ProxyProblem;

/// What a token may do with a service.
pub struct ProxyRights<'a> {
    pub may_read: &'a dyn Fn(&str) -> bool,
    /// Needed for its private key.
    pub may_write: &'a dyn Fn(&str) -> bool,
}

/// The snapshot without what `rights` do not allow, and a problem for each part that is missing.
#[must_use]
pub fn visible_plan(
    snapshot: &ProxySnapshot,
    rights: &ProxyRights<'_>,
) -> (ProxySnapshot, Vec<ProxyProblem>) {
    let mut problems = Vec::new();
    let is_visible = |tap: &&RequestTap| {
        [&tap.source, &tap.destination]
            .iter()
            .all(|name| name.is_empty() || (rights.may_read)(name))
    };
    let services = snapshot
        .services
        .iter()
        .map(|plan| Arc::new(visible_service(plan, rights, &mut problems)));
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
    rights: &ProxyRights<'_>,
    problems: &mut Vec<ProxyProblem>,
) -> ServicePlan {
    let mut report = |what| problems.push(ProxyProblem::new("envoy.upstream_denied", what));
    let mut visible = plan.clone();
    if let Some(name) = plan
        .leaf
        .as_ref()
        .and_then(|leaf| leaf.spiffe.service_name())
        .filter(|name| !(rights.may_write)(name))
    {
        report(format!(
            "the proxy's token may not obtain the certificate of {name}, so the proxy does not serve it: add service:write"
        ));
        visible.leaf = None;
        visible.inbound = None;
        visible.upstreams = Vec::new();
    }
    visible.upstreams.retain(|upstream| {
        let is_visible = may_read(upstream, plan.is_gateway(), rights);
        // A transparent proxy is offered all services, whose names the token may not learn either.
        let is_offered = matches!(&upstream.bind, TcpOrUnixAddress::Tcp(at) if at.port() == 0 && !at.ip().is_unspecified());
        if !is_visible && !is_offered {
            report(format!(
                "the proxy's token may not read the upstream {}, or a service that its routes point to, so the proxy does not get it: add service:read",
                upstream.service()
            ));
        }
        is_visible
    });
    if let Some(gateway) = &mut visible.passthrough {
        // Other routes lead to gateways or servers.
        gateway.routes.retain(|route| {
            route.endpoints.iter().all(|one| one.instance.is_none())
                || (rights.may_read)(&route.destination)
        });
    }
    visible
}

/// `is_of_gateway`: the upstream has the name of a host, not of a service.
fn may_read(upstream: &UpstreamPlan, is_of_gateway: bool, rights: &ProxyRights<'_>) -> bool {
    // Every token of a service may read what is imported from peers.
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
    (is_of_gateway || is_elsewhere || (rights.may_read)(&name))
        && own.iter().all(|target| (rights.may_read)(&target.service))
}

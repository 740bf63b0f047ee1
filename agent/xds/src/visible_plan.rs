//! The part of a plan that an Envoy's token may read.
//!
//! The agent compiles plans from what all its tokens may read, and Envoy shows its configuration to its operator.
//!
//! Owns: which upstreams are left out.
//! Never: changes an upstream that stays.

use weft_catalog::acl::{AclAccess, AclResource, Authorizer};
use weft_mesh::{ProblemSeverity, ProxyProblem};
use weft_proxy::plan::{ServicePlan, UpstreamPlan};

/// The plan without the upstreams that lead to a service that `rights` do not allow to read, and a problem for each.
pub(crate) fn visible_plan(
    plan: &ServicePlan,
    rights: &dyn Authorizer,
) -> (ServicePlan, Vec<ProxyProblem>) {
    let (visible, hidden): (Vec<_>, Vec<_>) = plan
        .upstreams
        .iter()
        .cloned()
        .partition(|upstream| may_read(upstream, rights));
    let problems = hidden.iter().map(|upstream| ProxyProblem {
        reason: "envoy.upstream_denied",
        detail: format!("Envoy's token may not read the upstream {}, or a service that its routes lead to, so Envoy does not get it: add service:read", upstream.service()),
        severity: ProblemSeverity::Critical,
    });
    (
        ServicePlan {
            upstreams: visible,
            ..plan.clone()
        },
        problems.collect(),
    )
}

fn may_read(upstream: &UpstreamPlan, rights: &dyn Authorizer) -> bool {
    let is_readable = |name: &str| {
        rights
            .allows(AclResource::Service, name.as_bytes(), AclAccess::Read)
            .allowed
    };
    // Every token of a service may read what is imported from peers.
    let (imported, own): (Vec<_>, Vec<_>) = upstream
        .branches
        .iter()
        .flat_map(|branch| &branch.targets)
        .partition(|target| target.peer.is_some());
    let is_of_peer = own.is_empty()
        && imported
            .iter()
            .any(|target| target.service == upstream.service());
    (is_of_peer || is_readable(&upstream.service()))
        && own.iter().all(|target| is_readable(&target.service))
}

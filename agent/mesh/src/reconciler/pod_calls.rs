//! Pure functions for the parts of a pod's upstreams that depend on the pod itself or on its active plan.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use weft_proxy::balance::BalancingPolicy;
use weft_proxy::config::TcpOrUnixAddress;
use weft_proxy::plan::{EndpointPlan, PodPlan, ServicePlan, TargetPlan, UpstreamPlan};

use crate::inputs::pod_addresses::{AddressRoute, PodRoutes};

/// Completes the upstreams for the Kubernetes addresses that a pod has connected to. `before` contains the pod's
/// currently active upstreams.
pub(crate) fn complete(plan: &mut ServicePlan, before: &[UpstreamPlan], routes: &PodRoutes) {
    let Some(pod) = plan
        .container
        .as_ref()
        .and_then(|container| container.pod.as_ref())
    else {
        return;
    };
    for upstream in &mut plan.upstreams {
        let TcpOrUnixAddress::Tcp(called) = upstream.bind else {
            continue;
        };
        for target in upstream
            .branches
            .iter_mut()
            .flat_map(|branch| &mut branch.targets)
        {
            match routes.route(called) {
                Some(AddressRoute::Pod { .. }) => {
                    target.server_name =
                        format!("{}.instance.{}", PodPlan::ADDRESS_LABEL, target.server_name);
                    // Use plaintext when a pod connects to its own ports, including through a host port.
                    let endpoints = target.endpoints.iter().map(|endpoint| EndpointPlan {
                        is_plaintext: pod.has_address(endpoint.address.ip()),
                        ..endpoint.clone()
                    });
                    target.endpoints = endpoints.collect();
                }
                // Keep a load balancing policy that was set by a config entry.
                _ if target.policy != BalancingPolicy::default() => {}
                Some(AddressRoute::Service(route)) if route.service.has_affinity => {
                    let of_service = |previous: &&UpstreamPlan| match previous.bind {
                        TcpOrUnixAddress::Tcp(at) => {
                            matches!(routes.route(at), Some(AddressRoute::Service(other)) if other.service.path == route.service.path)
                        }
                        TcpOrUnixAddress::Unix(..) => false,
                    };
                    keep_one_endpoint(target, pod, before.iter().filter(of_service));
                }
                // Balance randomly, like kube-proxy. With load-based balancing, one slow handshake or open connection
                // would divert all traffic away from a pod.
                Some(AddressRoute::Service(_)) => target.policy = BalancingPolicy::Random,
                None => {}
            }
        }
    }
}

/// Implements session affinity by reducing `target` to a single endpoint. The caller keeps its current endpoint for as
/// long as it is available, even if other endpoints are added.
fn keep_one_endpoint<'a>(
    target: &mut TargetPlan,
    caller: &PodPlan,
    before: impl Iterator<Item = &'a UpstreamPlan>,
) {
    let targets = before
        .flat_map(|upstream| &upstream.branches)
        .flat_map(|branch| &branch.targets);
    let used: BTreeSet<_> = targets
        .flat_map(|target| &target.endpoints)
        .map(|endpoint| endpoint.address.ip())
        .collect();
    let chosen = target.endpoints.iter().max_by_key(|endpoint| {
        let mut hasher = DefaultHasher::new();
        (caller.address, endpoint.address.ip()).hash(&mut hasher);
        (used.contains(&endpoint.address.ip()), hasher.finish())
    });
    target.endpoints = chosen.into_iter().cloned().collect();
}

/// Preserves each upstream's previous name. Open HTTP connections look up their upstream by name, and the numeric
/// suffixes would otherwise shift whenever the application connects to another address of the same service.
pub(crate) fn keep_names(upstreams: &mut [UpstreamPlan], before: &[UpstreamPlan]) {
    let mut taken: BTreeSet<_> = before
        .iter()
        .map(|previous| previous.name.clone())
        .collect();
    let mut names: BTreeMap<_, _> = before
        .iter()
        .map(|previous| {
            (
                (previous.service(), previous.bind.clone()),
                previous.name.clone(),
            )
        })
        .collect();
    for upstream in upstreams {
        let service = upstream.service();
        let kept = names.remove(&(service.clone(), upstream.bind.clone()));
        let numbered = (2..usize::MAX).map(|nth| UpstreamPlan::numbered(&service, nth));
        let free = || {
            std::iter::once(service.clone())
                .chain(numbered)
                .find(|name| taken.insert(name.clone()))
        };
        if let Some(name) = kept.or_else(free) {
            upstream.name = name;
        }
    }
}

//! Adds data about other clusters to this node's proxy plans.
//!
//! Selects the peer roots that the proxies trust, and keeps previous values while another cluster has not responded
//! yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_proxy::plan::{PeerTrustPlan, ServicePlan, TargetPlan};

use super::MeshReconciler;
use crate::chain::cluster_place::ClusterPlace;
use crate::chain::remote_cluster::server_name;
use crate::compile::compiled_mesh::CompiledMesh;
use crate::inputs::reader::CatalogInputs;
use crate::problem::ProxyProblem;
use crate::runtime::external_proxy::ExternalProxy;

impl MeshReconciler {
    /// Adds the peers that may call a service to its plan. The previous peers and the previous endpoints in other
    /// datacenters are kept until current data has been loaded.
    pub(super) fn add_other_clusters(&self, plan: &mut ServicePlan, catalog_data: &CatalogInputs) {
        let applied = self.applied.as_ref();
        let before = applied
            .and_then(|(previous, _)| previous.plans().find(|previous| previous.id == plan.id));
        if let Some(inbound) = &mut plan.inbound {
            let known = self.inputs.exported_to(&plan.name);
            let before = before.and_then(|previous| previous.inbound.as_ref());
            let before = || {
                before
                    .map(|previous| previous.peers.clone())
                    .unwrap_or_default()
            };
            inbound.peers = known.unwrap_or_else(before);
        }
        let (Some(before), Some(domain)) = (before, &catalog_data.node.domain) else {
            return;
        };
        let unknown = catalog_data
            .endpoints
            .iter()
            .filter(|(_, known)| known.is_none());
        let unknown = unknown.filter_map(|(target, _)| match &target.place {
            ClusterPlace::Datacenter(datacenter) => Some(server_name(target, datacenter, domain)),
            _ => None,
        });
        let unknown: BTreeSet<String> = unknown.collect();
        if unknown.is_empty() {
            return;
        }
        let upstreams = plan.upstreams.iter_mut();
        let branches = upstreams.flat_map(|upstream| &mut upstream.branches);
        for target in branches.flat_map(|branch| &mut branch.targets) {
            let mut active = targets(before);
            let previous = active.find(|previous| previous.server_name == target.server_name);
            if let Some(previous) = previous.filter(|_| unknown.contains(&target.server_name)) {
                target.endpoints.clone_from(&previous.endpoints);
            }
        }
    }

    /// Adds the CA roots of the peers referenced by the compiled plans.
    pub(super) fn trust_peers(&self, catalog_data: &CatalogInputs, compiled: &mut CompiledMesh) {
        let known = self.inputs.peer_trusts();
        let is_known = known.is_some();
        let before = || {
            let applied = self.applied.as_ref().map(|(previous, _)| previous);
            let of_envoys = applied
                .iter()
                .flat_map(|previous| previous.external_plans.values());
            let own = applied.iter().flat_map(|previous| &previous.snapshot.peers);
            let all = own.chain(of_envoys.flat_map(|envoy| &envoy.snapshot.peers));
            let by_name: BTreeMap<_, _> = all.map(|peer| (&peer.name, peer.clone())).collect();
            by_name.into_values().collect()
        };
        let known: Vec<Arc<PeerTrustPlan>> = known.unwrap_or_else(before);
        compiled.snapshot.peers = named_peers(&known, &compiled.snapshot.services);
        for (id, envoy) in &mut compiled.external_plans {
            envoy.snapshot.peers = named_peers(&known, &envoy.snapshot.services);
            envoy.is_confirmed &= is_known;
            if !matches!(
                compiled.external_proxies.get(id),
                Some((_, ExternalProxy::Envoy(_)))
            ) {
                continue;
            }
            let subsets = catalog_data
                .endpoints
                .keys()
                .filter(|target| !target.subset.is_empty());
            let mut subsets = subsets.filter(|subset| {
                let peer = subset.place.peer();
                peer.is_some()
                    && envoy
                        .snapshot
                        .services
                        .iter()
                        .flat_map(|plan| targets(plan))
                        .any(|called| called.peer == peer && *called.service == *subset.service)
            });
            if let Some(subset) = subsets.next() {
                let service = subset.place.label(&subset.service);
                let what = format!(
                    "Envoy cannot select a subset of {service}: its requests reach any instance"
                );
                let problem = ProxyProblem::new("proxy.upstream_peer", what);
                compiled
                    .problems
                    .entry(id.clone())
                    .or_default()
                    .push(problem);
            }
        }
    }
}

/// Returns the peers in `known` that `plans` reference, either as callers or as destinations.
fn named_peers(
    known: &[Arc<PeerTrustPlan>],
    plans: &[Arc<ServicePlan>],
) -> Vec<Arc<PeerTrustPlan>> {
    let mut named: BTreeSet<&Arc<str>> = BTreeSet::new();
    for plan in plans {
        named.extend(plan.inbound.iter().flat_map(|inbound| &inbound.peers));
        named.extend(targets(plan).filter_map(|target| target.peer.as_ref()));
        let routes = plan.passthrough.iter().flat_map(|gateway| &gateway.routes);
        named.extend(routes.filter_map(|route| Some(&route.routed.as_ref()?.peer)));
    }
    known
        .iter()
        .filter(|peer| named.contains(&peer.name))
        .cloned()
        .collect()
}

fn targets(plan: &ServicePlan) -> impl Iterator<Item = &TargetPlan> {
    let branches = plan
        .upstreams
        .iter()
        .flat_map(|upstream| &upstream.branches);
    branches.flat_map(|branch| &branch.targets)
}

//! What the plans of this node's proxies need of other clusters.
//!
//! Owns: whose roots the proxies trust, and what stays in force while another cluster has not answered yet.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_proxy::plan::{PeerTrustPlan, ServicePlan, TargetPlan};

use super::{CatalogInputs, CompiledMesh, MeshReconciler};
use crate::chain::cluster_place::ClusterPlace;
use crate::compile::proxy::server_name;
use crate::problem::ProxyProblem;

impl MeshReconciler {
    /// Adds the peers that may call a service. While they or the endpoints in another datacenter are not known, those in
    /// force stay.
    pub(super) fn add_other_clusters(&self, plan: &mut ServicePlan, seen: &CatalogInputs) {
        let applied = self.applied.as_ref();
        let before = applied.and_then(|(was, _)| was.plans().find(|was| was.id == plan.id));
        if let Some(inbound) = &mut plan.inbound {
            let known = self.inputs.exported_to(&plan.name);
            let before = before.and_then(|was| was.inbound.as_ref());
            let before = || before.map(|was| was.peers.clone()).unwrap_or_default();
            inbound.peers = known.unwrap_or_else(before);
        }
        let (Some(before), Some(domain)) = (before, &seen.node.domain) else {
            return;
        };
        let unknown = seen.endpoints.iter().filter(|(_, known)| known.is_none());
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
            let mut in_force = targets(before);
            let was = in_force.find(|was| was.server_name == target.server_name);
            if let Some(was) = was.filter(|_| unknown.contains(&target.server_name)) {
                target.endpoints.clone_from(&was.endpoints);
            }
        }
    }

    /// The roots of the peers that the compiled plans name. Reports proxies that cannot use them.
    pub(super) fn trust_peers(&self, made: &mut CompiledMesh) {
        let mut named: BTreeSet<Arc<str>> = BTreeSet::new();
        for plan in &made.snapshot.services {
            let callers = plan.inbound.iter().flat_map(|inbound| &inbound.peers);
            named.extend(callers.cloned());
            named.extend(targets(plan).filter_map(|target| target.peer.clone()));
        }
        let known = self.inputs.peer_trusts();
        let before = || {
            let applied = self.applied.as_ref();
            applied.map_or_else(Vec::new, |(was, _)| was.snapshot.peers.clone())
        };
        let known: Vec<Arc<PeerTrustPlan>> = known.unwrap_or_else(before);
        let is_named = |peer: &Arc<PeerTrustPlan>| named.contains(&peer.name);
        made.snapshot.peers = known.into_iter().filter(is_named).collect();
        for (id, envoy) in &made.envoy_plans {
            if targets(&envoy.plan).any(|target| target.peer.is_some()) {
                let what = "an external Envoy trusts no peers: calls to their services fail";
                let problem = ProxyProblem::new("proxy.upstream_peer", what);
                made.problems.entry(id.clone()).or_default().push(problem);
            }
        }
    }
}

fn targets(plan: &ServicePlan) -> impl Iterator<Item = &TargetPlan> {
    let branches = plan
        .upstreams
        .iter()
        .flat_map(|upstream| &upstream.branches);
    branches.flat_map(|branch| &branch.targets)
}

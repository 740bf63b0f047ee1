//! The root certificates trusted by the proxies of a node: the local mesh's roots and the roots of peered clusters.
//!
//! Tracks root changes to determine when TLS identities and tunnels must be recreated. A peer with invalid roots is not
//! trusted and does not affect the local mesh.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_identity::ca::{FederatedTrust, PeerRefusal, TrustBundle};

use super::{DataPlane, SnapshotFault};
use crate::plan::{MeshTrust, PeerTrustPlan, ServicePlan};
use crate::tls::ProxyTls;

/// The roots in use.
pub(super) struct ActiveTrust {
    plan: Arc<MeshTrust>,
    peers: Vec<Arc<PeerTrustPlan>>,
    pub(super) tls: ProxyTls,
    /// Generation counter, incremented when the roots change.
    pub(super) round: u64,
    /// Value of `round` when the local mesh's roots last changed.
    local_round: u64,
    /// Value of `round` when each peer's roots last changed, keyed by peer name. Includes peers that have been removed.
    peer_rounds: BTreeMap<Arc<str>, u64>,
}

impl ActiveTrust {
    /// Returns the most recent `round` in which the roots of the local mesh or of any of `peers` changed.
    pub(super) fn last_change<'p>(&self, peers: impl Iterator<Item = &'p Arc<str>>) -> u64 {
        let rounds = peers.filter_map(|peer| self.peer_rounds.get(peer).copied());
        rounds.fold(self.local_round, u64::max)
    }
}

/// Returns the names of the peered clusters that host upstreams of `service`.
pub(super) fn called_peers(service: &ServicePlan) -> impl Iterator<Item = &Arc<str>> {
    let branches = service.upstreams.iter().flat_map(|one| &one.branches);
    let targets = branches.flat_map(|branch| &branch.targets);
    targets.filter_map(|target| target.peer.as_ref())
}

impl DataPlane {
    /// Installs the local roots from `plan` and the roots of `peers`. A peer's roots are trusted only for that peer's
    /// identities.
    pub(super) fn trust(
        &mut self,
        plan: &Arc<MeshTrust>,
        peers: &[Arc<PeerTrustPlan>],
    ) -> Result<(), SnapshotFault> {
        let before = self.trusted.as_ref();
        if before.is_some_and(|trusted| trusted.plan == *plan && *trusted.peers == *peers) {
            return Ok(());
        }
        let trust = federated(plan, peers);
        let trust = trust.map_err(|why| SnapshotFault::of("", "proxy.roots", &why))?;
        match &mut self.trusted {
            Some(trusted) => {
                let is_local = trusted.plan != *plan;
                // Only modified or removed peers count as a change. Adding a peer does not affect existing connections.
                let changed = trusted.peers.iter().filter(|peer| !peers.contains(peer));
                let changed: Vec<_> = changed.map(|peer| peer.name.clone()).collect();
                trusted.tls.replace(trust);
                trusted.plan = plan.clone();
                trusted.peers = peers.to_vec();
                trusted.round += u64::from(is_local || !changed.is_empty());
                let round = trusted.round;
                if is_local {
                    trusted.local_round = round;
                }
                let changed = changed.into_iter().map(|name| (name, round));
                trusted.peer_rounds.extend(changed);
            }
            None => {
                self.trusted = Some(ActiveTrust {
                    plan: plan.clone(),
                    peers: peers.to_vec(),
                    tls: ProxyTls::new(trust),
                    round: 1,
                    local_round: 1,
                    peer_rounds: BTreeMap::new(),
                });
            }
        }
        Ok(())
    }
}

pub(super) fn federated(
    plan: &MeshTrust,
    peers: &[Arc<PeerTrustPlan>],
) -> Result<FederatedTrust, PeerRefusal> {
    let mut trust = FederatedTrust::from(bundle(plan)?);
    for peer in peers {
        let added = bundle(&peer.trust).map_err(|why| why.to_string());
        let added = added.and_then(|bundle| {
            let added = trust.add_peer(peer.name.clone(), bundle);
            added.map_err(|why| why.to_string())
        });
        if let Err(why) = added {
            tracing::warn!(peer.name = %peer.name, reason = "proxy.peer_roots", detail = %why, "peer is not trusted");
        }
    }
    Ok(trust)
}

fn bundle(plan: &MeshTrust) -> Result<TrustBundle, PeerRefusal> {
    let roots = plan.roots.iter().map(String::as_str);
    let bundle = TrustBundle::new(plan.domain.clone(), roots)?;
    let cut_offs = plan.cut_offs.iter().cloned();
    Ok(cut_offs.fold(bundle, |bundle, (id, at)| bundle.cut_off(id, at)))
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use weft_proto::clock::SystemClock;

    use super::*;
    use crate::testing::{CLUSTER, TestMesh};

    #[test]
    fn peer_root_change_affects_only_services_calling_that_peer() {
        let own = Arc::new(TestMesh::new(CLUSTER).trust());
        let peer = |name: &str, cluster: &str| {
            let trust = Arc::new(TestMesh::new(cluster).trust());
            let name = name.into();
            Arc::new(PeerTrustPlan { name, trust })
        };
        let east = || peer("east", "22222222-2222-3333-4444-555555555555");
        let north = peer("north", "33333333-2222-3333-4444-555555555555");
        let mut plane = DataPlane::new(Arc::new(SystemClock::new()), 1);
        let names = ["east", "north"].map(Arc::<str>::from);
        let mut changes = |own: &Arc<MeshTrust>, peers: &[Arc<PeerTrustPlan>]| {
            plane.trust(own, peers).unwrap();
            let trusted = plane.trusted.as_ref().unwrap();
            let of_callers = names
                .each_ref()
                .map(|name| trusted.last_change(std::iter::once(name)));
            (trusted.last_change(std::iter::empty()), of_callers)
        };
        let first = east();
        assert_eq!(changes(&own, from_ref(&first)), (1, [1, 1]));
        assert_eq!(changes(&own, &[first, north.clone()]), (1, [1, 1]), "added");
        assert_eq!(changes(&own, &[east(), north.clone()]), (1, [2, 1]));
        assert_eq!(changes(&own, from_ref(&north)), (1, [3, 1]), "removed");
        let own = Arc::new(TestMesh::new(CLUSTER).trust());
        assert_eq!(changes(&own, &[north]), (4, [4, 4]));
    }
}

//! Resolves discovery chains in peered clusters, using the peer's config entries and the same logic as for local
//! chains.
//!
//! A peer's entries can only route to services of that peer, never to a local service with the same name.

use super::cluster_place::ClusterPlace;
use super::entries::ChainEntryReader;
use super::entries::FAILOVER_TARGETS_MAX;
use super::resolver;
use super::resolver::{DiscoveryChain, DiscoveryTarget};
use crate::problem::ProxyProblem;

/// Resolves the chain of a service in `peer`. `datacenter` is the peer's datacenter, and `fetch` reads the peer's
/// config entries.
pub(crate) fn resolve_in_peer(
    service: &str,
    protocol: &str,
    peer: &str,
    datacenter: &str,
    fetch: &mut ChainEntryReader<'_>,
) -> DiscoveryChain {
    let mut chain = resolver::resolve(service, protocol, datacenter, fetch);
    for branch in &mut chain.branches {
        // Drop targets in the peer's other datacenters and peers, because only the peer can reach them.
        branch
            .targets
            .retain(|target| target.place == ClusterPlace::Local);
        for target in &mut branch.targets {
            target.place = ClusterPlace::Peer(peer.to_owned());
        }
    }
    chain
}

/// Expands each redirect or failover target that is in a peered cluster into the targets from that peer's chain.
/// `resolve` returns the chain of a service in a peer, or `None` if the chain is unknown.
pub(crate) fn follow_into_peers(
    chain: &mut DiscoveryChain,
    resolve: &mut dyn FnMut(&str, &str) -> Option<DiscoveryChain>,
) {
    for branch in &mut chain.branches {
        let mut targets: Vec<DiscoveryTarget> = Vec::new();
        let own = std::mem::take(&mut branch.targets);
        let service = own.first().map(|first| first.service.clone());
        'own: for target in own {
            let found = match &target.place {
                ClusterPlace::Peer(peer) => resolve(peer, &target.service),
                _ => None,
            };
            let found = found.and_then(|chain| chain.branches.into_iter().next());
            let found = found.map(|branch| branch.targets);
            let found = found.filter(|targets| !targets.is_empty());
            for target in found.unwrap_or_else(|| vec![target]) {
                if targets.contains(&target) {
                    continue;
                }
                // Enforce the limit again, because each peered target can expand to the maximum number of targets.
                if targets.len() > FAILOVER_TARGETS_MAX {
                    let service = service.unwrap_or_default();
                    let why = format!(
                        "{service} has more than {FAILOVER_TARGETS_MAX} failover targets, including those that peers add: the excess ones get no requests"
                    );
                    chain
                        .problems
                        .push(ProxyProblem::new("proxy.failover", why));
                    break 'own;
                }
                targets.push(target);
            }
        }
        branch.targets = targets;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chain::resolver::DiscoveryBranch;

    /// Builds a chain with `count` peered targets: the primary target followed by its failover targets.
    fn chain_of(prefix: &str, count: usize) -> DiscoveryChain {
        let targets = (0..count).map(|number| DiscoveryTarget {
            service: format!("{prefix}-{number}"),
            place: ClusterPlace::Peer("east".to_owned()),
            ..DiscoveryTarget::default()
        });
        let branch = DiscoveryBranch {
            targets: targets.collect(),
            ..DiscoveryBranch::default()
        };
        DiscoveryChain {
            branches: vec![branch],
            ..DiscoveryChain::default()
        }
    }

    #[test]
    fn targets_added_by_peers_count_towards_failover_limit() {
        for (own, added, reasons) in [(3, 43, &[][..]), (129, 129, &["proxy.failover"])] {
            let mut chain = chain_of("web", own);
            follow_into_peers(&mut chain, &mut |_, service| Some(chain_of(service, added)));
            assert_eq!(chain.branches[0].targets.len(), 1 + FAILOVER_TARGETS_MAX);
            assert_eq!(chain.branches[0].targets[0].service, "web-0-0");
            let reported: Vec<_> = chain.problems.iter().map(|it| it.reason).collect();
            assert_eq!(reported, reasons);
        }
    }
}

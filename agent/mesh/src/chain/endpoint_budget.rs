//! Limits the number of endpoints in a discovery chain.
//!
//! Each target holds a copy of the instances that it selects, and each subset has its own failover targets. Without a
//! limit, a small resolver and a hundred instances could use gigabytes of memory in every caller.
//!
//! This module decides for which targets endpoints are read, and which chains or rules are rejected for exceeding the
//! limit. It does not read the catalog or select instances itself.

use std::collections::BTreeSet;

use weft_catalog::gateway::BoundRule;
use weft_proxy::plan::SplitPlan;

use super::budget::CHAIN_TOO_LARGE;
use super::entries::ALL_REQUESTS;
use super::locality::KnownEndpoints;
use super::resolver::{DiscoveryBranch, DiscoveryChain, DiscoveryTarget};
use crate::compile::proxy::TargetEndpoints;
use crate::problem::ProxyProblem;

/// Maximum combined number of targets and endpoints in the chain of a service or of a single gateway rule.
pub(crate) const CHAIN_ENDPOINTS_MAX: usize = 250_000;

/// Callback that returns the endpoints of a target, or `None` if they have not been loaded yet.
pub(crate) type EndpointReader<'a> = dyn FnMut(&DiscoveryTarget) -> Option<KnownEndpoints> + 'a;

/// Adds the endpoints of the chain of `service` to `known`. If the chain exceeds the endpoint limit, it is marked
/// unreachable and nothing is added.
pub(crate) fn read_service_endpoints(
    chain: &mut DiscoveryChain,
    service: &str,
    known: &mut TargetEndpoints,
    read: &mut EndpointReader<'_>,
) {
    if !read_within_limit(chain.targets(), known, read) {
        *chain = DiscoveryChain::refused(too_many_endpoints(service));
    }
}

/// Adds the endpoints of a gateway's chain, which has one route per rule, to `known`. A rule that exceeds the endpoint
/// limit is routed to an empty branch. Other rules are not affected.
pub(crate) fn read_rule_endpoints(
    chain: &mut DiscoveryChain,
    rules: &[BoundRule],
    known: &mut TargetEndpoints,
    read: &mut EndpointReader<'_>,
) {
    let empty_branch = chain.branches.len();
    let mut kept = BTreeSet::new();
    let mut has_refused = false;
    for (route, rule) in chain.routes.iter_mut().zip(rules) {
        let splits = route.splits.iter().map(|split| split.branch);
        let mirror = route.mirrors.iter().map(|mirror| mirror.branch);
        let own: BTreeSet<usize> = splits.chain(mirror).collect();
        let branches = own.iter().filter_map(|index| chain.branches.get(*index));
        if read_within_limit(branches.flat_map(|branch| &branch.targets), known, read) {
            kept.extend(own);
            continue;
        }
        has_refused = true;
        chain.problems.push(too_many_endpoints(&rule.source));
        route.mirrors = Vec::new();
        route.split_hash = Vec::new();
        route.splits = vec![SplitPlan {
            weight: ALL_REQUESTS,
            branch: empty_branch,
            ..SplitPlan::default()
        }];
    }
    for (index, branch) in chain.branches.iter_mut().enumerate() {
        if !kept.contains(&index) {
            branch.targets.clear();
        }
    }
    if has_refused {
        chain.branches.push(DiscoveryBranch::default());
    }
}

/// Adds the endpoints of `targets` to `known` and returns `true`, or returns `false` if they exceed the limit.
fn read_within_limit<'a>(
    targets: impl Iterator<Item = &'a DiscoveryTarget>,
    known: &mut TargetEndpoints,
    read: &mut EndpointReader<'_>,
) -> bool {
    let mut added = TargetEndpoints::new();
    let mut count = 0;
    for target in targets {
        let found = match known.get(target) {
            Some(found) => found,
            None => added.entry(target.clone()).or_insert_with(|| read(target)),
        };
        count += 1 + found.as_ref().map_or(0, |found| found.endpoints.len());
        if count > CHAIN_ENDPOINTS_MAX {
            return false;
        }
    }
    known.extend(added);
    true
}

/// Builds the problem reported for a chain that exceeds the endpoint limit. `subject` names the service or gateway
/// rule.
pub(crate) fn too_many_endpoints(subject: &str) -> ProxyProblem {
    let why = format!(
        "the discovery chain of {subject} has more than {CHAIN_ENDPOINTS_MAX} endpoints, so its requests are refused. An instance counts once for each subset and failover target that selects it: use fewer of these"
    );
    ProxyProblem::new(CHAIN_TOO_LARGE, why)
}

#[cfg(test)]
mod tests {
    use weft_proxy::plan::{EndpointPlan, RoutePlan};

    use super::*;
    use crate::chain::located_endpoints::LocatedEndpoint;

    /// Builds a branch that targets the given subsets of `db`.
    fn branch(subsets: impl Iterator<Item = usize>) -> DiscoveryBranch {
        let targets = subsets.map(|number| DiscoveryTarget {
            service: "db".into(),
            subset: format!("v{number}"),
            ..DiscoveryTarget::default()
        });
        DiscoveryBranch {
            targets: targets.collect(),
            ..DiscoveryBranch::default()
        }
    }

    /// Returns enough endpoints to use up 1% of the limit, including the count for the target itself.
    fn endpoints() -> KnownEndpoints {
        let endpoint = |port| LocatedEndpoint {
            plan: EndpointPlan::at(([192, 0, 2, 1], port).into()),
            locality: None,
        };
        KnownEndpoints {
            endpoints: (1..)
                .take(CHAIN_ENDPOINTS_MAX / 100 - 1)
                .map(endpoint)
                .collect(),
            ..KnownEndpoints::default()
        }
    }

    #[test]
    fn endpoints_are_counted_per_branch_and_reading_stops_at_limit() {
        for (branches, is_refused, reads) in [
            (vec![branch(0..10); 10], false, 10),
            (vec![branch(0..10); 11], true, 10),
            (vec![branch(0..5_000)], true, 101),
        ] {
            let mut chain = DiscoveryChain {
                branches,
                ..DiscoveryChain::default()
            };
            let mut known = TargetEndpoints::new();
            let mut count = 0;
            read_service_endpoints(&mut chain, "db", &mut known, &mut |_| {
                count += 1;
                Some(endpoints())
            });
            let problem = is_refused.then(|| too_many_endpoints("db"));
            assert_eq!((chain.unreachable, count), (problem, reads));
            assert_eq!(known.is_empty(), is_refused);
            assert_eq!(chain.branches.is_empty(), is_refused);
        }
    }

    #[test]
    fn rule_keeps_branch_shared_with_rejected_rule() {
        let route = |branches: &[usize]| {
            let splits = branches.iter().map(|branch| SplitPlan {
                branch: *branch,
                ..SplitPlan::default()
            });
            RoutePlan {
                splits: splits.collect(),
                ..RoutePlan::default()
            }
        };
        let mut chain = DiscoveryChain {
            branches: vec![branch(0..60), branch(60..120), branch(120..180)],
            routes: vec![route(&[0, 1]), route(&[0]), route(&[2, 2])],
            ..DiscoveryChain::default()
        };
        let rules = ["first", "second", "third"].map(|source| BoundRule {
            source: source.into(),
            ..BoundRule::default()
        });
        let mut known = TargetEndpoints::new();
        read_rule_endpoints(&mut chain, &rules, &mut known, &mut |_| Some(endpoints()));
        let splits = chain.routes.iter().flat_map(|route| &route.splits);
        let targets = splits.map(|split| chain.branches[split.branch].targets.len());
        assert_eq!(targets.collect::<Vec<_>>(), [0, 60, 60, 60]);
        assert_eq!(chain.problems, [too_many_endpoints("first")]);
        assert_eq!((chain.targets().count(), known.len()), (120, 120));
    }
}

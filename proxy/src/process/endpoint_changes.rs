//! Delta-encodes the long endpoint lists of a snapshot against the previous snapshot (ADR 68).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::control::EndpointChanges;
use crate::plan::{EndpointSet, ProxySnapshot, ServicePlan};

/// Minimum list length for delta encoding. Shorter lists are cheaper to send in full.
const LONG_LIST_MIN: usize = 8;

/// The long endpoint lists of a snapshot, keyed by their location in the snapshot.
#[derive(Default)]
pub(super) struct LongEndpointLists(BTreeMap<String, EndpointSet>);

impl LongEndpointLists {
    pub(super) fn of(snapshot: &ProxySnapshot) -> Self {
        let mut lists = Self::default();
        lists.extract_changes(&mut snapshot.clone());
        lists
    }

    /// Returns a delta for each long list that the receiver already has a version of, and clears that list in
    /// `snapshot`. Also updates `self` to hold the snapshot's full lists.
    pub(super) fn extract_changes(
        &mut self,
        snapshot: &mut ProxySnapshot,
    ) -> BTreeMap<String, EndpointChanges> {
        let before = std::mem::take(&mut self.0);
        let mut changes = BTreeMap::new();
        let is_long = |list: &EndpointSet| list.len() >= LONG_LIST_MIN;
        visit_lists(snapshot, is_long, |place, list| {
            self.0.insert(place.clone(), list.clone());
            if let Some(before) = before.get(&place) {
                let now = std::mem::take(list);
                changes.insert(
                    place,
                    EndpointChanges {
                        removed: before.difference(&now).map(Into::into).collect(),
                        added: now.difference(before).map(Into::into).collect(),
                    },
                );
            }
        });
        changes
    }

    /// Reverses [`Self::extract_changes`]. Returns `None` if the deltas do not match the stored lists.
    pub(super) fn restore(
        &self,
        mut snapshot: ProxySnapshot,
        changes: BTreeMap<String, EndpointChanges>,
    ) -> Option<ProxySnapshot> {
        let mut lists = BTreeMap::new();
        for (place, changes) in changes {
            let mut list = self.0.get(&place)?.clone();
            for endpoint in changes.removed {
                list.remove(&endpoint.try_into().ok()?);
            }
            for endpoint in changes.added {
                list.insert(endpoint.try_into().ok()?);
            }
            lists.insert(place, list);
        }
        visit_lists(&mut snapshot, EndpointSet::is_empty, |place, list| {
            *list = lists.remove(&place).unwrap_or_default()
        });
        lists.is_empty().then_some(snapshot)
    }
}

/// Calls `visit` for each list that matches `is_wanted`, passing a location key that is stable when other upstreams
/// change.
fn visit_lists(
    snapshot: &mut ProxySnapshot,
    is_wanted: impl Fn(&EndpointSet) -> bool,
    mut visit: impl FnMut(String, &mut EndpointSet),
) {
    for plan in snapshot
        .services
        .iter_mut()
        .filter(|plan| lists(plan).any(&is_wanted))
    {
        let plan = Arc::make_mut(plan);
        for upstream in &mut plan.upstreams {
            let targets = upstream
                .branches
                .iter_mut()
                .flat_map(|branch| &mut branch.targets)
                .enumerate();
            for (at, target) in targets.filter(|(_, target)| is_wanted(&target.endpoints)) {
                visit(
                    format!("{}\0{}\0{at}", plan.id, upstream.name),
                    &mut target.endpoints,
                );
            }
        }
        let routes = plan
            .passthrough
            .iter_mut()
            .flat_map(|gateway| &mut gateway.routes);
        for route in routes.filter(|route| is_wanted(&route.endpoints)) {
            visit(
                format!("{}\0{}", plan.id, route.server_name),
                &mut route.endpoints,
            );
        }
    }
}

fn lists(plan: &ServicePlan) -> impl Iterator<Item = &EndpointSet> {
    let targets = plan
        .upstreams
        .iter()
        .flat_map(|upstream| &upstream.branches)
        .flat_map(|branch| &branch.targets);
    let routes = plan.passthrough.iter().flat_map(|gateway| &gateway.routes);
    targets
        .map(|target| &target.endpoints)
        .chain(routes.map(|route| &route.endpoints))
}

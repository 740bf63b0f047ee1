//! Narrows a symptom down to one instance, version, node, route or calling instance, or to the network.

use std::ops::Range;

use weft_proto::v1;

use super::comparison::{Outlier, Sample, outlier};
use super::graph::{CallEdge, CallGraph, INSTANCE_STEPS, InstanceSeries, STEPS};
use super::signal::{Signal, operations};
use super::symptom::{Symptom, SymptomKind};

/// Minimum share of a call's traffic that its listed instances must account for to be compared.
const LISTED_SHARE_MIN: f64 = 0.8;

/// A part of a service's instances.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ComparedGroup<'a> {
    Instance(&'a v1::CallSeries),
    Version(&'a str),
    Node(&'a str),
}

impl<'a> ComparedGroup<'a> {
    /// Returns the group's node, unless an instance outside the group has traffic on that node during `steps`. Such a
    /// sibling shows that the node works.
    pub(super) fn suspected_node(
        self,
        instances: &[InstanceSeries<'_>],
        steps: &Range<usize>,
    ) -> Option<&'a str> {
        let node = match self {
            Self::Instance(instance) => &instance.node,
            Self::Node(node) => node,
            Self::Version(_) => return None,
        };
        let has_working_sibling = instances.iter().any(|one| {
            one.about.node == node
                && !self.contains(one.about)
                && operations(&one.series.sum(steps.clone())) > 0
        });
        (!has_working_sibling).then_some(node)
    }

    pub(super) fn contains(self, instance: &v1::CallSeries) -> bool {
        match self {
            Self::Instance(own) => own.node == instance.node && own.instance == instance.instance,
            Self::Version(version) => instance.version == version,
            Self::Node(node) => instance.node == node,
        }
    }
}

/// The parts of a call that show a symptom, while the other parts do not.
#[derive(Default)]
pub(super) struct SymptomLocation<'a> {
    pub(super) instances: Option<Outlier<ComparedGroup<'a>>>,
    pub(super) callers: Option<Outlier<ComparedGroup<'a>>>,
    pub(super) route: Option<Outlier<String>>,
    /// What the destination's proxies measured, if only the caller's proxies see the delay.
    pub(super) unaffected_inbound: Option<Sample>,
}

impl<'a> SymptomLocation<'a> {
    pub(super) fn of(graph: &CallGraph<'a>, call: &CallEdge<'a>, symptom: &Symptom<'a>) -> Self {
        if matches!(symptom.kind, SymptomKind::Stopped | SymptomKind::Responses) {
            return Self::default();
        }
        let signal = symptom.signal;
        let steps = symptom.steps(graph);
        // The onset's step is partly healthy, and would blur the difference between the groups.
        let first = if steps.len() > 2 {
            steps.start + 1
        } else {
            steps.start
        };
        let steps = first.max(STEPS - INSTANCE_STEPS as usize)..STEPS;
        let usual = symptom
            .baseline(call)
            .map_or(0.0, |before| call.traffic.sample(signal, before).share());
        let is_listed = |instances: &[InstanceSeries<'_>], all: u64| {
            let listed: u64 = instances
                .iter()
                .map(|one| operations(&one.series.sum(steps.clone())))
                .sum();
            listed as f64 >= LISTED_SHARE_MIN * all as f64
        };
        let group = |instances: &[InstanceSeries<'a>], all: v1::CallCounts| {
            is_listed(instances, operations(&all))
                .then(|| faulty_group(instances, signal, &steps, usual))
                .flatten()
        };
        let inbound = call.inbound.sum(steps.clone());
        let routes = inbound
            .routes
            .iter()
            .map(|(route, counts)| (route.clone(), signal.of_route(counts)));
        Self {
            route: outlier(routes, usual).filter(|_| graph.shows_both_ends(call)),
            unaffected_inbound: unaffected_inbound(graph, call, symptom, &steps),
            callers: group(&call.callers, call.traffic.sum(steps.clone())),
            instances: group(&call.instances, inbound),
        }
    }
}

/// Returns the one instance that has the bad events.
pub(super) fn faulty_instance<'i, 'a>(
    instances: &'i [InstanceSeries<'a>],
    signal: Signal,
    steps: Range<usize>,
    usual: f64,
) -> Option<Outlier<&'i InstanceSeries<'a>>> {
    let samples = instances
        .iter()
        .map(|one| one.series.sample(signal, steps.clone()));
    let Outlier { key, own, others } = outlier(samples.enumerate(), usual)?;
    Some(Outlier {
        key: &instances[key],
        own,
        others,
    })
}

fn faulty_group<'a>(
    instances: &[InstanceSeries<'a>],
    signal: Signal,
    steps: &Range<usize>,
    usual: f64,
) -> Option<Outlier<ComparedGroup<'a>>> {
    let by = |key: fn(&'a v1::CallSeries) -> &'a str, group: fn(&'a str) -> ComparedGroup<'a>| {
        let samples = instances
            .iter()
            .map(|one| (key(one.about), one.series.sample(signal, steps.clone())));
        let found = outlier(samples, usual).filter(|found| !found.key.is_empty())?;
        Some((group(found.key), found.own, found.others))
    };
    let (key, own, others) = faulty_instance(instances, signal, steps.clone(), usual)
        .map(|found| {
            (
                ComparedGroup::Instance(found.key.about),
                found.own,
                found.others,
            )
        })
        .or_else(|| by(|about| &about.version, ComparedGroup::Version))
        .or_else(|| by(|about| &about.node, ComparedGroup::Node))?;
    Some(Outlier { key, own, others })
}

/// Returns `true` if the siblings of `instance` receive the same kind of requests. A subset that gets other routes, or a
/// database's replica, differs from its siblings by design.
pub(super) fn is_comparable(
    instances: &[InstanceSeries<'_>],
    instance: &InstanceSeries<'_>,
    signal: Signal,
    steps: &Range<usize>,
) -> bool {
    let own = instance.series.sum(steps.clone());
    let worst = own
        .routes
        .iter()
        .max_by_key(|(_, counts)| signal.of_route(counts).bad);
    let mut siblings = instances
        .iter()
        .filter(|other| !std::ptr::eq(other.about, instance.about));
    siblings.any(|sibling| match worst {
        Some((route, _)) => sibling
            .series
            .within(steps.clone())
            .any(|counts| counts.routes.contains_key(route)),
        None => sibling.about.subset == instance.about.subset,
    })
}

/// Returns the destination's view of a delay, if that view is complete and shows almost none of the delay.
fn unaffected_inbound(
    graph: &CallGraph<'_>,
    call: &CallEdge<'_>,
    symptom: &Symptom<'_>,
    steps: &Range<usize>,
) -> Option<Sample> {
    let outbound = call.traffic.sum(steps.clone());
    let inbound = call.inbound.sample(symptom.signal, steps.clone());
    let is_observable = call
        .inbound
        .sample(symptom.signal, symptom.baseline(call)?)
        .total
        > 0;
    // A caller's timeout does not always reach the destination, which then counts a slow success instead of a failure.
    let waited = symptom
        .record
        .map_or(u64::MAX, |record| record.request.took_micros / 4);
    let slow_inbound = call.inbound.sample(Signal::Slow(waited), steps.clone()).bad;
    let is_unaffected = symptom.is_delay()
        && is_observable
        && outbound.retries == 0
        && inbound.bad.max(slow_inbound) * 8 < symptom.signal.sample(&outbound).bad
        && graph.silent_nodes(call.destination).is_empty();
    is_unaffected.then_some(inbound)
}

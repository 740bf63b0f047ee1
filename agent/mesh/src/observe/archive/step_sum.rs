//! Merges traffic steps into longer steps, and reduces steps that exceed a size limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use weft_proto::v1;

/// Maximum number of failed requests that are kept as samples for one step.
const SAMPLES_MAX: usize = 16;
/// Number of routes that a row keeps in the first attempt to reduce a step.
const ROUTES_KEPT: usize = 4;

/// The direction, source, destination and proxy of a row.
type RowKey = (bool, String, String, String);

/// The sum of several steps.
#[derive(Default)]
pub(super) struct StepSum {
    rows: BTreeMap<RowKey, v1::CallCounts>,
    samples: Vec<v1::ObservedRequest>,
}

impl StepSum {
    pub(super) fn add(&mut self, step: v1::TrafficStep) {
        for counts in step.calls {
            let key = (
                counts.outbound,
                counts.source.clone(),
                counts.destination.clone(),
                counts.instance.clone(),
            );
            self.rows
                .entry(key)
                .and_modify(|sum| sum.add(&counts))
                .or_insert(counts);
        }
        for sample in step.samples {
            self.add_sample(sample);
        }
    }

    /// Keeps the newest sample of each kind of failure, because older samples add nothing to the counters.
    fn add_sample(&mut self, mut sample: v1::ObservedRequest) {
        sample.trail.clear();
        let has_room = self.samples.len() < SAMPLES_MAX;
        let is_alike = |known: &&mut v1::ObservedRequest| {
            known.outbound == sample.outbound
                && known.source == sample.source
                && known.destination == sample.destination
                && known.reason == sample.reason
        };
        match self.samples.iter_mut().find(is_alike) {
            Some(known) => *known = sample,
            None if has_room => self.samples.push(sample),
            None => {}
        }
    }

    pub(super) fn into_step(self, number: u64) -> v1::TrafficStep {
        v1::TrafficStep {
            number,
            calls: self.rows.into_values().collect(),
            samples: self.samples,
        }
    }
}

/// Drops details from `step` until `fits` accepts it: first routes, and then the names of the least important rows,
/// whose counters are added to a row without names. The last call of `fits` receives the final step.
pub(super) fn shrink_until(
    step: &mut v1::TrafficStep,
    mut fits: impl FnMut(&v1::TrafficStep) -> bool,
) {
    for routes_max in [ROUTES_KEPT, 0] {
        if fits(step) {
            return;
        }
        for counts in &mut step.calls {
            keep_worst_routes(counts, routes_max);
        }
    }
    step.calls.sort_by_key(|counts| {
        Reverse((
            !counts.source.is_empty(),
            counts.problems(),
            counts.requests,
        ))
    });
    let mut named = step.calls.len();
    while !fits(step) && (named > 0 || !step.samples.is_empty()) {
        named = named * 3 / 4;
        step.samples.truncate(named);
        let mut others = [false, true].map(|outbound| v1::CallCounts {
            outbound,
            ..v1::CallCounts::default()
        });
        for counts in step.calls.drain(named..) {
            others[usize::from(counts.outbound)].add(&counts);
        }
        step.calls.extend(others);
    }
}

fn keep_worst_routes(counts: &mut v1::CallCounts, routes_max: usize) {
    let mut routes = Vec::from_iter(std::mem::take(&mut counts.routes));
    routes
        .sort_by_key(|(_, route)| Reverse((route.failures + route.client_errors, route.requests)));
    counts.routes = routes.into_iter().take(routes_max).collect();
}

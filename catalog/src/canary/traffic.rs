//! Aggregates the traffic reports of all agents for a canary.
//!
//! Attributes traffic to the current canary step, and to the new or baseline version. This module only builds the
//! traffic queries; the caller sends them.

use std::collections::BTreeMap;

use weft_proto::ids::UnixMillis;
use weft_proto::v1;

use super::{CanaryCounts, CanaryDestination, CanaryEntry, CanaryFigures};

/// Duration of a traffic step, the interval over which agents aggregate request counts.
pub const TRAFFIC_STEP_MILLIS: u64 = 15_000;

/// Request counts, keyed by traffic step number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CanaryTraffic {
    steps: BTreeMap<i64, CanaryCounts>,
}

impl CanaryTraffic {
    /// Returns the number of the traffic step that contains the given server wall-clock time.
    #[must_use]
    pub fn step_at(wall: UnixMillis) -> i64 {
        i64::try_from(wall.get() / TRAFFIC_STEP_MILLIS).unwrap_or(i64::MAX)
    }

    /// Builds the queries for the traffic that `canary` has not counted yet. Pass each response to [`Self::add`].
    #[must_use]
    pub fn queries(service: &str, canary: &CanaryEntry, wall: UnixMillis) -> Vec<v1::TrafficQuery> {
        let number = |step: i64| u64::try_from(step).unwrap_or_default();
        let target = canary.target.service_or(service);
        let services = [Some(service), (target != service).then_some(target)];
        let services = services.into_iter().flatten();
        let query = |service: &str| v1::TrafficQuery {
            from_step: number(canary.counted_until.saturating_add(1)),
            until_step: number(Self::step_at(wall).saturating_add(1)),
            service: service.to_owned(),
        };
        services.map(query).collect()
    }

    /// Adds the traffic series from the response to the query for the service `queried`.
    pub fn add(
        &mut self,
        service: &str,
        canary: &CanaryEntry,
        queried: &str,
        series: &[v1::CallSeries],
    ) {
        // The response also contains requests sent by the queried service. Keep only requests sent to it.
        let called = series
            .iter()
            .filter(|series| series.destination.eq_ignore_ascii_case(queried));
        for series in called {
            let is_in = |destination: &CanaryDestination| {
                let is_subset = destination.service_subset.is_empty()
                    || destination.service_subset == series.subset;
                is_subset
                    && destination
                        .service_or(service)
                        .eq_ignore_ascii_case(queried)
            };
            let side: fn(&mut CanaryCounts) -> &mut CanaryFigures = match series.outbound {
                true if queried == service => |counts| &mut counts.callers,
                true => continue,
                false if is_in(&canary.target) => |counts| &mut counts.target,
                false if is_in(&canary.baseline) => |counts| &mut counts.baseline,
                false => continue,
            };
            for step in &series.steps {
                let number = i64::try_from(step.number).unwrap_or(i64::MAX);
                let Some(counts) = step
                    .counts
                    .as_ref()
                    .filter(|_| number > canary.counted_until)
                else {
                    continue;
                };
                let sum = self.steps.entry(number).or_default();
                side(sum).add(&figures(counts));
            }
        }
    }

    /// Returns the total counts of all traffic steps up to and including `until`.
    pub(super) fn sum_until(&self, until: i64) -> CanaryCounts {
        let mut sum = CanaryCounts::default();
        for (_, counts) in self.steps.range(..=until) {
            sum.add(counts);
        }
        sum
    }
}

fn figures(counts: &v1::CallCounts) -> CanaryFigures {
    let number = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
    CanaryFigures {
        requests: number(counts.requests),
        errors: number(counts.failures),
        durations: counts.durations.iter().copied().map(number).collect(),
    }
}

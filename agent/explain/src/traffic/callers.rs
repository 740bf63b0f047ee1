//! Examines whether a symptom at a service comes from its callers: from more load, or from what one caller sends.

use weft_proto::v1;

use super::comparison::EVENTS_MIN;
use super::conclusion::Origin;
use super::dependencies::rate;
use super::graph::{CallEdge, STEPS};
use super::signal::Signal;
use super::symptom::activity;
use super::text::{decimal, group_name};

/// Factor by which a service's load must grow to be a possible cause.
const LOAD_FACTOR: f64 = 3.0;
/// Minimum number of additional open connections to be a possible cause.
const OPEN_CONNECTIONS_MIN: u64 = 8;
/// Minimum share of the rejected requests that must be for new routes.
const NEW_ROUTES_SHARE_MIN: f64 = 0.8;

/// A caller whose behaviour has changed.
pub(super) struct ChangedCaller<'a> {
    pub(super) service: &'a str,
    pub(super) text: String,
}

impl<'a> Origin<'_, 'a> {
    fn all_callers(&self) -> impl Iterator<Item = &CallEdge<'a>> {
        self.graph
            .calls_to(self.call.destination)
            .map(|(_, call)| call)
    }

    /// Returns the caller that has multiplied the destination's load. A caller that gets errors also sends more, because
    /// it retries, so `includes_own` must be false for errors.
    pub(super) fn added_load(&self, includes_own: bool) -> Option<ChangedCaller<'a>> {
        let Self {
            graph,
            call,
            affected,
        } = self;
        let before = affected.symptom.baseline(call)?;
        // The first step with traffic is incomplete, so a baseline without further steps has no rate.
        activity(call)[before.clone()]
            .iter()
            .filter(|step| step.total > 0)
            .nth(1)?;
        let since = affected.symptom.steps(graph);
        let rates = self.all_callers().map(|other| {
            (
                other,
                rate(graph, other, before.clone()),
                rate(graph, other, since.clone()),
            )
        });
        let rates = Vec::from_iter(rates);
        let usual: f64 = rates.iter().map(|(_, before, _)| before).sum();
        let candidates = rates
            .iter()
            .filter(|(other, ..)| includes_own || other.source != call.source);
        let (busiest, before, since) =
            candidates.max_by(|one, other| (one.2 - one.1).total_cmp(&(other.2 - other.1)))?;
        (since - before >= (LOAD_FACTOR - 1.0) * usual.max(0.5)).then(|| ChangedCaller {
            service: busiest.source,
            text: format!(
                "calls from {} rose from {} to {} per second",
                graph.describe(busiest),
                decimal(*before),
                decimal(*since)
            ),
        })
    }

    /// Returns the caller that has opened many connections and has not closed them.
    pub(super) fn held_connections(&self) -> Option<ChangedCaller<'a>> {
        let Self {
            graph,
            call,
            affected,
        } = self;
        // A pool opens its connections when the traffic begins.
        let first = activity(call).iter().position(|step| step.total > 0)?;
        let steps = affected.symptom.baseline(call)?.start.max(first + 2)..STEPS;
        let left_open = |other: &CallEdge<'_>| {
            let all = other
                .traffic
                .sum(steps.clone())
                .connections
                .unwrap_or_default();
            all.opened.saturating_sub(all.closed)
        };
        let holder = self.all_callers().max_by_key(|other| left_open(other))?;
        (left_open(holder) >= OPEN_CONNECTIONS_MIN).then(|| ChangedCaller {
            service: holder.source,
            text: format!(
                "{} has opened {} additional connections and keeps them open",
                graph.name(holder.source),
                left_open(holder)
            ),
        })
    }

    /// Returns the name of the caller whose connections the destination closes, if it accepts the new connections of
    /// other callers. Callers that only use their open connections prove nothing.
    pub(super) fn only_rejected_caller(&self) -> Option<String> {
        let Self {
            graph,
            call,
            affected,
        } = self;
        let steps = affected.symptom.steps(graph);
        let steps = (steps.start + 1).min(STEPS - 1)..STEPS;
        let is_accepted = |counts: v1::CallCounts| {
            counts
                .connections
                .is_some_and(|all| all.opened >= 2 * EVENTS_MIN && all.closed_by_destination == 0)
        };
        if let Some(faulty) = &affected.location.callers {
            let mut siblings = call
                .callers
                .iter()
                .filter(|one| !faulty.key.contains(one.about));
            if siblings.any(|one| is_accepted(one.series.sum(steps.clone()))) {
                return Some(group_name(faulty.key, call.source));
            }
        }
        let mut others = self
            .all_callers()
            .filter(|other| other.source != call.source);
        others
            .any(|other| is_accepted(other.traffic.sum(steps.clone())))
            .then(|| graph.name(call.source))
    }

    /// Returns whether the rejected requests are for routes that the caller did not use before, or `None` if the routes
    /// are not known.
    pub(super) fn are_routes_new(&self) -> Option<bool> {
        let Self {
            graph,
            call,
            affected,
        } = self;
        let before = call.inbound.sum(affected.symptom.baseline(call)?).routes;
        let since = call.inbound.sum(affected.symptom.steps(graph)).routes;
        let rejected = |is_new: bool| {
            let routes = since
                .iter()
                .filter(|(route, _)| before.contains_key(*route) != is_new);
            routes
                .map(|(_, counts)| Signal::Rejected.of_route(counts).bad)
                .sum::<u64>() as f64
        };
        let new = rejected(true);
        let known = rejected(false);
        (!before.is_empty() && new + known > 0.0)
            .then_some(new >= NEW_ROUTES_SHARE_MIN * (new + known))
    }
}

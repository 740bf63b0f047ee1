//! Evaluates the traffic of the whole mesh, and returns one finding for each fault (ADR 67).
//!
//! `weft check`, `weft status`, `weft explain` and the web UI all display the result of [`evaluate_traffic`], so they
//! cannot disagree. The evaluation has four stages:
//!
//! 1. `symptom` finds what is wrong with each call, by the exact rules of `failures` or by `comparison`.
//! 2. `location` compares instances, versions, nodes, routes and callers, to narrow the symptom down.
//! 3. `causes` follows the observed calls to the deepest anomaly, with the help of `dependencies`.
//! 4. `conclusion` decides what the evidence supports, and `finding` writes it down.

mod callers;
mod causes;
mod changes;
mod comparison;
mod conclusion;
mod dependencies;
mod failures;
mod finding;
mod gateway_clients;
mod graph;
mod location;
mod signal;
mod symptom;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::collections::{BTreeMap, BTreeSet};

use weft_proto::traffic_names::is_service;
use weft_proto::v1;

use self::causes::AffectedCalls;
use self::graph::CallGraph;
pub use self::graph::{COMPARED_STEPS, INSTANCE_STEPS, Timeline};
use self::symptom::SymptomKind;
use crate::evidence::hide_route;
use crate::facts::ClusterFacts;

/// Minimum number of recorded steps from which the history can tell whether a call is always active.
const ROUTINE_STEPS_MIN: usize = 4;

/// What is wrong with one call, or with all calls of a gateway.
#[derive(Clone, Debug, PartialEq)]
pub struct TrafficAnomaly {
    /// ID of the check that reports the anomaly.
    pub check_id: &'static str,
    /// The calling service. Unlike in the texts, this name is set even if the user may not read the service.
    pub source: String,
    /// The called service. Empty if the anomaly affects all calls of a gateway.
    pub destination: String,
    /// True if all or most requests fail.
    pub is_outage: bool,
    pub detail: String,
    /// Summary and age of the catalog change that preceded the anomaly. Empty if no such change was found.
    pub change: String,
    pub remedy: String,
    /// Subjects of the findings of other checks that would explain this anomaly.
    pub suspects: Vec<v1::FindingSubject>,
}

/// One fault: its deepest anomaly, and the anomalies that follow from it.
#[derive(Clone, Debug, PartialEq)]
pub struct TrafficFinding {
    pub cause: TrafficAnomaly,
    pub consequences: Vec<TrafficAnomaly>,
    pub evidence: v1::FindingEvidence,
    /// Services whose health checks fail because of this fault.
    pub unhealthy_services: Vec<String>,
    /// Description of a limit that requests have reached, with its value and setting.
    pub limit: Option<String>,
    /// The method and path prefix that the texts mention, or an empty string.
    pub route: String,
    /// True if a proxy recorded the reason, which the steps of a call's explanation examine further.
    pub is_recorded_by_proxy: bool,
}

/// The result of an evaluation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TrafficEvaluation {
    /// The findings, outages first.
    pub findings: Vec<TrafficFinding>,
    /// The sources and destinations of the calls that have too little traffic for a comparison.
    pub not_enough_data: Vec<(String, String)>,
}

impl TrafficAnomaly {
    /// Returns the detail, followed by the preceding change.
    #[must_use]
    pub fn detail_with_change(&self) -> String {
        match &*self.change {
            "" => self.detail.clone(),
            change => format!("{}; last change before: {change}", self.detail),
        }
    }
}

impl TrafficFinding {
    /// Returns the cause, followed by its consequences.
    pub fn anomalies(&self) -> impl Iterator<Item = &TrafficAnomaly> {
        std::iter::once(&self.cause).chain(&self.consequences)
    }

    /// Removes the route from the texts, because a path can contain a secret.
    pub fn hide_route(&mut self) {
        hide_route(
            &std::mem::take(&mut self.route),
            &mut self.cause.detail,
            Some(&mut self.evidence),
        );
    }

    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.anomalies().any(|anomaly| anomaly.is_outage)
    }

    /// Returns `true` if the finding is only that traffic has stopped, which may be the regular end of a long job.
    #[must_use]
    pub fn is_stop(&self) -> bool {
        self.cause.check_id == SymptomKind::Stopped.check_id()
    }
}

/// Evaluates the traffic in `cluster.observations`, which must include the traffic by instance and by route, the proxies
/// and the failed requests. `cluster.changes` must be sorted newest first.
#[must_use]
pub fn evaluate_traffic(cluster: &ClusterFacts<'_>, timeline: Timeline) -> TrafficEvaluation {
    let graph = CallGraph::new(*cluster, timeline);
    let (mut findings, explained) = gateway_clients::findings(&graph);
    let affected = AffectedCalls::find(&graph, |id| !explained.contains(&id));
    let groups = affected.by_cause().into_iter();
    findings.extend(
        groups.map(|(root, consequences)| finding::finding(&graph, &affected, root, &consequences)),
    );
    findings.sort_by_key(|finding| !finding.is_outage());
    let calls = graph.calls.iter().enumerate();
    let quiet = calls.filter(|(id, call)| {
        is_service(call.source)
            && is_service(call.destination)
            && !affected.contains(*id)
            && symptom::lacks_data(&graph, call)
    });
    TrafficEvaluation {
        findings,
        not_enough_data: quiet
            .map(|(_, call)| (call.source.to_owned(), call.destination.to_owned()))
            .collect(),
    }
}

/// Evaluates stored traffic at the end of each of the given steps, and returns each fault once. Earlier steps in
/// `last_steps` take precedence.
#[must_use]
pub fn evaluate_past_traffic(
    cluster: &ClusterFacts<'_>,
    step_seconds: u64,
    last_steps: &[u64],
) -> TrafficEvaluation {
    let evaluations = last_steps
        .iter()
        .map(|last| evaluate_traffic(cluster, Timeline::past(step_seconds, *last)));
    let mut evaluations = Vec::from_iter(evaluations);
    let not_enough_data = evaluations
        .first_mut()
        .map(|first| std::mem::take(&mut first.not_enough_data))
        .unwrap_or_default();
    let mut candidates = Vec::from_iter(
        evaluations
            .into_iter()
            .flat_map(|evaluation| evaluation.findings),
    );
    // At the very start and end of a fault, only a part of the chain of anomalies is visible.
    candidates.sort_by_key(|finding| {
        std::cmp::Reverse((
            finding.consequences.len(),
            finding.evidence.confidence != "low",
        ))
    });
    let mut covered = BTreeSet::new();
    candidates.retain(|finding| {
        let call_of =
            |anomaly: &TrafficAnomaly| (anomaly.source.clone(), anomaly.destination.clone());
        let is_new = !covered.contains(&call_of(&finding.cause));
        covered.extend(finding.anomalies().filter(|_| is_new).map(call_of));
        is_new
    });
    candidates.sort_by_key(|finding| (!finding.is_outage(), finding.evidence.began_millis));
    TrafficEvaluation {
        findings: candidates,
        not_enough_data,
    }
}

/// Returns `true` if `day`, a reply with a day of history, shows that a call is idle most of the time, as a nightly job is.
#[must_use]
pub fn is_occasional(day: &v1::ObserveReply, source: &str, destination: &str) -> bool {
    let has_caller =
        |report: &&v1::NodeReport| report.proxies.iter().any(|proxy| proxy.service == source);
    let histories = day
        .reports
        .iter()
        .filter(has_caller)
        .filter_map(|report| report.history.as_ref());
    let mut steps: BTreeMap<u64, bool> = histories
        .flat_map(|history| &history.steps)
        .map(|step| (step.number, false))
        .collect();
    let calls = day
        .calls
        .iter()
        .filter(|series| series.source == source && series.destination == destination);
    steps.extend(
        calls
            .flat_map(|series| &series.steps)
            .map(|step| (step.number, true)),
    );
    steps.len() >= ROUTINE_STEPS_MIN
        && 2 * steps.values().filter(|is_active| **is_active).count() < steps.len()
}

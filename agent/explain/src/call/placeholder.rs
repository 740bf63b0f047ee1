//! Placeholder names in traffic metrics that are not services, such as `(nobody)`.

use weft_mesh::GatewayRoutes;
use weft_proto::traffic_names::{CLIENTS, OUTSIDE, UNKNOWN_DESTINATION};

use super::{CallFacts, gateway_route};
use crate::explanation::{ExplainStep, Explanation};
use crate::observed::{CalledPair, ObservedFailure, ObservedTraffic};
use crate::step_kind::{ANSWER, CALLER, DESTINATION, ROUTE};

/// Returns `true` if a name in traffic metrics is a placeholder rather than a service.
#[must_use]
pub fn is_placeholder(name: &str) -> bool {
    meaning(name).is_some()
}

fn meaning(name: &str) -> Option<String> {
    let meaning = match name {
        UNKNOWN_DESTINATION => {
            "requests that the proxy did not forward, such as redirects and requests without a route"
        }
        OUTSIDE => {
            "hosts outside the mesh; to examine one, use its name and port as the destination"
        }
        CLIENTS => {
            "the clients of a gateway; to examine their requests, use the gateway as the source"
        }
        _ => return None,
    };
    Some(format!("{name} is not a service: it represents {meaning}"))
}

/// Explains a call that involves a placeholder name. Returns `None` if both names are services.
pub(super) fn explain(facts: &CallFacts<'_>) -> Option<Explanation> {
    let summary = meaning(facts.caller).or_else(|| meaning(facts.destination))?;
    let pair = CalledPair {
        caller: facts.caller,
        destinations: vec![facts.destination.to_owned()],
        method: facts.method,
        path: facts.path_only(),
    };
    // Failure records do not include the host, so ignore them if the query specifies a host.
    let failure = ObservedTraffic::read(&facts.cluster, &pair)
        .failure
        .filter(|_| facts.host().is_none());
    let question = match facts.host() {
        Some(host) => format!("request to {} for host {host}", facts.caller),
        None => format!("{} calls {}", facts.caller, facts.destination),
    };
    let explanation = Explanation::conclude(question, steps(facts, failure)?, false, String::new());
    // If the query specifies a host, the summary describes where the gateway routes the request.
    let route = explanation.steps.iter().find(|step| step.kind == ROUTE.id);
    let summary = route.map_or(summary, |step| step.text.clone());
    Some(explanation.require_success(false, || summary))
}

/// Returns steps that describe the placeholder and why the proxy did not forward the request. Returns `None` if both
/// names are services.
pub(super) fn steps(
    facts: &CallFacts<'_>,
    failure: Option<ObservedFailure<'_>>,
) -> Option<Vec<ExplainStep>> {
    if let Some(meaning) = meaning(facts.caller) {
        return Some(vec![CALLER.skipped(meaning)]);
    }
    let mut steps = vec![DESTINATION.skipped(meaning(facts.destination)?)];
    let routes = GatewayRoutes::read(facts.cluster.reader, facts.caller)
        .filter(|_| facts.destination == UNKNOWN_DESTINATION);
    if let Some(routing) = routes.and_then(|routes| gateway_route::routing(facts, &routes)) {
        steps = vec![routing.step];
    }
    steps.extend(failure.map(|ObservedFailure { request, .. }| {
        let text = format!(
            "{} did not forward a request: {}",
            facts.caller,
            super::non_empty(&request.detail, &request.reason)
        );
        ANSWER.failed(text).because(&request.reason).observed()
    }));
    Some(steps)
}

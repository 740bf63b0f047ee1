//! Explains why a single request failed, given its request ID or trace ID.
//!
//! Finds the request in the agents' reports and lists the decisions recorded by its proxies. The call itself is
//! explained by [`crate::call`].

use weft_proto::v1;

use crate::call::{CallFacts, request_steps};
use crate::explanation::{ExplainStep, Explanation};
use crate::facts::ClusterFacts;
use crate::observed::{ObservedFailure, has_failed};
use crate::step_kind::{REQUEST, TRAIL};

/// Returns the source and destination of the request with the given request ID or trace ID, for permission checks.
/// Returns `None` if no proxy recorded such a request.
#[must_use]
pub fn services_of_request<'a>(
    observations: &'a v1::ObserveReply,
    id: &str,
) -> Option<(&'a str, &'a str)> {
    let requests = recorded(observations, id);
    // Only the destination's proxy records the service behind a redirect, but it records no source for a caller without
    // a verified certificate.
    let last = requests.last()?.request;
    let named = requests.iter().find(|one| !one.request.source.is_empty());
    let source = named.map_or("", |one| one.request.source.as_str());
    Some((source, last.destination.as_str()))
}

/// Explains a failed or recorded request by listing its proxies' decisions, followed by the steps of the call. Returns
/// `None` if no proxy recorded such a request.
#[must_use]
pub fn explain_request(cluster: &ClusterFacts<'_>, id: &str) -> Option<Explanation> {
    let requests = recorded(cluster.observations, id);
    let (caller, destination) = services_of_request(cluster.observations, id)?;
    let mut steps: Vec<ExplainStep> = Vec::new();
    for one in &requests {
        steps.push(seen_by(cluster, one));
        let mut decisions = one.request.trail.iter().peekable();
        while let Some(decision) = decisions.next() {
            // The last decision of a failed request is the point at which it failed.
            let is_end = has_failed(one.request) && decisions.peek().is_none();
            steps.push(if is_end {
                TRAIL.warning(decision)
            } else {
                TRAIL.ok(decision)
            });
        }
    }
    let failed = requests.iter().rev().find(|one| has_failed(one.request));
    let request = requests.last()?.request;

    let first = requests.first()?.request;
    // Prefer the record of the caller's proxy, which contains the path before any rewrite.
    let is_same_call = first.destination == request.destination;
    let sent = if is_same_call { first } else { request };
    let (method, path) = match sent.path.as_str() {
        // If the path is hidden, explain the call in general instead of this specific request.
        crate::HIDDEN_PATH => ("", ""),
        path => (request.method.as_str(), path),
    };
    let facts = CallFacts {
        port: None,
        cluster: *cluster,
        caller,
        destination,
        method,
        path,
        headers: &[],
    };
    steps.extend(request_steps(&facts, failed.copied()));
    let success = format!("the request succeeded with status {}", request.status);
    let question = format!("request {id} from {caller} to {destination}");
    Some(Explanation::conclude(
        question,
        steps,
        failed.is_none(),
        success,
    ))
}

/// Returns each proxy's record of the request, starting with the caller's proxy.
fn recorded<'a>(observations: &'a v1::ObserveReply, id: &str) -> Vec<ObservedFailure<'a>> {
    let requests = observations.reports.iter().flat_map(|report| {
        let requests = report.refusals.iter().chain(&report.tapped);
        requests.map(move |request| ObservedFailure {
            node: &report.node_name,
            request,
        })
    });
    let has_id = |one: &ObservedFailure<'_>| {
        let request = one.request;
        !id.is_empty()
            && (request.request_id.eq_ignore_ascii_case(id)
                || request.trace_id.eq_ignore_ascii_case(id))
    };
    let mut requests: Vec<ObservedFailure<'a>> = requests.filter(has_id).collect();
    requests.sort_by_key(|one| (!one.request.outbound, one.request.began_millis));
    // The same request can appear in both the tapped requests and the failure list.
    requests.dedup_by_key(|one| (one.node, one.request.number));
    requests
}

fn seen_by(cluster: &ClusterFacts<'_>, one: &ObservedFailure<'_>) -> ExplainStep {
    let request = one.request;
    let node = cluster.node_name(one.node);
    let side = if request.outbound {
        "caller"
    } else {
        "called service"
    };
    let outcome = match (request.status, request.reason.as_str()) {
        (0, "") => "it ended without a status".to_owned(),
        (0, reason) => format!("no response ({reason})"),
        (status, "") => format!("status {status}"),
        (status, reason) => format!("status {status} ({reason})"),
    };
    let text = format!(
        "{} {} at the proxy of the {side} on {node}: {outcome} after {}.{:03} ms",
        request.method,
        request.path,
        request.took_micros / 1_000,
        request.took_micros % 1_000
    );
    if has_failed(request) {
        // Use only a warning here, so that the failed step of the call is selected as the cause.
        REQUEST.warning(text).because(&*request.reason)
    } else {
        REQUEST.ok(text)
    }
}

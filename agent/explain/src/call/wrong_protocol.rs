//! Diagnoses applications that use a different protocol from the one declared for the destination.
//!
//! Determines which side is mismatched and suggests a change that makes both sides agree.

use serde_json::json;
use weft_catalog::config_entry::Kind;

use super::CallCase;
use super::routing::protocol_entry;
use crate::explanation::ExplainStep;
use crate::observed::ObservedFailure;
use crate::remedy::set_field;
use crate::step_kind::{APPLICATION, PROTOCOL};

pub(super) fn is_http2(case: &CallCase<'_>) -> bool {
    matches!(case.chain.protocol.as_str(), "http2" | "grpc")
}

/// Builds the step for a protocol mismatch that a proxy detected from the first bytes and described in the failure
/// detail.
pub(super) fn recognized(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let caller = &case.caller.name;
    let destination = &case.destination.name;
    let detail = failure.request.detail.as_str();
    if detail.is_empty() {
        return unreadable(case, failure);
    }
    let has = |text: &str| detail.contains(text);
    let closes_without_response = has("closes the connection");
    if closes_without_response && !is_http2(case) {
        let text = format!(
            "{destination} closes connections without a response: it crashes, expects TLS, or its protocol is not {}",
            case.chain.protocol
        );
        let remedy = format!("find the cause in the log of {destination}");
        return APPLICATION
            .failed(text)
            .because(&*failure.request.reason)
            .with_remedy(remedy);
    }
    let remedy = if has("sends TLS") {
        format!(
            "configure {caller} to use http:// instead of https://: the proxies encrypt the connection"
        )
    } else if has("expects TLS") {
        format!("configure {destination} to accept plain connections: the proxies encrypt them")
    } else if has("to http2 or grpc") {
        set_protocol(case, "http2")
    } else if closes_without_response || detail.ends_with("to http") {
        set_protocol(case, "http")
    } else {
        set_protocol(case, "tcp")
    };
    // Drop the text after the colon, which contains the proxy's own remedy.
    let fault = detail.split_once(": ").map_or(detail, |(fault, _)| fault);
    PROTOCOL
        .failed(fault)
        .because(&*failure.request.reason)
        .decided_by(protocol_entry(case))
        .with_remedy(remedy)
}

/// Builds the step for a request or response that a proxy could not parse.
pub(super) fn unreadable(case: &CallCase<'_>, failure: &ObservedFailure<'_>) -> ExplainStep {
    let caller = &case.caller.name;
    let destination = &case.destination.name;
    let wanted = case.chain.protocol.as_str();
    let is_client = failure.request.reason.starts_with("http.");
    let side = if is_client { caller } else { destination };
    // An application that does not support HTTP/2 usually supports HTTP/1.
    let right = if is_http2(case) && !is_client {
        "http"
    } else {
        "tcp"
    };
    PROTOCOL
        .failed(format!(
            "the protocol of {destination} is {wanted}, but {side} uses another one"
        ))
        .because(&*failure.request.reason)
        .decided_by(protocol_entry(case))
        .with_remedy(set_protocol(case, right))
}

fn set_protocol(case: &CallCase<'_>, protocol: &str) -> String {
    set_field(
        case.facts.cluster.reader,
        Kind::ServiceDefaults,
        &case.destination.name,
        "Protocol",
        json!(protocol),
    )
}

//! The cause of one failed request in a sentence, from what its proxy has recorded.
//!
//! Never: looks at the catalog; [`crate::call`] does.

use std::time::Duration;

use weft_proto::v1;

/// Why a request or connection has failed; empty if it has not.
#[must_use]
pub fn failure_cause(request: &v1::ObservedRequest) -> String {
    let (reason, status) = (request.reason.as_str(), request.status);
    let took =
        weft_proto::duration::format(Duration::from_millis(request.took_micros / 100_000 * 100));
    let summary = match (reason, request.progress.as_str()) {
        ("", _) if status >= 500 => {
            return format!("the application answered with {}", status_text(request));
        }
        ("", _) => return String::new(),
        ("proxy.client_gone", "sent") if request.outbound => {
            return format!(
                "the request was sent, and the client gave up after {took} without a response"
            );
        }
        ("proxy.client_gone", "sent") => {
            return format!(
                "the application had the request, and had not answered when the client gave up after {took}"
            );
        }
        ("proxy.client_gone", "first_byte") => {
            return format!(
                "the response had begun, and the client closed the connection after {took}, before its end"
            );
        }
        ("proxy.client_gone", _) => {
            return format!("the client gave up after {took}, before its request was sent");
        }
        ("proxy.connect_timeout" | "proxy.connect_waited", _) => {
            "no connection to the called proxy was established in time"
        }
        ("proxy.no_application", _) => "the called proxy cannot connect to its application",
        ("proxy.timeout", _) => "the response did not arrive within the timeout",
        ("probe.proxy_silent", _) => "the called proxy accepts connections, but does not answer",
        ("probe.application_silent", _) => {
            "the application accepts connections, but does not react to them"
        }
        ("intention.default_deny", _) => "no intention allows the call",
        ("intention.unknown", _) => "the called proxy has not received the intentions yet",
        ("jwt.keys_unavailable", _) => {
            "the proxy answered itself, because it cannot fetch the keys that verify tokens"
        }
        _ if reason.starts_with("intention.") => "an intention denies the call",
        _ if reason.starts_with("jwt.") => {
            "the proxy answered itself, because the request has no valid token"
        }
        _ if status > 0 => "a proxy answered itself",
        _ => "the connection failed",
    };
    match request.detail.as_str() {
        "" => format!("{summary} ({reason})"),
        detail if summary.starts_with("the proxy answered") || summary.starts_with("a proxy") => {
            format!("{summary}: {detail}")
        }
        detail => detail.to_owned(),
    }
}

/// The status with which an application has answered. For gRPC, the detail has it.
pub(crate) fn status_text(request: &v1::ObservedRequest) -> String {
    match request.reason.is_empty() && !request.detail.is_empty() {
        true => request.detail.clone(),
        false => format!("status {}", request.status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_intention_that_allows_a_request_is_not_its_cause() {
        let request = |reason: &str, status, progress: &str| v1::ObservedRequest {
            reason: reason.to_owned(),
            status,
            progress: progress.to_owned(),
            rule: "web => api".to_owned(),
            took_micros: 6_020_000,
            ..v1::ObservedRequest::default()
        };
        for (request, cause) in [
            (
                request("", 500, "last_byte"),
                "the application answered with status 500",
            ),
            (
                request("proxy.client_gone", 0, "sent"),
                "had not answered when the client gave up after 6s",
            ),
            (
                request("jwt.keys_unavailable", 503, ""),
                "the proxy answered itself",
            ),
        ] {
            assert!(
                failure_cause(&request).contains(cause),
                "{}",
                failure_cause(&request)
            );
        }
    }
}

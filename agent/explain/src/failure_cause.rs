//! Describes the cause of a failed request in one sentence, using only the proxy's record.
//!
//! See [`crate::call`] for explanations that also use the catalog.

use std::time::Duration;

use weft_proto::traffic_names::CLIENTS;
use weft_proto::v1;

/// Returns a human-readable cause for a failed request or connection, or an empty string if it did not fail.
#[must_use]
pub fn failure_cause(request: &v1::ObservedRequest) -> String {
    let reason = request.reason.as_str();
    let status = request.status;
    if request.source == CLIENTS {
        return client_failure(reason, &request.detail);
    }
    if let Some(resource) = exhausted_resource(&request.detail) {
        return format!(
            "a proxy has run out of {}: {}",
            resource.name, request.detail
        );
    }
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
                "the application received the request, but had not responded when the client gave up after {took}"
            );
        }
        ("proxy.client_gone", "first_byte") => {
            return format!(
                "the response had begun, but the client closed the connection after {took}, before the response was complete"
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
        ("probe.proxy_silent", _) => "the called proxy accepts connections, but does not respond",
        ("probe.application_silent", _) => {
            "the application accepts connections, but does not respond"
        }
        ("intention.default_deny", _) => "no intention allows the call",
        ("intention.unknown", _) => "the called proxy has not received the intentions yet",
        ("jwt.keys_unavailable", _) => "the proxy cannot fetch the keys that verify tokens",
        _ if reason.starts_with("intention.") => "an intention denies the call",
        _ if reason.starts_with("jwt.") => "the request has no valid token",
        _ if status > 0 => "the proxy returned an error",
        _ => "the connection failed",
    };
    match request.detail.as_str() {
        "" => format!("{summary} ({reason})"),
        detail if reason.starts_with("jwt.") => {
            format!("{summary}: {detail}")
        }
        detail => detail.trim_end_matches(": ").to_owned(),
    }
}

/// An operating system resource that has been exhausted.
pub(crate) struct ExhaustedResource {
    pub(crate) name: &'static str,
    pub(crate) remedy: &'static str,
}

/// Detects a resource exhaustion error in a failure's detail message.
pub(crate) fn exhausted_resource(detail: &str) -> Option<ExhaustedResource> {
    let (name, remedy) = if detail.contains("Too many open files") {
        (
            "file descriptors",
            "raise LimitNOFILE of weft-proxy, or find the client that keeps connections open",
        )
    } else if detail.contains("Cannot assign requested address") {
        (
            "local ports or addresses",
            "find the program that uses them with ss -tanp, or widen net.ipv4.ip_local_port_range",
        )
    } else {
        return None;
    };
    Some(ExhaustedResource { name, remedy })
}

/// Describes why a client's connection to a gateway failed before its first request.
pub(crate) fn client_failure(reason: &str, detail: &str) -> String {
    let summary = match reason {
        "tls.refused_by_peer" => "the client rejects the gateway's certificate",
        "tls.closed" => "the client disconnects after it gets the gateway's certificate",
        "gateway.certificate_name" => "the gateway's certificate is for another host name",
        "gateway.proxy_protocol" => "only one side uses the PROXY protocol",
        "tls.not_tls" => "the listener expects TLS, but the client does not use it",
        "gateway.unexpected_tls" => "the client uses TLS, but the listener expects plain HTTP",
        "tls.no_certificate" => {
            "the listener requires a client certificate, but the client sends none"
        }
        "tls.handshake_timeout" => "the TLS handshake times out",
        "gateway.tls" => "the listener has no usable TLS configuration",
        "gateway.client_network" => "the client's address is not allowed",
        "proxy.limit" | "proxy.handshakes" => "the gateway has reached its connection limit",
        _ => "the TLS handshake fails",
    };
    format!(
        "{summary} ({})",
        if detail.is_empty() { reason } else { detail }
    )
}

/// Formats the application's response status. For gRPC, the status is taken from the detail field.
pub(crate) fn status_text(request: &v1::ObservedRequest) -> String {
    if request.reason.is_empty() && !request.detail.is_empty() {
        request.detail.clone()
    } else {
        format!("status {}", request.status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_cause_describes_error_instead_of_allowing_intention() {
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
                "had not responded when the client gave up after 6s",
            ),
            (
                v1::ObservedRequest {
                    detail: "Too many open files (os error 24)".to_owned(),
                    ..request("proxy.no_application", 503, "")
                },
                "run out of file descriptors",
            ),
            (
                request("jwt.keys_unavailable", 503, ""),
                "the proxy cannot fetch the keys",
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

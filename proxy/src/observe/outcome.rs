//! The outcome of a request from the client's point of view.
//!
//! This module is the single definition of whether a request failed. Metrics, logs, spans and outlier detection use it
//! directly, and canaries, alerts and `weft explain` build on that data. Retries are decided elsewhere, before the
//! client sees a response.

use std::time::Duration;

use crate::http::grpc::{GrpcStatus, refusal_code};

/// Reason ID for a response that was interrupted after it had started.
pub const RESPONSE_TRUNCATED: &str = "proxy.answer_cut";
/// Reason ID for a request that the client abandoned while waiting for the response.
pub const CLIENT_GONE: &str = "proxy.client_gone";
/// Allowance for the time between the start of a client's deadline and the arrival of its request at the proxy.
const DEADLINE_LEAD: Duration = Duration::from_millis(50);

/// Summary of the final response to a request. The response may be incomplete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseSummary {
    /// HTTP status, or 0 if there was no response.
    pub status: u16,
    pub grpc_status: Option<GrpcStatus>,
    /// Sizes of the request body and the response body, in bytes.
    pub bytes: (u64, u64),
    /// True if the response was interrupted by a timeout.
    pub is_late: bool,
    /// True if the response was interrupted by the upstream.
    pub is_lost: bool,
}

/// The way in which the proxy finished handling a request.
#[derive(Clone, Copy, Debug)]
pub enum RequestEnd {
    /// The upstream has sent a response.
    Responded,
    /// The proxy generated the response itself. `reason` is `None` if the response is not a failure, such as a
    /// redirect.
    Refused {
        status: u16,
        grpc_status: Option<u8>,
        reason: Option<&'static str>,
    },
    Truncated,
    ClientClosed,
}

/// Timing information needed to classify the outcome of a gRPC call.
#[derive(Clone, Copy, Debug)]
pub struct GrpcCall {
    pub timeout: Option<Duration>,
    pub took: Duration,
}

impl GrpcCall {
    /// Returns `true` if the call has approximately reached its deadline.
    ///
    /// This distinguishes a timeout from a cancellation, because a client resets the stream in both cases. The
    /// comparison allows some slack, because clients round their timeouts up.
    fn is_past_deadline(self) -> bool {
        self.timeout
            .is_some_and(|timeout| self.took + timeout / 50 + DEADLINE_LEAD >= timeout)
    }
}

/// The outcome of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientOutcome {
    /// HTTP status, or 0 if no response was started.
    pub http_status: u16,
    /// gRPC status. `None` if the request is not a gRPC call or the client cancelled the call.
    pub grpc_status: Option<GrpcStatus>,
    /// Reason ID, if the client did not receive the application's response.
    pub reason: Option<&'static str>,
}

impl ClientOutcome {
    /// Classifies a finished request. `grpc` is `None` for non-gRPC requests.
    #[must_use]
    pub fn new(end: RequestEnd, response: ResponseSummary, grpc: Option<GrpcCall>) -> Self {
        let for_grpc = |status| grpc.map(|_| status);
        let (grpc_status, reason) = match end {
            RequestEnd::Refused {
                status,
                grpc_status,
                reason,
            } => {
                let code = grpc_status.unwrap_or(refusal_code(status));
                return Self {
                    http_status: status,
                    grpc_status: for_grpc(GrpcStatus::new(code.into())),
                    reason,
                };
            }
            // If the response has no gRPC status, a gRPC client derives an error from the HTTP status.
            RequestEnd::Responded => (
                response
                    .grpc_status
                    .or_else(|| for_grpc(GrpcStatus::of_http(response.status))),
                None,
            ),
            RequestEnd::Truncated if response.is_late => (
                for_grpc(GrpcStatus::DEADLINE_EXCEEDED),
                Some(RESPONSE_TRUNCATED),
            ),
            RequestEnd::Truncated => (for_grpc(GrpcStatus::UNAVAILABLE), Some(RESPONSE_TRUNCATED)),
            RequestEnd::ClientClosed if response.grpc_status.is_some() => {
                (response.grpc_status, None)
            }
            RequestEnd::ClientClosed if grpc.is_some_and(GrpcCall::is_past_deadline) => {
                (Some(GrpcStatus::DEADLINE_EXCEEDED), Some(CLIENT_GONE))
            }
            RequestEnd::ClientClosed if response.status == 0 => (None, Some(CLIENT_GONE)),
            // This is not a failure, because watches and event streams normally end with the client disconnecting.
            RequestEnd::ClientClosed => (None, None),
        };
        Self {
            http_status: response.status,
            grpc_status,
            reason,
        }
    }

    /// Returns the status used for metrics, or 0 if the client received no usable response.
    #[must_use]
    pub fn status(self) -> u16 {
        match (self.http_status, self.grpc_status) {
            (0 | 200, Some(status)) => status.http_status(),
            _ if self.reason == Some(RESPONSE_TRUNCATED) => 0,
            (status, _) => status,
        }
    }

    /// Returns `true` if the application responded and the status is not a server error.
    #[must_use]
    pub fn is_success(self) -> bool {
        self.reason.is_none() && (1..500).contains(&self.status())
    }
}

#[cfg(test)]
mod tests {
    use super::RequestEnd::{ClientClosed, Refused, Responded, Truncated};
    use super::*;

    #[test]
    fn outcome_reflects_response_seen_by_client() {
        let grpc = |millis| {
            Some(GrpcCall {
                timeout: Some(Duration::from_secs(5)),
                took: Duration::from_millis(millis),
            })
        };
        let denied = Refused {
            status: 403,
            grpc_status: None,
            reason: Some("intention.deny"),
        };
        for (end, status, code, call, expected) in [
            (Responded, 404, None, None, (404, "", true)),
            (ClientClosed, 200, None, None, (200, "", true)),
            (ClientClosed, 500, None, None, (500, "", false)),
            (ClientClosed, 0, None, None, (0, "", false)),
            (Truncated, 200, None, None, (0, "", false)),
            (Responded, 200, Some(0), grpc(1), (200, "OK", true)),
            (Responded, 200, Some(5), grpc(1), (404, "NOT_FOUND", true)),
            (Responded, 200, Some(13), grpc(1), (500, "INTERNAL", false)),
            (Responded, 200, None, grpc(1), (500, "UNKNOWN", false)),
            (Responded, 504, None, grpc(1), (504, "UNAVAILABLE", false)),
            (Truncated, 200, None, grpc(1), (503, "UNAVAILABLE", false)),
            (ClientClosed, 200, None, grpc(4_000), (200, "", true)),
            (
                ClientClosed,
                200,
                None,
                grpc(4_990),
                (504, "DEADLINE_EXCEEDED", false),
            ),
            (denied, 0, None, grpc(1), (403, "PERMISSION_DENIED", false)),
        ] {
            let response = ResponseSummary {
                status,
                grpc_status: code.map(GrpcStatus::new),
                ..ResponseSummary::default()
            };
            let outcome = ClientOutcome::new(end, response, call);
            let name = outcome.grpc_status.map_or("", GrpcStatus::name);
            assert_eq!(
                (outcome.status(), name, outcome.is_success()),
                expected,
                "{end:?} {response:?}"
            );
        }
    }
}

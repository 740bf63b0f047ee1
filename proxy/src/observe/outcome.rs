//! The outcome of a request, as its client has experienced it.
//!
//! Owns: whether a request has failed. Metrics, logs, spans and outlier detection take that from here, and canaries, alerts
//! and `weft explain` from them.
//! Never: decides about a retry, which happens before the client sees anything.

use std::time::Duration;

use crate::http::grpc::{GrpcStatus, refusal_code};

/// Reason id: the response had begun, and was broken off.
pub const ANSWER_CUT: &str = "proxy.answer_cut";
/// Reason id: the client gave up before it had what it waited for.
pub const CLIENT_GONE: &str = "proxy.client_gone";
/// A client's deadline starts before its request arrives here.
const DEADLINE_LEAD: Duration = Duration::from_millis(50);

/// The final response to a request, as far as it has arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResponseSummary {
    /// 0: there was none.
    pub status: u16,
    pub grpc_status: Option<GrpcStatus>,
    /// Sizes of the request's and the response's body.
    pub bytes: (u64, u64),
    /// Whether a timeout has broken it off.
    pub is_late: bool,
    /// Whether the upstream has broken it off.
    pub is_lost: bool,
}

/// How the proxy's work on a request has ended.
#[derive(Clone, Copy, Debug)]
pub enum RequestEnd {
    /// The upstream has sent a response.
    Answered,
    /// The proxy responds itself. `reason`: `None` if that is no failure, as with a redirect.
    Refused {
        status: u16,
        grpc_status: Option<u8>,
        reason: Option<&'static str>,
    },
    Cut,
    ClientClosed,
}

/// What the outcome of a gRPC call also depends on.
#[derive(Clone, Copy, Debug)]
pub struct GrpcCall {
    pub timeout: Option<Duration>,
    pub took: Duration,
}

impl GrpcCall {
    /// At its deadline a client resets the stream, just as when it cancels. Clients round their timeouts up.
    fn is_past_deadline(self) -> bool {
        self.timeout
            .is_some_and(|timeout| self.took + timeout / 50 + DEADLINE_LEAD >= timeout)
    }
}

/// The outcome of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientOutcome {
    /// 0: no response has begun.
    pub http_status: u16,
    /// `None`: it is no gRPC call, or its client has cancelled it.
    pub grpc_status: Option<GrpcStatus>,
    /// Why the client did not get the application's response.
    pub reason: Option<&'static str>,
}

impl ClientOutcome {
    /// `grpc`: `None` for other requests.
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
            // Without a status, a client derives an error from that of HTTP.
            RequestEnd::Answered => (
                response
                    .grpc_status
                    .or_else(|| for_grpc(GrpcStatus::of_http(response.status))),
                None,
            ),
            RequestEnd::Cut if response.is_late => {
                (for_grpc(GrpcStatus::DEADLINE_EXCEEDED), Some(ANSWER_CUT))
            }
            RequestEnd::Cut => (for_grpc(GrpcStatus::UNAVAILABLE), Some(ANSWER_CUT)),
            RequestEnd::ClientClosed if response.grpc_status.is_some() => {
                (response.grpc_status, None)
            }
            RequestEnd::ClientClosed if grpc.is_some_and(GrpcCall::is_past_deadline) => {
                (Some(GrpcStatus::DEADLINE_EXCEEDED), Some(CLIENT_GONE))
            }
            RequestEnd::ClientClosed if response.status == 0 => (None, Some(CLIENT_GONE)),
            // Every watch and every stream of events ends like this.
            RequestEnd::ClientClosed => (None, None),
        };
        Self {
            http_status: response.status,
            grpc_status,
            reason,
        }
    }

    /// The status by which the request is counted; 0: the client has no usable response.
    #[must_use]
    pub fn status(self) -> u16 {
        match (self.http_status, self.grpc_status) {
            (0 | 200, Some(status)) => status.http_status(),
            _ if self.reason == Some(ANSWER_CUT) => 0,
            (status, _) => status,
        }
    }

    /// Whether the application has answered, and not with an error of its own.
    #[must_use]
    pub fn is_success(self) -> bool {
        self.reason.is_none() && (1..500).contains(&self.status())
    }
}

#[cfg(test)]
mod tests {
    use super::RequestEnd::{Answered, ClientClosed, Cut, Refused};
    use super::*;

    #[test]
    fn a_request_is_counted_as_its_client_has_experienced_it() {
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
            (Answered, 404, None, None, (404, "", true)),
            (ClientClosed, 200, None, None, (200, "", true)),
            (ClientClosed, 500, None, None, (500, "", false)),
            (ClientClosed, 0, None, None, (0, "", false)),
            (Cut, 200, None, None, (0, "", false)),
            (Answered, 200, Some(0), grpc(1), (200, "OK", true)),
            (Answered, 200, Some(5), grpc(1), (404, "NOT_FOUND", true)),
            (Answered, 200, Some(13), grpc(1), (500, "INTERNAL", false)),
            (Answered, 200, None, grpc(1), (500, "UNKNOWN", false)),
            (Answered, 504, None, grpc(1), (504, "UNAVAILABLE", false)),
            (Cut, 200, None, grpc(1), (503, "UNAVAILABLE", false)),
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

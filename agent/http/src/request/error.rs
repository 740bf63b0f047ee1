//! Defines [`ApiError`] and maps other errors to HTTP status codes, messages and reason ids.
//!
//! Messages and status codes follow Consul's responses, because clients and tools match on them. Errors are logged and
//! counted by [`crate::router`].

use std::borrow::Cow;

use http::header::{ALLOW, HeaderName, HeaderValue, RETRY_AFTER};
use http::{Method, StatusCode};
use weft_cluster::{
    OperatorError, PeeringError, ReadError, RelayError, UserEventError, WriteError,
};
use weft_config::definition::DefinitionError;
use weft_local::events::EventFilterError;
use weft_local::{LocalError, LocalErrorKind};
use weft_login::LoginError;
use weft_proto::json::DecodeError;
use weft_proto::v1;

use super::error_excerpt::shortened;
use super::reply::ApiReply;

/// An error response, with a human-readable message and a stable, machine-readable reason id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) text: Cow<'static, str>,
    pub(crate) reason: Cow<'static, str>,
    /// Optional extra response header. Boxed to keep this type small, because few errors set a header and every handler
    /// returns this type.
    header: Option<Box<(HeaderName, HeaderValue)>>,
}

/// Response header with the reason id of an error.
pub(crate) const WEFT_REASON: HeaderName = HeaderName::from_static("x-weft-reason");
/// Response header with the catalog index at which a decision was made.
pub(crate) const WEFT_INDEX: HeaderName = HeaderName::from_static("x-weft-index");

impl ApiError {
    pub(crate) fn new(
        status: StatusCode,
        reason: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        Self {
            status,
            text: shortened(text.into()),
            reason: reason.into(),
            header: None,
        }
    }

    /// Creates an error for an invalid request. The status is 400 unless Consul uses a different status for this reason
    /// id ([`invalid_request_status`]).
    pub(crate) fn bad_request(
        reason: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        let reason = reason.into();
        Self::new(invalid_request_status(&reason), reason, text)
    }

    /// Returns the error for a parameter that would narrow a write, but that the write does not support.
    pub(crate) fn unsupported_on_write(parameter: &str) -> Self {
        let text = format!(
            "?{parameter} cannot be used with this write, so nothing was changed: remove the parameter"
        );
        Self::bad_request("http.query.unsupported", text)
    }

    pub(crate) fn not_found(reason: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason, text)
    }

    pub(crate) fn internal(reason: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, reason, text)
    }

    /// Creates a 429 error with a `Retry-After` header, for a request that exceeds a limit.
    pub(crate) fn too_many(reason: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        let mut failure = Self::new(StatusCode::TOO_MANY_REQUESTS, reason, text);
        failure.header = Some(Box::new((RETRY_AFTER, HeaderValue::from_static("1"))));
        failure
    }

    /// Replaces the reason id.
    pub(crate) fn with_reason(mut self, reason: impl Into<Cow<'static, str>>) -> Self {
        self.reason = reason.into();
        self
    }

    /// Appends a hint to the error message.
    pub(crate) fn with_hint(mut self, hint: &str) -> Self {
        self.text = format!("{}: {hint}", self.text).into();
        self
    }

    /// Appends the rejected part of the request to the error message.
    pub(crate) fn with_subject(mut self, subject: &str) -> Self {
        let subject = weft_base::excerpt(subject);
        self.text = format!("{} (in {subject})", self.text.trim_end()).into();
        self
    }

    /// Changes status 400 to 500, for endpoints where Consul reports invalid requests as internal errors.
    pub(crate) fn into_internal(mut self) -> Self {
        if self.status == StatusCode::BAD_REQUEST {
            self.status = StatusCode::INTERNAL_SERVER_ERROR;
        }
        self
    }

    /// Creates a 405 error that lists the allowed methods.
    pub(crate) fn method(method: &Method, allowed: &str) -> Self {
        let text = format!("method {method} not allowed");
        let mut failure = Self::new(StatusCode::METHOD_NOT_ALLOWED, "http.method", text);
        failure.header = HeaderValue::from_str(allowed)
            .ok()
            .map(|value| Box::new((ALLOW, value)));
        failure
    }

    /// Creates a 413 error for a body larger than `max` bytes. `setting` is the name of the setting that defines the
    /// limit.
    pub(crate) fn too_large(size: u64, max: u64, setting: &str) -> Self {
        let text = format!(
            "Request body({size} bytes) too large, max size: {max} bytes. See {setting} in the agent's configuration."
        );
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "http.body.too_large", text)
    }

    /// Converts the error to a response. As in Consul, the body is the message without a trailing newline.
    pub(crate) fn into_reply(self) -> ApiReply {
        let reason =
            HeaderValue::from_str(&self.reason).unwrap_or(HeaderValue::from_static("http.failed"));
        let body = match self.text {
            Cow::Borrowed(text) => bytes::Bytes::from_static(text.as_bytes()),
            Cow::Owned(text) => text.into(),
        };
        let mut reply = ApiReply::text(body)
            .status(self.status)
            .with(WEFT_REASON, reason);
        if let Some((name, value)) = self.header.map(|header| *header) {
            reply.headers.insert(name, value);
        }
        reply
    }
}

/// Returns the status code for an invalid request with this reason id. Clients distinguish errors by status, so the
/// codes match Consul, which returns 500 for errors that only its servers or libraries detect.
fn invalid_request_status(reason: &str) -> StatusCode {
    match reason {
        "catalog.check.node"
        | "catalog.check.unnamed"
        | "catalog.node.id"
        | "catalog.node.missing"
        | "catalog.service.missing"
        | "catalog.service.unnamed"
        | "coordinate.incompatible"
        | "event.filter"
        | "event.tag_alone"
        | "http.filter"
        | "http.query.broken"
        | "intention.source_type"
        | "kv.number"
        | "peering.invalid" => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        let (status, reason) = match &error {
            WriteError::NoLeader => (StatusCode::INTERNAL_SERVER_ERROR, "raft.no_leader"),
            WriteError::Unknown(_) => (StatusCode::INTERNAL_SERVER_ERROR, "raft.outcome_unknown"),
            WriteError::DiskFull(_) => (StatusCode::INTERNAL_SERVER_ERROR, "raft.disk_full"),
            WriteError::Overloaded(_) => {
                return Self::too_many("raft.overloaded", error.to_string());
            }
            WriteError::TooLarge(_) => (StatusCode::PAYLOAD_TOO_LARGE, "raft.proposal_too_large"),
            WriteError::Denied(_) => (StatusCode::FORBIDDEN, "acl.denied"),
            WriteError::Stopped(_) => (StatusCode::INTERNAL_SERVER_ERROR, "raft.stopped"),
            WriteError::Unreachable(_) => (StatusCode::INTERNAL_SERVER_ERROR, "rpc.unreachable"),
        };
        Self::new(status, reason, error.to_string())
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        let reason = match &error {
            ReadError::NoLeader => "raft.no_leader",
            ReadError::Timeout(_) => "raft.read_timeout",
            ReadError::Stopped(_) => "raft.stopped",
            ReadError::Unreachable(_) => "rpc.unreachable",
        };
        Self::internal(reason, error.to_string())
    }
}

impl From<RelayError> for ApiError {
    fn from(error: RelayError) -> Self {
        let text = error.to_string();
        match error {
            RelayError::NoServers => Self::internal("rpc.no_servers", text),
            RelayError::NotSent(_) => Self::internal("rpc.unreachable", text),
            RelayError::Unknown(_) => Self::internal("rpc.outcome_unknown", text),
            RelayError::Unanswered(_) => Self::internal("rpc.unanswered", text),
            RelayError::TooMany(_) => Self::too_many("rpc.too_many_calls", text),
            RelayError::Body => Self::bad_request("http.body", text),
        }
    }
}

impl From<OperatorError> for ApiError {
    fn from(error: OperatorError) -> Self {
        let (status, reason) = match &error {
            OperatorError::NoLeader => (StatusCode::INTERNAL_SERVER_ERROR, "raft.no_leader"),
            OperatorError::Invalid(_) => (StatusCode::BAD_REQUEST, "operator.invalid"),
            OperatorError::BadSnapshot(_) => (StatusCode::INTERNAL_SERVER_ERROR, "snapshot.bad"),
            OperatorError::Unknown(_) => {
                (StatusCode::INTERNAL_SERVER_ERROR, "raft.outcome_unknown")
            }
            OperatorError::Failed(_) => (StatusCode::INTERNAL_SERVER_ERROR, "operator.failed"),
        };
        Self::new(status, reason, error.to_string())
    }
}

impl From<PeeringError> for ApiError {
    fn from(error: PeeringError) -> Self {
        let text = error.to_string();
        match error {
            PeeringError::Invalid(_) => Self::bad_request("peering.invalid", text),
            PeeringError::NoLeader => Self::internal("raft.no_leader", text),
            PeeringError::Unreachable(_) => Self::internal("peering.unreachable", text),
            PeeringError::Failed(_) => Self::internal("peering.failed", text),
        }
    }
}

impl From<UserEventError> for ApiError {
    fn from(error: UserEventError) -> Self {
        let text = error.to_string();
        match error {
            // Return 500 like Consul, where the gossip layer rather than the HTTP server rejects an oversized event.
            UserEventError::TooLarge(_) => Self::internal("gossip.event_too_large", text),
            UserEventError::Waiting(_) => Self::too_many("gossip.events_waiting", text),
            UserEventError::Stopped(_) => Self::internal("gossip.stopped", text),
        }
    }
}

impl From<EventFilterError> for ApiError {
    fn from(error: EventFilterError) -> Self {
        let reason = match error {
            EventFilterError::TagAlone => "event.tag_alone",
            EventFilterError::Pattern { .. } => "event.filter",
        };
        Self::bad_request(reason, error.to_string())
    }
}

impl From<DecodeError> for ApiError {
    fn from(error: DecodeError) -> Self {
        Self::bad_request(
            "http.body.decode",
            format!("Request decode failed: {error}"),
        )
    }
}

impl From<DefinitionError> for ApiError {
    fn from(error: DefinitionError) -> Self {
        Self::bad_request(error.reason(), error.to_string())
    }
}

impl From<LoginError> for ApiError {
    fn from(error: LoginError) -> Self {
        let status = match &error {
            LoginError::Denied { .. } => StatusCode::FORBIDDEN,
            LoginError::Invalid { .. } => StatusCode::BAD_REQUEST,
            LoginError::Provider { .. } => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.reason(), error.to_string())
    }
}

impl From<LocalError> for ApiError {
    fn from(error: LocalError) -> Self {
        let status = match error.kind() {
            LocalErrorKind::Invalid => StatusCode::BAD_REQUEST,
            LocalErrorKind::NotFound => StatusCode::NOT_FOUND,
            LocalErrorKind::Conflict => StatusCode::CONFLICT,
            LocalErrorKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.reason(), error.to_string())
    }
}

/// Returns `true` if the state machine rejected an ACL change because of a missing permission. `RefusalKind` has no
/// variant for this case.
fn is_acl_denial(reason: &str) -> bool {
    reason == "acl.bootstrap.done" || reason.starts_with("acl.denied")
}

impl From<v1::Refusal> for ApiError {
    fn from(refusal: v1::Refusal) -> Self {
        let status = match refusal.kind() {
            _ if is_acl_denial(&refusal.reason) => StatusCode::FORBIDDEN,
            v1::RefusalKind::Invalid => invalid_request_status(&refusal.reason),
            v1::RefusalKind::NotFound => StatusCode::NOT_FOUND,
            v1::RefusalKind::Conflict => StatusCode::CONFLICT,
            v1::RefusalKind::Unspecified | v1::RefusalKind::Internal => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        Self::new(status, refusal.reason, refusal.message)
    }
}

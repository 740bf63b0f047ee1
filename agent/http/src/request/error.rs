//! Error responses: the one place where HTTP statuses are chosen.
//!
//! Owns: [`ApiError`] with its text, status and reason id, and the conversion of other errors into it.
//! Never: logs or counts; [`crate::router`] does.
//! Source: Consul's responses. Clients and tools match its error texts and statuses.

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

/// An error response: a text for the user, and a stable reason id for programs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) text: Cow<'static, str>,
    pub(crate) reason: Cow<'static, str>,
    /// Boxed: few failures have one, and every handler carries the type.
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

    /// An invalid request: 400, or the status that Consul returns ([`invalid_request_status`]).
    pub(crate) fn bad_request(
        reason: impl Into<Cow<'static, str>>,
        text: impl Into<Cow<'static, str>>,
    ) -> Self {
        let reason = reason.into();
        Self::new(invalid_request_status(&reason), reason, text)
    }

    pub(crate) fn not_found(reason: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::NOT_FOUND, reason, text)
    }

    pub(crate) fn internal(reason: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, reason, text)
    }

    /// 429 with `Retry-After`, when a limit is reached.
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

    /// Adds a sentence to the text.
    pub(crate) fn with_hint(mut self, hint: &str) -> Self {
        self.text = format!("{}: {hint}", self.text).into();
        self
    }

    /// Names the part of the request that was refused.
    pub(crate) fn with_subject(mut self, subject: &str) -> Self {
        let subject = weft_base::excerpt(subject);
        self.text = format!("{} (in {subject})", self.text.trim_end()).into();
        self
    }

    /// Replaces 400 by 500, for endpoints where Consul reports invalid requests as its own failures.
    pub(crate) fn into_internal(mut self) -> Self {
        if self.status == StatusCode::BAD_REQUEST {
            self.status = StatusCode::INTERNAL_SERVER_ERROR;
        }
        self
    }

    /// 405 with the allowed methods.
    pub(crate) fn method(method: &Method, allowed: &str) -> Self {
        let text = format!("method {method} not allowed");
        let mut failure = Self::new(StatusCode::METHOD_NOT_ALLOWED, "http.method", text);
        failure.header = HeaderValue::from_str(allowed)
            .ok()
            .map(|value| Box::new((ALLOW, value)));
        failure
    }

    /// 413 for a body of more than `max` bytes. `knob` is the setting that limits it.
    pub(crate) fn too_large(size: u64, max: u64, knob: &str) -> Self {
        let text = format!(
            "Request body({size} bytes) too large, max size: {max} bytes. See {knob} in the agent's configuration."
        );
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "http.body.too_large", text)
    }

    /// Converts to a response. The body is the text without a newline, as in Consul.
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

/// Status of an invalid request, by reason id. Clients distinguish errors by status, so it equals Consul's: 500 for
/// errors that only Consul's servers or libraries detect.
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
            // As in Consul, where the gossip pool refuses it and not the HTTP server.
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
            LocalErrorKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, error.reason(), error.to_string())
    }
}

/// Whether the state refused a change of the ACL tables for lack of a permission. Refusals have no kind for that.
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

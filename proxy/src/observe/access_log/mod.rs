//! Access logs: one line per request and connection, for services that enable them.
//!
//! Owns: which requests and connections are logged, the line format (`format`, `logged_value`, `repeated_text`), and the
//! queue of lines (`line_queue`).
//! Never: writes to a file. The agent does, because the proxy process may lack the permission.
//! Source: Consul docs, "Proxy defaults", `AccessLogs`; Envoy docs, "Access logging".

pub mod format;
pub mod line_queue;
pub mod logged_value;
mod repeated_text;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use rand::{Rng, RngExt as _};
use weft_proto::ids::UnixMillis;

use self::format::AccessLogFormat;
use self::line_queue::{LineDestination, LineQueue};
use self::logged_value::LoggedAddress;
use crate::control;
use crate::http::grpc::GrpcStatus;
use crate::observe::access_log::line_queue::destination;
use crate::observe::telemetry::ServicePair;

/// The [`AccessLogPlan::share`] that logs everything.
pub const ALL: u32 = 10_000;

/// Access log settings of a service's proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessLogPlan {
    pub sink: LineDestination,
    pub form: LogFormatPlan,
    /// Share of successful requests and connections that are logged, in parts of [`ALL`]. Failures are always logged.
    pub share: u32,
}

/// Line format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LogFormatPlan {
    /// A JSON object with Consul's fields, and some of weft's.
    #[default]
    Usual,
    /// A JSON object with Envoy's command operators in its texts, such as `%RESPONSE_CODE%`.
    Json(String),
    /// A text with the same operators.
    Text(String),
}

/// The access log of a service, ready for use.
#[derive(Debug)]
pub struct AccessLog {
    sink: LineDestination,
    form: AccessLogFormat,
    share: u32,
    outbox: Arc<LineQueue>,
}

/// A finished request or connection, as logs and traces describe it.
#[derive(Clone, Copy)]
pub struct AccessRecord<'a> {
    /// Source and destination.
    pub pair: &'a ServicePair,
    pub began: UnixMillis,
    /// Time from the beginning to the last byte.
    pub took: Duration,
    /// For example `HTTP/1.1`; empty if unknown.
    pub protocol: &'static str,
    /// HTTP status; 0: there was no response.
    pub status: u16,
    /// Status by which the request is counted, see [`ClientOutcome::status`](super::outcome::ClientOutcome::status).
    pub counted_status: u16,
    pub grpc_status: Option<GrpcStatus>,
    /// Stable reason id; empty: success.
    pub reason: &'a str,
    /// Details of the reason.
    pub detail: &'a str,
    /// Bytes from the downstream, and bytes sent to it.
    pub bytes: (u64, u64),
    /// Time until the response began.
    pub waited: Option<Duration>,
    /// Address of the endpoint that was tried last.
    pub upstream: Option<&'a dyn LoggedAddress>,
    /// Local address of the downstream connection.
    pub local: Option<&'a dyn LoggedAddress>,
    /// Remote address of the downstream connection.
    pub remote: Option<&'a dyn LoggedAddress>,
    /// Number of endpoints tried.
    pub tries: u32,
    /// Request id that this proxy generated because the request had none.
    pub request_id: &'a str,
}

/// The parts of a request that a line can contain. They may have any bytes.
#[derive(Clone, Copy)]
pub struct LoggedRequest<'a> {
    pub method: &'a [u8],
    /// Path and query.
    pub target: &'a [u8],
    /// Returns the values of the header with this name in lower case, separated by commas.
    pub header: &'a dyn Fn(&str) -> Option<Cow<'a, [u8]>>,
}

impl<'a> AccessRecord<'a> {
    /// A record without optional values.
    #[must_use]
    pub fn new(pair: &'a ServicePair, began: UnixMillis, took: Duration) -> Self {
        Self {
            pair,
            began,
            took,
            protocol: "",
            status: 0,
            counted_status: 0,
            grpc_status: None,
            reason: "",
            detail: "",
            bytes: (0, 0),
            waited: None,
            upstream: None,
            local: None,
            remote: None,
            tries: 1,
            request_id: "",
        }
    }
}

impl AccessLog {
    /// An access log by `plan` that sends its lines to `outbox`.
    #[must_use]
    pub fn new(plan: &AccessLogPlan, outbox: Arc<LineQueue>) -> Self {
        Self {
            sink: plan.sink.clone(),
            form: AccessLogFormat::new(&plan.form).0,
            share: plan.share,
            outbox,
        }
    }

    /// Whether to log a request or connection. `is_well`: nothing failed.
    #[must_use]
    pub fn wants(&self, is_well: bool, rng: &mut impl Rng) -> bool {
        !is_well || self.share >= ALL || rng.random_range(0..ALL) < self.share
    }

    /// Writes a line. `request`: `None` for connections and for requests that could not be parsed.
    pub fn write(&self, record: &AccessRecord<'_>, request: Option<&LoggedRequest<'_>>) {
        let write = |line: &mut Vec<u8>| self.form.write(record, request, line);
        self.outbox.push(&self.sink, write);
    }
}

impl From<&AccessLogPlan> for control::AccessLogMessage {
    fn from(plan: &AccessLogPlan) -> Self {
        let (json, text) = match &plan.form {
            LogFormatPlan::Usual => (None, None),
            LogFormatPlan::Json(form) => (Some(form.clone()), None),
            LogFormatPlan::Text(form) => (None, Some(form.clone())),
        };
        Self {
            sink: Some(control::DestinationMessage::from(&plan.sink)),
            json,
            text,
            share: plan.share,
        }
    }
}

impl From<control::AccessLogMessage> for AccessLogPlan {
    fn from(message: control::AccessLogMessage) -> Self {
        Self {
            sink: destination(message.sink),
            form: match (message.json, message.text) {
                (Some(form), _) => LogFormatPlan::Json(form),
                (_, Some(form)) => LogFormatPlan::Text(form),
                (None, None) => LogFormatPlan::Usual,
            },
            share: message.share,
        }
    }
}

//! Serializes the span of a request as a line of OTLP JSON.
//!
//! The query string is never included, because it may contain secrets. Names, attributes and statuses follow the
//! OpenTelemetry semantic conventions 1.44 for HTTP and gRPC spans.

use std::io::Write as _;
use std::time::Duration;

use weft_catalog::request_conditions::RequestAttributes;

use super::access_log::AccessRecord;
use super::trace::{RequestTracer, SpanKind, TraceContext};
use crate::http::grpc::{self, GrpcStatus};

/// HTTP methods that may appear in span names. Other methods are reported as `_OTHER`, because clients can send
/// arbitrary method names.
const METHODS: [&str; 10] = [
    "GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "CONNECT", "TRACE", "QUERY",
];

/// A finished span.
pub struct RequestSpan<'a, 'r> {
    pub context: TraceContext,
    pub kind: SpanKind,
    /// Start time. `began` and `ended` are durations since the Unix epoch.
    pub began: Duration,
    pub ended: Duration,
    /// Path pattern of the matched route, such as `/orders*`. Empty if no route matched on the path.
    pub route: &'a str,
    pub scheme: &'a str,
    pub record: &'a AccessRecord<'a>,
    pub request: &'a RequestAttributes<'r>,
}

impl RequestSpan<'_, '_> {
    /// Queues the span for export by `tracer`, if it is sampled.
    pub fn export(&self, tracer: &RequestTracer) {
        if self.context.is_sampled() {
            tracer.export(|line| self.write(line));
        }
    }

    // Write errors are ignored below, because writing to a `Vec` cannot fail.
    fn write(&self, line: &mut Vec<u8>) {
        let context = self.context;
        let record = self.record;
        let _ = write!(
            line,
            r#"{{"traceId":"{:032x}","spanId":"{:016x}","kind":{},"#,
            context.trace, context.span, self.kind as u8
        );
        if context.parent != 0 {
            let _ = write!(line, r#""parentSpanId":"{:016x}","#, context.parent);
        }
        let _ = write!(
            line,
            r#""startTimeUnixNano":"{}","endTimeUnixNano":"{}","attributes":["#,
            self.began.as_nanos(),
            self.ended.as_nanos()
        );
        let mut attributes = SpanAttributes(line);
        let mut name = self.put_http(&mut attributes);
        if (self.request.field)("content-type")
            .into_iter()
            .any(grpc::has_trailers)
        {
            self.request
                .path
                .trim_start_matches('/')
                .clone_into(&mut name);
            attributes.text("rpc.system.name", "grpc");
            attributes.text("rpc.method", &name);
            attributes.text(
                "rpc.response.status_code",
                record.grpc_status.unwrap_or(GrpcStatus::CANCELLED).name(),
            );
        }
        let error = self.error_type();
        attributes.text("error.type", error.as_deref().unwrap_or_default());
        line.pop();
        line.extend_from_slice(br#"],"name":"#);
        let _ = serde_json::to_writer(&mut *line, &name);
        line.extend_from_slice(br#","status":{"#);
        if error.is_some() {
            line.extend_from_slice(br#""code":2,"message":"#);
            let _ = serde_json::to_writer(&mut *line, record.detail);
        }
        line.extend_from_slice(b"}}\n");
    }

    /// Writes the HTTP attributes and returns the span name.
    fn put_http(&self, attributes: &mut SpanAttributes<'_>) -> String {
        let record = self.record;
        let request = self.request;
        let is_known = METHODS.contains(&request.method);
        attributes.text(
            "http.request.method",
            if is_known { request.method } else { "_OTHER" },
        );
        if !is_known {
            attributes.text("http.request.method_original", request.method);
        }
        attributes.text("url.scheme", self.scheme);
        attributes.text("url.path", request.path);
        attributes.text("weft.source", &record.pair.source);
        attributes.text("weft.destination", &record.pair.destination);
        attributes.number("http.request.body.size", record.bytes.0);
        attributes.number("http.response.body.size", record.bytes.1);
        if record.status != 0 {
            attributes.number("http.response.status_code", record.status.into());
        }
        let host =
            String::from_utf8_lossy((request.field)("host").first().copied().unwrap_or_default());
        attributes.address(
            ["server.address", "server.port"],
            &host,
            if self.scheme == "https" { 443 } else { 80 },
        );
        let (keys, peer) = match self.kind {
            SpanKind::Server => {
                attributes.text("http.route", self.route);
                (["client.address", "client.port"], record.remote)
            }
            SpanKind::Client => {
                attributes.text("url.template", self.route);
                attributes.text(
                    "url.full",
                    &[self.scheme, "://", &host, request.path].concat(),
                );
                if record.tries > 1 {
                    attributes.number("http.request.resend_count", (record.tries - 1).into());
                }
                (
                    ["network.peer.address", "network.peer.port"],
                    record.upstream,
                )
            }
        };
        if let Some(peer) = peer {
            attributes.address(keys, &peer.to_string(), 0);
        }
        let method = if is_known { request.method } else { "HTTP" };
        match self.route {
            "" => method.to_owned(),
            route => [method, " ", route].concat(),
        }
    }

    /// Returns the `error.type` attribute, or `None` if the span succeeded. A 4xx status is an error only for client
    /// spans.
    fn error_type(&self) -> Option<String> {
        let record = self.record;
        let first_error = if self.kind == SpanKind::Client {
            400
        } else {
            500
        };
        (!(1..first_error).contains(&record.counted_status)).then(|| {
            match (record.reason, record.grpc_status) {
                ("", Some(status)) => status.name().to_owned(),
                ("", None) => record.status.to_string(),
                (reason, _) => reason.to_owned(),
            }
        })
    }
}

/// Writer for span attributes. Appends a trailing comma after each attribute.
struct SpanAttributes<'a>(&'a mut Vec<u8>);

impl SpanAttributes<'_> {
    /// Writes a string attribute. Empty strings are omitted.
    fn text(&mut self, key: &str, text: &str) {
        if !text.is_empty() {
            self.put(key, "stringValue", text);
        }
    }

    fn number(&mut self, key: &str, number: u64) {
        self.put(key, "intValue", itoa::Buffer::new().format(number));
    }

    /// Writes the host and port of `address` as two separate attributes. Port 0 is omitted.
    fn address(&mut self, keys: [&str; 2], address: &str, default_port: u16) {
        let parts = address
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) = parts.unwrap_or((address, default_port));
        self.text(keys[0], host.trim_matches(['[', ']']));
        if port != 0 && !host.is_empty() {
            self.number(keys[1], port.into());
        }
    }

    fn put(&mut self, key: &str, kind: &str, value: &str) {
        for part in [r#"{"key":""#, key, r#"","value":{""#, kind, r#"":"#] {
            self.0.extend_from_slice(part.as_bytes());
        }
        let _ = serde_json::to_writer(&mut *self.0, value);
        self.0.extend_from_slice(b"}},");
    }
}

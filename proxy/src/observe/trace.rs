//! Distributed tracing: propagates trace context between services and creates spans.
//!
//! Decides whether a trace is sampled, and writes the trace headers (W3C Trace Context and B3) of forwarded requests.
//! Performs no I/O: spans leave through the same queue as access logs.

mod headers;

use std::sync::Arc;

use rand::{Rng, RngExt as _};
use weft_catalog::request_conditions::RequestAttributes;

use self::headers::{
    B3, B3_SAMPLED, B3_SPAN_ID, B3_TRACE_ID, RANDOM_FLAG, ReceivedHeaders, SAMPLED_FLAG,
    SHORT_ID_DIGITS, SamplingDecision, TRACEPARENT,
};
use crate::control;
use crate::observe::access_log::ALL;
use crate::observe::access_log::line_queue::{LineDestination, LineQueue};

pub use self::headers::{B3_PARENT_SPAN_ID, TRACESTATE};

pub use crate::control::generated::{SpanEncoding, SpanExport};

/// Tracing settings of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracePlan {
    /// URL of a trace collector, `http://host:port/v1/traces`.
    pub endpoint: String,
    /// Fraction of requests to sample if their headers contain no sampling decision, where [`ALL`] is 100 %.
    pub share: u32,
    pub export: Arc<SpanExport>,
}

/// Kind of a span. The discriminants match the OTLP enum values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    Server = 2,
    Client = 3,
}

/// Creates the spans of a service.
#[derive(Debug)]
pub struct RequestTracer {
    sink: LineDestination,
    share: u32,
    /// Set for Zipkin, because applications that were written for Zipkin copy only the `X-B3-` headers.
    always_sends_b3: bool,
    outbox: Arc<LineQueue>,
}

/// Trace context of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub(super) trace: u128,
    /// ID of the parent span, or 0 for a root span.
    pub(super) parent: u64,
    pub(super) span: u64,
    /// Whether the parent span was taken from a `traceparent` header.
    continues_traceparent: bool,
    sampling: SamplingDecision,
    /// The random flag of the received `traceparent`. New traces do not set the flag, because many releases of
    /// OpenTelemetry for Go discard a header with the flags `03`.
    has_random_id: bool,
    /// True if the request's B3 headers used a 64-bit trace ID. Forwarded B3 headers then also contain only the lower
    /// 64 bits.
    has_short_b3_id: bool,
    formats: HeaderFormats,
}

/// The header formats in which a context is forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HeaderFormats {
    traceparent: bool,
    b3_single: bool,
    /// The B3 multi-header format (`X-B3-TraceId` and related headers).
    b3_multi: bool,
}

impl RequestTracer {
    /// Creates a tracer for `service` that sends its spans to `outbox`.
    #[must_use]
    pub fn new(plan: &TracePlan, service: &str, outbox: Arc<LineQueue>) -> Self {
        Self {
            sink: LineDestination::Traces {
                endpoint: plan.endpoint.clone(),
                service: service.to_owned(),
                export: plan.export.clone(),
            },
            share: plan.share,
            always_sends_b3: plan.export.encoding() == SpanEncoding::Zipkin,
            outbox,
        }
    }

    /// Queues a span for export. `write` serializes the span.
    pub(super) fn export(&self, write: impl FnOnce(&mut Vec<u8>)) {
        self.outbox.push(&self.sink, write);
    }

    /// Starts a span for a request, either as a child of the received span or as the root of a new trace.
    pub fn begin(&self, request: &RequestAttributes<'_>, rng: &mut impl Rng) -> TraceContext {
        let headers = ReceivedHeaders::parse(request);
        let received = headers.preferred();
        let trace = received
            .parent
            .map_or_else(|| rng.random_range(1..=u128::MAX), |parent| parent.trace);
        TraceContext {
            trace,
            parent: received.parent.map_or(0, |parent| parent.span),
            span: rng.random_range(1..=u64::MAX),
            continues_traceparent: headers
                .traceparent
                .is_some_and(|context| context.parent.is_some()),
            sampling: received
                .sampling
                .unwrap_or_else(|| (rng.random_range(0..ALL) < self.share).into()),
            has_random_id: received.has_random_id,
            has_short_b3_id: headers.has_short_id_of(trace),
            // Update every format that was received, because a stale header would give the application the wrong parent
            // span.
            formats: HeaderFormats {
                traceparent: headers.traceparent.is_some() || received.parent.is_none(),
                b3_single: headers.b3_single.is_some(),
                b3_multi: headers.b3_multi.is_some() || self.always_sends_b3,
            },
        }
    }
}

impl TraceContext {
    /// Returns the context for a new child span.
    #[must_use]
    pub fn child(self, rng: &mut impl Rng) -> Self {
        Self {
            parent: self.span,
            span: rng.random_range(1..=u64::MAX),
            ..self
        }
    }

    /// Returns the trace headers to send upstream: every format present in the request, `traceparent` for a new trace,
    /// and the `X-B3-` headers if spans are exported to Zipkin.
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let trace = hex_encode(&self.trace.to_be_bytes());
        let span = hex_encode(&self.span.to_be_bytes());
        let b3_trace = if self.has_short_b3_id {
            &trace[SHORT_ID_DIGITS..]
        } else {
            &trace
        };
        let sampled = if self.is_sampled() { "1" } else { "0" };
        let mut fields = Vec::new();
        if self.formats.traceparent {
            let mut value = ["00-", &trace, "-", &span, "-00"].concat();
            // All defined flags fit in the last hex digit.
            value.pop();
            value.push(char::from(b'0' + self.w3c_flags()));
            fields.push((TRACEPARENT, value));
        }
        if self.formats.b3_single {
            let state = match self.sampling {
                SamplingDecision::Debug => "d",
                SamplingDecision::Accept | SamplingDecision::Deny => sampled,
            };
            fields.push((B3, [b3_trace, "-", &span, "-", state].concat()));
        }
        if self.formats.b3_multi {
            fields.push((B3_TRACE_ID, b3_trace.to_owned()));
            fields.push((B3_SPAN_ID, span));
            if !self.is_root() {
                fields.push((B3_PARENT_SPAN_ID, hex_encode(&self.parent.to_be_bytes())));
            }
            fields.push((B3_SAMPLED, sampled.to_owned()));
        }
        fields
    }

    /// Returns `true` if this context continues a received `traceparent`. The `tracestate` header is only valid for the
    /// trace in that case.
    #[must_use]
    pub const fn keeps_state(&self) -> bool {
        self.continues_traceparent
    }

    /// Returns `true` if this is the root span of its trace.
    #[must_use]
    pub const fn is_root(&self) -> bool {
        self.parent == 0
    }

    /// Returns `true` if the span is sampled and will be exported.
    #[must_use]
    pub const fn is_sampled(&self) -> bool {
        !matches!(self.sampling, SamplingDecision::Deny)
    }

    /// Returns the `traceparent` flags. Undefined flags are zero, as required by W3C Trace Context.
    const fn w3c_flags(&self) -> u8 {
        let sampled = if self.is_sampled() { SAMPLED_FLAG } else { 0 };
        let random = if self.has_random_id { RANDOM_FLAG } else { 0 };
        sampled | random
    }
}

/// Returns the hex-encoded trace ID of a request, or an empty string if the request is not part of a trace. `context`
/// is the proxy's trace context, if tracing is enabled.
#[must_use]
pub fn trace_id(context: Option<TraceContext>, request: &RequestAttributes<'_>) -> String {
    let own = context.map(|context| context.trace);
    let received = || Some(ReceivedHeaders::parse(request).preferred().parent?.trace);
    let trace = own.or_else(received);
    trace
        .map(|trace| format!("{trace:032x}"))
        .unwrap_or_default()
}

fn hex_encode(id: &[u8]) -> String {
    let mut digits = vec![0; 2 * id.len()];
    // This cannot fail, because the buffer has the exact size. `hex::encode` is avoided because it collects one
    // character at a time, which is slow for two IDs per request.
    let _ = hex::encode_to_slice(id, &mut digits);
    String::from_utf8(digits).unwrap_or_default()
}

impl From<&TracePlan> for control::TracingMessage {
    fn from(plan: &TracePlan) -> Self {
        Self {
            endpoint: plan.endpoint.clone(),
            share: plan.share,
            export: Some((*plan.export).clone()),
        }
    }
}

impl From<control::TracingMessage> for TracePlan {
    fn from(message: control::TracingMessage) -> Self {
        Self {
            endpoint: message.endpoint,
            share: message.share,
            export: message.export.unwrap_or_default().into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;
    use serde_json::{Value, json};
    use weft_proto::ids::UnixMillis;

    use super::*;
    use crate::observe::access_log::AccessRecord;
    use crate::observe::span::RequestSpan;
    use crate::observe::telemetry::{ServicePair, TrafficDirection};

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    const SHORT_TRACE: &str = "a3ce929d0e0e4736";
    const PARENT: &str = "00f067aa0ba902b7";

    fn begin_trace(fields: &[(&str, &str)], share: u32) -> (RequestTracer, TraceContext) {
        begin_trace_with(fields, share, SpanEncoding::OtlpJson)
    }

    fn begin_trace_with(
        fields: &[(&str, &str)],
        share: u32,
        encoding: SpanEncoding,
    ) -> (RequestTracer, TraceContext) {
        let plan = TracePlan {
            endpoint: "http://127.0.0.1:4318/v1/traces".to_owned(),
            share,
            export: Arc::new(SpanExport {
                encoding: encoding.into(),
                ..SpanExport::default()
            }),
        };
        let tracer = RequestTracer::new(&plan, "web", Arc::default());
        let field = |name: &str| {
            let of = fields.iter().filter(|(known, _)| *known == name);
            of.map(|(_, value)| value.as_bytes()).collect()
        };
        let request = RequestAttributes {
            method: "GET",
            path: "/",
            query: "",
            field: &field,
        };
        let context = tracer.begin(&request, &mut SmallRng::seed_from_u64(1));
        (tracer, context)
    }

    /// Asserts that the proxy forwards the `expected` trace headers for a request with the `received` headers.
    ///
    /// Headers are written as `name: value`. The placeholder `SPAN` is replaced by the proxy's span ID, and `NEW` by
    /// the ID of a trace that the proxy started.
    #[track_caller]
    fn check_forwarded(encoding: SpanEncoding, received: &[&str], expected: &[&str]) {
        let with_ids = |line: &&str| {
            line.replace("TRACE", TRACE)
                .replace("SHORT", SHORT_TRACE)
                .replace("PARENT", PARENT)
        };
        let received: Vec<String> = received.iter().map(with_ids).collect();
        let fields: Vec<_> = received
            .iter()
            .map(|line| line.split_once(": ").unwrap())
            .collect();
        let (_, context) = begin_trace_with(&fields, ALL, encoding);
        let expected: Vec<String> = expected
            .iter()
            .map(with_ids)
            .map(|line| line.replace("SPAN", &format!("{:016x}", context.span)))
            .map(|line| line.replace("NEW", &format!("{:032x}", context.trace)))
            .collect();
        let sent: Vec<String> = context
            .fields()
            .iter()
            .map(|(name, value)| format!("{name}: {value}"))
            .collect();
        assert_eq!(sent, expected);
    }

    #[test]
    fn b3_headers_are_added_only_for_zipkin() {
        check_forwarded(
            SpanEncoding::OtlpJson,
            &[],
            &["traceparent: 00-NEW-SPAN-01"],
        );
        check_forwarded(
            SpanEncoding::Zipkin,
            &[],
            &[
                "traceparent: 00-NEW-SPAN-01",
                "x-b3-traceid: NEW",
                "x-b3-spanid: SPAN",
                "x-b3-sampled: 1",
            ],
        );
        check_forwarded(
            SpanEncoding::Zipkin,
            &["traceparent: 00-TRACE-PARENT-00"],
            &[
                "traceparent: 00-TRACE-SPAN-00",
                "x-b3-traceid: TRACE",
                "x-b3-spanid: SPAN",
                "x-b3-parentspanid: PARENT",
                "x-b3-sampled: 0",
            ],
        );
    }

    #[test]
    fn random_flag_is_kept_and_undefined_flags_are_cleared() {
        for (received, sent) in [
            ("01", "01"),
            ("02", "02"),
            ("03", "03"),
            ("ff", "03"),
            ("08", "00"),
        ] {
            check_forwarded(
                SpanEncoding::OtlpJson,
                &[&format!("traceparent: 00-TRACE-PARENT-{received}")],
                &[&format!("traceparent: 00-TRACE-SPAN-{sent}")],
            );
        }
    }

    #[test]
    fn b3_trace_id_length_is_preserved() {
        let check =
            |received, expected| check_forwarded(SpanEncoding::OtlpJson, received, expected);
        check(&["b3: SHORT-PARENT-1"], &["b3: SHORT-SPAN-1"]);
        check(
            &["b3: 0000000000000000SHORT-PARENT-1"],
            &["b3: 0000000000000000SHORT-SPAN-1"],
        );
        check(
            &["x-b3-traceid: SHORT", "x-b3-spanid: PARENT"],
            &[
                "x-b3-traceid: SHORT",
                "x-b3-spanid: SPAN",
                "x-b3-parentspanid: PARENT",
                "x-b3-sampled: 1",
            ],
        );
        check(
            &["traceparent: 00-TRACE-PARENT-01", "b3: SHORT-PARENT-1"],
            &["traceparent: 00-TRACE-SPAN-01", "b3: SHORT-SPAN-1"],
        );
    }

    #[test]
    fn all_received_trace_header_formats_are_updated() {
        let check =
            |received, expected| check_forwarded(SpanEncoding::OtlpJson, received, expected);
        // The B3 headers belong to another trace, and `traceparent` takes precedence.
        check(
            &[
                "traceparent: 00-TRACE-PARENT-01",
                "b3: PARENT-SHORT-0",
                "x-b3-traceid: PARENT",
                "x-b3-spanid: SHORT",
            ],
            &[
                "traceparent: 00-TRACE-SPAN-01",
                "b3: TRACE-SPAN-1",
                "x-b3-traceid: TRACE",
                "x-b3-spanid: SPAN",
                "x-b3-parentspanid: PARENT",
                "x-b3-sampled: 1",
            ],
        );
        check(
            &["traceparent: invalid", "b3: SHORT-PARENT-d"],
            &[
                "traceparent: 00-0000000000000000SHORT-SPAN-01",
                "b3: SHORT-SPAN-d",
            ],
        );
        check(
            &["b3: 0"],
            &["traceparent: 00-NEW-SPAN-00", "b3: NEW-SPAN-0"],
        );
    }

    #[test]
    fn trace_context_is_forwarded_in_received_format() {
        let span = "00f067aa0ba902b7";
        let parent = format!("00-{TRACE}-{span}-01");
        let (_, context) = begin_trace(&[("traceparent", &parent)], 0);
        assert!(context.is_sampled(), "it was decided");
        let [(name, text)] = &context.fields()[..] else {
            panic!("one field")
        };
        let field = |name: &str| match name {
            "traceparent" => vec![parent.as_bytes()],
            _ => Vec::new(),
        };
        let request = RequestAttributes {
            method: "GET",
            path: "/",
            query: "",
            field: &field,
        };
        for known in [Some(context), None] {
            assert_eq!(trace_id(known, &request), TRACE);
        }
        assert_eq!(*name, "traceparent");
        assert!(
            text.starts_with(&format!("00-{TRACE}-")) && text.ends_with("-01"),
            "{text}"
        );
        assert!(!text.contains(span), "it has a span of its own: {text}");

        let (_, context) = begin_trace(&[("b3", &format!("{TRACE}-{span}-0"))], ALL);
        assert!(!context.is_sampled());
        assert!(context.fields()[0].1.ends_with("-0"));
        let multi = [
            ("x-b3-traceid", span),
            ("x-b3-spanid", span),
            ("x-b3-sampled", "1"),
        ];
        let (_, context) = begin_trace(&multi, 0);
        let fields = context.fields();
        assert_eq!((fields.len(), fields[2].1.as_str()), (4, span));
    }

    #[test]
    fn invalid_trace_context_starts_new_trace() {
        let twice = format!("00-{TRACE}-00f067aa0ba902b7-01");
        let odd = [
            vec![("traceparent", "00-1-2-3")],
            vec![(
                "traceparent",
                "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
            )],
            vec![(
                "traceparent",
                "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
            )],
            vec![(
                "traceparent",
                "00-4bf92f3577b34da6a3ce929d0e0e473é-00f067aa0ba902b7-01",
            )],
            vec![(
                "traceparent",
                "00-4bf92f3577b34da6a3ce929d0e0e473g-00f067aa0ba902b7-01",
            )],
            vec![
                ("traceparent", twice.as_str()),
                ("traceparent", twice.as_str()),
            ],
            vec![("b3", "2")],
            vec![],
        ];
        for fields in odd {
            let (_, context) = begin_trace(&fields, ALL);
            assert!(
                context.is_root() && context.formats.traceparent,
                "{fields:?}"
            );
            assert!(context.is_sampled() && context.trace != 0);
            assert!(!begin_trace(&fields, 0).1.is_sampled());
        }
    }

    #[test]
    fn b3_sampling_decision_is_honored_without_trace_id() {
        let id = "00f067aa0ba902b7";
        let cases: &[(&[(&str, &str)], bool)] = &[
            (&[("b3", "0")], false),
            (&[("b3", "1")], true),
            (&[("b3", "d")], true),
            (&[("x-b3-sampled", "0")], false),
            (&[("x-b3-flags", "1")], true),
            (&[("x-b3-flags", "1"), ("x-b3-sampled", "0")], true),
            (
                &[
                    ("x-b3-traceid", id),
                    ("x-b3-spanid", id),
                    ("x-b3-flags", "1"),
                ],
                true,
            ),
        ];
        for (fields, is_sampled) in cases {
            // The received decision overrides the configured sampling rate.
            for share in [0, ALL] {
                let (_, context) = begin_trace(fields, share);
                assert_eq!(context.is_sampled(), *is_sampled, "{fields:?}");
                let sent = context.fields();
                assert!(sent.iter().any(|(name, _)| name.contains("b3")), "{sent:?}");
            }
        }
    }

    #[test]
    fn tracestate_is_kept_only_with_valid_traceparent() {
        let parent = format!("00-{TRACE}-00f067aa0ba902b7-01");
        assert!(begin_trace(&[("traceparent", &parent)], 0).1.keeps_state());
        assert!(
            !begin_trace(&[("traceparent", "00-1-2-3")], 0)
                .1
                .keeps_state()
        );
        assert!(!begin_trace(&[("b3", &parent[3..])], 0).1.keeps_state());
    }

    #[test]
    fn span_records_request_outcome() {
        let (tracer, context) = begin_trace(&[], ALL);
        let pair = ServicePair {
            direction: TrafficDirection::Outbound,
            source: "web".into(),
            destination: "db".into(),
            instance: "web-proxy".into(),
        };
        let record = AccessRecord {
            status: 503,
            counted_status: 503,
            reason: "proxy.limit",
            tries: 3,
            ..AccessRecord::new(&pair, UnixMillis(1_000), Duration::from_millis(5))
        };
        let request = RequestAttributes {
            method: "GET",
            path: "/a",
            query: "token=x",
            field: &|_| Vec::new(),
        };
        let began = Duration::from_secs(1);
        let ended = Duration::from_millis(1_005);
        let span = RequestSpan {
            context,
            kind: SpanKind::Client,
            began,
            ended,
            route: "/a*",
            scheme: "http",
            record: &record,
            request: &request,
        };
        span.export(&tracer);
        let batch = tracer.outbox.take();
        assert_eq!(batch.parts[0].0, tracer.sink);
        let text = String::from_utf8(batch.parts[0].1.clone()).unwrap();
        assert!(!text.contains("token"), "{text}");
        let span: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(span["startTimeUnixNano"], "1000000000");
        assert_eq!(span["endTimeUnixNano"], "1005000000");
        assert_eq!(
            (&span["kind"], &span["status"]["code"]),
            (&json!(3), &json!(2))
        );
        assert_eq!(span["name"], "GET /a*");
        let attributes = span["attributes"].to_string();
        for part in ["proxy.limit", r#""intValue":"503""#, "resend_count"] {
            assert!(attributes.contains(part), "{part}: {attributes}");
        }
    }
}

//! Distributed tracing: propagates trace context between services and creates spans.
//!
//! Owns: parsing and writing trace headers (`traceparent`, `b3`), and the sampling decision.
//! Never: sends spans over the network. They leave through the same queue as access logs.
//! Source: W3C Trace Context; B3 Propagation.

use std::sync::Arc;

use rand::{Rng, RngExt as _};
use weft_catalog::request_conditions::RequestAttributes;

use crate::control;
use crate::observe::access_log::ALL;
use crate::observe::access_log::line_queue::{LineDestination, LineQueue};

pub use super::span::{RequestSpan, SpanKind};
pub use crate::control::generated::{SpanEncoding, SpanExport};

const TRACEPARENT: &str = "traceparent";
const B3: &str = "b3";

/// Tracing settings of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TracePlan {
    /// URL of a trace collector, `http://host:port/v1/traces`.
    pub endpoint: String,
    /// Share of requests that are sampled if their headers contain no decision, in parts of [`ALL`].
    pub share: u32,
    pub export: Arc<SpanExport>,
}

/// Creates the spans of a service.
#[derive(Debug)]
pub struct RequestTracer {
    sink: LineDestination,
    share: u32,
    outbox: Arc<LineQueue>,
}

/// Trace context of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub(super) trace: u128,
    /// Id of the parent span; 0: this is the root span.
    pub(super) parent: u64,
    pub(super) span: u64,
    /// Whether the trace has begun at this proxy.
    is_new: bool,
    is_sampled: bool,
    /// Header format in which the context arrived.
    form: TraceHeaderFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TraceHeaderFormat {
    TraceParent,
    B3,
    /// Several headers, `X-B3-TraceId` and so on.
    B3Fields,
}

/// Received trace id, span id, and sampling decision if there was one.
type ReceivedContext = (u128, u64, Option<bool>);

/// In [`DIGIT_VALUES`]: the byte is no digit.
const NO_DIGIT: u8 = 0x10;
/// Values of the hexadecimal digits. A table needs no branches, which random digits would make slow.
static DIGIT_VALUES: [u8; 256] = {
    let mut values = [NO_DIGIT; 256];
    let mut value = 0;
    while value < NO_DIGIT {
        values[b"0123456789abcdef"[value as usize] as usize] = value;
        values[b"0123456789ABCDEF"[value as usize] as usize] = value;
        value += 1;
    }
    values
};

/// Vendor-specific companion of `traceparent`; meaningless without it.
pub const TRACESTATE: &str = "tracestate";

impl RequestTracer {
    /// A tracer for `service` that sends its spans to `outbox`.
    #[must_use]
    pub fn new(plan: &TracePlan, service: &str, outbox: Arc<LineQueue>) -> Self {
        Self {
            sink: LineDestination::Traces {
                endpoint: plan.endpoint.clone(),
                service: service.to_owned(),
                export: plan.export.clone(),
            },
            share: plan.share,
            outbox,
        }
    }

    /// Trace context of a request: a child of the received span, or the root of a new trace.
    pub fn begin(&self, request: &RequestAttributes<'_>, rng: &mut impl Rng) -> TraceContext {
        let received = received_context(request);
        let (form, (trace, parent, decided)) = received.unwrap_or_else(|| {
            let trace = rng.random_range(1..=u128::MAX);
            let (form, decided) = decision(request);
            (form, (trace, 0, decided))
        });
        TraceContext {
            trace,
            parent,
            is_new: parent == 0,
            span: rng.random_range(1..=u64::MAX),
            is_sampled: decided.unwrap_or_else(|| rng.random_range(0..ALL) < self.share),
            form,
        }
    }

    /// Queues the span of a finished request, if it is sampled.
    pub fn end(&self, span: &RequestSpan<'_, '_>) {
        if span.context.is_sampled {
            self.outbox.push(&self.sink, |line| span.write(line));
        }
    }
}

impl TraceContext {
    /// The context of a span within this one.
    #[must_use]
    pub fn child(self, rng: &mut impl Rng) -> Self {
        Self {
            parent: self.span,
            span: rng.random_range(1..=u64::MAX),
            ..self
        }
    }

    /// Trace headers to send upstream, in the format in which they arrived (W3C or B3).
    #[must_use]
    pub fn fields(&self) -> Vec<(&'static str, String)> {
        let (trace, span) = (
            hex_of(&self.trace.to_be_bytes()),
            hex_of(&self.span.to_be_bytes()),
        );
        let sampled = if self.is_sampled { "1" } else { "0" };
        match self.form {
            TraceHeaderFormat::TraceParent => vec![(
                TRACEPARENT,
                ["00-", &trace, "-", &span, "-0", sampled].concat(),
            )],
            TraceHeaderFormat::B3 => vec![(B3, [&trace, "-", &span, "-", sampled].concat())],
            TraceHeaderFormat::B3Fields => {
                let mut fields = vec![("x-b3-traceid", trace), ("x-b3-spanid", span)];
                if self.parent != 0 {
                    fields.push(("x-b3-parentspanid", hex_of(&self.parent.to_be_bytes())));
                }
                fields.push(("x-b3-sampled", sampled.to_owned()));
                fields
            }
        }
    }

    /// Whether the context continues a received `traceparent`: only then does `tracestate` belong to this trace.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        self.form == TraceHeaderFormat::TraceParent && !self.is_new
    }

    /// Whether a span will be created.
    #[must_use]
    pub const fn is_sampled(&self) -> bool {
        self.is_sampled
    }
}

/// Id of the trace that a request belongs to, as hexadecimal digits; empty: none. `context`: that of the proxy, if
/// tracing is enabled.
#[must_use]
pub fn trace_id(context: Option<TraceContext>, request: &RequestAttributes<'_>) -> String {
    let own = context.map(|context| context.trace);
    let received = || received_context(request).map(|(_, (trace, ..))| trace);
    let trace = own.or_else(received);
    trace
        .map(|trace| format!("{trace:032x}"))
        .unwrap_or_default()
}

/// A header's value; `None` if it is missing or occurs more than once.
fn text<'q>(request: &RequestAttributes<'q>, name: &str) -> Option<&'q str> {
    let values = (request.field)(name);
    let [one] = values[..] else { return None };
    std::str::from_utf8(one).ok().map(str::trim)
}

/// Header format and sampling decision of a request without a trace id: B3 allows a decision alone.
fn decision(request: &RequestAttributes<'_>) -> (TraceHeaderFormat, Option<bool>) {
    match text(request, B3).and_then(of_state) {
        Some(decided) => (TraceHeaderFormat::B3, Some(decided)),
        None => match b3_sampled(request) {
            Some(decided) => (TraceHeaderFormat::B3Fields, Some(decided)),
            None => (TraceHeaderFormat::TraceParent, None),
        },
    }
}

/// Parses B3's sampling state; `d` (debug) implies sampling.
fn of_state(text: &str) -> Option<bool> {
    match text {
        "1" | "d" => Some(true),
        "0" => Some(false),
        _ => None,
    }
}

/// B3's sampling state from separate headers. The debug flag implies sampling.
fn b3_sampled(request: &RequestAttributes<'_>) -> Option<bool> {
    if text(request, "x-b3-flags") == Some("1") {
        return Some(true);
    }
    match text(request, "x-b3-sampled")? {
        "1" | "true" => Some(true),
        "0" | "false" => Some(false),
        _ => None,
    }
}

fn received_context(
    request: &RequestAttributes<'_>,
) -> Option<(TraceHeaderFormat, ReceivedContext)> {
    let text = |name: &str| text(request, name);
    let parent = text(TRACEPARENT).and_then(of_traceparent);
    let parent = parent.map(|received| (TraceHeaderFormat::TraceParent, received));
    let single = || Some((TraceHeaderFormat::B3, of_b3(text(B3)?)?));
    let fields = || {
        let (trace, span) = (
            number(text("x-b3-traceid")?)?,
            number(text("x-b3-spanid")?)?,
        );
        let sampled = b3_sampled(request);
        Some((
            TraceHeaderFormat::B3Fields,
            (trace, u64::try_from(span).ok()?, sampled),
        ))
    };
    parent.or_else(single).or_else(fields)
}

fn of_traceparent(text: &str) -> Option<ReceivedContext> {
    let mut parts = text.split('-');
    let [version, trace, span, flags] = [(); 4].map(|()| parts.next().unwrap_or_default());
    let lengths = [version, trace, span, flags].map(str::len);
    // Later versions may append fields.
    let is_known = version == "00" && parts.next().is_none() || version > "00" && version < "ff";
    if !is_known || lengths != [2, 32, 16, 2] {
        return None;
    }
    let flags = u8::from_str_radix(flags, 16).ok()?;
    let span = u64::try_from(number(span)?).ok()?;
    Some((number(trace)?, span, Some(flags & 1 == 1)))
}

fn of_b3(text: &str) -> Option<ReceivedContext> {
    let mut parts = text.split('-');
    let (trace, span) = (number(parts.next()?)?, number(parts.next()?)?);
    let sampled = parts.next().and_then(of_state);
    Some((trace, u64::try_from(span).ok()?, sampled))
}

fn hex_of(id: &[u8]) -> String {
    let mut digits = vec![0; 2 * id.len()];
    // The length fits. `hex::encode` collects single characters, which is slow, and each request has two ids.
    let _ = hex::encode_to_slice(id, &mut digits);
    String::from_utf8(digits).unwrap_or_default()
}

/// Parses an id of 16 or 32 hexadecimal digits. Zero is invalid.
fn number(text: &str) -> Option<u128> {
    if !matches!(text.len(), 16 | 32) {
        return None;
    }
    let (mut number, mut seen) = (0, 0);
    for half in text.as_bytes().chunks(16) {
        let mut value = 0;
        for byte in half {
            let digit = DIGIT_VALUES[usize::from(*byte)];
            seen |= digit;
            value = (value << 4) | u64::from(digit);
        }
        number = (number << 64) | u128::from(value);
    }
    (seen < NO_DIGIT && number != 0).then_some(number)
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
    use crate::observe::telemetry::{ServicePair, TrafficDirection};

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

    fn begun(fields: &[(&str, &str)], share: u32) -> (RequestTracer, TraceContext) {
        let plan = TracePlan {
            endpoint: "http://127.0.0.1:4318/v1/traces".to_owned(),
            share,
            export: Arc::default(),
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

    #[test]
    fn a_trace_context_is_forwarded_in_its_own_format() {
        let span = "00f067aa0ba902b7";
        let parent = format!("00-{TRACE}-{span}-01");
        let (_, context) = begun(&[("traceparent", &parent)], 0);
        assert!(context.is_sampled, "it was decided");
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

        let (_, context) = begun(&[("b3", &format!("{TRACE}-{span}-0"))], ALL);
        assert!(!context.is_sampled);
        assert!(context.fields()[0].1.ends_with("-0"));
        let multi = [
            ("x-b3-traceid", span),
            ("x-b3-spanid", span),
            ("x-b3-sampled", "1"),
        ];
        let (_, context) = begun(&multi, 0);
        let fields = context.fields();
        assert_eq!((fields.len(), fields[2].1.as_str()), (4, span));
    }

    #[test]
    fn an_unreadable_trace_context_starts_a_new_trace() {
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
            let (_, context) = begun(&fields, ALL);
            assert_eq!(
                (context.parent, context.form),
                (0, TraceHeaderFormat::TraceParent),
                "{fields:?}"
            );
            assert!(context.is_sampled && context.trace != 0);
            assert!(!begun(&fields, 0).1.is_sampled);
        }
    }

    #[test]
    fn b3_decides_without_a_trace_too() {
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
            // The sampling rate has no influence.
            for share in [0, ALL] {
                let (_, context) = begun(fields, share);
                assert_eq!(context.is_sampled, *is_sampled, "{fields:?}");
                let sent = context.fields();
                assert!(sent[0].0.contains("b3"), "in its own words: {sent:?}");
            }
        }
    }

    #[test]
    fn a_state_goes_on_with_its_parent_alone() {
        let parent = format!("00-{TRACE}-00f067aa0ba902b7-01");
        assert!(begun(&[("traceparent", &parent)], 0).1.keeps_state());
        assert!(!begun(&[("traceparent", "00-1-2-3")], 0).1.keeps_state());
        assert!(!begun(&[("b3", &parent[3..])], 0).1.keeps_state());
    }

    #[test]
    fn a_span_has_the_outcome_of_the_request() {
        let (tracer, context) = begun(&[], ALL);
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
        let (began, ended) = (Duration::from_secs(1), Duration::from_millis(1_005));
        tracer.end(&RequestSpan {
            context,
            kind: SpanKind::Client,
            began,
            ended,
            route: "/a*",
            scheme: "http",
            record: &record,
            request: &request,
        });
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

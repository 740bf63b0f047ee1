//! Parses the trace headers of a request.
//!
//! See W3C Trace Context (level 2) and B3 Propagation.

use weft_catalog::request_conditions::RequestAttributes;

pub(super) const TRACEPARENT: &str = "traceparent";
/// Header with vendor-specific trace data. Only meaningful together with `traceparent`.
pub const TRACESTATE: &str = "tracestate";
pub(super) const B3: &str = "b3";
pub(super) const B3_TRACE_ID: &str = "x-b3-traceid";
pub(super) const B3_SPAN_ID: &str = "x-b3-spanid";
/// B3 header with the parent span ID. Must be absent for a root span.
pub const B3_PARENT_SPAN_ID: &str = "x-b3-parentspanid";
pub(super) const B3_SAMPLED: &str = "x-b3-sampled";
const B3_FLAGS: &str = "x-b3-flags";

/// Flag bits of the `traceparent` header.
pub(super) const SAMPLED_FLAG: u8 = 1;
pub(super) const RANDOM_FLAG: u8 = 2;

/// Number of hexadecimal digits in a 64-bit ID.
pub(super) const SHORT_ID_DIGITS: usize = 16;

/// Marker in [`DIGIT_VALUES`] for a byte that is not a hexadecimal digit.
const NO_DIGIT: u8 = 0x10;
/// Lookup table from byte to hexadecimal digit value. A table avoids branches, which would be mispredicted on random
/// IDs.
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

/// The parsed trace headers of a request, by format. A field is `None` if the request has no header in that format.
pub(super) struct ReceivedHeaders {
    pub(super) traceparent: Option<ReceivedContext>,
    pub(super) b3_single: Option<ReceivedContext>,
    pub(super) b3_multi: Option<ReceivedContext>,
}

/// Trace context parsed from one header format. For invalid headers, both `parent` and `sampling` are `None`.
#[derive(Clone, Copy, Default)]
pub(super) struct ReceivedContext {
    pub(super) parent: Option<ParentSpan>,
    /// Sampling decision. Independent of `parent`, because B3 allows a decision without IDs and IDs without a decision.
    pub(super) sampling: Option<SamplingDecision>,
    /// The random flag of `traceparent`.
    pub(super) has_random_id: bool,
}

#[derive(Clone, Copy)]
pub(super) struct ParentSpan {
    pub(super) trace: u128,
    pub(super) span: u64,
    /// Whether the trace id was written with 64 bits, as B3 allows.
    has_short_trace_id: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SamplingDecision {
    Deny,
    Accept,
    /// B3's debug flag, which forces sampling regardless of the sampling rate.
    Debug,
}

impl ReceivedHeaders {
    pub(super) fn parse(request: &RequestAttributes<'_>) -> Self {
        Self {
            traceparent: header(request, TRACEPARENT)
                .map(|text| parse_traceparent(text).unwrap_or_default()),
            b3_single: header(request, B3).map(parse_b3_single),
            b3_multi: parse_b3_multi(request),
        }
    }

    /// Returns the context to continue: the first context with valid IDs, falling back to the first context with a
    /// sampling decision.
    pub(super) fn preferred(&self) -> ReceivedContext {
        self.contexts()
            .find(|context| context.parent.is_some())
            .or_else(|| self.contexts().find(|context| context.sampling.is_some()))
            .unwrap_or_default()
    }

    /// Returns `true` if a B3 header identifies `trace` by its lower 64 bits.
    pub(super) fn has_short_id_of(&self, trace: u128) -> bool {
        let lower_bits = trace & u128::from(u64::MAX);
        self.contexts()
            .filter_map(|context| context.parent)
            .any(|parent| parent.has_short_trace_id && parent.trace == lower_bits)
    }

    /// Returns the received contexts in order of precedence.
    fn contexts(&self) -> impl Iterator<Item = ReceivedContext> {
        [self.traceparent, self.b3_single, self.b3_multi]
            .into_iter()
            .flatten()
    }
}

impl ParentSpan {
    fn parse(trace: &str, span: &str) -> Option<Self> {
        Some(Self {
            trace: parse_id(trace)?,
            span: u64::try_from(parse_id(span)?).ok()?,
            has_short_trace_id: trace.len() == SHORT_ID_DIGITS,
        })
    }
}

impl From<bool> for SamplingDecision {
    fn from(is_sampled: bool) -> Self {
        if is_sampled { Self::Accept } else { Self::Deny }
    }
}

/// Returns a header's value, or `None` if the header is missing. A repeated header yields an empty string, which is
/// treated as invalid.
fn header<'q>(request: &RequestAttributes<'q>, name: &str) -> Option<&'q str> {
    match (request.field)(name)[..] {
        [] => None,
        [value] => Some(std::str::from_utf8(value).unwrap_or_default().trim()),
        _ => Some(""),
    }
}

fn parse_traceparent(text: &str) -> Option<ReceivedContext> {
    let mut parts = text.split('-');
    let [version, trace, span, flags] = [(); 4].map(|()| parts.next().unwrap_or_default());
    let lengths = [version, trace, span, flags].map(str::len);
    // Later versions may append fields.
    let is_known = version == "00" && parts.next().is_none() || version > "00" && version < "ff";
    if !is_known || lengths != [2, 32, 16, 2] {
        return None;
    }
    let flags = u8::from_str_radix(flags, 16).ok()?;
    Some(ReceivedContext {
        parent: Some(ParentSpan::parse(trace, span)?),
        sampling: Some((flags & SAMPLED_FLAG != 0).into()),
        has_random_id: flags & RANDOM_FLAG != 0,
    })
}

fn parse_b3_single(text: &str) -> ReceivedContext {
    let mut parts = text.split('-');
    let [trace, span, state] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let parent = ParentSpan::parse(trace, span);
    let state = if parent.is_some() { state } else { text };
    let sampling = match state {
        "0" => Some(SamplingDecision::Deny),
        "1" => Some(SamplingDecision::Accept),
        "d" => Some(SamplingDecision::Debug),
        _ => None,
    };
    ReceivedContext {
        parent,
        sampling,
        has_random_id: false,
    }
}

fn parse_b3_multi(request: &RequestAttributes<'_>) -> Option<ReceivedContext> {
    let trace = header(request, B3_TRACE_ID);
    let sampling = match (header(request, B3_FLAGS), header(request, B3_SAMPLED)) {
        (Some("1"), _) => Some(SamplingDecision::Debug),
        (_, Some("1" | "true")) => Some(SamplingDecision::Accept),
        (_, Some("0" | "false")) => Some(SamplingDecision::Deny),
        _ => None,
    };
    (trace.is_some() || sampling.is_some()).then(|| ReceivedContext {
        parent: trace.and_then(|trace| ParentSpan::parse(trace, header(request, B3_SPAN_ID)?)),
        sampling,
        has_random_id: false,
    })
}

/// Parses an id of 16 or 32 hexadecimal digits. Zero is invalid.
fn parse_id(text: &str) -> Option<u128> {
    if !matches!(text.len(), 16 | 32) {
        return None;
    }
    let mut number = 0;
    let mut seen = 0;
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

//! Parses the trace headers of a request.
//!
//! Source: W3C Trace Context, level 2; B3 Propagation.

use weft_catalog::request_conditions::RequestAttributes;

pub(super) const TRACEPARENT: &str = "traceparent";
/// Vendor-specific companion of `traceparent`; meaningless without it.
pub const TRACESTATE: &str = "tracestate";
pub(super) const B3: &str = "b3";
pub(super) const B3_TRACE_ID: &str = "x-b3-traceid";
pub(super) const B3_SPAN_ID: &str = "x-b3-spanid";
/// Must be absent for the root span of a trace.
pub const B3_PARENT_SPAN_ID: &str = "x-b3-parentspanid";
pub(super) const B3_SAMPLED: &str = "x-b3-sampled";
const B3_FLAGS: &str = "x-b3-flags";

/// Bits of the flags in `traceparent`.
pub(super) const SAMPLED_FLAG: u8 = 1;
pub(super) const RANDOM_FLAG: u8 = 2;

/// Number of hexadecimal digits in an id of 64 bits.
pub(super) const SHORT_ID_DIGITS: usize = 16;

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

/// The trace headers of a request in each format. `None`: the request has no header of that format.
pub(super) struct ReceivedHeaders {
    pub(super) traceparent: Option<ReceivedContext>,
    pub(super) b3_single: Option<ReceivedContext>,
    pub(super) b3_multi: Option<ReceivedContext>,
}

/// The content of the headers of one format. Invalid headers have neither a parent nor a sampling decision.
#[derive(Clone, Copy, Default)]
pub(super) struct ReceivedContext {
    pub(super) parent: Option<ParentSpan>,
    /// B3 allows a decision without ids, and ids without a decision.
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
    /// B3's request to record a trace regardless of any sampling rate.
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

    /// The context to continue: the first with valid ids, or else the first with a sampling decision.
    pub(super) fn preferred(&self) -> ReceivedContext {
        self.contexts()
            .find(|context| context.parent.is_some())
            .or_else(|| self.contexts().find(|context| context.sampling.is_some()))
            .unwrap_or_default()
    }

    /// Whether a B3 header identifies `trace` by its lower 64 bits.
    pub(super) fn has_short_id_of(&self, trace: u128) -> bool {
        let lower_bits = trace & u128::from(u64::MAX);
        self.contexts()
            .filter_map(|context| context.parent)
            .any(|parent| parent.has_short_trace_id && parent.trace == lower_bits)
    }

    /// In the order of precedence.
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

/// A header's value, or `None` if the header is missing. The value of a repeated header is empty, and thus invalid.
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

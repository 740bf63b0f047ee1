//! Converts spans to the JSON format of the Zipkin v2 API.
//!
//! See Zipkin's `zipkin2-api.yaml` and OpenTelemetry's "Transformation to Zipkin".

use std::collections::BTreeMap;

use serde::Serialize;
use weft_proxy::observe::trace::SpanKind;

use super::otlp::{AttributeValue, OtlpAttribute, OtlpSpan, QueuedSpans};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ZipkinSpan {
    trace_id: String,
    id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    parent_id: String,
    name: String,
    kind: &'static str,
    /// Start time in microseconds. `duration` is also in microseconds.
    timestamp: u64,
    duration: u64,
    local_endpoint: ZipkinEndpoint,
    #[serde(skip_serializing_if = "Option::is_none")]
    remote_endpoint: Option<ZipkinEndpoint>,
    tags: BTreeMap<String, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ZipkinEndpoint {
    service_name: String,
}

pub(super) fn spans(batch: &[QueuedSpans], host: &str) -> Vec<ZipkinSpan> {
    let all = batch.iter().flat_map(|queued| {
        queued
            .spans()
            .map(|span| convert(span, queued.resource(host)))
    });
    all.collect()
}

fn convert(span: OtlpSpan, resource: Vec<OtlpAttribute>) -> ZipkinSpan {
    let tags = resource
        .into_iter()
        .chain(span.attributes)
        .filter_map(|attribute| {
            let text = match attribute.value.value? {
                AttributeValue::StringValue(text) => text,
                AttributeValue::IntValue(number) => number.to_string(),
            };
            Some((attribute.key, text))
        });
    let mut tags: BTreeMap<_, _> = tags.collect();
    if span.status.code != 0 {
        let message = Some(span.status.message).filter(|text| !text.is_empty());
        tags.insert(
            "error".to_owned(),
            message
                .or_else(|| tags.get("error.type").cloned())
                .unwrap_or_default(),
        );
    }
    let is_client = span.kind == SpanKind::Client as i32;
    let endpoint = |service_name| ZipkinEndpoint { service_name };
    // Strip the zero padding that OTLP adds to 64-bit trace IDs, because applications report the same trace to Zipkin
    // without padding.
    let trace_id = span
        .trace_id
        .strip_prefix(&[0; 8])
        .unwrap_or(&span.trace_id);
    ZipkinSpan {
        trace_id: hex::encode(trace_id),
        id: hex::encode(span.span_id),
        parent_id: hex::encode(span.parent_span_id),
        name: span.name,
        kind: if is_client { "CLIENT" } else { "SERVER" },
        timestamp: span.start_time_unix_nano / 1_000,
        // Use at least 1, because a zero duration marks an unfinished span.
        duration: (span
            .end_time_unix_nano
            .saturating_sub(span.start_time_unix_nano)
            / 1_000)
            .max(1),
        local_endpoint: endpoint(tags.remove("service.name").unwrap_or_default()),
        remote_endpoint: tags
            .get("weft.destination")
            .filter(|_| is_client)
            .cloned()
            .map(endpoint),
        tags,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_trace_id_is_not_zero_padded() {
        for (id, expected) in [
            (0xab_u128, "00000000000000ab"),
            (0xab << 64, "00000000000000ab0000000000000000"),
        ] {
            let span = OtlpSpan {
                trace_id: id.to_be_bytes().to_vec(),
                ..OtlpSpan::default()
            };
            assert_eq!(convert(span, Vec::new()).trace_id, expected);
        }
    }
}

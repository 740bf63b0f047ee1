//! The subset of OTLP messages that weft uses, in protobuf and JSON encoding.
//!
//! The messages are declared here because OpenTelemetry's crate for them pulls in the whole SDK.
//!
//! See the OpenTelemetry "OTLP specification", `trace.proto` and `trace_service.proto`.

use std::sync::Arc;

use prost::Message;
use serde::{Deserialize, Serialize};
use weft_proxy::observe::trace::SpanExport;

/// The spans written by one proxy, with one JSON object per line.
#[derive(Debug)]
pub(crate) struct QueuedSpans {
    pub(crate) service: String,
    pub(crate) export: Arc<SpanExport>,
    pub(crate) lines: Vec<u8>,
}

impl QueuedSpans {
    pub(super) fn count(&self) -> u64 {
        self.lines.iter().filter(|byte| **byte == b'\n').count() as u64
    }

    /// Parses the spans, skipping invalid lines.
    pub(super) fn spans(&self) -> impl Iterator<Item = OtlpSpan> {
        self.lines
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice(line).ok())
    }

    /// Returns the resource attributes that describe the sender of the spans, which runs on `host`.
    pub(super) fn resource(&self, host: &str) -> Vec<OtlpAttribute> {
        let instance = &self.export.instance;
        let version = &self.export.version;
        // Prefix the host name, because a service ID is only unique per machine.
        let instance = if instance.is_empty() {
            String::new()
        } else {
            format!("{host}/{instance}")
        };
        let all = [
            ("service.name", &*self.service),
            ("service.instance.id", &instance),
            ("service.version", version),
            ("host.name", host),
        ];
        let known = all.into_iter().filter(|(_, text)| !text.is_empty());
        known
            .map(|(key, text)| OtlpAttribute {
                key: key.to_owned(),
                value: OtlpValue {
                    value: Some(AttributeValue::StringValue(text.to_owned())),
                },
            })
            .collect()
    }
}

impl OtlpRequest {
    pub(super) fn new(batch: &[QueuedSpans], host: &str) -> Self {
        let all = batch.iter().map(|queued| ResourceSpans {
            resource: OtlpResource {
                attributes: queued.resource(host),
            },
            scope_spans: vec![ScopeSpans {
                scope: OtlpScope {
                    name: "weft".to_owned(),
                },
                spans: queued.spans().collect(),
            }],
        });
        Self {
            resource_spans: all.collect(),
        }
    }
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) resource_spans: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    pub(super) resource: OtlpResource,
    #[prost(message, repeated, tag = "2")]
    pub(super) scope_spans: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpResource {
    #[prost(message, repeated, tag = "1")]
    pub(super) attributes: Vec<OtlpAttribute>,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ScopeSpans {
    #[prost(message, required, tag = "1")]
    pub(super) scope: OtlpScope,
    #[prost(message, repeated, tag = "2")]
    pub(super) spans: Vec<OtlpSpan>,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpScope {
    #[prost(string, tag = "1")]
    pub(super) name: String,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpSpan {
    #[prost(bytes = "vec", tag = "1")]
    #[serde(with = "hex_digits", skip_serializing_if = "Vec::is_empty")]
    pub(super) trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    #[serde(with = "hex_digits", skip_serializing_if = "Vec::is_empty")]
    pub(super) span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    #[serde(with = "hex_digits", skip_serializing_if = "Vec::is_empty")]
    pub(super) parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(super) name: String,
    #[prost(int32, tag = "6")]
    pub(super) kind: i32,
    #[prost(fixed64, tag = "7")]
    #[serde(with = "quoted")]
    pub(super) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    #[serde(with = "quoted")]
    pub(super) end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    pub(super) attributes: Vec<OtlpAttribute>,
    #[prost(message, required, tag = "15")]
    pub(super) status: OtlpStatus,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpStatus {
    #[prost(string, tag = "2")]
    pub(super) message: String,
    #[prost(int32, tag = "3")]
    pub(super) code: i32,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpAttribute {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(message, required, tag = "2")]
    pub(super) value: OtlpValue,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct OtlpValue {
    #[prost(oneof = "AttributeValue", tags = "1, 3")]
    pub(super) value: Option<AttributeValue>,
}

#[derive(Clone, PartialEq, prost::Oneof, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum AttributeValue {
    #[prost(string, tag = "1")]
    StringValue(String),
    #[prost(uint64, tag = "3")]
    #[serde(with = "quoted")]
    IntValue(u64),
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct OtlpResponse {
    #[prost(message, required, tag = "1")]
    pub(super) partial_success: RejectedSpans,
}

#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RejectedSpans {
    #[prost(uint64, tag = "1")]
    #[serde(with = "quoted")]
    pub(super) rejected_spans: u64,
    #[prost(string, tag = "2")]
    pub(super) error_message: String,
}

/// Serializes 64-bit integers as JSON strings. Deserialization also accepts numbers.
mod quoted {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};
    use serde_json::value::RawValue;

    pub(super) fn serialize<S: Serializer>(number: &u64, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(number)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<u64, D::Error> {
        <&RawValue>::deserialize(input)?
            .get()
            .trim_matches('"')
            .parse()
            .map_err(D::Error::custom)
    }
}

/// Serializes IDs as hex strings, unlike other byte fields in protobuf's JSON mapping.
mod hex_digits {
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(id: &[u8], out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&hex::encode(id))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Vec<u8>, D::Error> {
        hex::decode(<&str>::deserialize(input)?).map_err(D::Error::custom)
    }
}

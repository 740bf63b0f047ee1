//! Message framing and status code handling for OTLP over gRPC.
//!
//! tonic's client is not used, because it panics if a server sends status details that are not valid base64.
//!
//! See the gRPC docs, "gRPC over HTTP2", the "OTLP specification", and `status.proto` and `error_details.proto` in
//! `google.rpc`.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use http::{HeaderMap, Response};
use percent_encoding::percent_decode;
use prost::Message;
use weft_outbound::ResponseTrailers;
use weft_proxy::http::grpc::{GrpcStatus, STATUS};

use super::protocol::{ExportError, excerpt};

pub(super) const DEFAULT_PORT: u16 = 4317;
pub(super) const EXPORT_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

/// Length of the gRPC message prefix: a compression flag followed by a four-byte length.
const PREFIX_BYTES: usize = 5;

/// Status codes that OTLP always retries. `RESOURCE_EXHAUSTED` is only retried if the response contains a `RetryInfo`.
const RETRYABLE: [&str; 6] = [
    "CANCELLED",
    "DEADLINE_EXCEEDED",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNAVAILABLE",
    "DATA_LOSS",
];

/// Returns `true` if the header is reserved by gRPC and cannot be sent as metadata.
pub(super) fn is_reserved_header(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name == "content-type" || name.starts_with("grpc-")
}

/// Builds a request body containing a single uncompressed message.
pub(super) fn frame(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut body = Vec::with_capacity(PREFIX_BYTES + length);
    body.push(0);
    body.extend(
        u32::try_from(length)
            .expect("a batch is far below 4 GiB")
            .to_be_bytes(),
    );
    message.encode(&mut body).expect("a vector grows as needed");
    body
}

pub(super) fn has_status(response: &Response<Bytes>) -> bool {
    status_fields(response).contains_key(STATUS)
}

/// Returns the message of a successful response, or an error based on the gRPC status.
pub(super) fn message(response: &Response<Bytes>) -> Result<&[u8], ExportError> {
    let fields = status_fields(response);
    let Some(status) = fields.get(STATUS) else {
        return Err(ExportError::Permanent {
            message: "the response has no gRPC status; check the port and tracing_protocol"
                .to_owned(),
        });
    };
    let status = GrpcStatus::parse(status.as_bytes());
    if status == GrpcStatus::OK {
        return Ok(response.body().get(PREFIX_BYTES..).unwrap_or_default());
    }
    let text = fields
        .get("grpc-message")
        .map(|text| percent_decode(text.as_bytes()).decode_utf8_lossy())
        .unwrap_or_default();
    let message = format!("gRPC status {}: {}", status.name(), excerpt(&text));
    let delay = retry_delay(fields);
    let is_retryable = RETRYABLE.contains(&status.name())
        || status == GrpcStatus::RESOURCE_EXHAUSTED && delay.is_some();
    Err(if is_retryable {
        let pause = delay.unwrap_or_default();
        ExportError::Retryable { message, pause }
    } else {
        ExportError::Permanent { message }
    })
}

/// Returns the fields that carry the gRPC status: the trailers, or the headers of a trailers-only response.
fn status_fields(response: &Response<Bytes>) -> &HeaderMap {
    match response.extensions().get() {
        Some(ResponseTrailers(trailers)) => trailers,
        None => response.headers(),
    }
}

/// Returns the retry delay from the `RetryInfo` in the status details, if present.
fn retry_delay(fields: &HeaderMap) -> Option<Duration> {
    let encoded = fields.get("grpc-status-details-bin")?.to_str().ok()?;
    // Padding is optional in binary metadata.
    let status = STANDARD_NO_PAD.decode(encoded.trim_end_matches('=')).ok()?;
    let details = RpcStatus::decode(&status[..]).ok()?.details;
    let detail = details
        .iter()
        .find(|detail| detail.type_url.ends_with("/google.rpc.RetryInfo"))?;
    let delay = RetryInfo::decode(&detail.value[..]).ok()?.retry_delay;
    let seconds = Duration::from_secs(delay.seconds.try_into().unwrap_or(0));
    Some(seconds + Duration::from_nanos(delay.nanos.try_into().unwrap_or(0)))
}

/// `google.rpc.Status` without the code and message fields, which are also available in the trailers.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(message, repeated, tag = "3")]
    details: Vec<StatusDetail>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
struct StatusDetail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, required, tag = "1")]
    retry_delay: RetryDelay,
}

/// `google.protobuf.Duration`.
#[derive(Clone, PartialEq, Message)]
struct RetryDelay {
    #[prost(int64, tag = "1")]
    seconds: i64,
    #[prost(int32, tag = "2")]
    nanos: i32,
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn failure(code: u32, details: &str) -> ExportError {
        let response = Response::builder()
            .header(STATUS, code)
            .header("grpc-message", "100%25 full")
            .header("grpc-status-details-bin", details);
        message(&response.body(Bytes::new()).unwrap()).unwrap_err()
    }

    /// Returns the pause before the retry, or `None` if the request is not retried.
    fn pause(code: u32, details: &str) -> Option<Duration> {
        match failure(code, details) {
            ExportError::Permanent { .. } => None,
            ExportError::Retryable { pause, .. } => Some(pause),
        }
    }

    fn details(type_name: &str, seconds: i64, nanos: i32) -> String {
        let retry_delay = RetryDelay { seconds, nanos };
        let details = vec![StatusDetail {
            type_url: format!("type.googleapis.com/google.rpc.{type_name}"),
            value: RetryInfo { retry_delay }.encode_to_vec(),
        }];
        STANDARD.encode(RpcStatus { details }.encode_to_vec())
    }

    #[test]
    fn only_status_codes_listed_in_otlp_spec_are_retried() {
        let retried =
            |details: &str| Vec::from_iter((1..=17).filter(|code| pause(*code, details).is_some()));
        assert_eq!(retried(""), [1, 4, 10, 11, 14, 15]);
        assert_eq!(
            retried(&details("RetryInfo", 0, 0)),
            [1, 4, 8, 10, 11, 14, 15]
        );
    }

    #[test]
    fn retry_info_sets_pause_duration() {
        let padded = details("RetryInfo", 30, 500_000_000);
        assert!(padded.ends_with('='));
        for encoded in [&padded, padded.trim_end_matches('=')] {
            assert_eq!(pause(14, encoded), Some(Duration::from_millis(30_500)));
        }
        assert_eq!(
            pause(14, &details("RetryInfo", -1, -1)),
            Some(Duration::ZERO)
        );
        assert!(
            pause(14, &details("RetryInfo", i64::MAX, i32::MAX)) > Some(Duration::from_hours(1))
        );
    }

    #[test]
    fn unrelated_or_invalid_status_details_are_ignored() {
        for encoded in [&details("BadRequest", 5, 0), "not base64!", "////"] {
            assert_eq!(pause(14, encoded), Some(Duration::ZERO), "{encoded}");
            assert_eq!(pause(8, encoded), None, "{encoded}");
        }
    }

    #[test]
    fn error_contains_status_name_and_decoded_message() {
        let message = "gRPC status RESOURCE_EXHAUSTED: 100% full".to_owned();
        assert_eq!(failure(8, ""), ExportError::Permanent { message });
    }
}

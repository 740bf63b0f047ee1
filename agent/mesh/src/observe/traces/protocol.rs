//! Builds the request for a batch of spans and interprets the collector's response. Performs no I/O.
//!
//! See the sections on failures and throttling in the OpenTelemetry "OTLP specification".

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Request, Response, Version, header};
use prost::Message as _;
use weft_base::platform;
use weft_outbound::retry_after;
use weft_proxy::observe::trace::SpanEncoding;

use super::otlp::{OtlpRequest, OtlpResponse, QueuedSpans, RejectedSpans};
use super::{collector_url, grpc, zipkin};

/// Maximum number of characters logged from a collector's message.
const MESSAGE_CHARS_MAX: usize = 200;

/// The endpoint and settings used to export spans. Spans with equal targets can share a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CollectorTarget {
    pub(super) endpoint: String,
    pub(super) encoding: SpanEncoding,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) authorities: String,
}

/// An error from exporting spans to a collector.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExportError {
    /// The request must not be retried.
    Permanent { message: String },
    /// The request may be retried. If `pause` is non-zero, the collector wants no requests at all for that long.
    Retryable { message: String, pause: Duration },
}

impl CollectorTarget {
    pub(super) fn request(&self, batch: Vec<QueuedSpans>) -> Result<Request<Bytes>, String> {
        let (content_type, body) = encode(&batch, self.encoding);
        let mut request = Request::post(collector_url(&self.endpoint, self.encoding)?)
            .header(header::CONTENT_TYPE, content_type);
        if self.encoding == SpanEncoding::OtlpGrpc {
            request = request
                .version(Version::HTTP_2)
                .header(header::TE, "trailers");
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        request.body(body.into()).map_err(|error| error.to_string())
    }

    /// Interprets the collector's response. Returns the spans rejected in a successful response, or an error if the
    /// whole request failed.
    pub(super) fn outcome(
        &self,
        response: Result<Response<Bytes>, String>,
        now: SystemTime,
    ) -> Result<RejectedSpans, ExportError> {
        let response = response.map_err(|error| ExportError::Retryable {
            message: self.with_protocol_hint(error),
            pause: Duration::ZERO,
        })?;
        // A load balancer in front of a gRPC server may respond with only an HTTP status. gRPC maps the statuses that
        // OTLP/HTTP retries to `UNAVAILABLE`, so the HTTP retry rules apply here too.
        if self.encoding != SpanEncoding::OtlpGrpc || !grpc::has_status(&response) {
            check_http_status(&response, now)?;
        }
        let body = response.body();
        let details = match self.encoding {
            SpanEncoding::OtlpGrpc => OtlpResponse::decode(grpc::message(&response)?).ok(),
            SpanEncoding::OtlpProtobuf => OtlpResponse::decode(&body[..]).ok(),
            SpanEncoding::OtlpJson => serde_json::from_slice(body).ok(),
            SpanEncoding::Zipkin => None,
        };
        // A response without details means that all spans were accepted.
        let mut rejected = details.unwrap_or_default().partial_success;
        rejected.error_message = excerpt(&rejected.error_message);
        Ok(rejected)
    }

    /// Returns the URL for logging, without the password or the query string, which may contain an API key.
    pub(super) fn url_for_log(&self) -> String {
        let url = collector_url(&self.endpoint, self.encoding)
            .unwrap_or_default()
            .to_string();
        url.split('?').next().unwrap_or_default().to_owned()
    }

    /// Adds a hint to `error` if plain HTTP was sent to the default gRPC port. A gRPC server closes HTTP/1.1
    /// connections without an explanation.
    fn with_protocol_hint(&self, error: String) -> String {
        let port = collector_url(&self.endpoint, self.encoding)
            .ok()
            .and_then(|url| url.port_u16());
        if self.encoding != SpanEncoding::OtlpGrpc && port == Some(grpc::DEFAULT_PORT) {
            format!("{error}; if this port serves gRPC, set tracing_protocol to grpc")
        } else {
            error
        }
    }
}

/// Encodes a batch, and returns the content type and the request body.
fn encode(batch: &[QueuedSpans], encoding: SpanEncoding) -> (&'static str, Vec<u8>) {
    let host = platform::host_name();
    let otlp = || OtlpRequest::new(batch, &host);
    let json = match encoding {
        SpanEncoding::OtlpGrpc => return ("application/grpc", grpc::frame(&otlp())),
        SpanEncoding::OtlpProtobuf => return ("application/x-protobuf", otlp().encode_to_vec()),
        SpanEncoding::OtlpJson => serde_json::to_vec(&otlp()),
        SpanEncoding::Zipkin => serde_json::to_vec(&zipkin::spans(batch, &host)),
    };
    ("application/json", json.expect("all keys are strings"))
}

fn check_http_status(response: &Response<Bytes>, now: SystemTime) -> Result<(), ExportError> {
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let body = excerpt(&String::from_utf8_lossy(response.body()));
    let message = format!("status {status}: {body}");
    Err(if matches!(status.as_u16(), 429 | 502..=504) {
        let pause = retry_after(response.headers(), now).unwrap_or_default();
        ExportError::Retryable { message, pause }
    } else {
        ExportError::Permanent { message }
    })
}

/// Truncates a collector's message to `MESSAGE_CHARS_MAX` characters.
pub(super) fn excerpt(message: &str) -> String {
    message.chars().take(MESSAGE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use http::HeaderMap;
    use weft_outbound::ResponseTrailers;

    use super::*;

    fn target(encoding: SpanEncoding) -> CollectorTarget {
        CollectorTarget {
            endpoint: "http://collector:4317".to_owned(),
            encoding,
            headers: [("x-key".to_owned(), "secret".to_owned())].into(),
            authorities: String::new(),
        }
    }

    fn grpc_outcome(response: http::Result<Response<Bytes>>) -> Result<RejectedSpans, ExportError> {
        target(SpanEncoding::OtlpGrpc).outcome(Ok(response.unwrap()), UNIX_EPOCH)
    }

    #[test]
    fn grpc_request_contains_framed_message_and_configured_headers() {
        let batch = || {
            vec![QueuedSpans {
                service: "web".to_owned(),
                export: Default::default(),
                lines: b"{\"name\":\"GET\"}\n".to_vec(),
            }]
        };
        let request = target(SpanEncoding::OtlpGrpc).request(batch()).unwrap();
        assert_eq!(request.version(), Version::HTTP_2);
        assert_eq!(
            ["content-type", "te", "x-key"].map(|name| &request.headers()[name]),
            ["application/grpc", "trailers", "secret"]
        );
        let message = target(SpanEncoding::OtlpProtobuf)
            .request(batch())
            .unwrap()
            .into_body();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        assert_eq!(request.body(), &[&[0][..], &length, &message].concat());
    }

    #[test]
    fn grpc_response_reports_partial_success() {
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 0.into());
        let body = Bytes::from_static(b"\0\0\0\0\x09\x0a\x07\x08\x03\x12\x03old");
        let response = Response::builder().extension(ResponseTrailers(trailers));
        let rejected = grpc_outcome(response.body(body)).unwrap();
        assert_eq!(
            (rejected.rejected_spans, &*rejected.error_message),
            (3, "old")
        );
    }

    #[test]
    fn http_status_is_used_when_grpc_status_is_missing() {
        let outcome = |status: u16| {
            let response = Response::builder().status(status).header("retry-after", 7);
            grpc_outcome(response.body(Bytes::new()))
        };
        assert!(
            matches!(outcome(503), Err(ExportError::Retryable { pause, .. }) if pause.as_secs() == 7)
        );
        for status in [200, 404, 500] {
            assert!(
                matches!(outcome(status), Err(ExportError::Permanent { .. })),
                "{status}"
            );
        }
    }

    #[test]
    fn connection_error_on_grpc_port_includes_protocol_hint() {
        for (encoding, has_hint) in [
            (SpanEncoding::OtlpJson, true),
            (SpanEncoding::OtlpGrpc, false),
        ] {
            let outcome = target(encoding).outcome(Err("closed".to_owned()), UNIX_EPOCH);
            let Err(ExportError::Retryable { message, .. }) = outcome else {
                panic!("a connection error is retryable");
            };
            assert_eq!(message.contains("tracing_protocol"), has_hint, "{message}");
        }
    }
}

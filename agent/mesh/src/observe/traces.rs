//! Sends the proxies' trace spans to an OpenTelemetry collector.
//!
//! Owns: which collector a proxy's spans go to ([`plan`]), and one OTLP/HTTP request for each batch.
//! Never: creates spans, or keeps them beyond the timeout of their batch: then they are lost, and counted.
//! Source: OpenTelemetry, "OTLP specification", OTLP/HTTP with JSON.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Uri, header};
use http_body_util::Full;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::sync::Semaphore;
use weft_base::Backoff;
use weft_proto::v1;
use weft_proxy::observe::access_log::ALL;
use weft_proxy::observe::trace::TracePlan;

use crate::problem::ProxyProblem;

/// Maximum number of batches in flight; further ones are dropped.
const SENDING_MAX: usize = 4;
/// Timeout for sending a batch.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Pauses before a busy collector gets a batch again.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
const ANSWER_BYTES_MAX: usize = 64 * 1024;

/// The tracing settings of a proxy, from `proxy-defaults` and its registration; `None` if it has no collector.
pub(crate) fn plan(service: &v1::Service, problems: &mut Vec<ProxyProblem>) -> Option<TracePlan> {
    let proxy: Value = serde_json::from_str(&service.proxy_json).unwrap_or_default();
    let config = &proxy["Config"];
    let endpoint = config["tracing_endpoint"]
        .as_str()
        .filter(|text| !text.is_empty())?;
    if let Err(why) = parse_endpoint(endpoint) {
        let what = format!("tracing_endpoint {endpoint:?}: {why}");
        problems.push(ProxyProblem::new("proxy.tracing", what));
        return None;
    }
    let percent = config["tracing_percent"].as_f64();
    let share = percent.map_or(ALL, |percent| {
        (percent.clamp(0.0, 100.0) * 100.0).round() as u32
    });
    Some(TracePlan {
        endpoint: endpoint.to_owned(),
        share,
    })
}

/// Host and port of a collector, and the path of the request.
fn parse_endpoint(endpoint: &str) -> Result<(String, Uri), &'static str> {
    let uri: Uri = endpoint.parse().map_err(|_| "not a URL")?;
    if uri.scheme_str() != Some("http") {
        return Err(
            "only http:// is supported; run a collector on this machine that forwards spans over TLS",
        );
    }
    let authority = uri.authority().ok_or("the URL has no host")?;
    let port = authority.port_u16().unwrap_or(4318);
    let path = match uri.path() {
        "" | "/" => "/v1/traces",
        path => path,
    };
    let query = uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    let path = format!("{path}{query}")
        .parse()
        .map_err(|_| "the URL has an invalid path")?;
    Ok((format!("{}:{port}", authority.host()), path))
}

/// Sends spans to collectors and counts them.
#[derive(Clone)]
pub(crate) struct TraceCollector {
    permits: Arc<Semaphore>,
    spans: Counter,
    lost: Counter,
}

impl Default for TraceCollector {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(SENDING_MAX)),
            spans: Counter::default(),
            lost: Counter::default(),
        }
    }
}

impl TraceCollector {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "weft_proxy_spans",
            "Trace spans that a collector accepted",
            self.spans.clone(),
        );
        registry.register(
            "weft_proxy_spans_lost",
            "Trace spans that were dropped, or that no collector accepted",
            self.lost.clone(),
        );
    }

    /// Sends spans of `service`, one per line, in a background task.
    pub(crate) fn send(&self, endpoint: String, service: &str, lines: &[u8]) {
        let count = lines.iter().filter(|byte| **byte == b'\n').count() as u64;
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            self.lost.inc_by(count);
            return;
        };
        let body = request_of(service, lines);
        let (spans, lost) = (self.spans.clone(), self.lost.clone());
        tokio::spawn(async move {
            let posting = tokio::time::timeout(SEND_TIMEOUT, post(&endpoint, body)).await;
            let posted = posting.unwrap_or_else(|_| Err("not accepted within 5 s".to_owned()));
            match posted {
                Ok((rejected, why)) => {
                    let rejected = rejected.min(count);
                    spans.inc_by(count - rejected);
                    lost.inc_by(rejected);
                    if rejected > 0 {
                        tracing::debug!(
                            reason = "proxy.tracing",
                            url = endpoint,
                            rejected,
                            error = why,
                            "the trace collector rejected some spans"
                        );
                    }
                }
                Err(why) => {
                    lost.inc_by(count);
                    tracing::debug!(
                        reason = "proxy.tracing",
                        url = endpoint,
                        error = why,
                        "cannot send spans to the trace collector"
                    );
                }
            }
            drop(permit);
        });
    }
}

fn request_of(service: &str, lines: &[u8]) -> Bytes {
    let name = Value::from(service);
    let mut body = format!(
        r#"{{"resourceSpans":[{{"resource":{{"attributes":[{{"key":"service.name","value":{{"stringValue":{name}}}}}]}},"scopeSpans":[{{"scope":{{"name":"weft"}},"spans":["#
    )
    .into_bytes();
    let lines = lines.split(|byte| *byte == b'\n');
    for (number, line) in lines.filter(|line| !line.is_empty()).enumerate() {
        if number > 0 {
            body.push(b',');
        }
        body.extend_from_slice(line);
    }
    body.extend_from_slice(b"]}]}]}");
    body.into()
}

/// Returns how many spans the collector rejected, and why.
async fn post(endpoint: &str, body: Bytes) -> Result<(u64, String), String> {
    let (address, path) = parse_endpoint(endpoint)?;
    let mut backoff = BACKOFF;
    loop {
        let (status, text) = post_once(&address, path.clone(), body.clone()).await?;
        match status.as_u16() {
            200..300 => return Ok(rejected(&text)),
            429 | 502 | 503 | 504 => tokio::time::sleep(backoff.fail()).await,
            _ => return Err(format!("{status}: {}", String::from_utf8_lossy(&text))),
        }
    }
}

async fn post_once(
    address: &str,
    path: Uri,
    body: Bytes,
) -> Result<(http::StatusCode, Bytes), String> {
    let stream = weft_outbound::connect(address, |_| None)
        .await
        .map_err(|error| error.to_string())?;
    let request = Request::builder()
        .method(Method::POST)
        .uri(path)
        .header(header::HOST, address)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(body))
        .map_err(|error| error.to_string())?;
    let response = weft_outbound::exchange(Box::new(stream), request).await?;
    let status = response.status();
    let text = weft_outbound::read_body(response.into_body(), ANSWER_BYTES_MAX)
        .await
        .unwrap_or_default();
    Ok((status, text))
}

/// How many spans a response rejects, and why. A response without details accepts all.
fn rejected(answer: &[u8]) -> (u64, String) {
    let answer: Value = serde_json::from_slice(answer).unwrap_or_default();
    let partial = &answer["partialSuccess"];
    let count = match &partial["rejectedSpans"] {
        // JSON encodes protobuf's 64-bit integers as strings.
        Value::String(text) => text.parse().ok(),
        number => number.as_u64(),
    };
    let why = partial["errorMessage"].as_str().unwrap_or_default();
    (count.unwrap_or_default(), why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_found_by_its_url() {
        let found =
            |endpoint| parse_endpoint(endpoint).map(|(address, path)| format!("{address} {path}"));
        assert_eq!(
            found("http://127.0.0.1:4318/v1/traces").unwrap(),
            "127.0.0.1:4318 /v1/traces"
        );
        assert_eq!(
            found("http://collector").unwrap(),
            "collector:4318 /v1/traces"
        );
        for odd in ["https://collector", "collector:4318", "", "/v1/traces"] {
            assert!(found(odd).is_err(), "{odd}");
        }
    }

    #[test]
    fn spans_that_a_collector_rejects_are_counted() {
        let cases = [
            (
                r#"{"partialSuccess":{"rejectedSpans":"3","errorMessage":"old"}}"#,
                3,
                "old",
            ),
            (r#"{"partialSuccess":{"rejectedSpans":2}}"#, 2, ""),
            (r#"{"partialSuccess":{}}"#, 0, ""),
            ("{}", 0, ""),
            ("", 0, ""),
        ];
        for (answer, count, why) in cases {
            assert_eq!(
                rejected(answer.as_bytes()),
                (count, why.to_owned()),
                "{answer}"
            );
        }
    }

    #[test]
    fn spans_are_one_request() {
        let body = request_of("we\"b", b"{\"name\":\"a\"}\n{\"name\":\"b\"}\n");
        let body: Value = serde_json::from_slice(&body).unwrap();
        let resource = &body["resourceSpans"][0];
        assert_eq!(
            resource["resource"]["attributes"][0]["value"]["stringValue"],
            "we\"b"
        );
        assert_eq!(resource["scopeSpans"][0]["spans"][1]["name"], "b");
    }
}

//! The queues of spans for collectors, and the requests that empty them.
//!
//! Owns: batches with the spans of many services, their retries, and the bounds of the queues.
//! Never: lets one collector delay another. Spans that are lost are counted and logged.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use prost::Message as _;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use weft_base::Backoff;
use weft_outbound::{AddressPolicy, HttpProviderClient, ProviderClient};
use weft_proxy::observe::trace::SpanEncoding;

use super::otlp::{OtlpRequest, OtlpResponse, QueuedSpans, RejectedSpans};
use super::{collector_url, zipkin};

/// Maximum number of open requests to one collector.
const SENDING_MAX: usize = 4;
/// Maximum size of the spans that wait for one collector, and for all.
const QUEUE_BYTES_MAX: usize = 8 << 20;
const ALL_BYTES_MAX: usize = 4 * QUEUE_BYTES_MAX;
/// Size at which a batch is full. Many servers accept 1 MiB.
const BATCH_BYTES: usize = 768 << 10;
/// Time for a batch with all its attempts.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// Time for the last spans when the agent stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Sends spans to collectors and counts them.
#[derive(Clone)]
pub(crate) struct TraceCollector {
    client: Arc<dyn ProviderClient>,
    queues: Arc<Mutex<BTreeMap<CollectorTarget, SpanQueue>>>,
    emptied: Arc<Notify>,
    logged_at: Arc<Mutex<Option<Instant>>>,
    spans: Counter,
    lost: Counter,
}

/// Spans with equal targets can share a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct CollectorTarget {
    endpoint: String,
    encoding: SpanEncoding,
    headers: BTreeMap<String, String>,
    authorities: String,
}

#[derive(Default)]
struct SpanQueue {
    waiting: VecDeque<QueuedSpans>,
    bytes: usize,
    senders: usize,
}

impl Default for TraceCollector {
    fn default() -> Self {
        Self {
            client: Arc::new(HttpProviderClient(AddressPolicy::ConfigEntries)),
            queues: Arc::default(),
            emptied: Arc::default(),
            logged_at: Arc::default(),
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

    /// Queues spans, which a background task sends.
    pub(crate) fn send(&self, endpoint: String, spans: QueuedSpans) {
        let export = &spans.export;
        let target = CollectorTarget {
            endpoint,
            encoding: export.encoding(),
            headers: export.headers.clone(),
            authorities: export.authorities.clone(),
        };
        let mut queues = self.queues.lock();
        let all_bytes: usize = queues.values().map(|queue| queue.bytes).sum();
        if all_bytes >= ALL_BYTES_MAX
            || queues
                .get(&target)
                .is_some_and(|queue| queue.bytes >= QUEUE_BYTES_MAX)
        {
            return self.lose(&target, spans.count(), "too many spans are waiting for it");
        }
        let queue = queues.entry(target.clone()).or_default();
        queue.bytes += spans.lines.len();
        queue.waiting.push_back(spans);
        if queue.senders == 0 || queue.senders < SENDING_MAX && queue.bytes >= BATCH_BYTES {
            queue.senders += 1;
            tokio::spawn(self.clone().send_batches(target));
        }
    }

    /// Waits a moment for the queued spans to be sent.
    pub(crate) async fn flush(&self) {
        let waiting = async {
            while !self.queues.lock().is_empty() {
                self.emptied.notified().await;
            }
        };
        let _ = timeout(FLUSH_TIMEOUT, waiting).await;
    }

    async fn send_batches(self, target: CollectorTarget) {
        while let Some(batch) = self.next_batch(&target) {
            let count: u64 = batch.iter().map(QueuedSpans::count).sum();
            let (lost, why) = match self.post(&target, encode(batch, target.encoding)).await {
                Ok(rejected) => (rejected.rejected_spans.min(count), rejected.error_message),
                Err(why) => (count, why),
            };
            self.spans.inc_by(count - lost);
            if lost > 0 {
                self.lose(&target, lost, &why);
            }
        }
        self.emptied.notify_one();
    }

    /// `None`: the queue is empty, and has one sender less.
    fn next_batch(&self, target: &CollectorTarget) -> Option<Vec<QueuedSpans>> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(target)?;
        if !queue.waiting.is_empty() {
            return Some(queue.take_batch());
        }
        queue.senders -= 1;
        if queue.senders == 0 {
            queues.remove(target);
        }
        None
    }

    async fn post(
        &self,
        target: &CollectorTarget,
        (content_type, body): (&str, Bytes),
    ) -> Result<RejectedSpans, String> {
        let mut request = Request::post(collector_url(&target.endpoint, target.encoding)?)
            .header(header::CONTENT_TYPE, content_type);
        for (name, value) in &target.headers {
            request = request.header(name, value);
        }
        let request = request.body(body).map_err(|error| error.to_string())?;
        let (mut backoff, mut last_error) = (BACKOFF, format!("no answer within {SEND_TIMEOUT:?}"));
        let attempts = async {
            loop {
                let mut pause = backoff.fail();
                match self.client.send(request.clone(), &target.authorities).await {
                    Ok(response) if response.status().is_success() => {
                        return Some(rejected(response.body(), target.encoding));
                    }
                    Ok(response) => {
                        last_error = format!(
                            "status {}: {:.200}",
                            response.status(),
                            String::from_utf8_lossy(response.body())
                        );
                        pause = pause.max(retry_after(&response)?);
                    }
                    Err(why) => last_error = why,
                }
                sleep(pause).await;
            }
        };
        timeout(SEND_TIMEOUT, attempts)
            .await
            .ok()
            .flatten()
            .ok_or(last_error)
    }

    fn lose(&self, target: &CollectorTarget, spans: u64, error: &str) {
        self.lost.inc_by(spans);
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            // The endpoint may have a password, and its query a key.
            let url = collector_url(&target.endpoint, target.encoding)
                .unwrap_or_default()
                .to_string();
            let url = url.split('?').next();
            tracing::warn!(
                reason = "proxy.tracing",
                url,
                spans,
                error,
                "the trace collector has not accepted spans"
            );
        }
    }
}

impl SpanQueue {
    fn take_batch(&mut self) -> Vec<QueuedSpans> {
        let (mut batch, mut room) = (Vec::new(), BATCH_BYTES);
        while room > 0
            && let Some(mut spans) = self.waiting.pop_front()
        {
            let end = spans
                .lines
                .iter()
                .skip(room)
                .position(|byte| *byte == b'\n')
                .map(|at| room + at + 1);
            if let Some(end) = end.filter(|end| *end < spans.lines.len()) {
                self.waiting.push_front(QueuedSpans {
                    service: spans.service.clone(),
                    export: spans.export.clone(),
                    lines: spans.lines.split_off(end),
                });
            }
            room = room.saturating_sub(spans.lines.len());
            self.bytes -= spans.lines.len();
            batch.push(spans);
        }
        batch
    }
}

/// The content type and the body of a request.
fn encode(batch: Vec<QueuedSpans>, encoding: SpanEncoding) -> (&'static str, Bytes) {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    let json = match encoding {
        SpanEncoding::OtlpProtobuf => {
            return (
                "application/x-protobuf",
                OtlpRequest::new(&batch, &host).encode_to_vec().into(),
            );
        }
        SpanEncoding::OtlpJson => serde_json::to_vec(&OtlpRequest::new(&batch, &host)),
        SpanEncoding::Zipkin => serde_json::to_vec(&zipkin::spans(&batch, &host)),
    };
    ("application/json", json.expect("all keys are texts").into())
}

/// A response without details accepts all spans.
fn rejected(body: &[u8], encoding: SpanEncoding) -> RejectedSpans {
    let response = match encoding {
        SpanEncoding::OtlpProtobuf => OtlpResponse::decode(body).ok(),
        SpanEncoding::OtlpJson => serde_json::from_slice(body).ok(),
        SpanEncoding::Zipkin => None,
    };
    response.unwrap_or_default().partial_success
}

/// The pause that a busy collector asks for; `None`: the request must not be repeated.
fn retry_after(response: &Response<Bytes>) -> Option<Duration> {
    let seconds = response
        .headers()
        .get(header::RETRY_AFTER)
        .and_then(|text| text.to_str().ok()?.parse().ok());
    matches!(response.status().as_u16(), 429 | 502..=504)
        .then(|| Duration::from_secs(seconds.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Status and body.
    type ScriptedAnswer = (u16, &'static str);

    /// Gives its answers in turn, then accepts everything. Keeps the number of spans in each request.
    struct ScriptedCollector(Mutex<(Vec<ScriptedAnswer>, Vec<usize>)>);

    #[async_trait::async_trait]
    impl ProviderClient for ScriptedCollector {
        async fn send(&self, request: Request<Bytes>, _: &str) -> Result<Response<Bytes>, String> {
            let (answers, sizes) = &mut *self.0.lock();
            let sent: OtlpRequest = serde_json::from_slice(request.body()).unwrap();
            sizes.push(
                sent.resource_spans
                    .iter()
                    .map(|one| one.scope_spans[0].spans.len())
                    .sum(),
            );
            let (status, body) = if answers.is_empty() {
                (200, "")
            } else {
                answers.remove(0)
            };
            Response::builder()
                .status(status)
                .body(body.into())
                .map_err(|_| "connection refused".to_owned())
        }
    }

    /// Sends spans of 1 KiB. Returns the sizes of the requests, and the number of lost spans.
    async fn export(
        services: u64,
        each: u64,
        answers: &[(u16, &'static str)],
    ) -> (Vec<usize>, u64) {
        let client = Arc::new(ScriptedCollector(Mutex::new((
            answers.to_vec(),
            Vec::new(),
        ))));
        let collector = TraceCollector {
            client: client.clone(),
            ..TraceCollector::default()
        };
        for number in 0..services {
            let lines = format!("{:1023}\n", r#"{"name":"GET"}"#)
                .repeat(each as usize)
                .into_bytes();
            collector.send(
                "http://collector".to_owned(),
                QueuedSpans {
                    service: number.to_string(),
                    export: Arc::default(),
                    lines,
                },
            );
        }
        sleep(2 * SEND_TIMEOUT).await;
        assert!(collector.queues.lock().is_empty());
        assert_eq!(
            collector.spans.get() + collector.lost.get(),
            services * each
        );
        (client.0.lock().1.clone(), collector.lost.get())
    }

    #[tokio::test(start_paused = true)]
    async fn spans_of_many_services_share_requests_of_a_bounded_size() {
        assert_eq!(export(50, 2, &[]).await, (vec![100], 0));
        assert_eq!(export(1, 1_000, &[]).await, (vec![769, 231], 0));
        assert_eq!(export(10, 1_024, &[]).await.1, 2_048);
    }

    #[tokio::test(start_paused = true)]
    async fn spans_are_sent_again_unless_the_collector_rejects_them() {
        assert_eq!(export(1, 5, &[(0, ""), (503, "")]).await, (vec![5; 3], 0));
        assert_eq!(export(1, 5, &[(0, ""); 99]).await.1, 5);
        for (answer, lost) in [
            ((401, ""), 5),
            ((200, r#"{"partialSuccess":{"rejectedSpans":"3"}}"#), 3),
            ((200, r#"{"partialSuccess":{"rejectedSpans":2}}"#), 2),
            ((200, r#"{"partialSuccess":{}}"#), 0),
        ] {
            assert_eq!(export(1, 5, &[answer]).await, (vec![5], lost));
        }
    }
}

use bytes::Bytes;
use http::{Request, Response, header};
use weft_proto::ids::UnixMillis;

use super::super::otlp::OtlpRequest;
use super::*;

const ENDPOINT: &str = "http://collector";

/// A response status and body. Status 0 simulates a connection error. For status 429, the body is also used as
/// `Retry-After`.
type ScriptedExportResponse = (u16, &'static str);

/// A mock collector that returns scripted responses in order and then accepts all requests. Also acts as the clock,
/// using tokio's virtual time starting at the Unix epoch.
struct ScriptedCollector {
    answers: Mutex<VecDeque<ScriptedExportResponse>>,
    started_at: Instant,
    /// Arrival time in seconds and span count of each request.
    requests: Mutex<Vec<(u64, usize)>>,
}

#[async_trait::async_trait]
impl ProviderClient for ScriptedCollector {
    async fn send(&self, request: Request<Bytes>, _: &str) -> Result<Response<Bytes>, String> {
        let sent: OtlpRequest = serde_json::from_slice(request.body()).unwrap();
        let resources = sent.resource_spans.iter();
        let spans = resources
            .map(|resource| resource.scope_spans[0].spans.len())
            .sum();
        self.requests
            .lock()
            .push((self.monotonic().as_secs(), spans));
        let (status, text) = self.answers.lock().pop_front().unwrap_or((200, ""));
        // Let other senders start their requests before this response arrives.
        sleep(Duration::from_millis(1)).await;
        let mut response = Response::builder().status(status);
        if status == 429 {
            response = response.header(header::RETRY_AFTER, text);
        }
        response
            .body(text.into())
            .map_err(|_| "connection refused".to_owned())
    }
}

impl Clock for ScriptedCollector {
    fn monotonic(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(self.monotonic().as_millis().try_into().unwrap())
    }
}

struct ExportFixture {
    collector: TraceCollector,
    server: Arc<ScriptedCollector>,
    queued_spans: u64,
}

impl ExportFixture {
    fn new(answers: &[ScriptedExportResponse]) -> Self {
        let server = Arc::new(ScriptedCollector {
            answers: Mutex::new(answers.iter().copied().collect()),
            started_at: Instant::now(),
            requests: Mutex::default(),
        });
        Self {
            collector: TraceCollector::new(server.clone(), server.clone()),
            server,
            queued_spans: 0,
        }
    }

    /// Queues `count` spans of 1 KiB each for a new service.
    fn queue(&mut self, endpoint: &str, count: u64) {
        let spans = QueuedSpans {
            service: self.queued_spans.to_string(),
            export: Arc::default(),
            lines: format!("{:1023}\n", r#"{"name":"GET"}"#)
                .repeat(count as usize)
                .into_bytes(),
        };
        self.collector.send(endpoint.to_owned(), spans);
        self.queued_spans += count;
    }

    /// Waits for the export to finish, and returns the received requests and the number of lost spans.
    async fn finish(self) -> (Vec<(u64, usize)>, u64) {
        sleep(2 * PAUSE_MAX).await;
        assert!(self.collector.queues.lock().is_empty());
        let lost = self.collector.lost.get();
        assert_eq!(self.collector.spans.get() + lost, self.queued_spans);
        (self.server.requests.lock().clone(), lost)
    }
}

/// Exports spans, and returns the span count of each request and the number of lost spans.
async fn export(services: u64, each: u64, answers: &[ScriptedExportResponse]) -> (Vec<usize>, u64) {
    let mut fixture = ExportFixture::new(answers);
    for _ in 0..services {
        fixture.queue(ENDPOINT, each);
    }
    let (requests, lost) = fixture.finish().await;
    (requests.into_iter().map(|(_, spans)| spans).collect(), lost)
}

#[tokio::test(start_paused = true)]
async fn spans_from_many_services_are_batched_up_to_size_limit() {
    assert_eq!(export(50, 2, &[]).await, (vec![100], 0));
    assert_eq!(export(1, 1_000, &[]).await, (vec![769, 231], 0));
    assert_eq!(export(10, 1_024, &[]).await.1, 2_048);
}

#[tokio::test(start_paused = true)]
async fn export_is_retried_unless_collector_rejects_spans() {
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

#[tokio::test(start_paused = true)]
async fn batch_is_retried_after_requested_pause() {
    for (retry_after, resumed_at) in [
        ("30", 30),
        ("Thu, 01 Jan 1970 00:10:00 GMT", 600),
        ("99999999999999999999", PAUSE_MAX.as_secs()),
        ("soon", 0),
    ] {
        let mut fixture = ExportFixture::new(&[(429, retry_after)]);
        fixture.queue(ENDPOINT, 5);
        assert_eq!(
            fixture.finish().await,
            (vec![(0, 5), (resumed_at, 5)], 0),
            "{retry_after}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn pause_applies_to_all_batches_for_same_collector() {
    let mut fixture = ExportFixture::new(&[(429, "30")]);
    fixture.queue(ENDPOINT, 5);
    sleep(Duration::from_secs(1)).await;
    // A full batch starts a second sender.
    fixture.queue(ENDPOINT, 768);
    fixture.queue("http://other", 7);
    let (mut requests, lost) = fixture.finish().await;
    requests.sort_unstable();
    assert_eq!(
        (requests, lost),
        (vec![(0, 5), (1, 7), (30, 5), (30, 768)], 0)
    );
}

#[tokio::test(start_paused = true)]
async fn longest_concurrent_pause_takes_effect() {
    for answers in [[(429, "20"), (429, "40")], [(429, "40"), (429, "20")]] {
        let mut fixture = ExportFixture::new(&answers);
        fixture.queue(ENDPOINT, 769);
        fixture.queue(ENDPOINT, 769);
        assert_eq!(
            fixture.finish().await,
            (vec![(0, 769), (0, 769), (40, 769), (40, 769)], 0)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn pause_remains_in_effect_after_batch_is_dropped() {
    let mut fixture = ExportFixture::new(&[(429, "200"); 3]);
    fixture.queue(ENDPOINT, 5);
    sleep(Duration::from_secs(450)).await;
    fixture.queue(ENDPOINT, 7);
    assert_eq!(
        fixture.finish().await,
        (vec![(0, 5), (200, 5), (400, 5), (600, 7)], 5)
    );
}

#[tokio::test(start_paused = true)]
async fn queue_size_is_bounded_during_pause() {
    let mut fixture = ExportFixture::new(&[(429, "30")]);
    fixture.queue(ENDPOINT, 5);
    sleep(Duration::from_secs(1)).await;
    for _ in 0..10 {
        fixture.queue(ENDPOINT, 1_024);
    }
    assert_eq!(fixture.finish().await.1, 2_048);
}

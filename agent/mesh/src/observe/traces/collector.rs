//! Queues trace spans and exports them to collectors.
//!
//! Each collector has its own bounded queue, so a slow collector does not delay the other collectors. A batch may
//! contain spans from many services. When a collector requests a pause, no requests are sent to it until the pause
//! ends. Lost spans are counted and logged.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use weft_base::{Backoff, LogThrottle, jittered};
use weft_outbound::{AddressPolicy, HttpProviderClient, ProviderClient};
use weft_proto::clock::{Clock, SystemClock};

use super::otlp::{QueuedSpans, RejectedSpans};
use super::protocol::{CollectorTarget, ExportError};

/// Maximum number of in-flight requests per collector.
const IN_FLIGHT_MAX: usize = 4;
/// Maximum size of the queued spans per collector. `ALL_BYTES_MAX` is the limit across all collectors.
const QUEUE_BYTES_MAX: usize = 8 << 20;
const ALL_BYTES_MAX: usize = 4 * QUEUE_BYTES_MAX;
/// Target size of a batch. Many servers limit requests to 1 MiB.
const BATCH_BYTES: usize = 768 << 10;
/// Timeout for sending a batch, including retries. The timeout restarts after a pause requested by the collector.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum retry period for a batch. After this period, a failed batch is dropped even if the collector requests
/// another pause.
const RETRY_PERIOD_MAX: Duration = Duration::from_mins(5);
/// Upper bound for pauses, so that a single bad response cannot stop the export until the agent restarts.
const PAUSE_MAX: Duration = Duration::from_hours(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// Timeout for sending the remaining spans when the agent stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Exports spans to collectors, and counts accepted and lost spans.
#[derive(Clone)]
pub(crate) struct TraceCollector {
    client: Arc<dyn ProviderClient>,
    queues: Arc<Mutex<BTreeMap<CollectorTarget, SpanQueue>>>,
    emptied: Arc<Notify>,
    clock: Arc<dyn Clock>,
    rng: Arc<Mutex<SmallRng>>,
    /// Rate-limits each kind of log message.
    log_throttle: Arc<Mutex<LogThrottle<&'static str>>>,
    spans: Counter,
    lost: Counter,
}

#[derive(Default)]
struct SpanQueue {
    waiting: VecDeque<QueuedSpans>,
    bytes: usize,
    senders: usize,
    /// End of the latest pause that the collector has requested.
    paused_until: Option<Instant>,
}

impl Default for TraceCollector {
    fn default() -> Self {
        Self::new(
            Arc::new(HttpProviderClient(AddressPolicy::ConfigEntries)),
            Arc::new(SystemClock::new()),
        )
    }
}

impl TraceCollector {
    fn new(client: Arc<dyn ProviderClient>, clock: Arc<dyn Clock>) -> Self {
        // The seed only needs to differ between agents, because the RNG is only used for jitter.
        let rng = SmallRng::seed_from_u64(clock.wall().get());
        Self {
            client,
            queues: Arc::default(),
            emptied: Arc::default(),
            clock,
            rng: Arc::new(Mutex::new(rng)),
            log_throttle: Arc::new(Mutex::new(LogThrottle::new(LOG_INTERVAL))),
            spans: Counter::default(),
            lost: Counter::default(),
        }
    }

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

    /// Queues spans to be sent by a background task.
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
            return self.record_loss(&target, spans.count(), "too many spans are waiting for it");
        }
        let queue = queues.entry(target.clone()).or_default();
        queue.bytes += spans.lines.len();
        queue.waiting.push_back(spans);
        if queue.senders == 0 || queue.senders < IN_FLIGHT_MAX && queue.bytes >= BATCH_BYTES {
            queue.senders += 1;
            tokio::spawn(self.clone().send_batches(target));
        }
    }

    /// Waits up to `FLUSH_TIMEOUT` for the queued spans to be sent.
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
            let (lost, why) = match self.export(&target, batch).await {
                Ok(rejected) => (rejected.rejected_spans.min(count), rejected.error_message),
                Err(why) => (count, why),
            };
            self.spans.inc_by(count - lost);
            if lost > 0 {
                self.record_loss(&target, lost, &why);
            } else if !why.is_empty() && self.should_log("warning") {
                tracing::warn!(
                    reason = "proxy.tracing",
                    url = target.url_for_log(),
                    warning = why,
                    "the trace collector has accepted spans with a warning"
                );
            }
            // Wait out any pause first, because the last sender removes the queue, which also stores the pause.
            self.wait_for_pause(&target).await;
        }
        self.emptied.notify_one();
    }

    /// Takes the next batch from the queue. If the queue is empty, unregisters the calling sender and returns `None`.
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

    /// Sends a batch, with retries. On failure, returns the error of the last attempt.
    async fn export(
        &self,
        target: &CollectorTarget,
        batch: Vec<QueuedSpans>,
    ) -> Result<RejectedSpans, String> {
        let request = target.request(batch)?;
        self.wait_for_pause(target).await;
        let began = Instant::now();
        let mut deadline = began + SEND_TIMEOUT;
        let mut backoff = BACKOFF;
        let mut last_error = format!("no response within {SEND_TIMEOUT:?}");
        while Instant::now() < deadline {
            let sending = self.client.send(request.clone(), &target.authorities);
            let Ok(response) = timeout_at(deadline, sending).await else {
                break;
            };
            let now = UNIX_EPOCH + Duration::from_millis(self.clock.wall().get());
            match target.outcome(response, now) {
                Ok(rejected) => return Ok(rejected),
                Err(ExportError::Permanent { message }) => return Err(message),
                Err(ExportError::Retryable { message, pause }) => {
                    self.pause(target, pause, &message);
                    last_error = message;
                }
            }
            if began.elapsed() >= RETRY_PERIOD_MAX {
                break;
            }
            let delay = jittered(backoff.fail(), 0.5..=1.0, &mut *self.rng.lock());
            sleep(delay).await;
            if let Some(resumed_at) = self.wait_for_pause(target).await {
                deadline = deadline.max(resumed_at + SEND_TIMEOUT);
            }
        }
        Err(last_error)
    }

    /// Suspends all requests to the collector for `pause`, unless a longer pause is in effect.
    fn pause(&self, target: &CollectorTarget, pause: Duration, error: &str) {
        if pause.is_zero() {
            return;
        }
        let pause = pause.min(PAUSE_MAX);
        if let Some(queue) = self.queues.lock().get_mut(target) {
            queue.paused_until = queue.paused_until.max(Some(Instant::now() + pause));
        }
        if self.should_log("pause") {
            tracing::info!(
                url = target.url_for_log(),
                ?pause,
                error,
                "the trace collector has requested a pause"
            );
        }
    }

    /// Waits until requests may be sent. Returns the end time of the latest pause, or `None` if there was no pause.
    async fn wait_for_pause(&self, target: &CollectorTarget) -> Option<Instant> {
        // Check again after sleeping, because the response to an in-flight request can extend the pause.
        loop {
            let paused_until = self.queues.lock().get(target)?.paused_until?;
            if paused_until <= Instant::now() {
                return Some(paused_until);
            }
            sleep_until(paused_until).await;
        }
    }

    fn record_loss(&self, target: &CollectorTarget, spans: u64, error: &str) {
        self.lost.inc_by(spans);
        if self.should_log("loss") {
            tracing::warn!(
                reason = "proxy.tracing",
                url = target.url_for_log(),
                spans,
                error,
                "the trace collector has not accepted spans"
            );
        }
    }

    fn should_log(&self, kind: &'static str) -> bool {
        self.log_throttle
            .lock()
            .should_log(self.clock.monotonic(), kind)
    }
}

impl SpanQueue {
    fn take_batch(&mut self) -> Vec<QueuedSpans> {
        let mut batch = Vec::new();
        let mut room = BATCH_BYTES;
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

#[cfg(test)]
mod tests;

//! Detects servers that stop responding while calls are in flight.
//!
//! At most one probe is in flight per connection, regardless of the number of waiting calls, and no probe is sent while
//! responses are arriving. The connection is never closed here, because a busy server may still respond.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use http::{Method, Request, Version, header};
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::body::Body;

/// The server is probed after this time without a response.
const PROBE_AFTER: Duration = Duration::from_millis(700);
/// Timeout for the response to a probe.
const PROBE_LIMIT: Duration = Duration::from_millis(900);
/// Path of the probe request. No server implements this method, so a live server immediately returns an error, which is
/// enough to prove liveness.
pub(crate) const PROBE_PATH: &str = "/weft.v1.Agents/Probe";

/// Tracks whether a connection's server is responsive. Shared by all calls on the connection.
#[derive(Clone)]
pub(crate) struct ServerLiveness {
    sender: SendRequest<Body>,
    state: Arc<Mutex<LivenessState>>,
}

struct LivenessState {
    last_response: Instant,
    probe: Option<Shared<BoxFuture<'static, bool>>>,
}

impl ServerLiveness {
    pub(crate) fn new(sender: SendRequest<Body>) -> Self {
        let state = LivenessState {
            last_response: Instant::now(),
            probe: None,
        };
        Self {
            sender,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Records that the server has just responded.
    pub(crate) fn record_response(&self) {
        self.state.lock().last_response = Instant::now();
    }

    /// Waits until the server has sent no response for `PROBE_AFTER` and then fails a probe. Call this only while a
    /// request is in flight.
    pub(crate) async fn wait_until_silent(&self) {
        let mut pause = PROBE_AFTER;
        loop {
            tokio::time::sleep(pause).await;
            let quiet = self.state.lock().last_response.elapsed();
            pause = PROBE_AFTER.saturating_sub(quiet);
            if pause.is_zero() {
                if !self.probe().await {
                    return;
                }
                pause = PROBE_AFTER;
            }
        }
    }

    /// Probes the server. The returned future resolves to `true` if the server responds in time.
    pub(crate) fn probe(&self) -> Shared<BoxFuture<'static, bool>> {
        let mut state = self.state.lock();
        if let Some(probe) = &state.probe {
            return probe.clone();
        }
        let liveness_checker = self.clone();
        // Spawn a task, so that other callers still receive the result if the first caller is cancelled.
        let probing = tokio::spawn(async move {
            let answered = tokio::time::timeout(PROBE_LIMIT, liveness_checker.send_probe()).await;
            let is_alive = answered.unwrap_or(false);
            let mut state = liveness_checker.state.lock();
            state.probe = None;
            if is_alive {
                state.last_response = Instant::now();
            }
            is_alive
        });
        let probe = probing
            .map(|is_alive| is_alive.unwrap_or(false))
            .boxed()
            .shared();
        state.probe = Some(probe.clone());
        probe
    }

    async fn send_probe(&self) -> bool {
        let request = Request::builder()
            .method(Method::POST)
            .uri(PROBE_PATH)
            .version(Version::HTTP_11)
            .header(header::CONTENT_TYPE, "application/grpc")
            .body(Body::empty());
        let Ok(request) = request else { return false };
        let mut sender = self.sender.clone();
        sender.ready().await.is_ok() && sender.send_request(request).await.is_ok()
    }
}

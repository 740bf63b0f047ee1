//! Runs the watches defined in the agent's configuration.
//!
//! Each watch runs in its own task and calls the HTTP API in-process, without opening a socket. On reload, changed
//! watches are replaced and unchanged watches keep running.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::Full;
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use weft_acl::{AccessControl, TokenSlot};
use weft_config::watch::WatchBackoff;
use weft_config::watch::WatchDefinition;
use weft_config::watch::WatchRequest;
use weft_config::watch::{ANSWER_MAX_BYTES, ChangeDetector, QUERY_TIMEOUT, WatchUpdate};
use weft_http::InProcessApi;

use super::handler;
use super::metrics::WatchMetrics;
use crate::in_process_request::{get_request, send_request};

/// Time that running handlers have to finish when the agent stops.
const HANDLER_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the configured watches and replaces them on reload.
pub(crate) struct WatchManager {
    api: InProcessApi,
    access: AccessControl,
    metrics: WatchMetrics,
    seed: u64,
    running: Mutex<Vec<RunningWatch>>,
}

struct RunningWatch {
    definition: WatchDefinition,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl WatchManager {
    /// Creates a manager with no watches. `access` provides the default token for watches that do not set a token.
    /// `seed` seeds the retry jitter.
    #[must_use]
    pub(crate) fn new(
        api: InProcessApi,
        access: AccessControl,
        metrics: WatchMetrics,
        seed: u64,
    ) -> Self {
        Self {
            api,
            access,
            metrics,
            seed,
            running: Mutex::default(),
        }
    }

    /// Starts and stops watches so that exactly `definitions` are running. Unchanged watches keep running, and a
    /// running handler of a removed watch may finish.
    pub(crate) fn replace(&self, definitions: &[WatchDefinition]) {
        let mut running = self.running.lock();
        let mut old = std::mem::take(&mut *running);
        for (nth, definition) in (0_u64..).zip(definitions) {
            let kept = old.iter().position(|one| one.definition == *definition);
            running.push(match kept {
                Some(at) => old.swap_remove(at),
                None => self.start(definition.clone(), self.seed.wrapping_add(nth)),
            });
        }
        for one in &old {
            one.stop.cancel();
        }
        self.metrics
            .running
            .set(i64::try_from(running.len()).unwrap_or(i64::MAX));
    }

    fn start(&self, definition: WatchDefinition, seed: u64) -> RunningWatch {
        let stop = CancellationToken::new();
        let watch = WatchTask {
            follower: ChangeDetector::new(definition.plan.clone()),
            definition: definition.clone(),
            api: self.api.clone(),
            access: self.access.clone(),
            metrics: self.metrics.clone(),
            backoff: WatchBackoff::new(seed),
        };
        let task = tokio::spawn(watch.run(stop.clone()));
        RunningWatch {
            definition,
            stop,
            task,
        }
    }

    /// Stops all watches. Handlers that are still running after 2 s are killed.
    pub(crate) async fn stop(&self) {
        let running = std::mem::take(&mut *self.running.lock());
        for one in &running {
            one.stop.cancel();
        }
        let abort_handles: Vec<_> = running.iter().map(|one| one.task.abort_handle()).collect();
        let ends = futures::future::join_all(running.into_iter().map(|one| one.task));
        if tokio::time::timeout(HANDLER_STOP_TIMEOUT, ends)
            .await
            .is_err()
        {
            abort_handles
                .iter()
                .for_each(tokio::task::AbortHandle::abort);
        }
    }
}

struct WatchTask {
    definition: WatchDefinition,
    follower: ChangeDetector,
    api: InProcessApi,
    access: AccessControl,
    metrics: WatchMetrics,
    backoff: WatchBackoff,
}

impl WatchTask {
    async fn run(mut self, stop: CancellationToken) {
        loop {
            let watch_query = self.follower.next_query();
            let own = self.definition.token.as_str();
            let token = if own.is_empty() {
                self.access.token(TokenSlot::Default)
            } else {
                own.into()
            };
            let answer = tokio::select! {
                () = stop.cancelled() => return,
                answer = send_query(&self.api, &self.definition, &token, watch_query) => answer,
            };
            let update = match answer {
                Ok((status, index, body)) => self
                    .follower
                    .process_response(status, index, &body)
                    .map_err(|error| error.to_string()),
                Err(error) => Err(error),
            };
            let pause = match update {
                Ok(update) => {
                    self.backoff.reset();
                    if let Some(update) = update {
                        self.call_handler(&update).await;
                    }
                    continue;
                }
                Err(error) => self.record_failure(&error),
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    fn record_failure(&mut self, error: &str) -> Duration {
        self.follower.failed();
        self.metrics.failures.inc();
        let pause = self.backoff.pause();
        let kind = self.follower.plan().kind();
        tracing::warn!(watch.kind = kind, error, retry = ?pause, "watch failed; will retry");
        pause
    }

    async fn call_handler(&self, update: &WatchUpdate) {
        let kind = self.follower.plan().kind();
        let handler = &self.definition.handler;
        let result = handler::call(handler, update).await;
        let outcome = if result.is_ok() { "ok" } else { "failed" };
        self.metrics
            .runs
            .get_or_create(&[("handler", handler::kind(handler)), ("outcome", outcome)])
            .inc();
        match result {
            Ok(output) => {
                tracing::debug!(
                    watch.kind = kind,
                    index = update.index,
                    output,
                    "watch handler finished"
                );
            }
            Err(error) => {
                tracing::warn!(
                    watch.kind = kind,
                    index = update.index,
                    error,
                    "watch handler failed"
                );
            }
        }
    }
}

type WatchResponse = (StatusCode, Option<u64>, Bytes);

async fn send_query(
    api: &InProcessApi,
    definition: &WatchDefinition,
    token: &str,
    watch_query: WatchRequest,
) -> Result<WatchResponse, String> {
    let response = exchange(api, request(definition, token, watch_query)?);
    tokio::time::timeout(QUERY_TIMEOUT, response)
        .await
        .unwrap_or_else(|_| Err("no response in time".to_owned()))
}

fn request(
    definition: &WatchDefinition,
    token: &str,
    mut watch_query: WatchRequest,
) -> Result<Request<Full<Bytes>>, String> {
    if !definition.datacenter.is_empty() {
        watch_query
            .query
            .push(("dc", definition.datacenter.clone()));
    }
    if definition.stale {
        watch_query.query.push(("stale", String::new()));
    }
    let query = watch_query.query.iter();
    let query = query.map(|(name, value)| (*name, value.as_str()));
    get_request(&watch_query.path, query, token)
}

async fn exchange(
    api: &InProcessApi,
    request: Request<Full<Bytes>>,
) -> Result<WatchResponse, String> {
    let response = send_request(api, request, ANSWER_MAX_BYTES).await?;
    let index = response.headers().get("X-Consul-Index");
    let index = index.and_then(|value| value.to_str().ok()?.parse().ok());
    Ok((response.status(), index, response.into_body()))
}

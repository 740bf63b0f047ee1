//! Sends a call to a server, failing over to other servers on error.
//!
//! Implements the retry policy: which failures are retried, how often and for how long
//! (`performance.rpc_hold_timeout`), and which error is returned. A request that may have been executed is retried only
//! if it is idempotent.
//!
//! See `rpc_hold_timeout` in the Consul docs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderName, Request, Response};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::OwnedSemaphorePermit;
use tonic::body::Body;
use weft_base::saturating_millis;

use crate::connection::{SendFailure, ServerConnection};
use crate::error::ServerCallError;
use crate::server_client::{ServerClient, ServerClientInner};

/// The random backoff between attempts is at most the hold timeout divided by this number.
const PAUSE_DIVISOR: u32 = 16;
/// Reason IDs indicating that the server did not execute the request, because it is starting or stopping, has no
/// leader, or cannot reach Consul during a migration. The request can be retried on another server.
const NOT_EXECUTED: [&str; 7] = [
    "raft.stopped",
    "server.starting",
    "raft.no_leader",
    "raft.read_timeout",
    "ca.no_leader",
    "ca.leadership",
    "migration.unreachable",
];
/// Reason ID returned when the server's clock is skewed relative to this agent's. Another server's clock may be in
/// sync.
const CLOCKS_DIFFER: &str = "ca.csr.clock";
/// Reason ID returned when the server lost its leader while executing the request.
const OUTCOME_UNKNOWN: &str = "raft.outcome_unknown";
/// Header that limits how long, in milliseconds, a server may wait for a leader before rejecting the request.
const HOLD_HEADER: HeaderName = HeaderName::from_static("x-weft-hold");
/// Value of `HOLD_HEADER` when there are other servers to try. Elections usually finish within this time.
const HOLD_PER_SERVER: Duration = Duration::from_secs(1);
/// Time to wait for a connection before trying another server. The connection attempt continues in the background.
const CONNECTION_LIMIT: Duration = Duration::from_secs(1);
/// Extra time to wait for an unresponsive server when the request must not be sent twice.
const SILENT_SERVER_GRACE: Duration = Duration::from_secs(2);

/// A request body.
pub enum CallPayload {
    /// A buffered body, which can be resent.
    Whole(Bytes),
    /// A streaming body, which can be sent only once.
    Streamed(Body),
}

/// Timeout for receiving the response headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseTimeout {
    /// The default timeout for non-blocking requests.
    Ordinary,
    /// The wait time of a blocking query plus the default timeout.
    Blocking(Duration),
    /// No timeout, as long as the server responds to probes.
    Unlimited,
}

/// A response body. It is buffered if the response arrived in a batch, and streamed otherwise.
pub type ServerBody = Either<Incoming, Full<Bytes>>;

/// A server's response.
pub struct ServerResponse {
    pub response: Response<ServerBody>,
    /// Counts the call as in flight. Keep it until the body has been read.
    pub permit: CallPermit,
}

/// Counts a call as in flight until it is dropped.
pub struct CallPermit {
    gauge: Gauge,
    _permit: Option<OwnedSemaphorePermit>,
}

impl CallPermit {
    /// Acquires a permit for a user call. Fails if the concurrency limit has been reached.
    fn acquire(inner: &ServerClientInner) -> Result<Self, ServerCallError> {
        let permit = Arc::clone(&inner.permits).try_acquire_owned();
        let permit = permit.map_err(|_| ServerCallError::TooMany(inner.config.max_calls))?;
        Ok(Self::with(inner, Some(permit)))
    }

    /// Creates a permit for one of the agent's internal calls. These calls are infrequent and exempt from the
    /// concurrency limit, so that a flood of user calls cannot block them.
    fn unlimited(inner: &ServerClientInner) -> Self {
        Self::with(inner, None)
    }

    fn with(inner: &ServerClientInner, permit: Option<OwnedSemaphorePermit>) -> Self {
        let gauge = inner.metrics.in_flight.clone();
        gauge.inc();
        Self {
            gauge,
            _permit: permit,
        }
    }
}

impl Drop for CallPermit {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

/// A request with its retry rules.
pub(crate) struct ServerCall {
    pub(crate) head: Parts,
    pub(crate) payload: CallPayload,
    /// True if the request is idempotent.
    pub(crate) is_idempotent: bool,
    pub(crate) limit: ResponseTimeout,
}

/// An attempt to send a call to the currently selected server.
pub(crate) struct ServerAttempt {
    pub(crate) address: String,
    /// Number of known servers.
    pub(crate) servers: usize,
    pub(crate) outcome: CallAttempt,
}

/// Result of one attempt.
pub(crate) enum CallAttempt {
    Answered(Response<ServerBody>),
    /// The server rejected the request without executing it. This response is returned if no other server handles the
    /// request.
    Refused {
        why: String,
        response: Response<ServerBody>,
    },
    /// The attempt failed and may be retried.
    Retry {
        why: String,
        sent: bool,
    },
    /// The call failed and must not be retried.
    Failed(ServerCallError),
}

impl ServerClient {
    /// Sends a user call, trying each server in turn until one accepts it.
    ///
    /// Set `safe` if the request is idempotent.
    pub async fn call(
        &self,
        head: Parts,
        payload: CallPayload,
        safe: bool,
        limit: ResponseTimeout,
    ) -> Result<ServerResponse, ServerCallError> {
        self.inner.metrics.call("http");
        let call = ServerCall {
            head,
            payload,
            is_idempotent: safe,
            limit,
        };
        let permit = CallPermit::acquire(&self.inner);
        if permit.is_ok() && self.known_servers() == 0 {
            Box::pin(self.wait_while_joining()).await;
        }
        self.call_with_permit(permit, call).await
    }

    /// Sends one of the agent's internal calls.
    pub(crate) async fn internal_call(
        &self,
        call: ServerCall,
    ) -> Result<ServerResponse, ServerCallError> {
        self.inner.metrics.call("typed");
        self.call_with_permit(Ok(CallPermit::unlimited(&self.inner)), call)
            .await
    }

    /// Sends an internal call to the server at `address`, without retries or failover.
    pub(crate) async fn internal_call_to(
        &self,
        address: &str,
        mut call: ServerCall,
    ) -> Result<ServerResponse, ServerCallError> {
        let inner = &self.inner;
        inner.metrics.call("typed");
        let permit = CallPermit::unlimited(inner);
        let error = match self.attempt(address, &mut call, true).await {
            CallAttempt::Answered(response) | CallAttempt::Refused { response, .. } => {
                return Ok(ServerResponse { response, permit });
            }
            CallAttempt::Retry { why, sent: true } => ServerCallError::Unanswered(why),
            CallAttempt::Retry { why, sent: false } => ServerCallError::NotSent(why),
            CallAttempt::Failed(error) => error,
        };
        inner.metrics.failed(error.reason());
        Err(error)
    }

    async fn call_with_permit(
        &self,
        permit: Result<CallPermit, ServerCallError>,
        call: ServerCall,
    ) -> Result<ServerResponse, ServerCallError> {
        let made = match permit {
            Ok(permit) => self
                .call_servers(call)
                .await
                .map(|response| ServerResponse { response, permit }),
            Err(full) => Err(full),
        };
        if let Err(error) = &made {
            self.inner.metrics.failed(error.reason());
        }
        made
    }

    async fn call_servers(
        &self,
        mut call: ServerCall,
    ) -> Result<Response<ServerBody>, ServerCallError> {
        let began = self.inner.clock.monotonic();
        let first = match self.share_request(&mut call).await {
            Some(ServerAttempt {
                outcome: CallAttempt::Answered(response),
                ..
            }) => return Ok(response),
            first => first,
        };
        // Box the retry future, because it is large and batched requests usually do not need it.
        Box::pin(self.call_with_retries(call, began, first)).await
    }

    /// Retries the call until it succeeds or the hold timeout expires. `first` is the result of a failed attempt to
    /// send the call in a batch, if any.
    async fn call_with_retries(
        &self,
        mut call: ServerCall,
        began: Duration,
        mut first: Option<ServerAttempt>,
    ) -> Result<Response<ServerBody>, ServerCallError> {
        let inner = &self.inner;
        let hold = inner.config.hold_timeout;
        // A blocking call may be rejected long after it was sent, so its retry deadline is measured from the first
        // failure.
        let mut deadline = match call.limit {
            ResponseTimeout::Ordinary => Some(began + hold),
            ResponseTimeout::Blocking(_) | ResponseTimeout::Unlimited => None,
        };
        let mut refusal = None;
        let mut attempts = 0;
        let mut was_sent = false;
        loop {
            let attempt = match first.take() {
                Some(first) => first,
                None => self.attempt_current(&mut call).await?,
            };
            let ServerAttempt {
                address,
                servers,
                outcome,
            } = attempt;
            let why = match outcome {
                CallAttempt::Answered(response) => return Ok(response),
                CallAttempt::Failed(error) => return Err(error),
                CallAttempt::Retry { why, sent } => {
                    was_sent |= sent;
                    inner.pool.log_no_answer(&address, &why);
                    why
                }
                CallAttempt::Refused { why, response } => {
                    refusal = Some(response);
                    why
                }
            };
            inner.pool.servers.lock().move_to_end(&address);
            attempts += 1;
            let now = inner.clock.monotonic();
            if now >= *deadline.get_or_insert(now + hold) {
                if let Some(response) = refusal {
                    return Ok(response);
                }
                return Err(if was_sent {
                    ServerCallError::Unanswered(why)
                } else {
                    ServerCallError::NotSent(why)
                });
            }
            inner.metrics.retries.inc();
            tracing::debug!(server.addr = %address, error = %why, "retrying a call");
            if attempts % servers.max(1) == 0 {
                let most = inner.config.hold_timeout / PAUSE_DIVISOR;
                let pause = inner.pool.servers.lock().jitter(most);
                tokio::time::sleep(pause).await;
            }
        }
    }

    async fn attempt_current(
        &self,
        call: &mut ServerCall,
    ) -> Result<ServerAttempt, ServerCallError> {
        let (address, servers) = self.choose_server(&mut call.head)?;
        let outcome = self.attempt(&address, call, servers > 1).await;
        Ok(ServerAttempt {
            address,
            servers,
            outcome,
        })
    }

    /// Returns the address of the current server and the total number of servers. Also sets the request header that
    /// limits how long the server may wait for a leader.
    pub(crate) fn choose_server(
        &self,
        head: &mut Parts,
    ) -> Result<(String, usize), ServerCallError> {
        let (first, servers) = {
            let servers = self.inner.pool.servers.lock();
            let first = servers.order().first().map(|one| one.address.clone());
            (first, servers.order().len())
        };
        let address = first.ok_or(ServerCallError::NoServers)?;
        let hold = match servers {
            1 => self.inner.config.hold_timeout,
            _ => HOLD_PER_SERVER,
        };
        let millis = saturating_millis(hold);
        head.headers.insert(HOLD_HEADER, millis.into());
        Ok((address, servers))
    }

    async fn attempt(&self, address: &str, call: &mut ServerCall, has_others: bool) -> CallAttempt {
        let connecting = self.inner.pool.connection(address);
        let limit = if has_others {
            CONNECTION_LIMIT
        } else {
            Duration::MAX
        };
        let made = tokio::select! {
            biased;
            made = connecting => made.map_err(|why| why.to_string()),
            () = after(limit) => Err(format!("{address}: no connection within {limit:?}")),
        };
        let connection = match made {
            Ok(connection) => connection,
            Err(why) => return CallAttempt::Retry { why, sent: false },
        };
        self.send_unbatched(address, &connection, call).await
    }

    /// Sends the call as a separate HTTP/2 request, without batching.
    async fn send_unbatched(
        &self,
        address: &str,
        connection: &ServerConnection,
        call: &mut ServerCall,
    ) -> CallAttempt {
        let (payload, once) = match &mut call.payload {
            CallPayload::Whole(bytes) if bytes.is_empty() => (Body::empty(), false),
            CallPayload::Whole(bytes) => (Body::new(Full::new(bytes.clone())), false),
            CallPayload::Streamed(body) => (std::mem::take(body), true),
        };
        let request = Request::from_parts(call.head.clone(), payload);
        let safe = call.is_idempotent;
        let limit = call.limit;
        let mut sender = connection.clone();
        let answering = sender.send(request);
        let answered = self.wait_for_response(connection, answering, safe, limit);
        match answered.await {
            Ok(response) => self.classify_response(address, response.map(Either::Left), safe, once),
            Err(failure) => self.classify_failure(address, failure, safe, once),
        }
    }

    /// Decides whether a request that received no response may be retried.
    pub(crate) fn classify_failure(
        &self,
        address: &str,
        failure: SendFailure,
        safe: bool,
        once: bool,
    ) -> CallAttempt {
        match failure {
            // A streaming body cannot be retried, because part of it may already have been sent.
            SendFailure::NotSent(why) if !once => CallAttempt::Retry {
                why: format!("{address}: {why}"),
                sent: false,
            },
            SendFailure::Sent(why) if safe && !once => CallAttempt::Retry {
                why: format!("{address}: {why}"),
                sent: true,
            },
            SendFailure::NotSent(why) => {
                self.inner.pool.servers.lock().move_to_end(address);
                CallAttempt::Failed(ServerCallError::NotSent(format!("{address}: {why}")))
            }
            SendFailure::Sent(why) => {
                self.inner.pool.servers.lock().move_to_end(address);
                CallAttempt::Failed(ServerCallError::Unknown(format!("{address}: {why}")))
            }
        }
    }

    /// Waits for the response to a request on `connection`. Fails if the server is considered unreachable or `limit`
    /// elapses.
    pub(crate) async fn wait_for_response<R>(
        &self,
        connection: &ServerConnection,
        answering: impl Future<Output = Result<R, SendFailure>>,
        safe: bool,
        limit: ResponseTimeout,
    ) -> Result<R, SendFailure> {
        let is_non_blocking = !matches!(limit, ResponseTimeout::Blocking(_));
        let usual = self.inner.config.hold_timeout + self.inner.config.answer_limit;
        let limit = match limit {
            ResponseTimeout::Ordinary => usual,
            ResponseTimeout::Blocking(wait) => wait + usual,
            ResponseTimeout::Unlimited => Duration::MAX,
        };
        let lost = connection.lost.clone();
        let liveness_checker = connection.liveness_checker();
        // Only non-blocking calls probe the server. Blocking calls are notified when a probe fails.
        let silent = async {
            if is_non_blocking {
                liveness_checker.wait_until_silent().await
            } else {
                std::future::pending().await
            }
        };
        // An unresponsive server may only be stalled, so non-idempotent calls wait for a grace period. Idempotent calls
        // fail over immediately.
        let gone = async {
            tokio::select! {
                () = silent => lost.cancel(),
                () = lost.cancelled() => {}
            }
            if !safe {
                tokio::time::sleep(SILENT_SERVER_GRACE).await;
            }
        };
        tokio::select! {
            biased;
            answered = answering => answered,
            () = gone => Err(SendFailure::Sent("the server stopped responding".into())),
            () = after(limit) => Err(SendFailure::Sent(format!("no response within {limit:?}"))),
        }
    }

    /// Decides whether the response is a rejection that should be retried on another server.
    pub(crate) fn classify_response(
        &self,
        address: &str,
        response: Response<ServerBody>,
        safe: bool,
        once: bool,
    ) -> CallAttempt {
        let reason = reason_of(response.headers());
        let not_executed = NOT_EXECUTED.contains(&reason);
        let has_lost_leader = reason == OUTCOME_UNKNOWN;
        if !once && (not_executed || has_lost_leader && safe) {
            return CallAttempt::Refused {
                why: format!("{address}: {reason}"),
                response,
            };
        }
        if not_executed || has_lost_leader || reason == CLOCKS_DIFFER {
            self.inner.pool.servers.lock().move_to_end(address);
        }
        CallAttempt::Answered(response)
    }
}

/// Sleeps for `limit`, or forever if `limit` is `Duration::MAX`.
async fn after(limit: Duration) {
    match limit {
        Duration::MAX => std::future::pending().await,
        limit => tokio::time::sleep(limit).await,
    }
}

fn reason_of(headers: &HeaderMap) -> &str {
    headers
        .get("x-weft-reason")
        .and_then(|reason| reason.to_str().ok())
        .unwrap_or_default()
}

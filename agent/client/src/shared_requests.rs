//! Batches small, concurrent KV reads and writes into shared messages to a server.
//!
//! Manages the batch stream of each connection, tracks pending requests, and decides which requests are small enough to
//! batch. Retries and server selection are handled by [`crate::call`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{MissedTickBehavior, timeout};
use tonic::body::Body;
use weft_cluster::{SHARED_WRITES_METADATA, decode_headers, encode_headers};
use weft_proto::v1;
use weft_proto::v1::agents_client::AgentsClient;

use crate::call::{CallPayload, ResponseTimeout, ServerAttempt, ServerBody, ServerCall};
use crate::connection::{SendFailure, ServerConnection};
use crate::server_client::ServerClient;
use crate::shared_request_state::{NextSharedRequest, QueuedRequest, ReplyProgress};

/// Maximum combined size of a batched request's path, query, headers and body. Larger requests are sent as separate
/// calls.
const REQUEST_MAX_BYTES: usize = 8 * 1024;
const REQUESTS_PER_MESSAGE_MAX: usize = 256;
/// Maximum number of requests queued for the next message.
const QUEUED_REQUESTS_MAX: usize = 4_096;
const MESSAGE_MAX_BYTES: usize = 16 << 20;
/// Idle timeout for a batch stream. Idle streams are closed because both sides send pings while a stream is open.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Time within which most requests receive a response. Only slower requests monitor the server's liveness.
const PROMPT_RESPONSE: Duration = Duration::from_millis(100);
/// Number of in-flight requests at which new requests start to accumulate for the next message. Larger batches reduce
/// the per-request cost on the agent and the servers.
const UNANSWERED_REQUESTS_MIN: usize = 8;
/// Maximum time that a request is held back for batching. The limit is needed because earlier requests may be blocked
/// on a leader election.
const GATHER_MAX: Duration = Duration::from_millis(1);

impl ServerClient {
    /// Sends a small request to the current server as part of a batch. Returns `None` if the request must be sent as a
    /// separate call.
    pub(crate) async fn share_request(&self, call: &mut ServerCall) -> Option<ServerAttempt> {
        let inner = &self.inner;
        let is_read = call.is_idempotent;
        if !is_small_request(call) || (is_read && inner.large_reads.contains(call.head.uri.path()))
        {
            return None;
        }
        let (address, servers) = self.choose_server(&mut call.head).ok()?;
        let connection = inner.pool.open_connection(&address)?;
        let mut request = begin_request(&connection, call)?;
        if is_read {
            inner.metrics.shared_reads.inc()
        } else {
            inner.metrics.shared_writes.inc()
        };
        let reply = match request.progress().await {
            Ok(ReplyProgress::Arrived(reply)) => Ok(reply),
            Ok(ReplyProgress::Late(reply)) => {
                let limit = ResponseTimeout::Ordinary;
                let answering = request.late_reply(reply);
                let answering = self.wait_for_response(&connection, answering, is_read, limit);
                // Box this future, because it is large and few requests need it.
                Box::pin(answering).await
            }
            Err(failure) => Err(failure),
        };
        let unexecuted = || SendFailure::NotSent("the server accepts no more requests".into());
        let reply = reply.and_then(|reply| reply.ok_or_else(unexecuted));
        let outcome = match reply.map(decode_reply) {
            Ok(Some(response)) => self.classify_response(&address, response, is_read, false),
            Ok(None) => {
                if is_read {
                    inner.large_reads.insert(call.head.uri.path());
                }
                return None;
            }
            Err(failure) => self.classify_failure(&address, failure, is_read, false),
        };
        Some(ServerAttempt {
            address,
            servers,
            outcome,
        })
    }
}

/// Returns `true` if the call is a non-blocking read or write of a single key, so that the response is likely to be
/// small.
pub(crate) fn is_small_request(call: &ServerCall) -> bool {
    let is_read_or_write = match (&call.head.method, &call.payload) {
        (&Method::GET, CallPayload::Whole(body)) => call.is_idempotent && body.is_empty(),
        (&Method::PUT, CallPayload::Whole(_)) => !call.is_idempotent,
        _ => false,
    };
    let query = call.head.uri.query().unwrap_or_default();
    let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
    is_read_or_write
        && call.limit == ResponseTimeout::Ordinary
        && call.head.uri.path().starts_with("/v1/kv/")
        && !names.any(|name| matches!(name, "recurse" | "keys"))
}

/// Queues a request for the next message. Returns `None` if no batch stream is open or the request is too large.
fn begin_request(connection: &ServerConnection, call: &ServerCall) -> Option<PendingRequest> {
    let (head, put_body) = match &call.payload {
        CallPayload::Whole(body) if !call.is_idempotent => (&call.head, Some(body.clone())),
        _ => (&call.head, None),
    };
    let (id, queue) = match connection.requests.next_request(put_body.is_some()) {
        NextSharedRequest::Queue(id, queue) => (id, queue),
        NextSharedRequest::Alone => return None,
        NextSharedRequest::OpenStream => {
            tokio::spawn(open_stream(connection.clone()));
            return None;
        }
    };
    let target = head.uri.path_and_query()?.as_str();
    let headers = encode_headers(&head.headers);
    if target.len() + headers.len() + put_body.as_ref().map_or(0, Bytes::len) > REQUEST_MAX_BYTES {
        return None;
    }
    let request = v1::RelayedRequest {
        id,
        target: Bytes::copy_from_slice(target.as_bytes()),
        headers,
        put_body,
    };
    let (sender, progress) = oneshot::channel();
    queue.try_send(QueuedRequest::Send(request, sender)).ok()?;
    Some(PendingRequest {
        id,
        progress,
        queue,
        has_ended: false,
    })
}

/// Opens the batch stream on `connection` and dispatches replies until the stream closes.
async fn open_stream(connection: ServerConnection) {
    let (queue, queued) = mpsc::channel(QUEUED_REQUESTS_MAX);
    let unanswered = Arc::new(UnansweredRequests::default());
    let outgoing = OutgoingRequests {
        queue: queued,
        unanswered: Arc::clone(&unanswered),
        first: None,
    };
    // The sender is dropped when this function returns, which also closes the request stream.
    let (_replies_end, replies_ended) = oneshot::channel::<()>();
    let messages =
        futures::stream::unfold(outgoing, OutgoingRequests::next_message).take_until(replies_ended);
    let sender = connection.clone();
    let service = tower::service_fn(move |request: Request<Body>| {
        let mut sender = sender.clone();
        async move {
            let response = sender.send(request).await;
            response.map_err(|(SendFailure::NotSent(why) | SendFailure::Sent(why))| why)
        }
    });
    let opened = AgentsClient::new(service)
        .max_decoding_message_size(MESSAGE_MAX_BYTES)
        .max_encoding_message_size(MESSAGE_MAX_BYTES)
        .relay_reads(messages)
        .await;
    let opened = match opened {
        Ok(opened) => opened,
        Err(status) => {
            // Leave the state as `Unavailable`. If the server is upgraded, the new connection will try again.
            tracing::debug!(error = %status.message(), "a server does not accept batched requests; sending them individually");
            return;
        }
    };
    let liveness_checker = connection.liveness_checker();
    let accepts_writes = opened.metadata().contains_key(SHARED_WRITES_METADATA);
    let mut replies = opened.into_inner();
    connection.requests.opened(queue, accepts_writes);
    // Drop this handle so that the stream does not keep the connection open.
    drop(connection);
    let mut late = tokio::time::interval(PROMPT_RESPONSE);
    late.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let message = tokio::select! {
            biased;
            message = replies.next() => message,
            () = unanswered.next_tick(&mut late) => {
                unanswered.find_late();
                continue;
            }
        };
        let Some(Ok(message)) = message else { break };
        liveness_checker.record_response();
        unanswered.finish(message.replies);
        if message.is_last {
            return unanswered.end(true);
        }
    }
    unanswered.end(false);
}

/// The requests on a batch stream that are still waiting for a reply.
#[derive(Default)]
struct UnansweredRequests {
    /// Pending requests, keyed by request ID.
    requests: Mutex<HashMap<u64, UnansweredRequest>>,
    /// Notified when replies have arrived.
    answered: Notify,
    /// Notified when requests were sent.
    sent: Notify,
    /// True if the stream has closed. Only modified while `requests` is locked.
    has_ended: AtomicBool,
}

enum UnansweredRequest {
    /// The request was sent after the last call to [`UnansweredRequests::find_late`].
    New(oneshot::Sender<ReplyProgress>),
    Older(oneshot::Sender<ReplyProgress>),
    Late(oneshot::Sender<Option<v1::RelayedReply>>),
}

impl UnansweredRequest {
    /// Delivers the reply to the caller. A `reply` of `None` indicates that the request was not executed.
    fn finish(self, reply: Option<v1::RelayedReply>) {
        // Sending fails if the client has disconnected.
        match self {
            Self::New(caller) | Self::Older(caller) => {
                drop(caller.send(ReplyProgress::Arrived(reply)));
            }
            Self::Late(caller) => drop(caller.send(reply)),
        }
    }
}

impl UnansweredRequests {
    fn len(&self) -> usize {
        self.requests.lock().len()
    }

    /// Waits until at least one request is pending, then waits for the next tick. This avoids timer wakeups on an idle
    /// stream.
    async fn next_tick(&self, ticks: &mut tokio::time::Interval) {
        while self.len() == 0 {
            self.sent.notified().await;
        }
        ticks.tick().await;
    }

    fn finish(&self, replies: Vec<v1::RelayedReply>) {
        let mut requests = self.requests.lock();
        for reply in replies {
            if let Some(request) = requests.remove(&reply.id) {
                request.finish(Some(reply));
            }
        }
        drop(requests);
        self.answered.notify_one();
    }

    /// Marks the stream as closed and wakes all pending requests. `are_unexecuted` is true if the server reported that
    /// it did not execute the pending requests.
    fn end(&self, are_unexecuted: bool) {
        let mut requests = self.requests.lock();
        self.has_ended.store(true, Ordering::Relaxed);
        for (_, request) in requests.drain().filter(|_| are_unexecuted) {
            request.finish(None);
        }
    }

    /// Marks requests that have been pending since before the previous call as late, and notifies their callers. Called
    /// periodically, because one shared timer is cheaper than a timer per request.
    fn find_late(&self) {
        for request in self.requests.lock().values_mut() {
            // The `Late` variant serves as a placeholder and is overwritten below unless the request has just become
            // late.
            let (late, reply) = oneshot::channel();
            *request = match std::mem::replace(request, UnansweredRequest::Late(late)) {
                UnansweredRequest::New(request) => UnansweredRequest::Older(request),
                UnansweredRequest::Older(waiting) => {
                    drop(waiting.send(ReplyProgress::Late(reply)));
                    continue;
                }
                late => late,
            };
        }
    }
}

/// Produces the outgoing messages of a batch stream.
struct OutgoingRequests {
    queue: mpsc::Receiver<QueuedRequest>,
    unanswered: Arc<UnansweredRequests>,
    /// The first request of the batch that is being assembled.
    first: Option<QueuedRequest>,
}

impl Drop for OutgoingRequests {
    /// Reports queued requests as not executed, so that even writes can be retried on another server.
    fn drop(&mut self) {
        self.queue.close();
        while let Some(request) = self.first.take().or_else(|| self.queue.try_recv().ok()) {
            if let QueuedRequest::Send(_, caller) = request {
                drop(caller.send(ReplyProgress::Arrived(None)));
            }
        }
    }
}

impl OutgoingRequests {
    /// Returns the next message, containing the requests queued since the previous message. Returns `None` to close the
    /// stream.
    async fn next_message(mut self) -> Option<(v1::RelayedRequests, Self)> {
        let first = match timeout(IDLE_MAX, self.queue.recv()).await {
            Ok(first) => first?,
            Err(_) => {
                self.queue.close();
                // A request may have been queued just before the queue was closed.
                self.queue.recv().await?
            }
        };
        self.first = Some(first);
        self.wait_for_more_requests().await;
        let message = self.gather();
        Some((message, self))
    }

    /// Waits briefly so that more requests can be added to the batch.
    async fn wait_for_more_requests(&self) {
        let unanswered = &self.unanswered;
        match unanswered.len() {
            0 => {}
            // Yield so that requests that have just arrived are included in the batch.
            1..UNANSWERED_REQUESTS_MIN => tokio::task::yield_now().await,
            _ => {
                let answered = async {
                    while unanswered.len() >= UNANSWERED_REQUESTS_MIN {
                        unanswered.answered.notified().await;
                    }
                };
                // The batch is sent whether or not the timeout expires.
                let _ = timeout(GATHER_MAX, answered).await;
            }
        }
    }

    fn gather(&mut self) -> v1::RelayedRequests {
        let mut message = v1::RelayedRequests::default();
        let mut unanswered = self.unanswered.requests.lock();
        let has_ended = self.unanswered.has_ended.load(Ordering::Relaxed);
        let mut next = self.first.take();
        while let Some(request) = next {
            match request {
                QueuedRequest::Send(_, caller) if has_ended => {
                    drop(caller.send(ReplyProgress::Arrived(None)));
                }
                QueuedRequest::Send(request, reply) => {
                    unanswered.insert(request.id, UnansweredRequest::New(reply));
                    message.requests.push(request);
                }
                QueuedRequest::Cancel(id) => {
                    if unanswered.remove(&id).is_some() {
                        message.cancelled.push(id);
                    }
                }
            }
            next = match message.requests.len() {
                REQUESTS_PER_MESSAGE_MAX.. => None,
                _ => self.queue.try_recv().ok(),
            };
        }
        self.unanswered.sent.notify_one();
        message
    }
}

/// A queued request. Dropping it before the reply arrives cancels the request on the server.
struct PendingRequest {
    id: u64,
    progress: oneshot::Receiver<ReplyProgress>,
    queue: mpsc::Sender<QueuedRequest>,
    has_ended: bool,
}

impl PendingRequest {
    async fn progress(&mut self) -> Result<ReplyProgress, SendFailure> {
        let progress = (&mut self.progress).await;
        self.has_ended = !matches!(progress, Ok(ReplyProgress::Late(_)));
        progress.map_err(|_| connection_ended())
    }

    async fn late_reply(
        &mut self,
        reply: oneshot::Receiver<Option<v1::RelayedReply>>,
    ) -> Result<Option<v1::RelayedReply>, SendFailure> {
        let reply = reply.await;
        self.has_ended = true;
        reply.map_err(|_| connection_ended())
    }
}

fn connection_ended() -> SendFailure {
    SendFailure::Sent("the connection ended before the response".into())
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        if !self.has_ended {
            // If the queue is full, the cancellation is lost and the server completes the request anyway.
            let _ = self.queue.try_send(QueuedRequest::Cancel(self.id));
        }
    }
}

/// Converts a batched reply to an HTTP response. Returns `None` if the response was too large for a batch.
fn decode_reply(reply: v1::RelayedReply) -> Option<Response<ServerBody>> {
    let status = StatusCode::from_u16(u16::try_from(reply.status).ok()?).ok()?;
    // Copy the bytes, because a slice would keep the whole batch in memory while a slow client reads its response.
    let [headers, body] = [&reply.headers, &reply.body].map(|part| Bytes::copy_from_slice(part));
    let mut response = Response::new(Either::Right(Full::new(body)));
    *response.status_mut() = status;
    *response.headers_mut() = decode_headers(&headers)?;
    Some(response)
}

#[cfg(test)]
mod tests;

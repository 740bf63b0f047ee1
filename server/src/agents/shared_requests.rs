//! Batched forwarding of small reads and KV writes. An agent multiplexes the requests of all its clients on one stream.
//!
//! The requests in one message share a single leadership check, and responses that are ready at the same time are sent
//! in one message. As with all forwarded requests, [`AgentApi`](super::AgentApi) produces the responses.

use std::collections::{HashMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt as _};
use http::{Method, Request, Response, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use prost::Message as _;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use weft_cluster::{RelayBody, decode_headers, encode_headers};
use weft_proto::v1;

use super::{AgentEndpoint, refused, starting, take_hold_header};
use crate::reads::SharedBarrier;
use crate::server_core::LEADER_WAIT_LIMIT;

/// Maximum size of a batched response. A larger response would delay the rest of the batch, so the agent repeats the
/// read as a separate request.
const RESPONSE_MAX_BYTES: u64 = 64 * 1024;
/// Size at which a message is sent even if more responses are ready.
const MESSAGE_BYTES: usize = 64 * 1024;
/// Maximum number of concurrent requests per agent. At the limit, the server stops reading from the agent's stream.
const RUNNING_REQUESTS_MAX: usize = 16_384;
/// Time budget for running the requests of a message inline. The remaining requests are spawned as tasks so that they
/// can use all cores.
const IN_SEQUENCE_MAX: Duration = Duration::from_micros(500);

/// Stream of batched responses to an agent.
pub(super) type SharedReplies = BoxStream<'static, Result<v1::RelayedReplies, Status>>;

/// Handles the requests that `agent` sends in `messages` and returns the stream of responses.
pub(super) fn serve(
    endpoint: Arc<AgentEndpoint>,
    agent: SocketAddr,
    messages: impl Stream<Item = Result<v1::RelayedRequests, Status>> + Send + Unpin + 'static,
) -> SharedReplies {
    let requests = AgentRequests::new(endpoint, agent, messages);
    // Run the requests in the task that sends the responses, to avoid waking a second task for each message.
    let replies = futures::stream::unfold(requests, AgentRequests::next_replies);
    replies.map(Ok).boxed()
}

/// In-flight requests of one agent. Dropping this cancels them.
struct AgentRequests<M> {
    endpoint: Arc<AgentEndpoint>,
    agent: SocketAddr,
    /// Incoming messages. Set to `None` after the last message.
    messages: Option<M>,
    /// Resolves when the server stops. No further messages are accepted after that.
    stop: BoxFuture<'static, ()>,
    /// Messages with requests that are waiting for the leadership check, in arrival order.
    unconfirmed: VecDeque<MessageRequests>,
    running: RunningRequests,
    has_ended: bool,
}

/// The requests of a message that have no response yet.
struct MessageRequests {
    /// Leadership check shared by all requests of the message.
    barrier: SharedBarrier,
    /// The request that has already started and is waiting for the barrier.
    begun: Option<StartedRequest>,
    others: std::vec::IntoIter<v1::RelayedRequest>,
}

struct StartedRequest {
    id: u64,
    answering: BoxFuture<'static, v1::RelayedReply>,
}

/// Responses for the next message.
#[derive(Default)]
struct ReadyReplies {
    replies: Vec<v1::RelayedReply>,
    bytes: usize,
}

impl ReadyReplies {
    fn add(&mut self, reply: v1::RelayedReply) {
        self.bytes += reply.encoded_len();
        self.replies.push(reply);
    }
}

impl<M> AgentRequests<M>
where
    M: Stream<Item = Result<v1::RelayedRequests, Status>> + Unpin,
{
    fn new(endpoint: Arc<AgentEndpoint>, agent: SocketAddr, messages: M) -> Self {
        let mut stopped = endpoint.server.stop.subscribe();
        Self {
            endpoint,
            agent,
            messages: Some(messages),
            stop: async move { drop(stopped.wait_for(|stopped| *stopped).await) }.boxed(),
            unconfirmed: VecDeque::new(),
            running: RunningRequests::default(),
            has_ended: false,
        }
    }

    /// Returns the next message, containing all responses that are ready. Returns `None` at the end of the stream.
    async fn next_replies(mut self) -> Option<(v1::RelayedReplies, Self)> {
        let mut ready = ReadyReplies::default();
        if self.has_ended {
            return None;
        }
        while ready.bytes < MESSAGE_BYTES && !self.has_ended {
            let is_open = self.messages.is_some();
            let has_room = self.has_room();
            tokio::select! {
                biased;
                () = &mut self.stop, if is_open => self.messages = None,
                requests = next_confirmed(&mut self.unconfirmed), if !self.unconfirmed.is_empty() => {
                    self.run(requests, &mut ready);
                }
                reply = self.running.next_reply(), if !self.running.is_empty() => {
                    if let Some(reply) = reply {
                        ready.add(reply);
                    }
                }
                message = next_message(&mut self.messages), if is_open && has_room => match message {
                    Some(Ok(message)) => self.accept(message, &mut ready),
                    // The agent has disconnected and needs no responses.
                    Some(Err(_)) => return None,
                    None => self.messages = None,
                },
                // Nothing else is ready.
                () = std::future::ready(()), if !ready.replies.is_empty() => break,
                else => self.has_ended = true,
            }
        }
        let message = v1::RelayedReplies {
            replies: ready.replies,
            // This flag lets the agent retry, on another server, the writes that were in transit when shutdown began.
            is_last: self.has_ended && self.running.are_all_answered(),
        };
        Some((message, self))
    }

    fn has_room(&self) -> bool {
        let waiting = self
            .unconfirmed
            .iter()
            .map(|requests| requests.others.len() + 1);
        self.running.len() + waiting.sum::<usize>() < RUNNING_REQUESTS_MAX
    }

    fn accept(&mut self, message: v1::RelayedRequests, ready: &mut ReadyReplies) {
        let requests = MessageRequests {
            barrier: SharedBarrier::of(Arc::clone(&self.endpoint.server)),
            begun: None,
            others: message.requests.into_iter(),
        };
        self.run(requests, ready);
        if !message.cancelled.is_empty() {
            self.cancel(&message.cancelled.into_iter().collect());
        }
    }

    /// Runs requests inline until one of them blocks on the leadership check. Stale reads and lease reads skip that
    /// check. A request that blocks on anything else is spawned as a task.
    fn run(&mut self, mut requests: MessageRequests, ready: &mut ReadyReplies) {
        let began = Instant::now();
        while let Some(mut request) = self.next_request(&mut requests) {
            if began.elapsed() < IN_SEQUENCE_MAX {
                if let Some(reply) = request.answering.as_mut().now_or_never() {
                    ready.add(reply);
                    continue;
                }
                if requests.barrier.is_pending() {
                    requests.begun = Some(request);
                    self.unconfirmed.push_back(requests);
                    return;
                }
            }
            self.running.start(request);
        }
    }

    fn next_request(&self, requests: &mut MessageRequests) -> Option<StartedRequest> {
        if let Some(begun) = requests.begun.take() {
            return Some(begun);
        }
        let request = requests.others.next()?;
        let id = request.id;
        let endpoint = Arc::clone(&self.endpoint);
        let agent = self.agent;
        let answer = async move { answer(&endpoint, agent, request).await };
        let answering = requests.barrier.scope(answer).boxed();
        Some(StartedRequest { id, answering })
    }

    fn cancel(&mut self, ids: &HashSet<u64>) {
        ids.iter().for_each(|id| self.running.cancel(*id));
        for requests in &mut self.unconfirmed {
            // The request that has already started is not cancelled. It finishes when the barrier completes.
            let mut others: Vec<_> = std::mem::take(&mut requests.others).collect();
            others.retain(|request| !ids.contains(&request.id));
            requests.others = others.into_iter();
        }
    }
}

/// Waits until the leadership check of the oldest message has succeeded or failed, and returns that message's requests.
async fn next_confirmed(unconfirmed: &mut VecDeque<MessageRequests>) -> MessageRequests {
    // Clone the barrier, because the requests are not `Sync` and cannot be borrowed across an await.
    let barrier = unconfirmed.front().map(|requests| requests.barrier.clone());
    match barrier {
        Some(barrier) => barrier.finished().await,
        None => std::future::pending().await,
    }
    unconfirmed.pop_front().expect("it has just been there")
}

async fn next_message<M: Stream + Unpin>(messages: &mut Option<M>) -> Option<M::Item> {
    messages.as_mut()?.next().await
}

async fn answer(
    endpoint: &AgentEndpoint,
    agent: SocketAddr,
    request: v1::RelayedRequest,
) -> v1::RelayedReply {
    endpoint.server.metrics.agent_call("http");
    let id = request.id;
    let is_write = request.put_body.is_some();
    let mut reply = None;
    if let Some(mut request) = decode_request(request) {
        let hold = take_hold_header(request.headers_mut());
        let answering = async {
            let response = match endpoint.api.get() {
                Some(attached) => attached.api.answer(request, agent).await,
                None => starting(),
            };
            encode_response(id, response, is_write).await
        };
        let answering = LEADER_WAIT_LIMIT.scope(hold.unwrap_or(Duration::MAX), answering);
        // Catch panics so that only this request fails, as if it ran in a separate task.
        reply = AssertUnwindSafe(answering)
            .catch_unwind()
            .await
            .ok()
            .flatten();
        if is_write && reply.is_none() {
            let text = "the server has failed to respond; the key may have been written";
            reply = encode_response(id, refused("raft.outcome_unknown", text), true).await;
        }
    }
    // A reply without a status makes the agent resend the request outside the batch.
    reply.unwrap_or_else(|| v1::RelayedReply {
        id,
        ..v1::RelayedReply::default()
    })
}

fn decode_request(relayed: v1::RelayedRequest) -> Option<Request<RelayBody>> {
    let uri = Uri::from_maybe_shared(relayed.target).ok()?;
    let method = match relayed.put_body {
        None => Method::GET,
        Some(_) if uri.path().starts_with("/v1/kv/") => Method::PUT,
        // Only KV writes are batched, because some other routes stream their bodies or forward them to the primary
        // datacenter.
        Some(_) => return None,
    };
    let mut request = Request::new(RelayBody::Whole(relayed.put_body.unwrap_or_default()));
    *request.method_mut() = method;
    *request.uri_mut() = uri;
    *request.headers_mut() = decode_headers(&relayed.headers)?;
    Some(request)
}

/// Encodes a response for a batch. Returns `None` if the body is too large or cannot be read completely.
///
/// The size check is skipped for writes. Their responses are short, but have no known size if they come from another
/// datacenter.
async fn encode_response(
    id: u64,
    response: Response<Body>,
    is_write: bool,
) -> Option<v1::RelayedReply> {
    let (head, body) = response.into_parts();
    let size = body.size_hint().upper();
    if !is_write {
        size.filter(|size| *size <= RESPONSE_MAX_BYTES)?;
    }
    let body = body.collect().await.ok()?;
    Some(v1::RelayedReply {
        id,
        status: head.status.as_u16().into(),
        headers: encode_headers(&head.headers),
        body: body.to_bytes(),
    })
}

/// The requests of an agent that run as separate tasks. Dropping this cancels them.
#[derive(Default)]
struct RunningRequests {
    tasks: JoinSet<v1::RelayedReply>,
    /// Abort handles, keyed by request id.
    handles: HashMap<u64, AbortHandle>,
}

impl RunningRequests {
    fn start(&mut self, request: StartedRequest) {
        let handle = self.tasks.spawn(request.answering);
        self.handles.insert(request.id, handle);
    }

    fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Waits for the next request to finish and returns its response, or `None` if the request was cancelled.
    async fn next_reply(&mut self) -> Option<v1::RelayedReply> {
        let reply = self.tasks.join_next().await?.ok()?;
        self.handles.remove(&reply.id);
        Some(reply)
    }

    /// Returns `true` if every request has completed or was cancelled by the agent.
    fn are_all_answered(&self) -> bool {
        self.handles.is_empty()
    }

    fn cancel(&mut self, id: u64) {
        if let Some(request) = self.handles.remove(&id) {
            request.abort();
        }
    }
}

#[cfg(test)]
mod tests;

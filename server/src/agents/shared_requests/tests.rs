//! Tests for batched requests, using an in-memory server and a mock HTTP API.

use std::collections::BTreeMap;

use bytes::Bytes;
use http_body_util::Full;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;
use crate::access::tests::default_allow_server;
use crate::agents::AgentApi;
use crate::read_index_rounds::LeaderContactInfo;
use crate::server_core::ServerCore;

const TIME_LIMIT: Duration = Duration::from_secs(30);

/// Mock API that responds with the number of bytes given in the path, or panics for `/panic`. Any other request holds a
/// clone of the `Arc` and hangs until it is cancelled.
struct SizedResponses(Arc<()>);

impl AgentApi for SizedResponses {
    fn answer(
        &self,
        request: Request<RelayBody>,
        _agent: SocketAddr,
    ) -> BoxFuture<'static, Response<Body>> {
        let size = request
            .uri()
            .path()
            .trim_start_matches('/')
            .parse::<usize>();
        let panics = request.uri().path().ends_with("/panic");
        let running = Arc::clone(&self.0);
        Box::pin(async move {
            assert!(!panics, "a defect that ends only this read");
            let Ok(size) = size else {
                let _running = running;
                return std::future::pending().await;
            };
            Response::new(Body::new(Full::new(Bytes::from(vec![b'x'; size]))))
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batched_requests_complete_independently() {
    let server = default_allow_server().await;
    let running = Arc::new(());
    server.attach_api(Arc::new(SizedResponses(running.clone())));
    let (messages, received) = mpsc::unbounded_channel();
    let endpoint = server.parts.agents.clone();
    let agent = SocketAddr::from(([10, 0, 0, 1], 4000));
    let mut stream = serve(endpoint, agent, UnboundedReceiverStream::new(received));
    let read = |(id, target): (u64, &'static str)| v1::RelayedRequest {
        id,
        target: target.into(),
        ..v1::RelayedRequest::default()
    };
    let reads = [
        (5, "/panic"),
        (2, "/10"),
        (1, "/never"),
        (3, "/1000000"),
        (4, "/20"),
    ];
    let write = |request| v1::RelayedRequest {
        put_body: Some(Bytes::new()),
        ..read(request)
    };
    let writes = [(6, "/v1/kv/panic"), (7, "/10")].map(write);
    let message = v1::RelayedRequests {
        requests: [&reads.map(read)[..], &writes].concat(),
        cancelled: Vec::new(),
    };
    messages.send(Ok(message)).unwrap();
    let mut answered = BTreeMap::new();
    while answered.len() < 6 {
        let message = tokio::time::timeout(TIME_LIMIT, stream.next()).await;
        for reply in message.unwrap().unwrap().unwrap().replies {
            answered.insert(reply.id, (reply.status, reply.body.len()));
        }
    }
    // Response 3 is too large to be batched.
    let reads = [(2, (200, 10)), (3, (0, 0)), (4, (200, 20)), (5, (0, 0))];
    let failed_write = answered.remove(&6).unwrap().0;
    assert!(failed_write >= 500, "it must not be sent again");
    assert_eq!(answered.remove(&7), Some((0, 0)), "only keys are written");
    assert_eq!(answered, BTreeMap::from(reads));
    let message = v1::RelayedRequests {
        requests: Vec::new(),
        cancelled: vec![1],
    };
    messages.send(Ok(message)).unwrap();
    drop(messages);
    // The stream ends once the last outstanding read has been cancelled.
    let end = tokio::time::timeout(TIME_LIMIT, stream.next()).await;
    assert!(end.unwrap().unwrap().unwrap().is_last);
    assert!(stream.next().await.is_none());
    assert_eq!(Arc::strong_count(&running), 2, "here and in the API");
    server.shutdown().await;
}

/// Mock API that runs two barriers and responds with the `last_contact` of each, in seconds.
struct BarrierResponses(Arc<ServerCore>);

impl AgentApi for BarrierResponses {
    fn answer(
        &self,
        _request: Request<RelayBody>,
        _agent: SocketAddr,
    ) -> BoxFuture<'static, Response<Body>> {
        let server = Arc::clone(&self.0);
        Box::pin(async move {
            let first = server.barrier().await.unwrap().last_contact.as_secs();
            let second = server.barrier().await.unwrap().last_contact.as_secs();
            Response::new(Body::new(Full::new(format!("{first} {second}").into())))
        })
    }
}

fn empty_reads(ids: impl Iterator<Item = u64>) -> Vec<v1::RelayedRequest> {
    let read = |id| v1::RelayedRequest {
        id,
        target: "/never".into(),
        ..v1::RelayedRequest::default()
    };
    ids.map(read).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_in_same_message_share_first_barrier() {
    let server = default_allow_server().await;
    let core = server.parts.core.clone();
    server.attach_api(Arc::new(BarrierResponses(core)));
    let agent = SocketAddr::from(([10, 0, 0, 1], 4000));
    let messages = futures::stream::pending();
    let mut reads = AgentRequests::new(server.parts.agents.clone(), agent, messages);
    let (confirm, confirmed) = oneshot::channel();
    let message = MessageRequests {
        barrier: SharedBarrier::new(async { confirmed.await.unwrap() }),
        begun: None,
        others: empty_reads(1..=4).into_iter(),
    };
    let mut ready = ReadyReplies::default();
    reads.run(message, &mut ready);
    assert!(ready.replies.is_empty());
    assert!(reads.running.is_empty(), "no read needs a task");
    reads.cancel(&HashSet::from([3]));
    let contact = LeaderContactInfo {
        known_leader: true,
        last_contact: Duration::from_secs(7),
    };
    confirm.send(Ok(contact)).unwrap();
    let mut answered = BTreeMap::new();
    while answered.len() < 3 {
        let (message, rest) = reads.next_replies().await.unwrap();
        reads = rest;
        answered.extend(
            message
                .replies
                .into_iter()
                .map(|reply| (reply.id, reply.body)),
        );
    }
    let expected = [1, 2, 4].map(|id| (id, Bytes::from("7 0")));
    assert_eq!(answered, BTreeMap::from(expected));
    server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn number_of_concurrent_reads_is_bounded() {
    let server = default_allow_server().await;
    server.attach_api(Arc::new(SizedResponses(Arc::default())));
    let agent = SocketAddr::from(([10, 0, 0, 1], 4000));
    let messages = [RUNNING_REQUESTS_MAX as u64 - 1, 1, 1].map(|count| {
        Ok(v1::RelayedRequests {
            requests: empty_reads(0..count),
            cancelled: Vec::new(),
        })
    });
    let messages = futures::stream::iter(messages);
    let mut reads = AgentRequests::new(server.parts.agents.clone(), agent, messages);
    for _ in 0..2 {
        assert!(reads.has_room());
        let message = next_message(&mut reads.messages).await.unwrap();
        reads.accept(message.unwrap(), &mut ReadyReplies::default());
    }
    assert!(!reads.has_room(), "the third message is not read");
    assert!(reads.next_replies().now_or_never().is_none());
    server.shutdown().await;
}

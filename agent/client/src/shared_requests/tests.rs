//! Tests for request batching, using an in-process server that replies to each batch in reverse order.

use std::convert::Infallible;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tonic::{Status, Streaming};
use tower::ServiceExt as _;
use weft_proto::v1::agents_server::{Agents, AgentsServer};

use super::*;
use crate::config::{ClientConfig, DialResult, ServerAddress, ServerDialer, ServerStream};
use crate::tests::TokioClock;

type Replies = Result<v1::RelayedReplies, Status>;

/// Path of a read that receives a delayed reply.
const LATE: &str = "/v1/kv/late";
/// Path of a request that the test server treats as arriving during shutdown.
const STOPS: &str = "/v1/kv/stops";

/// A test server that responds to each read with the request path and records all received messages.
#[derive(Clone, Default)]
struct ReadServer(Arc<Mutex<Vec<v1::RelayedRequests>>>, ServerVersion);

#[derive(Clone, Copy, Default, PartialEq)]
enum ServerVersion {
    #[default]
    Current,
    ReadsOnly,
}

impl ReadServer {
    /// Returns the number of batched reads received for `path`.
    fn reads_of(&self, path: &str) -> usize {
        let messages = self.0.lock();
        let reads = messages.iter().flat_map(|message| &message.requests);
        reads.filter(|read| read.target == path).count()
    }
}

/// Builds the replies to `message`. Returns `None` to simulate a broken stream.
fn replies_to(message: &v1::RelayedRequests) -> Option<v1::RelayedReplies> {
    let mut replies = Vec::new();
    for read in message.requests.iter().rev() {
        let status = match &read.target[..] {
            b"/v1/kv/break" => return None,
            b"/v1/kv/never" => continue,
            b"/v1/kv/large" => 0,
            _ => 200,
        };
        replies.push(v1::RelayedReply {
            id: read.id,
            status,
            headers: read.headers.clone(),
            body: read.target.clone(),
        });
    }
    let is_last = message.requests.iter().any(|one| one.target == STOPS);
    replies.retain(|_| !is_last);
    Some(v1::RelayedReplies { replies, is_last })
}

#[tonic::async_trait]
impl Agents for ReadServer {
    type RelayReadsStream = BoxStream<'static, Replies>;

    async fn relay_reads(
        &self,
        request: tonic::Request<Streaming<v1::RelayedRequests>>,
    ) -> Result<tonic::Response<Self::RelayReadsStream>, Status> {
        let messages = Arc::clone(&self.0);
        let replies = futures::stream::unfold(request.into_inner(), move |mut reads| {
            let messages = Arc::clone(&messages);
            async move {
                let message = reads.message().await.ok()??;
                if message.requests.iter().any(|read| read.target == LATE) {
                    tokio::time::sleep(PROMPT_RESPONSE * 3).await;
                }
                let replies = replies_to(&message);
                messages.lock().push(message);
                Some((Ok(replies?), reads))
            }
        });
        let mut response = tonic::Response::new(replies.boxed());
        if self.1 == ServerVersion::Current {
            let metadata = response.metadata_mut();
            metadata.insert(SHARED_WRITES_METADATA, "true".parse().unwrap());
        }
        Ok(response)
    }

    async fn node_rows(
        &self,
        _: tonic::Request<v1::NodeRowsRequest>,
    ) -> Result<tonic::Response<v1::NodeRowsReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn sync(
        &self,
        _: tonic::Request<v1::SyncRequest>,
    ) -> Result<tonic::Response<v1::WriteReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report_coordinate(
        &self,
        _: tonic::Request<v1::ReportCoordinateRequest>,
    ) -> Result<tonic::Response<v1::ReportCoordinateReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn resolve_token(
        &self,
        _: tonic::Request<v1::ResolveTokenRequest>,
    ) -> Result<tonic::Response<v1::ResolveTokenReply>, Status> {
        Err(Status::unimplemented(""))
    }

    async fn report(
        &self,
        _: tonic::Request<v1::NodeReport>,
    ) -> Result<tonic::Response<v1::ReportReply>, Status> {
        Err(Status::unimplemented(""))
    }
}

impl ServerDialer for ReadServer {
    fn dial(&self, _: &str) -> BoxFuture<'static, DialResult> {
        let grpc = AgentsServer::new(self.clone());
        let (ours, theirs) = tokio::io::duplex(4_096);
        let service = service_fn(move |request: Request<Incoming>| {
            let grpc = grpc.clone();
            async move {
                if request.uri().path().starts_with("/weft.") {
                    return grpc.oneshot(request).await;
                }
                let text = format!("alone: {}", request.uri().path());
                Ok::<_, Infallible>(Response::new(Body::new(Full::new(Bytes::from(text)))))
            }
        });
        let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(theirs), service);
        tokio::spawn(connection);
        Box::pin(async move { Ok(Box::new(ours) as Box<dyn ServerStream>) })
    }
}

async fn read(client: &ServerClient, path: &str) -> String {
    let request = Request::builder().uri(path).header("x-path", path);
    let head = request.body(()).unwrap().into_parts().0;
    let nothing = CallPayload::Whole(Bytes::new());
    let answer = client.call(head, nothing, true, ResponseTimeout::Ordinary);
    let response = answer.await.unwrap().response;
    if let Some(of) = response.headers().get("x-path") {
        assert_eq!(of, path, "each read gets its own response");
    }
    let body = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8(body.to_vec()).unwrap()
}

/// Returns a client with an open batch stream, and its test server.
async fn connected() -> (ServerClient, ReadServer) {
    connected_to(ReadServer::default()).await
}

async fn connected_to(server: ReadServer) -> (ServerClient, ReadServer) {
    let config = ClientConfig {
        hold_timeout: Duration::from_secs(7),
        answer_limit: Duration::from_secs(15),
        max_calls: 64,
        seed: 1,
    };
    let client = ServerClient::new(config, Arc::new(server.clone()), TokioClock::new());
    client.set_servers(vec![ServerAddress {
        address: "s1:8300".into(),
        name: "s1".into(),
    }]);
    open_stream_by_reading(&client).await;
    (client, server)
}

async fn open_stream_by_reading(client: &ServerClient) {
    assert_eq!(read(client, "/v1/kv/a").await, "alone: /v1/kv/a");
    for _ in 0..100 {
        if read(client, "/v1/kv/a").await == "/v1/kv/a" {
            return;
        }
    }
    panic!("reads are not shared");
}

#[tokio::test(start_paused = true)]
async fn concurrent_reads_are_batched() {
    let (client, server) = connected().await;
    server.0.lock().clear();
    let paths: Vec<_> = (0..20).map(|n| format!("/v1/kv/{n}")).collect();
    let reads = paths.iter().map(|path| read(&client, path));
    assert_eq!(futures::future::join_all(reads).await, paths);
    let messages = server.0.lock().len();
    assert!(messages < 5, "{messages} messages for 20 reads");
    // An idle stream is closed and then reopened on demand.
    tokio::time::sleep(IDLE_MAX * 2).await;
    open_stream_by_reading(&client).await;
}

#[tokio::test(start_paused = true)]
async fn large_reads_are_not_batched() {
    let (client, server) = connected().await;
    for _ in 0..3 {
        assert_eq!(read(&client, "/v1/kv/large").await, "alone: /v1/kv/large");
    }
    assert_eq!(server.reads_of("/v1/kv/large"), 1, "it is remembered");
    // Half the limit is enough, because the path is also sent in a header.
    let long = format!("/v1/kv/{}", "k".repeat(REQUEST_MAX_BYTES / 2));
    assert_eq!(read(&client, &long).await, format!("alone: {long}"));
    assert_eq!(read(&client, "/v1/kv/a").await, "/v1/kv/a");
}

#[tokio::test(start_paused = true)]
async fn dropped_read_is_cancelled_on_server() {
    let (client, server) = connected().await;
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { read(&client, "/v1/kv/never").await }
    });
    while server.reads_of("/v1/kv/never") == 0 {
        tokio::task::yield_now().await;
    }
    waiting.abort();
    assert!(waiting.await.unwrap_err().is_cancelled());
    assert_eq!(read(&client, "/v1/kv/a").await, "/v1/kv/a");
    let messages = server.0.lock();
    let of_path = |read: &&v1::RelayedRequest| read.target == "/v1/kv/never";
    let mut reads = messages.iter().flat_map(|message| &message.requests);
    let id = reads.find(of_path).unwrap().id;
    assert!(messages.iter().any(|message| message.cancelled == [id]));
}

#[tokio::test(start_paused = true)]
async fn batching_delay_is_bounded_while_earlier_reads_are_pending() {
    let (client, server) = connected().await;
    assert_eq!(read(&client, LATE).await, LATE);
    assert_eq!(server.reads_of(LATE), 1);
    let unanswered = (0..UNANSWERED_REQUESTS_MIN).map(|_| {
        let client = client.clone();
        tokio::spawn(async move { read(&client, "/v1/kv/never").await })
    });
    let unanswered: Vec<_> = unanswered.collect();
    while server.reads_of("/v1/kv/never") < UNANSWERED_REQUESTS_MIN {
        tokio::time::sleep(GATHER_MAX).await;
    }
    let began = tokio::time::Instant::now();
    assert_eq!(read(&client, "/v1/kv/a").await, "/v1/kv/a");
    // The clock is paused, so this assertion does not depend on real time.
    assert!(began.elapsed() <= GATHER_MAX * 2);
    unanswered.iter().for_each(tokio::task::JoinHandle::abort);
}

#[tokio::test(start_paused = true)]
async fn reads_are_retried_when_batch_stream_breaks() {
    let (client, server) = connected().await;
    // The first read is in the same batch as the read that breaks the stream.
    let reads = ["/v1/kv/never", "/v1/kv/break"].map(|path| read(&client, path));
    let repeated = ["alone: /v1/kv/never", "alone: /v1/kv/break"];
    assert_eq!(futures::future::join_all(reads).await, repeated);
    assert_eq!(server.reads_of("/v1/kv/break"), 1);
}

/// Sends a write and returns the response body, or the error's reason ID on failure.
async fn write(client: &ServerClient, path: &str) -> String {
    let head = Request::put(path).body(()).unwrap().into_parts().0;
    let value = CallPayload::Whole("value".into());
    match client
        .call(head, value, false, ResponseTimeout::Ordinary)
        .await
    {
        Ok(answer) => {
            let body = answer.response.into_body().collect().await.unwrap();
            String::from_utf8(body.to_bytes().to_vec()).unwrap()
        }
        Err(error) => error.reason().to_owned(),
    }
}

#[tokio::test(start_paused = true)]
async fn write_is_retried_only_if_not_executed() {
    let (client, server) = connected().await;
    assert_eq!(write(&client, "/v1/kv/b").await, "/v1/kv/b");
    let sent = server.0.lock().pop().unwrap().requests.remove(0);
    assert_eq!(sent.put_body.unwrap(), "value");
    assert_eq!(write(&client, STOPS).await, format!("alone: {STOPS}"));
    let (client, _) = connected().await;
    let unknown = crate::error::ServerCallError::Unknown(String::new());
    assert_eq!(write(&client, "/v1/kv/break").await, unknown.reason());
}

#[tokio::test(start_paused = true)]
async fn writes_are_not_batched_for_older_servers() {
    let (client, _) = connected_to(ReadServer(Arc::default(), ServerVersion::ReadsOnly)).await;
    assert_eq!(write(&client, "/v1/kv/b").await, "alone: /v1/kv/b");
}

#[test]
fn only_single_key_requests_are_eligible_for_batching() {
    for (method, uri, expected) in [
        ("GET", "/v1/kv/a/b", true),
        ("GET", "/v1/kv/a?raw&stale", true),
        ("GET", "/v1/kv/a?recurse", false),
        ("GET", "/v1/kv/a?raw&keys=true", false),
        ("PUT", "/v1/kv/a", true),
        ("DELETE", "/v1/kv/a", false),
        ("GET", "/v1/catalog/nodes", false),
    ] {
        let request = Request::builder().method(method).uri(uri);
        let mut call = ServerCall {
            head: request.body(()).unwrap().into_parts().0,
            payload: CallPayload::Whole(Bytes::new()),
            is_idempotent: method == "GET",
            limit: ResponseTimeout::Ordinary,
        };
        assert_eq!(is_small_request(&call), expected, "{method} {uri}");
        call.limit = ResponseTimeout::Blocking(Duration::ZERO);
        assert!(!is_small_request(&call), "{method} {uri}");
    }
}

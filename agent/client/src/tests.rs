//! Tests for call retries and errors, using in-process servers.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use weft_proto::clock::Clock;
use weft_proto::ids::UnixMillis;

use crate::call::{CallPayload, ResponseTimeout, ServerCall};
use crate::config::{
    ClientConfig, DialResult, ReportedServers, ServerAddress, ServerDialer, ServerStream,
};
use crate::error::ServerCallError;
use crate::server_client::ServerClient;

/// A clock backed by tokio's clock, which the tests pause.
pub(crate) struct TokioClock(tokio::time::Instant);

impl TokioClock {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(tokio::time::Instant::now()))
    }
}

impl Clock for TokioClock {
    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }
}

/// The behavior of a test server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerBehaviour {
    Answers,
    /// Refuses connections.
    Unreachable,
    /// Rejects the connection because of a datacenter or CA mismatch.
    Declines,
    /// Accepts the request and closes the connection.
    HangsUp,
    /// Accepts the request and never responds.
    Freezes,
    /// Responds with a "server is stopping" error.
    Stops,
    /// Responds with a "no leader" error.
    HasNoLeader,
    /// Responds with an error stating that it lost its leader while executing the request.
    LosesLeader,
    /// Takes five seconds to respond.
    IsSlow,
}

#[derive(Default)]
struct TestServers {
    servers: Mutex<BTreeMap<String, ServerBehaviour>>,
    executed: Mutex<Vec<String>>,
    dialed: AtomicUsize,
}

struct Dialer(Arc<TestServers>);

impl ServerDialer for Dialer {
    fn dial(&self, address: &str) -> BoxFuture<'static, DialResult> {
        let net = self.0.clone();
        let address = address.to_owned();
        Box::pin(async move {
            net.dialed.fetch_add(1, Ordering::Relaxed);
            match net.servers.lock()[&address] {
                ServerBehaviour::Unreachable => return Err(io::ErrorKind::ConnectionRefused.into()),
                ServerBehaviour::Declines => return Err(io::ErrorKind::PermissionDenied.into()),
                _ => {}
            }
            let (ours, theirs) = tokio::io::duplex(4_096);
            tokio::spawn(serve(net, address, theirs));
            Ok(Box::new(ours) as Box<dyn ServerStream>)
        })
    }
}

async fn serve(net: Arc<TestServers>, address: String, stream: tokio::io::DuplexStream) {
    let hung_up = tokio_util::sync::CancellationToken::new();
    let service = service_fn(|request: Request<Incoming>| {
        let net = net.clone();
        let address = address.clone();
        let hung_up = hung_up.clone();
        async move {
            let behaviour = net.servers.lock()[&address];
            if request.uri().path() == crate::liveness::PROBE_PATH {
                if behaviour == ServerBehaviour::Freezes {
                    std::future::pending::<()>().await;
                }
                return Ok(Response::new(Full::default()));
            }
            // Reject the batch stream like an older server, so that each read is sent as a separate call.
            if request.uri().path() == "/weft.v1.Agents/RelayReads" {
                let mut unimplemented = Response::new(Full::default());
                let code = http::HeaderValue::from_static("12");
                unimplemented.headers_mut().insert("grpc-status", code);
                return Ok(unimplemented);
            }
            net.executed.lock().push(address.clone());
            let (head, body) = request.into_parts();
            match behaviour {
                ServerBehaviour::HangsUp => {
                    hung_up.cancel();
                    // Do not respond before the connection is closed.
                    std::future::pending().await
                }
                ServerBehaviour::Freezes => std::future::pending().await,
                _ => {}
            }
            let body = body.collect().await.unwrap().to_bytes();
            let mut response = Response::new(Full::new(body));
            if behaviour == ServerBehaviour::IsSlow {
                tokio::time::sleep(Duration::from_secs(5)).await;
            }
            let reason = match behaviour {
                ServerBehaviour::Stops => Some("raft.stopped"),
                ServerBehaviour::HasNoLeader => Some("raft.no_leader"),
                ServerBehaviour::LosesLeader => Some("raft.outcome_unknown"),
                _ => None,
            };
            if let Some(reason) = reason {
                *response.status_mut() = http::StatusCode::INTERNAL_SERVER_ERROR;
                let reason = http::HeaderValue::from_static(reason);
                response.headers_mut().insert("x-weft-reason", reason);
            }
            let path = head.uri.path_and_query().unwrap().as_str();
            let path = http::HeaderValue::from_str(path).unwrap();
            response.headers_mut().insert("x-path", path);
            Ok::<_, Infallible>(response)
        }
    });
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        _ = connection => {}
        () = hung_up.cancelled() => {}
    }
}

/// Creates a client and one test server per behavior. The client tries the servers in the given order.
fn client_with_servers(behaviours: &[ServerBehaviour]) -> (ServerClient, Arc<TestServers>) {
    let net = Arc::new(TestServers::default());
    let mut servers = Vec::new();
    for (n, behaviour) in behaviours.iter().enumerate() {
        let server = ServerAddress {
            address: format!("s{n}:8300"),
            name: format!("s{n}"),
        };
        net.servers
            .lock()
            .insert(server.address.clone(), *behaviour);
        servers.push(server);
    }
    let config = ClientConfig {
        hold_timeout: Duration::from_secs(7),
        answer_limit: Duration::from_secs(15),
        max_calls: 2,
        seed: 1,
    };
    let client = ServerClient::new(config, Arc::new(Dialer(net.clone())), TokioClock::new());
    client.set_servers(servers.clone());
    for server in servers.iter().rev() {
        client
            .inner
            .pool
            .servers
            .lock()
            .move_to_front(&server.address);
    }
    (client, net)
}

fn head(method: Method) -> Parts {
    let request = Request::builder()
        .method(method)
        .uri("/v1/kv/a%2Fb?raw&x=1");
    request.body(()).unwrap().into_parts().0
}

async fn read(client: &ServerClient) -> Result<String, ServerCallError> {
    let call = client.call(
        head(Method::GET),
        CallPayload::Whole(Bytes::new()),
        true,
        ResponseTimeout::Ordinary,
    );
    let answer = call.await?;
    Ok(answer.response.headers()["x-path"]
        .to_str()
        .unwrap()
        .to_owned())
}

async fn write(client: &ServerClient) -> Result<Bytes, ServerCallError> {
    let payload = CallPayload::Whole(Bytes::from_static(b"value"));
    let call = client.call(head(Method::PUT), payload, false, ResponseTimeout::Ordinary);
    let answer = call.await?;
    Ok(answer
        .response
        .into_body()
        .collect()
        .await
        .unwrap()
        .to_bytes())
}

#[tokio::test(start_paused = true)]
async fn call_is_forwarded_unchanged() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Answers]);
    assert_eq!(read(&client).await.unwrap(), "/v1/kv/a%2Fb?raw&x=1");
    assert_eq!(write(&client).await.unwrap(), "value");
    assert_eq!(
        net.dialed.load(Ordering::Relaxed),
        1,
        "one connection serves all"
    );
}

#[tokio::test(start_paused = true)]
async fn reads_are_not_batched_for_older_servers() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Answers]);
    for _ in 0..10 {
        read(&client).await.unwrap();
    }
    assert_eq!(net.executed.lock().len(), 10);
    assert_eq!(client.inner.metrics.shared_reads.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn unexecuted_request_is_retried_on_next_server() {
    for behaviour in [
        ServerBehaviour::Unreachable,
        ServerBehaviour::Stops,
        ServerBehaviour::HasNoLeader,
    ] {
        let (client, net) = client_with_servers(&[behaviour, ServerBehaviour::Answers]);
        assert_eq!(write(&client).await.unwrap(), "value", "{behaviour:?}");
        assert_eq!(net.executed.lock().last().unwrap(), "s1:8300");
        // Subsequent calls are sent to the server that responded.
        net.executed.lock().clear();
        write(&client).await.unwrap();
        assert_eq!(*net.executed.lock(), ["s1:8300"], "{behaviour:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_with_unknown_outcome_is_retried_only_if_idempotent() {
    let (client, net) = client_with_servers(&[ServerBehaviour::HangsUp, ServerBehaviour::Answers]);
    let error = write(&client).await.unwrap_err();
    assert!(matches!(error, ServerCallError::Unknown(_)), "{error:?}");
    assert_eq!(*net.executed.lock(), ["s0:8300"]);
    let (client, net) = client_with_servers(&[ServerBehaviour::HangsUp, ServerBehaviour::Answers]);
    read(&client).await.unwrap();
    assert_eq!(*net.executed.lock(), ["s0:8300", "s1:8300"]);
}

#[tokio::test(start_paused = true)]
async fn calls_to_frozen_server_fail_instead_of_hanging() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Freezes]);
    let error = write(&client).await.unwrap_err();
    assert!(matches!(error, ServerCallError::Unknown(_)), "{error:?}");
    let error = read(&client).await.unwrap_err();
    assert!(matches!(error, ServerCallError::Unanswered(_)), "{error:?}");
    assert!(!net.executed.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn client_fails_over_from_unresponsive_server_within_two_seconds() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Freezes, ServerBehaviour::Answers]);
    let begun = tokio::time::Instant::now();
    // Also start a blocking call on the frozen server. It should fail over as well.
    let waiting = tokio::spawn({
        let client = client.clone();
        async move {
            let limit = ResponseTimeout::Blocking(Duration::from_mins(5));
            let nothing = CallPayload::Whole(Bytes::new());
            client
                .call(head(Method::GET), nothing, true, limit)
                .await
                .map(drop)
        }
    });
    read(&client).await.unwrap();
    waiting.await.unwrap().unwrap();
    assert!(begun.elapsed() < Duration::from_secs(2));
    assert_eq!(
        *net.executed.lock(),
        ["s0:8300", "s0:8300", "s1:8300", "s1:8300"]
    );
    read(&client).await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(2), "it stays away");
}

#[tokio::test(start_paused = true)]
async fn client_waits_for_slow_server_instead_of_failing_over() {
    let (client, net) = client_with_servers(&[ServerBehaviour::IsSlow, ServerBehaviour::Answers]);
    assert_eq!(write(&client).await.unwrap(), "value");
    read(&client).await.unwrap();
    assert_eq!(*net.executed.lock(), ["s0:8300", "s0:8300"]);
}

#[tokio::test(start_paused = true)]
async fn client_fails_over_from_leaderless_server_or_returns_no_leader_error() {
    let (client, net) =
        client_with_servers(&[ServerBehaviour::LosesLeader, ServerBehaviour::Answers]);
    // The write may have been executed, so it is not retried. The next call is sent to another server.
    write(&client).await.unwrap();
    assert_eq!(*net.executed.lock(), ["s0:8300"]);
    read(&client).await.unwrap();
    assert_eq!(*net.executed.lock(), ["s0:8300", "s1:8300"]);

    let (client, _) =
        client_with_servers(&[ServerBehaviour::HasNoLeader, ServerBehaviour::HasNoLeader]);
    let begun = tokio::time::Instant::now();
    let payload = CallPayload::Whole(Bytes::from_static(b"value"));
    let call = client.call(head(Method::PUT), payload, false, ResponseTimeout::Ordinary);
    let refused = call.await.unwrap().response;
    assert_eq!(refused.headers()["x-weft-reason"], "raft.no_leader");
    let held = begun.elapsed();
    assert!((7..9).contains(&held.as_secs()), "{held:?}");
}

#[tokio::test(start_paused = true)]
async fn call_fails_over_when_gossip_removes_server() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Freezes, ServerBehaviour::Answers]);
    let reading = tokio::spawn({
        let client = client.clone();
        async move { read(&client).await }
    });
    while net.executed.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    client.set_servers(vec![ServerAddress {
        address: "s1:8300".into(),
        name: "s1".into(),
    }]);
    reading.await.unwrap().unwrap();
    assert_eq!(*net.executed.lock(), ["s0:8300", "s1:8300"]);
}

#[tokio::test(start_paused = true)]
async fn retries_stop_after_hold_timeout() {
    let net = Arc::new(TestServers::default());
    net.servers
        .lock()
        .insert("s0:8300".into(), ServerBehaviour::Unreachable);
    let config = ClientConfig {
        hold_timeout: Duration::from_secs(7),
        answer_limit: Duration::from_secs(15),
        max_calls: 2,
        seed: 1,
    };
    let dialer = Arc::new(Dialer(net.clone()));
    let client = ServerClient::new(config, dialer, TokioClock::new());
    assert_eq!(
        write(&client).await.unwrap_err(),
        ServerCallError::NoServers
    );
    client.set_servers(vec![ServerAddress {
        address: "s0:8300".into(),
        name: "s0".into(),
    }]);
    let error = write(&client).await.unwrap_err();
    assert!(
        matches!(&error, ServerCallError::NotSent(why) if why.contains("s0:8300")),
        "{error:?}"
    );
    assert!(net.dialed.load(Ordering::Relaxed) > 1);
    let mut registry = Registry::default();
    client.register_metrics(&mut registry);
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
    for line in [
        "weft_rpc_client_failures_total{reason=\"no_servers\"} 1",
        "weft_rpc_client_failures_total{reason=\"not_sent\"} 1",
        "weft_rpc_client_servers 1",
        "weft_rpc_client_in_flight 0",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
}

#[tokio::test(start_paused = true)]
async fn client_backs_off_after_server_rejects_connection() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Declines]);
    let error = write(&client).await.unwrap_err();
    assert!(matches!(error, ServerCallError::NotSent(_)), "{error:?}");
    // The call is retried for seven seconds, with at least two seconds between handshakes.
    assert_eq!(net.dialed.load(Ordering::Relaxed), 4);
    net.servers
        .lock()
        .insert("s0:8300".into(), ServerBehaviour::Answers);
    assert_eq!(write(&client).await.unwrap(), "value", "once it is mended");
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_are_limited_and_cancellation_releases_permits() {
    let (client, net) = client_with_servers(&[ServerBehaviour::Freezes]);
    let waiting: Vec<_> = (0..2)
        .map(|_| {
            let client = client.clone();
            tokio::spawn(async move { read(&client).await })
        })
        .collect();
    while net.executed.lock().len() < 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(
        read(&client).await.unwrap_err(),
        ServerCallError::TooMany(2)
    );
    // A cancelled call releases its permit.
    waiting.iter().for_each(tokio::task::JoinHandle::abort);
    for task in waiting {
        let _ = task.await;
    }
    net.servers
        .lock()
        .insert("s0:8300".into(), ServerBehaviour::Answers);
    read(&client).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rebalance_selects_reachable_server() {
    let (client, net) = client_with_servers(&[
        ServerBehaviour::Unreachable,
        ServerBehaviour::Answers,
        ServerBehaviour::Unreachable,
    ]);
    for _ in 0..10 {
        client.rebalance().await;
        assert_eq!(client.current_server().unwrap().name, "s1");
    }
    net.servers
        .lock()
        .insert("s0:8300".into(), ServerBehaviour::Answers);
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..50 {
        client.rebalance().await;
        seen.insert(client.current_server().unwrap().name);
        assert!(
            client.inner.pool.connected().len() <= 1,
            "others are let go"
        );
    }
    assert_eq!(seen.len(), 2, "{seen:?}");
}

#[tokio::test(start_paused = true)]
async fn call_to_specific_server_does_not_fail_over() {
    let call = || ServerCall {
        head: head(Method::POST),
        payload: CallPayload::Whole(Bytes::from_static(b"a report")),
        is_idempotent: true,
        limit: ResponseTimeout::Ordinary,
    };
    let (client, net) = client_with_servers(&[ServerBehaviour::Answers, ServerBehaviour::Answers]);
    assert!(client.internal_call_to("s1:8300", call()).await.is_ok());
    assert_eq!(*net.executed.lock(), ["s1:8300"]);
    assert_eq!(client.current_server().unwrap().address, "s0:8300");
    let (client, net) =
        client_with_servers(&[ServerBehaviour::Answers, ServerBehaviour::Unreachable]);
    let error = client.internal_call_to("s1:8300", call()).await.err();
    assert!(
        matches!(error, Some(ServerCallError::NotSent(_))),
        "{error:?}"
    );
    assert!(net.executed.lock().is_empty());
}

/// Like [`client_with_servers`], but also spawns the client's background task and connects to the first server.
async fn running_client_with_servers(
    behaviours: &[ServerBehaviour],
) -> (ServerClient, Arc<TestServers>) {
    let (client, net) = client_with_servers(behaviours);
    tokio::spawn(
        client
            .clone()
            .run(tokio_util::sync::CancellationToken::new()),
    );
    write(&client).await.unwrap();
    (client, net)
}

/// Simulates a gossip update. `alive` and `failed` contain server numbers.
fn report(client: &ServerClient, alive: &[u8], failed: &[u8]) {
    let server = |n: &u8| ServerAddress {
        address: format!("s{n}:8300"),
        name: format!("s{n}"),
    };
    client.set_servers(ReportedServers {
        alive: alive.iter().map(server).collect(),
        failed: failed.iter().map(server).collect(),
    });
}

async fn sleep_seconds(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn responsive_server_is_still_used_after_gossip_marks_it_failed() {
    let (client, net) = running_client_with_servers(&[ServerBehaviour::IsSlow]).await;
    let (in_flight, ()) = tokio::join!(write(&client), async {
        sleep_seconds(1).await;
        report(&client, &[], &[0]);
    });
    in_flight.unwrap();
    for _ in 0..60 {
        write(&client).await.unwrap();
    }
    assert_eq!(net.dialed.load(Ordering::Relaxed), 1);

    report(&client, &[], &[]);
    assert_eq!(write(&client).await, Err(ServerCallError::NoServers));
}

#[tokio::test(start_paused = true)]
async fn failed_server_is_used_only_while_responding_to_probes() {
    let (client, net) = running_client_with_servers(&[ServerBehaviour::Answers]).await;
    let behave = |behaviour| net.servers.lock().insert("s0:8300".into(), behaviour);
    behave(ServerBehaviour::Freezes);
    report(&client, &[], &[0]);
    sleep_seconds(3).await;
    let begun = tokio::time::Instant::now();
    assert_eq!(write(&client).await, Err(ServerCallError::NoServers));
    assert_eq!(begun.elapsed(), Duration::ZERO);

    behave(ServerBehaviour::Answers);
    sleep_seconds(3).await;
    write(&client).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn live_servers_are_preferred_over_failed_servers() {
    let (client, net) = running_client_with_servers(&[ServerBehaviour::Answers; 2]).await;
    report(&client, &[1], &[0]);
    write(&client).await.unwrap();
    assert_eq!(*net.executed.lock(), ["s0:8300", "s1:8300"]);
}

#[tokio::test(start_paused = true)]
async fn failed_servers_are_not_dialed_while_live_server_is_connected() {
    let (client, net) = running_client_with_servers(&[ServerBehaviour::Answers; 2]).await;
    report(&client, &[0], &[1]);
    sleep_seconds(600).await;
    assert_eq!(net.dialed.load(Ordering::Relaxed), 1);
    assert_eq!(client.known_servers(), 1);
}

#[tokio::test(start_paused = true)]
async fn requests_wait_for_server_discovery_only_during_startup() {
    let (client, _) = client_with_servers(&[ServerBehaviour::Answers]);
    let begun = tokio::time::Instant::now();
    report(&client, &[], &[]);
    client.expect_servers();
    let (first, ()) = tokio::join!(write(&client), async {
        sleep_seconds(1).await;
        report(&client, &[0], &[]);
    });
    first.unwrap();

    report(&client, &[], &[]);
    for _ in 0..2 {
        assert_eq!(write(&client).await, Err(ServerCallError::NoServers));
        assert_eq!(begun.elapsed().as_secs(), 7);
    }
}

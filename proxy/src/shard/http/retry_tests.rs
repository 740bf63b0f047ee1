//! Tests for retries. Requests that did not reach an application are always retried. Other requests follow the route's
//! retry policy.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use h2::Reason;
use http::{HeaderMap, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::super::tests::{CLUSTER, Node, TestMesh, unused_address};
use super::route_tests::retry_route;
use super::tests::{ALLOW_WEB, Client, HTTP, application, http_request, node};
use crate::config::HttpSettings;
use crate::filter::retry::{RetryCondition, RouteRetryPolicy};
use crate::plan::RoutePlan;
use crate::testing::run;

/// What a test application does after reading the whole request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AppBehavior {
    ClosesConnection,
    Answers(u16),
    AnswersGrpc(u8),
    Waits,
}

/// Starts an HTTP/1 or HTTP/2 application that counts its requests.
async fn counting_application(behavior: AppBehavior, two: bool) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let seen = Arc::new(AtomicUsize::new(0));
    let count = seen.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let count = count.clone();
            if two {
                tokio::spawn(serve_http2(behavior, stream, count))
            } else {
                tokio::spawn(serve_http1(behavior, stream, count))
            };
        }
    });
    (address, seen)
}

async fn serve_http1(behavior: AppBehavior, mut stream: TcpStream, count: Arc<AtomicUsize>) {
    let mut received = Vec::new();
    while !received.ends_with(b"end") {
        if stream.read_buf(&mut received).await.unwrap_or_default() == 0 {
            return;
        }
    }
    count.fetch_add(1, Relaxed);
    let head = match behavior {
        AppBehavior::ClosesConnection => return,
        AppBehavior::Waits => return std::future::pending().await,
        AppBehavior::Answers(status) => format!("HTTP/1.1 {status} So"),
        AppBehavior::AnswersGrpc(code) => format!("HTTP/1.1 200 OK\r\ngrpc-status: {code}"),
    };
    let response = format!("{head}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    stream.write_all(response.as_bytes()).await.unwrap();
}

async fn serve_http2(behavior: AppBehavior, stream: TcpStream, count: Arc<AtomicUsize>) {
    let Ok(mut connection) = h2::server::handshake(stream).await else {
        return;
    };
    while let Some(Ok((request, mut answer))) = connection.accept().await {
        let count = count.clone();
        tokio::spawn(async move {
            let mut body = request.into_body();
            while body.data().await.is_some() {}
            count.fetch_add(1, Relaxed);
            let mut response = Response::new(());
            match behavior {
                AppBehavior::ClosesConnection => return answer.send_reset(Reason::INTERNAL_ERROR),
                AppBehavior::Waits => return std::future::pending().await,
                AppBehavior::Answers(status) => *response.status_mut() = status.try_into().unwrap(),
                AppBehavior::AnswersGrpc(code) => {
                    let mut fields = HeaderMap::new();
                    fields.insert("grpc-status", u16::from(code).into());
                    *response.headers_mut() = fields;
                }
            }
            answer.send_response(response, true).unwrap();
        });
    }
}

/// Starts `db` and a caller, either on the same node or on separate nodes.
async fn calls(mesh: &TestMesh, app: SocketAddr, near: bool, two: bool, route: RoutePlan) -> Calls {
    let http = Some(HttpSettings {
        uses_http2: two,
        ..HTTP
    });
    let mut far = node(mesh);
    far.http = http;
    if near {
        far.routes = vec![route.clone()];
    }
    let db = far.add_service(mesh, "db", app, ALLOW_WEB).await;
    let mut caller = None;
    if !near {
        let mut other = node(mesh);
        other.http = http;
        other.routes = vec![route];
        caller = Some(other);
    }
    let here = near.then_some("db-proxy");
    let web = caller.as_ref().unwrap_or(&far);
    let web = web
        .add_caller_expecting(mesh, "web", mesh.spiffe("db"), &[db], here)
        .await;
    Calls {
        web,
        _nodes: (far, caller),
    }
}

struct Calls {
    web: SocketAddr,
    _nodes: (Node, Option<Node>),
}

const POST: &str = "POST / HTTP/1.1|Host: db|Content-Length: 3";

#[test]
fn retry_conditions_are_consistent_across_nodes_and_protocols() {
    use RetryCondition::{
        Conflict, ConnectFailure, GatewayError, Grpc, RateLimited, RefusedStream, Reset,
        ServerError,
    };
    const ALL: [RetryCondition; 12] = [
        ServerError,
        GatewayError,
        Reset,
        ConnectFailure,
        RefusedStream,
        Conflict,
        RateLimited,
        Grpc(1),
        Grpc(4),
        Grpc(8),
        Grpc(13),
        Grpc(14),
    ];
    // Each case lists the conditions that trigger a retry for HTTP, then the additional conditions for gRPC.
    let cases: &[(AppBehavior, &[RetryCondition], &[RetryCondition])] = &[
        (
            AppBehavior::ClosesConnection,
            &[ServerError, GatewayError, Reset],
            &[Grpc(14)],
        ),
        (AppBehavior::Answers(500), &[ServerError], &[]),
        (AppBehavior::Answers(503), &[ServerError, GatewayError], &[]),
        (AppBehavior::Answers(409), &[Conflict], &[]),
        (AppBehavior::AnswersGrpc(14), &[Grpc(14)], &[]),
        (AppBehavior::AnswersGrpc(4), &[Grpc(4)], &[]),
    ];
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for (behavior, in_http, in_grpc) in cases {
            for (two, is_grpc) in [(false, false), (true, false), (true, true)] {
                for near in [false, true] {
                    let (app, seen) = counting_application(*behavior, two).await;
                    for condition in ALL {
                        seen.store(0, Relaxed);
                        let calls = calls(&mesh, app, near, two, retry_route(1, condition)).await;
                        let kind = if is_grpc {
                            "|Content-Type: application/grpc"
                        } else {
                            ""
                        };
                        http_request(calls.web, &format!("{POST}{kind}||end")).await;
                        let is_covered =
                            in_http.contains(&condition) || is_grpc && in_grpc.contains(&condition);
                        let case = format!(
                            "{behavior:?}, {condition:?}, near: {near}, HTTP/2: {two}, gRPC: {is_grpc}"
                        );
                        assert_eq!(seen.load(Relaxed), 1 + usize::from(is_covered), "{case}");
                    }
                }
            }
        }
    });
}

#[test]
fn configured_status_is_retried_whether_sent_by_application_or_proxy() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for (behavior, status) in [
            (AppBehavior::Answers(418), 418),
            (AppBehavior::ClosesConnection, 502),
        ] {
            for near in [false, true] {
                let (app, seen) = counting_application(behavior, false).await;
                let route = RoutePlan {
                    retries: RouteRetryPolicy {
                        most: 2,
                        on: vec![],
                        statuses: vec![status],
                    },
                    ..retry_route(0, RetryCondition::Reset)
                };
                let calls = calls(&mesh, app, near, false, route).await;
                let (found, ..) = http_request(calls.web, &format!("{POST}||end")).await;
                assert_eq!((found, seen.load(Relaxed)), (status, 3), "near: {near}");
            }
        }
    });
}

/// Starts a hand-written HTTP/2 server. It responds to the first request on each connection, and rejects the second as
/// unprocessed with GOAWAY or `REFUSED_STREAM`.
async fn refusing_http2_server(by_goaway: bool) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let answered = Arc::new(AtomicUsize::new(0));
    let count = answered.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve_first_stream_only(by_goaway, stream, count.clone()));
        }
    });
    (address, answered)
}

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()].concat();
    [&head, payload].concat()
}

async fn serve_first_stream_only(by_goaway: bool, mut stream: TcpStream, count: Arc<AtomicUsize>) {
    let mut preface = [0; 24];
    let _ = stream.read_exact(&mut preface).await;
    let mut out = frame(SETTINGS, 0, 0, &[]);
    loop {
        if stream.write_all(&out).await.is_err() {
            return;
        }
        let mut head = [0; 9];
        if stream.read_exact(&mut head).await.is_err() {
            return;
        }
        let [a, b, c, kind, flags, id @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
        stream.read_exact(&mut payload).await.unwrap();
        let id = u32::from_be_bytes(id);
        let ends = flags & 1 == 1;
        out = match kind {
            SETTINGS if !ends => frame(SETTINGS, 1, 0, &[]),
            PING if !ends => frame(PING, 1, 0, &payload),
            HEADERS if id > 1 && by_goaway => frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]),
            // Error code 7 is `REFUSED_STREAM`.
            HEADERS if id > 1 => frame(RST_STREAM, 0, id, &[0, 0, 0, 7]),
            HEADERS | DATA if ends && id == 1 => {
                count.fetch_add(1, Relaxed);
                // 0x88 is the HPACK encoding of `:status: 200`.
                let head = frame(HEADERS, 4, id, &[0x88]);
                [head, frame(DATA, 1, id, b"ok")].concat()
            }
            _ => Vec::new(),
        };
    }
}

#[test]
fn unprocessed_http2_request_is_resent_with_body() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for (near, by_goaway) in [(false, true), (true, true), (false, false), (true, false)] {
            let (app, answered) = refusing_http2_server(by_goaway).await;
            let calls = calls(
                &mesh,
                app,
                near,
                true,
                retry_route(0, RetryCondition::Reset),
            )
            .await;
            for n in 1..=6 {
                let (status, ..) = http_request(calls.web, &format!("{POST}||end")).await;
                let case = format!("request {n}, near: {near}, GOAWAY: {by_goaway}");
                assert_eq!((status, answered.load(Relaxed)), (200, n), "{case}");
            }
        }
    });
}

#[test]
fn request_body_is_resent_when_failing_over_to_healthy_instance() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let one = node(&mesh);
        let two = node(&mesh);
        let without = one
            .add_service(&mesh, "db", unused_address().await, ALLOW_WEB)
            .await;
        let with = two
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[without, with]).await;
        let long = "x".repeat(50_000);
        let longer = "x".repeat(3_000_000);
        let cases = [
            (
                "POST / HTTP/1.1|Host: db|Content-Length: 3||end".to_owned(),
                3,
            ),
            (
                format!("POST / HTTP/1.1|Host: db|Content-Length: 50000||{long}"),
                50_000,
            ),
            // This body exceeds the retry buffer. Failover still works, because a proxy without an application accepts
            // only a small part of the body.
            (
                format!("POST / HTTP/1.1|Host: db|Content-Length: 3000000||{longer}"),
                3_000_000,
            ),
            (
                "POST / HTTP/1.1|Host: db|Transfer-Encoding: chunked||3|end|2|ab|0|".to_owned(),
                5,
            ),
        ];
        for (request, bytes) in cases {
            for n in 0..6 {
                // `http_request` appends a blank line after the body, which belongs to the next request.
                let (status, reason, body) = http_request(web, &request).await;
                let case = format!("{bytes} bytes, request {n}: {reason} {body}");
                assert_eq!(status, 200, "{case}");
                let (_, rest) = body.split_once(' ').unwrap();
                assert!(rest.starts_with(&format!("{bytes} POST")), "{case}");
            }
        }
        // The body arrives in parts, so that some of it is sent before the first instance refuses the request.
        for n in 0..6 {
            let mut client = Client::new(web).await;
            let parts = [
                "POST / HTTP/1.1\r\nHost: db\r\nContent-Length: 9\r\n\r\nabc",
                "def",
                "ghi",
            ];
            for part in parts {
                client.stream.write_all(part.as_bytes()).await.unwrap();
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            let (status, _, body) = client.receive_response().await;
            assert!(status == 200 && body.contains(" 9 POST"), "{n}: {body}");
        }
    });
}

#[test]
fn per_try_timeout_triggers_retry_for_matching_conditions() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let grpc = RetryCondition::Grpc(4);
        for (condition, is_grpc, expected) in [
            (RetryCondition::GatewayError, false, 2),
            (RetryCondition::Reset, false, 2),
            (RetryCondition::ConnectFailure, false, 0),
            (grpc, true, 2),
            (grpc, false, 0),
        ] {
            for near in [false, true] {
                let (app, _) = counting_application(AppBehavior::Waits, false).await;
                let route = RoutePlan {
                    timeout: Duration::from_secs(60),
                    try_timeout: Duration::from_millis(50),
                    ..retry_route(2, condition)
                };
                let calls = calls(&mesh, app, near, false, route).await;
                let kind = if is_grpc {
                    "|Content-Type: application/grpc"
                } else {
                    ""
                };
                let (status, reason, _) =
                    http_request(calls.web, &format!("{POST}{kind}||end")).await;
                let case = format!("{condition:?}, near: {near}, gRPC: {is_grpc}");
                let response = if is_grpc { 200 } else { 504 };
                assert_eq!((status, &*reason), (response, "proxy.timeout"), "{case}");
                let (far, other) = &calls._nodes;
                let metrics = other.as_ref().unwrap_or(far).running.metrics().await;
                let retries = metrics.pairs().values().map(|c| c.retries.0);
                assert_eq!(retries.sum::<u64>(), expected, "{case}");
            }
        }
    });
}

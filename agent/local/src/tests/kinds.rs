//! `grpc`, `h2ping`, `udp`, `docker` and `os_service` checks against test servers on loopback.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use weft_base::platform::async_unix::UnixListener;
use weft_config::definition::{CheckKind, CheckStatus};

use super::world::check;
use crate::CheckConnector;
use crate::check::{docker, grpc, h2ping, os_service, udp};

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

fn kind(value: Value) -> CheckKind {
    let mut body = json!({"Name": "c", "Interval": "1s"});
    body.as_object_mut()
        .unwrap()
        .extend(value.as_object().unwrap().clone());
    check(body).kind
}

type Body =
    StreamBody<futures::stream::Iter<std::vec::IntoIter<Result<Frame<Bytes>, hyper::Error>>>>;

/// Builds a gRPC response with a message followed by trailers.
fn message(bytes: &'static [u8], status: &'static str) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static(status));
    let frames = vec![
        Ok(Frame::data(Bytes::from_static(bytes))),
        Ok(Frame::trailers(trailers)),
    ];
    Response::new(StreamBody::new(futures::stream::iter(frames)))
}

/// Builds a trailers-only gRPC response.
fn refusal(status: &'static str, words: &'static str) -> Response<Body> {
    let mut response = Response::new(StreamBody::new(futures::stream::iter(Vec::new())));
    let headers = response.headers_mut();
    headers.insert("grpc-status", HeaderValue::from_static(status));
    headers.insert("grpc-message", HeaderValue::from_static(words));
    response
}

fn health_answer(request: &Request<Incoming>, body: &[u8]) -> Response<Body> {
    assert_eq!(request.uri().path(), "/grpc.health.v1.Health/Check");
    assert_eq!(request.headers()["content-type"], "application/grpc");
    assert_eq!(request.headers()["te"], "trailers");
    match body {
        [0, 0, 0, 0, 0] => message(b"\0\0\0\0\x02\x08\x01", "0"),
        b"\0\0\0\0\x05\x0a\x03web" => message(b"\0\0\0\0\x02\x08\x02", "0"),
        b"\0\0\0\0\x06\x0a\x04late" => message(b"\0\0\0\0\0", "14"),
        b"\0\0\0\0\x06\x0a\x04junk" => message(b"hello", "0"),
        _ => refusal("5", "unknown service"),
    }
}

/// Starts a plaintext server that implements the gRPC health checking protocol.
async fn health_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = service_fn(|mut request: Request<Incoming>| async move {
                let body = request.body_mut().collect().await?.to_bytes();
                Ok::<_, hyper::Error>(health_answer(&request, &body))
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    address
}

async fn run_grpc(target: &str) -> (CheckStatus, String) {
    let CheckKind::Grpc(check) = kind(json!({"GRPC": target})) else {
        panic!("not a grpc check")
    };
    tokio::time::timeout(TEST_TIMEOUT, grpc::run(&check, &CheckConnector::default()))
        .await
        .unwrap()
}

#[tokio::test]
async fn grpc_check_maps_health_response_to_status() {
    let at = health_server().await;
    let reported = |service: &str, what: &str| format!("gRPC check {at}{service}: {what}");
    let cases = [
        ("", CheckStatus::Passing, "success"),
        (
            "/web",
            CheckStatus::Critical,
            "the application reports NOT_SERVING",
        ),
        (
            "/x",
            CheckStatus::Critical,
            "rpc error: code = NotFound desc = unknown service",
        ),
        (
            "/late",
            CheckStatus::Critical,
            "rpc error: code = Unavailable desc = ",
        ),
        (
            "/junk",
            CheckStatus::Critical,
            "the response is not a gRPC message",
        ),
    ];
    for (service, status, what) in cases {
        let seen = run_grpc(&format!("{at}{service}")).await;
        assert_eq!(seen, (status, reported(service, what)));
    }
}

/// Starts a server that sends `words` on each connection and then closes the connection.
async fn server_that_sends_and_closes(words: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(words).await.ok();
        }
    });
    address
}

#[tokio::test]
async fn grpc_and_h2ping_checks_fail_on_non_http2_targets() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let closed = listener.local_addr().unwrap().to_string();
    drop(listener);
    for at in [
        server_that_sends_and_closes(b"SSH-2.0-other\r\n").await,
        server_that_sends_and_closes(b"").await,
        closed,
    ] {
        let (status, output) = run_grpc(&at).await;
        assert_eq!(status, CheckStatus::Critical, "{output}");
        let CheckKind::H2Ping(ping) = kind(json!({"H2PING": at, "H2PingUseTLS": false})) else {
            panic!("not an h2ping check")
        };
        let (status, output) =
            tokio::time::timeout(TEST_TIMEOUT, h2ping::run(&ping, &CheckConnector::default()))
                .await
                .unwrap();
        assert_eq!(status, CheckStatus::Critical, "{output}");
        // Repeat with TLS, which is the default for h2ping checks.
        let CheckKind::H2Ping(ping) = kind(json!({"H2PING": at, "TLSSkipVerify": true})) else {
            panic!("not an h2ping check")
        };
        let (status, output) =
            tokio::time::timeout(TEST_TIMEOUT, h2ping::run(&ping, &CheckConnector::default()))
                .await
                .unwrap();
        assert_eq!(status, CheckStatus::Critical);
        assert!(
            output.starts_with(&format!("Failed to dial to {at}: ")),
            "{output}"
        );
    }
}

#[tokio::test]
async fn h2ping_check_waits_for_ping_ack() {
    let at = health_server().await;
    let CheckKind::H2Ping(ping) = kind(json!({"H2PING": at, "H2PingUseTLS": false})) else {
        panic!("not an h2ping check")
    };
    assert_eq!(
        h2ping::run(&ping, &CheckConnector::default()).await,
        (CheckStatus::Passing, "HTTP2 ping was successful".to_owned())
    );
    // This server sends its SETTINGS frame but never acknowledges a ping.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream
            .write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0])
            .await
            .unwrap();
        tokio::io::copy(&mut stream, &mut tokio::io::sink())
            .await
            .ok();
    });
    let CheckKind::H2Ping(ping) = kind(json!({"H2PING": at, "H2PingUseTLS": false})) else {
        panic!("not an h2ping check")
    };
    let check_connector = CheckConnector::default();
    let run = h2ping::run(&ping, &check_connector);
    let waited = tokio::time::timeout(Duration::from_millis(300), run).await;
    assert!(waited.is_err(), "{waited:?}");
}

async fn run_udp(address: &str, limit: Duration) -> (CheckStatus, String) {
    let CheckKind::Udp(check) = kind(json!({"UDP": address})) else {
        panic!("not a udp check")
    };
    udp::run(&check, limit, &CheckConnector::default()).await
}

#[tokio::test]
async fn udp_check_passes_on_response_or_timeout() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = socket.local_addr().unwrap().to_string();
    let success = (CheckStatus::Passing, format!("UDP connect {at}: Success"));
    assert_eq!(
        run_udp(&at, Duration::from_millis(50)).await,
        success,
        "silence"
    );
    let answering = tokio::spawn(async move {
        // The first datagram is from the previous run.
        for _ in 0..2 {
            let (_, from) = socket.recv_from(&mut [0; 8]).await.unwrap();
            socket.send_to(b"pong", from).await.ok();
        }
        socket
    });
    assert_eq!(run_udp(&at, TEST_TIMEOUT).await, success, "an answer");
    drop(answering.await.unwrap());
    let refused = (
        CheckStatus::Critical,
        format!("udp {at}: connection refused"),
    );
    assert_eq!(run_udp(&at, TEST_TIMEOUT).await, refused);
    let (status, output) = run_udp("nowhere.invalid:1", TEST_TIMEOUT).await;
    assert_eq!(status, CheckStatus::Critical, "{output}");
}

type Requests = Arc<Mutex<Vec<(String, String)>>>;

/// Starts a fake container engine that simulates a command writing `output` and exiting with `code`.
fn engine(socket: &std::path::Path, output: Vec<u8>, code: i64) -> Requests {
    let listener = UnixListener::bind(socket).unwrap();
    let seen: Requests = Arc::default();
    let requests = seen.clone();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let requests = requests.clone();
            let output = output.clone();
            let service = service_fn(move |mut request: Request<Incoming>| {
                let requests = requests.clone();
                let output = output.clone();
                async move {
                    let line = format!("{} {}", request.method(), request.uri());
                    let body = request.body_mut().collect().await?.to_bytes();
                    let body = String::from_utf8_lossy(&body).into_owned();
                    requests.lock().push((line.clone(), body));
                    let (status, body) = match line.as_str() {
                        "POST /containers/web-1/exec" => (201, br#"{"Id":"e1"}"#.to_vec()),
                        "POST /exec/e1/start" => (200, output),
                        "GET /exec/e1/json" => (200, json!({"ExitCode": code}).to_string().into()),
                        _ => (404, br#"{"message":"No such container: x"}"#.to_vec()),
                    };
                    let mut response = Response::new(Full::new(Bytes::from(body)));
                    *response.status_mut() = status.try_into().unwrap();
                    Ok::<_, hyper::Error>(response)
                }
            });
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    seen
}

async fn run_docker(container: &str, socket: &std::path::Path) -> (CheckStatus, String) {
    let body = json!({"DockerContainerID": container, "Args": ["probe", "a b"]});
    let CheckKind::Docker(check) = kind(body) else {
        panic!("not a docker check")
    };
    let host = format!("unix://{}", socket.display());
    tokio::time::timeout(TEST_TIMEOUT, docker::run(&check, &host, 16))
        .await
        .unwrap()
}

#[tokio::test]
async fn docker_check_executes_command_in_container() {
    let dir = tempfile::tempdir().unwrap();
    let printed = b"\x01\0\0\0\0\0\0\x05fine \x02\0\0\0\0\0\0\x04here".to_vec();
    let cases = [
        (0, CheckStatus::Passing),
        (1, CheckStatus::Warning),
        (2, CheckStatus::Critical),
        (126, CheckStatus::Critical),
    ];
    for (code, status) in cases {
        let socket = dir.path().join(format!("{code}.sock"));
        let seen = engine(&socket, printed.clone(), code);
        assert_eq!(
            run_docker("web-1", &socket).await,
            (status, "fine here".to_owned())
        );
        let created: Value = serde_json::from_str(&seen.lock()[0].1).unwrap();
        assert_eq!(created["Cmd"], json!(["probe", "a b"]));
        assert_eq!(
            (&created["Tty"], &created["AttachStderr"]),
            (&json!(false), &json!(true))
        );
    }
    let socket = dir.path().join("0.sock");
    let gone = "docker exec in x: the engine returned 404 Not Found: No such container: x";
    assert_eq!(
        run_docker("x", &socket).await,
        (CheckStatus::Critical, gone.to_owned())
    );
    let (status, output) = run_docker("x", &dir.path().join("none.sock")).await;
    assert!(
        status == CheckStatus::Critical && output.contains("cannot reach the engine at"),
        "{output}"
    );
}

#[tokio::test]
async fn docker_check_is_critical_when_output_exceeds_limit() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("s");
    let mut flood = vec![1, 0, 0, 0];
    flood.extend_from_slice(&u32::MAX.to_be_bytes());
    flood.resize(65 * 1024 * 1024, b'y');
    engine(&socket, flood, 0);
    let (status, output) = run_docker("web-1", &socket).await;
    assert_eq!(status, CheckStatus::Critical);
    assert!(
        output.starts_with("Killed: wrote more than 64 MiB of output\n\nCaptured 16 of "),
        "{output}"
    );
    assert!(output.len() < 200, "{} bytes", output.len());
}

#[tokio::test]
async fn os_service_checks_run_systemctl() {
    let dir = tempfile::tempdir().unwrap();
    let fake = dir.path().join("systemctl");
    let script = "#!/bin/sh\n[ \"$1 $2\" = 'is-active --' ] || exit 9\ncase $3 in cron) echo active;; *) echo inactive; exit 3;; esac\n";
    std::fs::write(&fake, script).unwrap();
    weft_base::platform::set_mode(&fake, 0o755).unwrap();
    let run = async |unit: &str, program: &str| {
        let CheckKind::OsService(check) = kind(json!({"OSService": unit})) else {
            panic!("not an os_service check")
        };
        let result = os_service::run(&check, program, TEST_TIMEOUT, 4_096, ()).await;
        (result.status, result.output)
    };
    let fake = fake.to_str().unwrap();
    assert_eq!(
        run("cron", fake).await,
        (
            CheckStatus::Passing,
            "Service \"cron\" is healthy".to_owned()
        )
    );
    assert_eq!(
        run("nginx", fake).await,
        (
            CheckStatus::Critical,
            "Service \"nginx\" is not running: inactive".to_owned()
        )
    );
    let (status, output) = run("cron", "/nonexistent/systemctl").await;
    assert!(
        status == CheckStatus::Critical && output.contains("os_service checks need systemd"),
        "{output}"
    );
}

#[tokio::test]
async fn endless_http_body_is_truncated_to_output_limit() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert!(stream.read(&mut [0; 4_096]).await.unwrap() > 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        // The body never ends; the check stops reading after a while.
        while stream.write_all(&[b'z'; 65_536]).await.is_ok() {}
    });
    let CheckKind::Http(check) = kind(json!({"HTTP": format!("http://{at}/")})) else {
        panic!("not an http check")
    };
    let check_connector = CheckConnector::default();
    let run = crate::check::http::run(&check, 4, &check_connector);
    let (status, output) = tokio::time::timeout(TEST_TIMEOUT, run).await.unwrap();
    assert_eq!(status, CheckStatus::Passing);
    assert!(
        output.contains("Output: zzzz ... (captured 4 of 1"),
        "{output}"
    );
}

/// Starts a server that sends its response and closes immediately, so that the client sees the response and EOF
/// together.
async fn server_that_closes_after_its_response(response: Vec<u8>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        // Wait until the client has sent its whole request.
        let mut request = vec![0; 4_096];
        loop {
            let read = stream.read(&mut request);
            match tokio::time::timeout(Duration::from_millis(100), read).await {
                Ok(Ok(0) | Err(_)) => return,
                Ok(Ok(_)) => {}
                Err(_) => break,
            }
        }
        stream.write_all(&response).await.unwrap();
        stream.shutdown().await.unwrap();
        // Do not drop the stream before the client has read the response: a TCP reset would discard it.
        let _ = stream.read(&mut request).await;
    });
    at
}

/// Encodes an HTTP/2 frame (RFC 9113 §4.1).
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).unwrap();
    [&[0, 0, length, kind, flags, 0, 0, 0, stream], payload].concat()
}

#[tokio::test]
async fn response_followed_by_immediate_close_is_accepted() {
    let settings = [frame(4, 0, 0, b""), frame(4, 1, 0, b"")].concat();
    let answer = [
        settings.clone(),
        // These frames encode `:status 200`, a message, and a literal `grpc-status: 0` trailer.
        frame(1, 4, 1, b"\x88"),
        frame(0, 0, 1, b"\0\0\0\0\x02\x08\x01"),
        frame(1, 5, 1, b"\0\x0bgrpc-status\x010"),
    ];
    let at = server_that_closes_after_its_response(answer.concat()).await;
    let seen = run_grpc(&at).await;
    assert_eq!(
        seen,
        (CheckStatus::Passing, format!("gRPC check {at}: success"))
    );

    // An incomplete response is an error.
    let at = server_that_closes_after_its_response(answer[..2].concat()).await;
    assert_eq!(run_grpc(&at).await.0, CheckStatus::Critical);

    // This is the payload that the h2 crate uses for its pings.
    let pong = frame(6, 1, 0, &[0x3b, 0x7c, 0xdb, 0x7a, 0x0b, 0x87, 0x16, 0xb4]);
    let at = server_that_closes_after_its_response([settings, pong].concat()).await;
    let CheckKind::H2Ping(ping) = kind(json!({"H2PING": at, "H2PingUseTLS": false})) else {
        panic!("not an h2ping check")
    };
    let check_connector = CheckConnector::default();
    let run = h2ping::run(&ping, &check_connector);
    let seen = tokio::time::timeout(TEST_TIMEOUT, run).await.unwrap();
    assert_eq!(seen.0, CheckStatus::Passing, "{}", seen.1);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs network namespaces"]
fn link_local_targets_are_rejected_unless_enabled() {
    weft_harness::machines::with_only_loopback(check_link_local_targets);
}

#[cfg(target_os = "linux")]
#[tokio::main(flavor = "current_thread")]
async fn check_link_local_targets() {
    let kinds = ["HTTP", "TCP", "UDP", "GRPC", "H2PING"];
    for name in kinds {
        let at = match name {
            "HTTP" => "http://169.254.7.7:9/",
            _ => "169.254.7.7:9",
        };
        let check_connector = CheckConnector::default();
        let (status, output) = match kind(json!({name: at})) {
            CheckKind::Http(check) => crate::check::http::run(&check, 64, &check_connector).await,
            CheckKind::Tcp(check) => crate::check::tcp::run(&check, &check_connector).await,
            CheckKind::Udp(check) => udp::run(&check, TEST_TIMEOUT, &check_connector).await,
            CheckKind::Grpc(check) => grpc::run(&check, &check_connector).await,
            CheckKind::H2Ping(check) => h2ping::run(&check, &check_connector).await,
            other => panic!("{other:?}"),
        };
        assert_eq!(status, CheckStatus::Critical, "{name}");
        assert!(output.contains("enable_link_local_checks"), "{output}");
    }
    let allowed = CheckConnector {
        link_local: true,
        ..CheckConnector::default()
    };
    let CheckKind::Udp(check) = kind(json!({"UDP": "169.254.7.7:9"})) else {
        panic!("not a udp check")
    };
    let (_, output) = udp::run(&check, Duration::from_millis(20), &allowed).await;
    assert!(output.contains("unreachable"), "{output}");
}

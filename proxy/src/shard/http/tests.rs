//! Tests for HTTP requests through the proxies of two nodes, using loopback sockets.

mod permissions;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use weft_catalog::config_entry::routing::HttpMatch;

use super::super::tests::{CLUSTER, Node, TestMesh, unused_address};
use crate::config::{HttpSettings, TcpOrUnixAddress, UnderscoreHeaders};
use crate::filter::rate::RateLimitPlan;
use crate::http::body::{BodyParser, BodyPiece};
use crate::http::head::{BodyLength, RequestHead, ResponseHead};
use crate::http::path::PathNormalization;
use crate::testing::run;

pub(super) const HTTP: HttpSettings = HttpSettings {
    streams_max: 0,
    // Use a long timeout, so that connection counts are stable even on a slow machine.
    keep_alive_timeout: Some(Duration::from_hours(1)),
    paths: PathNormalization {
        escaped_slashes: crate::http::path::EscapedSlashes::Keep,
        merge_slashes: false,
        as_sent: false,
    },
    underscores: UnderscoreHeaders::Allow,
    is_timeout_default: false,
    hides_caller: false,
    timeout: Duration::from_secs(30),
    uses_http2: false,
    head_bytes_max: 0,
    is_inferred: false,
};
pub(super) const ALLOW_WEB: &str = r#"[{"Name":"web","Action":"allow"}]"#;

pub(super) fn node(mesh: &TestMesh) -> Node {
    let mut node = Node::new(mesh);
    node.http = Some(HTTP);
    node
}

/// Starts an application that responds with its name and echoes the request.
pub(super) async fn application(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let mut connections = 0;
        while let Ok((stream, _)) = listener.accept().await {
            connections += 1;
            tokio::spawn(serve_connection(name, connections, stream));
        }
    });
    address
}

pub(super) async fn serve_connection(name: &'static str, connection: u32, mut stream: TcpStream) {
    let mut buffer = Vec::new();
    let mut head = RequestHead::default();
    loop {
        let length = loop {
            match head.parse(&buffer).unwrap() {
                Some(length) => break length,
                None if stream.read_buf(&mut buffer).await.unwrap_or(0) == 0 => return,
                None => {}
            }
        };
        let request = String::from_utf8(buffer.drain(..length).collect()).unwrap();
        let mut body = BodyParser::new(head.length);
        let mut bytes = 0;
        loop {
            match body.next(&buffer).unwrap() {
                BodyPiece::Data(data) => {
                    bytes += data.len();
                    buffer.drain(..data.end);
                }
                BodyPiece::End { used, .. } => {
                    buffer.drain(..used);
                    break;
                }
                BodyPiece::More(used) => {
                    buffer.drain(..used);
                    stream.read_buf(&mut buffer).await.unwrap();
                }
            }
        }
        if request.contains("upgrade: websocket") {
            let changed = b"HTTP/1.1 101 Switching Protocols\r\n\
                Connection: upgrade\r\nUpgrade: websocket\r\n\r\n";
            stream.write_all(changed).await.unwrap();
            let (mut reading, mut writing) = stream.split();
            let _ = tokio::io::copy(&mut reading, &mut writing).await;
            return;
        }
        let text = format!("{name}/{connection} {bytes} {request}");
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{text}",
            text.len()
        );
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

/// A client that reuses its connection.
pub(super) struct Client {
    pub(super) stream: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    pub(super) async fn new(at: SocketAddr) -> Self {
        Self {
            stream: TcpStream::connect(at).await.unwrap(),
            buffer: Vec::new(),
        }
    }

    /// Sends a request and returns the response's status, `x-weft-reason` header and body. In `lines`, `|` represents a
    /// line break.
    pub(super) async fn http_request(&mut self, lines: &str) -> (u16, String, String) {
        let request = lines.replace('|', "\r\n") + "\r\n\r\n";
        self.stream.write_all(request.as_bytes()).await.unwrap();
        self.receive_response().await
    }

    pub(super) async fn receive_response(&mut self) -> (u16, String, String) {
        let request = crate::http::head::RequestSummary {
            head: false,
            upgrade: true,
            chunks: true,
        };
        let mut head = ResponseHead::default();
        let length = loop {
            if let Some(length) = head.parse(&self.buffer, request).unwrap() {
                break length;
            }
            let read = self.stream.read_buf(&mut self.buffer).await.unwrap();
            assert!(
                read > 0,
                "hung up after {:?}",
                String::from_utf8_lossy(&self.buffer)
            );
        };
        let reason = crate::http::head::header_value(&head.fields, &self.buffer, "x-weft-reason");
        let reason = String::from_utf8(reason.unwrap_or_default().to_vec()).unwrap();
        self.buffer.drain(..length);
        let BodyLength::Bytes(bytes) = head.length else {
            return (head.status, reason, String::new());
        };
        while self.buffer.len() < bytes as usize {
            self.stream.read_buf(&mut self.buffer).await.unwrap();
        }
        let body = self.buffer.drain(..bytes as usize).collect();
        (head.status, reason, String::from_utf8(body).unwrap())
    }
}

pub(super) async fn http_request(at: SocketAddr, lines: &str) -> (u16, String, String) {
    Client::new(at).await.http_request(lines).await
}

#[test]
fn requests_reuse_open_connections() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = Client::new(web).await;
        for _ in 0..20 {
            let (status, _, body) = client
                .http_request("GET /a/./b?c=/../ HTTP/1.1|Host: db")
                .await;
            assert_eq!(status, 200);
            assert!(
                body.starts_with("db/1 0 GET /a/b?c=/../ HTTP/1.1\r\nhost: db\r\n"),
                "{body}"
            );
            assert!(body.contains("\r\nx-request-id: "), "{body}");
            let caller = format!(";URI={}", mesh.spiffe("web"));
            assert!(body.contains(&caller), "{body}");
        }
        // A second client reuses the same connection to the application.
        let (_, _, body) = http_request(
            web,
            "POST / HTTP/1.1|Host: db|X-Request-Id: mine|Content-Length: 5||hello",
        )
        .await;
        assert!(body.starts_with("db/1 5 POST"), "{body}");
        assert!(body.contains("\r\nX-Request-Id: mine\r\n"), "{body}");
        let metrics = far.running.metrics().await;
        let requests: Vec<u64> = metrics
            .pairs()
            .values()
            .map(|c| c.requests.classes[2])
            .collect();
        assert_eq!(requests, [21]);
    });
}

#[test]
fn header_count_limit_allows_for_headers_added_by_proxy() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        // The proxy adds `Host` and `Connection` to this request, in addition to its usual headers.
        let request = |headers: usize| {
            let others = "|A: b".repeat(headers - 1);
            format!("GET /a/../b HTTP/1.0|TE: trailers{others}")
        };
        let (status, _, body) = http_request(web, &request(100)).await;
        assert_eq!((status, body.matches("A: b\r\n").count()), (200, 99));
        for headers in [101, 116] {
            let (status, reason, body) = http_request(web, &request(headers)).await;
            assert_eq!((status, reason.as_str()), (431, "http.too_many_fields"));
            assert!(body.contains("more than 100 headers"), "{body}");
        }
    });
}

#[test]
fn draining_proxy_does_not_wait_for_idle_clients() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let app = application("db").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut idle = Client::new(web).await;
        assert_eq!(idle.http_request("GET / HTTP/1.1|Host: db").await.0, 200);
        let Node { running, .. } = near;
        running.drain(Duration::from_hours(1)).await;
        let ending = tokio::task::spawn_blocking(move || running.join());
        assert_eq!(idle.stream.read(&mut [0]).await.unwrap(), 0, "no reset");
        ending.await.unwrap();
    });
}

#[test]
fn requests_reach_named_port_and_fail_for_unknown_port() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        for is_near in [false, true] {
            let mut far = node(&mesh);
            let admin = TcpOrUnixAddress::Tcp(application("admin").await);
            far.ports = [("admin".to_owned(), admin)].into();
            let db = far
                .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
                .await;
            let mut near = if is_near { far } else { node(&mesh) };
            let here = is_near.then_some("db-proxy");
            for (port, status, expected) in [
                (None, 200, "db/1 "),
                (Some("admin"), 200, "admin/1 "),
                (Some("none"), 503, ""),
            ] {
                near.port = port.map(Arc::from);
                let web = near
                    .add_caller_expecting(&mesh, "web", mesh.spiffe("db"), &[db], here)
                    .await;
                let (found, reason, body) = http_request(web, "GET / HTTP/1.1|Host: db").await;
                assert_eq!(found, status, "{port:?} {body}");
                assert!(body.starts_with(expected), "{port:?} {body}");
                assert_eq!(reason == "proxy.no_port", status == 503, "{reason}");
            }
        }
    });
}

#[test]
fn intention_permissions_are_checked_per_request() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let permissions = r#"[{"Name":"web","Permissions":[
            {"Action":"deny","HTTP":{"PathPrefix":"/admin"}},
            {"Action":"allow","HTTP":{"PathPrefix":"/","Methods":["GET"]}}]}]"#;
        let db = far
            .add_service(&mesh, "db", application("db").await, permissions)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = Client::new(web).await;
        let cases = [
            ("GET /x", 200, ""),
            ("GET /admin", 403, "intention.permission_deny"),
            ("GET /x/../admin", 403, "intention.permission_deny"),
            ("GET /%61dmin/", 403, "intention.permission_deny"),
            ("DELETE /x", 403, "intention.default_deny"),
            ("GET /y", 200, ""),
        ];
        for (line, status, reason) in cases {
            let response = client
                .http_request(&format!("{line} HTTP/1.1|Host: db"))
                .await;
            assert_eq!(
                (response.0, response.1.as_str()),
                (status, reason),
                "{line}"
            );
        }
        let api = near.add_caller(&mesh, "api", "db", &[db]).await;
        let (status, reason, _) = http_request(api, "GET /x HTTP/1.1|Host: db").await;
        assert_eq!((status, reason.as_str()), (403, "intention.default_deny"));
        let metrics = far.running.metrics().await;
        let paths = metrics.pairs().values().flat_map(|c| c.paths.rows());
        let paths = paths.map(|(method, prefix, counts)| (method, prefix, counts.requests));
        assert_eq!(
            paths.collect::<Vec<_>>(),
            [("GET", "/x", 1), ("GET", "/y", 1)]
        );
        // A request with a body is denied too.
        for _ in 0..5 {
            let post = "POST /x HTTP/1.1|Host: db|Content-Length: 3000||x";
            let (status, reason, _) = http_request(web, post).await;
            assert_eq!((status, reason.as_str()), (403, "intention.default_deny"));
        }
        let mut client = Client::new(web).await;
        client
            .stream
            .write_all(b"HEAD /x HTTP/1.1\r\nHost: db\r\n\r\n")
            .await
            .unwrap();
        let (status, ..) = client.http_request("GET /y HTTP/1.1|Host: db").await;
        assert_eq!(status, 403, "of HEAD, which has no body");
    });
}

#[test]
fn intentions_apply_between_services_on_same_node() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let node = node(&mesh);
        node.add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let nowhere = unused_address().await;
        let here = Some("db-proxy");
        let web = node
            .add_caller_expecting(&mesh, "web", mesh.spiffe("db"), &[nowhere], here)
            .await;
        let mut client = Client::new(web).await;
        for _ in 0..3 {
            let (status, _, body) = client.http_request("GET / HTTP/1.1|Host: db").await;
            assert!(
                status == 200 && body.starts_with("db/1 "),
                "{status} {body}"
            );
        }
        let api = node
            .add_caller_expecting(&mesh, "api", mesh.spiffe("db"), &[nowhere], here)
            .await;
        let (status, reason, _) = http_request(api, "GET / HTTP/1.1|Host: db").await;
        assert_eq!((status, reason.as_str()), (403, "intention.default_deny"));
    });
}

#[test]
fn malformed_request_is_not_forwarded() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let cases = [
            ("GET / HTTP/1.1", 400, "http.malformed"),
            ("GET /../x HTTP/1.1|Host: db", 400, "http.path"),
            (
                "POST / HTTP/1.1|Host: db|Content-Length: 3|Transfer-Encoding: chunked",
                400,
                "http.framing",
            ),
            ("CONNECT db:80 HTTP/1.1|Host: db", 405, "http.connect"),
            (
                "POST / HTTP/1.1|Host: db|Transfer-Encoding: chunked||x",
                400,
                "http.chunks",
            ),
        ];
        for (lines, status, reason) in cases {
            let mut client = Client::new(web).await;
            let response = client.http_request(lines).await;
            assert_eq!(
                (response.0, response.1.as_str()),
                (status, reason),
                "{lines}"
            );
            let mut rest = Vec::new();
            // The proxy must close the connection instead of parsing the remaining bytes as a new request.
            let _ = client.stream.read_to_end(&mut rest).await;
            assert_eq!(rest, b"", "{lines}");
        }
        let metrics = far.running.metrics().await;
        let requests: u64 = metrics
            .pairs()
            .values()
            .map(|c| c.requests.classes[2])
            .sum();
        assert_eq!(requests, 0);
    });
}

#[test]
fn request_fails_over_if_remote_proxy_has_no_intentions_yet() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let mut new = node(&mesh);
        let old = node(&mesh);
        new.has_intentions = false;
        let new_app = application("new").await;
        let old_app = application("old").await;
        let unserved = new.add_service(&mesh, "db", new_app, ALLOW_WEB).await;
        let served = old.add_service(&mesh, "db", old_app, ALLOW_WEB).await;
        let web = near
            .add_caller(&mesh, "web", "db", &[unserved, served])
            .await;
        let post = "POST /x HTTP/1.1|Host: db|Content-Length: 3||end";
        for _ in 0..20 {
            let (status, _, text) = http_request(web, post).await;
            assert!(status == 200 && text.starts_with("old/"), "{status} {text}");
        }
        new.until_reason("intention.unknown").await;

        let alone = near.add_caller(&mesh, "web", "db", &[unserved]).await;
        let (status, reason, _) = http_request(alone, post).await;
        assert_eq!((status, reason.as_str()), (403, "intention.unknown"));
    });
}

#[test]
fn unprocessed_request_is_retried_on_another_endpoint() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let one = node(&mesh);
        let two = node(&mesh);
        // A proxy without its application, an address without a listener, and a healthy endpoint.
        let without = one
            .add_service(&mesh, "db", unused_address().await, ALLOW_WEB)
            .await;
        let with = two
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let unused = unused_address().await;
        let web = near
            .add_caller(&mesh, "web", "db", &[without, unused, with])
            .await;
        for n in 0..12 {
            let (status, reason, _) = http_request(web, "GET / HTTP/1.1|Host: db").await;
            assert_eq!((status, reason.as_str()), (200, ""), "request {n}");
        }
        let nowhere = near.add_caller(&mesh, "api", "db", &[unused]).await;
        let (status, reason, _) = http_request(nowhere, "GET / HTTP/1.1|Host: db").await;
        assert_eq!((status, reason.as_str()), (503, "proxy.connect"));
    });
}

#[test]
fn request_succeeds_while_most_endpoints_refuse_connections() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let app = application("db").await;
        let mut endpoints = vec![far.add_service(&mesh, "db", app, ALLOW_WEB).await];
        for _ in 0..10 {
            endpoints.push(unused_address().await);
        }
        let web = near.add_caller(&mesh, "web", "db", &endpoints).await;
        for n in 0..12 {
            let (status, reason, _) = http_request(web, "GET / HTTP/1.1|Host: db").await;
            assert_eq!((status, reason.as_str()), (200, ""), "request {n}");
        }
    });
}

#[test]
fn upgraded_connection_is_relayed_until_intention_denies_it() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let app = application("db").await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = Client::new(web).await;
        let (status, ..) = client
            .http_request("GET / HTTP/1.1|Host: db|Connection: upgrade|Upgrade: websocket")
            .await;
        assert_eq!(status, 101);
        client.stream.write_all(b"hello").await.unwrap();
        let mut received = [0; 5];
        client.stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");
        far.add_service_at(&mesh, "db", db, app, r#"[{"Name":"web","Action":"deny"}]"#)
            .await;
        let mut rest = Vec::new();
        // Both a reset and a clean close are acceptable.
        let _ = client.stream.read_to_end(&mut rest).await;
        assert_eq!(rest, b"");
        let (status, reason, _) = http_request(web, "GET / HTTP/1.1|Host: db").await;
        assert_eq!((status, reason.as_str()), (403, "intention.deny"));
    });
}

/// Starts a minimal HTTP/2 application that imitates a gRPC server.
async fn http2_application() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((request, mut answer))) = connection.accept().await {
                    let mut response = http::Response::new(());
                    let path = request.uri().path().parse().unwrap();
                    response.headers_mut().insert("seen", path);
                    let mut stream = answer.send_response(response, false).unwrap();
                    let mut trailers = http::HeaderMap::new();
                    trailers.insert("grpc-status", "0".parse().unwrap());
                    stream.send_trailers(trailers).unwrap();
                }
            });
        }
    });
    address
}

#[test]
fn grpc_calls_are_forwarded_and_denied_with_grpc_status() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut near = node(&mesh);
        let mut far = node(&mesh);
        let two = HttpSettings {
            uses_http2: true,
            ..HTTP
        };
        near.http = Some(two);
        far.http = Some(two);
        let db = far
            .add_service(&mesh, "db", http2_application().await, ALLOW_WEB)
            .await;
        let call = async |at: SocketAddr, path: &str| {
            let stream = TcpStream::connect(at).await.unwrap();
            let (requests, connection) = h2::client::handshake(stream).await.unwrap();
            tokio::task::spawn_local(async move {
                let _ = connection.await;
            });
            let request = http::Request::post(format!("http://db{path}"));
            let request = request
                .header("content-type", "application/grpc")
                .body(())
                .unwrap();
            let mut ready = requests.ready().await.unwrap();
            let (response, _) = ready.send_request(request, true).unwrap();
            let (head, mut body) = response.await.unwrap().into_parts();
            while body.data().await.is_some() {}
            let trailers = body.trailers().await.unwrap().unwrap_or_default();
            (head.headers, trailers)
        };
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        for _ in 0..3 {
            let (head, trailers) = call(web, "/pkg.Service/Do").await;
            assert_eq!(
                (&head["seen"], &trailers["grpc-status"]),
                (&"/pkg.Service/Do".parse().unwrap(), &"0".parse().unwrap())
            );
        }
        let api = near.add_caller(&mesh, "api", "db", &[db]).await;
        let (head, _) = call(api, "/pkg.Service/Do").await;
        assert_eq!(
            (
                head["grpc-status"].as_bytes(),
                head["x-weft-reason"].as_bytes()
            ),
            (&b"7"[..], &b"intention.default_deny"[..])
        );
        // HTTP/1 clients reach the same application.
        let (status, ..) = http_request(web, "GET /one HTTP/1.1|Host: db").await;
        assert_eq!(status, 200);
    });
}

#[test]
fn grpc_stream_is_forwarded_before_first_message() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut near = node(&mesh);
        let mut far = node(&mesh);
        let two = HttpSettings {
            uses_http2: true,
            ..HTTP
        };
        near.http = Some(two);
        far.http = Some(two);
        let app = http2_application().await;
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let stream = TcpStream::connect(web).await.unwrap();
        let (requests, connection) = h2::client::handshake(stream).await.unwrap();
        tokio::task::spawn_local(async move {
            let _ = connection.await;
        });
        let request = http::Request::post("http://db/pkg.Service/Talk");
        let request = request.header("content-type", "application/grpc");
        let mut ready = requests.ready().await.unwrap();
        // The application responds even though no part of the body has been sent.
        let (response, _body) = ready
            .send_request(request.body(()).unwrap(), false)
            .unwrap();
        assert_eq!(
            response.await.unwrap().headers()["seen"],
            "/pkg.Service/Talk"
        );
    });
}

#[test]
fn client_disconnect_cancels_request() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let app = listener.local_addr().unwrap();
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = TcpStream::connect(web).await.unwrap();
        client
            .write_all(b"GET /slow HTTP/1.1\r\nHost: db\r\n\r\n")
            .await
            .unwrap();
        let (mut request, _) = listener.accept().await.unwrap();
        let mut received = vec![0; 4];
        request.read_exact(&mut received).await.unwrap();
        drop(client);
        // This returns once the proxy closes the connection to the application.
        let _ = request.read_to_end(&mut received).await;
        assert!(received.starts_with(b"GET /slow"));
    });
}

#[test]
fn response_without_content_length_is_delivered_completely() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let far = node(&mesh);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let app = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut received = vec![0; 16];
                stream.read_exact(&mut received).await.unwrap();
                stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
                stream.write_all(&[b'x'; 100_000]).await.unwrap();
                stream.shutdown().await.unwrap();
                let _ = stream.read_to_end(&mut received).await;
            }
        });
        let db = far.add_service(&mesh, "db", app, ALLOW_WEB).await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        for _ in 0..10 {
            let mut client = TcpStream::connect(web).await.unwrap();
            client
                .write_all(b"GET / HTTP/1.1\r\nHost: db\r\n\r\n")
                .await
                .unwrap();
            let mut received = Vec::new();
            client.read_to_end(&mut received).await.unwrap();
            assert_eq!(
                received.iter().filter(|byte| **byte == b'x').count(),
                100_000
            );
        }
    });
}

#[test]
fn requests_above_rate_limit_are_rejected() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let near = node(&mesh);
        let mut far = node(&mesh);
        far.rates = vec![RateLimitPlan {
            test: HttpMatch::from_json(r#"{"PathPrefix":"/slow"}"#).unwrap(),
            per_second: 1,
            burst: 2,
        }];
        let db = far
            .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        let web = near.add_caller(&mesh, "web", "db", &[db]).await;
        let mut client = Client::new(web).await;
        let mut answers = Vec::new();
        for _ in 0..4 {
            let (status, reason, _) = client.http_request("GET /slow HTTP/1.1|Host: db").await;
            answers.push((status, reason));
        }
        let refused = (429, "proxy.rate".to_owned());
        assert!(answers[0].0 == 200 && answers[3] == refused, "{answers:?}");
        let (status, ..) = client.http_request("GET /fast HTTP/1.1|Host: db").await;
        assert_eq!(status, 200);
    });
}

#[test]
fn underscore_headers_are_dropped_or_rejected_as_configured() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let request = "GET / HTTP/1.1|Host: db|X_User: root|X-Other: 1";
        for (underscores, status) in [
            (UnderscoreHeaders::Drop, 200),
            (UnderscoreHeaders::Reject, 400),
        ] {
            let near = node(&mesh);
            let mut far = node(&mesh);
            far.http = Some(HttpSettings {
                underscores,
                hides_caller: true,
                ..HTTP
            });
            let db = far
                .add_service(&mesh, "db", application("db").await, ALLOW_WEB)
                .await;
            let web = near.add_caller(&mesh, "web", "db", &[db]).await;
            let (found, _, body) = http_request(web, request).await;
            assert_eq!(found, status, "{underscores:?}");
            assert!(!body.contains("root") && !body.contains("URI="), "{body}");
        }
    });
}

#[test]
fn same_node_request_uses_http_settings_of_destination() {
    run(async {
        let mesh = TestMesh::new(CLUSTER);
        let mut node = node(&mesh);
        node.http = Some(HttpSettings {
            underscores: UnderscoreHeaders::Drop,
            ..HTTP
        });
        node.add_service(&mesh, "db", application("db").await, ALLOW_WEB)
            .await;
        node.http = Some(HTTP);
        let nowhere = unused_address().await;
        let here = Some("db-proxy");
        let web = node
            .add_caller_expecting(&mesh, "web", mesh.spiffe("db"), &[nowhere], here)
            .await;
        let (status, _, body) =
            http_request(web, "GET / HTTP/1.1|Host: db|X_User: root|X-Other: 1").await;
        assert_eq!(status, 200);
        assert!(
            !body.contains("root") && body.contains("X-Other: 1"),
            "{body}"
        );
    });
}
